//! Tests a region with several nodes on one bucket. Clients must not notice which node is active.

use std::time::Duration;

use roadstead::model::proto::peer::v1::SimulateFaultRequest;
use roadstead::model::proto::peer::v1::simulate_fault_request::Fault;
use roadstead::model::topology::{NodeId, Role};
use roadstead::net::peers::{ClusterIdentity, Connector, Identity, Peers};
use roadstead::util::tasks::Tasks;
use serde_json::json;

use crate::harness::admin::put_policy;
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead, run_line};
use crate::harness::containerd::Containerd;
use crate::harness::layouts::Layout;
use crate::harness::load::Load;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::seed;
use crate::harness::tools::Skopeo;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts r1 and r3 on disk, and r2 on a bucket with active node 1 and `N` standbys. Returns the
/// cluster and the standbys' indices.
async fn cluster<const N: usize>(objects: &TestObjectStore) -> (Cluster, [usize; N]) {
    cluster_with(objects, &[]).await
}

/// Like [`cluster`], with `env` in the environment of every node.
async fn cluster_with<const N: usize>(
    objects: &TestObjectStore,
    env: &[(&str, &str)],
) -> (Cluster, [usize; N]) {
    let region_settings = [Vec::new(), objects.settings("r2"), Vec::new()];
    let fast_failover = [
        ("ROADSTEAD_TEST__TAKE_OVER_AFTER", "2000"),
        ("ROADSTEAD_TEST__SETTLE_AFTER_TAKE_OVER", "1000"),
    ];
    let mut cluster = Cluster::start_each(&region_settings, &[&fast_failover, env].concat()).await;
    let mut standbys = [0; N];
    for index in &mut standbys {
        *index = cluster.add_stopped("r2", "standby").await;
        cluster.set_region_env(*index, objects.settings("r2"));
        cluster.run(*index);
    }
    for i in standbys {
        wait_for_role(&cluster, i, "standby").await;
    }
    cluster.wait_healthy(TIMEOUT).await;
    (cluster, standbys)
}

/// Returns the role of node `i` as r1 reports it, or `None` unless the node is up.
async fn role(cluster: &Cluster, i: usize) -> Option<String> {
    cluster.role_in(&cluster.status(0).await?, i)
}

async fn wait_for_role(cluster: &Cluster, i: usize, expected: &str) {
    let what = format!("node {i} is a {expected}");
    eventually(&what, TIMEOUT, || async {
        (role(cluster, i).await? == expected).then_some(())
    })
    .await;
}

/// Waits until node `i` is up and passes the Kubernetes readiness probe.
async fn wait_until_ready(cluster: &Cluster, i: usize) {
    let ready = format!("http://{}/readyz", cluster.ops(i));
    eventually(&format!("node {i} is up"), TIMEOUT, || async {
        role(cluster, i).await?;
        let response = reqwest::get(&ready).await.ok()?;
        response.status().is_success().then_some(())
    })
    .await;
}

async fn push(cluster: &Cluster, i: usize, tag: &str) -> (String, Image) {
    let image = Image::small(tag);
    let pushed = cluster.client(i).push("several/app", tag, &image).await;
    assert_eq!(pushed.unwrap(), 201, "{tag}");
    (tag.to_owned(), image)
}

