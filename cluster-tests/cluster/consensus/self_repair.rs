//! A node repairs its metadata from its own files or from a peer. If it cannot, its start changes
//! no data, and a salvage keeps what is readable.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;

use crate::harness::admin::set_visibility;
use crate::harness::client::{Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, json, output_text, roadstead};
use crate::harness::damage::{Damage, data_files, files_under, flip_bit};
use crate::harness::recovery::{path_str, recover};
use crate::harness::wait::eventually;

pub const REPOSITORY: &str = "repaired/app";
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The only image whose layer is large enough to have a checksum file.
pub const LARGE_IMAGE: usize = 1;

pub fn tag(n: usize) -> String {
    format!("v{n}")
}

/// Returns image `n`. Together, the manifests span several stripes of a snapshot.
pub fn image(n: usize) -> Image {
    let image = match n {
        LARGE_IMAGE => Image::new(&tag(n), vec![vec![7; 200_000].into()]),
        _ => Image::small(&tag(n)),
    };
    let manifest = Bytes::from(image.annotated("long", &"x".repeat(20_000)));
    Image {
        digest: sha256(&manifest),
        manifest,
        ..image
    }
}

pub async fn push(cluster: &Cluster, i: usize, n: usize) {
    let pushed = cluster.client(i).push(REPOSITORY, &tag(n), &image(n)).await;
    assert_eq!(pushed.unwrap(), 201, "image {n}");
}

