//! Browser sessions are valid only for the console, in every region, until the password changes.

use std::time::Duration;

use bytes::Bytes;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, push_small_image, put_user};
use crate::harness::client::{Client, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text};
use crate::harness::images::run;
use crate::harness::wait::eventually;

/// Sends a GET request with `cookie` and `headers`, and returns the status.
async fn get_with_cookie(
    client: &Client,
    path: &str,
    cookie: &str,
    headers: &[(&str, &str)],
) -> StatusCode {
    let request = client.anonymous().request(Method::GET, path);
    let request = request.header("cookie", cookie);
    let with = headers.iter();
    let request = with.fold(request, |request, (name, value)| {
        request.header(*name, *value)
    });
    request.send().await.unwrap().status()
}

#[tokio::test(flavor = "multi_thread")]
async fn session_is_console_only_and_ends_on_password_change() {
    const CONSOLE: &[(&str, &str)] = &[("roadstead-console", "1")];
    const STATUS: &str = "/api/v1/status";
    let cluster = Cluster::start_with_accounts(3, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "acme/app").await;
    put_user(&admin, "mia", "the first password", &["acme/*:pull"]).await;
    let mia = admin.logged_in("mia", "the first password");
    let login = mia.request(Method::POST, "/api/v1/session").send();
    let login = login.await.unwrap();
    assert_eq!(login.status(), StatusCode::OK);
    let set_cookie = login.headers()["set-cookie"].to_str().unwrap().to_owned();
    for attribute in ["HttpOnly", "SameSite=Strict", "Path=/api/v1"] {
        assert!(set_cookie.contains(attribute), "{set_cookie}");
    }
    let cookie = set_cookie.split(';').next().unwrap();
    for i in 0..3 {
        eventually(
            "the session is accepted",
            Duration::from_secs(5),
            || async {
                let status = get_with_cookie(&cluster.client(i), STATUS, cookie, CONSOLE).await;
                (status == StatusCode::OK).then_some(())
            },
        )
        .await;
    }
    // CSRF: another site can make a browser send the cookie, but not the console's header.
    let refused = StatusCode::UNAUTHORIZED;
    assert_eq!(get_with_cookie(&admin, STATUS, cookie, &[]).await, refused);
    let pull = "/v2/acme/app/manifests/v1";
    assert_eq!(
        get_with_cookie(&admin, pull, cookie, CONSOLE).await,
        refused
    );
    let body = json!({"password": "another password"});
    // A session cannot change its own account's password, but an administrator can.
    let change = admin
        .anonymous()
        .request(Method::PUT, "/api/v1/accounts/mia/password");
    let change = change
        .header("cookie", cookie)
        .header("roadstead-console", "1");
    let change = change.header("content-type", "application/json");
    let response = change.body(body.to_string()).send().await.unwrap();
    assert_eq!(response.status(), StatusCode::FORBIDDEN);
    expect_ok(call(&admin, Method::PUT, "/api/v1/accounts/mia/password", &body).await);
    for i in 0..3 {
        eventually(
            "the session is rejected",
            Duration::from_secs(5),
            || async {
                let status = get_with_cookie(&cluster.client(i), STATUS, cookie, CONSOLE).await;
                (status == refused).then_some(())
            },
        )
        .await;
    }
}

/// The console shares its origin with pushed content.
#[tokio::test(flavor = "multi_thread")]
async fn pushed_content_is_never_served_as_html() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let page = b"<script>fetch('/api/v1/accounts')</script>";
    let digest = sha256(page);
    let pushed = client
        .push_blob("evil/app", &digest, Bytes::from_static(page))
        .await;
    assert_eq!(pushed.unwrap(), StatusCode::CREATED);
    let response = client.blob("evil/app", &digest).await.unwrap();
    assert_eq!(
        response.headers()["content-type"],
        "application/octet-stream"
    );
    assert_eq!(response.headers()["x-content-type-options"], "nosniff");
    let put = client.request(Method::PUT, "/v2/evil/app/manifests/v1");
    let put = put.header("content-type", "text/html").body(&page[..]);
    assert_eq!(put.send().await.unwrap().status(), StatusCode::BAD_REQUEST);
}

/// `docker login` stores an identity token instead of the user's password.
#[tokio::test(flavor = "multi_thread")]
async fn cli_uses_docker_identity_token() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let request = admin.request(Method::GET, "/token?offline_token=true&client_id=docker");
    let output: Value = request.send().await.unwrap().json().await.unwrap();
    let refresh_token = output["refresh_token"].as_str().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let whoami = |token: &str| {
        let entry = json!({"auth": "YWRtaW46", "identitytoken": token});
        let config = json!({"auths": {cluster.registry(0): entry}});
        std::fs::write(dir.path().join("config.json"), config.to_string()).unwrap();
        let mut command = command(&["whoami", "--server", &cluster.servers()]);
        output_text(&run(command.env("DOCKER_CONFIG", dir.path())))
    };
    let output = whoami(refresh_token);
    assert!(output.contains("admin"), "{output}");
    let wrong = whoami(&refresh_token[..refresh_token.len() - 8]);
    assert!(wrong.contains("log in"), "{wrong}");
}
