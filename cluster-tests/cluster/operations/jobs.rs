//! Background jobs: failures are visible from every region, and another node takes over from the leader.

use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::wait::eventually;
use crate::lifecycle::policies::set;
use crate::operations::queries::{push, run_json};

const TIMEOUT: Duration = Duration::from_secs(90);
const FAILURES: &str = r#"roadstead_job_consecutive_failures{name="retention"}"#;

/// Waits until node `via` reports that node `runner` runs the job, and returns the job.
async fn wait_for_job(
    cluster: &Cluster,
    via: usize,
    name: &str,
    runner: usize,
    state: &str,
) -> Value {
    let what = format!("{name} is {state} in {}", cluster.name(runner));
    eventually(&what, TIMEOUT, || async {
        let list = cluster.client(via).json("/api/v1/jobs").await?;
        let mut jobs = list["jobs"].as_array()?.iter();
        let job = jobs.find(|job| job["name"] == name)?;
        (job["region"] == cluster.name(runner) && job["state"] == state).then(|| job.clone())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_job_is_reported_everywhere_and_fails_over() {
    let env = [
        ("ROADSTEAD_TEST__DAY", "1000"),
        ("ROADSTEAD_TEST__PREFER_AFTER", "1"),
    ];
    let mut cluster = Cluster::start_with(3, &env).await;
    run_json(&cluster, 0, &["region", "prefer", cluster.name(0)]);
    let client = cluster.client(0);
    // Deleting 11 of 12 tags needs confirmation, so retention fails for `alpha`, its first prefix.
    for (repository, tags) in [("alpha/app", 12), ("omega/app", 2)] {
        for tag in 0..tags {
            push(&client, repository, &format!("v{tag}")).await;
        }
    }
    for prefix in ["alpha", "omega"] {
        set(&cluster, 0, &["set", prefix, "keep=*:newest=1"]);
    }
    let before = wait_for_job(&cluster, 2, "retention", 0, "failing").await;
    assert!(before["last_success_ms"].is_u64(), "{before}");
    eventually("retention continues with omega", TIMEOUT, || async {
        let response = client.manifest("omega/app", "v0").await.ok()?;
        (response.status() == 404).then_some(())
    })
    .await;
    eventually("the CLI shows the error", TIMEOUT, || async {
        let table = output_text(&roadstead(&cluster, &["jobs"]));
        let error = "last error of retention: alpha: skipped: too many tags";
        table.contains(error).then_some(())
    })
    .await;
    let status = eventually("a healthy status lists the job", TIMEOUT, || async {
        let is_listed = |status: &Value| status["unhealthy_jobs"] == json!(["retention"]);
        let status = cluster.status(1).await.filter(is_listed)?;
        (status["healthy"] == true).then_some(status)
    })
    .await;
    let warnings = status["warnings"].to_string();
    assert!(warnings.contains("job retention is failing"), "{status}");
    assert!(!status.to_string().contains("alpha"), "{status}");

    // The former leader stops reporting the failure, but still supplies the last success.
    run_json(&cluster, 0, &["region", "prefer", cluster.name(1)]);
    wait_for_job(&cluster, 2, "retention", 1, "failing").await;
    eventually("the failure moves to the new leader", TIMEOUT, || async {
        let list = client.json("/api/v1/jobs").await?;
        let mut jobs = list["jobs"].as_array()?.iter();
        let job = jobs.find(|job| job["name"] == "retention")?;
        let old = cluster.metric(0, FAILURES).await;
        let new = cluster.metric(1, FAILURES).await;
        (old == 0.0 && new > 0.0 && job["last_success_ms"].is_u64()).then_some(())
    })
    .await;

    // The next leader runs the hourly eviction job without waiting for its interval.
    cluster.kill(1);
    eventually("the next leader runs the jobs", TIMEOUT, || async {
        let list = client.json("/api/v1/jobs").await?;
        let mut jobs = list["jobs"].as_array()?.iter();
        let job = jobs.find(|job| job["name"] == "cache-eviction")?;
        let has_run = job["last_success_ms"].as_u64() > before["last_error"]["at_ms"].as_u64();
        let is_reported = list["unreported_regions"] == json!([cluster.name(1)]);
        (job["state"] == "ok" && has_run && is_reported).then_some(())
    })
    .await;
    set(&cluster, 0, &["unset", "alpha", "keep"]);
    wait_for_job(&cluster, 2, "retention", cluster.leader().await, "ok").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_region_scans_while_a_witness_leads() {
    let mut cluster = Cluster::start_with(2, &[("ROADSTEAD_TEST__PREFER_AFTER", "1")]).await;
    let witness = cluster.add_region("witness", "witness").await;
    eventually("the witness is preferred", TIMEOUT, || async {
        let output = roadstead(&cluster, &["region", "prefer", "witness"]);
        output.status.success().then_some(())
    })
    .await;
    wait_for_job(&cluster, 1, "retention", witness, "ok").await;
    wait_for_job(&cluster, 1, "scanning", 0, "ok").await;
    cluster.kill(0);
    wait_for_job(&cluster, 1, "scanning", 1, "ok").await;
}
