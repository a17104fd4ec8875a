//! The chart's alerts, evaluated by a real Prometheus while regions fail and recover.

mod clients;
mod paging;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::harness::cluster::Cluster;
use crate::harness::commands::output_text;
use crate::harness::files::read_repo_file;
use crate::harness::ports::free_port;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Speeds up the nodes' slow checks as `accelerated` does the rules.
const FAST_STATUS: (&str, &str) = ("ROADSTEAD_TEST__STATUS_MINUTE", "2000");

/// Speeds up the durations in `rules`: a minute becomes a second, or ten with a `scale` of "0".
fn accelerated(rules: &str, scale: &str) -> String {
    let mut accelerated = String::new();
    let mut previous = ' ';
    for c in rules.chars() {
        if previous.is_ascii_digit() && matches!(c, 'm' | 'h') {
            accelerated.push_str(scale);
        }
        accelerated.push(match c {
            'm' if previous.is_ascii_digit() => 's',
            'h' if previous.is_ascii_digit() => 'm',
            c => c,
        });
        previous = c;
    }
    accelerated
}

/// Returns the chart's alerts as a Prometheus rule file.
fn rule_file() -> String {
    let alerts = read_repo_file("helm/roadstead/files/alerts.yaml");
    alerts.replace("\nalerts:\n", "\ngroups:\n- name: roadstead\n  rules:\n")
}

/// Returns the alerts that must fire because the nodes share a nearly full volume with the host.
fn host_disk_alerts() -> BTreeSet<String> {
    let stat = rustix::fs::statvfs(std::env::temp_dir()).unwrap();
    let (free, total) = (stat.f_bavail * stat.f_frsize, stat.f_blocks * stat.f_frsize);
    let limits = [
        // The node's reserve does not count as free.
        (
            "RoadsteadDiskFull",
            (total / 5).min(10 << 30).max(total / 10) + (512 << 20),
        ),
        ("RoadsteadMetadataDiskFull", (total / 5).min(10 << 30)),
    ];
    let exceeded = limits.into_iter().filter(|(_, limit)| free < *limit);
    exceeded.map(|(name, _)| name.to_owned()).collect()
}

struct Prometheus {
    child: Child,
    url: String,
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Prometheus {
    fn start(cluster: &Cluster, scale: &str) -> Prometheus {
        Prometheus::scraping(cluster, 0..cluster.len(), scale)
    }

    /// Starts a Prometheus that scrapes only these `regions`.
    fn scraping(cluster: &Cluster, regions: Range<usize>, scale: &str) -> Prometheus {
        let dir: PathBuf = cluster
            .dir()
            .join(format!("prometheus-{}-{scale}", regions.len()));
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("rules.yaml"), accelerated(&rule_file(), scale)).unwrap();
        let target = |i| {
            let (ops, region) = (cluster.ops(i), cluster.name(i));
            format!("  - {{targets: ['{ops}'], labels: {{region: {region}}}}}\n")
        };
        let targets: String = regions.map(target).collect();
        let config = format!(
            "global: {{scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 500ms}}\n\
             rule_files: [rules.yaml]\nscrape_configs:\n- job_name: roadstead\n  static_configs:\n{targets}"
        );
        let config_file = dir.join("prometheus.yaml");
        std::fs::write(&config_file, config).unwrap();
        let address = free_port(Ipv4Addr::LOCALHOST);
        let log = std::fs::File::create(dir.join("log")).unwrap();
        let child = Command::new("prometheus")
            .arg(format!("--config.file={}", config_file.display()))
            .arg(format!(
                "--storage.tsdb.path={}",
                dir.join("data").display()
            ))
            .arg(format!("--web.listen-address={address}"))
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("prometheus is installed by .ci/install");
        Prometheus {
            child,
            url: format!("http://{address}/api/v1"),
        }
    }

    /// Sends a GET request to the Prometheus API. Returns `None` if it fails.
    async fn get(&self, path: &str) -> Option<Value> {
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let response = client
            .get(format!("{}/{path}", self.url))
            .send()
            .await
            .ok()?;
        response.json().await.ok()
    }

