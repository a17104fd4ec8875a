//! Harmless events do not page, one cause pages once, and every condition reaches an alert.

use std::collections::BTreeSet;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use super::{FAST_STATUS, Prometheus, TIMEOUT, check_rules};
use crate::harness::admin::{call, put_policy, put_user, token};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn people_strangers_a_freeze_and_a_regional_restart_do_not_page() {
    let mut cluster = Cluster::start_with_accounts(3, &[FAST_STATUS]).await;
    let all = Prometheus::start(&cluster, "");
    // A minute takes ten seconds for these two, so that the restart cannot outlast the warning, and
    // the start of a node on a busy machine does not count as minutes without pushes.
    let regional = Prometheus::scraping(&cluster, 2..3, "0");
    let slow = Prometheus::start(&cluster, "0");
    let admin = cluster.client(0);
    put_user(&admin, "ann", "her first password", &["team:pull"]).await;
    let (ann, secret) = (
        admin.logged_in("ann", "her first password"),
        token(&admin, "ci", &["team:pull"]).await,
    );
    let (robot, stranger) = (
        admin.logged_in("ci", &secret),
        admin.logged_in("ci", "rst_guess"),
    );
    assert_eq!(ann.get("/token").await.unwrap().status(), 200);
    call(&admin, Method::DELETE, "/api/v1/accounts/ann", &Value::Null).await;
    put_user(&admin, "ann", "her second password", &["team:pull"]).await;
    put_policy(&admin, "*", json!({"frozen": "true"})).await;
    // The freeze's alert waits longer than a robot must keep failing.
    eventually("the freeze is reported", TIMEOUT, || async {
        assert_eq!(ann.get("/token").await.unwrap().status(), 401);
        assert_eq!(stranger.get("/token").await.unwrap().status(), 401);
        assert_eq!(robot.get("/token").await.unwrap().status(), 200);
        all.firing()
            .await?
            .contains("RoadsteadPrefixFrozen")
            .then_some(())
    })
    .await;
    let status = cluster.status(0).await.unwrap();
    assert!(
        status["warnings"]
            .to_string()
            .contains("credentials of ann"),
        "{status}"
    );
    assert!(status["pushes"] == "no" && status["healthy"] == true && status["writable"] == true);
    assert_eq!(cluster.metric(0, "roadstead_writable").await, 1.0);
    let assert_quiet = async |prometheus: Prometheus| {
        assert_eq!(prometheus.fired("critical").await, BTreeSet::new());
        let warnings = prometheus.fired("warning").await;
        assert!(!warnings.contains("RoadsteadCredentialsRejected"));
    };
    assert_quiet(all).await;

    cluster.stop(2);
    regional.wait_until_firing(&["RoadsteadDown"]).await;
    cluster.run(2);
    cluster.wait_healthy(Duration::from_secs(60)).await;
    assert_quiet(regional).await;
    assert_quiet(slow).await;
}

/// `fetch` fails one background fetch, `rule` fails only the requests of a replication rule, and
/// `new` is a Pod that fails four requests in its first minutes.
const BACKGROUND_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'roadstead_blob_fetches_total{instance="fetch",result="failed"}', values: 0x5 1x25}
  - {series: 'roadstead_http_requests_total{instance="fetch",route="get-blob",status="503"}', values: 0x30}
  - {series: 'roadstead_http_requests_total{instance="rule",route="put-manifest",status="503"}', values: 0+60x30}
  - {series: 'roadstead_background_failures_total{instance="rule",route="put-manifest"}', values: 0+60x30}
  - {series: 'roadstead_http_requests_total{instance="new",route="get-blob",status="503"}', values: 0 1 1 2 2 3 3 4 4x22}
  - {series: 'roadstead_http_requests_total{instance="clients",route="put-manifest",status="503"}', values: 0+60x30}
  - {series: 'roadstead_background_failures_total{instance="clients",route="put-manifest"}', values: 0+30x30}
  promql_expr_test:
  - expr: max_over_time(ALERTS{alertstate="firing"}[30m])
    eval_time: 29m
    exp_samples:
    - {labels: '{alertname="RoadsteadErrorBudgetBurning",alertstate="firing",severity="critical",instance="clients",requests="pushes"}', value: 1}
"#;

#[test]
fn background_work_and_a_few_failures_of_a_new_pod_do_not_page() {
    check_rules(BACKGROUND_RULE_TEST);
}

