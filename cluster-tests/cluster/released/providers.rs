//! Identity providers and network rules on data from cluster version 12.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_policy};
use crate::harness::browser::Browser;
use crate::harness::provider::{CLIENT_ID, Provider, SECRET};
use crate::harness::released::{fixtures_dir, unpacked_cluster};
use crate::harness::sign_in::add_provider;
use crate::harness::wait::eventually;

const PROVIDER: &str = "/api/v1/providers/retired";
const ACCOUNT: &str = "/api/v1/accounts/former";

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_account_is_not_revived_after_the_migration() {
    let mut cluster = unpacked_cluster(&fixtures_dir().join("4d9796c/data.tar.gz"), 1).await;
    cluster.run_all().await;
    let (admin, provider) = (cluster.client(0), Provider::start().await);
    let settings = json!({"issuer": provider.url, "client_id": CLIENT_ID});
    expect_ok(call(&admin, Method::PUT, PROVIDER, &settings).await);
    let user = json!({"kind": "user", "password": "a local password", "expires_in_seconds": 1});
    expect_ok(call(&admin, Method::PUT, ACCOUNT, &user).await);
    let link = format!("{ACCOUNT}/provider");
    let subject = json!({"provider": "retired", "subject": "1"});
    expect_ok(call(&admin, Method::PUT, &link, &subject).await);
    let expiry = async || {
        let account = expect_ok(call(&admin, Method::GET, ACCOUNT, &Value::Null).await);
        account["expires_at_ms"].as_u64()
    };
    let expires_at_ms = expiry().await.unwrap();
    let expires = UNIX_EPOCH + Duration::from_millis(expires_at_ms + 100);
    eventually("the account expires", Duration::from_secs(60), || async {
        (SystemTime::now() > expires).then_some(())
    })
    .await;

    expect_ok(call(&admin, Method::DELETE, PROVIDER, &Value::Null).await);
    assert_eq!(expiry().await, Some(expires_at_ms));
}

#[tokio::test(flavor = "multi_thread")]
async fn joined_groups_and_untrusted_proxies_work_and_are_reported_until_finalized() {
    let mut cluster = unpacked_cluster(&fixtures_dir().join("4d9796c/data.tar.gz"), 1).await;
    cluster.enable_accounts();
    cluster.run_all().await;
    let (admin, provider) = (cluster.client(0), Provider::start().await);
    let settings = json!({"claims": {"groups": "Devs"}});
    add_provider(&admin, &provider.url, SECRET, settings).await;
    provider.state().user_claims = json!({"sub": "joined", "groups": "Ops, Devs"});
    assert_eq!(Browser::new().sign_in(&cluster.registry(0)).await, "/");
    // A node of the previous release would drop the field.
    let separator = json!({"groups_separator": ","});
    let (status, body) = call(&admin, Method::PUT, "/api/v1/providers/corp", &separator).await;
    assert!(
        status == 409 && body.to_string().contains("finalize"),
        "{body}"
    );

    put_policy(&admin, "inside", json!({"anonymous-from": "127.0.0.0/8"})).await;
    let request = admin
        .anonymous()
        .request(Method::GET, "/v2/inside/app/tags/list");
    let response = request.header("x-forwarded-for", "192.0.2.77").send().await;
    assert_eq!(response.unwrap().status(), 404);
    eventually("both are reported", Duration::from_secs(60), || async {
        let status = cluster.status(0).await?;
        let is_reported = |text: &str| {
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            conditions.any(|condition| {
                condition["code"] == "unsafe_until_finalized"
                    && condition.to_string().contains(text)
            })
        };
        (is_reported("--groups-separator") && is_reported("trusted_proxies")).then_some(())
    })
    .await;
}
