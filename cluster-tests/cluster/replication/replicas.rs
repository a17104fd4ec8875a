//! Tests that repair restores the replica count after the loss of a region, a file or the leader
//! (P1, A3, A6, A11), and that eviction deletes only cached copies (A1).

use std::time::Duration;

use reqwest::Method;
use roadstead::model::oci::Digest;
use serde_json::json;

use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::replicas::blob_file;
use crate::harness::wait::eventually;

const REPOSITORY: &str = "kept/app";
const TIMEOUT: Duration = Duration::from_secs(60);

fn image(n: usize, layer: usize) -> Image {
    Image::new(&format!("copy {n}"), vec![random_bytes(n as u64, layer)])
}

/// Sets the `ack` and `copies` policies for all repositories.
pub async fn set_copies(cluster: &Cluster, ack: u32, copies: u32) {
    let set = cluster
        .client(0)
        .request(Method::PUT, "/api/v1/policies/*")
        .json(&json!({"ack": ack, "copies": copies}));
    let response = set.send().await.unwrap();
    let status = response.status();
    assert!(
        status.is_success(),
        "{status}: {}",
        response.text().await.unwrap()
    );
}

async fn push_all(cluster: &Cluster, i: usize, images: &[Image]) {
    for (n, image) in images.iter().enumerate() {
        let (client, tag) = (cluster.client(i), format!("v{n}"));
        let pushed = client.push(REPOSITORY, &tag, image).await;
        assert_eq!(pushed.unwrap(), 201);
    }
}

/// Returns the subset of the given regions that have the blob's file.
fn regions_with_blob(cluster: &Cluster, regions: &[usize], digest: &Digest) -> Vec<usize> {
    let has_blob = |i: &usize| blob_file(cluster, *i, digest.hex()).exists();
    regions.iter().copied().filter(has_blob).collect()
}

/// Returns whether at least `min_copies` of the given regions have each blob of `images`.
fn all_blobs_replicated(
    cluster: &Cluster,
    regions: &[usize],
    images: &[Image],
    min_copies: usize,
) -> bool {
    let mut blobs = images.iter().flat_map(|image| &image.blobs);
    blobs.all(|(digest, _)| regions_with_blob(cluster, regions, digest).len() >= min_copies)
}

pub async fn under_replicated(cluster: &Cluster, i: usize) -> Option<u64> {
    cluster.status(i).await?["under_replicated_blobs"].as_u64()
}

/// Waits until region `i` reports no under-replicated blobs.
pub async fn wait_fully_replicated(cluster: &Cluster, i: usize, timeout: Duration) {
    eventually("every blob is fully replicated", timeout, || async {
        (under_replicated(cluster, i).await? == 0).then_some(())
    })
    .await;
}

