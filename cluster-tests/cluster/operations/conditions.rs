//! The conditions that a node can find only by observing its clients and its peers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, token};
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::run_line;
use crate::harness::issuer::Issuer;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the message of each condition that has this `code`, by subject.
async fn conditions(client: &Client, code: &str) -> BTreeMap<String, String> {
    let status = expect_ok(call(client, Method::GET, "/api/v1/status", &Value::Null).await);
    let all = status["conditions"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let selected = all.filter(|it| it["code"] == code);
    selected
        .map(|it| (text(&it["subject"]), text(&it["message"])))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_login_counts_only_with_evidence_that_it_is_no_stranger() {
    let (cluster, issuer, forger) = tokio::join!(
        Cluster::start_with_accounts(1, &[]),
        Issuer::start(),
        Issuer::start()
    );
    let admin = cluster.client(0);
    let trust = json!({"issuer": issuer.url, "audience": "registry.acme", "claims": {"repository": "acme/*"}});
    let identity = json!({"kind": "ci", "grants": [{"grant": "*:pull"}], "ci": trust});
    expect_ok(call(&admin, Method::PUT, "/api/v1/accounts/pods", &identity).await);
    let secret = token(&admin, "robot", &["*:pull"]).await;
    let login = async |host: u8, name: &str, password: &str| {
        let http = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        let http = http.local_address(IpAddr::from([127, 0, 0, host])).build();
        let base = format!("http://{}", cluster.registry(0));
        let client = Client::with_http_client(base, http.unwrap()).logged_in(name, password);
        client.get("/token").await.unwrap().status()
    };
    let rejected =
        async || Vec::from_iter(conditions(&admin, "logins_rejected").await.into_values());
    let valid = |id: u8| issuer.token(|claims| claims["jti"] = id.into());
    let forged = forger.token(|claims| claims["iss"] = issuer.url.clone().into());
    assert_eq!(login(2, "robot", &secret).await, 200);
    assert_eq!(login(2, "oidc", &valid(1)).await, 200);

    // A stranger can guess, forge a token, or get a real one for another repository.
    let foreign = issuer
        .token(|claims| (claims["repository"], claims["exp"]) = (json!("evil/app"), json!(1)));
    for (name, password) in [
        ("robot", "rst_guess"),
        ("oidc", &forged),
        ("oidc", &foreign),
    ] {
        assert_eq!(login(3, name, password).await, 401);
    }
    assert_eq!(rejected().await, [""; 0]);

    // At an address where the account has worked, the same failures count until it works again.
    for (name, wrong, right, expected) in [
        (
            "robot",
            "rst_guess",
            &secret,
            "of robot that recently worked: the password or secret is wrong",
        ),
        (
            "oidc",
            &forged,
            &valid(2),
            "of pods that recently worked: the token is invalid",
        ),
    ] {
        assert_eq!(login(2, name, wrong).await, 401);
        assert!(
            rejected().await.concat().contains(expected),
            "{:?}",
            rejected().await
        );
        assert_eq!(login(2, name, right).await, 200);
        assert_eq!(rejected().await, [""; 0]);
    }

    // A verified token and a secret that once worked count from anywhere.
    assert_eq!(
        login(3, "oidc", &issuer.token(|claims| claims["exp"] = json!(1))).await,
        401
    );
    assert!(
        rejected()
            .await
            .concat()
            .contains("of pods that recently worked: the token is invalid, because it has expired")
    );
    let reader = admin.logged_in("robot", &secret);
    assert!(conditions(&reader, "logins_rejected").await.is_empty());
    for name in ["robot", "pods"] {
        let path = format!("/api/v1/accounts/{name}");
        assert!(
            call(&admin, Method::DELETE, &path, &Value::Null)
                .await
                .0
                .is_success()
        );
    }
    assert_eq!(login(3, "robot", &secret).await, 401);
    assert_eq!(login(2, "oidc", &valid(3)).await, 401);
    let found = conditions(&admin, "logins_rejected").await;
    for subject in ["account pods", "account robot"] {
        assert!(found[subject].contains("has been deleted"), "{found:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_robot_is_still_recognized_after_a_restart() {
    let env = [("ROADSTEAD_TEST__STATUS_MINUTE", "500")];
    let mut cluster = Cluster::start_with_accounts(1, &env).await;
    let admin = cluster.client(0);
    let secret = token(&admin, "robot", &["*:pull"]).await;
    let (robot, outdated) = (
        admin.logged_in("robot", &secret),
        admin.logged_in("robot", "rst_old"),
    );
    assert_eq!(robot.get("/token").await.unwrap().status(), 200);
    // This takes four of the shortened minutes, in which the node also stores the address.
    for _start in 0..2 {
        eventually("the robot is reported", TIMEOUT, || async {
            assert_eq!(outdated.get("/token").await.ok()?.status(), 401);
            let found = conditions(&admin, "logins_failing").await;
            found.contains_key("account robot").then_some(())
        })
        .await;
        cluster.stop(0);
        cluster.run(0);
        cluster.wait_ready(TIMEOUT).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expiring_access_key_is_a_notice_and_does_not_hide_a_robot() {
    const DAY: u64 = 86_400;
    let env = [("ROADSTEAD_TEST__STATUS_MINUTE", "500")];
    let mut cluster = Cluster::start_with_accounts(1, &env).await;
    let (admin, mut clients) = (cluster.client(0), Vec::new());
    for (name, kind, days) in [("laptop", "key", 90), ("robot", "token", 92)] {
        let body = json!({"kind": kind, "grants": [{"grant": "*:pull"}], "expires_in_seconds": days * DAY});
        let created = expect_ok(
            call(
                &admin,
                Method::PUT,
                &format!("/api/v1/accounts/{name}"),
                &body,
            )
            .await,
        );
        clients.push(admin.logged_in(name, created["secret"].as_str().unwrap()));
    }
    cluster.stop(0);
    cluster.set_env("ROADSTEAD_TEST__CLOCK_AHEAD", &(85 * DAY).to_string());
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    let gauge = "roadstead_expiry_timestamp_seconds{kind=\"account\"}";
    // An account is listed once it is in use.
    for (client, labels, is_exported) in [
        (
            &clients[0],
            "code=\"personal_expiry\",severity=\"notice\"",
            false,
        ),
        (&clients[1], "code=\"expiring\",severity=\"warning\"", true),
    ] {
        assert_eq!(client.get("/token").await.unwrap().status(), 200);
        let condition = format!("roadstead_condition{{{labels}}}");
        eventually(&condition, TIMEOUT, || async {
            let has_date = cluster.metric(0, gauge).await > 0.0;
            (cluster.metric(0, &condition).await == 1.0 && has_date == is_exported).then_some(())
        })
        .await;
    }
    let expiries = &cluster.status(0).await.unwrap()["expiries"];
    assert_eq!(expiries[1]["subject"], "account robot");
    let robot_seconds = expiries[1]["expires_at_ms"].as_u64().unwrap() / 1000;
    assert_eq!(cluster.metric(0, gauge).await, robot_seconds as f64);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_large_packets_stall_writes_although_heartbeats_arrive() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_healthy(TIMEOUT).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    cluster.kill((leader + 2) % 3);
    cluster.drop_large_data(leader);
    let (client, image) = (
        cluster.client(leader),
        Image::with_long_manifest("stall", 256 << 10),
    );
    let wait_for_pushes = async |expected: &str| {
        for region in [leader, follower] {
            eventually(&format!("pushes are {expected}"), TIMEOUT, || async {
                let status = cluster.status(region).await?;
                (status["pushes"] == expected).then_some(())
            })
            .await;
        }
    };
    let stalled = async {
        wait_for_pushes("no").await;
        conditions(&cluster.client(follower), "writes_stalled").await
    };
    let (pushed, found) = tokio::join!(client.push("team/app", "v1", &image), stalled);
    assert_eq!(pushed.unwrap(), 503);
    assert_eq!(Vec::from_iter(found.keys()), ["cluster"]);

    cluster.heal();
    wait_for_pushes("yes").await;
    assert_eq!(client.push("team/app", "v1", &image).await.unwrap(), 201);
}

/// The routine test of new connections is five minutes away.
#[tokio::test(flavor = "multi_thread")]
async fn firewall_is_found_as_soon_as_it_fails_pushes() {
    let cluster = Cluster::start(2).await;
    cluster.wait_healthy(TIMEOUT).await;
    cluster.refuse_new_connections(0);
    let client = cluster.client(1);
    // More layers than the pool has idle connections.
    let layers = (0..16).map(|seed| random_bytes(seed, 3 << 20));
    let image = Image::new("firewall", layers.collect());
    let pushes = async {
        loop {
            let uploads = image
                .blobs
                .iter()
                .map(|(digest, bytes)| client.push_blob("team/app", digest, bytes.clone()));
            join_all(uploads).await;
            let _ = client.push("team/app", "v1", &image).await;
        }
    };
    let found = eventually("the status shows the firewall", TIMEOUT, || async {
        let status = cluster.status(1).await?;
        let found = conditions(&client, "new_connections_fail").await;
        (status["serving"]["r2"]["pushes"] == "degraded").then_some(found)
    });
    let found = tokio::select! {
        found = found => found,
        () = pushes => unreachable!("the pushes never end"),
    };
    assert_eq!(Vec::from_iter(found.keys()), ["region r2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn firewall_for_new_connections_is_found_on_request_and_disturbs_nothing() {
    let mut cluster = Cluster::start(3).await;
    let check = "status --check-connections";
    for region in 0..3 {
        cluster.wait_for_pings(region).await;
    }
    cluster.wait_healthy(TIMEOUT).await;
    assert!(run_line(&cluster, check, true).contains("6 of 6 new connections passed"));
    let tolerance = async |expected: f64| {
        eventually("the tolerance is exported", TIMEOUT, || async {
            (cluster.metric(2, "roadstead_failure_tolerance").await == expected).then_some(())
        })
        .await;
    };
    tolerance(1.0).await;
    let term = cluster.status(0).await.unwrap()["term"].clone();

    cluster.refuse_new_connections(2);
    let text = run_line(&cluster, check, false);
    assert!(
        text.contains("r1    r3  failed") && text.contains("4 of 6 new connections passed"),
        "{text}"
    );
    let found = conditions(&cluster.client(2), "new_connections_fail").await;
    assert_eq!(Vec::from_iter(found.keys()), ["region r1", "region r2"]);
    // r3 has no condition of its own, and learns of those of its peers from their pings.
    tolerance(0.0).await;
    let status = cluster.status(0).await.unwrap();
    assert!(
        status["healthy"] == true && status["term"] == term,
        "{status}"
    );
    assert_eq!(status["broken_links"], json!([]));

    cluster.heal();
    tolerance(1.0).await;
    cluster.kill(2);
    let text = run_line(&cluster, check, false);
    assert!(
        text.contains("not tested") && !text.contains("failed  "),
        "{text}"
    );
}
