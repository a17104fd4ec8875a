//! Kubernetes service accounts: pulls by namespace, and the permission to report images in use.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{
    call, expect_ok, fetch_bearer_token, grants_json, push_small_image, put_user,
    status_with_bearer, token,
};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::issuer::Issuer;
use crate::harness::wait::eventually;
use crate::operations::queries::push;

const PASSWORD: &str = "a-password-of-its-own";

async fn put(client: &Client, path: &str, body: Value) -> (u16, Value) {
    let (status, body) = call(client, Method::PUT, &format!("/api/v1/{path}"), &body).await;
    (status.as_u16(), body)
}

async fn add_identity(
    admin: &Client,
    issuer: &Issuer,
    name: &str,
    namespace: &str,
    grant: &str,
) -> Value {
    let ci = json!({"issuer": issuer.url, "audience": "registry.acme", "claims": {"/kubernetes.io/namespace": namespace}});
    let account = json!({"kind": "ci", "grants": grants_json(&[grant]), "ci": ci});
    expect_ok(
        call(
            admin,
            Method::PUT,
            &format!("/api/v1/accounts/{name}"),
            &account,
        )
        .await,
    )
}

fn pod(registry: &Client, issuer: &Issuer, namespace: &str) -> Client {
    let token = issuer.token(|claims| claims["kubernetes.io"] = json!({"namespace": namespace}));
    registry.logged_in("oidc", &token)
}

