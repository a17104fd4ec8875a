//! Keyless CI login: a job authenticates with the OIDC token of its CI system.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, push_small_image, status_with_bearer};
use crate::harness::cluster::Cluster;
use crate::harness::issuer::Issuer;

#[tokio::test(flavor = "multi_thread")]
async fn ci_job_logs_in_with_oidc_token() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, issuer) = (cluster.client(0), Issuer::start().await);
    let anonymous = admin.anonymous();
    push_small_image(&cluster, "acme/app").await;
    let trust = json!({
        "kind": "ci",
        "grants": [{"grant": "acme/app:pull,push"}],
        "ci": {"issuer": issuer.url, "audience": "registry.acme", "claims": {"repository": "acme/*", "sub": "repo:acme/*:ref:refs/heads/main"}},
    });
    expect_ok(call(&admin, Method::PUT, "/api/v1/accounts/forge", &trust).await);
    let login = |token: String, scope: &'static str| {
        let client = anonymous.logged_in("oidc", &token);
        async move {
            let request = client
                .request(Method::GET, "/token")
                .query(&[("scope", scope)]);
            let response = request.send().await.unwrap();
            let status = response.status();
            let body: Value = response.json().await.unwrap();
            (
                status,
                body["token"].as_str().unwrap_or_default().to_owned(),
            )
        }
    };
    let scope = "repository:acme/app:pull,push,delete";
    let (status, access_token) = login(issuer.token(|_| {}), scope).await;
    assert_eq!(status, 200);
    let tags = "/v2/acme/app/tags/list";
    assert_eq!(
        status_with_bearer(&anonymous, Method::GET, tags, &access_token).await,
        200
    );
    assert_eq!(
        status_with_bearer(
            &anonymous,
            Method::POST,
            "/v2/acme/app/blobs/uploads/",
            &access_token
        )
        .await,
        202
    );
    assert_eq!(
        status_with_bearer(
            &anonymous,
            Method::DELETE,
            "/v2/acme/app/manifests/v1",
            &access_token
        )
        .await,
        401
    );
    // The same login works as an RFC 8693 token exchange.
    let form = [
        (
            "grant_type",
            "urn:ietf:params:oauth:grant-type:token-exchange".to_owned(),
        ),
        (
            "subject_token",
            issuer.token(|c| c["exp"] = json!(c["iat"].as_u64().unwrap() + 100)),
        ),
        ("scope", scope.to_owned()),
        ("access_type", "offline".to_owned()),
    ];
    let exchanged = anonymous
        .request(Method::POST, "/token")
        .form(&form)
        .send()
        .await
        .unwrap();
    assert_eq!(exchanged.status(), 200);
    let body: Value = exchanged.json().await.unwrap();
    assert_eq!(
        body["issued_token_type"],
        "urn:ietf:params:oauth:token-type:access_token"
    );
    let expires_in = body["expires_in"].as_u64().unwrap();
    assert!(
        (1..=100).contains(&expires_in),
        "must not outlive the job's token: {body}"
    );
    assert!(
        body["refresh_token"].is_null(),
        "unexpected refresh token: {body}"
    );
    let job = anonymous.logged_in("oidc", &issuer.token(|_| {}));
    let session = job.request(Method::POST, "/api/v1/session").send().await;
    let session = session.unwrap();
    assert_eq!(session.status(), 200);
    assert!(!session.headers().contains_key("set-cookie"), "a session");
    let other = Issuer::start().await;
    for (case, token) in [
        (
            "another repository",
            issuer.token(|c| c["repository"] = json!("evil/app")),
        ),
        (
            "another branch",
            issuer.token(|c| c["sub"] = json!("repo:acme/app:ref:refs/heads/evil")),
        ),
        (
            "no such claim",
            issuer.token(|c| drop(c.as_object_mut().unwrap().remove("repository"))),
        ),
        (
            "another audience",
            issuer.token(|c| c["aud"] = json!("other")),
        ),
        ("expired", issuer.token(|c| c["exp"] = json!(1))),
        ("another issuer", other.token(|_| {})),
        (
            "another issuer's key",
            other.token(|c| c["iss"] = json!(issuer.url)),
        ),
        ("nothing", "x.y.z".to_owned()),
    ] {
        assert_eq!(
            login(token, scope).await.0,
            StatusCode::UNAUTHORIZED,
            "{case}"
        );
    }
    expect_ok(
        call(
            &admin,
            Method::DELETE,
            "/api/v1/accounts/forge",
            &Value::Null,
        )
        .await,
    );
    assert_eq!(
        status_with_bearer(&anonymous, Method::GET, tags, &access_token).await,
        401,
        "not trusted any more"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_covers_only_its_own_identity_and_cannot_renew_itself() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, issuer) = (cluster.client(0), Issuer::start().await);
    for (case, name, seconds, expected) in [
        ("no session", "short", None, 200),
        (
            "a session above the limit of six hours",
            "long",
            Some(21_601),
            400,
        ),
        ("a session of ten minutes", "long", Some(600), 200),
    ] {
        push_small_image(&cluster, name).await;
        let identity = json!({"kind": "ci", "session_seconds": seconds, "grants": [{"grant": format!("{name}:pull")}],
            "ci": {"issuer": issuer.url, "audience": "registry.acme", "claims": {"repository": "acme/*"}}});
        assert_eq!(
            call(
                &admin,
                Method::PUT,
                &format!("/api/v1/accounts/{name}"),
                &identity
            )
            .await
            .0,
            expected,
            "{case}"
        );
    }
    let mut dump = admin.json("/api/v1/configuration?ci=true").await.unwrap();
    assert_eq!(
        std::mem::replace(&mut dump["ci"]["long"]["session"], json!("1h")),
        "10m"
    );
    let plan = call(
        &admin,
        Method::POST,
        "/api/v1/configuration/plan",
        &json!({"configuration": dump}),
    )
    .await;
    assert!(
        expect_ok(plan)
            .to_string()
            .contains("widens access: longer sessions")
    );

    // The allowance for clock skew still admits this token.
    let job = admin.logged_in("oidc", &issuer.token(|it| it["exp"] = it["iat"].clone()));
    let login = job.json("/token?offline_token=true").await.unwrap();
    let session = admin.logged_in("oidc", login["refresh_token"].as_str().unwrap());
    let renewal = session.json("/token?offline_token=true").await.unwrap();
    assert!(renewal["token"].is_string() && renewal["refresh_token"].is_null());
    assert_eq!(
        session.get("/v2/long/tags/list").await.unwrap().status(),
        200
    );
    assert_eq!(
        session.get("/v2/short/tags/list").await.unwrap().status(),
        403
    );
    expect_ok(
        call(
            &admin,
            Method::DELETE,
            "/api/v1/accounts/long",
            &Value::Null,
        )
        .await,
    );
    assert_eq!(
        session.get("/v2/long/tags/list").await.unwrap().status(),
        401
    );
}
