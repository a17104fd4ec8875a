//! Opens the data directory and the backup of each release with the current binary. Every tag must
//! resolve to its original digest, and all its content must be intact.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use reqwest::Method;
use roadstead::model::oci::Digest;
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

use crate::harness::client::{Client, Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, output_text, roadstead, run_async};
use crate::harness::images::run_checked;
use crate::harness::ports::FIXTURE_PORTS;
use crate::harness::recovery;
use crate::lifecycle::policies::set;
use crate::operations::queries::run_json;
use crate::released::{fixtures_dir, recording_dir, releases};

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const REPOSITORY: &str = "team/app";

/// Occupies the addresses that the fixtures refer to, so that their requests reach no other program.
/// Concurrent test runs share them.
pub(super) static SILENT_PEERS: LazyLock<Vec<Socket>> = LazyLock::new(|| {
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

/// Creates a reproducible archive of `dir/name`. It is sparse, because a data directory contains
/// preallocated files.
fn pack(dir: &Path, name: &str, archive: &Path) {
    let copied = tempfile::tempdir().unwrap();
    let mut copy = Command::new("cp");
    copy.args(["--archive", "--sparse=always"]);
    run_checked(copy.arg(dir.join(name)).arg(copied.path()));
    let mut pack = Command::new("tar");
    pack.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
    pack.args(["--mtime=@0", "--sparse", "-czf"]);
    run_checked(pack.arg(archive).arg("-C").arg(copied.path()).arg(name));
}

pub(super) fn unpack(archive: &Path, dir: &Path) {
    run_checked(
        Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .arg("-C")
            .arg(dir),
    );
}

/// Returns the digests of a release's images, keyed by `repository:tag`.
fn digests(release: &Path) -> BTreeMap<String, String> {
    let tags = std::fs::read(release.join("tags.json")).unwrap();
    serde_json::from_slice(&tags).unwrap()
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
async fn assert_serves(client: &Client, tags: &BTreeMap<String, String>) {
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

/// Returns a cluster with one stopped region that has no data directory.
pub(super) async fn empty_cluster() -> Cluster {
    let mut cluster = Cluster::start(1).await;
    assert!(cluster.stop(0).success());
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster
}

/// Starts the region, and checks that it serves the release's images and accepts new writes.
async fn start_and_verify(cluster: &mut Cluster, tags: &BTreeMap<String, String>) {
    LazyLock::force(&SILENT_PEERS);
    cluster.run(0);
    cluster.wait_ready(READY_TIMEOUT).await;
    let client = cluster.client(0);
    assert_serves(&client, tags).await;
    let pushed = client.push(REPOSITORY, "new", &Image::small("new")).await;
    assert_eq!(pushed.unwrap(), 201);
    assert_push_times_preserved(cluster, tags).await;
    if tags.contains_key("moved/app:v1") {
        run_json(cluster, 0, &["image", "delete", "moved/app:v1", "--yes"]);
        assert_eq!(
            client.manifest("moved/app", "v1").await.unwrap().status(),
            404
        );
        run_json(cluster, 0, &["undelete", "moved/app:v1"]);
        assert_serves(&client, tags).await;
    }
}

/// Asserts that the records that only the extension mechanism can write remain.
async fn assert_keeps_extensions(cluster: &Cluster, release: &Path) {
    let client = cluster.client(0);
    let is_one_of = |names: &[&str]| names.iter().any(|name| release.ends_with(name));
    if is_one_of(&["89958fe", "fd0527b", "b68a16b"]) {
        let blocked = client.manifest(REPOSITORY, "blocked").await.unwrap();
        assert_eq!(blocked.status(), 403);
        let list = client.json("/api/v1/signers").await.unwrap();
        assert_eq!(list["signers"].as_object().unwrap().len(), 1);
    }
    if is_one_of(&["fd0527b", "b68a16b"]) {
        let frozen = client.request(Method::POST, "/v2/frozen/app/blobs/uploads/");
        assert_eq!(frozen.send().await.unwrap().status(), 403);
        let upstreams = run_json(cluster, 0, &["upstream", "list"]).to_string();
        assert!(upstreams.contains(r#""cache_running":true"#), "{upstreams}");
    }
}

/// Asserts that the upgrade preserves the push times of tags. Otherwise retention rules would
/// delete existing tags too early or too late.
async fn assert_push_times_preserved(cluster: &Cluster, tags: &BTreeMap<String, String>) {
    const RULE_MS: u64 = 3650 * 24 * 3600 * 1000;
    expect_success(&roadstead(cluster, &["upgrade", "finalize", "-o", "json"]));
    set(cluster, 0, &["set", "team", "keep=*:pushed=3650d"]);
    let plan = run_json(cluster, 0, &["retention", "plan", "team"]);
    let rows = plan["repositories"][0]["tags"].as_array().unwrap();
    let pushed_at = |tag: &str| {
        let row = rows.iter().find(|row| row["tag"] == tag);
        row.and_then(|row| row["until_ms"].as_u64())
            .unwrap_or_else(|| panic!("{tag}: {plan}"))
            - RULE_MS
    };
    let now = pushed_at("new");
    for image in tags.keys().filter(|image| image.starts_with(REPOSITORY)) {
        let (_, tag) = image.rsplit_once(':').unwrap();
        let age = Duration::from_millis(now - pushed_at(tag));
        assert!(age > Duration::from_secs(3600), "{image}: {age:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn opens_data_directory_of_each_release() {
    for release in releases() {
        println!("{}", release.display());
        let mut cluster = empty_cluster().await;
        unpack(&release.join("data.tar.gz"), cluster.dir());
        start_and_verify(&mut cluster, &digests(&release)).await;
        assert_keeps_extensions(&cluster, &release).await;
    }
}

/// A cluster can lose its quorum before `upgrade finalize`, and must still be able to roll back.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn recovery_works_at_a_released_cluster_version_and_keeps_it() {
    LazyLock::force(&SILENT_PEERS);
    for (name, version) in [
        ("5f1de2c", 7),
        ("89958fe", 15),
        ("fd0527b", 16),
        ("b68a16b", 17),
    ] {
        let (release, mut cluster) = (fixtures_dir().join(name), empty_cluster().await);
        unpack(&release.join("data.tar.gz"), cluster.dir());
        cluster.run(0);
        cluster.wait_ready(READY_TIMEOUT).await;
        let lost = cluster.add_region("r2", "voter").await;
        cluster.wait_members(&[0, lost], READY_TIMEOUT).await;
        cluster.kill(lost);
        cluster.kill(0);

        let collected = recovery::collect(&cluster, 0, "collected").await;
        let (plan, planned) = recovery::plan(&cluster, &[&collected], "r2", "plan").await;
        expect_success(&planned);
        expect_success(&recovery::apply(&cluster, &plan, 0).await);
        cluster.run(0);
        recovery::wait_until_writable(&cluster, 0).await;
        let shown = run_json(&cluster, 0, &["upgrade", "show"]);
        assert_eq!(shown["cluster_version"], version, "{name}: {shown}");
        let client = cluster.client(0);
        assert_serves(&client, &digests(&release)).await;
        let pushed = client.push(REPOSITORY, "new", &Image::small("new")).await;
        assert_eq!(pushed.unwrap(), 201, "{name}");
        assert_keeps_extensions(&cluster, &release).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn opens_data_directory_with_encrypted_secrets() {
    check_encrypted_data("36254e4", "http://127.0.0.1:20709").await;
    check_encrypted_data("89958fe", "http://127.0.0.1:15509").await;
    check_encrypted_data("fd0527b", "http://127.0.0.1:19509").await;
    check_encrypted_data("b68a16b", "http://127.0.0.1:18809").await;
}

async fn check_encrypted_data(release: &str, webhook: &str) {
    LazyLock::force(&SILENT_PEERS);
    let (release, mut cluster) = (fixtures_dir().join(release), empty_cluster().await);
    unpack(&release.join("encrypted.tar.gz"), cluster.dir());
    let key = cluster.dir().join("key");
    std::fs::copy(release.join("encrypted-key.txt"), &key).unwrap();
    cluster.set_env("ROADSTEAD_SECRETS__KEY_FILE", key.to_str().unwrap());
    cluster.run(0);
    cluster.wait_ready(READY_TIMEOUT).await;
    let tags = std::fs::read(release.join("encrypted-tags.json")).unwrap();
    assert_serves(&cluster.client(0), &serde_json::from_slice(&tags).unwrap()).await;
    let webhooks = run_json(&cluster, 0, &["webhook", "list"]).to_string();
    assert!(webhooks.contains(webhook), "{webhooks}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_backup_of_each_release() {
    for release in releases() {
        println!("{}", release.display());
        let mut cluster = empty_cluster().await;
        unpack(&release.join("backup.tar.gz"), cluster.dir());
        let backup = cluster.dir().join("backup").display().to_string();
        let data_dir = cluster.data_dir(0).display().to_string();
        let peer = cluster.advertised(0);
        let node_args = [
            "--data-dir",
            &data_dir,
            "--region",
            "r1",
            "--peer-advertise",
            &peer,
        ];
        let restore = [&["backup", "restore", &backup], &node_args[..]].concat();
        let mut report = String::new();
        for args in [&["backup", "verify", &backup], &restore[..]] {
            let output = run_async(args).await;
            assert!(
                output.status.success(),
                "{args:?}: {}",
                output_text(&output)
            );
            report += &output_text(&output);
        }
        // The backups of 0.2.0 and 0.3.0 have the manifest of this cached image, but not its blobs.
        let mut tags = digests(&release);
        let lacks_blobs = release.ends_with("4d9796c") || release.ends_with("d91d459");
        let incomplete = lacks_blobs.then(|| tags.remove("hub/library/web:1").unwrap());
        assert!(
            report.contains(&format!("incomplete images  {}", incomplete.iter().len())),
            "{report}"
        );
        assert_eq!(
            report.contains("incomplete cached image hub/library/web@"),
            incomplete.is_some(),
            "{report}"
        );
        start_and_verify(&mut cluster, &tags).await;
        assert_keeps_extensions(&cluster, &release).await;
    }
}

/// Records the data fixtures of a new release if `ROADSTEAD_KEEP` is set.
#[tokio::test(flavor = "multi_thread")]
async fn records_release_data_on_request() {
    let Some(release) = recording_dir() else {
        return;
    };
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let mut tags = BTreeMap::new();
    for n in 0..6 {
        let image = Image::small(&format!("image {n}"));
        assert_eq!(
            client
                .push(REPOSITORY, &format!("v{n}"), &image)
                .await
                .unwrap(),
            201
        );
        tags.insert(format!("{REPOSITORY}:v{n}"), image.digest.to_string());
    }
    let policy = client.request(Method::PUT, "/api/v1/policies/team");
    let policy = policy.json(&json!({"immutable": "v*"})).send().await;
    assert_eq!(policy.unwrap().status(), 200);
    let backup = cluster.dir().join("backup").display().to_string();
    let output = run_async(&["backup", "create", &backup, "--server", &cluster.servers()]).await;
    assert!(output.status.success(), "{}", output_text(&output));
    assert!(cluster.stop(0).success());
    pack(cluster.dir(), "r1", &release.join("data.tar.gz"));
    pack(cluster.dir(), "backup", &release.join("backup.tar.gz"));
    let tags = serde_json::to_string_pretty(&tags).unwrap() + "\n";
    std::fs::write(release.join("tags.json"), tags).unwrap();
}