    /// Returns the names of the firing alerts.
    async fn firing(&self) -> Option<BTreeSet<String>> {
        let response = self.get("alerts").await?;
        let alerts = response["data"]["alerts"].as_array()?.iter();
        let firing = alerts.filter(|alert| alert["state"] == "firing");
        let name = |alert: &Value| alert["labels"]["alertname"].as_str().unwrap().to_owned();
        Some(firing.map(name).collect())
    }

    /// Returns the names of the alerts with this severity that have fired since the first scrape.
    async fn fired(&self, severity: &str) -> BTreeSet<String> {
        let alerts = format!("ALERTS{{alertstate='firing',severity='{severity}'}}");
        // Prometheus takes seconds to start scraping, which the accelerated rules would report.
        let alerts =
            format!("({alerts} and on () last_over_time(roadstead_writable[1h] offset 2s))");
        let response = self
            .get(&format!(
                "query?query=max_over_time({alerts}[1h:500ms]) or {alerts}"
            ))
            .await;
        let name = |it: &Value| it["metric"]["alertname"].as_str().unwrap().to_owned();
        response.unwrap()["data"]["result"]
            .as_array()
            .unwrap()
            .iter()
            .map(name)
            .collect()
    }

    async fn wait_until_firing(&self, wanted: &[&str]) {
        let what = format!("{wanted:?} fire");
        eventually(&what, TIMEOUT, || async {
            let firing = self.firing().await?;
            wanted
                .iter()
                .all(|name| firing.contains(*name))
                .then_some(())
        })
        .await;
    }

    /// Waits until the only firing alerts are those that the free space of this machine justifies.
    async fn wait_until_cleared(&self) {
        eventually("all alerts are cleared", TIMEOUT, || async {
            (self.firing().await? == host_disk_alerts()).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn alerts_fire_during_outage_and_clear_on_recovery() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_healthy(TIMEOUT).await;
    let prometheus = Prometheus::start(&cluster, "");
    eventually("all nodes are scraped", TIMEOUT, || async {
        let response = prometheus
            .get("query?query=sum(roadstead_writable)")
            .await?;
        (response["data"]["result"][0]["value"][1] == "3").then_some(())
    })
    .await;
    let rules = prometheus.get("rules").await.unwrap();
    let count = rules["data"]["groups"][0]["rules"]
        .as_array()
        .unwrap()
        .len();
    assert_eq!(
        count,
        read_repo_file("helm/roadstead/files/alerts.yaml")
            .matches(" expr: ")
            .count()
    );
    prometheus.wait_until_cleared().await;

    cluster.kill(2);
    prometheus.wait_until_firing(&["RoadsteadRegionDown"]).await;
    let firing = prometheus.firing().await.unwrap();
    assert!(
        !firing.contains("RoadsteadNoPushes"),
        "pushes are still possible: {firing:?}"
    );
    cluster.run(2);
    prometheus.wait_until_cleared().await;

    cluster.kill(1);
    cluster.kill(2);
    prometheus
        .wait_until_firing(&["RoadsteadRegionDown", "RoadsteadNoPushes"])
        .await;
    assert_eq!(
        prometheus.fired("critical").await,
        ["RoadsteadNoPushes".to_owned()].into()
    );
    cluster.kill(0);
    prometheus.wait_until_firing(&["RoadsteadDown"]).await;
    assert!(prometheus.fired("critical").await.contains("RoadsteadDown"));
    (0..3).for_each(|i| cluster.run(i));
    prometheus.wait_until_cleared().await;
}

/// In r1, one job fails and another stalls for 21 minutes, until a failover. A job in r2 fails only
/// briefly.
const JOB_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'roadstead_condition{region="r1",code="job_failing",severity="warning"}', values: 1x20 0x10}
  - {series: 'roadstead_condition{region="r2",code="job_failing",severity="warning"}', values: 0x9 1x10 0x10}
  - {series: 'roadstead_condition{region="r1",code="job_stalled",severity="warning"}', values: 1x20 0x10}
  - {series: 'roadstead_loop_panicked{region="r2",name="repair",state="restarted"}', values: _x19 1x1 stale}
  promql_expr_test:
  - {expr: 'ALERTS{alertstate="firing"}', eval_time: 14m, exp_samples: []}
  - expr: ALERTS{alertstate="firing"}
    eval_time: 20m
    exp_samples:
    - {labels: 'ALERTS{alertname="RoadsteadJobFailing",code="job_failing",alertstate="firing",severity="warning",region="r1"}', value: 1}
    - {labels: 'ALERTS{alertname="RoadsteadJobStalled",code="job_stalled",alertstate="firing",severity="warning",region="r1"}', value: 1}
    - {labels: 'ALERTS{alertname="RoadsteadLoopPanicked",code="loop_panicked",alertstate="firing",severity="warning",region="r2",name="repair",state="restarted"}', value: 1}
  - {expr: ALERTS, eval_time: 22m, exp_samples: []}
"#;

#[test]
fn job_alerts_fire_for_lasting_problems_and_clear_after_a_failover() {
    check_rules(JOB_RULE_TEST);
}

fn check_rules(test: &str) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("rules.yaml"), rule_file()).unwrap();
    // Without any running node, `RoadsteadDown` would fire.
    let with_node =
        "  input_series:\n  - {series: 'roadstead_writable{c=\"other\"}', values: 1x5000}\n";
    let test = test.replace("  input_series:\n", with_node);
    std::fs::write(dir.path().join("test.yaml"), test).unwrap();
    let output = Command::new("promtool")
        .args(["test", "rules", "test.yaml"])
        .current_dir(dir.path())
        .output()
        .expect("promtool is installed with Prometheus by .ci/install");
    assert!(output.status.success(), "{}", output_text(&output));
}

