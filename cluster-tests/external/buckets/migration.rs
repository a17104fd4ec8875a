//! Tests that `region move-blobs` reports success only when the blobs have arrived, and that a
//! stuck move can be canceled.

use std::process::Output;
use std::time::Duration;

use http::Method;
use tokio::task::JoinSet;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead, run_async};
use crate::harness::flaky::{Fault, Flaky, is_list};
use crate::harness::object_stores::{TestObjectStore, blob_key};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(120);
const BUCKET: &str = "s3://images/r1";
const CAN_EMPTY: &str = "empty the bucket";

fn move_blobs(cluster: &Cluster, arguments: &[&str]) -> Output {
    roadstead(
        cluster,
        &[&["region", "move-blobs", "r1"], arguments].concat(),
    )
}

#[track_caller]
fn assert_success(output: Output) -> String {
    assert!(output.status.success(), "{}", output_text(&output));
    output_text(&output)
}

/// Starts a move in the background, and waits until it reports an obstacle containing `reason`.
async fn start_blocked_move(cluster: &Cluster, to: &str, reason: &str) {
    let started = move_blobs(cluster, &[to, "--timeout", "0s"]);
    assert!(
        output_text(&started).contains("timed out"),
        "{}",
        output_text(&started)
    );
    eventually(
        &format!("the move is blocked: {reason}"),
        TIMEOUT,
        || async {
            let status = cluster.status(0).await?;
            let obstacle = status["regions"][0]["moving"]["obstacle"].as_str()?;
            obstacle.contains(reason).then_some(())
        },
    )
    .await;
}

async fn push(cluster: &Cluster, tag: &str) -> Image {
    let image = Image::small(tag);
    let pushed = cluster.client(0).push("moves/app", tag, &image).await;
    assert_eq!(pushed.unwrap(), 201);
    image
}

fn restart_with_empty_cache(cluster: &mut Cluster) {
    cluster.stop(0);
    std::fs::remove_dir_all(cluster.data_dir(0).join("blobs/sha256")).unwrap();
    cluster.run(0);
}

async fn wait_until_r1_responds(cluster: &Cluster) {
    eventually("r1 reports its storage to r2", TIMEOUT, || async {
        let status = cluster.status(1).await?;
        status["regions"][0]["blobs_on_disk"].as_bool()
    })
    .await;
}

fn is_on_disk(cluster: &Cluster, image: &Image) -> bool {
    image.blobs.iter().all(|(digest, bytes)| {
        let file = cluster.data_dir(0).join(blob_key("blobs", digest));
        std::fs::read(file).is_ok_and(|found| found == bytes[..])
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_to_disk_outlasts_a_slow_listing_and_a_killed_node() {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::transparent(&objects).await;
    let region_settings = [objects.settings_through("r1", flaky.address), Vec::new()];
    let mut cluster = Cluster::start_each(&region_settings, &[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let image = push(&cluster, "v1").await;
    flaky.inject(Fault::Hang, is_list);
    restart_with_empty_cache(&mut cluster);
    wait_until_r1_responds(&cluster).await;

    let r2 = cluster.registry(1);
    let mut command = JoinSet::new();
    command.spawn(async move {
        run_async(&["region", "move-blobs", "r1", "disk", "--server", &r2]).await
    });
    eventually("the move has started", TIMEOUT, || async {
        let status = cluster.status(1).await?;
        status["regions"][0]["moving"].as_object().map(drop)
    })
    .await;
    cluster.kill(0);
    eventually("r1 is unreachable", TIMEOUT, || async {
        let status = cluster.status(1).await?;
        (status["regions"][0]["state"] == "unreachable").then_some(())
    })
    .await;
    cluster.run(0);
    wait_until_r1_responds(&cluster).await;
    assert!(command.try_join_next().is_none());

    flaky.heal();
    let output = command.join_next().await.unwrap().unwrap();
    assert!(assert_success(output).contains(CAN_EMPTY));
    assert!(is_on_disk(&cluster, &image));
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_and_lost_blobs_block_a_move_to_disk_until_it_is_canceled_or_forced() {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::transparent(&objects).await;
    let region_settings = [objects.settings_through("r1", flaky.address)];
    let mut cluster = Cluster::start_each(&region_settings, &[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let (intact, damaged) = (push(&cluster, "v1").await, push(&cluster, "v2").await);
    restart_with_empty_cache(&mut cluster);
    cluster.wait_healthy(TIMEOUT).await;
    let layer = &damaged.blobs[1].0;
    let cached = cluster.data_dir(0).join(blob_key("blobs", layer));
    let size = damaged.blobs[1].1.len();
    std::fs::write(cached, vec![0; size]).unwrap();

    let hex = layer.hex().to_owned();
    flaky.inject(Fault::Forbidden, move |_, uri| uri.path().ends_with(&hex));
    start_blocked_move(&cluster, "disk", layer.hex()).await;
    let forced = move_blobs(&cluster, &["disk", "--force", "--timeout", "2s"]);
    assert!(!forced.status.success(), "an unreadable object is not lost");
    assert_success(move_blobs(&cluster, &[BUCKET]));
    flaky.heal();

    objects.delete(&blob_key("r1", layer)).await;
    start_blocked_move(&cluster, "disk", "--force").await;
    let forced = assert_success(move_blobs(&cluster, &["disk", "--force"]));
    assert!(!forced.contains(CAN_EMPTY), "{forced}");
    assert!(is_on_disk(&cluster, &intact));
    let quarantine = std::fs::read_dir(cluster.data_dir(0).join("blobs/quarantine"));
    assert_eq!(quarantine.unwrap().count(), 0);
    let verified = roadstead(&cluster, &["verify", "--blobs"]);
    assert!(!verified.status.success(), "{}", output_text(&verified));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_into_a_bucket_that_refuses_writes_can_be_canceled() {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::transparent(&objects).await;
    let mut access = objects.settings_through("r1", flaky.address);
    access.retain(|(name, _)| name != "ROADSTEAD_BLOBS__STORE");
    let cluster = Cluster::start_each(&[access], &[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let before = push(&cluster, "before").await;
    flaky.inject(Fault::Forbidden, |method, uri| {
        method == Method::PUT && uri.path().contains("/sha256/")
    });
    start_blocked_move(&cluster, BUCKET, "").await;

    assert_success(move_blobs(&cluster, &["disk"]));
    let after = push(&cluster, "after").await;
    assert!(is_on_disk(&cluster, &before) && is_on_disk(&cluster, &after));
    cluster.wait_healthy(TIMEOUT).await;

    flaky.heal();
    assert_success(move_blobs(&cluster, &[BUCKET]));
    let layer = blob_key("r1", &after.blobs[1].0);
    assert!(objects.get(&layer).await.is_some());
}
