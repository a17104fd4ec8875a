//! Tests uploads over slow links between regions. Backpressure slows the blob upload, so that the
//! manifest push does not time out while it waits for replication.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;

use crate::harness::admin::put_policy;
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::layer_mib;
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn large_layer_over_slow_link_is_acknowledged() {
    let mib = layer_mib(96);
    // CI uses a smaller layer and a slower link. The transfer still exceeds the request budget.
    let rate: u64 = if mib >= 2048 { 20_000_000 } else { 6_000_000 };
    let cluster = Cluster::start_with(3, &[("ROADSTEAD_TEST__REPAIR", "off")]).await;
    cluster.links.limit_ingress(rate);
    let image = Image::new("slow link", vec![random_bytes(7, mib << 20)]);
    let client = cluster.client(0);
    let started = Instant::now();
    upload(&client, "slow/app", &image).await;
    let uploaded = started.elapsed();
    assert_replication_kept_up(&cluster, (mib as u64) << 20, rate);
    let manifest = put_manifest(&client, "slow/app", &image).await;
    println!("slow_link: {mib} MiB over {rate} B/s: blobs {uploaded:?}, manifest {manifest:?}");
    cluster.links.limit_ingress(0);
    for i in 0..3 {
        cluster
            .client(i)
            .pull("slow/app", "v1", &image)
            .await
            .unwrap();
    }
}

/// Asserts that a link of `rate` needs less than 10 s for what region 0 has not yet replicated of
/// `uploaded` bytes. The manifest push waits for that remainder.
fn assert_replication_kept_up(cluster: &Cluster, uploaded: u64, rate: u64) {
    let backlog = uploaded.saturating_sub(cluster.delivered_bytes(0));
    assert!(backlog < 10 * rate, "replication lags by {backlog} bytes");
}

/// Uploads the blobs of `image` one after another.
async fn upload(client: &Client, repository: &str, image: &Image) {
    for (digest, bytes) in &image.blobs {
        let pushed = client.push_blob(repository, digest, bytes.clone()).await;
        assert_eq!(pushed.unwrap(), 201);
    }
}

/// Pushes the manifest of `image`, and returns how long the request took.
async fn put_manifest(client: &Client, repository: &str, image: &Image) -> Duration {
    let started = Instant::now();
    let put = client.put_manifest(repository, "v1", image.manifest.clone());
    let put = put.await.unwrap();
    assert_eq!(put.status(), 201, "{:?}", put.text().await);
    started.elapsed()
}

/// Uses both directions of the only link between two data regions at the same time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn small_layers_are_throttled_and_a_manifest_waits_for_mounted_blobs() {
    let cluster = Cluster::start_with_witness(2).await;
    let (first, second) = (cluster.client(0), cluster.client(1));
    put_policy(&first, "single", json!({"ack": 1, "copies": 1})).await;
    let mounted = Image::new("mounted", vec![random_bytes(1, 18_000_000)]);
    assert_eq!(second.push("single", "v1", &mounted).await.unwrap(), 201);
    for (digest, _) in &mounted.blobs {
        let path = format!("/v2/mounted/blobs/uploads/?mount={digest}&from=single");
        let mount = second.request(Method::POST, &path).send().await;
        assert_eq!(mount.unwrap().status(), 201);
    }
    cluster.set_round_trip(Duration::from_millis(60));
    cluster.slow_link(0, 1, 1_000_000);

    // The region that receives this manifest is the only one that can store the second replica.
    let mount = put_manifest(&first, "mounted", &mounted);
    let images = [100, 200].map(|seed| {
        let layers = (0..20).map(|n| random_bytes(seed + n, 450_000)).collect();
        (format!("small{seed}"), Image::new("small", layers))
    });
    let push_small_layers = async {
        join_all(
            images
                .iter()
                .map(|(name, image)| upload(&first, name, image)),
        )
        .await;
        assert_replication_kept_up(&cluster, 2 * 20 * 450_000, 1_000_000);
        join_all(
            images
                .iter()
                .map(|(name, image)| put_manifest(&first, name, image)),
        )
        .await
    };
    let (mount, small) = tokio::join!(mount, push_small_layers);
    println!("slow_link: manifests took {mount:?} (mounted) and {small:?} (small layers)");
    assert!(mount > Duration::from_secs(15), "the link is too fast");
}

/// Returns the region that is receiving a replica of region 0's upload, if any.
fn receiver(cluster: &Cluster) -> Option<usize> {
    (1..cluster.len()).find(|i| {
        let staging = cluster.data_dir(*i).join("blobs/staging");
        let entries = std::fs::read_dir(staging).into_iter().flatten().flatten();
        entries
            .flat_map(|entry| entry.metadata())
            .any(|file| file.len() > 0)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_receiver_is_replaced_during_upload() {
    let cluster = Cluster::start(3).await;
    cluster.links.limit_ingress(8_000_000);
    let image = Image::new("stuck receiver", vec![random_bytes(11, 64 << 20)]);
    let client = cluster.client(0);
    let push = client.push("stuck/app", "v1", &image);
    let hang = async {
        let timeout = Duration::from_secs(30);
        let hung = eventually("replication has started", timeout, || async {
            receiver(&cluster)
        })
        .await;
        cluster.pause(hung);
        hung
    };
    let (pushed, hung) = tokio::join!(push, hang);
    assert_eq!(pushed.unwrap(), 201);
    let other = 3 - hung;
    cluster.links.limit_ingress(0);
    let pulled = cluster.client(other).pull("stuck/app", "v1", &image).await;
    pulled.unwrap();
    let copied = cluster.metric(0, "roadstead_blob_copies_total{result=\"ok\"}");
    assert!(copied.await >= 1.0);
    cluster.resume(hung);
    cluster.wait_healthy(Duration::from_secs(60)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_deleted_during_replication_stays_deleted() {
    let cluster = Cluster::start_with(3, &[("ROADSTEAD_TEST__REPAIR", "off")]).await;
    let bytes = random_bytes(13, 3 << 20);
    let digest = sha256(&bytes);
    let client = cluster.client(0);
    cluster.links.limit_ingress(500_000);
    let pushed = client.push_blob("deleted/app", &digest, bytes).await;
    assert_eq!(pushed.unwrap(), 201);
    let path = format!("/v2/deleted/app/blobs/{digest}");
    let deleted = client.request(Method::DELETE, &path).send().await;
    assert_eq!(deleted.unwrap().status(), 202);
    let hex = digest.hex();
    let has_copy = |i: usize| {
        let blobs = cluster.data_dir(i).join("blobs/sha256");
        blobs.join(&hex[..2]).join(hex).exists()
    };
    assert!(
        !has_copy(1) && !has_copy(2),
        "the delete must finish before replication"
    );
    let timeout = Duration::from_secs(60);
    eventually("replication has finished", timeout, || async {
        let copies = cluster.metric(0, "roadstead_blob_copies_total{result=\"ok\"}");
        (copies.await >= 1.0).then_some(())
    })
    .await;
    assert!(has_copy(1) || has_copy(2));
    cluster.links.limit_ingress(0);
    for i in 0..3 {
        let found = cluster.client(i).blob("deleted/app", &digest).await;
        assert_eq!(found.unwrap().status(), 404, "{}", cluster.name(i));
    }
}