/// Each warning that waits ten minutes or more, with the conditions that raise it.
const SLOW_WARNINGS: [(&str, &[&str]); 14] = [
    ("QuotaNearlyFull", &["quota_nearly_full"]),
    ("BadCopiesStay", &["replicas_corrupt"]),
    ("StoreDeletesFailing", &["bucket_deletes_failing"]),
    ("CopiesShort", &["under_replicated"]),
    ("DiskFull", &["disk_low", "disk_nearly_full"]),
    ("MetadataDiskFull", &["metadata_volume_low"]),
    ("JobFailing", &["job_failing"]),
    ("JobStalled", &["job_stalled"]),
    ("TransferFailing", &["replication_rule_failing"]),
    ("PullSecretFailing", &["pull_secret_failing"]),
    ("RunningImagesNotCached", &["running_images_not_cached"]),
    ("PrefixFrozen", &["frozen"]),
    ("ClusterWithoutFallback", &["consumer_without_fallback"]),
    ("BackupOld", &["backup_old"]),
];

/// Region r4 is behind for 40 minutes, and r5 for only ten.
const BEHIND_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'roadstead_condition{instance="r4",code="region_behind",severity="warning"}', values: 1x40 0x10}
  - {series: 'roadstead_condition{instance="r5",code="region_behind",severity="warning"}', values: 1x10 0x40}
  promql_expr_test:
  - expr: max_over_time(ALERTS{alertstate="firing"}[45m])
    eval_time: 45m
    exp_samples:
    - {labels: '{alertname="RoadsteadRegionBehind",alertstate="firing",severity="warning",instance="r4",code="region_behind"}', value: 1}
  - {expr: ALERTS, eval_time: 45m, exp_samples: []}
"#;

#[test]
fn a_region_that_stays_behind_raises_one_warning() {
    check_rules(BEHIND_RULE_TEST);
}

