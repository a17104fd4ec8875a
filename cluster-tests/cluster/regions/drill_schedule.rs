//! Tests scheduled drills, and the records that refused and aborted drills leave.

use std::time::{Duration, UNIX_EPOCH};

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, output_text, roadstead, run_async, run_line};
use crate::harness::short_drill;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn wait_until_overdue(cluster: &Cluster, expected: [u8; 3]) {
    let what = format!("the gauges of overdue drills are {expected:?}");
    eventually(&what, TIMEOUT, || async {
        let url = format!("http://{}/metrics", cluster.ops(0));
        let text = reqwest::get(url).await.ok()?.text().await.ok()?;
        let is_exported = |index: usize| {
            let region = cluster.name(index);
            let value = expected[index];
            text.contains(&format!(
                "roadstead_drill_overdue{{to=\"{region}\"}} {value}\n"
            ))
        };
        (0..3).all(is_exported).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_and_aborted_drills_are_recorded_and_leave_their_region_overdue() {
    // Without `drills.enabled`, every region refuses a `region-down` drill.
    let cluster = Cluster::start(3).await;
    cluster.wait_healthy(TIMEOUT).await;
    wait_until_overdue(&cluster, [0; 3]).await;
    // No other region can be drilled either, so r1 keeps its turn.
    for target in ["region-down r1"; 3] {
        let line = "drill run region-down --rotate --every 1s --as markdown";
        let refused = roadstead(&cluster, &Vec::from_iter(line.split(' ')));
        assert_eq!(refused.status.code(), Some(2), "{}", output_text(&refused));
        let report = String::from_utf8(refused.stdout).unwrap();
        assert!(report.starts_with("## Drill d-"), "{report}");
        for part in [
            target,
            "**REFUSED: ",
            "- cluster ID: ",
            "- account: ",
            "**FAILED**: the region allows a drill of this duration",
            ": the cluster is healthy",
        ] {
            assert!(report.contains(part), "{part}: {report}");
        }
        let stored = run_line(&cluster, "drill report --as markdown", true);
        assert_eq!(stored, report);
    }
    wait_until_overdue(&cluster, [1; 3]).await;
    let status = output_text(&roadstead(&cluster, &["status"]));
    for part in [
        "region-down REFUSED; before that: none",
        "the scheduled drill of region r3 is overdue",
    ] {
        assert!(status.contains(part), "{part}: {status}");
    }
    run_line(&cluster, "drill unschedule", true);
    wait_until_overdue(&cluster, [0; 3]).await;

    // This client starts a drill, and never reports a result.
    let request = json!({"scenario": "leader-move", "region": "r2", "seconds": 60});
    let client = cluster.client(0);
    let start = client.request(Method::POST, "/api/v1/drills");
    assert_eq!(start.json(&request).send().await.unwrap().status(), 200);
    let pending = run_line(&cluster, "drill report", false);
    assert!(pending.contains("has not finished"), "{pending}");
    let beside = run_line(&cluster, "drill run leader-move --rotate --every 7d", false);
    assert!(beside.contains("region r2 is out of service"), "{beside}");
    let drills = client.json("/api/v1/drills").await.unwrap();
    let checks = drills["reports"][0]["preconditions"].as_array().unwrap();
    assert_eq!(checks.len(), 1, "only the cause is reported: {drills}");
    // Mistakes in the command line leave no record.
    run_line(&cluster, "drill run region-down --region r1", false);
    run_line(
        &cluster,
        "drill run slow-link --region r1 --confirm r1",
        false,
    );
    run_line(&cluster, "drill abort", true);
    let history = run_line(&cluster, "drill history", true);
    assert_eq!(history.matches("REFUSED").count(), 4, "{history}");
    assert_eq!(history.matches("ABORTED").count(), 1, "{history}");
    let status = output_text(&roadstead(&cluster, &["status"]));
    assert!(status.contains("leader-move ABORTED"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_drills_of_a_job_that_never_runs_become_overdue() {
    let cluster = Cluster::start_with(3, &[("ROADSTEAD_DRILLS__INTERVAL", "1s")]).await;
    wait_until_overdue(&cluster, [1; 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_or_region_has_a_whole_round_for_its_first_drill() {
    const WEEK_MS: u64 = 7 * 24 * 3600 * 1000;
    let installed_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let mut cluster = Cluster::start_with(1, &[("ROADSTEAD_DRILLS__INTERVAL", "7d")]).await;
    let client = cluster.client(0);
    let deadline = async |region: &str| {
        let drills = client.json("/api/v1/drills").await?;
        drills["schedule"]["overdue_at_ms"][region].as_u64()
    };
    let alone_ms = eventually("the schedule is registered", TIMEOUT, || deadline("r1")).await;
    assert!(alone_ms > installed_ms + 2 * WEEK_MS);

    cluster.add_region("r2", "voter").await;
    eventually("r2 waits since it joined", TIMEOUT, || async {
        (deadline("r2").await? > deadline("r1").await?).then_some(())
    })
    .await;
    // The round is one run longer, but the start of a node postpones no other region.
    assert_eq!(deadline("r1").await, Some(alone_ms + WEEK_MS));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn scheduled_drills_take_the_regions_in_turn() {
    let cluster = Cluster::start_with(3, &[("ROADSTEAD_DRILLS__ENABLED", "true")]).await;
    let line = format!(
        "drill run region-down --rotate --every 7d {} -o json --server {}",
        short_drill(),
        cluster.servers()
    );
    for region in ["r1", "r2"] {
        cluster.wait_healthy(TIMEOUT).await;
        let report = expect_success(&run_async(&Vec::from_iter(line.split(' '))).await);
        assert_eq!(report["region"], region, "{report}");
        assert_eq!(report["unfinished"], Value::Null, "{report}");
        assert!(report["preconditions"].is_array(), "{report}");
    }
    let drills = cluster.client(0).json("/api/v1/drills").await.unwrap();
    assert_eq!(drills["reports"].as_array().unwrap().len(), 2, "{drills}");
    let deadline = |region: &str| {
        drills["schedule"]["overdue_at_ms"][region]
            .as_u64()
            .unwrap()
    };
    assert!(deadline("r3") < deadline("r1") && deadline("r1") < deadline("r2"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_learner_that_is_down_is_skipped_and_blocks_no_other_drill() {
    let mut cluster = Cluster::start_with(3, &[("ROADSTEAD_DRILLS__ENABLED", "true")]).await;
    // Its name gives the learner the first turn.
    let learner = cluster.add_region("edge", "learner").await;
    eventually("the learner has joined", TIMEOUT, || async {
        (cluster.status(0).await?["regions"].as_array()?.len() == 4).then_some(())
    })
    .await;
    cluster.wait_healthy(TIMEOUT).await;
    let line = format!(
        "drill run region-down --rotate --every 7d {} -o json --server {}",
        short_drill(),
        cluster.servers()
    );
    let url = format!("http://{}", cluster.registry(learner));
    cluster.kill(learner);
    eventually("only the learner is down", TIMEOUT, || async {
        let status = cluster.status(0).await?;
        let is_down = status["warnings"]
            .to_string()
            .contains("edge is unreachable");
        (is_down && status["healthy"] == true).then_some(())
    })
    .await;

    let report = expect_success(&run_async(&Vec::from_iter(line.split(' '))).await);
    assert_eq!(report["region"], "r1", "{report}");
    assert!(report["not_tested"].to_string().contains(&url), "{report}");
    let drills = cluster.client(1).json("/api/v1/drills").await.unwrap();
    assert_eq!(drills["reports"][1]["region"], "edge", "{drills}");
    assert_eq!(drills["reports"][1]["unfinished"], "refused", "{drills}");
}
