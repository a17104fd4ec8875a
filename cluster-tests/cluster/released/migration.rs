//! Tests the migration of a cluster below version 18, which stops and starts with this release
//! (A29). The data is that of three regions that were killed under load.

use std::path::Path;
use std::time::Duration;

use regex::{Regex, regex};
use reqwest::StatusCode;
use serde_json::Value;

use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text, run_line};
use crate::harness::images::run;
use crate::harness::released::{
    Tags, assert_migrated, assert_serves, fixtures_dir, killed_cluster, migration_pause,
    unpacked_cluster,
};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the readiness probe of region `i` fails with `reason`.
pub(super) async fn wait_for_obstacle(cluster: &Cluster, i: usize, reason: &str) {
    eventually(&format!("the node reports {reason:?}"), TIMEOUT, || async {
        let response = Client::new(&cluster.ops(i)).get("/readyz").await.ok()?;
        let is_unready = response.status() == StatusCode::SERVICE_UNAVAILABLE;
        (is_unready && response.text().await.ok()?.contains(reason)).then_some(())
    })
    .await;
}

/// Asserts that each running region serves `tags` and accepts a push.
async fn assert_works(cluster: &Cluster, tags: &Tags) {
    cluster.wait_ready(TIMEOUT).await;
    for i in (0..cluster.len()).filter(|i| cluster.is_running(*i)) {
        let client = cluster.client(i);
        assert_serves(&client, tags).await;
        let pushed = client.push("team/new", "v1", &Image::small("new")).await;
        assert_eq!(pushed.unwrap(), 201);
    }
}

/// Waits until all nodes have the same state, whichever release applied each entry (I7).
pub(super) async fn wait_for_same_state(cluster: &Cluster) {
    eventually("all nodes have the same state", TIMEOUT, || async {
        let verified = cluster.client(0).json("/api/v1/verify/metadata").await?;
        assert_ne!(verified["verdict"], "different", "{verified}");
        (verified["verdict"] == "equal").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_that_were_killed_under_load_have_every_acknowledged_image() {
    for release in ["5f1de2c", "b68a16b", "2cf9ee8"] {
        println!("{release}");
        let (mut cluster, tags) = killed_cluster(release).await;
        cluster.run_all().await;
        assert_works(&cluster, &tags).await;
        assert_migrated(&cluster.client(2), migration_pause(Path::new(release))).await;
        wait_for_same_state(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_nothing_until_a_quorum_has_migrated_without_the_region_that_is_down() {
    let (mut cluster, tags) = killed_cluster("b68a16b").await;
    cluster.run(0);
    let reason = "no response from r";
    wait_for_obstacle(&cluster, 0, reason).await;
    let started = Client::new(&cluster.ops(0)).get("/startupz").await.unwrap();
    assert_eq!(started.status(), StatusCode::OK);
    eventually("the metrics report the wait", TIMEOUT, || async {
        let problem = r#"roadstead_serving_problem{cause="upgrade"}"#;
        (cluster.metric(0, problem).await > 0.0).then_some(())
    })
    .await;
    assert_eq!(
        cluster
            .metric(0, r#"roadstead_serving{requests="pulls"}"#)
            .await,
        0.0
    );
    let (tag, _) = tags.first_key_value().unwrap();
    let manifest = format!("/v2/{}", tag.replace(':', "/manifests/"));
    for path in [&manifest, "/v2/", "/token", "/healthz", "/api/v1/status"] {
        let response = cluster.client(0).get(path).await.unwrap();
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE, "{path}");
        assert!(response.text().await.unwrap().contains(reason), "{path}");
    }
    let data_dir = cluster.data_dir(0).display().to_string();
    let output = run(&mut command(&["gc", "resume", "--data-dir", &data_dir]));
    assert!(!output.status.success());
    assert!(output_text(&output).contains(reason), "{output:?}");

    // r3 lacks the last entries.
    cluster.run(2);
    assert_works(&cluster, &tags).await;
    assert_migrated(&cluster.client(0), Some("the upgrade")).await;

    // A region that returns later does not migrate the cluster a second time.
    run_line(&cluster, "gc resume", true);
    cluster.run(1);
    assert_works(&cluster, &tags).await;
    assert_migrated(&cluster.client(1), None).await;
    wait_for_same_state(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_migration_survives_the_death_of_the_leader() {
    let (mut cluster, tags) = killed_cluster("5f1de2c").await;
    // Widens the time between the pause and the raise.
    cluster.set_round_trip(Duration::from_millis(200));
    (0..3).for_each(|i| cluster.run(i));
    let leader = eventually("the leader has logged the pause", TIMEOUT, || async {
        (0..3).find(|i| is_leader(&cluster, *i) && has_logged_pause(&cluster, *i))
    })
    .await;
    cluster.kill(leader);
    cluster.set_round_trip(Duration::ZERO);
    assert_works(&cluster, &tags).await;
    cluster.run(leader);
    assert_works(&cluster, &tags).await;
    assert_migrated(&cluster.client(leader), Some("the upgrade")).await;
    wait_for_same_state(&cluster).await;
}

fn is_leader(cluster: &Cluster, i: usize) -> bool {
    let log = std::fs::read_to_string(cluster.log_file(i)).unwrap();
    let last_id = |pattern: &Regex| Some(pattern.captures_iter(&log).last()?[1].to_owned());
    let own = last_id(regex!(r"as a cluster member node=(\w+)"));
    own.is_some() && own == last_id(regex!(r"leader changed leader=(\w+)"))
}

/// Returns whether the pause is in the Raft log of region `i`, committed or not.
fn has_logged_pause(cluster: &Cluster, i: usize) -> bool {
    let segments = std::fs::read_dir(cluster.data_dir(i).join("meta/log")).unwrap();
    segments.flatten().any(|segment| {
        let bytes = std::fs::read(segment.path()).unwrap_or_default();
        memchr::memmem::find(&bytes, b"the upgrade").is_some()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_expires_until_collection_is_resumed() {
    let mut cluster = unpacked_cluster(&fixtures_dir().join("4d9796c/data.tar.gz"), 1).await;
    cluster.set_env("ROADSTEAD_TEST__DAY", "100");
    cluster.set_env("ROADSTEAD_TEST__TICK", "100");
    cluster.run_all().await;
    let client = cluster.client(0);
    let binned = async || -> Vec<Value> {
        let bin = client.json("/api/v1/bin").await.unwrap();
        bin["manifests"].as_array().unwrap().clone()
    };
    let last_run = async || {
        let jobs = client.json("/api/v1/jobs").await?;
        let mut jobs = jobs["jobs"].as_array()?.iter();
        jobs.find(|job| job["name"] == "bin-expiry")?["last_success_ms"].as_u64()
    };
    eventually("the deleted image is due", TIMEOUT, || async {
        (binned().await[0]["seconds_left"] == 0).then_some(())
    })
    .await;
    let due_at_ms = eventually("the job has run", TIMEOUT, &last_run).await;
    eventually("the job has run for 20 more days", TIMEOUT, || async {
        (last_run().await? > due_at_ms + 2000).then_some(())
    })
    .await;
    assert_eq!(binned().await.len(), 1);

    run_line(&cluster, "gc resume", true);
    eventually("the deleted image expires", TIMEOUT, || async {
        binned().await.is_empty().then_some(())
    })
    .await;
}
