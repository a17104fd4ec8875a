//! Runs the official OCI distribution conformance suite with every profile and optional feature.

use std::process::Command;

use crate::harness::cluster::{Cluster, ROADSTEAD};
use crate::harness::images::{run, run_checked};
use crate::harness::is_long_run;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::proxy::Proxy;
use crate::harness::tools;

/// A spec version, with the expected report rows for features that the version lacks.
type Profile = (&'static str, &'static [(&'static str, &'static str)]);

/// Each profile includes the features of those before it.
const PROFILES: &[Profile] = &[
    (
        "1.1",
        &[
            ("Blob upload cancel", "Disabled"),
            ("Manifest put with tag params", "Disabled"),
            ("Tag Param", "Disabled"),
            ("Tag Param sha512", "Disabled"),
        ],
    ),
    ("dev", &[]),
];

/// Runs `profiles`. Panics if a test fails or is skipped unexpectedly.
fn run_suite(registry: &str, profiles: &[Profile]) {
    let server = format!("http://{registry}");
    let allow = [
        "policy",
        "set",
        "conformance",
        "sparse=allow",
        "--server",
        &server,
    ];
    run_checked(Command::new(ROADSTEAD).args(allow));
    for (version, exceptions) in profiles {
        let results = tempfile::tempdir().expect("temp dir");
        let prefix = format!("conformance/v{version}");
        let output = run(tools::go_command("conformance")
            .env_clear()
            .current_dir(results.path())
            .env("OCI_REGISTRY", registry)
            .env("OCI_TLS", "disabled")
            .env("OCI_REPO1", format!("{prefix}/one"))
            .env("OCI_REPO2", format!("{prefix}/two"))
            .env("OCI_VERSION", version)
            .env("OCI_DATA_SPARSE", "true")
            .env("OCI_RESULTS_DIR", results.path()));
        let stdout = String::from_utf8_lossy(&output.stdout);
        // The suite exits 0 even if it cannot start, so only the report proves that it ran.
        let report = std::fs::read_to_string(results.path().join("results.yaml"));
        let report = report.unwrap_or_else(|e| {
            panic!(
                "{version}: no results: {e}\n{stdout}{}",
                String::from_utf8_lossy(&output.stderr)
            )
        });
        let bad = unexpected_rows(&report, exceptions);
        let mut totals = stdout
            .lines()
            .skip_while(|line| !line.starts_with("OCI Conformance Result"));
        let all_pass = totals.next() == Some("OCI Conformance Result: Pass");
        let totals: Vec<String> = totals
            .map_while(|line| line.trim().split_once("..:"))
            .map(|(name, count)| format!("{} {}", name.trim_end_matches('.'), count.trim()))
            .collect();
        println!("conformance {version} at {registry}: {}", totals.join(", "));
        if !bad.is_empty() || !all_pass || !output.status.success() {
            let report_dir = results.keep();
            panic!(
                "conformance {version} at {registry}: {bad:?}; report: {}\n{}",
                report_dir.display(),
                failures(&stdout)
            );
        }
    }
}

/// Returns the unexpected rows of the `apis` and `data` sections, and any missing section.
fn unexpected_rows(report: &str, exceptions: &[(&str, &str)]) -> Vec<String> {
    let mut bad = Vec::new();
    for section in ["\napis:\n", "\ndata:\n"] {
        let Some((_, rows)) = report.split_once(section) else {
            bad.push(format!("no section {}", section.trim()));
            continue;
        };
        for row in rows.lines().take_while(|row| row.starts_with(' ')) {
            let (name, result) = row.trim().split_once(": ").unwrap_or((row, "unreadable"));
            let other = exceptions.iter().find(|(row, _)| *row == name);
            if result != other.map_or("Pass", |(_, result)| result) {
                bad.push(format!("{name}: {result}"));
            }
        }
    }
    bad
}

/// Returns the suite's output for failed and skipped tests, up to 200 lines.
fn failures(stdout: &str) -> String {
    let is_bad = |line: &str| {
        [": FAIL", ": Error", ": Skip"]
            .iter()
            .any(|end| line.ends_with(end))
    };
    let mut lines = Vec::new();
    let mut in_bad = false;
    for line in stdout.lines() {
        if line.starts_with("Configuration:") {
            break;
        }
        if line.trim_start().starts_with("OCI Conformance Test") {
            in_bad = is_bad(line);
        }
        if in_bad {
            lines.push(line);
        }
    }
    lines.truncate(200);
    lines.join("\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_conforms() {
    let cluster = Cluster::start(1).await;
    run_suite(&cluster.registry(0), PROFILES);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the next test also goes through followers: just long conformance"]
async fn a_follower_of_three_conforms() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    run_suite(&cluster.registry((leader + 1) % 3), PROFILES);
    assert_eq!(
        cluster.leader().await,
        leader,
        "the same region led throughout"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn three_regions_behind_one_address_conform_on_disk_in_s3_and_in_azure() {
    let (s3, azure) = (TestObjectStore::s3().await, TestObjectStore::azure().await);
    let region_settings = [Vec::new(), s3.settings("r2"), azure.settings("r3")];
    let cluster = Cluster::start_each(&region_settings, &[]).await;
    let regions: Vec<String> = (0..3).map(|i| cluster.registry(i)).collect();
    let proxy = Proxy::spread(&regions).await;
    let first = if is_long_run() { 0 } else { PROFILES.len() - 1 };
    run_suite(&proxy.registry(), &PROFILES[first..]);
    let connections = proxy.connections();
    println!("conformance: {connections} connections, each to the next region");
    assert!(connections > 500, "each request uses its own connection");
}
