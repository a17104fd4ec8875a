//! Network rules behind HAProxy, with clients at different addresses that forge headers.

use std::net::IpAddr;
use std::time::Duration;

use reqwest::Method;
use reqwest::header::HeaderMap;
use serde_json::json;

use crate::harness::admin::{
    call, expect_ok, fetch_bearer_token, push_small_image, put_policy, status_with_bearer,
};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;
use crate::proxies::balancers::{Balancer, TRUSTED};

const INSIDE: &str = "127.0.1.7";
const OUTSIDE: &str = "127.0.2.7";
const PROXY: &str = "127.0.0.1";
const RULE: &str = "127.0.1.0/24,2001:db8::/32";

/// Returns a client at `address` that claims to forward for `claimed`, unless that is empty.
fn client(server: &str, address: &str, claimed: &str) -> Client {
    let mut headers = HeaderMap::new();
    if !claimed.is_empty() {
        headers.insert("x-forwarded-for", claimed.parse().unwrap());
        headers.insert("x-real-ip", claimed.parse().unwrap());
        headers.insert("forwarded", format!("for=\"{claimed}\"").parse().unwrap());
    }
    let http = reqwest::Client::builder()
        .no_proxy()
        .default_headers(headers);
    let http = http.local_address(address.parse::<IpAddr>().unwrap());
    Client::with_http_client(format!("http://{server}"), http.build().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn network_rules_use_the_address_that_haproxy_saw() {
    let cluster = Cluster::start_with_accounts(3, &TRUSTED).await;
    let (admin, balancer) = (cluster.client(0), Balancer::haproxy(&cluster).await);
    let (haproxy, direct) = (balancer.address.to_string(), cluster.registry(0));
    let (private, cached) = (
        push_small_image(&cluster, "acme/app").await,
        push_small_image(&cluster, "cache/app").await,
    );
    put_policy(&admin, "cache", json!({"anonymous-from": RULE})).await;
    let robot = json!({"kind": "token", "grants": [{"grant": "acme/*:pull"}], "from": [RULE]});
    let robot = expect_ok(call(&admin, Method::PUT, "/api/v1/accounts/robot", &robot).await);
    let secret = robot["secret"].as_str().unwrap();
    cluster.wait_healthy(Duration::from_secs(60)).await;
    let inside = client(&haproxy, INSIDE, "");
    let token = fetch_bearer_token(
        &inside.logged_in("robot", secret),
        "repository:acme/app:pull",
    )
    .await;
    let anonymous_token = fetch_bearer_token(&inside, "repository:cache/app:pull").await;

    let check = async |server: &str, address: &str, claimed: &str, is_allowed: bool| {
        let (client, case) = (
            client(server, address, claimed),
            format!("{address} as {claimed:?} at {server}"),
        );
        let pulled = client
            .logged_in("robot", secret)
            .pull("acme/app", "v1", &private)
            .await;
        assert_eq!(pulled.is_ok(), is_allowed, "{case}: {pulled:?}");
        let pulled = client.pull("cache/app", "v1", &cached).await;
        assert_eq!(pulled.is_ok(), is_allowed, "{case}: {pulled:?}");
        for (repository, image, token) in [
            ("acme", &private, &token),
            ("cache", &cached, &anonymous_token),
        ] {
            for path in [
                "manifests/v1".to_owned(),
                format!("blobs/{}", image.blobs[0].0),
            ] {
                let status = status_with_bearer(
                    &client,
                    Method::GET,
                    &format!("/v2/{repository}/app/{path}"),
                    token,
                )
                .await;
                assert_eq!(
                    status,
                    if is_allowed { 200 } else { 401 },
                    "{case}: {repository} {path}"
                );
            }
        }
        assert_eq!(
            client.manifest("acme/app", "v1").await.unwrap().status(),
            401
        );
        let upload = client.request(Method::POST, "/v2/cache/app/blobs/uploads/");
        assert_eq!(upload.send().await.unwrap().status(), 401);
    };
    check(&haproxy, INSIDE, "", true).await;
    check(&haproxy, INSIDE, OUTSIDE, true).await;
    check(&haproxy, OUTSIDE, "", false).await;
    check(&haproxy, OUTSIDE, INSIDE, false).await;
    check(&haproxy, OUTSIDE, &format!("{INSIDE}, {PROXY}"), false).await;
    check(&direct, OUTSIDE, INSIDE, false).await;
    check(&direct, PROXY, "2001:db8::7", true).await;
    check(&direct, PROXY, "2001:db9::7", false).await;
    eventually(
        "the audit log has the refusal",
        Duration::from_secs(60),
        || async {
            let entries = admin.json("/api/v1/audit").await?.to_string();
            (entries.contains("network-check") && entries.contains(OUTSIDE)).then_some(())
        },
    )
    .await;

    // A rule that contains the proxy does not admit the requests that it forwards without an address.
    for (path, body) in [
        ("accounts/robot/networks", json!({"from": ["127.0.0.0/23"]})),
        ("policies/cache", json!({"anonymous-from": "127.0.0.0/23"})),
    ] {
        let changed = expect_ok(call(&admin, Method::PUT, &format!("/api/v1/{path}"), &body).await);
        assert!(
            changed.to_string().contains("contains trusted proxies"),
            "{changed}"
        );
    }
    check(&direct, PROXY, INSIDE, true).await;
    check(&direct, PROXY, "", false).await;
    check(&direct, PROXY, "unknown", false).await;
}
