//! The guided tour that `roadstead dev` prints once the cluster is ready.
//!
//! Every command after a `$` must work as printed, from any directory and without downloading
//! anything. For that reason, a sample image is written to the data directory as an OCI layout.

use std::fmt::Write;
use std::io;
use std::path::Path;

use crate::auth::ADMIN;
use crate::cli::dev::plan::Plan;
use crate::cli::output::quoted;
use crate::client::test_image::{
    CONFIG_MEDIA_TYPE, Content, LAYER_MEDIA_TYPE, MANIFEST_MEDIA_TYPE,
};

const SAMPLE_CONTENT: &[u8] = b"Hello from a roadstead.\n";

/// Returns the text of the tour for this cluster.
pub fn text(plan: &Plan) -> String {
    let mut text = String::new();
    // Writing to a String does not fail.
    let _ = write_tour(plan, &mut text);
    text
}

fn write_tour(plan: &Plan, out: &mut String) -> std::fmt::Result {
    let regions = &plan.regions;
    let (first, last) = (&regions[0], &regions[regions.len() - 1]);
    let is_multi_region = regions.len() > 1;
    let sample = quoted(&plan.dir.join("sample"));
    let executable = quoted(&plan.executable);
    match regions.len() {
        1 => writeln!(out, "One region is ready:\n")?,
        n => writeln!(
            out,
            "{n} regions are ready; each serves the same registry content:\n"
        )?,
    }
    for region in regions {
        let ops = region.ops_port;
        writeln!(
            out,
            "  {}  127.0.0.1:{}  metrics http://127.0.0.1:{ops}/metrics",
            region.name, region.registry_port
        )?;
    }
    if let Some(directory) = &plan.arbiter {
        writeln!(
            out,
            "\nEither region can fail. The arbiter in {} lets the other one take over.",
            directory.display()
        )?;
    }
    // The tour kills the first region, so the console must be served by the last one.
    writeln!(out, "\nOpen the web console: {}/", last.url())?;
    if let Some(admin) = &plan.admin {
        let urls: Vec<String> = regions.iter().map(|region| region.url()).collect();
        writeln!(
            out,
            "\nLog in (skopeo, podman and docker share the stored credentials):"
        )?;
        writeln!(
            out,
            "  $ {executable} login --server {} --user {ADMIN} --password-stdin < {}",
            urls.join(","),
            quoted(&admin.file)
        )?;
    }
    writeln!(out, "\nPush the sample image (or any other image):")?;
    writeln!(
        out,
        "  $ skopeo copy --dest-tls-verify=false oci:{sample}:hello docker://127.0.0.1:{}/hello:v1",
        first.registry_port
    )?;
    if is_multi_region {
        writeln!(
            out,
            "Kill the region that received the push, to simulate a power failure:"
        )?;
        writeln!(out, "  $ {}", plan.dev_command("kill r1"))?;
    }
    writeln!(out, "Pull the image from {}:", last.name)?;
    writeln!(
        out,
        "  $ skopeo copy --src-tls-verify=false docker://127.0.0.1:{}/hello:v1 oci:{}:hello",
        last.registry_port,
        quoted(&plan.dir.join("pulled"))
    )?;
    let curl_auth = plan.admin.as_ref().map_or(String::new(), |admin| {
        format!("-u \"{ADMIN}:$(cat {})\" ", quoted(&admin.file))
    });
    writeln!(
        out,
        "  $ curl -fsS {curl_auth}http://127.0.0.1:{}/v2/hello/tags/list",
        last.registry_port
    )?;
    if regions.len() > 2 || plan.arbiter.is_some() {
        writeln!(out, "Push to {} while r1 is down:", regions[1].name)?;
        writeln!(
            out,
            "  $ skopeo copy --dest-tls-verify=false oci:{sample}:hello docker://127.0.0.1:{}/hello:v2",
            regions[1].registry_port
        )?;
    }
    if is_multi_region {
        writeln!(out, "Restart r1 and watch it catch up:")?;
        writeln!(out, "  $ {}", plan.dev_command("start r1"))?;
    }
    writeln!(out, "  $ {executable} status --server {}", first.url())?;
    writeln!(
        out,
        "\nWith podman: podman push --tls-verify=false IMAGE 127.0.0.1:{}/IMAGE",
        first.registry_port
    )?;
    if cfg!(debug_assertions) {
        writeln!(
            out,
            "This is a debug build, several times slower than `cargo build --release`."
        )?;
    }
    writeln!(
        out,
        "Logs: {}/r*/log. Ctrl-C stops everything; the data is kept.",
        plan.dir.display()
    )
}