async fn pull(cluster: &Cluster, i: usize, images: &[(String, Image)]) {
    for (tag, image) in images {
        let pulled = cluster.client(i).pull("several/app", tag, image).await;
        pulled.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_serves_requests_and_takes_over() {
    let objects = TestObjectStore::s3().await;
    let (mut cluster, [standby]) = cluster(&objects).await;
    let mut images = vec![push(&cluster, 1, "first").await];
    images.push(push(&cluster, standby, "further").await);
    for i in [0, 1, 2, standby] {
        pull(&cluster, i, &images).await;
    }
    cluster.wait_healthy(TIMEOUT).await;
    let (digest, _) = &images[1].1.blobs[1];
    for i in [1, standby] {
        let response = cluster.client(i).blob("several/app", digest).await.unwrap();
        assert_eq!(response.headers()["roadstead-source"], "local", "{i}");
    }

    // Pulls and pushes do not wait for the failover.
    cluster.kill(1);
    pull(&cluster, standby, &images).await;
    images.push(push(&cluster, standby, "meanwhile").await);
    wait_for_role(&cluster, standby, "voter").await;
    cluster.wait_healthy(TIMEOUT).await;
    images.push(push(&cluster, standby, "after").await);

    // The first node returns as a standby, and later becomes active again.
    cluster.run(1);
    wait_for_role(&cluster, 1, "standby").await;
    pull(&cluster, 1, &images).await;
    cluster.kill(standby);
    wait_for_role(&cluster, 1, "voter").await;
    cluster.wait_healthy(TIMEOUT).await;

    // The bucket alone holds every image.
    cluster.kill(0);
    cluster.kill(2);
    pull(&cluster, 1, &images).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_that_accepts_one_replica_does_not_wait_for_a_takeover() {
    let objects = TestObjectStore::s3().await;
    let long_takeover = [("ROADSTEAD_TEST__SETTLE_AFTER_TAKE_OVER", "600000")];
    let (mut cluster, [standby]) = cluster_with(&objects, &long_takeover).await;
    run_line(
        &cluster,
        "policy set several regions=r1,r2 on-unmet=accept",
        true,
    );
    cluster.kill(1);
    wait_for_role(&cluster, standby, "voter").await;
    for (i, tag) in [(0, "other-region"), (standby, "same-region")] {
        let images = [push(&cluster, i, tag).await];
        pull(&cluster, 0, &images).await;
    }
}

/// Simulates a stall of the blob volume of node `i` for `duration`, or ends it if that is zero.
/// Sends the peer call of a drill directly, because a drill affects only one active node.
async fn stall(cluster: &Cluster, i: usize, duration: Duration) {
    let status = cluster.status(0).await.unwrap();
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let regions = status["regions"].as_array().unwrap().iter();
    let mut nodes = regions.flat_map(|region| region["nodes"].as_array().unwrap());
    let node = nodes.find(|node| node["peer"] == cluster.advertised(i));
    let node: NodeId = text(&node.unwrap()["id"]).parse().unwrap();
    let own_cluster = Some(ClusterIdentity {
        cluster_id: text(&status["cluster_id"]),
        lineage: text(&status["lineage"]),
    });
    let (region, tasks) = (cluster.name(i).parse().unwrap(), Tasks::new());
    let identity = Identity::new(
        NodeId(1),
        region,
        Role::Voter,
        1,
        String::new(),
        own_cluster,
    );
    let peers = Peers::new(identity.clone(), Connector::tcp(None), None, None, &tasks).unwrap();
    peers.set_address(node, identity.region(), &cluster.advertised(i));
    let request = SimulateFaultRequest {
        drill: "test".to_owned(),
        for_ms: duration.as_millis().try_into().unwrap(),
        fault: Some(Fault::StalledDisk(Default::default())),
    };
    peers.simulate_fault(node, request, TIMEOUT).await.unwrap();
    tasks.stop_and_wait().await;
}

/// Counts the occurrences of `text` in the logs of all nodes.
fn count_in_logs(cluster: &Cluster, text: &str) -> usize {
    let logs = (0..cluster.len()).map(|i| std::fs::read_to_string(cluster.log_file(i)).unwrap());
    logs.map(|log| log.matches(text).count()).sum()
}

async fn wait_for_log(cluster: &Cluster, text: &str, times: usize) {
    eventually(&format!("a node logs {text:?}"), TIMEOUT, || async {
        (count_in_logs(cluster, text) >= times).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_node_is_replaced_only_by_a_healthy_standby_and_stays_gone() {
    const GONE: &str = "node has had a stalled disk";
    const BACK: &str = "no longer marked as down";
    const STALL: Duration = Duration::from_secs(300);
    let objects = TestObjectStore::s3().await;
    let env = [
        ("ROADSTEAD_DRILLS__ENABLED", "true"),
        ("ROADSTEAD_TEST__DOWN_AFTER", "6000"),
    ];
    let (cluster, [standby]) = cluster_with(&objects, &env).await;
    let mut images = vec![push(&cluster, 1, "before").await];

    // With both nodes of r2 stalled, there is no failover, and r2's replicas stop counting.
    stall(&cluster, standby, STALL).await;
    stall(&cluster, 1, STALL).await;
    wait_for_log(&cluster, GONE, 1).await;
    let refused = output_text(&roadstead(
        &cluster,
        &["region", "remove", "r3", "--dry-run"],
    ));
    assert!(refused.contains("only 1 of 2 voters"), "{refused}");

    // By the time that r3 is gone too, r2 would have cleared its mark.
    stall(&cluster, 2, STALL).await;
    wait_for_log(&cluster, GONE, 2).await;
    assert_eq!(count_in_logs(&cluster, BACK), 0);
    assert_eq!(count_in_logs(&cluster, "failing over"), 0);
    pull(&cluster, 0, &images).await;
    stall(&cluster, 2, Duration::ZERO).await;
    wait_for_log(&cluster, BACK, 1).await;

    stall(&cluster, standby, Duration::ZERO).await;
    wait_for_role(&cluster, standby, "voter").await;
    images.push(push(&cluster, standby, "after").await);
    stall(&cluster, 1, Duration::ZERO).await;
    wait_for_role(&cluster, 1, "standby").await;
    cluster.wait_healthy(TIMEOUT).await;
    pull(&cluster, 1, &images).await;
    assert_eq!(count_in_logs(&cluster, "failing over"), 1);
}

/// Each node leaves the load balancer before its restart. One returns with an empty disk.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_of_all_nodes_of_a_region_fails_no_request() {
    let objects = TestObjectStore::s3().await;
    let (mut cluster, [second, third]) = cluster(&objects).await;
    let mut load = Load::start(seed("several nodes"));
    let images = tempfile::tempdir().unwrap();
    let image = |name| Layout::new(images.path(), name, &["amd64"], &[2000, 300_000]);
    load.add_external_client(Skopeo, image("skopeo"));
    load.add_external_client(Containerd::start().await, image("containerd"));
    let nodes = [1, second, third];
    for i in nodes {
        load.put_in_service(&cluster, i);
    }
    for i in nodes {
        load.wait_for_pushes(10).await;
        load.take_out_of_service(i).await;
        cluster.stop(i);
        if i == third {
            std::fs::remove_dir_all(cluster.data_dir(i)).unwrap();
        }
        load.wait_for_pushes(10).await;
        cluster.run(i);
        wait_until_ready(&cluster, i).await;
        load.put_in_service(&cluster, i);
    }
    // Killing a node that has no clients must not affect the others.
    load.take_out_of_service(third).await;
    cluster.kill(third);
    load.wait_for_pushes(30).await;
    let report = load.finish().await;
    println!(
        "several nodes: {} pushes, {} pulls, {} by skopeo and containerd, slowest push {:?}, {} failed",
        report.pushes,
        report.pulls,
        report.external_operations,
        report.slowest_push,
        report.failed.len()
    );
    assert!(report.failed.is_empty(), "{:?}", report.failed);
    assert!(report.external_operations > 0);
    // Some images were pushed while the region had no active node.
    cluster.wait_healthy(TIMEOUT).await;
    cluster.kill(0);
    cluster.kill(2);
    let lost = report.pull_all(&cluster.client(second)).await;
    assert!(lost.is_empty(), "{lost:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_can_be_removed_and_requires_bucket() {
    let objects = TestObjectStore::s3().await;
    let (mut cluster, [standby]) = cluster(&objects).await;
    let status = cluster.status(0).await.unwrap();
    let regions = status["regions"].as_array().unwrap();
    assert_eq!(regions.len(), 3, "a region counts once");
    assert_eq!(status["failure_tolerance"], 1);
    let nodes = regions[1]["nodes"].as_array().unwrap();
    let id = |role: &str| {
        let node = nodes.iter().find(|node| node["role"] == role).unwrap();
        node["id"].as_str().unwrap().to_owned()
    };
    let refused = roadstead(&cluster, &["region", "remove-node", "r2", &id("voter")]);
    assert_eq!(refused.status.code(), Some(2), "{}", output_text(&refused));
    let refused = roadstead(&cluster, &["region", "add-node", "r1"]);
    assert!(
        output_text(&refused).contains("require object storage"),
        "{}",
        output_text(&refused)
    );
    let removed = roadstead(&cluster, &["region", "remove-node", "r2", &id("standby")]);
    assert!(removed.status.success(), "{}", output_text(&removed));
    cluster.allow_error("was removed from the cluster");
    cluster.wait_for_exit(standby, TIMEOUT).await;
    let status = cluster.status(0).await.unwrap();
    assert_eq!(status["regions"][1]["nodes"].as_array().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn manifest_waits_for_blobs_that_only_the_former_active_node_links() {
    let objects = TestObjectStore::s3().await;
    let (mut cluster, [standby]) = cluster(&objects).await;
    let (client, image) = (cluster.client(0), Image::small("interrupted"));
    put_policy(&client, "several", json!({"ack": 1})).await;
    for (digest, bytes) in &image.blobs {
        let active = cluster.client(1);
        let pushed = active.push_blob("several/app", digest, bytes.clone()).await;
        assert_eq!(pushed.unwrap(), 201);
    }
    cluster.kill(1);
    wait_for_role(&cluster, standby, "voter").await;
    cluster.wait_healthy(TIMEOUT).await;
    let put = client.put_manifest("several/app", "v1", image.manifest.clone());
    let restart = async {
        let held =
            || async { (cluster.metric(0, "roadstead_held_requests").await > 0.0).then_some(()) };
        eventually("the push is held", Duration::from_secs(10), held).await;
        // The node returns as a standby, and hands over its links.
        cluster.run(1);
    };
    let (put, ()) = tokio::join!(put, restart);
    assert_eq!(put.unwrap().status(), 201);
}
