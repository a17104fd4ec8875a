//! Which expiries the status announces, and which ones the audit log names.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use crate::harness::admin::{call, expect_ok, token};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn grants_and_old_secrets_in_use_are_announced_to_administrators() {
    const TIMEOUT: Duration = Duration::from_secs(60);
    const WEEK: u64 = 7 * 86_400;
    let mut cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let robot = admin.logged_in("ci", &token(&admin, "ci", &["covered/*:pull"]).await);
    let grant = async |name: &str, seconds: u64| {
        let body = json!({"grant": format!("{name}:pull"), "expires_in_seconds": seconds});
        expect_ok(call(&admin, Method::PUT, "/api/v1/accounts/ci/grants", &body).await);
    };
    grant("needed", WEEK).await;
    grant("covered/app", WEEK).await;
    expect_ok(
        call(
            &admin,
            Method::POST,
            "/api/v1/accounts/ci/rotate",
            &json!({"keep_old_seconds": WEEK}),
        )
        .await,
    );
    for ahead in [0, WEEK - 3600] {
        cluster.stop(0);
        cluster.set_env("ROADSTEAD_TEST__CLOCK_AHEAD", &ahead.to_string());
        cluster.run(0);
        cluster.wait_ready(TIMEOUT).await;
        eventually("the node has seen the dates", TIMEOUT, || async {
            (cluster
                .metric(0, "roadstead_serving{requests=\"pulls\"}")
                .await
                == 1.0)
                .then_some(())
        })
        .await;
        assert_eq!(cluster.status(0).await.unwrap()["expiries"], json!([]));
    }
    grant("brief", 3600).await;
    assert_eq!(
        robot.json("/api/v1/status").await.unwrap()["expiries"],
        json!([])
    );
    let status = cluster.status(0).await.unwrap();
    let subjects = Vec::from_iter(
        status["expiries"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| &it["subject"]),
    );
    assert_eq!(
        subjects,
        ["the grant for needed of account ci", "the old secret of ci"]
    );
    assert_eq!(status["healthy"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_audit_log_names_an_expiry_as_the_cause_of_a_refusal() {
    const TIMEOUT: Duration = Duration::from_secs(60);
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let body =
        json!({"kind": "token", "grants": [{"grant": "team/*:pull"}], "expires_in_seconds": 1});
    let created = expect_ok(call(&admin, Method::PUT, "/api/v1/accounts/brief", &body).await);
    let robot = admin.logged_in("brief", created["secret"].as_str().unwrap());
    let message = eventually("the account has expired", TIMEOUT, || async {
        let response = robot.get("/v2/").await.ok()?;
        if response.status() != 401 {
            return None;
        }
        response.text().await.ok()
    })
    .await;
    assert!(
        message.contains("incorrect username or password"),
        "{message}"
    );
    let detail = eventually("the audit log has the refusal", TIMEOUT, || async {
        let log = admin.json("/api/v1/audit").await?;
        let mut events = log["events"].as_array()?.iter();
        let refusal =
            events.find(|event| event["who"] == "brief" && event["outcome"] == "denied")?;
        Some(refusal["detail"].clone())
    })
    .await;
    assert_eq!(detail, "the account has expired");
}
