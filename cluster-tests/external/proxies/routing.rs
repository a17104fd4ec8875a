//! Tests the documented HAProxy configuration: clients of one shared address keep working when
//! their region dies or becomes stale.

use std::time::Duration;

use tokio::time::Instant;

use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::layouts::Layout;
use crate::harness::tools::{command_with_timeout, try_run};
use crate::harness::wait::eventually;
use crate::proxies::balancers::Balancer;

const TIMEOUT: Duration = Duration::from_secs(60);
const REPOSITORY: &str = "routed/app";

/// Polls a manifest until `until`, and returns the longest gap between successful responses.
async fn longest_gap(client: &Client, until: Instant) -> Duration {
    let (mut last_success, mut longest) = (Instant::now(), Duration::ZERO);
    while Instant::now() < until {
        let request = client.manifest(REPOSITORY, "v1");
        let response = tokio::time::timeout(Duration::from_secs(2), request).await;
        if matches!(response, Ok(Ok(response)) if response.status() == 200) {
            longest = longest.max(last_success.elapsed());
            last_success = Instant::now();
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    longest.max(last_success.elapsed())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_balancer_fails_over_when_region_dies() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_healthy(TIMEOUT).await;
    let balancer = Balancer::haproxy(&cluster).await;
    let client = Client::new(&balancer.address.to_string());
    let image = Image::small("routed");
    eventually(
        "pushes succeed through the load balancer",
        TIMEOUT,
        || async {
            let pushed = client.push(REPOSITORY, "v1", &image).await;
            (pushed.ok()? == 201).then_some(())
        },
    )
    .await;
    let images = tempfile::tempdir().unwrap();
    let layout = Layout::new(images.path(), "routed", &["amd64"], &[300_000, 4000]);

    let (name, source) = (balancer.address.to_string(), layout.tagged());
    let pushing = tokio::task::spawn_blocking(move || {
        let started = std::time::Instant::now();
        let (mut pushes, mut retries) = (0, 0);
        while started.elapsed() < Duration::from_secs(12) {
            let target = format!("docker://{name}/{REPOSITORY}:p{pushes}");
            let from = format!("oci:{source}");
            let copy = ["copy", "--dest-tls-verify=false", &from, &target];
            // A layer upload cannot resume in another region, and skopeo does not restart it.
            match try_run(command_with_timeout("skopeo").args(copy)) {
                Ok(_) => pushes += 1,
                Err(error) => {
                    retries += 1;
                    assert!(retries < 5, "pushes keep failing: {error}");
                }
            }
        }
        (pushes, retries)
    });
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.kill(0);
    let gap = longest_gap(&client, Instant::now() + Duration::from_secs(10)).await;
    let (pushes, retries) = pushing.await.unwrap();
    println!(
        "routing: the local region failed; pulls through the shared host name paused for {gap:?}; {pushes} pushes, {retries} retries"
    );
    assert!(gap < Duration::from_secs(10), "pulls stalled for too long");
    client.pull(REPOSITORY, "v1", &image).await.unwrap();
}

/// Waits until a manifest request through the load balancer is served by `region`, with or without
/// the header that marks it as stale.
async fn wait_until_served_by(client: &Client, region: &str, is_stale: bool) {
    let description = format!("{region} serves pulls (stale: {is_stale})");
    eventually(&description, TIMEOUT, || async {
        let response = client.manifest(REPOSITORY, "v1").await.unwrap();
        assert_eq!(response.status(), 200, "a pull failed");
        let headers = response.headers();
        let is_marked = headers.contains_key("roadstead-staleness-ms");
        (headers["roadstead-region"] == region && is_marked == is_stale).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn load_balancer_prefers_fresh_regions_and_falls_back_to_stale_ones() {
    let cluster = Cluster::start(3).await;
    // Larger than the socket buffers, so that a download stays open while the client does not read.
    let layer = random_bytes(1, 32 << 20);
    let image = Image::new("routed", vec![layer.clone()]);
    let pushed = cluster.client(0).push(REPOSITORY, "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    let balancer = Balancer::haproxy(&cluster).await;
    let client = Client::new(&balancer.address.to_string());
    wait_until_served_by(&client, "r1", false).await;
    let download = client.blob(REPOSITORY, &sha256(&layer)).await.unwrap();

    cluster.partition(0);
    let started = Instant::now();
    wait_until_served_by(&client, "r2", false).await;
    println!(
        "routing: pulls left the stale region after {:?}",
        started.elapsed()
    );
    let downloaded = download.bytes().await.expect("the download continues");
    assert!(downloaded == layer);
    let miss = client.manifest(REPOSITORY, "unknown").await.unwrap();
    assert_eq!(miss.status(), 404);

    cluster.partition(1);
    wait_until_served_by(&client, "r1", true).await;
    client.pull(REPOSITORY, "v1", &image).await.unwrap();
    cluster.heal();
    wait_until_served_by(&client, "r1", false).await;
}
