//! Tests that a leader change delays pushes and pulls but does not fail them (P5).

use std::time::Duration;

use crate::harness::cluster::Cluster;
use crate::harness::load::Load;
use crate::harness::seed;
use crate::harness::wait::eventually;

/// The preferred leader hangs before any peer has detected it.
#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfer_to_hung_region_fails_no_push() {
    let env = [
        ("ROADSTEAD_TEST__PREFER_AFTER", "1"),
        ("ROADSTEAD_TEST__SUCCESSOR_TIMEOUT", "60000"),
    ];
    let cluster = Cluster::start_with(3, &env).await;
    let leader = cluster.leader().await;
    let (preferred, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let load = Load::start(seed("hand over"));
    load.put_in_service(&cluster, leader);
    load.put_in_service(&cluster, third);
    load.wait_for_pushes(5).await;

    cluster.pause(preferred);
    let prefer = cluster.client(leader);
    let prefer = prefer.request(reqwest::Method::PUT, "/api/v1/preferred-leader");
    let region = serde_json::json!({"region": cluster.name(preferred)});
    let response = prefer.json(&region).send().await.expect("a response");
    assert_eq!(response.status(), 200);
    let description = "the leadership transfer starts";
    eventually(description, Duration::from_secs(10), || async {
        let log = std::fs::read_to_string(cluster.log_file(leader)).ok()?;
        log.contains("transferring leadership").then_some(())
    })
    .await;
    load.wait_for_pushes(10).await;
    cluster.resume(preferred);
    eventually(
        "the preferred region leads",
        Duration::from_secs(60),
        || async { (cluster.leader().await == preferred).then_some(()) },
    )
    .await;
    load.wait_for_pushes(5).await;

    let report = load.finish().await;
    println!("leader_loss: slowest push {:?}", report.slowest_push);
    assert!(report.failed.is_empty(), "{:?}", report.failed);
}
