//! Tests pulls through a node whose disk is nearly full. Blobs are streamed from other regions, and
//! are cached only once there is space.

use std::time::Duration;

use futures_util::StreamExt;
use reqwest::Method;

use crate::disks::full_disk::{Filler, GIB, free_bytes};
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::replicas::{
    MIB, REPOSITORY, assert_corrupt_replica_detected, blob_file, push_to_two_holders,
};
use crate::harness::wait::eventually;

const STREAMED_FETCHES_METRIC: &str = "roadstead_blob_fetches_total{result=\"passed\"}";

/// Starts three regions without background replication, whose disks a [`Filler`] makes full.
async fn nearly_full() -> Cluster {
    let reserve = ((free_bytes() - GIB) / 2).to_string();
    let env = [
        ("ROADSTEAD_TEST__REPAIR", "off"),
        ("ROADSTEAD_CACHE__PREFETCH", "false"),
        ("ROADSTEAD_TEST__RESERVE", &reserve),
    ];
    Cluster::start_with(3, &env).await
}

fn blob_path(image: &Image, blob: usize) -> String {
    format!("/v2/{REPOSITORY}/blobs/{}", image.blobs[blob].0)
}

/// Returns whether a blob that no region has yields 404.
async fn is_unknown(client: &Client) -> bool {
    let unknown_digest = crate::harness::client::sha256(b"of nobody");
    client
        .blob(REPOSITORY, &unknown_digest)
        .await
        .unwrap()
        .status()
        == 404
}

#[tokio::test(flavor = "multi_thread")]
async fn full_region_streams_blobs_from_peers() {
    let cluster = nearly_full().await;
    let image = Image::new("passed on", vec![random_bytes(1, 8 * MIB + 17)]);
    let (_, _, non_holder) = push_to_two_holders(&cluster, &image).await;
    let client = cluster.client(non_holder);
    let filler = Filler::new(&cluster);
    let path = blob_path(&image, 1);
    let bytes = &image.blobs[1].1;

    let head = client.request(Method::HEAD, &path).send().await.unwrap();
    assert_eq!(head.status(), 200);
    assert_eq!(head.headers()["content-length"], bytes.len().to_string());
    let full_response = client.get(&path).await.unwrap();
    assert_eq!(full_response.status(), 200);
    let source = full_response.headers()["roadstead-source"]
        .to_str()
        .unwrap();
    assert!(source.starts_with("peer:"), "{source}");
    assert!(
        full_response.bytes().await.unwrap() == bytes,
        "content differs"
    );
    client.pull(REPOSITORY, "v1", &image).await.unwrap();

    let len = bytes.len();
    for (range, from, to) in [
        ("bytes=0-9".to_owned(), 0, 10),
        ("bytes=0-".to_owned(), 0, len),
        ("bytes=65535-65537".to_owned(), 65_535, 65_538),
        (format!("bytes={}-", len - 5), len - 5, len),
        (format!("bytes=1000000-{}", len - 2), 1_000_000, len - 1),
    ] {
        let part = client.request(Method::GET, &path).header("range", &range);
        let part = part.send().await.unwrap();
        assert_eq!(part.status(), 206, "{range}");
        let content_range = format!("bytes {from}-{}/{len}", to - 1);
        assert_eq!(part.headers()["content-range"], content_range.as_str());
        let part = part.bytes().await.unwrap();
        assert!(part == bytes.slice(from..to), "{range}");
    }
    let config = &image.blobs[0].1;
    let part = client.request(Method::GET, &blob_path(&image, 0));
    let part = part.header("range", "bytes=2-8").send().await.unwrap();
    assert_eq!(part.bytes().await.unwrap(), config.slice(2..9));
    let parts = client.request(Method::GET, &path);
    let parts = parts.header("range", "bytes=1-2,70000-70001").send();
    let parts = parts.await.unwrap().text().await;
    assert!(parts.is_ok(), "several ranges at once");
    assert!(is_unknown(&client).await, "an unknown blob yields 404");

    assert!(cluster.metric(non_holder, STREAMED_FETCHES_METRIC).await >= 9.0);
    let file = blob_file(&cluster, non_holder, image.blobs[1].0.hex());
    assert!(!file.exists(), "the blob was cached");
    drop(filler);
    client.pull(REPOSITORY, "v1", &image).await.unwrap();
    let limit = Duration::from_secs(10);
    let is_cached = || async { file.exists().then_some(()) };
    eventually("the blob is cached once there is space", limit, is_cached).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_continues_when_disk_fills() {
    let cluster = nearly_full().await;
    let image = Image::new("full on the way", vec![random_bytes(2, 24 * MIB)]);
    let (_, _, non_holder) = push_to_two_holders(&cluster, &image).await;
    let client = cluster.client(non_holder);
    let bytes = &image.blobs[1].1;
    cluster.links.limit_ingress(4 << 20);
    let full_response = client.blob(REPOSITORY, &image.blobs[1].0).await.unwrap();
    let part = client.request(Method::GET, &blob_path(&image, 1));
    let part = part.header("range", "bytes=1000-").send().await.unwrap();
    assert_eq!(
        cluster.metric(non_holder, STREAMED_FETCHES_METRIC).await,
        0.0
    );
    let _filler = Filler::new(&cluster);
    cluster.links.limit_ingress(0);
    let (full_response, part) = tokio::join!(full_response.bytes(), part.bytes());
    assert!(full_response.unwrap() == bytes, "content differs");
    assert!(part.unwrap() == bytes.slice(1000..), "content differs");
    assert_eq!(
        cluster.metric(non_holder, STREAMED_FETCHES_METRIC).await,
        2.0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn streamed_pull_survives_holder_loss() {
    let mut cluster = nearly_full().await;
    let image = Image::new("two holders", vec![random_bytes(3, 24 * MIB)]);
    let (a, b, non_holder) = push_to_two_holders(&cluster, &image).await;
    let _filler = Filler::new(&cluster);
    cluster.links.limit_ingress(4 << 20);
    let client = cluster.client(non_holder);
    let response = client.blob(REPOSITORY, &image.blobs[1].0).await.unwrap();
    let source = response.headers()["roadstead-source"].to_str().unwrap();
    let is_source = |i: &usize| source == format!("peer:{}", cluster.name(*i));
    let serving = [a, b].into_iter().find(is_source).expect(source);
    let mut body = response.bytes_stream();
    let mut received = body.next().await.expect("a first piece").unwrap().to_vec();
    cluster.kill(serving);
    cluster.links.limit_ingress(0);
    while let Some(chunk) = body.next().await {
        received.extend_from_slice(&chunk.expect("the body continues"));
    }
    assert!(received == image.blobs[1].1, "content differs");
    let next = "roadstead_blob_fetches_total{result=\"next_holder\"}";
    assert!(cluster.metric(non_holder, next).await >= 1.0);
}

/// A small blob is transparently fetched from the next holder. A large one is aborted early.
#[tokio::test(flavor = "multi_thread")]
async fn corrupt_streamed_blob_never_completes() {
    for len in [1000, 8 * MIB] {
        let mut cluster = nearly_full().await;
        let image = Image::new("wrong bytes", vec![random_bytes(7, len)]);
        let (good, bad, non_holder) = push_to_two_holders(&cluster, &image).await;
        let holders = [good, bad, non_holder];
        let _filler = Filler::new(&cluster);
        assert_corrupt_replica_detected(&mut cluster, &image, holders).await;
    }
}
