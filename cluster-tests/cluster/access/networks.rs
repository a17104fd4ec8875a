//! Who may set network rules, and which credentials they limit. `external/access/networks.rs` tests
//! them behind a proxy.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::admin::{
    call, expect_ok, fetch_bearer_token, push_small_image, put_policy, put_user,
    status_with_bearer, token,
};
use crate::harness::client::Client;
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{output_text, run_async};
use crate::harness::issuer::Issuer;
use crate::harness::wait::eventually;

const PASSWORD: &str = "a-password-of-its-own";
const TAGS: &str = "/v2/acme/app/tags/list";

/// Returns an anonymous client at the address `127.0.NETWORK.1`.
fn client_in(cluster: &Cluster, network: u8) -> Client {
    let address = IpAddr::V4(Ipv4Addr::new(127, 0, network, 1));
    let http = reqwest::Client::builder().no_proxy().local_address(address);
    Client::with_http_client(
        format!("http://{}", cluster.registry(0)),
        http.build().unwrap(),
    )
}

async fn put(client: &Client, path: &str, body: Value) -> (StatusCode, Value) {
    call(client, Method::PUT, &format!("/api/v1/{path}"), &body).await
}

async fn limit(client: &Client, name: &str, from: &str) -> StatusCode {
    put(
        client,
        &format!("accounts/{name}/networks"),
        json!({"from": [from]}),
    )
    .await
    .0
}