/// Pulls as containerd does, with a token of the registry.
async fn may_pull(pod: &Client, repository: &str) -> bool {
    let token = fetch_bearer_token(pod, &format!("repository:{repository}:pull")).await;
    let path = format!("/v2/{repository}/manifests/v1");
    status_with_bearer(&pod.anonymous(), Method::GET, &path, &token).await == 200
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_pull_their_own_images_through_an_outage_of_the_issuer() {
    let mut cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, issuer) = (cluster.client(0), Issuer::start().await);
    for repository in ["apps/shop/web", "apps/shop-2/web", "base/os"] {
        push_small_image(&cluster, repository).await;
    }
    add_identity(&admin, &issuer, "pods", "sh*", "apps/*:pull-namespace").await;
    let shop = pod(&admin, &issuer, "shop");
    assert!(may_pull(&shop, "apps/shop/web").await);
    assert!(!may_pull(&shop, "apps/shop-2/web").await);
    assert!(!may_pull(&pod(&admin, &issuer, "shop/web"), "apps/shop/web").await);

    // With a throttle, these logins would take longer than the timeout.
    let stranger = pod(&admin, &issuer, "other");
    let rejections = async {
        for _ in 0..40 {
            assert_eq!(stranger.get("/v2/").await.unwrap().status(), 401);
        }
    };
    tokio::time::timeout(Duration::from_secs(60), rejections)
        .await
        .unwrap();

    add_identity(&admin, &issuer, "all-base", "*", "base/*:pull").await;
    assert!(may_pull(&shop, "apps/shop/web").await && may_pull(&shop, "base/os").await);
    assert_eq!(shop.json("/api/v1/whoami").await.unwrap()["name"], "pods");
    assert!(may_pull(&stranger, "base/os").await && !may_pull(&stranger, "apps/shop/web").await);
    let issued = fetch_bearer_token(&shop, "repository:base/os:pull").await;
    expect_ok(
        call(
            &admin,
            Method::DELETE,
            "/api/v1/accounts/all-base",
            &Value::Null,
        )
        .await,
    );
    let revoked = status_with_bearer(
        &admin.anonymous(),
        Method::GET,
        "/v2/base/os/manifests/v1",
        &issued,
    )
    .await;
    assert!(revoked.is_client_error(), "{revoked}");
    let robot = json!({"kind": "token", "grants": grants_json(&["apps/*:pull-namespace"])});
    assert_eq!(put(&admin, "accounts/robot", robot).await.0, 400);

    issuer.go_down();
    cluster.stop(0);
    cluster.run(0);
    cluster.wait_healthy(Duration::from_secs(60)).await;
    assert!(may_pull(&shop, "apps/shop/web").await);
    eventually("the warning", Duration::from_secs(60), || async {
        admin.json("/api/v1/status").await?["warnings"]
            .to_string()
            .contains(&issuer.url)
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reporter_protects_only_what_it_may_pull_under_its_own_names() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    for repository in ["apps/web", "secret/web"] {
        push_small_image(&cluster, repository).await;
    }
    let host = cluster.registry(0);
    let report =
        json!({"images": [format!("{host}/apps/web:v1"), format!("{host}/secret/web:v1")]});
    let mut robots = Vec::new();
    for name in ["one", "two"] {
        let secret = token(&admin, name, &["apps/*:pull", "*:report"]).await;
        robots.push(admin.logged_in(name, &secret));
    }
    let (status, change) = put(&robots[0], "in-use/prod", report.clone()).await;
    assert_eq!(
        (status, &change["references"]),
        (200, &json!(1)),
        "{change}"
    );
    assert!(
        change["effects"][0]
            .as_str()
            .unwrap()
            .contains("secret/web:v1")
    );
    let image = admin.json("/api/v1/images/secret/web:v1").await.unwrap();
    assert_eq!(image["in_use"], Value::Null);
    assert_eq!(put(&robots[1], "in-use/prod", report.clone()).await.0, 403);
    assert_eq!(
        robots[1].json("/api/v1/in-use").await.unwrap()["reports"],
        json!([])
    );
    let scoped = fetch_bearer_token(&robots[0], "repository:apps/web:pull").await;
    let request = admin
        .anonymous()
        .request(Method::PUT, "/api/v1/in-use/prod");
    assert_eq!(
        request
            .bearer_auth(scoped)
            .json(&report)
            .send()
            .await
            .unwrap()
            .status(),
        403
    );

    expect_ok(
        call(
            &admin,
            Method::DELETE,
            "/api/v1/accounts/one/grants?pattern=apps/*",
            &Value::Null,
        )
        .await,
    );
    assert_eq!(
        put(&robots[0], "in-use/prod", report.clone()).await.1["references"],
        1
    );
    assert!(
        admin.json("/api/v1/status").await.unwrap()["warnings"]
            .to_string()
            .contains("may not protect")
    );

    put_user(&admin, "owner", PASSWORD, &["apps/*:admin"]).await;
    token(&admin, "narrow", &["apps/*:pull,report"]).await;
    let (owner, grant) = (admin.logged_in("owner", PASSWORD), "apps/*:admin,report");
    for (path, body) in [
        ("in-use/own", report),
        ("accounts/owner/grants", json!({"grant": grant})),
        (
            "accounts/new",
            json!({"kind": "token", "grants": grants_json(&[grant])}),
        ),
    ] {
        assert_eq!(put(&owner, path, body).await.0, 403, "{path}");
    }
    let rotated = call(
        &owner,
        Method::POST,
        "/api/v1/accounts/narrow/rotate",
        &json!({}),
    )
    .await;
    assert_eq!(rotated.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_identity_of_a_token_acts_under_its_own_name() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, issuer) = (cluster.client(0), Issuer::start().await);
    for (name, namespace, grant) in [
        ("prod", "*", "*:pull"),
        ("builder", "ci", "apps/*:push"),
        ("cleaner", "ci", "apps/*:delete"),
        ("trivy", "scan", "*:pull"),
    ] {
        add_identity(&admin, &issuer, name, namespace, grant).await;
    }
    let job = pod(&admin, &issuer, "ci");
    for tag in ["v1", "v2"] {
        push(&job, "apps/web", tag).await;
    }
    assert_eq!(
        job.request(Method::DELETE, "/v2/apps/web/manifests/v2")
            .send()
            .await
            .unwrap()
            .status(),
        202
    );
    assert_eq!(
        put(
            &admin,
            "policies/apps",
            json!({"findings": "high", "scanners": "trivy"})
        )
        .await
        .0,
        200
    );
    assert!(!may_pull(&pod(&admin, &issuer, "shop"), "apps/web").await);
    assert!(may_pull(&pod(&admin, &issuer, "scan"), "apps/web").await);
    let networks = Vec::from_iter((0..100).map(|n| format!("10.{}.0.0/16", 2 * n)));
    assert_eq!(
        put(&admin, "accounts/trivy/networks", json!({"from": networks}))
            .await
            .0,
        200
    );

    let log = admin.json("/api/v1/audit").await.unwrap();
    let find = |action: &str| {
        log["events"]
            .as_array()
            .unwrap()
            .iter()
            .find(|event| event["action"] == action)
            .unwrap()
    };
    for (action, who) in [
        ("push", "builder"),
        ("delete-tag", "cleaner"),
        ("pull-exempt", "trivy"),
    ] {
        assert_eq!(
            [&find(action)["who"], &find(action)["subject"]],
            [who, "repo:acme/app:ref:refs/heads/main"]
        );
    }
    assert!(
        find("account-limit")["detail"]
            .as_str()
            .unwrap()
            .contains("10.198.0.0/16")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mount_is_challenged_only_for_a_readable_source() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, image) = (cluster.client(0), push_small_image(&cluster, "base").await);
    let job = admin.logged_in(
        "job",
        &token(&admin, "job", &["app:pull,push", "base:pull"]).await,
    );
    let mut scope = "repository:app:pull,push".to_owned();
    for (from, status) in [("hidden", 202), ("base", 401), ("base", 201)] {
        let mount = admin.anonymous().request(
            Method::POST,
            &format!(
                "/v2/app/blobs/uploads/?mount={}&from={from}",
                image.blobs[0].0
            ),
        );
        let response = mount
            .bearer_auth(fetch_bearer_token(&job, &scope).await)
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), status);
        if let Some(challenge) = response.headers().get("www-authenticate") {
            scope = challenge
                .to_str()
                .unwrap()
                .split('"')
                .nth(5)
                .unwrap()
                .to_owned();
        }
    }
}
