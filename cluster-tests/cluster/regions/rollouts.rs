//! Tests a node's part in the chart's rollouts. The Kubernetes scenarios cover the hook.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok};
use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
const MAINTENANCE: &str = "/api/v1/maintenance";

/// Restarts the node with a new Pod revision and URL, and returns the status once it is in `phase`.
async fn roll_out(cluster: &mut Cluster, revision: &str, address: &str, phase: &str) -> Value {
    let file = cluster.dir().join("rollout.json");
    std::fs::write(&file, r#"{"network": "n", "skip": ""}"#).unwrap();
    cluster.stop(0);
    cluster.set_region_env(
        0,
        vec![
            ("CHART_ROLLOUT_FILE".into(), file.display().to_string()),
            ("CHART_POD_REVISION".into(), revision.into()),
            (
                "ROADSTEAD_REGISTRY__EXTERNAL_URLS".into(),
                format!("http://{address}"),
            ),
        ],
    );
    cluster.run(0);
    eventually(phase, TIMEOUT, || async {
        cluster
            .status(0)
            .await
            .filter(|status| status["rollouts"][0]["phase"] == phase)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_ends_only_its_own_successful_turn() {
    let mut cluster = Cluster::start(1).await;
    let (client, good, bad) = (cluster.client(0), cluster.registry(0), cluster.ops(0));
    let start = async |query: &str| {
        call(
            &client,
            Method::PUT,
            &format!("{MAINTENANCE}{query}"),
            &json!({"region": "r1"}),
        )
        .await
    };
    let current = async || client.json(MAINTENANCE).await.unwrap()["id"].take();
    roll_out(&mut cluster, "a", &good, "accepted").await;

    expect_ok(start("?turn=b-n&drain=false").await);
    assert_eq!(client.get("/healthz").await.unwrap().status(), 200);
    let status = roll_out(&mut cluster, "b", &bad, "failed").await;
    assert!(
        status["reasons"].to_string().contains("r1@b-n failed"),
        "{status}"
    );
    assert_eq!(cluster.metric(0, "roadstead_rollout_failed").await, 1.0);
    assert_eq!(
        client.get("/healthz?for=rollout").await.unwrap().status(),
        503
    );
    assert_eq!(current().await, "turn/r1/b-n");

    expect_ok(start("?turn=c-n").await);
    roll_out(&mut cluster, "c", &good, "accepted").await;
    eventually("the turn ends", TIMEOUT, || async {
        current().await.as_null()
    })
    .await;

    expect_ok(start("?turn=d-n").await);
    expect_ok(start("").await);
    assert_eq!(start("?turn=d-n").await.0, 409);
    roll_out(&mut cluster, "d", &good, "accepted").await;
    expect_ok(
        call(
            &client,
            Method::DELETE,
            &format!("{MAINTENANCE}?id=turn/r1/d-n"),
            &Value::Null,
        )
        .await,
    );
    assert_eq!(current().await, "maintenance-r1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_halted_node_tells_its_hook_and_prometheus() {
    let mut cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__FAIL_APPLY_TAG", "bad")]).await;
    cluster.allow_error("cannot be applied");
    let (client, ops, address) = (
        cluster.client(0),
        Client::new(&cluster.ops(0)),
        cluster.registry(0),
    );
    roll_out(&mut cluster, "a", &address, "accepted").await;
    assert_eq!(
        client
            .push("app", "bad", &Image::small("bad"))
            .await
            .unwrap(),
        503
    );
    eventually("the hook needs no turn", TIMEOUT, || async {
        (ops.json("/rollout").await.unwrap()["is_halted"] == true).then_some(())
    })
    .await;
    assert_eq!(
        client.get("/healthz?for=rollout").await.unwrap().status(),
        200
    );
    let metrics = ops.get("/metrics").await.unwrap().text().await.unwrap();
    assert!(metrics.contains(r#"roadstead_halted_log_index{kind="PutManifest"}"#));
}
