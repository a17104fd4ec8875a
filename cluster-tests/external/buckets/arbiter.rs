//! Tests the arbiter of two regions on third-party object stores.

use std::time::Duration;

use crate::harness::bucket_arbiter::{BucketArbiter, PREFIX, wait_for_ready_arbiter};
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::flaky::Fault;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::wait::eventually;

const REPOSITORY: &str = "team/app";
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn each_region_fails_over_on_s3() {
    check_failovers(TestObjectStore::s3().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_region_fails_over_on_azure() {
    check_failovers(TestObjectStore::azure().await).await;
}

/// Kills the follower and then the leader, so that the arbiter is claimed once and votes once.
async fn check_failovers(objects: TestObjectStore) {
    let arbiter = BucketArbiter::new(objects).await;
    let mut cluster = arbiter.start_cluster(&[]).await;
    wait_for_ready_arbiter(&cluster).await;
    let leader = cluster.leader().await;
    let mut images = Vec::new();
    for victim in [1 - leader, leader] {
        let survivor = 1 - victim;
        let tag = format!("without-{}", cluster.name(victim));
        let image = Image::small(&tag);
        cluster.kill(victim);
        let client = cluster.client(survivor);
        assert_eq!(client.push(REPOSITORY, &tag, &image).await.unwrap(), 201);
        images.push((tag, image));
        let status = cluster.wait_for_arbiter(survivor, "held").await;
        assert_eq!(status["arbiter"]["holder"], cluster.name(survivor));

        cluster.run(victim);
        cluster.wait_ready(TIMEOUT).await;
        wait_for_ready_arbiter(&cluster).await;
        for (tag, image) in &images {
            let client = cluster.client(victim);
            client.pull(REPOSITORY, tag, image).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn store_that_ignores_conditions_is_never_counted() {
    let arbiter = BucketArbiter::new(TestObjectStore::s3_without_signatures().await).await;
    for proxy in &arbiter.proxies {
        proxy.inject(Fault::Unconditional, |_, _| true);
    }
    let mut cluster = arbiter.start_cluster(&[]).await;
    wait_for_rejection(&cluster).await;

    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    let image = Image::small("with both regions");
    assert_eq!(client.push(REPOSITORY, "v1", &image).await.unwrap(), 201);
    cluster.kill(1 - leader);
    let put = client.put_manifest(REPOSITORY, "v2", image.manifest.clone());
    assert_eq!(put.await.unwrap().status(), 503);
    let keys = arbiter.objects.keys(PREFIX).await;
    assert!(!keys.iter().any(|key| key.ends_with(".json")), "{keys:?}");

    // The same store is counted once the conditions reach it.
    for proxy in &arbiter.proxies {
        proxy.heal();
    }
    cluster.run(1 - leader);
    cluster.wait_ready(TIMEOUT).await;
    wait_for_ready_arbiter(&cluster).await;
}

/// Waits until both regions report the ignored conditions. No status may count the arbiter meanwhile.
async fn wait_for_rejection(cluster: &Cluster) {
    for i in 0..cluster.len() {
        let status = eventually("the probe rejects the store", TIMEOUT, || async {
            let status = cluster.status(i).await?;
            assert_eq!(status["failure_tolerance"], 0, "{status}");
            let problem = status["arbiter"]["problem"].as_str()?;
            let is_rejected = problem.contains("ignores conditional writes");
            is_rejected.then_some(status)
        })
        .await;
        assert_eq!(status["arbiter"]["state"], "unusable", "{status}");
    }
}
