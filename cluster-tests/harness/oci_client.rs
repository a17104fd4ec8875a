//! Adapts the `oci-client` crate to the [`Tool`] trait, through the program that `.ci/install`
//! builds from `cluster-tests/tools/oci-client/`.

use serde_json::Value;

use super::layouts::{Descriptor, Layout};
use super::tools::{Tool, go_command, try_run};

/// A registry client built on the `oci-client` crate.
pub struct OciClient;

fn run(command: &str, reference: &str, image: &Layout) -> Result<(), String> {
    let blobs = image.images.iter().flat_map(|platform| &platform.blobs);
    let manifests = image.images.iter().map(|platform| &platform.manifest);
    let blobs: Value = blobs.map(Descriptor::json).collect();
    let manifests: Value = manifests
        .chain([&image.top])
        .map(Descriptor::json)
        .collect();
    let mut program = go_command("oci-client/debug/oci-client");
    program.args([command, reference]).arg(&image.dir);
    try_run(program.args([blobs.to_string(), manifests.to_string()])).map(drop)
}

impl Tool for OciClient {
    fn name(&self) -> &'static str {
        "oci-client"
    }

    fn version(&self) -> String {
        let lock = include_str!("../../Cargo.lock");
        let (_, rest) = lock
            .split_once("name = \"oci-client\"\nversion = \"")
            .expect("locked");
        rest.split('"').next().expect("a version").to_owned()
    }

    fn push(&self, image: &Layout, to: &str) -> Result<(), String> {
        run("push", to, image)
    }

    fn pull(&self, from: &str, image: &Layout) -> Result<(), String> {
        run("pull", from, image)
    }
}
