//! The share of the registry that each region stores, and how far behind it is.

use std::time::Duration;

use serde_json::Value;

use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;
use crate::operations::queries::{push, roadstead};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the share of r3, as region `i` reports it.
async fn share_of_r3(cluster: &Cluster, i: usize) -> Option<Value> {
    let status = cluster.status(i).await?;
    Some(status["regions"][2]["share"].clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_tells_that_only_a_later_push_is_under_replicated() {
    let mut cluster = Cluster::start(3).await;
    push(&cluster.client(0), "team/app", "v1").await;
    cluster.wait_healthy(TIMEOUT).await;
    let before = cluster.status(0).await.unwrap();
    assert!(before["under_replicated_since_index"].is_null(), "{before}");

    let leader = cluster.leader().await;
    cluster.kill((leader + 1) % 3);
    push(&cluster.client(leader), "team/app", "v2").await;
    let after = cluster.status(leader).await.unwrap();
    let since = after["under_replicated_since_index"].as_u64();
    assert!(since > before["state_hash"]["index"].as_u64(), "{after}");
    assert!(since <= after["state_hash"]["index"].as_u64(), "{after}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_age_of_a_missing_replica_survives_restarts() {
    let mut cluster = Cluster::start(3).await;
    push(&cluster.client(0), "team/app", "v1").await;
    cluster.wait_healthy(TIMEOUT).await;
    let stored = r#"roadstead_region_stored_ratio{to="r3"}"#;
    let behind = r#"roadstead_region_behind_seconds{to="r3"}"#;
    eventually("r3 stores everything", TIMEOUT, || async {
        (cluster.metric(0, stored).await >= 1.0).then_some(())
    })
    .await;

    cluster.kill(2);
    push(&cluster.client(0), "team/app", "v2").await;
    let output = roadstead(&cluster, 0, &["image", "where", "team/app:v2"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("not yet in r3:"), "{text}");
    for i in [0, 1] {
        let before = eventually("r3 falls behind", TIMEOUT, || async {
            let seconds = cluster.metric(i, behind).await;
            (seconds >= 10.0).then_some(seconds)
        })
        .await;
        cluster.kill(i);
        cluster.run(i);
        let share = eventually("the restarted node has the age", TIMEOUT, || async {
            let share = share_of_r3(&cluster, i).await?;
            share["behind_seconds"].is_u64().then_some(share)
        })
        .await;
        assert!(share["behind_seconds"].as_f64() >= Some(before), "{share}");
        assert!(share["ratio"].as_f64() < Some(1.0), "{share}");
        // The node adopts the age in one evaluation, and reports it from the next one on.
        let adopted = share["behind_seconds"].as_f64().unwrap() + 11.0;
        eventually("the age keeps growing", TIMEOUT, || async {
            (cluster.metric(i, behind).await >= adopted).then_some(())
        })
        .await;
    }

    cluster.run(2);
    eventually("r3 catches up", TIMEOUT, || async {
        let share = share_of_r3(&cluster, 0).await?;
        (share["ratio"] == 1.0 && share["behind_seconds"] == 0).then_some(())
    })
    .await;
}
