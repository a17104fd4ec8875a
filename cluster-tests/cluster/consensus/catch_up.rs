//! Tests how a new region catches up from a snapshot after the log has been compacted. The transfer
//! resumes after broken links and restarts, does not delay pushes, and shows progress in `status`.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::catch_up::{
    CATCH_UP_TIMEOUT, MIN_SNAPSHOT_BYTES, SLOW_LINK_RATE, assert_serves_first_image,
    snapshot_file_sizes, start_with_large_snapshot,
};
use crate::harness::client::{Client, Image};
use crate::harness::cluster::{Cluster, ROADSTEAD};
use crate::harness::wait::eventually;

/// Returns a region's entry in the leader's status.
async fn region_status(cluster: &Cluster, index: usize) -> Option<Value> {
    let status = cluster.status(cluster.leader().await).await?;
    let regions = status["regions"].as_array()?;
    regions
        .iter()
        .find(|region| region["name"] == cluster.name(index))
        .cloned()
}

/// Starts region `new` over a slow link and waits until it has a third of the snapshot.
/// Returns the snapshot's total size in bytes.
async fn start_partial_transfer(cluster: &mut Cluster, new: usize) -> u64 {
    cluster.links.limit(SLOW_LINK_RATE);
    cluster.run(new);
    let cluster = &*cluster;
    eventually(
        "a third of the snapshot has arrived",
        CATCH_UP_TIMEOUT,
        || async {
            let catching_up = region_status(cluster, new).await?["catching_up"].clone();
            let done = catching_up["done_bytes"].as_u64()?;
            let total = catching_up["total_bytes"].as_u64()?;
            assert!(done < total, "the link is too fast for this test");
            (done > total / 3).then_some(total)
        },
    )
    .await
}

async fn bytes_sent(cluster: &Cluster) -> u64 {
    let mut bytes_sent = 0.0;
    for i in 0..3 {
        let metric = cluster.metric(i, "roadstead_snapshot_bytes_sent_total");
        bytes_sent += metric.await;
    }
    bytes_sent as u64
}

async fn bytes_received(cluster: &Cluster, i: usize) -> u64 {
    let metric = cluster.metric(i, "roadstead_snapshot_bytes_received_total");
    metric.await as u64
}