/// Starts regions and pushes images until each has purged its log, and then two more, which usually
/// only the log has. Returns the number of images.
pub async fn purged_cluster(regions: usize) -> (Cluster, usize) {
    let env = [("ROADSTEAD_TEST__SNAPSHOT_ENTRIES", "15")];
    let cluster = Cluster::start_direct(regions, &env).await;
    let has_purged = |i| log(&cluster, i).contains("purging the log");
    let mut count = 0;
    while count < 20 || !(0..regions).all(has_purged) {
        assert!(count < 400, "the log is never purged");
        push(&cluster, 0, count).await;
        count += 1;
        if count >= 20 {
            // The log is compacted once a second.
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    for n in count..count + 2 {
        push(&cluster, 0, n).await;
    }
    cluster.wait_healthy(TIMEOUT).await;
    (cluster, count + 2)
}

pub fn log(cluster: &Cluster, i: usize) -> String {
    std::fs::read_to_string(cluster.log_file(i)).unwrap()
}

fn meta_file(cluster: &Cluster, i: usize, extension: &str, dir: &str) -> PathBuf {
    let files = files_under(&cluster.data_dir(i).join("meta").join(dir));
    let mut files = files.into_iter();
    let found = files.rfind(|file| file.extension().is_some_and(|found| found == extension));
    found.unwrap()
}

/// Flips a bit in the log entry that pushed image `n`, outside the names.
fn corrupt_push(cluster: &Cluster, n: usize) {
    let segment = meta_file(cluster, 0, "log", "log");
    let bytes = std::fs::read(&segment).unwrap();
    let offset = memchr::memmem::find(&bytes, &image(n).manifest).unwrap();
    flip_bit(&segment, offset + 10_000);
}

async fn assert_serves(cluster: &Cluster, i: usize, images: impl IntoIterator<Item = usize>) {
    for n in images {
        let client = cluster.client(i);
        client.pull(REPOSITORY, &tag(n), &image(n)).await.unwrap();
    }
}

/// Runs `recover salvage` on the first region, and returns its report.
pub async fn salvage(cluster: &Cluster) -> Value {
    let dir = cluster.data_dir(0);
    let args = ["salvage", "--data-dir", path_str(&dir), "--i-accept-loss"];
    expect_success(&recover(&args).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_restores_a_log_file_that_was_just_deleted() {
    let mut cluster = Cluster::start_direct(1, &[]).await;
    push(&cluster, 0, 0).await;
    let segment = meta_file(&cluster, 0, "log", "log");
    std::fs::remove_file(&segment).unwrap();
    assert!(cluster.stop(0).success());
    let entries = std::fs::read(segment).unwrap();
    assert!(memchr::memmem::find(&entries, &image(0).manifest).is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_entry_is_skipped_if_the_state_contains_it() {
    let (mut cluster, count) = purged_cluster(1).await;
    // After a crash only the snapshot is left, and after a shutdown the newer state too.
    cluster.kill(0);
    corrupt_push(&cluster, 0);
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    assert_serves(&cluster, 0, 0..count).await;

    push(&cluster, 0, count).await;
    cluster.stop(0);
    corrupt_push(&cluster, count);
    for _ in 0..2 {
        cluster.run(0);
        cluster.wait_ready(TIMEOUT).await;
        assert_serves(&cluster, 0, 0..=count).await;
        cluster.kill(0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_start_changes_nothing_and_salvage_loses_only_the_corrupt_push() {
    let mut cluster = Cluster::start(1).await;
    for n in 0..5 {
        push(&cluster, 0, n).await;
    }
    cluster.kill(0);
    let dir = cluster.data_dir(0);
    let preview = ["salvage", "--data-dir", path_str(&dir)];
    corrupt_push(&cluster, 2);
    let damaged = data_files(&dir);
    for _ in 0..2 {
        cluster.run(0);
        assert_eq!(cluster.wait_for_exit(0, TIMEOUT).await.code(), Some(2));
        assert_eq!(data_files(&dir), damaged);
    }
    let advice = format!("roadstead recover salvage --data-dir '{}'", dir.display());
    assert!(log(&cluster, 0).contains(&advice), "{}", log(&cluster, 0));

    let previewed = recover(&preview).await;
    assert_eq!(previewed.status.code(), Some(2));
    assert_eq!(data_files(&dir), damaged);
    let report = salvage(&cluster).await;
    assert_eq!(report["lost"], json(&previewed)["lost"]);
    let lost = report["lost"].to_string();
    assert!(lost.contains("push of repaired/app:v2"), "{lost}");
    assert!(dir.join("meta.damaged/log").is_dir());

    let again = recover(&preview).await;
    assert!(output_text(&again).contains("is intact"), "{again:?}");
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    assert_serves(&cluster, 0, [0, 1, 3, 4]).await;
    let missing = cluster.client(0).manifest(REPOSITORY, "v2").await;
    assert_eq!(missing.unwrap().status(), 404);
    push(&cluster, 0, 2).await;
    cluster.wait_healthy(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn salvage_fills_a_snapshot_from_the_log_and_exposes_no_repository() {
    let (mut cluster, count) = purged_cluster(1).await;
    let client = cluster.client(0);
    set_visibility(&client, "repaired", "public").await;
    set_visibility(&client, "repaired/secret", "private").await;
    push(&cluster, 0, count).await;
    cluster.kill(0);
    Damage::Truncate.apply(&meta_file(&cluster, 0, "snap", "snapshots"));
    let dir = cluster.data_dir(0);
    let whole_log = json(&recover(&["salvage", "--data-dir", path_str(&dir)]).await);
    assert_eq!(whole_log["lost"].to_string(), "[]");
    assert_eq!(whole_log["made_private"].to_string(), "[]");
    assert_eq!(whole_log["tags"], count + 1);

    corrupt_push(&cluster, 1);
    let segment = meta_file(&cluster, 0, "log", "log");
    let bytes = std::fs::read(&segment).unwrap();
    flip_bit(
        &segment,
        memchr::memmem::find(&bytes, b"repaired/secret").unwrap(),
    );
    let report = salvage(&cluster).await;
    assert_eq!(report["made_private"].to_string(), r#"["repaired"]"#);
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    assert_serves(&cluster, 0, (0..=count).filter(|n| *n != 1)).await;
    let policy = client.json("/api/v1/policies/repaired/secret").await;
    assert_eq!(
        policy.unwrap()["effective"]["visibility"]["value"],
        "private"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_damaged_snapshot_admits_new_regions() {
    let (mut cluster, count) = purged_cluster(1).await;
    for (region, is_deleted) in [("r2", false), ("r3", true)] {
        let leader = cluster.leader().await;
        let snapshot = meta_file(&cluster, leader, "snap", "snapshots");
        if is_deleted {
            std::fs::remove_file(snapshot).unwrap();
        } else {
            flip_bit(&snapshot, 30);
        }
        let joined = cluster.add_region(region, "voter").await;
        cluster.wait_ready(TIMEOUT).await;
        assert_serves(&cluster, joined, 0..count).await;
        assert!(!log(&cluster, leader).contains("restarting"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_snapshot_is_fetched_from_a_peer() {
    let (mut cluster, count) = purged_cluster(3).await;
    let node_id = |status: Value| status["regions"][2]["nodes"][0]["id"].to_string();
    let before = node_id(cluster.status(0).await.unwrap());
    cluster.kill(2);
    Damage::Truncate.apply(&meta_file(&cluster, 2, "snap", "snapshots"));
    let dir = cluster.data_dir(2);
    let refused = recover(&["salvage", "--data-dir", path_str(&dir), "--i-accept-loss"]).await;
    assert!(
        output_text(&refused).contains("still respond"),
        "{refused:?}"
    );

    // The node waits for its peers.
    cluster.stop(0);
    cluster.stop(1);
    cluster.run(2);
    eventually("a fetch has failed", TIMEOUT, || async {
        let has_failed = log(&cluster, 2).contains("failed to fetch a snapshot");
        has_failed.then_some(())
    })
    .await;
    cluster.run(0);
    cluster.run(1);
    cluster.wait_ready(TIMEOUT).await;
    assert_serves(&cluster, 2, 0..count).await;
    assert_eq!(node_id(cluster.status(0).await.unwrap()), before);
    assert!(before.len() > "null".len());
    assert!(!files_under(&dir.join("meta/damaged")).is_empty());
    expect_success(&roadstead(
        &cluster,
        &["verify", "--metadata", "-o", "json"],
    ));
}
