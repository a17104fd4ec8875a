//! Opens the data directory and the backup of each release with the current binary. Every tag must
//! resolve to its original digest, and all its content must be intact.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, output_text, run_async};
use crate::harness::images::run_checked;
use crate::harness::recovery;
use crate::harness::released::{
    Tags, assert_migrated, assert_serves, fixtures_dir, killed_cluster, migration_pause, read_tags,
    unpacked_cluster,
};
use crate::lifecycle::policies::set;
use crate::operations::queries::run_json;
use crate::released::{recording_dir, releases};

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const REPOSITORY: &str = "team/app";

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

/// Starts the region, and checks that it serves the release's images and accepts new writes.
async fn start_and_verify(cluster: &mut Cluster, tags: &Tags) {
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
    if is_one_of(&["89958fe", "fd0527b", "b68a16b", "2cf9ee8"]) {
        let blocked = client.manifest(REPOSITORY, "blocked").await.unwrap();
        assert_eq!(blocked.status(), 403);
        let list = client.json("/api/v1/signers").await.unwrap();
        assert_eq!(list["signers"].as_object().unwrap().len(), 1);
    }
    if is_one_of(&["fd0527b", "b68a16b", "2cf9ee8"]) {
        let frozen = client.request(Method::POST, "/v2/frozen/app/blobs/uploads/");
        assert_eq!(frozen.send().await.unwrap().status(), 403);
        let upstreams = run_json(cluster, 0, &["upstream", "list"]).to_string();
        assert!(upstreams.contains(r#""cache_running":true"#), "{upstreams}");
    }
}

/// Asserts that the upgrade preserves the push times of tags. Otherwise retention rules would
/// delete existing tags too early or too late.
async fn assert_push_times_preserved(cluster: &Cluster, tags: &Tags) {
    const RULE_MS: u64 = 3650 * 24 * 3600 * 1000;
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
        let mut cluster = unpacked_cluster(&release.join("data.tar.gz"), 1).await;
        start_and_verify(&mut cluster, &read_tags(&release.join("tags.json"))).await;
        assert_migrated(&cluster.client(0), migration_pause(&release)).await;
        assert_keeps_extensions(&cluster, &release).await;
    }
}

/// Without a quorum there is no migration, so the recovery must work on the old state.
#[tokio::test(flavor = "multi_thread")]
async fn recovery_works_before_the_migration() {
    for release in ["5f1de2c", "b68a16b"] {
        let (mut cluster, mut tags) = killed_cluster(release).await;
        let collected = recovery::collect(&cluster, 0, "collected").await;
        let (plan, planned) = recovery::plan(&cluster, &[&collected], "r2,r3", "plan").await;
        expect_success(&planned);
        expect_success(&recovery::apply(&cluster, &plan, 0).await);
        cluster.run(0);
        recovery::wait_until_writable(&cluster, 0).await;
        let client = cluster.client(0);
        let shown = run_json(&cluster, 0, &["upgrade", "show"]);
        assert_eq!(shown["cluster_version"], 18, "{release}: {shown}");
        // The other images may have been stored only in the lost regions.
        tags.retain(|image, _| image.starts_with("team/app:r1-"));
        assert_serves(&client, &tags).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn opens_data_directory_with_encrypted_secrets() {
    check_encrypted_data("36254e4", "http://127.0.0.1:20709").await;
    check_encrypted_data("89958fe", "http://127.0.0.1:15509").await;
    check_encrypted_data("fd0527b", "http://127.0.0.1:19509").await;
    check_encrypted_data("b68a16b", "http://127.0.0.1:18809").await;
    check_encrypted_data("2cf9ee8", "http://127.0.0.1:15009").await;
}

async fn check_encrypted_data(release: &str, webhook: &str) {
    let release = fixtures_dir().join(release);
    let mut cluster = unpacked_cluster(&release.join("encrypted.tar.gz"), 1).await;
    let key = cluster.dir().join("key");
    std::fs::copy(release.join("encrypted-key.txt"), &key).unwrap();
    cluster.set_env("ROADSTEAD_SECRETS__KEY_FILE", key.to_str().unwrap());
    cluster.run(0);
    cluster.wait_ready(READY_TIMEOUT).await;
    let tags = read_tags(&release.join("encrypted-tags.json"));
    assert_serves(&cluster.client(0), &tags).await;
    assert_migrated(&cluster.client(0), migration_pause(&release)).await;
    let webhooks = run_json(&cluster, 0, &["webhook", "list"]).to_string();
    assert!(webhooks.contains(webhook), "{webhooks}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_backup_of_each_release() {
    for release in releases() {
        println!("{}", release.display());
        let mut cluster = unpacked_cluster(&release.join("backup.tar.gz"), 1).await;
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
        let mut tags = read_tags(&release.join("tags.json"));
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
        assert_migrated(&cluster.client(0), Some("backup restore")).await;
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
    let mut tags = Tags::new();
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
