//! A blob counts as lost only if it is: not because of its checksum file or an unmounted volume. If
//! it is, the next push replaces it.

use std::time::Duration;

use reqwest::Method;

use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::replicas::{REPOSITORY, blob_file, corrupt_with_valid_checksums};
use crate::harness::wait::eventually;
use crate::replication::replicas::set_copies;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn push(cluster: &Cluster, i: usize, image: &Image) {
    let pushed = cluster.client(i).push(REPOSITORY, "v1", image).await;
    assert_eq!(pushed.unwrap(), 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn intact_blob_with_wrong_checksums_is_served() {
    let cluster = Cluster::start(1).await;
    let image = Image::new("wrong checksums", vec![random_bytes(1, 300_000)]);
    push(&cluster, 0, &image).await;
    let (digest, bytes) = &image.blobs[1];
    let file = blob_file(&cluster, 0, digest.hex());
    corrupt_with_valid_checksums(&file, bytes.len());
    std::fs::write(&file, bytes).unwrap();
    let client = cluster.client(0);
    client.pull(REPOSITORY, "v1", &image).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await;
    let scrubbed = roadstead(&cluster, &["scrub", "run"]);
    assert!(scrubbed.status.success(), "{}", output_text(&scrubbed));
    assert!(std::fs::read(file).unwrap() == *bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn unmounted_volume_is_reported_and_loses_nothing() {
    let cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__COMPARE_EVERY", "200")]).await;
    let (client, image) = (cluster.client(0), Image::small("unmounted"));
    push(&cluster, 0, &image).await;
    cluster.wait_healthy(TIMEOUT).await;
    let (blobs, volume) = (
        cluster.data_dir(0).join("blobs"),
        cluster.dir().join("volume"),
    );
    std::fs::rename(&blobs, &volume).unwrap();
    std::fs::create_dir(&blobs).unwrap();

    let status = eventually("the volume is reported", TIMEOUT, || async {
        let status = cluster.status(0).await?;
        let is_reported = status["reasons"].to_string().contains("is not mounted");
        is_reported.then_some(status)
    })
    .await;
    assert!(status["healthy"] == false && status["writable"] == false);
    let health = client.get("/healthz?for=pushes").await.unwrap();
    assert_eq!(health.status(), 503);
    let refused = client
        .push(REPOSITORY, "v2", &Image::small("refused"))
        .await;
    assert_eq!(refused.unwrap(), 503);
    let layer = client.blob(REPOSITORY, &image.blobs[1].0).await.unwrap();
    assert_eq!(layer.status(), 503);
    let scrubbed = roadstead(&cluster, &["scrub", "run"]);
    let text = output_text(&scrubbed);
    assert!(
        !scrubbed.status.success() && text.contains("mounted"),
        "{text}"
    );
    assert_eq!(
        cluster.status(0).await.unwrap()["under_replicated_blobs"],
        0
    );

    // This fails if the node has written to the mount point.
    std::fs::rename(&volume, &blobs).unwrap();
    cluster.wait_healthy(TIMEOUT).await;
    client.pull(REPOSITORY, "v1", &image).await.unwrap();
    push(&cluster, 0, &Image::small("mounted")).await;
    let missing = "roadstead_inventory_differences_total{kind=\"missing\"}";
    assert_eq!(cluster.metric(0, missing).await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_region_asks_for_a_layer_whose_only_replica_is_lost() {
    let mut cluster = Cluster::start(3).await;
    cluster.allow_error("no region has an intact replica");
    set_copies(&cluster, 1, 1).await;
    let image = Image::small("only replica");
    push(&cluster, 0, &image).await;
    cluster.wait_healthy(TIMEOUT).await;
    let layer = &image.blobs[1].0;
    let files = (0..3).map(|i| std::fs::remove_file(blob_file(&cluster, i, layer.hex())));
    let is_removed: Vec<bool> = files.map(|removed| removed.is_ok()).collect();
    let other = is_removed
        .iter()
        .position(|is_removed| !is_removed)
        .unwrap();
    let path = format!("/v2/{REPOSITORY}/blobs/{layer}");
    let head = cluster.client(other).request(Method::HEAD, &path).send();
    assert_eq!(head.await.unwrap().status(), 404);
    push(&cluster, other, &image).await;
    let client = cluster.client(0);
    client.pull(REPOSITORY, "v1", &image).await.unwrap();
}
