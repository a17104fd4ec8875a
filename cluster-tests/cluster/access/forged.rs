//! Forged tokens, malformed credentials, anonymous access and spoofed proxy headers.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::admin::{
    call, expect_ok, fetch_bearer_token, push_small_image, put_user, set_visibility,
    status_with_bearer,
};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};

#[tokio::test(flavor = "multi_thread")]
async fn rejects_forged_tokens_with_challenge() {
    let (cluster, other) = (
        Cluster::start_with_accounts(1, &[]).await,
        Cluster::start_with_accounts(1, &[]).await,
    );
    push_small_image(&cluster, "acme/app").await;
    push_small_image(&other, "acme/app").await;
    let admin = cluster.client(0);
    let valid_token = fetch_bearer_token(&admin, "repository:acme/app:pull").await;
    let path = "/v2/acme/app/manifests/v1";
    assert_eq!(
        status_with_bearer(&admin, Method::GET, path, &valid_token).await,
        200
    );
    let parts: Vec<&str> = valid_token.split('.').collect();
    let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(parts[1]).unwrap()).unwrap();
    let header: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(parts[0]).unwrap()).unwrap();
    let encode = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let with_claim = |name: &str, value: Value| {
        let mut claims = claims.clone();
        claims[name] = value;
        format!("{}.{}.{}", parts[0], encode(&claims), parts[2])
    };
    let with_header = |name: &str, value: Value| {
        let mut header = header.clone();
        header[name] = value;
        format!("{}.{}.{}", encode(&header), parts[1], parts[2])
    };
    let foreign_token = fetch_bearer_token(&other.client(0), "repository:acme/app:pull").await;
    for (case, token) in [
        ("another cluster", foreign_token),
        ("no algorithm", with_header("alg", json!("none"))),
        (
            "no algorithm, no signature",
            format!(
                "{}.{}.",
                encode(&json!({"alg": "none", "typ": "JWT"})),
                parts[1]
            ),
        ),
        ("another algorithm", with_header("alg", json!("HS256"))),
        (
            "a key in the header",
            with_header("jwk", json!({"kty": "oct", "k": "AA"})),
        ),
        (
            "a key somewhere else",
            with_header("jku", json!("http://127.0.0.1:1/keys")),
        ),
        (
            "a path as the key",
            with_header("kid", json!("../../../../etc/passwd")),
        ),
        ("a longer life", with_claim("exp", json!(4_000_000_000u64))),
        ("another account", with_claim("sub", json!("root"))),
        (
            "more scope",
            with_claim(
                "access",
                json!([{"type": "repository", "name": "acme/app", "actions": ["pull", "push", "delete"]}]),
            ),
        ),
        ("no signature", format!("{}.{}.", parts[0], parts[1])),
        ("nothing", String::new()),
        (
            "a secret that was never made",
            "rst_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA".to_owned(),
        ),
        ("something long", "x".repeat(20_000)),
    ] {
        let request = admin.anonymous().request(Method::GET, path);
        let response = request
            .header("authorization", format!("Bearer {token}"))
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), 401, "{case}");
        let challenge = response.headers()["www-authenticate"]
            .to_str()
            .unwrap()
            .to_owned();
        assert!(
            challenge.contains("scope=\"repository:acme/app:pull\""),
            "{case}: {challenge}"
        );
        let body: Value = response.json().await.unwrap();
        assert_eq!(body["errors"][0]["code"], "UNAUTHORIZED", "{case}");
    }
    // Requesting more scope than the account has yields a narrower token, not an error.
    put_user(&admin, "reader", "a-long-password", &["acme/app:pull"]).await;
    let reader = admin.logged_in("reader", "a-long-password");
    let access_token =
        fetch_bearer_token(&reader, "repository:acme/app:pull,push,delete,*,admin").await;
    assert_eq!(
        status_with_bearer(&admin, Method::GET, path, &access_token).await,
        200
    );
    let uploads = "/v2/acme/app/blobs/uploads/";
    assert_eq!(
        status_with_bearer(&admin, Method::POST, uploads, &access_token).await,
        401
    );
    // An access token cannot be exchanged for another.
    let again = admin
        .anonymous()
        .request(Method::GET, "/token?scope=repository:acme/app:pull");
    assert_eq!(
        again
            .bearer_auth(&access_token)
            .send()
            .await
            .unwrap()
            .status(),
        403
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_malformed_credentials() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let anonymous = cluster.client(0).anonymous();
    let basic = |text: &[u8]| [b"Basic ".as_slice(), STANDARD.encode(text).as_bytes()].concat();
    let valid = basic(format!("admin:{ADMIN_PASSWORD}").as_bytes());
    let status = |value: Vec<u8>| {
        let value = http::HeaderValue::from_bytes(&value).unwrap();
        let request = anonymous
            .request(Method::GET, "/v2/")
            .header("authorization", value);
        async { request.send().await.unwrap().status() }
    };
    assert_eq!(status(valid.clone()).await, 200);
    let lower = [b"bASIC".as_slice(), &valid[5..]].concat();
    assert_eq!(status(lower).await, 200);
    for wrong in [
        basic(b"admin"),
        basic(b"admin:"),
        basic(b":"),
        basic(format!(":{ADMIN_PASSWORD}").as_bytes()),
        basic(format!("admin:{ADMIN_PASSWORD}\0").as_bytes()),
        basic(format!("admin\0:{ADMIN_PASSWORD}").as_bytes()),
        basic(format!("ADMIN:{ADMIN_PASSWORD}").as_bytes()),
        basic(format!("admin:{ADMIN_PASSWORD}:").as_bytes()),
        basic(&[0xff, 0xfe, b':', 0xff]),
        basic("ädmin:ö".as_bytes()),
        basic(&[b'x'; 15_000]),
        basic(&[b"admin:".as_slice(), &[b'x'; 15_000]].concat()),
        b"Basic".to_vec(),
        b"Basic %%%".to_vec(),
        b"Basic \xff".to_vec(),
        b"Digest username=\"admin\"".to_vec(),
        b"Negotiate abc".to_vec(),
    ] {
        // Truncated to keep the failure message readable.
        let preview = String::from_utf8_lossy(&wrong[..wrong.len().min(60)]).into_owned();
        assert_eq!(status(wrong).await, 401, "{preview}");
    }
    let twice = anonymous
        .request(Method::GET, "/v2/")
        .header("authorization", String::from_utf8(valid.clone()).unwrap())
        .header("authorization", "Basic eDp5");
    assert_eq!(twice.send().await.unwrap().status(), 401);
    // Valid credentials still work.
    assert_eq!(status(valid).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_endpoint_accepts_only_supported_grants() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let anonymous = admin.anonymous();
    push_small_image(&cluster, "acme/app").await;
    let post = |form: Vec<(&'static str, String)>| {
        let request = anonymous.request(Method::POST, "/token").form(&form);
        async {
            let response = request.send().await.unwrap();
            (response.status(), response.json::<Value>().await.unwrap())
        }
    };
    let text = |s: &str| s.to_owned();
    let login = vec![
        ("grant_type", text("password")),
        ("username", text("admin")),
        ("password", text(ADMIN_PASSWORD)),
        ("service", text("x")),
        (
            "scope",
            text("repository:acme/app:pull repository:acme/b:push"),
        ),
        ("access_type", text("offline")),
    ];
    let (status, body) = post(login).await;
    assert_eq!(status, 200, "{body}");
    assert_eq!(body["token"], body["access_token"]);
    assert_eq!(body["expires_in"], 300);
    let token = body["token"].as_str().unwrap();
    let path = "/v2/acme/app/tags/list";
    assert_eq!(
        status_with_bearer(&anonymous, Method::GET, path, token).await,
        200
    );
    let refresh = text(body["refresh_token"].as_str().unwrap());
    assert_eq!(
        status_with_bearer(&anonymous, Method::GET, path, &refresh).await,
        401,
        "a refresh token is valid only at /token"
    );
    // BuildKit sends the refresh token as a password with an empty user name.
    let buildkit = admin.logged_in("", &refresh);
    let request = buildkit.request(Method::GET, "/token?scope=repository(plugin):acme/app:pull");
    let body: Value = request.send().await.unwrap().json().await.unwrap();
    let renewed = body["token"].as_str().unwrap();
    assert_eq!(
        status_with_bearer(&anonymous, Method::GET, path, renewed).await,
        200
    );
    let again = |refresh: String| {
        vec![
            ("grant_type", text("refresh_token")),
            ("refresh_token", refresh),
            ("scope", text("repository:acme/app:pull")),
        ]
    };
    let (status, body) = post(again(refresh.clone())).await;
    assert_eq!(status, 200, "{body}");
    let renewed = body["access_token"].as_str().unwrap();
    assert_eq!(
        status_with_bearer(&anonymous, Method::GET, path, renewed).await,
        200
    );
    let (status, _) = post(again(text(token))).await;
    assert_eq!(status, 401, "an access token does not renew itself");
    for (form, expected) in [
        (
            vec![
                ("grant_type", text("password")),
                ("username", text("admin")),
                ("password", text("wrong")),
            ],
            401,
        ),
        (
            vec![
                ("grant_type", text("password")),
                ("username", text("admin")),
            ],
            400,
        ),
        (vec![("grant_type", text("client_credentials"))], 400),
        (vec![("scope", text("repository:acme/app:pull"))], 400),
        (again(text("x.y.z")), 401),
    ] {
        let (status, body) = post(form).await;
        assert_eq!(status, expected, "{body}");
        assert!(body["errors"][0]["message"].is_string(), "{body}");
    }
    let json = anonymous
        .request(Method::POST, "/token")
        .json(&json!({"grant_type": "password"}));
    assert_eq!(json.send().await.unwrap().status(), 400);
    let huge = anonymous
        .request(Method::POST, "/token")
        .form(&[("grant_type", "x".repeat(100_000))]);
    assert_eq!(huge.send().await.unwrap().status(), 413);
    // Kubernetes and Jib can use a robot's secret, and no refresh token.
    let robot = json!({"kind": "token", "grants": [{"grant": "acme/*:pull"}]});
    let robot = call(&admin, Method::PUT, "/api/v1/accounts/robot", &robot).await;
    let robot = admin.logged_in("robot", expect_ok(robot)["secret"].as_str().unwrap());
    let request = robot.request(Method::GET, "/token?offline_token=true&client_id=docker");
    let body: Value = request.send().await.unwrap().json().await.unwrap();
    assert!(body["token"].is_string() && body["refresh_token"].is_null());
    // `docker login` requests a refresh token and no scope.
    let request = admin.request(Method::GET, "/token?offline_token=true&client_id=docker");
    let body: Value = request.send().await.unwrap().json().await.unwrap();
    assert!(body["refresh_token"].is_string());
    let token = body["token"].as_str().unwrap();
    assert_eq!(
        status_with_bearer(&anonymous, Method::GET, "/v2/", token).await,
        200
    );
    assert_eq!(
        status_with_bearer(&anonymous, Method::GET, path, token).await,
        StatusCode::UNAUTHORIZED
    );
}

/// CVE-2026-27771 (`/v2/` served private images without authentication) and CVE-2020-29662 (the
/// catalog was unauthenticated).
#[tokio::test(flavor = "multi_thread")]
async fn cve_2026_27771_anonymous_sees_only_public_repositories() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let anonymous = admin.anonymous();
    let mut images = Vec::new();
    for name in ["open/app", "open/secret/app", "openly/app", "closed"] {
        images.push((name, push_small_image(&cluster, name).await));
    }
    set_visibility(&admin, "open", "public").await;
    set_visibility(&admin, "open/secret", "private").await;
    for (name, image) in &images {
        let is_public = *name == "open/app";
        let token = fetch_bearer_token(&anonymous, &format!("repository:{name}:pull")).await;
        let blob = format!("/v2/{name}/blobs/{}", image.blobs[1].0);
        for path in [
            format!("/v2/{name}/manifests/v1"),
            blob,
            format!("/v2/{name}/tags/list"),
        ] {
            let status = status_with_bearer(&anonymous, Method::GET, &path, &token).await;
            assert_eq!(status, if is_public { 200 } else { 401 }, "{path}");
        }
    }
    // Stale credentials must not prevent public pulls.
    let stale = admin.logged_in("gone", "an old password");
    for (request, status) in [
        ("scope=repository:open/app:pull", 200),
        ("scope=repository:open/app:pull,push", 401),
        ("scope=repository:closed:pull", 401),
        ("scope=repository:open/app:pull&offline_token=true", 401),
        ("service=x", 401),
    ] {
        let response = stale.get(&format!("/token?{request}")).await.unwrap();
        assert_eq!(response.status(), status, "{request}");
        assert_eq!(response.headers().contains_key("warning"), status == 200);
    }
    let token = fetch_bearer_token(&anonymous, "registry:catalog:*").await;
    let request = anonymous
        .request(Method::GET, "/v2/_catalog")
        .bearer_auth(&token);
    let catalog: Value = request.send().await.unwrap().json().await.unwrap();
    assert_eq!(catalog["repositories"], json!(["open/app"]));
    put_user(
        &admin,
        "reader",
        "a-long-password",
        &["closed:pull", "open/secret/*:pull"],
    )
    .await;
    let reader = admin.logged_in("reader", "a-long-password");
    let pages = |n: usize| {
        let reader = reader.clone();
        async move {
            let (mut names, mut path) = (Vec::new(), format!("/v2/_catalog?n={n}"));
            loop {
                let response = reader.get(&path).await.unwrap();
                let next = response.headers().get("link").map(|link| {
                    let link = link.to_str().unwrap();
                    link[1..link.find('>').unwrap()].to_owned()
                });
                let page: Value = response.json().await.unwrap();
                names.extend(page["repositories"].as_array().unwrap().clone());
                match next {
                    Some(next) => path = next,
                    None => return names,
                }
            }
        }
    };
    for n in [1, 2, 100] {
        assert_eq!(
            json!(pages(n).await),
            json!(["closed", "open/app", "open/secret/app"]),
            "{n}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn other_sites_cannot_use_a_registry_without_authentication() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let (upload, foreign) = ("/v2/acme/app/blobs/uploads/", "http://site.example");
    let own = format!("http://{}", cluster.registry(0));
    push_small_image(&cluster, "acme/app").await;
    for (method, path, name, value, expected) in [
        (
            Method::POST,
            "/api/v1/configuration",
            "origin",
            foreign,
            403,
        ),
        (Method::POST, upload, "sec-fetch-site", "same-site", 403),
        (
            Method::DELETE,
            "/v2/acme/app/manifests/v1",
            "origin",
            foreign,
            403,
        ),
        (Method::POST, upload, "origin", &own, 202),
        (Method::GET, "/", "sec-fetch-site", "cross-site", 200),
        (Method::GET, "/v2/_catalog", "host", "site.example", 403),
        (Method::GET, "/v2/_catalog", "host", "localhost", 200),
    ] {
        let request = client.request(method, path).header(name, value);
        let request = request.header("user-agent", "Mozilla/5.0");
        let response = request.header("content-type", "text/plain").send().await;
        assert_eq!(
            response.unwrap().status(),
            expected,
            "{path} with {name}: {value}"
        );
    }
    assert_eq!(
        client.manifest("acme/app", "v1").await.unwrap().status(),
        200
    );
}

/// Only a trusted proxy can set the host, but anyone can ask for HTTPS.
#[tokio::test(flavor = "multi_thread")]
async fn believes_only_https_from_untrusted_clients() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let anonymous = cluster.client(0).anonymous();
    let request = anonymous
        .request(Method::GET, "/v2/")
        .header("x-forwarded-host", "evil.example")
        .header("x-forwarded-proto", "https")
        .header("x-forwarded-for", "203.0.113.7");
    let response = request.send().await.unwrap();
    let challenge = response.headers()["www-authenticate"].to_str().unwrap();
    assert!(
        challenge.contains("realm=\"https://127.0.0.1:"),
        "{challenge}"
    );
    let proxied = [
        ("ROADSTEAD_REGISTRY__TRUSTED_PROXIES", "127.0.0.0/8"),
        (
            "ROADSTEAD_REGISTRY__EXTERNAL_URLS",
            "https://a.example,https://b.example:8443",
        ),
    ];
    let cluster = Cluster::start_with_accounts(1, &proxied).await;
    let anonymous = cluster.client(0).anonymous();
    let session = anonymous.json("/api/v1/session").await.unwrap();
    assert_eq!(session["external_url"], "https://a.example");
    assert_eq!(cluster.status(0).await.unwrap()["region"], "r1");
    for (host, realm) in [
        ("a.example", "https://a.example/token"),
        ("b.example:8443", "https://b.example:8443/token"),
        ("evil.example", "https://a.example/token"),
    ] {
        let request = anonymous
            .request(Method::GET, "/v2/")
            .header("x-forwarded-host", host);
        let response = request.send().await.unwrap();
        let challenge = response.headers()["www-authenticate"].to_str().unwrap();
        assert!(
            challenge.contains(&format!("realm=\"{realm}\"")),
            "{host}: {challenge}"
        );
    }
}