#[tokio::test(flavor = "multi_thread")]
async fn limited_user_cannot_create_a_way_out() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, inside, outside) = (
        cluster.client(0),
        client_in(&cluster, 1),
        client_in(&cluster, 2),
    );
    push_small_image(&cluster, "acme/app").await;
    put_user(&admin, "ann", PASSWORD, &["acme/*:admin"]).await;
    let robot = json!({"kind": "token", "grants": [{"grant": "acme/app:pull"}]});
    expect_ok(put(&admin, "accounts/unlimited", robot.clone()).await);
    assert_eq!(limit(&admin, "ann", "127.0.1.0/24").await, 200);
    let ann = inside.logged_in("ann", PASSWORD);
    for (name, body) in [
        ("robot", robot.clone()),
        ("key", json!({"kind": "key", "owner": "ann"})),
    ] {
        let created = expect_ok(put(&ann, &format!("accounts/{name}"), body).await);
        let name = created["name"].as_str().unwrap();
        for (client, expected) in [(&inside, 200), (&outside, 401)] {
            let client = client.logged_in(name, created["secret"].as_str().unwrap());
            assert_eq!(client.get(TAGS).await.unwrap().status(), expected, "{name}");
        }
    }
    let mut wide = robot;
    wide["from"] = json!(["127.0.0.0/8"]);
    assert_eq!(put(&ann, "accounts/wide", wide).await.0, 403);
    for name in ["ann", "robot"] {
        assert_eq!(limit(&ann, name, "any").await, 403);
    }
    assert_eq!(limit(&ann, "robot", "127.0.1.0/25").await, 200);
    assert_eq!(limit(&admin, "robot", "any").await, 409);
    assert_eq!(
        put(
            &admin,
            "accounts/robot/grants",
            json!({"grant": "acme/app:pull,report"})
        )
        .await
        .0,
        409
    );
    let rotated = call(
        &ann,
        Method::POST,
        "/api/v1/accounts/unlimited/rotate",
        &json!({}),
    )
    .await;
    assert_eq!(rotated.0, 403);
    assert_eq!(
        put(
            &ann,
            "policies/acme",
            json!({"anonymous-from": "127.0.2.0/24"})
        )
        .await
        .0,
        403
    );
    for bad in ["127.0.1.1/24", "127.0.1.0/33", "office"] {
        assert_eq!(limit(&admin, "ann", bad).await, 400, "{bad}");
    }

    // Only the admin socket may leave the caller without an administrator.
    let (status, body) = put(
        &admin,
        "accounts/admin/networks",
        json!({"from": ["2001:db8::/32"]}),
    )
    .await;
    assert!(
        status == 400 && body.to_string().contains("administrator"),
        "{body}"
    );
    assert_eq!(
        limit(&cluster.socket_client(0), "admin", "2001:db8::/32").await,
        200
    );
    assert_eq!(admin.get(TAGS).await.unwrap().status(), 401);
    assert_eq!(limit(&cluster.socket_client(0), "admin", "any").await, 200);
    assert_eq!(admin.get(TAGS).await.unwrap().status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_limits_a_ci_identity_and_opens_a_prefix() {
    let (cluster, issuer) = tokio::join!(Cluster::start_with_accounts(1, &[]), Issuer::start());
    let (inside, outside) = (client_in(&cluster, 1), client_in(&cluster, 2));
    push_small_image(&cluster, "acme/app").await;
    let (file, login) = (
        cluster.dir().join("registry.yaml"),
        format!("admin:{ADMIN_PASSWORD}"),
    );
    let run = async |args: &[&str]| {
        let output =
            run_async(&[args, &["--server", &cluster.servers(), "--user", &login]].concat()).await;
        assert!(output.status.success(), "{}", output_text(&output));
        String::from_utf8(output.stdout).unwrap()
    };
    let identity = json!({"issuer": issuer.url, "audience": "registry.acme", "claims": {"repository": "acme/*"},
        "grants": ["acme/app:pull"], "from": ["127.0.1.0/24", "2001:db8::/32"]});
    let declared = json!({"ci": {"forge": identity}, "policies": {"acme": {"anonymous-from": "127.0.3.0/24"}}});
    std::fs::write(&file, declared.to_string()).unwrap();
    run(&["apply", "--yes", "-f", file.to_str().unwrap()]).await;

    let job = issuer.token(|_| {});
    let token =
        fetch_bearer_token(&inside.logged_in("oidc", &job), "repository:acme/app:pull").await;
    assert_eq!(
        status_with_bearer(&inside, Method::GET, TAGS, &token).await,
        200
    );
    assert_eq!(
        status_with_bearer(&outside, Method::GET, TAGS, &token).await,
        401
    );
    assert_eq!(
        outside
            .logged_in("oidc", &job)
            .get("/token")
            .await
            .unwrap()
            .status(),
        401
    );
    assert_eq!(
        client_in(&cluster, 3).get(TAGS).await.unwrap().status(),
        200
    );

    let dumped = run(&["dump"]).await;
    assert!(
        dumped.contains("2001:db8::/32") && dumped.contains("127.0.3.0/24"),
        "{dumped}"
    );
    run(&["ci", "limit", "forge", "--from", "any"]).await;
    run(&["policy", "unset", "acme", "anonymous-from"]).await;
    assert_eq!(
        status_with_bearer(&outside, Method::GET, TAGS, &token).await,
        200
    );
    assert_eq!(
        client_in(&cluster, 3).get(TAGS).await.unwrap().status(),
        401
    );
    std::fs::write(&file, &dumped).unwrap();
    run(&["apply", "--yes", "-f", file.to_str().unwrap()]).await;
    assert_eq!(run(&["dump"]).await, dumped);

    // The job now matches two identities, and its address drops one.
    let mut open = identity;
    open["from"] = json!(["127.0.4.0/24"]);
    std::fs::write(&file, json!({"ci": {"open": open}}).to_string()).unwrap();
    run(&["apply", "--yes", "-f", file.to_str().unwrap()]).await;
    fetch_bearer_token(
        &client_in(&cluster, 4).logged_in("oidc", &job),
        "repository:acme/app:pull",
    )
    .await;
    eventually(
        "the dropped identity is audited",
        Duration::from_secs(20),
        || async {
            let is_refusal = |line: &str| {
                ["forge", "network-check", "127.0.4."]
                    .iter()
                    .all(|part| line.contains(part))
            };
            run(&["audit"]).await.lines().any(is_refusal).then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_or_empty_value_lifts_no_limit() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "acme/app").await;
    let apply = async |declared: Value| {
        call(
            &admin,
            Method::POST,
            "/api/v1/configuration",
            &json!({"configuration": declared, "prune": true}),
        )
        .await
    };
    let open = json!({"anonymous-from": "127.0.3.0/24"});
    for policies in [
        json!({"acme": open, "acme/app": {"anonymous-from": "none"}}),
        json!({"acme": open}),
    ] {
        expect_ok(apply(json!({"policies": policies})).await);
        assert_eq!(
            client_in(&cluster, 3).get(TAGS).await.unwrap().status(),
            401
        );
    }
    let closed = expect_ok(
        put(
            &admin,
            "policies/acme/team",
            json!({"visibility": "private"}),
        )
        .await,
    );
    assert!(
        closed
            .to_string()
            .contains("anyone in 127.0.3.0/24 can still pull"),
        "{closed}"
    );
    assert_eq!(
        apply(json!({"robots": {"deploy": {"from": []}}})).await.0,
        400
    );
    expect_ok(apply(json!({"robots": {"deploy": {"expires": "2099-01-01T00:00:00Z"}}})).await);
    assert!(
        expect_ok(apply(json!({"robots": {"deploy": {}}})).await)
            .to_string()
            .contains("widens access: no expiry")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_right_password_is_delayed_outside_the_networks() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    put_user(&cluster.client(0), "ann", PASSWORD, &[]).await;
    assert_eq!(limit(&cluster.client(0), "ann", "127.0.1.0/24").await, 200);
    let [inside, outside] = [1, 2].map(|n| client_in(&cluster, n).logged_in("ann", PASSWORD));
    assert_eq!(inside.get("/v2/").await.unwrap().status(), 200);
    let guesses = async {
        for _ in 0..30 {
            assert_eq!(outside.get("/v2/").await.unwrap().status(), 401);
        }
    };
    assert!(
        tokio::time::timeout(std::time::Duration::from_secs(5), guesses)
            .await
            .is_err()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_an_untrusted_proxy_match_no_rule() {
    let trusted = [("ROADSTEAD_REGISTRY__TRUSTED_PROXIES", "127.0.9.1")];
    let cluster = Cluster::start_with_accounts(1, &trusted).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "acme/app").await;
    put_policy(&admin, "acme", json!({"anonymous-from": "127.0.1.0/24"})).await;
    let secret = token(&admin, "robot", &["acme/*:pull"]).await;
    assert_eq!(limit(&admin, "robot", "127.0.1.0/24").await, 200);
    for (network, name, value, expected) in [
        (1, "accept", "*/*", 200),
        (1, "x-forwarded-for", "192.0.2.77", 401),
        (1, "x-forwarded-for", "127.0.1.2", 401),
        (1, "forwarded", "for=192.0.2.77", 401),
        (1, "x-real-ip", "192.0.2.77", 401),
        (9, "x-forwarded-for", "127.0.1.1", 200),
        // The untrusted proxy is in front of the trusted one.
        (9, "x-forwarded-for", "192.0.2.77, 127.0.1.1", 401),
    ] {
        let anonymous = client_in(&cluster, network);
        let robot = anonymous.logged_in("robot", &secret);
        for (client, path) in [
            (&anonymous, TAGS),
            (&robot, "/v2/"),
            (&robot, "/api/v1/whoami"),
        ] {
            let response = client
                .request(Method::GET, path)
                .header(name, value)
                .send()
                .await;
            assert_eq!(
                response.unwrap().status(),
                expected,
                "{path} with {name}: {value}"
            );
        }
    }
    let request = admin
        .request(Method::GET, "/v2/")
        .header("x-forwarded-for", "192.0.2.77");
    assert_eq!(
        request.send().await.unwrap().status(),
        200,
        "admin has no rule"
    );
    eventually(
        "the status names the proxy",
        Duration::from_secs(20),
        || async {
            let conditions = cluster.status(0).await?["conditions"].to_string();
            (conditions.contains("proxy_untrusted") && conditions.contains("127.0.1.1"))
                .then_some(())
        },
    )
    .await;
}
