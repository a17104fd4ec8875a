//! Tests which callers can make the cache send a request with the upstream's credentials.

use reqwest::Method;
use serde_json::json;

use crate::harness::admin::{
    call, expect_ok, fetch_bearer_token, grants_json, put_policy, put_user, status_with_bearer,
};
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text};
use crate::harness::images::run;
use crate::harness::issuer::Issuer;
use crate::harness::mock_upstream::{MockUpstream, PASSWORD, USER};
use crate::upstreams::{pull, push_to_origin, wait_for_check_to_expire};

#[tokio::test(flavor = "multi_thread")]
async fn only_a_pull_grant_fetches_and_every_puller_updates() {
    let (origin, cluster) = tokio::join!(Cluster::start(1), Cluster::start_with_accounts(1, &[]));
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    upstream.require_tokens();
    let admin = cluster.client(0);
    let settings = json!({"registry": upstream.url(), "user": USER, "password": PASSWORD, "cache_running": true});
    expect_ok(call(&admin, Method::PUT, "/api/v1/upstreams/up", &settings).await);
    put_policy(&admin, "up/open", json!({"anonymous-from": "127.0.0.0/8"})).await;
    let password = "a-long-enough-password";
    put_user(&admin, "ungranted", password, &[]).await;
    put_user(&admin, "elsewhere", password, &["other/*:pull"]).await;
    put_user(&admin, "granted", password, &["up/*:pull"]).await;
    put_policy(&admin, "up/public", json!({"visibility": "public"})).await;
    let issuer = Issuer::start().await;
    let ci = json!({"issuer": issuer.url, "audience": "registry.acme", "claims": {"repository": "acme/app"}});
    let nodes = json!({"kind": "ci", "grants": grants_json(&["*:pull-cached"]), "ci": ci});
    expect_ok(call(&admin, Method::PUT, "/api/v1/accounts/nodes", &nodes).await);

    // A network rule admits everyone to `open`, and nobody to `closed`.
    let roles = [
        ("anonymous", "open", true, false),
        ("ungranted", "open", true, false),
        ("elsewhere", "open", true, false),
        ("granted", "open", true, true),
        ("anonymous", "closed", false, false),
        ("ungranted", "closed", false, false),
        ("granted", "closed", true, true),
        ("nodes", "open", true, false),
        ("nodes", "closed", true, false),
        ("nodes", "public", true, false),
        ("ungranted", "public", true, true),
    ];
    let index = |salt: &str| {
        let platform = Image::small(salt);
        (Image::index(&[("amd64", &platform)]), platform)
    };
    let push_index = async |repository: &str, (index, platform): &(Image, Image)| {
        push_to_origin(&origin, repository, &platform.digest.to_string(), platform).await;
        push_to_origin(&origin, repository, "cached", index).await;
    };
    for (role, prefix, _, _) in roles {
        let (repository, old) = (format!("{prefix}/{role}"), index("old"));
        push_index(&repository, &old).await;
        pull(&admin, &format!("up/{repository}"), "cached", &old.0).await;
        pull(
            &admin,
            &format!("up/{repository}"),
            &old.1.digest.to_string(),
            &old.1,
        )
        .await;
        push_index(&repository, &index(&repository)).await;
    }
    wait_for_check_to_expire().await;

    for (role, prefix, may_update, may_fetch) in roles {
        let client = match role {
            "anonymous" => admin.anonymous(),
            "nodes" => admin.logged_in("oidc", &issuer.token(|_| {})),
            name => admin.logged_in(name, password),
        };
        let (repository, secret) = (
            format!("{prefix}/{role}"),
            Image::small(&format!("secret {prefix} {role}")),
        );
        push_to_origin(&origin, &repository, "secret", &secret).await;
        for resource in [
            format!("blobs/{}", secret.blobs[0].0),
            format!("referrers/{}", secret.digest),
            format!("manifests/{}", secret.digest),
            "manifests/secret".to_owned(),
            "tags/list".to_owned(),
        ] {
            let mirror = format!("/v2/up/{repository}/{resource}?ns={}", upstream.host());
            for path in [format!("/v2/up/{repository}/{resource}"), mirror] {
                client.get(&path).await.unwrap();
            }
            let has_reached = upstream.count_requests(&format!("{repository}/{resource}")) > 0;
            assert_eq!(has_reached, may_fetch, "{role}: {repository}/{resource}");
        }
        let (local, (new, platform)) = (format!("up/{repository}"), index(&repository));
        let updated = client.pull(&local, "cached", &new).await;
        assert_eq!(
            updated.is_ok(),
            may_update,
            "{role}: {repository}: {updated:?}"
        );
        let has_checked =
            upstream.count_requests(&format!("HEAD /v2/{repository}/manifests/cached")) > 0;
        assert_eq!(has_checked, may_update, "{role}: {repository}");
        if may_update {
            pull(&client, &local, &platform.digest.to_string(), &platform).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_gets_no_pushed_image_and_loses_no_anonymous_access() {
    let (origin, cluster) = tokio::join!(Cluster::start(1), Cluster::start_with_accounts(1, &[]));
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    let (admin, issuer, image) = (
        cluster.client(0),
        Issuer::start().await,
        Image::small("any"),
    );
    let put = async |path: &str, body| expect_ok(call(&admin, Method::PUT, path, &body).await);
    let ci = json!({"issuer": issuer.url, "audience": "registry.acme", "claims": {"repository": "acme/app"}});
    put(
        "/api/v1/accounts/nodes",
        json!({"kind": "ci", "grants": grants_json(&["*:pull-cached"]), "ci": ci}),
    )
    .await;
    admin.push("team/app", "1", &image).await.unwrap();
    put("/api/v1/upstreams/up", json!({"registry": upstream.url()})).await;
    put_policy(&admin, "up/public", json!({"visibility": "public"})).await;
    for repository in ["app", "public"] {
        for tag in ["1", "uncached"] {
            push_to_origin(&origin, repository, tag, &image).await;
        }
        pull(&admin, &format!("up/{repository}"), "1", &image).await;
    }

    let (valid, expired) = (
        issuer.token(|_| {}),
        issuer.token(|it| it["exp"] = json!(1)),
    );
    let status = async |token: &str, repository: &str, reference: &str| {
        let path = format!("/v2/{repository}/manifests/{reference}");
        let request = admin.logged_in("oidc", token).request(Method::GET, &path);
        let response = request.header("roadstead-names", "local").send().await;
        response.unwrap().status().as_u16()
    };
    for (token, repository, reference, expected) in [
        (&valid, "up/app", "1", 200),
        // Without `--needs-login`, too.
        (&valid, "up/app", "uncached", 403),
        (&valid, "team/app", "1", 403),
        (&expired, "up/app", "1", 401),
        (&expired, "up/public", "1", 200),
        // As an anonymous client may.
        (&valid, "up/public", "uncached", 200),
    ] {
        assert_eq!(
            status(token, repository, reference).await,
            expected,
            "{repository} {reference}"
        );
    }
    let bearer =
        fetch_bearer_token(&admin.logged_in("oidc", &valid), "repository:up/app:pull").await;
    for (tag, expected) in [("1", 200), ("uncached", 403)] {
        let path = format!("/v2/up/app/manifests/{tag}");
        assert_eq!(
            status_with_bearer(&admin.anonymous(), Method::GET, &path, &bearer).await,
            expected
        );
    }
    put("/api/v1/upstreams/up", json!({"open": true})).await;
    assert_eq!(status(&valid, "up/app", "1").await, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_clients_use_the_credentials_only_if_the_operator_allows_it() {
    let (origin, cluster) = tokio::join!(Cluster::start(1), Cluster::start_with_accounts(1, &[]));
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    upstream.require_tokens();
    let image = Image::small("private");
    push_to_origin(&origin, "app", "v1", &image).await;
    let admin = cluster.client(0);
    let anonymous = admin.anonymous();
    let path = "/api/v1/upstreams/corp";
    let settings = json!({"registry": upstream.url(), "user": USER, "password": PASSWORD});
    expect_ok(call(&admin, Method::PUT, path, &settings).await);
    let warning = "every image under corp that is cached with the credentials of upstream corp";
    for prefix in ["*", "corp"] {
        let mut policy = command(&["policy", "set", prefix, "visibility=public", "--dry-run"]);
        let preview = output_text(&run(policy.arg("--data-dir").arg(cluster.data_dir(0))));
        assert!(preview.contains(warning), "{preview}");
    }
    put_policy(&admin, "corp", json!({"visibility": "public"})).await;
    // The other order of the two changes warns too.
    expect_ok(call(&admin, Method::DELETE, path, &serde_json::Value::Null).await);
    let added = expect_ok(call(&admin, Method::PUT, path, &settings).await);
    assert!(added["effects"].to_string().contains(warning), "{added}");
    let assert_denied = async || {
        let response = anonymous.manifest("corp/app", "v2").await.unwrap();
        let body = response.text().await.unwrap();
        assert!(body.contains("requires authentication"), "{body}");
    };
    assert_denied().await;

    expect_ok(call(&admin, Method::PUT, path, &json!({"needs_login": false})).await);
    pull(&anonymous, "corp/app", "v1", &image).await;

    // A file that does not repeat the choice gets the default.
    let declared = json!({"registry": upstream.url(), "user": USER});
    let file = json!({"configuration": {"upstreams": {"corp": declared}}});
    expect_ok(call(&admin, Method::POST, "/api/v1/configuration", &file).await);
    assert_denied().await;
}
