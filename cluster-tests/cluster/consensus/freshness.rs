//! Tests that a tag read reflects every acknowledged push or is marked as stale (P3), in every
//! region, including paused and partitioned ones.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::harness::bucket_arbiter::wait_for_ready_arbiter;
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::load::pace;
use crate::harness::wait::eventually;
use crate::harness::{rounds, seed};
use crate::replication::replicas::set_copies;

const REPOSITORY: &str = "fresh/app";

/// The outcome of a read that follows an acknowledged write.
#[derive(Debug, PartialEq, Eq)]
enum ReadOutcome {
    Current,
    /// Outdated, and marked as possibly stale.
    Marked,
    /// Outdated and unmarked, which violates the guarantee.
    Stale,
    /// No response within the deadline, as from a paused region.
    None,
}

async fn read(client: &Client, tag: &str, expected: Option<&Image>) -> ReadOutcome {
    let path = format!("/v2/{REPOSITORY}/manifests/{tag}");
    let request = client
        .request(reqwest::Method::GET, &path)
        .timeout(Duration::from_millis(1500));
    let Ok(response) = request.send().await else {
        return ReadOutcome::None;
    };
    let is_marked = response.headers().contains_key("roadstead-staleness-ms");
    let status = response.status().as_u16();
    let Ok(bytes) = response.bytes().await else {
        return ReadOutcome::None;
    };
    let is_current = match expected {
        Some(image) => status == 200 && bytes == image.manifest,
        None => status == 404,
    };
    match (is_current, is_marked) {
        (true, _) => ReadOutcome::Current,
        (false, true) => ReadOutcome::Marked,
        // The region could not confirm a miss in time, and reported that instead of stale data.
        (false, false) if status == 503 => ReadOutcome::Marked,
        (false, false) => ReadOutcome::Stale,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    Paused(usize),
    Partitioned(usize),
}

#[tokio::test(flavor = "multi_thread")]
async fn unmarked_reads_are_never_stale() {
    check_reads(Cluster::start(3).await, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unmarked_reads_are_never_stale_with_a_witness() {
    let cluster = Cluster::start_with_witness(2).await;
    crate::harness::admin::put_policy(
        &cluster.client(0),
        "fresh",
        serde_json::json!({"on-unmet": "accept"}),
    )
    .await;
    check_reads(cluster, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unmarked_reads_are_never_stale_with_an_arbiter() {
    check_reads(Cluster::start_with_arbiter(&[]).await, true).await;
}

/// Waits until one of two regions holds the arbiter, and returns the other one.
async fn partition_loser(cluster: &Cluster) -> usize {
    let timeout = Duration::from_secs(30);
    eventually("a region holds the arbiter", timeout, || async {
        let statuses = tokio::join!(cluster.status(0), cluster.status(1));
        let statuses = [statuses.0?, statuses.1?];
        let holder = (0..2).find(|i| statuses[*i]["arbiter"]["holder"] == cluster.name(*i))?;
        Some(1 - holder)
    })
    .await
}

async fn check_reads(cluster: Cluster, has_arbiter: bool) {
    let writes = rounds(16);
    // Even a short run has four faults. Stale reads are most likely when a fault starts or ends.
    let phase_writes = (writes / 8).clamp(1, 20);
    let mut rng = rand::rngs::StdRng::seed_from_u64(seed("freshness"));
    let images: Vec<Image> = (0..4)
        .map(|i| Image::small(&format!("version {i}")))
        .collect();
    for image in &images {
        assert_eq!(
            cluster
                .client(0)
                .push(REPOSITORY, "base", image)
                .await
                .unwrap(),
            201
        );
    }
    // Background load: every region pushes to an unrelated repository.
    let stop = CancellationToken::new();
    let load = TaskTracker::new();
    for i in 0..cluster.data_regions() {
        let (client, stop) = (cluster.client(i), stop.clone());
        load.spawn(async move {
            let image = Image::small(&format!("load {i}"));
            let tag = format!("l{i}");
            while !stop.is_cancelled() {
                pace().await;
                tokio::select! {
                    _ = client.push("fresh/load", &tag, &image) => {}
                    () = stop.cancelled() => {}
                }
            }
        });
    }
    let (mut current, mut marked, mut unanswered, mut not_acknowledged) = (0, 0, 0, 0);
    let mut fault = Fault::None;
    for write in 0..writes {
        // Phases alternate between a fault and normal operation.
        if write % phase_writes == 0 {
            match fault {
                Fault::Paused(i) => cluster.resume(i),
                Fault::Partitioned(_) => cluster.heal(),
                Fault::None => {}
            }
            fault = match (write / phase_writes) % 4 {
                1 => Fault::Paused(rng.random_range(0..cluster.len())),
                3 => Fault::Partitioned(rng.random_range(0..cluster.len())),
                _ => Fault::None,
            };
            if has_arbiter && fault != Fault::None {
                wait_for_ready_arbiter(&cluster).await;
            }
            match fault {
                Fault::Paused(i) => cluster.pause(i),
                Fault::Partitioned(i) => cluster.partition(i),
                Fault::None => {}
            }
            // Either of two regions can win a partition.
            if has_arbiter && matches!(fault, Fault::Partitioned(_)) {
                fault = Fault::Partitioned(partition_loser(&cluster).await);
            }
        }
        let faulty = match fault {
            Fault::Paused(i) | Fault::Partitioned(i) => Some(i),
            Fault::None => None,
        };
        let healthy: Vec<usize> = (0..cluster.data_regions())
            .filter(|i| Some(*i) != faulty)
            .collect();
        let writer = cluster.client(healthy[rng.random_range(0..healthy.len())]);
        let tag = format!("t{}", rng.random_range(0..5));
        let image = &images[rng.random_range(0..images.len())];
        let is_delete = rng.random_ratio(1, 5);
        let acknowledged = if is_delete {
            let path = format!("/v2/{REPOSITORY}/manifests/{tag}");
            let response = writer
                .request(reqwest::Method::DELETE, &path)
                .send()
                .await
                .unwrap();
            // A 404 also confirms that the tag is absent.
            [202, 404].contains(&response.status().as_u16())
        } else {
            let put = writer
                .put_manifest(REPOSITORY, &tag, image.manifest.clone())
                .await
                .unwrap();
            put.status() == 201
        };
        if !acknowledged {
            not_acknowledged += 1;
            continue;
        }
        let expected = (!is_delete).then_some(image);
        for i in 0..cluster.data_regions() {
            match read(&cluster.client(i), &tag, expected).await {
                ReadOutcome::Current => current += 1,
                ReadOutcome::Marked => marked += 1,
                ReadOutcome::None => unanswered += 1,
                ReadOutcome::Stale => panic!(
                    "write {write} ({fault:?}): {} served an old {tag}, unmarked",
                    cluster.name(i)
                ),
            }
        }
    }
    stop.cancel();
    load.close();
    match fault {
        Fault::Paused(i) => cluster.resume(i),
        Fault::Partitioned(_) => cluster.heal(),
        Fault::None => {}
    }
    load.wait().await;
    println!(
        "freshness: {writes} writes ({not_acknowledged} not acknowledged), reads: {current} current, {marked} marked, {unanswered} unanswered, 0 stale"
    );
    assert_eq!(not_acknowledged, 0, "a majority was always available");
    assert!(current > writes, "most reads are current");
}

#[tokio::test(flavor = "multi_thread")]
async fn fresh_region_reads_without_contacting_leader() {
    let cluster = Cluster::start(3).await;
    let image = Image::small("healthy");
    assert_eq!(
        cluster
            .client(0)
            .push(REPOSITORY, "v1", &image)
            .await
            .unwrap(),
        201
    );
    for i in 0..3 {
        let client = cluster.client(i);
        let leader_query = "roadstead_leader_questions_total{kind=\"read\"}";
        // Until its first freshness lease is granted, a region contacts the leader on every read.
        // Those reads are unmarked too, so the header alone does not show freshness.
        eventually("the region is fresh", Duration::from_secs(10), || async {
            let before = cluster.metric(i, leader_query).await;
            let response = client.manifest(REPOSITORY, "v1").await.ok()?;
            let is_marked = response.headers().contains_key("roadstead-staleness-ms");
            (!is_marked && cluster.metric(i, leader_query).await == before).then_some(())
        })
        .await;
        let before = cluster.metric(i, leader_query).await;
        for _ in 0..50 {
            assert_eq!(
                read(&client, "v1", Some(&image)).await,
                ReadOutcome::Current
            );
        }
        assert_eq!(
            cluster.metric(i, leader_query).await,
            before,
            "{} contacted the leader",
            cluster.name(i)
        );
    }
}

/// A region that was paused during a blob deletion resumes with outdated state. It must not report
/// the blob to clients, or to peers that query it after a local miss.
#[tokio::test(flavor = "multi_thread")]
async fn lagging_region_does_not_serve_deleted_blob() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let (paused, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // Give every region a replica and a local link.
    set_copies(&cluster, 3, 3).await;
    for round in 0..rounds(2) {
        let bytes = random_bytes(round as u64, 100);
        let digest = sha256(&bytes);
        let client = cluster.client(leader);
        let pushed = client.push_blob(REPOSITORY, &digest, bytes).await;
        assert_eq!(pushed.unwrap(), 201);
        let path = format!("/v2/{REPOSITORY}/blobs/{digest}");
        let head = |i: usize| {
            let request = cluster.client(i).request(reqwest::Method::HEAD, &path);
            async move {
                request
                    .send()
                    .await
                    .expect("the HEAD request completes")
                    .status()
            }
        };
        for i in [paused, other] {
            assert_eq!(head(i).await, 200, "round {round}");
        }
        cluster.pause(paused);
        let delete = client.request(reqwest::Method::DELETE, &path);
        assert_eq!(
            delete
                .send()
                .await
                .expect("the DELETE request completes")
                .status(),
            202
        );
        // Send the request during the pause, so that the region handles it first when it resumes.
        let leader_query = TaskTracker::new().spawn(head(paused));
        assert_eq!(head(other).await, 404, "round {round}");
        cluster.resume(paused);
        assert_eq!(head(other).await, 404, "round {round}");
        assert_eq!(leader_query.await.expect("no panic"), 404, "round {round}");
    }
}