/// Returns the series of a node that refuses all pushes, and that share of the `pulls`, because of
/// `cause`. `own` is the metric of that cause, if it has one.
fn refusing(cause: &str, pulls: &str, own: Option<&str>) -> String {
    let series = [
        ("roadstead_writable{".to_owned(), "0x30".to_owned()),
        (
            "roadstead_serving{requests=\"pushes\",".to_owned(),
            "0x30".to_owned(),
        ),
        (
            "roadstead_serving{requests=\"pulls\",".to_owned(),
            format!("{pulls}x30"),
        ),
        (
            format!("roadstead_serving_problem{{cause=\"{cause}\","),
            "1x30".to_owned(),
        ),
        (
            "roadstead_http_requests_total{route=\"put-manifest\",status=\"503\",".to_owned(),
            "0+60x30".to_owned(),
        ),
    ];
    let own = own.map(|name| (name.to_owned(), "1x30".to_owned()));
    let line =
        |(name, values)| format!("  - {{series: '{name}instance=\"a\"}}', values: {values}}}\n");
    series.into_iter().chain(own).map(line).collect()
}

#[test]
fn one_cause_pages_under_one_name() {
    for (cause, pulls, own, alert) in [
        ("quorum", "1", None, "NoPushes"),
        ("quorum", "0.5", None, "NoPushes"),
        ("full_disk", "1", None, "NoPushes"),
        ("certificate", "0", None, "RequestsBlocked"),
        ("auth_max_stale", "0.5", None, "RequestsBlocked"),
        (
            "stalled_disk",
            "1",
            Some("roadstead_volume_stalled{"),
            "VolumeStalled",
        ),
        (
            "bucket",
            "1",
            Some("roadstead_store_failing{operation=\"write\","),
            "StoreFailing",
        ),
        (
            "log_entry",
            "1",
            Some("roadstead_halted_log_index{"),
            "LogHalted",
        ),
    ] {
        let series = refusing(cause, pulls, own);
        let pages = r#"count by (alertname) (max_over_time(ALERTS{alertstate="firing",severity="critical"}[30m]))"#;
        let expected = format!("[{{labels: '{{alertname=\"Roadstead{alert}\"}}', value: 1}}]");
        // The first check shows that the page is as prompt as any of these alerts.
        check_rules(&format!(
            "rule_files: [rules.yaml]\ntests:\n- interval: 1m\n  input_series:\n{series}  promql_expr_test:\n\
             \x20 - {{expr: '{pages}', eval_time: 2m, exp_samples: {expected}}}\n\
             \x20 - {{expr: '{pages}', eval_time: 29m, exp_samples: {expected}}}\n"
        ));
    }
}

/// Clients keep pushing to a drained region and to a stopping node. `quota` has used up the quota of
/// `*`. `both` also has a nearly full disk, which the quota must not excuse.
const DELIBERATE_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'roadstead_serving{instance="drained",requests="pushes"}', values: 0x30}
  - {series: 'roadstead_serving_problem{instance="drained",cause="draining"}', values: 1x30}
  - {series: 'roadstead_http_requests_total{instance="drained",route="start-upload",status="503"}', values: 0+60x30}
  - {series: 'roadstead_writable{instance="stopping"}', values: 0x30}
  - {series: 'roadstead_serving{instance="stopping",requests="pulls"}', values: 0.5x30}
  - {series: 'roadstead_serving_problem{instance="stopping",cause="stopping"}', values: 1x30}
  - {series: 'roadstead_http_requests_total{instance="stopping",route="get-blob",status="503"}', values: 0+60x30}
  - {series: 'roadstead_http_requests_total{instance="stopping",route="start-upload",status="503"}', values: 0+60x30}
  - {series: 'roadstead_serving{instance="quota",requests="pushes"}', values: 0.5x30}
  - {series: 'roadstead_serving_problem{instance="quota",cause="quota"}', values: 1x30}
  - {series: 'roadstead_serving{instance="both",requests="pushes"}', values: 0.5x30}
  - {series: 'roadstead_serving_problem{instance="both",cause="quota"}', values: 1x30}
  - {series: 'roadstead_serving_problem{instance="both",cause="full_disk"}', values: 1x30}
  promql_expr_test:
  - expr: max_over_time(ALERTS{alertstate="firing"}[30m])
    eval_time: 29m
    exp_samples:
    - {labels: '{alertname="RoadsteadRequestsBlocked",alertstate="firing",severity="critical",instance="both",requests="pushes"}', value: 1}
"#;

#[test]
fn a_drain_a_stop_and_a_quota_do_not_page() {
    check_rules(DELIBERATE_RULE_TEST);
}

