//! Tests the arbiter of two regions on third-party object stores.

use std::cell::Cell;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::admin::put_policy;
use crate::harness::bucket_arbiter::{BucketArbiter, PREFIX, wait_for_ready_arbiter};
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::flaky::Fault;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::recovery::REPOSITORY;
use crate::harness::two_regions::{TIMEOUT, pull, push, wait_until_redundant};
use crate::harness::wait::eventually;

/// A promoted standby stores no blobs for 40 s. That outlasts the enrollment of a new arbiter plus the
/// time that a push waits, so a push fails if the status promises a failover too early.
const TAKEOVER_ENV: [(&str, &str); 2] = [
    ("ROADSTEAD_TEST__TAKE_OVER_AFTER", "2000"),
    ("ROADSTEAD_TEST__SETTLE_AFTER_TAKE_OVER", "40000"),
];
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(90);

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
async fn a_promoted_standby_continues_alone_as_soon_as_the_status_promises_it() {
    let arbiter = BucketArbiter::new(TestObjectStore::s3().await).await;
    let stores = [TestObjectStore::s3().await, TestObjectStore::s3().await];
    let envs = [(0_usize, "r1"), (1, "r2")]
        .map(|(i, region)| [arbiter.settings(i), stores[i].settings(region)].concat());
    let mut cluster = Cluster::start_each(&envs, &TAKEOVER_ENV).await;
    put_policy(&cluster.client(0), "*", json!({"on-unmet": "accept"})).await;
    let standby = cluster.add_stopped("r2", "standby").await;
    cluster.set_region_env(standby, envs[1].clone());
    cluster.run(standby);
    eventually("the standby is up", TIMEOUT, || async {
        let role = cluster.role_in(&cluster.status(0).await?, standby)?;
        (role == "standby").then_some(())
    })
    .await;
    push(&cluster, 0, "before").await;
    wait_until_redundant(&cluster).await;

    cluster.kill(1);
    let pushes = Cell::new(0_usize);
    eventually("either region can fail", TAKEOVER_TIMEOUT, || async {
        push(&cluster, 0, &format!("v{}", pushes.get())).await;
        pushes.set(pushes.get() + 1);
        for observer in [0, standby] {
            if let Some(status) = cluster.status(observer).await
                && cluster.role_in(&status, standby).as_deref() == Some("voter")
                && promises_failover(&status)
            {
                return Some(());
            }
        }
        None
    })
    .await;
    cluster.kill(0);
    push(&cluster, standby, "alone").await;
    pull(&cluster, standby, "before").await;

    // The images from the takeover may have their only replica in r1.
    cluster.run(0);
    cluster.wait_healthy(TIMEOUT).await;
    let mut tags = vec!["before".to_owned(), "alone".to_owned()];
    tags.extend((0..pushes.get()).map(|n| format!("v{n}")));
    for i in [0, standby] {
        cluster.wait_for_arbiter(i, "ready").await;
        for tag in &tags {
            pull(&cluster, i, tag).await;
        }
    }
}

/// Returns whether `roadstead status` would print "pushes continue if either region fails".
fn promises_failover(status: &Value) -> bool {
    status["arbiter"]["state"] == "ready" && status["arbiter"]["blocked_pushes"].is_null()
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
