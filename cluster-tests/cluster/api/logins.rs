//! Logging in: the token endpoint, and the challenge that leads to it.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{fetch_bearer_token, set_visibility};
use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;

async fn registry() -> (Cluster, Client) {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let image = Image::small("logins");
    assert_eq!(admin.push("a/b", "v1", &image).await.unwrap(), 201);
    (cluster, admin)
}

#[tokio::test(flavor = "multi_thread")]
async fn ext_token_grants_permitted_scopes() {
    let (_cluster, admin) = registry().await;
    let request_token = |client: &Client, query: &str| {
        let request = client.request(Method::GET, &format!("/token?service=x&{query}"));
        async { request.send().await.unwrap() }
    };
    let response = request_token(&admin, "scope=repository:a/b:pull,push").await;
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["cache-control"], "no-store");
    let received: Value = response.json().await.unwrap();
    assert_eq!(received["token"], received["access_token"]);
    assert_eq!(received["expires_in"], 300);
    assert_eq!(received["scope"], "repository:a/b:pull,push");
    assert!(received["issued_at"].as_str().unwrap().ends_with('Z'));
    assert!(received["refresh_token"].is_null());
    let anonymous = request_token(&admin.anonymous(), "scope=repository:a/b:pull").await;
    let received: Value = anonymous.json().await.unwrap();
    assert_eq!(received["scope"], "", "a reduced scope is not an error");
    let both = request_token(
        &admin,
        "scope=repository:a/b:pull&scope=repository:c:delete",
    )
    .await;
    let received: Value = both.json().await.unwrap();
    assert_eq!(received["scope"], "repository:a/b:pull repository:c:delete");
}

#[tokio::test(flavor = "multi_thread")]
async fn code_unauthorized_includes_challenge() {
    let (_cluster, admin) = registry().await;
    let anonymous = admin.anonymous();
    let challenge = |path: &'static str, method: Method| {
        let request = anonymous.request(method, path);
        async {
            let response = request.send().await.unwrap();
            assert_eq!(response.status(), 401);
            let challenge = response.headers()["www-authenticate"]
                .to_str()
                .unwrap()
                .to_owned();
            let body: Value = response.json().await.unwrap();
            assert_eq!(body["errors"][0]["code"], "UNAUTHORIZED");
            challenge
        }
    };
    assert!(!challenge("/v2/", Method::GET).await.contains("scope"));
    for (path, method, scope) in [
        ("/v2/_catalog", Method::GET, "registry:catalog:*"),
        ("/v2/a/b/manifests/v1", Method::GET, "repository:a/b:pull"),
        (
            "/v2/a/b/manifests/v1",
            Method::PUT,
            "repository:a/b:pull,push",
        ),
        (
            "/v2/a/b/manifests/v1",
            Method::DELETE,
            "repository:a/b:delete",
        ),
        (
            "/v2/no/such/tags/list",
            Method::GET,
            "repository:no/such:pull",
        ),
    ] {
        let received = challenge(path, method).await;
        assert!(
            received.contains(&format!(",scope=\"{scope}\"")),
            "{received}"
        );
    }
    let request = anonymous.request(Method::GET, "/v2/").bearer_auth("x.y.z");
    let response = request.send().await.unwrap();
    let received = response.headers()["www-authenticate"].to_str().unwrap();
    assert!(received.contains("error=\"invalid_token\""), "{received}");
    let scope = [("scope", "repository:a/b:pull")];
    let token = admin
        .request(Method::GET, "/token")
        .query(&scope)
        .send()
        .await
        .unwrap();
    let token: Value = token.json().await.unwrap();
    let push = anonymous.request(Method::POST, "/v2/a/b/blobs/uploads/");
    let response = push
        .bearer_auth(token["token"].as_str().unwrap())
        .send()
        .await
        .unwrap();
    let received = response.headers()["www-authenticate"].to_str().unwrap();
    assert!(
        received.contains("error=\"insufficient_scope\""),
        "{received}"
    );
    // Basic authentication without permission gets 403 and no challenge.
    let body = json!({"kind": "user", "password": "a-long-password"});
    let create = admin
        .request(Method::PUT, "/api/v1/accounts/ann")
        .json(&body);
    assert_eq!(create.send().await.unwrap().status(), 200);
    let ann = admin.logged_in("ann", "a-long-password");
    let response = ann.get("/v2/a/b/tags/list").await.unwrap();
    assert_eq!(response.status(), 403);
    assert!(!response.headers().contains_key("www-authenticate"));
}

#[tokio::test(flavor = "multi_thread")]
async fn narrow_token_or_wrong_password_gets_a_challenge() {
    let (_cluster, admin) = registry().await;
    let token = fetch_bearer_token(&admin, "repository:a/b:pull").await;
    for (method, path, scope) in [
        (Method::GET, "/v2/_catalog", "registry:catalog:*"),
        (
            Method::POST,
            "/v2/a/b/blobs/uploads/",
            "repository:a/b:pull,push",
        ),
    ] {
        let request = admin.anonymous().request(method, path);
        let response = request.bearer_auth(&token).send().await.unwrap();
        assert_eq!(response.status(), 401);
        let challenge = response.headers()["www-authenticate"].to_str().unwrap();
        assert!(
            challenge.contains(scope) && challenge.contains("insufficient_scope"),
            "{challenge}"
        );
        let message = response.text().await.unwrap();
        assert!(
            message.contains(&format!("the token lacks the scope {scope}")),
            "{message}"
        );
    }
    set_visibility(&admin, "a", "public").await;
    let outdated = admin.logged_in("admin", "an outdated password");
    for (scope, status) in [("registry:catalog:*", 401), ("repository:a/b:pull", 200)] {
        let response = outdated.get(&format!("/token?scope={scope}")).await;
        assert_eq!(response.unwrap().status(), status, "{scope}");
    }
}
