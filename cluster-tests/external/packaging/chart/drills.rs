//! Tests the chart's CronJob for scheduled drills.

use std::process::Output;

use crate::harness::commands::output_text;
use crate::harness::images::run;
use crate::harness::tools::go_command;

const CRON_JOB: &str = "name: registry-roadstead-drill";
const SCHEDULED: &str = "drills.enabled=true,drills.schedule=0 10 * * 2";
/// The line of the node's configuration that declares this schedule.
const EXPECTED: &str = "interval = \"7d\"";

/// Renders the release of `region` from the shared values of three regions.
fn template(region: &str, settings: &[&str]) -> Output {
    let mut helm = go_command("helm");
    helm.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/helm"));
    helm.args(["template", "registry", "roadstead", "--kube-version=1.37"]);
    helm.arg("--values=examples/three-regions.yaml");
    helm.arg(format!("--set=cluster.region={region}"));
    helm.args(settings.iter().map(|setting| format!("--set={setting}")));
    run(&mut helm)
}

fn render(region: &str, settings: &[&str]) -> String {
    let output = template(region, settings);
    assert!(output.status.success(), "{}", output_text(&output));
    output_text(&output)
}

#[test]
fn one_release_runs_the_drill_job_with_the_urls_of_all_data_regions() {
    assert!(!render("eu-west", &[]).contains(CRON_JOB));
    for (jobs_region, runner) in [("", "eu-west"), ("us-east", "us-east")] {
        let jobs = format!("jobs.region={jobs_region}");
        for region in ["eu-west", "us-east", "ap-south"] {
            let has_job = render(region, &[SCHEDULED, &jobs]).contains(CRON_JOB);
            assert_eq!(has_job, region == runner, "{region} with {jobs}");
        }
    }
    let witness = "cluster.regions[2].role=witness";
    let rendered = render(
        "eu-west",
        &[SCHEDULED, witness, "drills.extraArgs={--for=30s}"],
    );
    for part in [
        r#"["drill","run","region-down","--rotate","--every=7d","--for=30s"]"#,
        "value: https://registry.example.com,https://eu-west.registry.example.com,https://us-east.registry.example.com\n",
        "backoffLimit: 0",
    ] {
        assert!(rendered.contains(part), "{part}: {rendered}");
    }
}

#[test]
fn every_node_expects_drills_exactly_if_they_are_scheduled() {
    for region in ["eu-west", "us-east"] {
        assert!(render(region, &[SCHEDULED]).contains(EXPECTED), "{region}");
        let unscheduled = render(region, &["drills.enabled=true,drills.interval=7d"]);
        assert!(!unscheduled.contains(EXPECTED), "{region}");
    }
}

#[test]
fn the_interval_of_drills_follows_from_their_schedule() {
    for (setting, interval) in [
        ("drills.schedule=30 * * * *", "1h"),
        ("drills.schedule=0 10 * * *", "1d"),
        ("drills.schedule=0 10 */2 * *", "2d"),
        ("drills.schedule=@monthly", "31d"),
        ("drills.schedule=0 10 1 */3 *", "93d"),
        ("drills.interval=3d", "3d"),
    ] {
        let rendered = render("eu-west", &[SCHEDULED, setting]);
        let argument = format!("\"--every={interval}\"");
        assert!(rendered.contains(&argument), "{setting}");
    }
}

#[test]
fn a_drill_job_that_cannot_work_is_rejected_with_advice() {
    for (setting, advice) in [
        ("drills.enabled=false", "Set drills.enabled=true"),
        ("drills.schedule=weekly", "not a cron schedule"),
        ("drills.schedule=@every 2h", "drills.interval is not set"),
        ("drills.interval=57w2d", "from 1m to 400d"),
        ("drills.scenario=broken-link", "region-down"),
        (
            "registry.externalUrls={https://a.example}",
            "drills.servers",
        ),
        (
            "cluster.adminTokenSecret=,backup.enabled=false",
            "needs a token",
        ),
    ] {
        let output = template("eu-west", &[SCHEDULED, setting]);
        let text = output_text(&output);
        assert!(!output.status.success(), "{setting} was accepted");
        assert!(text.contains(advice), "{setting}: {text}");
    }
}