/// Writes a one-file image to `dir/sample` as an OCI layout. The output is deterministic.
pub fn write_sample(dir: &Path) -> io::Result<()> {
    let layout = dir.join("sample");
    std::fs::create_dir_all(layout.join("blobs").join("sha256"))?;
    let layer = Content::new(tar("hello.txt", SAMPLE_CONTENT));
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let config = serde_json::json!({
        "architecture": architecture,
        "os": "linux",
        "config": {},
        "rootfs": {"type": "layers", "diff_ids": [layer.digest]},
    });
    let config = Content::new(config.to_string());
    let manifest = serde_json::json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_MEDIA_TYPE,
        "config": config.descriptor(CONFIG_MEDIA_TYPE),
        "layers": [layer.descriptor(LAYER_MEDIA_TYPE)],
    });
    let manifest = Content::new(manifest.to_string());
    for blob in [&layer, &config, &manifest] {
        let path = layout.join("blobs").join(blob.digest.replace(':', "/"));
        std::fs::write(path, &blob.bytes)?;
    }
    let mut descriptor = manifest.descriptor(MANIFEST_MEDIA_TYPE);
    descriptor["annotations"] = serde_json::json!({"org.opencontainers.image.ref.name": "hello"});
    let index = serde_json::json!({"schemaVersion": 2, "manifests": [descriptor]});
    std::fs::write(layout.join("index.json"), index.to_string())?;
    std::fs::write(
        layout.join("oci-layout"),
        r#"{"imageLayoutVersion":"1.0.0"}"#,
    )
}

/// Builds a tar archive (ustar) that contains one file.
fn tar(name: &str, content: &[u8]) -> Vec<u8> {
    let mut header = [0u8; 512];
    let mut put =
        |offset: usize, field: &[u8]| header[offset..offset + field.len()].copy_from_slice(field);
    put(0, name.as_bytes());
    put(100, b"0000644\0");
    put(108, b"0000000\0");
    put(116, b"0000000\0");
    put(124, format!("{:011o}\0", content.len()).as_bytes());
    put(136, b"00000000000\0");
    put(148, b"        ");
    put(156, b"0");
    put(257, b"ustar\x0000");
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    let mut archive = header.to_vec();
    archive.extend_from_slice(content);
    archive.resize(archive.len().next_multiple_of(512) + 1024, 0);
    archive
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn tar_can_read_sample_layer() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("layer.tar");
        std::fs::write(&path, tar("hello.txt", SAMPLE_CONTENT)).unwrap();
        let out = Command::new("tar").arg("-xOf").arg(&path).output().unwrap();
        let stderr = String::from_utf8_lossy(&out.stderr);
        assert!(out.status.success(), "{stderr}");
        assert_eq!(out.stdout, SAMPLE_CONTENT);
    }

    #[test]
    fn sample_is_deterministic() {
        let dir = tempfile::tempdir().unwrap();
        write_sample(dir.path()).unwrap();
        let index = || std::fs::read(dir.path().join("sample/index.json")).unwrap();
        let first = index();
        write_sample(dir.path()).unwrap();
        assert_eq!(index(), first);
    }

    #[test]
    fn tour_with_arbiter_pushes_during_the_outage() {
        let dir = tempfile::tempdir().unwrap();
        let mut plan = Plan::for_test(dir.path(), 2);
        plan.arbiter = Some(dir.path().join("arbiter"));
        let text = text(&plan);
        let (_, outage) = text.split_once("dev kill r1").unwrap();
        assert!(outage.contains("Push to r2 while r1 is down"), "{text}");
    }

    #[tokio::test]
    async fn tour_matches_region_count() {
        for (regions, lines) in [(1, 4), (2, 6), (3, 7)] {
            let dir = tempfile::tempdir().unwrap();
            let plan = Plan::for_test(dir.path(), regions);
            let text = text(&plan);
            let commands = text
                .lines()
                .filter(|line| line.trim().starts_with("$ "))
                .count();
            assert_eq!(commands, lines, "{text}");
            assert!(text.ends_with("the data is kept.\n"));
            let console = format!("console: {}/\n", plan.regions.last().unwrap().url());
            assert!(text.contains(&console), "{text}");
            assert_eq!(text.contains("debug build"), cfg!(debug_assertions));
            for region in &plan.regions {
                assert!(text.contains(&region.name));
            }
        }
    }
}
