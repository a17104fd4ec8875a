//! Clock skew: tokens issued by one region must be valid in the others, as behind a load balancer.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use crate::harness::admin::{fetch_bearer_token, push_small_image, status_with_bearer};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn clock_skew_is_reported_and_does_not_affect_tokens() {
    let mut cluster = Cluster::start_with_accounts(3, &[]).await;
    push_small_image(&cluster, "acme/app").await;
    cluster.stop(2);
    cluster.set_env("ROADSTEAD_TEST__CLOCK_AHEAD", "3600");
    cluster.set_env("ROADSTEAD_TEST__TICK", "invalid");
    cluster.run(2);
    cluster.wait_ready(TIMEOUT).await;
    // Regions compare clocks once per second.
    for i in 0..3 {
        let warning =
            "the clock of region r3 is 3600 s ahead; check its time synchronization (NTP)";
        eventually("the clock is noticed", TIMEOUT, || async {
            let status = cluster.client(i).json("/api/v1/status").await?;
            let warnings = status["warnings"].as_array()?.clone();
            warnings.contains(&json!(warning)).then_some(())
        })
        .await;
    }
    // Only r3 obeys a test override. The bucket lease that the harness sets needs a bucket.
    eventually("r1 reports the override of r3", TIMEOUT, || async {
        let status = cluster.client(0).json("/api/v1/status").await?;
        let warnings = status["warnings"].as_array()?.iter();
        let mut warnings = warnings.filter_map(|warning| {
            warning
                .as_str()
                .filter(|text| text.contains("ROADSTEAD_TEST__"))
        });
        let warning = warnings.next()?;
        assert!(warning.starts_with("region r3 "), "{status}");
        assert!(
            warning.contains(": ROADSTEAD_TEST__CLOCK_AHEAD;"),
            "{status}"
        );
        assert_eq!(warnings.next(), None);
        (status["healthy"] == true).then_some(())
    })
    .await;
    let log = std::fs::read_to_string(cluster.log_file(2)).unwrap();
    for parts in [
        [
            "WARN",
            "obeys test overrides",
            "ROADSTEAD_TEST__CLOCK_AHEAD",
        ],
        ["WARN", "ignoring a test override", "ROADSTEAD_TEST__TICK"],
    ] {
        let is_match = |line: &str| parts.iter().all(|part| line.contains(part));
        assert!(log.lines().any(is_match), "{parts:?} is missing in:\n{log}");
    }
    for from in 0..3 {
        let token = fetch_bearer_token(&cluster.client(from), "repository:acme/app:pull").await;
        for to in 0..3 {
            let path = "/v2/acme/app/manifests/v1";
            let status = status_with_bearer(&cluster.client(to), Method::GET, path, &token).await;
            assert_eq!(status, 200, "a token of r{} at r{}", from + 1, to + 1);
        }
    }
    // The skewed clock must not shift the expiry of an account created in that region.
    let new =
        json!({"kind": "token", "grants": [{"grant": "acme/*:pull"}], "expires_in_seconds": 60});
    let created = crate::access::call(
        &cluster.client(2),
        Method::PUT,
        "/api/v1/accounts/short",
        &new,
    )
    .await;
    let secret = crate::access::expect_ok(created)["secret"]
        .as_str()
        .unwrap()
        .to_owned();
    let short = cluster.client(0).logged_in("short", &secret);
    assert_eq!(
        short.get("/v2/acme/app/tags/list").await.unwrap().status(),
        200
    );
    let accounts = cluster
        .client(0)
        .json("/api/v1/accounts/short")
        .await
        .unwrap();
    let expires_at_ms = accounts["expires_at_ms"].as_u64().unwrap();
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now_ms = now.unwrap().as_millis() as u64;
    assert!(expires_at_ms < now_ms + 65_000, "{expires_at_ms} {now_ms}");
}