pub async fn wait_under_replicated(cluster: &Cluster, i: usize) {
    eventually("some blobs are under-replicated", TIMEOUT, || async {
        (under_replicated(cluster, i).await? > 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lost_region_is_repaired_and_counts_again_on_return() {
    let env = [("ROADSTEAD_TEST__DOWN_AFTER", "4000")];
    let mut cluster = Cluster::start_with(4, &env).await;
    set_copies(&cluster, 2, 3).await;
    let images: Vec<Image> = (0..12).map(|n| image(n, 2000)).collect();
    push_all(&cluster, 0, &images).await;
    cluster.wait_healthy(TIMEOUT).await;
    cluster.kill(3);
    eventually("the region's replicas no longer count", TIMEOUT, || async {
        let status = cluster.status(0).await?;
        assert_eq!(status["regions"][3]["state"], "unreachable");
        let reasons = status["reasons"].to_string();
        reasons
            .contains("its replicas no longer count")
            .then_some(())
    })
    .await;
    wait_fully_replicated(&cluster, 0, TIMEOUT).await;
    assert!(all_blobs_replicated(&cluster, &[0, 1, 2], &images, 3));
    cluster.run(3);
    cluster.wait_healthy(TIMEOUT).await;
    eventually(
        "the region logs that its replicas count again",
        TIMEOUT,
        || async {
            let log = std::fs::read_to_string(cluster.log_file(3)).unwrap();
            log.contains("its replicas count again").then_some(())
        },
    )
    .await;
}

/// Transfers that hang on a partitioned region must not delay transfers to the other region.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn multi_blob_push_survives_partitioned_receiver() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(0);
    let set = client.request(Method::PUT, "/api/v1/policies/solo");
    let set = set.json(&json!({"ack": 1, "copies": 1})).send().await;
    assert!(set.unwrap().status().is_success());
    for partitioned in [1, 2] {
        let layers = (0..20).map(|n| random_bytes(100 * partitioned as u64 + n, 2000));
        let image = Image::new(&format!("away {partitioned}"), layers.collect());
        let pushed = client.push("solo/app", "v1", &image).await;
        assert_eq!(pushed.unwrap(), 201);
        for (digest, _) in &image.blobs {
            assert_eq!(regions_with_blob(&cluster, &[1, 2], digest), [0; 0]);
            let mount = format!("/v2/{REPOSITORY}/blobs/uploads/?mount={digest}&from=solo/app");
            let mounted = client.request(Method::POST, &mount).send().await;
            assert_eq!(mounted.unwrap().status(), 201);
        }
        cluster.partition(partitioned);
        let put = client.put_manifest(REPOSITORY, "v1", image.manifest.clone());
        let put = put.await.unwrap();
        let status = put.status();
        assert_eq!(status, 201, "{}", put.text().await.unwrap());
        cluster.heal();
        cluster.wait_ready(TIMEOUT).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_with_one_reachable_replica_is_repaired_early() {
    let env = [("ROADSTEAD_TEST__COPY_AFTER", "3000")];
    let mut cluster = Cluster::start_with(4, &env).await;
    set_copies(&cluster, 2, 2).await;
    let images: Vec<Image> = (0..4).map(|n| image(n, 2000)).collect();
    push_all(&cluster, 0, &images).await;
    cluster.wait_healthy(TIMEOUT).await;
    assert!(all_blobs_replicated(&cluster, &[0, 1, 2, 3], &images, 2));
    // Every blob has one replica in the first region and one in another region.
    cluster.kill(0);
    eventually(
        "each blob has two replicas in the remaining regions",
        TIMEOUT,
        || async { all_blobs_replicated(&cluster, &[1, 2, 3], &images, 2).then_some(()) },
    )
    .await;
    let other = cluster.leader().await;
    assert_eq!(
        under_replicated(&cluster, other).await,
        Some(0),
        "repair must finish before the region is marked as gone"
    );
    cluster.run(0);
    cluster.wait_healthy(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn eviction_removes_least_recently_used_copy_and_no_replica() {
    const LAYER: usize = 100 << 10;
    let env = [
        ("ROADSTEAD_TEST__CACHE_BYTES", "250000"),
        ("ROADSTEAD_TEST__EVICT_EVERY", "300"),
        ("ROADSTEAD_TEST__RECEIPT_TTL", "2"),
    ];
    let cluster = Cluster::start_with(4, &env).await;
    set_copies(&cluster, 2, 2).await;
    let images: Vec<Image> = (0..12).map(|n| image(n, LAYER)).collect();
    push_all(&cluster, 0, &images).await;
    cluster.wait_healthy(TIMEOUT).await;
    let all_regions = [0, 1, 2, 3];
    let layer = |image: &Image| image.blobs[1].0.clone();
    let holds = |i: usize, image: &Image| regions_with_blob(&cluster, &[i], &layer(image)) == [i];
    // Read through the region that holds the fewest replicas.
    let reader = *all_regions
        .iter()
        .min_by_key(|i| images.iter().filter(|image| holds(**i, image)).count())
        .unwrap();
    let own = image(100, LAYER);
    let pushed = cluster.client(reader).push(REPOSITORY, "own", &own).await;
    assert_eq!(pushed.unwrap(), 201);
    let images: Vec<Image> = images.into_iter().chain([own]).collect();
    let replicas: Vec<&Image> = images.iter().filter(|image| holds(reader, image)).collect();
    let mut others = images.iter().filter(|image| !holds(reader, image));
    let [a, b, c] = [(); 3].map(|()| others.next().expect("most are elsewhere"));
    let client = cluster.client(reader);
    let pull_layer = async |image: &Image| {
        let pulled = client.blob(REPOSITORY, &layer(image)).await.unwrap();
        assert_eq!(pulled.bytes().await.unwrap(), image.blobs[1].1);
    };
    for image in [a, b, a] {
        pull_layer(image).await;
    }
    // Eviction skips pinned copies, and the pin of `a` expires first. Both pins must therefore have
    // expired when `c` overfills the cache. They expire in log time, which a push advances.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let pushed = client
        .push(REPOSITORY, "later", images.last().unwrap())
        .await;
    assert_eq!(pushed.unwrap(), 201);
    pull_layer(c).await;
    let is_cached = |image: &Image| blob_file(&cluster, reader, layer(image).hex()).exists();
    // The file is deleted shortly before the metric is updated.
    let evicted = eventually(
        "the least recently used copy is evicted",
        TIMEOUT,
        || async {
            let name = "roadstead_cache_evicted_bytes_total";
            let evicted = cluster.metric(reader, name).await;
            (!is_cached(b) && evicted > 0.0).then_some(evicted)
        },
    )
    .await;
    assert_eq!(evicted, LAYER as f64, "only one layer is evicted");
    assert!(is_cached(a) && is_cached(c));
    for image in &replicas {
        assert!(holds(reader, image), "a replica is never evicted");
    }
    wait_fully_replicated(&cluster, reader, TIMEOUT).await;
    let log = std::fs::read_to_string(cluster.log_file(reader)).unwrap();
    let line = log
        .lines()
        .find(|line| line.contains("evicted a cached blob"));
    let line = line.expect("every eviction is logged");
    assert!(line.contains("index="), "{line}");
    // The evicted blob is fetched again from a peer.
    client.pull(REPOSITORY, &digest_of(b), b).await.unwrap();
}

fn digest_of(image: &Image) -> String {
    image.digest.to_string()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn repair_survives_leader_loss() {
    let env = [
        ("ROADSTEAD_TEST__DOWN_AFTER", "4000"),
        ("ROADSTEAD_REPAIR__MIB_PER_SECOND", "1"),
    ];
    let mut cluster = Cluster::start_with(5, &env).await;
    set_copies(&cluster, 2, 3).await;
    let images: Vec<Image> = (0..10).map(|n| image(n, 1 << 20)).collect();
    push_all(&cluster, 0, &images).await;
    cluster.wait_healthy(TIMEOUT * 2).await;
    let leader = cluster.leader().await;
    let lost = (0..5).find(|i| *i != leader).unwrap();
    cluster.kill(lost);
    eventually("repair is in progress", TIMEOUT, || async {
        let status = cluster.status(leader).await?;
        (status["repair"]["blobs_left"].as_u64()? > 0).then_some(())
    })
    .await;
    cluster.kill(leader);
    let survivors: Vec<usize> = (0..5).filter(|i| *i != lost && *i != leader).collect();
    eventually(
        "the three survivors have every blob",
        TIMEOUT * 2,
        || async { all_blobs_replicated(&cluster, &survivors, &images, 3).then_some(()) },
    )
    .await;
    wait_fully_replicated(&cluster, survivors[0], TIMEOUT).await;
    cluster.run(lost);
    cluster.run(leader);
    eventually("the cluster is healthy", TIMEOUT * 2, || async {
        let status = cluster.status(survivors[0]).await?;
        (status["healthy"] == true
            && status["under_replicated_blobs"] == 0
            && status.get("repair").is_none())
        .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn inventory_detects_and_repairs_missing_file() {
    let env = [("ROADSTEAD_TEST__COMPARE_EVERY", "2000")];
    let cluster = Cluster::start_with(3, &env).await;
    let image = image(1, 5000);
    push_all(&cluster, 0, std::slice::from_ref(&image)).await;
    cluster.wait_healthy(TIMEOUT).await;
    let missing = "roadstead_inventory_differences_total{kind=\"missing\"}";
    assert_eq!(cluster.metric(1, missing).await, 0.0);
    let file = blob_file(&cluster, 1, image.blobs[1].0.hex());
    let inventories = || {
        let log = std::fs::read_to_string(cluster.log_file(1)).unwrap();
        log.matches("compared local blob files").count()
    };
    // A late request from a peer can notice the loss first, and leave the inventory nothing to find.
    for _ in 0..3 {
        std::fs::remove_file(&file).unwrap();
        let is_restored = || async { file.exists().then_some(()) };
        eventually("the file is restored", TIMEOUT, is_restored).await;
        let before = inventories();
        let has_ended = || async { (inventories() > before).then_some(()) };
        eventually("an inventory has ended", TIMEOUT, has_ended).await;
        cluster.wait_healthy(TIMEOUT).await;
        if cluster.metric(1, missing).await > 0.0 {
            break;
        }
    }
    assert_eq!(cluster.metric(1, missing).await, 1.0);
    let repaired: f64 = {
        let mut sum = 0.0;
        for from in ["r1", "r3"] {
            let name = format!(
                "roadstead_region_bytes_total{{from=\"{from}\",to=\"r2\",kind=\"repair\"}}"
            );
            sum += cluster.metric(1, &name).await;
        }
        sum
    };
    assert!(
        repaired >= 5000.0,
        "repair traffic is counted by source and kind: {repaired}"
    );
}
