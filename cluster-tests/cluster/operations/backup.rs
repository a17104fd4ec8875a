//! Tests backup and restore. A backup contains every image that was acknowledged before it started,
//! even with concurrent pushes, and a restore lists the images that it cannot recover.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use reqwest::{Method, StatusCode};
use tokio::task::JoinSet;

use crate::harness::admin::put_policy;
use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{expect_success, json, output_text, run_async};
use crate::harness::recovery::give_up_lost_regions;
use crate::harness::wait::eventually;

const REPOSITORY: &str = "team/app";
const TIMEOUT: Duration = Duration::from_secs(60);

async fn run_backup(args: &[&str]) -> Output {
    run_async(&[&["backup", "-o", "json"], args].concat()).await
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

async fn create_backup(cluster: &Cluster, dir: &Path, extra_args: &[&str]) -> Output {
    let (servers, admin) = (cluster.servers(), format!("admin:{ADMIN_PASSWORD}"));
    let args = [
        "create",
        path_str(dir),
        "--server",
        &servers,
        "--user",
        &admin,
    ];
    run_backup(&[&args, extra_args].concat()).await
}

/// Restores the backup in `dir` into the data directory of the region with the given index.
async fn restore(cluster: &Cluster, dir: &Path, region: usize) -> Output {
    let (data_dir, peer) = (cluster.data_dir(region), cluster.advertised(region));
    let args = ["restore", path_str(dir), "--data-dir", path_str(&data_dir)];
    let node_args = ["--region", cluster.name(region), "--peer-advertise", &peer];
    run_backup(&[&args[..], &node_args].concat()).await
}

async fn push_images(cluster: &Cluster, count: u64) -> Vec<(String, Image)> {
    let mut images = Vec::new();
    for n in 0..count {
        let layers = vec![random_bytes(n, 100_000), Bytes::from_static(b"shared")];
        let (tag, image) = (format!("v{n}"), Image::new(&format!("image {n}"), layers));
        let client = cluster.client(usize::try_from(n).unwrap() % cluster.len());
        assert_eq!(client.push(REPOSITORY, &tag, &image).await.unwrap(), 201);
        images.push((tag, image));
    }
    images
}

/// Returns the path, in the backup `dir`, of the image's blob with index `blob`.
fn blob_path(dir: &Path, image: &Image, blob: usize) -> PathBuf {
    let hex = image.blobs[blob].0.hex();
    dir.join("blobs/sha256").join(&hex[..2]).join(hex)
}

async fn wait_until_writable(cluster: &Cluster, region: usize) {
    eventually("the restored region accepts pushes", TIMEOUT, || async {
        let health = cluster
            .client(region)
            .get("/healthz?for=pushes")
            .await
            .ok()?;
        (health.status() == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_under_load_restores_acknowledged_images() {
    let mut cluster = Cluster::start_with_accounts(3, &[]).await;
    let images = push_images(&cluster, 12).await;
    let stop = Arc::new(AtomicBool::new(false));
    let pushed = Arc::new(AtomicUsize::new(0));
    let mut load = JoinSet::new();
    for i in 0..3 {
        let (client, stop, pushed) = (cluster.client(i), stop.clone(), pushed.clone());
        load.spawn(async move {
            let mut n = 0;
            while !stop.load(Ordering::Relaxed) {
                let image = Image::small(&format!("meanwhile {i} {n}"));
                let status = client.push("busy/app", &format!("{i}-{n}"), &image).await;
                assert_eq!(status.unwrap(), StatusCode::CREATED);
                pushed.fetch_add(1, Ordering::Relaxed);
                n += 1;
            }
        });
    }
    let before = pushed.load(Ordering::Relaxed);
    let dir = cluster.dir().join("backup");
    let summary = expect_success(&create_backup(&cluster, &dir, &[]).await);
    eventually("concurrent pushes have succeeded", TIMEOUT, || async {
        (pushed.load(Ordering::Relaxed) > before).then_some(())
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    load.join_all().await;
    assert!(summary["staleness_ms"].is_null(), "{summary}");
    for path in [
        &dir,
        &dir.join(summary["metadata"]["file"].as_str().unwrap()),
    ] {
        let mode = std::fs::metadata(path).unwrap().permissions().mode();
        assert_eq!(
            mode & 0o077,
            0,
            "{} must be private to its owner",
            path.display()
        );
    }
    let verified = expect_success(&run_backup(&["verify", path_str(&dir)]).await);
    assert_eq!(verified["good"], verified["named"], "{verified}");

    // Replace the old cluster with one that is restored from the backup.
    (0..3).for_each(|i| cluster.kill(i));
    let region = cluster.add_stopped("again", "voter").await;
    let restored = expect_success(&restore(&cluster, &dir, region).await);
    assert_eq!(restored["images"]["incomplete"], 0, "{restored}");
    let list = restored["images"]["list"].as_str().unwrap();
    let list = std::fs::read_to_string(list).unwrap();
    assert_eq!(
        restored["awaited_regions"],
        serde_json::json!(["r1", "r2", "r3"])
    );
    cluster.run(region);

    // `ack=2` still applies, until the operator accepts one replica.
    let client = cluster.client(region);
    let status = eventually("the restored region leads", TIMEOUT, || async {
        let status = cluster.status(region).await?;
        status["leader"].is_string().then_some(status)
    })
    .await;
    assert_eq!(status["healthy"], false, "{status}");
    assert!(
        status["reasons"].to_string().contains("on-unmet=accept"),
        "{status}"
    );
    let held = client.push(REPOSITORY, "held", &Image::small("held")).await;
    assert_eq!(held.unwrap(), 503);
    put_policy(&client, "team", serde_json::json!({"on-unmet": "accept"})).await;
    push_one(&cluster, region, "accepted").await;
    put_policy(&client, "team", serde_json::json!({"on-unmet": "hold"})).await;
    give_up_lost_regions(&cluster, region).await;
    wait_until_writable(&cluster, region).await;
    for (tag, image) in &images {
        let line = format!("complete {REPOSITORY}@{} {tag}", image.digest);
        assert!(
            list.lines().any(|summary| summary == line),
            "{line} in\n{list}"
        );
        cluster
            .client(region)
            .pull(REPOSITORY, tag, image)
            .await
            .unwrap();
    }
    let status = cluster.status(region).await.unwrap();
    assert_eq!(status["lineage"], restored["lineage"]);
    assert!(status["last_backup_ms"].is_u64(), "{status}");
    let warnings = status["warnings"].to_string();
    assert!(warnings.contains("gc resume"), "{warnings}");

    // The restored cluster accepts pushes and new regions.
    let more = push_one(&cluster, region, "more").await;
    let second = cluster.add_region("second", "voter").await;
    cluster.wait_members(&[region, second], TIMEOUT).await;
    cluster
        .client(second)
        .pull(REPOSITORY, "more", &more)
        .await
        .unwrap();
    let (tag, image) = &images[0];
    cluster
        .client(second)
        .pull(REPOSITORY, tag, image)
        .await
        .unwrap();
}

async fn push_one(cluster: &Cluster, region: usize, tag: &str) -> Image {
    let image = Image::small(tag);
    let pushed = cluster.client(region).push(REPOSITORY, tag, &image).await;
    assert_eq!(pushed.unwrap(), 201);
    image
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restore_reports_damaged_images_and_recovers_the_rest() {
    let mut cluster = Cluster::start_with_accounts(1, &[]).await;
    let images = push_images(&cluster, 3).await;
    let dir = cluster.dir().join("backup");
    expect_success(&create_backup(&cluster, &dir, &[]).await);
    let (incomplete, corrupt) = (&images[0].1, &images[1].1);
    std::fs::remove_file(blob_path(&dir, incomplete, 1)).unwrap();
    let mut bytes = std::fs::read(blob_path(&dir, corrupt, 1)).unwrap();
    bytes[777] ^= 1;
    std::fs::write(blob_path(&dir, corrupt, 1), bytes).unwrap();

    let verified = run_backup(&["verify", path_str(&dir)]).await;
    assert_eq!(
        verified.status.code(),
        Some(1),
        "{}",
        output_text(&verified)
    );
    let found = json(&verified);
    assert_eq!(found["missing"][0], incomplete.blobs[1].0.to_string());
    assert_eq!(found["bad"][0], corrupt.blobs[1].0.to_string());

    let region = cluster.add_stopped("again", "voter").await;
    let restored = expect_success(&restore(&cluster, &dir, region).await);
    let summary = &restored["images"];
    assert_eq!(
        (&summary["complete"], &summary["incomplete"]),
        (&1.into(), &2.into())
    );
    for image in [incomplete, corrupt] {
        let reported = summary["first_incomplete"].to_string();
        assert!(reported.contains(&image.digest.to_string()), "{reported}");
        assert!(
            reported.contains(&image.blobs[1].0.to_string()),
            "{reported}"
        );
    }
    cluster.stop(0);
    cluster.run(region);
    wait_until_writable(&cluster, region).await;
    let (tag, intact) = &images[2];
    cluster
        .client(region)
        .pull(REPOSITORY, tag, intact)
        .await
        .unwrap();

    // A second backup into the same directory fetches the blobs that the first one omitted, and
    // reports those that the cluster no longer has.
    let dir = cluster.dir().join("second");
    let taken = create_backup(&cluster, &dir, &["--no-blobs"]).await;
    assert_eq!(expect_success(&taken)["with_blobs"], false);
    let again = create_backup(&cluster, &dir, &[]).await;
    assert!(output_text(&again).contains("the missing blobs are lost"));
    let missing = expect_success(&again)["missing"].to_string();
    assert!(
        missing.contains(&incomplete.blobs[1].0.to_string()),
        "{missing}"
    );
    assert!(!blob_path(&dir, incomplete, 1).exists() && blob_path(&dir, intact, 1).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_rejects_corrupt_backup_and_used_directory() {
    let mut cluster = Cluster::start_with_accounts(1, &[]).await;
    push_images(&cluster, 1).await;
    let dir = cluster.dir().join("backup");
    let summary = expect_success(&create_backup(&cluster, &dir, &[]).await);
    let busy = restore(&cluster, &dir, 0).await;
    assert_eq!(busy.status.code(), Some(2), "{}", output_text(&busy));
    assert!(
        output_text(&busy).contains("in use"),
        "{}",
        output_text(&busy)
    );

    let snapshot = dir.join(summary["metadata"]["file"].as_str().unwrap());
    let mut bytes = std::fs::read(&snapshot).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&snapshot, bytes).unwrap();
    let region = cluster.add_stopped("again", "voter").await;
    for refused in [
        run_backup(&["verify", path_str(&dir)]).await,
        restore(&cluster, &dir, region).await,
    ] {
        assert_eq!(refused.status.code(), Some(1), "{}", output_text(&refused));
        assert!(
            output_text(&refused).contains("is corrupt"),
            "{}",
            output_text(&refused)
        );
    }
    assert!(!cluster.data_dir(region).join("meta").exists());
    cluster.stop(0);
    let full = restore(&cluster, &dir, 0).await;
    assert_eq!(full.status.code(), Some(2), "{}", output_text(&full));
    assert!(
        output_text(&full).contains("not empty"),
        "{}",
        output_text(&full)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn generations_remain_until_keep_prunes_them() {
    let mut cluster = Cluster::start_with_accounts(1, &[]).await;
    let policy = cluster
        .client(0)
        .request(Method::PUT, "/api/v1/policies/team");
    let policy = policy
        .json(&serde_json::json!({"bin": "none"}))
        .send()
        .await;
    assert_eq!(policy.unwrap().status(), 200);
    let images = push_images(&cluster, 2).await;
    let (dir, (tag, deleted)) = (cluster.dir().join("backup"), &images[0]);
    let first = expect_success(&create_backup(&cluster, &dir, &[]).await);
    let path = format!("/v2/{REPOSITORY}/manifests/{}", deleted.digest);
    let response = cluster
        .client(0)
        .request(Method::DELETE, &path)
        .send()
        .await;
    assert_eq!(response.unwrap().status(), 202);
    let bare = expect_success(&create_backup(&cluster, &dir, &["--no-blobs", "--keep", "1"]).await);
    assert_eq!(bare["pruned"]["blobs"]["blobs"], 0, "{bare}");
    expect_success(&create_backup(&cluster, &dir, &[]).await);
    let listed = expect_success(&run_backup(&["list", path_str(&dir)]).await);
    let states = listed["generations"].as_array().unwrap().iter();
    let states: Vec<_> = states
        .map(|generation| generation["state"].as_str().unwrap())
        .collect();
    assert_eq!(states, ["complete", "metadata-only", "complete"]);

    let region = cluster.add_stopped("again", "voter").await;
    let (data_dir, peer) = (cluster.data_dir(region), cluster.advertised(region));
    let args = [
        ["restore", path_str(&dir)],
        ["--generation", first["generation"].as_str().unwrap()],
        ["--data-dir", path_str(&data_dir)],
        ["--region", "again"],
        ["--peer-advertise", &peer],
    ];
    expect_success(&run_backup(&args.concat()).await);

    let last = expect_success(&create_backup(&cluster, &dir, &["--keep", "1"]).await);
    assert_eq!(last["pruned"]["generations"].as_array().unwrap().len(), 3);
    assert!(!blob_path(&dir, deleted, 1).exists());
    expect_success(&run_backup(&["verify", path_str(&dir)]).await);
    cluster.stop(0);
    cluster.run(region);
    wait_until_writable(&cluster, region).await;
    let client = cluster.client(region);
    client.pull(REPOSITORY, tag, deleted).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_reports_the_last_backup_even_after_a_restart() {
    const METRIC: &str = "roadstead_backup_last_success_timestamp_seconds";
    let mut cluster = Cluster::start_with_accounts(2, &[]).await;
    assert!(cluster.status(0).await.unwrap()["last_backup_ms"].is_null());
    let dir = cluster.dir().join("backup");
    assert_eq!(
        expect_success(&create_backup(&cluster, &dir, &[]).await)["recorded"],
        true
    );
    let status = cluster.status(0).await.unwrap();
    let at_ms = status["last_backup_ms"].as_u64().unwrap();
    cluster.stop(1);
    cluster.run(1);
    eventually("r2 reports the backup", TIMEOUT, || async {
        let is_reported = cluster.status(1).await?["last_backup_ms"] == at_ms;
        (is_reported && cluster.metric(1, METRIC).await == (at_ms / 1000) as f64).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restoring_a_metadata_only_backup_explains_adoption() {
    let mut cluster = Cluster::start_with_accounts(1, &[]).await;
    push_images(&cluster, 1).await;
    let dir = cluster.dir().join("backup");
    expect_success(&create_backup(&cluster, &dir, &["--no-blobs"]).await);
    expect_success(&run_backup(&["verify", path_str(&dir)]).await);
    let region = cluster.add_stopped("again", "voter").await;
    let (data_dir, peer) = (cluster.data_dir(region), cluster.advertised(region));
    let args = ["backup", "restore", path_str(&dir), "--region", "again"];
    let node_args = ["--data-dir", path_str(&data_dir), "--peer-advertise", &peer];
    let report = output_text(&run_async(&[&args[..], &node_args].concat()).await);
    assert!(report.contains("--adopt-blobs"), "{report}");
    assert!(!report.contains("incomplete"), "{report}");
}
