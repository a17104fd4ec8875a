//! Which expiries the status announces.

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
