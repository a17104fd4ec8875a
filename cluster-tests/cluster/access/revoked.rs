//! Revocation takes effect promptly in every region and does not disturb other credentials. Also
//! covers authentication in an isolated region.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{
    call, expect_ok, fetch_bearer_token, push_small_image, put_user, status_with_bearer, token,
};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::load::pace;
use crate::harness::wait::eventually;
use crate::harness::{report_duration, rounds};

const MANIFEST: &str = "/v2/acme/app/manifests/v1";

/// Pulls until `stop` is set, and returns the failures.
async fn pull_until_stopped(
    client: Client,
    stop: Arc<AtomicBool>,
    pulls: Arc<AtomicUsize>,
) -> Vec<String> {
    let mut failed = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        match client.get(MANIFEST).await {
            Ok(response) if response.status() == 200 => {}
            Ok(response) => failed.push(response.status().to_string()),
            Err(error) => failed.push(error.to_string()),
        }
        pulls.fetch_add(1, Ordering::Relaxed);
        pace().await;
    }
    failed
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_token_is_rejected_in_all_regions() {
    let cluster = Cluster::start_with_accounts(3, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "acme/app").await;
    let kept = token(&admin, "kept", &["acme/*:pull"]).await;
    let (stop, pulls) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicUsize::new(0)),
    );
    for i in 0..3 {
        let client = cluster.client(i).logged_in("kept", &kept);
        eventually(
            "the account is replicated",
            Duration::from_secs(5),
            || async { (client.get(MANIFEST).await.ok()?.status() == 200).then_some(()) },
        )
        .await;
    }
    let load: Vec<_> = (0..3)
        .map(|i| {
            let client = cluster.client(i).logged_in("kept", &kept);
            roadstead::util::tasks::Tasks::new().spawn(pull_until_stopped(
                client,
                stop.clone(),
                pulls.clone(),
            ))
        })
        .collect();
    for n in 0..rounds(3).min(10) {
        let name = format!("t{n}");
        let secret = token(&admin, &name, &["acme/*:pull"]).await;
        let clients: Vec<Client> = (0..3)
            .map(|i| cluster.client(i).logged_in(&name, &secret))
            .collect();
        let mut access_tokens = Vec::new();
        for client in &clients {
            eventually(
                "the account is replicated",
                Duration::from_secs(5),
                || async { (client.get(MANIFEST).await.ok()?.status() == 200).then_some(()) },
            )
            .await;
            access_tokens.push(fetch_bearer_token(client, "repository:acme/app:pull").await);
        }
        let path = format!("/api/v1/accounts/{name}");
        expect_ok(call(&admin, Method::DELETE, &path, &Value::Null).await);
        let revoked = Instant::now();
        // No cache outlives the account: a region rejects the first request after it has applied
        // the deletion.
        for (i, (client, access_token)) in clients.iter().zip(&access_tokens).enumerate() {
            eventually(
                "the deletion is applied",
                Duration::from_secs(30),
                || async {
                    let account = cluster.client(i).get(&path).await.ok()?;
                    (account.status() == 404).then_some(())
                },
            )
            .await;
            assert_eq!(client.get(MANIFEST).await.unwrap().status(), 401);
            let by_token = status_with_bearer(client, Method::GET, MANIFEST, access_token).await;
            assert_eq!(by_token, 401);
        }
        report_duration("revocation", revoked.elapsed(), Duration::from_secs(1));
    }
    stop.store(true, Ordering::Relaxed);
    for load in load {
        assert_eq!(load.await.unwrap(), Vec::<String>::new());
    }
    assert!(pulls.load(Ordering::Relaxed) > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn credential_changes_invalidate_tokens() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "acme/app").await;
    put_user(&admin, "ann", "the-first-password", &["acme/*:pull"]).await;
    let ann = admin.logged_in("ann", "the-first-password");
    let access_token = fetch_bearer_token(&ann, "repository:acme/app:pull").await;
    let status = |token: String| {
        let admin = admin.clone();
        async move {
            status_with_bearer(&admin, Method::GET, MANIFEST, &token)
                .await
                .as_u16()
        }
    };
    assert_eq!(status(access_token.clone()).await, 200);
    // Users can change their own password.
    let path = "/api/v1/accounts/ann/password";
    let weak = call(&ann, Method::PUT, path, &json!({"password": "short"})).await;
    assert_eq!(weak.0, 400);
    expect_ok(
        call(
            &ann,
            Method::PUT,
            path,
            &json!({"password": "the-second-password"}),
        )
        .await,
    );
    assert_eq!(ann.get(MANIFEST).await.unwrap().status(), 401);
    assert_eq!(status(access_token).await, 401);
    let ann = admin.logged_in("ann", "the-second-password");
    let access_token = fetch_bearer_token(&ann, "repository:acme/app:pull").await;
    let grant_path = "/api/v1/accounts/ann/grants?pattern=acme/*";
    expect_ok(call(&admin, Method::DELETE, grant_path, &Value::Null).await);
    assert_eq!(
        status(access_token).await,
        401,
        "the account lost its grant"
    );
    assert_eq!(ann.get(MANIFEST).await.unwrap().status(), 403);

    let old = token(&admin, "ci", &["acme/*:pull"]).await;
    let rotate = |body: Value| {
        let admin = admin.clone();
        async move { expect_ok(call(&admin, Method::POST, "/api/v1/accounts/ci/rotate", &body).await) }
    };
    let pull_with = |secret: &str| {
        let client = admin.logged_in("ci", secret);
        async move { client.get(MANIFEST).await.unwrap().status().as_u16() }
    };
    let new = rotate(json!({"keep_old_seconds": 3600})).await["secret"]
        .as_str()
        .unwrap()
        .to_owned();
    assert_eq!((pull_with(&old).await, pull_with(&new).await), (200, 200));
    let old_token =
        fetch_bearer_token(&admin.logged_in("ci", &old), "repository:acme/app:pull").await;
    let newest = rotate(json!({})).await["secret"]
        .as_str()
        .unwrap()
        .to_owned();
    assert_eq!(
        (
            pull_with(&old).await,
            pull_with(&new).await,
            pull_with(&newest).await
        ),
        (401, 401, 200)
    );
    assert_eq!(status(old_token).await, 401, "issued for a revoked secret");
    expect_ok(call(&admin, Method::POST, "/api/v1/signing-keys", &Value::Null).await);
    let signed =
        fetch_bearer_token(&admin.logged_in("ci", &newest), "repository:acme/app:pull").await;
    expect_ok(call(&admin, Method::POST, "/api/v1/signing-keys", &Value::Null).await);
    assert_eq!(
        status(signed).await,
        200,
        "a retired signing key still verifies"
    );
    // Dropping a leaked signing key invalidates every token that it signed.
    let signed =
        fetch_bearer_token(&admin.logged_in("ci", &newest), "repository:acme/app:pull").await;
    assert_eq!(status(signed.clone()).await, 200);
    let drop = "/api/v1/signing-keys?drop_old=true";
    let keys = expect_ok(call(&admin, Method::POST, drop, &Value::Null).await);
    assert_eq!(keys["keys"].as_array().unwrap().len(), 1);
    assert_eq!(status(signed).await, 401);
    assert_eq!(pull_with(&newest).await, 200);
}