async fn assert_status_shows_progress(cluster: &Cluster, new: usize, total: u64) {
    assert!(total >= MIN_SNAPSHOT_BYTES);
    let eta_seconds = eventually("status reports an ETA", CATCH_UP_TIMEOUT, || async {
        let region_status = region_status(cluster, new).await?;
        assert_eq!(region_status["state"], "joining");
        let catching_up = &region_status["catching_up"];
        assert_eq!(catching_up["what"], "snapshot");
        assert!(catching_up["entries_behind"].as_u64()? > 0);
        catching_up["eta_seconds"].as_u64()
    })
    .await;
    let max_eta_seconds = total / SLOW_LINK_RATE * 3;
    assert!(
        eta_seconds > 0 && eta_seconds < max_eta_seconds,
        "{eta_seconds} s for {total} bytes"
    );
    let table = Command::new(ROADSTEAD)
        .arg("status")
        .args(["--server", &format!("http://{}", cluster.registry(0))])
        .output()
        .unwrap();
    let table = String::from_utf8(table.stdout).unwrap();
    let line = table.lines().find(|line| line.starts_with("r4"));
    let line = line.unwrap_or_else(|| panic!("{table}"));
    assert!(line.contains("joining ") && line.contains('%'), "{table}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn snapshot_shows_progress_and_resumes_after_link_failure() {
    let (mut cluster, new) = start_with_large_snapshot().await;
    let total = start_partial_transfer(&mut cluster, new).await;
    assert_status_shows_progress(&cluster, new, total).await;
    cluster.partition(new);
    eventually(
        "the new region is unreachable",
        CATCH_UP_TIMEOUT,
        || async { (region_status(&cluster, new).await?["state"] == "unreachable").then_some(()) },
    )
    .await;
    let part = snapshot_file_sizes(&cluster, new, "part");
    assert_eq!(part.len(), 1, "{part:?}");
    cluster.heal();
    cluster.links.limit(0);
    cluster.wait_ready(CATCH_UP_TIMEOUT).await;
    let (bytes_sent, bytes_received) = (
        bytes_sent(&cluster).await,
        bytes_received(&cluster, new).await,
    );
    println!(
        "catching_up: of {total} bytes {} were there when the link broke; sent {bytes_sent}, received {bytes_received}",
        part[0]
    );
    assert!(bytes_sent < total * 2, "sent {bytes_sent} of {total}");
    assert_eq!(bytes_received, total, "no byte is transferred twice");
    assert!(snapshot_file_sizes(&cluster, new, "part").is_empty());
    let region_status = region_status(&cluster, new).await.unwrap();
    assert_eq!(region_status.get("catching_up"), None, "{region_status}");
    assert_serves_first_image(&cluster, new).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn snapshot_blocks_no_push_and_resumes_after_receiver_restart() {
    let (mut cluster, new) = start_with_large_snapshot().await;
    let total = start_partial_transfer(&mut cluster, new).await;
    // At this rate, the transfer outlasts a push's deadline. Too few entries for another snapshot.
    cluster.links.limit(SLOW_LINK_RATE / 10);
    push_until(&cluster.client(0), "during", async |pushed| pushed == 1).await;
    cluster.kill(new);
    let part = snapshot_file_sizes(&cluster, new, "part")[0];
    assert!(part > total / 3 && part < total);
    cluster.run(new);
    cluster.links.limit(0);
    cluster.wait_ready(CATCH_UP_TIMEOUT).await;
    let bytes_received = bytes_received(&cluster, new).await;
    println!(
        "catching_up: of {total} bytes {part} were there at the restart; {bytes_received} came after"
    );
    assert_eq!(bytes_received, total - part);
    assert!(bytes_sent(&cluster).await < total * 2);
    assert_serves_first_image(&cluster, new).await;
}

/// Pushes small images until `is_done` accepts the push count. Returns the sorted latencies.
async fn push_until(
    client: &Client,
    salt: &str,
    is_done: impl AsyncFn(usize) -> bool,
) -> Vec<Duration> {
    let mut latencies = Vec::new();
    while !is_done(latencies.len()).await {
        let image = Image::small(&format!("{salt} {}", latencies.len()));
        let started = Instant::now();
        let pushed = client.push("small/app", "latest", &image).await;
        assert_eq!(pushed.unwrap(), 201);
        latencies.push(started.elapsed());
    }
    latencies.sort();
    latencies
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "compares latencies: just long distance"]
async fn joining_region_does_not_slow_pushes() {
    let (mut cluster, new) = start_with_large_snapshot().await;
    // Limit the links now, so that both measurements use the same bandwidth.
    cluster.links.limit(SLOW_LINK_RATE);
    let client = cluster.client(0);
    let before = push_until(&client, "before", async |pushed| pushed >= 40).await;
    cluster.run(new);
    let join_started = Instant::now();
    let during = push_until(&client, "during", async |pushed| {
        assert!(
            join_started.elapsed() < CATCH_UP_TIMEOUT,
            "the region does not catch up"
        );
        pushed > 40
            && region_status(&cluster, new)
                .await
                .is_some_and(|region_status| {
                    region_status["state"] == "up" && region_status["catching_up"].is_null()
                })
    })
    .await;
    assert!(bytes_received(&cluster, new).await >= MIN_SNAPSHOT_BYTES);
    let percentile =
        |latencies: &[Duration], percent: usize| latencies[(latencies.len() - 1) * percent / 100];
    let slow = during
        .iter()
        .filter(|latencies| **latencies > Duration::from_secs(2));
    let slow = slow.count();
    println!(
        "catching_up: pushes before {} (median {:?}, p90 {:?}), while a region joined {} (median {:?}, p90 {:?}, {slow} over 2 s)",
        before.len(),
        percentile(&before, 50),
        percentile(&before, 90),
        during.len(),
        percentile(&during, 50),
        percentile(&during, 90),
    );
    for (percent, slack) in [(50, 200), (90, 500)] {
        let bound = percentile(&before, percent) * 4 + Duration::from_millis(slack);
        assert!(
            percentile(&during, percent) < bound,
            "p{percent}, {bound:?}"
        );
    }
    // A push that waits for the new region's freshness lease (A9) takes 2.5 s.
    assert!(slow <= 2, "{slow} pushes of {} waited", during.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_snapshot_is_repaired_and_sent_again() {
    let (mut cluster, new) = start_with_large_snapshot().await;
    let dir = cluster
        .data_dir(cluster.leader().await)
        .join("meta/snapshots");
    let paths = std::fs::read_dir(dir)
        .unwrap()
        .flatten()
        .map(|entry| entry.path());
    let snapshots = paths.filter(|path| path.extension().is_some_and(|found| found == "snap"));
    let file = File::options().write(true).open(snapshots.max().unwrap());
    file.unwrap()
        .write_all_at(b"corrupt", MIN_SNAPSHOT_BYTES / 2)
        .unwrap();
    cluster.run(new);
    cluster.wait_ready(CATCH_UP_TIMEOUT).await;
    assert_serves_first_image(&cluster, new).await;
}