#[test]
fn slow_warnings_fire_for_a_lasting_condition_and_end_with_it() {
    let mut tests = String::new();
    for (alert, codes) in SLOW_WARNINGS {
        for code in codes {
            let firing =
                format!("count(ALERTS{{alertstate=\"firing\",alertname=\"Roadstead{alert}\"}})");
            tests += &format!(
                "- interval: 1m\n  input_series:\n\
                 \x20 - {{series: 'roadstead_condition{{code=\"{code}\",severity=\"warning\"}}', values: 1x5 0x5 1x70 0x5}}\n\
                 \x20 promql_expr_test:\n\
                 \x20 - {{expr: '{firing}', eval_time: 20m, exp_samples: []}}\n\
                 \x20 - {{expr: '{firing}', eval_time: 80m, exp_samples: [{{labels: '{{}}', value: 1}}]}}\n\
                 \x20 - {{expr: ALERTS, eval_time: 85m, exp_samples: []}}\n"
            );
        }
    }
    check_rules(&format!("rule_files: [rules.yaml]\ntests:\n{tests}"));
}

/// A drill causes one burst of stale reads. The other node keeps serving them.
const STALE_READS_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
evaluation_interval: 15s
tests:
- interval: 15s
  input_series:
  - {series: 'roadstead_marked_reads_total{instance="drill"}', values: 0x8 0+9x6 54x60}
  - {series: 'roadstead_marked_reads_total{instance="stale"}', values: 0+1x75}
  promql_expr_test:
  - expr: max_over_time(ALERTS{alertstate="firing"}[15m])
    eval_time: 15m
    exp_samples:
    - {labels: '{alertname="RoadsteadReadsAreOld",alertstate="firing",severity="warning",instance="stale"}', value: 1}
"#;

#[test]
fn one_burst_of_stale_reads_raises_no_alert() {
    check_rules(STALE_READS_RULE_TEST);
}

/// The faults in r1 last for 20 minutes. Those in r2 end before they need attention.
const PARTIAL_FAILURE_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'roadstead_volume_stalled{region="r1",volume="blobs"}', values: 1x20 0x5}
  - {series: 'roadstead_volume_stalled{region="r1",volume="metadata"}', values: 0x26}
  - {series: 'roadstead_volume_stalled{region="r2",volume="blobs"}', values: 0x9 1 0x15}
  - {series: 'roadstead_region_relayed{region="r1",to="r3"}', values: 1x20 0x5}
  - {series: 'roadstead_region_relayed{region="r2",to="r3"}', values: 0x7 1x2 0x15}
  - {series: 'roadstead_staleness_seconds{region="r1"}', values: 20+60x20 0x5}
  - {series: 'roadstead_staleness_seconds{region="r2"}', values: 4x26}
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 10m
    exp_samples:
    - {labels: 'ALERTS{alertname="RoadsteadVolumeStalled",code="volume_stalled",alertstate="firing",severity="critical",region="r1",volume="blobs"}', value: 1}
    - {labels: 'ALERTS{alertname="RoadsteadLinkBroken",code="link_broken",alertstate="firing",severity="warning",region="r1",to="r3"}', value: 1}
    - {labels: 'ALERTS{alertname="RoadsteadRegionStale",code="stale",alertstate="firing",severity="warning",region="r1"}', value: 1}
  - {expr: ALERTS, eval_time: 22m, exp_samples: []}
"#;

#[test]
fn partial_failure_alerts_fire_for_lasting_faults_and_clear_on_recovery() {
    check_rules(PARTIAL_FAILURE_RULE_TEST);
}

/// The certificate in r1 enters its last week after 10 minutes, and is renewed after 40. The one in
/// r2 has expired, and the one in r3 is valid for 90 days.
const REGISTRY_CERTIFICATE_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'roadstead_registry_certificate_expires_timestamp_seconds{region="r1"}', values: 605400x40 7776000x5}
  - {series: 'roadstead_registry_certificate_expires_timestamp_seconds{region="r2"}', values: 1x40 7776000x5}
  - {series: 'roadstead_registry_certificate_expires_timestamp_seconds{region="r3"}', values: 7776000x46}
  promql_expr_test:
  - {expr: 'ALERTS{region="r1"}', eval_time: 9m, exp_samples: []}
  - expr: ALERTS
    eval_time: 30m
    exp_samples:
    - {labels: 'ALERTS{alertname="RoadsteadRegistryCertificateExpiring",alertstate="firing",severity="critical",region="r1"}', value: 1}
    - {labels: 'ALERTS{alertname="RoadsteadRegistryCertificateExpiring",alertstate="firing",severity="critical",region="r2"}', value: 1}
  - {expr: ALERTS, eval_time: 42m, exp_samples: []}
