//! Tests that a transfer keeps what it has received when its link fails for a while.

use std::time::Duration;

use serde_json::json;

use crate::harness::admin::put_policy;
use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, roadstead};
use crate::harness::proxy::Proxy;
use crate::harness::replicas::{MIB, blob_file};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(90);
const ENV: [(&str, &str); 2] = [
    ("ROADSTEAD_CACHE__PREFETCH", "false"),
    ("ROADSTEAD_TEST__REPAIR", "off"),
];

/// Waits until r1 has delivered 4 MiB more, and then breaks its link to r2.
async fn break_link_midway(cluster: &Cluster) {
    let before = cluster.delivered_bytes(0);
    eventually("data arrives", TIMEOUT, || async {
        (cluster.delivered_bytes(0) > before + 4 * MIB as u64).then_some(())
    })
    .await;
    cluster.break_link(0, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_continues_after_an_outage_that_failed_its_response() {
    let (cluster, image) = (
        Cluster::start_with(2, &ENV).await,
        Image::new("a", vec![random_bytes(1, 6 * MIB)]),
    );
    put_policy(&cluster.client(0), "app", json!({"ack": 1})).await;
    assert_eq!(
        cluster.client(0).push("app", "v1", &image).await.unwrap(),
        201
    );
    cluster.slow_link(0, 1, 2_000_000);
    let client = cluster.client(1);
    let (pulled, ()) = tokio::join!(
        client.pull("app", "v1", &image),
        break_link_midway(&cluster)
    );
    assert!(pulled.is_err());
    cluster.heal();
    eventually("the pull succeeds", TIMEOUT, || async {
        client.pull("app", "v1", &image).await.ok()
    })
    .await;
    assert!(
        cluster.delivered_bytes(0) < 8 * MIB as u64,
        "{}",
        cluster.delivered_bytes(0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_continues_after_an_outage_of_its_only_receiver() {
    let (cluster, image) = (
        Cluster::start_with(2, &ENV).await,
        Image::new("a", vec![random_bytes(2, 6 * MIB)]),
    );
    cluster.wait_for_pings(0).await;
    cluster.slow_link(0, 1, 2_000_000);
    let (client, (digest, bytes)) = (cluster.client(0), &image.blobs[1]);
    let outage = async {
        break_link_midway(&cluster).await;
        // The outage must outlast the time after which a transfer counts as stalled.
        tokio::time::sleep(Duration::from_secs(12)).await;
        cluster.heal();
    };
    let (pushed, ()) = tokio::join!(client.push_blob("app", digest, bytes.clone()), outage);
    assert_eq!(pushed.unwrap(), 201);
    eventually("the replica arrives", TIMEOUT, || async {
        blob_file(&cluster, 1, digest.hex()).exists().then_some(())
    })
    .await;
    assert!(
        cluster.delivered_bytes(0) < 8 * MIB as u64,
        "{}",
        cluster.delivered_bytes(0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_continues_after_a_broken_connection() {
    let (source, target) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let image = Image::new("a", vec![random_bytes(3, 6 * MIB)]);
    assert_eq!(
        source.client(0).push("app", "v1", &image).await.unwrap(),
        201
    );
    let proxy = Proxy::cutting(&source.registry(0), 5 * MIB as u64).await;
    let url = format!("http://{}", proxy.registry());
    expect_success(&roadstead(&target, &["import", &url, "-o", "json"]));
    target.client(0).pull("app", "v1", &image).await.unwrap();
    assert!(
        proxy.has_cut() && proxy.received_bytes() < 7 * MIB as u64,
        "{}",
        proxy.received_bytes()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_idle_connections_do_not_fail_a_pull() {
    let cluster = Cluster::start_with(2, &ENV).await;
    put_policy(&cluster.client(0), "app", json!({"ack": 1})).await;
    let images =
        [4, 5].map(|seed| Image::new(&seed.to_string(), vec![random_bytes(seed, 4 * MIB)]));
    for (image, tag) in images.iter().zip(["v1", "v2"]) {
        assert_eq!(
            cluster.client(0).push("app", tag, image).await.unwrap(),
            201
        );
        cluster.client(1).pull("app", tag, image).await.unwrap();
        cluster.links.forget_idle_connections();
    }
    assert_eq!(
        cluster
            .metric(1, "roadstead_blob_fetches_total{result=\"failed\"}")
            .await,
        0.0
    );
}
