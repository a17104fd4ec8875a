//! Identity providers on data from cluster version 12.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok};
use crate::harness::provider::{CLIENT_ID, Provider};
use crate::harness::released::{fixtures_dir, unpacked_cluster};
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
    expect_ok(call(&admin, Method::PUT, &link, &json!({"provider": "retired"})).await);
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