"#;

#[test]
fn the_registry_certificate_alert_fires_a_week_before_expiry_and_clears_on_renewal() {
    check_rules(REGISTRY_CERTIFICATE_RULE_TEST);
}

/// The drill of r2 is overdue for 30 minutes. The other cluster has no schedule.
const DRILL_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'roadstead_drill_overdue{instance="a",to="r1"}', values: 0x40}
  - {series: 'roadstead_drill_overdue{instance="a",to="r2"}', values: 0x2 1x30 0x6}
  - {series: 'roadstead_condition{instance="a",code="drill_overdue",severity="warning"}', values: 0x2 1x30 0x6}
  - {series: 'roadstead_drill_overdue{instance="unscheduled",to="r1"}', values: 0x40}
  - {series: 'roadstead_drill_last_passed_timestamp_seconds{instance="unscheduled"}', values: 0x40}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 2m, exp_samples: []}
  - expr: ALERTS{alertstate="firing"}
    eval_time: 30m
    exp_samples:
    - {labels: 'ALERTS{alertname="RoadsteadDrillOverdue",code="drill_overdue",alertstate="firing",severity="warning",instance="a",to="r2"}', value: 1}
  - {expr: ALERTS, eval_time: 37m, exp_samples: []}
"#;

#[test]
fn an_overdue_drill_raises_an_alert_that_names_its_region() {
    check_rules(DRILL_RULE_TEST);
}

const IN_USE_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: roadstead_in_use_reports_denied, values: 0x2 1x10 0x5}
  - {series: roadstead_in_use_reports_overdue, values: 0x2 1x10 0x5}
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 10m
    exp_samples:
    - {labels: 'ALERTS{alertname="RoadsteadInUseReportDenied",code="reports_denied",alertstate="firing",severity="warning"}', value: 1}
    - {labels: 'ALERTS{alertname="RoadsteadInUseReportOverdue",code="reports_overdue",alertstate="firing",severity="warning"}', value: 1}
  - {expr: ALERTS, eval_time: 15m, exp_samples: []}
"#;

#[test]
fn an_overdue_or_denied_report_raises_an_alert() {
    check_rules(IN_USE_RULE_TEST);
}

/// For an hour, `burst` fails 50 requests at once, `refused` only refuses, and `slow` fails one push in 100.
const BUDGET_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'roadstead_http_requests_total{instance="burst",route="get-blob",status="503"}', values: 0x5 50x55}
  - {series: 'roadstead_http_requests_total{instance="refused",route="token",status="401"}', values: 0+90x60}
  - {series: 'roadstead_http_requests_total{instance="slow",route="put-manifest",status="507"}', values: 0+1x60}
  - {series: 'roadstead_http_requests_total{instance="slow",route="put-manifest",status="201"}', values: 0+99x60}
  - {series: 'roadstead_http_requests_total{instance="drill",route="put-manifest",status="503"}', values: 0+9x20 180x40}
  - {series: 'roadstead_drill_active{instance="drill"}', values: 1x20 0x40}
  promql_expr_test:
  - expr: max_over_time(ALERTS{alertstate="firing"}[1h])
    eval_time: 59m
    exp_samples:
    - {labels: '{alertname="RoadsteadErrorBudgetAtRisk",alertstate="firing",severity="warning",instance="slow",requests="pushes"}', value: 1}
"#;

#[test]
fn only_lasting_unplanned_failures_use_up_the_error_budget() {
    check_rules(BUDGET_RULE_TEST);
}
