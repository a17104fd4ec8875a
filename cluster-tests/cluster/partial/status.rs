//! Tests how a broken link and a stalled disk appear in the status, the health checks and the
//! metrics.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_user};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
const PASSWORD: &str = "correct horse battery";

async fn wait_for_status(cluster: &Cluster, what: &str, check: impl Fn(&Value) -> bool) -> Value {
    eventually(what, TIMEOUT, || async {
        cluster.status(0).await.filter(&check)
    })
    .await
}

async fn wait_for_metric(cluster: &Cluster, i: usize, name: &str, value: f64) {
    eventually(&format!("{name} is {value}"), TIMEOUT, || async {
        (cluster.metric(i, name).await == value).then_some(())
    })
    .await;
}

fn status_text(cluster: &Cluster) -> String {
    let data_dir = cluster.data_dir(0);
    let args = ["status", "--data-dir", data_dir.to_str().unwrap()];
    output_text(&command(&args).output().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_link_is_reported_with_relay_and_direction() {
    const RELAYED: &str = "roadstead_region_relayed{to=\"r3\"}";
    let cluster = Cluster::start(3).await;
    cluster.break_link_one_way(1, 2);
    let expected = json!([{"from": "r2", "to": "r3", "relays": ["r1"]}]);
    let status = wait_for_status(&cluster, "the link is reported", |status| {
        status["broken_links"] == expected && status["healthy"] == true
    })
    .await;
    assert_eq!(status["failure_tolerance"], 0, "{status}");
    let text = status_text(&cluster);
    let warning = "warning: the link from r2 to r3 is broken or has only recently recovered; traffic is relayed through r1";
    assert!(text.contains(warning), "{text}");
    wait_for_metric(&cluster, 1, RELAYED, 1.0).await;
    assert_eq!(cluster.metric(0, RELAYED).await, 0.0);

    cluster.heal();
    wait_for_status(&cluster, "the link is direct again", |status| {
        status["broken_links"] == json!([]) && status["failure_tolerance"] == 1
    })
    .await;
    wait_for_metric(&cluster, 1, RELAYED, 0.0).await;
}

/// Checks the reports while the blob volume of r3 is stalled.
async fn check_stall_reports(cluster: &Cluster) {
    let status = wait_for_status(cluster, "the stall is reported", |status| {
        status["regions"][2]["nodes"][0]["stalled_volumes"][0]["kind"] == "blobs"
    })
    .await;
    assert_eq!(status["healthy"], false, "{status}");
    assert_eq!(status["failure_tolerance"], 0, "{status}");
    let node = &status["regions"][2]["nodes"][0];
    let directory = node["stalled_volumes"][0]["directory"].as_str().unwrap();
    assert!(directory.starts_with(cluster.data_dir(2).to_str().unwrap()));

    let (text, id) = (status_text(cluster), node["id"].as_str().unwrap());
    let reason = format!("blob volume of region r3 is stalled (node {id}, directory {directory})");
    for expected in [&reason, "disk stalled", "survives the loss of 0 regions"] {
        assert!(text.contains(expected), "{expected} is not in:\n{text}");
    }

    let user = cluster.client(0).logged_in("ann", PASSWORD);
    for path in ["/api/v1/status", "/api/v1/regions", "/api/v1/regions/r3"] {
        let body = expect_ok(call(&user, Method::GET, path, &Value::Null).await).to_string();
        assert!(body.contains(r#""kind":"blobs""#), "{path}: {body}");
        assert!(!body.contains(directory), "{path}: {body}");
    }

    let (registry, ops) = (cluster.client(2).anonymous(), Client::new(&cluster.ops(2)));
    for (client, path) in [
        (&registry, "/healthz?for=pushes"),
        (&ops, "/readyz?for=writes"),
    ] {
        let response = client.get(path).await.unwrap();
        assert_eq!(response.status(), 503, "{path}");
        assert_eq!(
            response.text().await.unwrap(),
            "the blob volume is stalled\n"
        );
    }
    for path in ["/healthz?for=pulls", "/healthz?for=fresh"] {
        assert_eq!(registry.get(path).await.unwrap().status(), 200, "{path}");
    }
    wait_for_metric(
        cluster,
        2,
        "roadstead_volume_stalled{volume=\"blobs\"}",
        1.0,
    )
    .await;
    assert_eq!(cluster.metric(2, "roadstead_writable").await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_disk_is_reported_and_only_administrators_see_its_path() {
    let cluster = Cluster::start_with_accounts(3, &[("ROADSTEAD_DRILLS__ENABLED", "true")]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let admin = cluster.client(0);
    put_user(&admin, "ann", PASSWORD, &["team:pull"]).await;
    let drill = json!({"scenario": "stalled-disk", "region": "r3", "seconds": 60});
    let started = expect_ok(call(&admin, Method::POST, "/api/v1/drills", &drill).await);
    let path = format!("/api/v1/drills/{}", started["id"].as_str().unwrap());
    let extend_stall = async {
        let mut ticks = tokio::time::interval(Duration::from_secs(2));
        loop {
            ticks.tick().await;
            expect_ok(call(&admin, Method::PUT, &path, &json!({"away": true})).await);
        }
    };
    tokio::select! {
        () = check_stall_reports(&cluster) => {}
        () = extend_stall => {}
    }
    expect_ok(call(&admin, Method::DELETE, &path, &Value::Null).await);
    wait_for_status(&cluster, "the volume has recovered", |status| {
        status["healthy"] == true && status["failure_tolerance"] == 1
    })
    .await;
    let health = cluster.client(2).get("/healthz?for=pushes").await;
    assert_eq!(health.unwrap().status(), 200);
}
