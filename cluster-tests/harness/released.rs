//! Opens the data that earlier releases wrote, from `cluster-tests/cluster/released/`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use reqwest::Method;
use roadstead::model::oci::Digest;
use serde_json::Value;
use socket2::{Domain, Socket, Type};

use super::client::{Client, sha256};
use super::cluster::Cluster;
use super::images::run_checked;
use super::ports::FIXTURE_PORTS;

/// The digests of images, keyed by `repository:tag`.
pub type Tags = BTreeMap<String, String>;

/// The fixture directory of the previous release, from which a rolling upgrade is supported.
pub const PREVIOUS_RELEASE: &str = "2cf9ee8";

/// Occupies the addresses that the fixtures refer to, so that their requests reach no other program.
/// Concurrent test runs share them.
static SILENT_PEERS: LazyLock<Vec<Socket>> = LazyLock::new(|| {
    let listen = |port| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.set_reuse_port(true).unwrap();
        let bound = socket.bind(&SocketAddr::from(([127, 0, 0, 1], port)).into());
        bound.unwrap_or_else(|error| panic!("port {port} must be free: {error}"));
        socket.listen(128).unwrap();
        socket
    };
    FIXTURE_PORTS.map(listen).into()
});

pub fn fixtures_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster-tests/cluster/released")
}

/// Returns stopped regions without accounts, whose directory has the content of `archive`.
pub async fn unpacked_cluster(archive: &Path, regions: usize) -> Cluster {
    LazyLock::force(&SILENT_PEERS);
    let cluster = Cluster::allocate(&vec!["voter"; regions], &[]).await;
    let mut tar = Command::new("tar");
    run_checked(tar.arg("-xzf").arg(archive).arg("-C").arg(cluster.dir()));
    cluster.without_accounts()
}

/// Returns the three stopped regions of `release` that were killed under load, and the tags that
/// they had acknowledged. The last region was killed first.
pub async fn killed_cluster(release: &str) -> (Cluster, Tags) {
    let archive = fixtures_dir().join(release).join("killed.tar.gz");
    let cluster = unpacked_cluster(&archive, 3).await;
    let tags = read_tags(&cluster.dir().join("tags.json"));
    (cluster, tags)
}

pub fn read_tags(file: &Path) -> Tags {
    serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap()
}

async fn fetch_verified(client: &Client, repository: &str, digest: &Digest, path: &str) -> Vec<u8> {
    let url = format!("/v2/{repository}/{path}");
    let response = client.request(Method::GET, &url).header("accept", "*/*");
    let response = response.send().await.unwrap();
    assert_eq!(response.status(), 200, "{url}");
    let bytes = response.bytes().await.unwrap().to_vec();
    assert_eq!(sha256(&bytes), *digest, "{url}");
    bytes
}

/// Asserts that the manifest and blobs of every tag are served intact.
pub async fn assert_serves(client: &Client, tags: &Tags) {
    assert!(!tags.is_empty());
    for (image, digest) in tags {
        let (repository, tag) = image.rsplit_once(':').unwrap();
        let digest: Digest = digest.parse().unwrap();
        let path = format!("manifests/{tag}");
        let manifest = fetch_verified(client, repository, &digest, &path).await;
        let manifest: Value = serde_json::from_slice(&manifest).unwrap();
        let layers = manifest["layers"].as_array().unwrap().iter();
        for blob in layers.chain([&manifest["config"]]) {
            let digest: Digest = blob["digest"].as_str().unwrap().parse().unwrap();
            fetch_verified(client, repository, &digest, &format!("blobs/{digest}")).await;
        }
    }
}

/// Asserts that the cluster is at version 18, and that `paused_by` has paused collection.
pub async fn assert_migrated(client: &Client, paused_by: Option<&str>) {
    let upgrade = client.json("/api/v1/upgrade").await.unwrap();
    assert_eq!(upgrade["cluster_version"], 18, "{upgrade}");
    let status = client.json("/api/v1/status").await.unwrap();
    let mut conditions = status["conditions"].as_array().unwrap().iter();
    let pause = conditions.find(|condition| condition["code"] == "gc_paused");
    let actor = pause.map(|pause| {
        let (_, rest) = pause["message"]
            .as_str()
            .unwrap()
            .split_once(" by ")
            .unwrap();
        rest.split_once(';').unwrap().0
    });
    assert_eq!(actor, paused_by, "{status}");
}

/// Returns who has paused collection after the data of `release` was opened.
pub fn migration_pause(release: &Path) -> Option<&'static str> {
    (!release.ends_with("2cf9ee8")).then_some("the upgrade")
}
