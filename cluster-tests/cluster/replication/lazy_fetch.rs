//! Tests pulls of blobs that only other regions hold. The blob is streamed to the client while it
//! is fetched, is transferred once, survives a holder's loss (P2) and is never served corrupt (P8).

use std::os::unix::fs::FileExt;
use std::time::Duration;

use futures_util::StreamExt;
use reqwest::Method;
use serde_json::json;

use crate::harness::admin::put_policy;
use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::replicas::{
    MIB, REPOSITORY, assert_corrupt_replica_detected, blob_file, pull_layer, push_to_two_holders,
};
use crate::harness::wait::eventually;

const NO_REPAIR: (&str, &str) = ("ROADSTEAD_TEST__REPAIR", "off");

/// Starts three regions that fetch a blob only when a client reads it.
async fn start_without_repair() -> Cluster {
    Cluster::start_with(3, &[NO_REPAIR, ("ROADSTEAD_CACHE__PREFETCH", "false")]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn manifest_get_prefetches_blobs_but_head_does_not() {
    let cluster = Cluster::start_with(3, &[NO_REPAIR]).await;
    cluster.wait_healthy(Duration::from_secs(60)).await;
    // Blobs are prefetched only from holders that have answered a ping.
    cluster.wait_for_pings(1).await;
    let (client, image) = (cluster.client(0), Image::small("prefetched"));
    put_policy(&client, "lazy", json!({"ack": 1, "copies": 1})).await;
    assert_eq!(client.push(REPOSITORY, "v1", &image).await.unwrap(), 201);
    let path = format!("/v2/{REPOSITORY}/manifests/v1");
    for (i, method) in [(2, Method::HEAD), (1, Method::GET)] {
        let response = cluster.client(i).request(method, &path).send().await;
        assert_eq!(response.unwrap().status(), 200);
    }
    let stored_in = |i: usize| {
        let files = image
            .blobs
            .iter()
            .map(|(digest, _)| blob_file(&cluster, i, digest.hex()));
        files.filter(|file| file.exists()).count()
    };
    eventually(
        "the blobs are prefetched",
        Duration::from_secs(30),
        || async { (stored_in(1) == image.blobs.len()).then_some(()) },
    )
    .await;
    assert_eq!(stored_in(2), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn range_overtakes_the_rest_which_survives_a_hung_holder() {
    let cluster = start_without_repair().await;
    let image = Image::new("footer", vec![random_bytes(8, 16 * MIB)]);
    let (a, b, non_holder) = push_to_two_holders(&cluster, &image).await;
    let (client, (digest, bytes)) = (cluster.client(non_holder), &image.blobs[1]);
    // The whole layer would take two minutes.
    for holder in [a, b] {
        cluster.slow_link(non_holder, holder, 64 << 10);
    }
    let whole = client.blob(REPOSITORY, digest).await.unwrap();
    let footer = client.request(Method::GET, &format!("/v2/{REPOSITORY}/blobs/{digest}"));
    let footer = footer.header("range", "bytes=-51").send().await.unwrap();
    assert_eq!(
        footer.bytes().await.unwrap(),
        bytes.slice(bytes.len() - 51..)
    );
    let mut fetched = 0.0;
    for holder in [a, b] {
        let (from, to) = (cluster.name(holder), cluster.name(non_holder));
        let labels = format!("from=\"{from}\",to=\"{to}\",kind=\"fetch\"");
        let name = format!("roadstead_region_bytes_total{{{labels}}}");
        fetched += cluster.metric(non_holder, &name).await;
    }
    assert!(
        fetched < bytes.len() as f64,
        "the range waited for the layer"
    );
    cluster.pause(a);
    cluster.heal();
    assert!(whole.bytes().await.unwrap() == *bytes, "content mismatch");
    cluster.resume(a);
}

#[tokio::test(flavor = "multi_thread")]
async fn first_byte_is_served_before_fetch_completes() {
    let cluster = start_without_repair().await;
    let image = Image::new("first byte", vec![random_bytes(1, 24 * MIB)]);
    let (_, _, non_holder) = push_to_two_holders(&cluster, &image).await;
    cluster.links.limit_ingress(4 << 20);
    let response = cluster
        .client(non_holder)
        .blob(REPOSITORY, &image.blobs[1].0)
        .await
        .unwrap();
    assert_eq!(response.status(), 200);
    let source = response.headers()["roadstead-source"]
        .to_str()
        .unwrap()
        .to_owned();
    assert!(source.starts_with("peer:"), "{source}");
    let mut body = response.bytes_stream();
    let first = body.next().await.expect("a first chunk").unwrap();
    let staged: u64 = std::fs::read_dir(cluster.data_dir(non_holder).join("blobs/staging"))
        .unwrap()
        .map(|entry| entry.unwrap().metadata().map(|m| m.len()).unwrap_or(0))
        .sum();
    assert!(
        staged < 24 * MIB as u64,
        "the first byte arrived only after the fetch had completed"
    );
    let mut received = first.to_vec();
    while let Some(chunk) = body.next().await {
        received.extend_from_slice(&chunk.unwrap());
    }
    assert!(received == image.blobs[1].1, "content mismatch");
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_survives_loss_of_source_region() {
    let mut cluster = start_without_repair().await;
    let image = Image::new("two holders", vec![random_bytes(2, 24 * MIB)]);
    let (a, b, non_holder) = push_to_two_holders(&cluster, &image).await;
    cluster.links.limit_ingress(4 << 20);
    let response = cluster
        .client(non_holder)
        .blob(REPOSITORY, &image.blobs[1].0)
        .await
        .unwrap();
    let source = response.headers()["roadstead-source"]
        .to_str()
        .unwrap()
        .to_owned();
    let serving = [a, b]
        .into_iter()
        .find(|i| source == format!("peer:{}", cluster.name(*i)))
        .expect(&source);
    let mut body = response.bytes_stream();
    let mut received = body.next().await.expect("a first chunk").unwrap().to_vec();
    cluster.kill(serving);
    cluster.links.limit_ingress(0);
    while let Some(chunk) = body.next().await {
        received.extend_from_slice(&chunk.expect("the stream continues"));
    }
    assert!(received == image.blobs[1].1, "content mismatch");
    assert!(
        cluster
            .metric(
                non_holder,
                "roadstead_blob_fetches_total{result=\"next_holder\"}"
            )
            .await
            >= 1.0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pulls_share_one_transfer() {
    let cluster = start_without_repair().await;
    let image = Image::new("200 clients", vec![random_bytes(3, 2 * MIB)]);
    let (_, _, non_holder) = push_to_two_holders(&cluster, &image).await;
    cluster.links.limit_ingress(2 << 20);
    // Use one connection per client, as 200 separate machines would.
    let pulls = (0..200).map(|_| async {
        let client = cluster.client(non_holder);
        client.pull(REPOSITORY, "v1", &image).await
    });
    for pulled in futures_util::future::join_all(pulls).await {
        pulled.unwrap();
    }
    let fetches_metric = "roadstead_blob_fetches_total{result=\"ok\"}";
    let fetched = cluster.metric(non_holder, fetches_metric).await;
    assert!(fetched <= image.blobs.len() as f64, "{fetched} transfers");
    // The blob is now cached, so the next pull is local.
    let client = cluster.client(non_holder);
    let again = client.blob(REPOSITORY, &image.blobs[1].0).await.unwrap();
    assert_eq!(again.headers()["roadstead-source"], "local");
}

/// Flips one bit of the layer's file in region `i`.
fn corrupt_layer(cluster: &Cluster, i: usize, image: &Image) {
    let file = blob_file(cluster, i, image.blobs[1].0.hex());
    let mut options = std::fs::File::options();
    let file = options.write(true).read(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 1_000_000).unwrap();
    file.write_all_at(&[byte[0] ^ 1], 1_000_000).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_corrupted_after_fetch_is_not_served() {
    let cluster = start_without_repair().await;
    let image = Image::new("bad at once", vec![random_bytes(5, 2 * MIB)]);
    let (_, _, non_holder) = push_to_two_holders(&cluster, &image).await;
    let client = cluster.client(non_holder);
    for _ in 0..3 {
        pull_layer(&client, &image).await.unwrap();
        let file = blob_file(&cluster, non_holder, image.blobs[1].0.hex());
        eventually("the blob is cached", Duration::from_secs(10), || async {
            file.exists().then_some(())
        })
        .await;
        corrupt_layer(&cluster, non_holder, &image);
        let pulled = pull_layer(&client, &image).await.unwrap();
        assert!(pulled == image.blobs[1].1, "content mismatch");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_replica_is_never_served() {
    let cluster = start_without_repair().await;
    let image = Image::new("bad copy", vec![random_bytes(4, 2 * MIB)]);
    let (a, b, non_holder) = push_to_two_holders(&cluster, &image).await;
    corrupt_layer(&cluster, a, &image);
    // The region with the corrupt replica serves intact data from a peer.
    let pulled = pull_layer(&cluster.client(a), &image).await.unwrap();
    assert!(
        pulled == image.blobs[1].1,
        "content mismatch in the region with the corrupt replica"
    );
    assert_serves_intact_layer(&cluster, non_holder, &image).await;
    assert!(cluster.metric(a, "roadstead_blob_blocks_bad_total").await >= 1.0);
    let _ = b;
}

async fn assert_serves_intact_layer(cluster: &Cluster, i: usize, image: &Image) {
    let pulled = pull_layer(&cluster.client(i), image).await.unwrap();
    assert!(
        pulled == image.blobs[1].1,
        "content mismatch in {}",
        cluster.name(i)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn range_requests_for_remote_blob_are_exact() {
    let cluster = start_without_repair().await;
    let image = Image::new("ranges", vec![random_bytes(5, 3 * MIB + 17)]);
    let (_, _, non_holder) = push_to_two_holders(&cluster, &image).await;
    let (digest, bytes) = &image.blobs[1];
    let len = bytes.len();
    for (range, from, to) in [
        ("bytes=0-9".to_owned(), 0, 10),
        (format!("bytes={}-", len - 5), len - 5, len),
        ("bytes=-70000".to_owned(), len - 70_000, len),
        ("bytes=65535-65537".to_owned(), 65_535, 65_538),
    ] {
        let response = cluster
            .client(non_holder)
            .request(Method::GET, &format!("/v2/{REPOSITORY}/blobs/{digest}"))
            .header("range", &range)
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), 206, "{range}");
        let expected = format!("bytes {from}-{}/{len}", to - 1);
        assert_eq!(response.headers()["content-range"], expected.as_str());
        assert!(
            response.bytes().await.unwrap() == bytes.slice(from..to),
            "{range}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_blob_returns_503() {
    let mut cluster = start_without_repair().await;
    let image = Image::new("unreachable", vec![random_bytes(6, MIB)]);
    let (a, b, non_holder) = push_to_two_holders(&cluster, &image).await;
    cluster.kill(a);
    cluster.kill(b);
    let response = cluster
        .client(non_holder)
        .blob(REPOSITORY, &image.blobs[1].0)
        .await
        .unwrap();
    assert_eq!(response.status(), 503);
    assert_eq!(response.headers()["retry-after"], "10");
    // Local data is still served, and is marked as stale.
    eventually(
        "the manifest is served and marked as stale",
        Duration::from_secs(10),
        || async {
            let manifest = cluster
                .client(non_holder)
                .manifest(REPOSITORY, "v1")
                .await
                .ok()?;
            assert_eq!(manifest.status(), 200);
            manifest
                .headers()
                .contains_key("roadstead-staleness-ms")
                .then_some(())
        },
    )
    .await;
}

/// Until its digest is verified, a small blob is withheld entirely, and a large one only in its
/// final part.
#[tokio::test]
async fn fetch_skips_holder_that_sends_corrupt_data() {
    for len in [1000, 8 * MIB] {
        let mut cluster = start_without_repair().await;
        let image = Image::new("wrong bytes", vec![random_bytes(7, len)]);
        let (good, bad, non_holder) = push_to_two_holders(&cluster, &image).await;
        assert_corrupt_replica_detected(&mut cluster, &image, [good, bad, non_holder]).await;
        // The holder reports its corrupt replica, which does not count until it is fetched again.
        let bad_client = cluster.client(bad);
        assert!(pull_layer(&bad_client, &image).await.unwrap() == image.blobs[1].1);
    }
}
