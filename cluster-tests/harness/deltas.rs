//! Successive builds of a layer, and helpers for tests in which they are replicated as deltas.
//!
//! The builds of one `family` resemble each other, and have nothing in common with other families.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;

use super::admin::put_policy;
use super::client::{Image, random_bytes};
use super::cluster::Cluster;

/// Earlier releases do not know this variable.
pub const DELTA_MODE: &str = "ROADSTEAD_REPLICATION__DELTA";
pub const ALWAYS_DELTA: (&str, &str) = (DELTA_MODE, "always");

/// Returns `len` incompressible bytes, of which one in 32 is specific to the build.
pub fn rebuilt_blob(family: u64, build: usize, len: usize) -> Bytes {
    let mut bytes = Vec::from(random_bytes(family, len));
    let changes = random_bytes(family ^ ((build as u64 + 1) << 32), len / 32);
    for (block, change) in bytes.chunks_mut(64 << 10).zip(changes.chunks(2 << 10)) {
        block[..change.len()].copy_from_slice(change);
    }
    bytes.into()
}

/// Returns a gzipped tar archive of about 450 KiB. Builds differ in the times of their files.
///
/// In a test build, its delta takes about two seconds of CPU time, unlike that of [`rebuilt_blob`].
pub fn rebuilt_gzip_layer(family: u64, build: usize) -> Bytes {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    let text = hex::encode(random_bytes(family, 400 << 10));
    for (n, content) in text.as_bytes().chunks(32 << 10).enumerate() {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(1_700_000_000 + 86_461 * build as u64);
        let appended = archive.append_data(&mut header, format!("{family}/{n}.txt"), content);
        appended.expect("write to memory");
    }
    let gzip = archive.into_inner().and_then(GzEncoder::finish);
    gzip.expect("write to memory").into()
}

/// Returns a build of one `platform`: all platforms start with the same `shared` bytes.
pub fn platform_blob(platform: u64, build: usize, shared: usize, len: usize) -> Bytes {
    let mut bytes = [
        random_bytes(0, shared),
        random_bytes(platform, len - shared),
    ]
    .concat();
    bytes[..8].copy_from_slice(&build.to_be_bytes());
    bytes.into()
}

/// Pushes `image` so that every region is recorded as its holder, and can use its layers as bases.
/// Leaves the repository with `ack=2`.
pub async fn push_base(cluster: &Cluster, repository: &str, image: &Image) {
    let client = cluster.client(0);
    put_policy(&client, repository, json!({"ack": cluster.len()})).await;
    assert_eq!(client.push(repository, "base", image).await.unwrap(), 201);
    put_policy(&client, repository, json!({"ack": 2})).await;
}

/// Overwrites a few bytes in the second half of a blob's file, so that one block fails its checksum.
/// Returns `false` if the file does not exist.
pub fn corrupt_block(file: &Path) -> bool {
    let Ok(file) = File::options().write(true).open(file) else {
        return false;
    };
    let offset = file.metadata().expect("stat an open file").len() / 4 * 3;
    file.write_all_at(b"corrupt", offset).expect("overwrite");
    true
}

/// Returns the number of delta transfers with `result` that region `i` has counted since it started.
pub async fn delta_transfers(cluster: &Cluster, i: usize, result: &str) -> usize {
    let name = format!("roadstead_delta_transfers_total{{result=\"{result}\"}}");
    cluster.metric(i, &name).await as usize
}