/// `frozen` has an alert of its own, `inodes_low` has none, and a notice must raise none.
const CONDITION_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'roadstead_condition{instance="a",code="frozen",severity="warning"}', values: 1x30}
  - {series: 'roadstead_condition{instance="a",code="inodes_low",severity="warning"}', values: 1x30}
  - {series: 'roadstead_condition{instance="a",code="region_gone",severity="failure"}', values: 1x30}
  - {series: 'roadstead_condition{instance="a",code="region_gone",severity="warning"}', values: 1x30}
  - {series: 'roadstead_condition{instance="a",code="personal_expiry",severity="notice"}', values: 1x30}
  - {series: 'roadstead_condition{instance="a",code="node_stopping",severity="failure"}', values: 1x5 0x25}
  promql_expr_test:
  - expr: max_over_time(ALERTS{alertstate="firing"}[30m])
    eval_time: 29m
    exp_samples:
    - {labels: '{alertname="RoadsteadPrefixFrozen",alertstate="firing",severity="warning",instance="a",code="frozen"}', value: 1}
    - {labels: '{alertname="RoadsteadCondition",alertstate="firing",severity="warning",instance="a",code="inodes_low"}', value: 1}
    - {labels: '{alertname="RoadsteadCondition",alertstate="firing",severity="warning",instance="a",code="region_gone"}', value: 1}
"#;

#[test]
fn every_lasting_failure_or_warning_raises_one_alert() {
    check_rules(CONDITION_RULE_TEST);
}

/// Both nodes cannot open new connections. Only `b` also lacks the replica of a blob.
const FIREWALL_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'roadstead_condition{instance="a",code="new_connections_fail",severity="warning"}', values: 1x30}
  - {series: 'roadstead_serving{instance="a",requests="pushes"}', values: 0.5x30}
  - {series: 'roadstead_serving_problem{instance="a",cause="new_connections"}', values: 1x30}
  - {series: 'roadstead_serving{instance="b",requests="pulls"}', values: 0.5x30}
  - {series: 'roadstead_serving_problem{instance="b",cause="new_connections"}', values: 1x30}
  - {series: 'roadstead_serving_problem{instance="b",cause="replicas"}', values: 1x30}
  promql_expr_test:
  - expr: ALERTS
    eval_time: 29m
    exp_samples:
    - {labels: 'ALERTS{alertname="RoadsteadNewConnectionsFail",alertstate="firing",severity="warning",instance="a",code="new_connections_fail"}', value: 1}
    - {labels: 'ALERTS{alertname="RoadsteadRequestsBlocked",alertstate="firing",severity="critical",instance="b",requests="pulls"}', value: 1}
"#;

#[test]
fn failing_new_connections_alone_are_a_warning() {
    check_rules(FIREWALL_RULE_TEST);
}

/// Two regions cannot reach the address of `closed`, and only one that of `doubtful`. `failing`
/// answers most pushes with server errors.
const OBSERVED_RULE_TEST: &str = r#"
rule_files: [rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'roadstead_serving{instance="closed",requests="pulls"}', values: 0.5x30}
  - {series: 'roadstead_serving_problem{instance="closed",cause="address"}', values: 1x30}
  - {series: 'roadstead_serving_problem{instance="closed",cause="new_connections"}', values: 1x30}
  - {series: 'roadstead_condition{instance="doubtful",code="address_unreachable",severity="warning"}', values: 1x30}
  - {series: 'roadstead_serving{instance="failing",requests="pushes"}', values: 0.5x30}
  - {series: 'roadstead_serving_problem{instance="failing",cause="server_errors"}', values: 1x30}
  - {series: 'roadstead_http_requests_total{instance="failing",route="put-manifest",status="500"}', values: 0+60x30}
  promql_expr_test:
  - expr: max_over_time(ALERTS{alertstate="firing"}[30m])
    eval_time: 29m
    exp_samples:
    - {labels: '{alertname="RoadsteadRequestsBlocked",alertstate="firing",severity="critical",instance="closed",requests="pulls"}', value: 1}
    - {labels: '{alertname="RoadsteadCondition",alertstate="firing",severity="warning",instance="doubtful",code="address_unreachable"}', value: 1}
    - {labels: '{alertname="RoadsteadRequestsBlocked",alertstate="firing",severity="critical",instance="failing",requests="pushes"}', value: 1}
"#;

#[test]
fn a_confirmed_address_failure_and_unexplained_errors_page_once() {
    check_rules(OBSERVED_RULE_TEST);
}