/// An isolated region verifies passwords, issues tokens and serves private images.
#[tokio::test(flavor = "multi_thread")]
async fn isolated_region_authenticates_users() {
    let mut cluster = Cluster::start_with_accounts(3, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "acme/app").await;
    put_user(&admin, "ann", "the-right-password", &["acme/*:pull"]).await;
    let robot = token(&admin, "robot", &["acme/*:pull"]).await;
    let isolated = cluster.client(2);
    for (name, secret) in [("ann", "the-right-password"), ("robot", robot.as_str())] {
        let client = isolated.logged_in(name, secret);
        eventually(
            "the account is replicated",
            Duration::from_secs(5),
            || async { (client.get(MANIFEST).await.ok()?.status() == 200).then_some(()) },
        )
        .await;
    }
    let before = fetch_bearer_token(
        &admin.logged_in("robot", &robot),
        "repository:acme/app:pull",
    )
    .await;
    // Two regions have the blobs when a push is acknowledged, and the third soon after.
    cluster.wait_healthy(Duration::from_secs(30)).await;
    cluster.kill(0);
    cluster.kill(1);
    for (name, secret) in [("ann", "the-right-password"), ("robot", robot.as_str())] {
        let client = isolated.logged_in(name, secret);
        assert_eq!(client.get(MANIFEST).await.unwrap().status(), 200);
        let access_token = fetch_bearer_token(&client, "repository:acme/app:pull").await;
        assert_eq!(
            status_with_bearer(&isolated, Method::GET, MANIFEST, &access_token).await,
            200
        );
        let image = client
            .manifest("acme/app", "v1")
            .await
            .unwrap()
            .bytes()
            .await
            .unwrap();
        let manifest: Value = serde_json::from_slice(&image).unwrap();
        let digest = manifest["config"]["digest"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap();
        assert_eq!(
            client.blob("acme/app", &digest).await.unwrap().status(),
            200
        );
    }
    assert_eq!(
        status_with_bearer(&isolated, Method::GET, MANIFEST, &before).await,
        200,
        "a token issued by a lost region stays valid"
    );
    assert_eq!(
        isolated
            .logged_in("ann", "wrong")
            .get(MANIFEST)
            .await
            .unwrap()
            .status(),
        401
    );
    assert_eq!(
        isolated.anonymous().get(MANIFEST).await.unwrap().status(),
        401
    );
    let other = isolated
        .logged_in("ann", "the-right-password")
        .get("/v2/other/tags/list")
        .await;
    assert_eq!(other.unwrap().status(), 403);
}

/// Returns the first response of a region that is starting.
async fn first_response(client: &Client) -> reqwest::Response {
    let get = || async { client.get(MANIFEST).await.ok() };
    eventually("the region listens", Duration::from_secs(30), get).await
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_region_refuses_a_robot_that_was_removed_meanwhile() {
    let mut cluster = Cluster::start_with_accounts(3, &[]).await;
    push_small_image(&cluster, "acme/app").await;
    let secret = token(&cluster.client(0), "bot", &["*:pull"]).await;
    let leader = cluster.leader().await;
    let bot = cluster.client(leader).logged_in("bot", &secret);
    assert_eq!(first_response(&bot).await.status(), 200);
    cluster.kill(leader);
    let admin = cluster.client((leader + 1) % 3);
    expect_ok(call(&admin, Method::DELETE, "/api/v1/accounts/bot", &Value::Null).await);
    cluster.run(leader);
    assert_eq!(first_response(&bot).await.status(), 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_region_gives_a_removed_administrator_no_backup() {
    let mut cluster = Cluster::start_with_accounts(3, &[]).await;
    let image = push_small_image(&cluster, "acme/app").await;
    let secret = token(&cluster.client(0), "bot", &["*:admin"]).await;
    let bot = cluster.client(2).logged_in("bot", &secret);
    let blob = format!("/api/v1/backup/blobs/{}", image.blobs[0].0);
    let (metadata, audit) = ("/api/v1/backup/metadata", "/api/v1/audit");
    let exports = [metadata, &blob, audit, "/api/v1/configuration"];
    let status = async |client: &Client, path: &str| client.get(path).await.unwrap().status();
    for path in exports {
        assert_eq!(status(&bot, path).await, 200, "{path}");
    }
    let webhook = "/api/v1/webhooks/chat";
    let settings = serde_json::json!({"url": "http://127.0.0.1:1/hook/9f8e7d6c5b4a"});
    expect_ok(call(&bot, Method::PUT, webhook, &settings).await);
    assert_eq!(bot.json(webhook).await.unwrap()["url"], settings["url"]);
    cluster.kill(2);
    let admin = cluster.client(0);
    expect_ok(call(&admin, Method::DELETE, "/api/v1/accounts/bot", &Value::Null).await);
    cluster.kill(0);
    cluster.kill(1);
    cluster.run(2);
    assert_eq!(first_response(&bot).await.status(), 200);
    for path in exports {
        assert_eq!(status(&bot, path).await, 503, "{path}");
    }
    for path in ["/token", "/api/v1/repositories", "/api/v1/status"] {
        assert_eq!(status(&bot, path).await, 200, "{path}");
    }
    for path in [webhook, "/api/v1/webhooks"] {
        let shown = bot.json(path).await.unwrap().to_string();
        assert!(shown.contains("http://127.0.0.1:1/...\""), "{shown}");
    }
    for path in [metadata, audit] {
        assert_eq!(status(&cluster.socket_client(2), path).await, 200, "{path}");
    }
    // No request succeeds while the node catches up, not even one that it has already authenticated.
    cluster.run(0);
    cluster.run(1);
    eventually("the robot is unknown", Duration::from_secs(60), || async {
        let status = status(&bot, metadata).await;
        assert_ne!(status, 200);
        (status == 401).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_does_not_reset_the_age_of_a_partitioned_region() {
    let mut cluster = Cluster::start_with_accounts(3, &[]).await;
    push_small_image(&cluster, "acme/app").await;
    let secret = token(&cluster.client(0), "bot", &["*:pull"]).await;
    let bot = cluster.client(2).logged_in("bot", &secret);
    let age_ms = || async {
        let response = first_response(&bot).await;
        assert_eq!(response.status(), 200);
        let age = response.headers().get("roadstead-staleness-ms")?;
        age.to_str().unwrap().parse::<u64>().ok()
    };
    cluster.kill(0);
    cluster.kill(1);
    let is_old = || async { age_ms().await.filter(|age| *age > 8000) };
    let before = eventually("the state is old", Duration::from_secs(30), is_old).await;
    cluster.kill(2);
    cluster.run(2);
    let after = age_ms().await.unwrap();
    assert!(after >= before, "{before} ms, then {after} ms");
    cluster.kill(2);
    cluster.set_env("ROADSTEAD_REGISTRY__AUTH_MAX_STALE", "8");
    cluster.run(2);
    assert_eq!(first_response(&bot).await.status(), 503);
}

/// `auth_max_stale` (off by default) makes a region fail instead of using outdated permissions.
#[tokio::test(flavor = "multi_thread")]
async fn stale_region_serves_only_public_images() {
    let env = [("ROADSTEAD_REGISTRY__AUTH_MAX_STALE", "1")];
    let mut cluster = Cluster::start_with_accounts(3, &env).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "acme/app").await;
    push_small_image(&cluster, "open/app").await;
    crate::access::set_visibility(&admin, "open", "public").await;
    put_user(&admin, "ann", "the-right-password", &["*:pull"]).await;
    let ann = cluster.client(2).logged_in("ann", "the-right-password");
    let public = "/v2/open/app/manifests/v1";
    let status = |path: &'static str| {
        let ann = ann.clone();
        async move { ann.get(path).await.unwrap().status().as_u16() }
    };
    eventually(
        "the account is replicated",
        Duration::from_secs(5),
        || async { (status(MANIFEST).await == 200 && status(public).await == 200).then_some(()) },
    )
    .await;
    cluster.kill(0);
    cluster.kill(1);
    eventually(
        "the account data is stale",
        Duration::from_secs(20),
        || async { (status(MANIFEST).await == 503).then_some(()) },
    )
    .await;
    assert_eq!(status(public).await, 200);
    assert_eq!(status("/api/v1/contents/acme/app:v1").await, 503);
    assert_eq!(status("/api/v1/contents/open/app:v1").await, 200);
    let token = fetch_bearer_token(&ann.anonymous(), "repository:open/app:pull").await;
    assert_eq!(
        status_with_bearer(&ann, Method::GET, public, &token).await,
        200
    );
}
