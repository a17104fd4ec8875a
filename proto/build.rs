//! The build script. It regenerates the protobuf code in `proto/generated/` when the `generate`
//! feature is enabled.
//!
//! The generated code is checked in, so ordinary builds skip the protobuf compiler. After changing
//! a schema, run `cargo check --features generate`. It does not need `protoc`.

// Cargo.toml lists this crate only so that build scripts share one build of it with Roadstead.
use regex as _;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto/build.rs");
    #[cfg(feature = "generate")]
    generate()?;
    Ok(())
}

#[cfg(feature = "generate")]
fn generate() -> Result<(), Box<dyn std::error::Error>> {
    use std::fs;

    use sha2::Digest;

    let schemas = ["proto/state.proto", "proto/peer.proto"];
    let mut hash = sha2::Sha256::new();
    for schema in schemas {
        println!("cargo:rerun-if-changed={schema}");
        hash.update(fs::read(schema)?);
    }
    let hash: String = hash.finalize().iter().map(|b| format!("{b:02x}")).collect();
    let descriptors = protox::compile(schemas, ["proto"])?;
    let out_dir = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    // Ordered maps make equal states encode to identical bytes.
    tonic_prost_build::configure()
        .btree_map(".")
        .bytes(".")
        .out_dir(&out_dir)
        .compile_fds(descriptors)?;
    for package in ["state", "peer"] {
        let name = format!("roadstead.{package}.v1.rs");
        let code = fs::read_to_string(out_dir.join(&name))?;
        let code = format!("// Of schemas with SHA-256 {hash}.\n{code}");
        fs::write(format!("proto/generated/{package}.rs"), code)?;
    }
    Ok(())
}
