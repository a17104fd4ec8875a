//! Tests `roadstead dev`: simulated latency, the failover of two regions, and rejection of invalid options.

use std::process::Command;
use std::time::Duration;

use crate::harness::client::{Client, Image};
use crate::harness::cluster::ROADSTEAD;
use crate::harness::dev::{Dev, dev_command, free_base_port};
use crate::harness::images::run;
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn dev_simulates_round_trip_time() {
    let (dir, base) = (tempfile::tempdir().expect("temp dir"), free_base_port());
    let dev = Dev::start_with(dir.path(), base, 3, &["--rtt=60ms"]);
    let client = Client::new(&format!("127.0.0.1:{base}"));
    let round_trips = eventually(
        "the peers report round-trip times",
        Duration::from_secs(30),
        || async {
            let status = client.json("/api/v1/status").await?;
            let regions = status["regions"].as_array()?.clone();
            let round_trips = regions[1..]
                .iter()
                .map(|region| region["round_trip_ms"].as_f64());
            round_trips.collect::<Option<Vec<f64>>>()
        },
    )
    .await;
    assert!(round_trips.iter().all(|ms| *ms >= 60.0), "{round_trips:?}");
    assert!(dev.interrupt().success());
    let mismatched = dev_command(dir.path(), &["--rtt=10ms"]);
    let stderr = String::from_utf8_lossy(&mismatched.stderr).into_owned();
    assert_eq!(mismatched.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("--rtt 60ms"), "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_with_an_arbiter_accepts_pushes_while_a_region_is_down() {
    let (dir, base) = (tempfile::tempdir().expect("temp dir"), free_base_port());
    let _dev = Dev::start_with(dir.path(), base, 2, &["--arbiter"]);
    let client = Client::new(&format!("127.0.0.1:{}", base + 1));
    let status = client.json("/api/v1/status").await.expect("a status");
    assert_eq!(status["arbiter"]["state"], "ready", "{status}");
    assert_eq!(status["warnings"], serde_json::json!([]), "{status}");

    assert!(dev_command(dir.path(), &["kill", "r1"]).status.success());
    let image = Image::small("failover");
    eventually("r2 accepts a push", Duration::from_secs(30), || async {
        let pushed = client.push("hello", "v2", &image).await.ok()?;
        pushed.is_success().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_rejects_invalid_options_with_reason() {
    let dir = tempfile::tempdir().expect("temp dir");
    let base = free_base_port();
    let assert_rejected = |args: &[&str], expected: &[&str]| {
        let output = run(Command::new(ROADSTEAD).arg("dev").args(args));
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{args:?}: {stderr}");
        for fragment in expected {
            assert!(
                stderr.contains(fragment),
                "{args:?} should say {fragment:?}: {stderr}"
            );
        }
    };
    let path = dir.path().to_str().expect("utf-8");
    let port = base.to_string();
    assert_rejected(&["--regions", "13", "--data-dir", path], &["13"]);
    let busy = std::net::TcpListener::bind(("127.0.0.1", base + 10)).expect("bind");
    assert_rejected(
        &["--regions", "1", "--base-port", &port, "--data-dir", path],
        &[&(base + 10).to_string(), "--base-port"],
    );
    drop(busy);
    let dev = Dev::start(dir.path(), base, 1);
    let other = free_base_port().to_string();
    assert_rejected(
        &["--regions", "1", "--base-port", &other, "--data-dir", path],
        &["dev"],
    );
    assert_eq!(dev.interrupt().code(), Some(0));
    assert_rejected(
        &["--regions", "2", "--base-port", &port, "--data-dir", path],
        &["--fresh"],
    );
}
