//! Password guessing is throttled, reveals nothing about accounts and does not delay other users.

use std::time::{Duration, Instant};

use reqwest::{Method, StatusCode};
use serde_json::Value;

use crate::harness::admin::{call, put_user, token};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::report_duration;

async fn try_login(client: &Client, name: &str, password: &str) -> (StatusCode, Duration) {
    let start = Instant::now();
    let response = client.logged_in(name, password).get("/v2/").await.unwrap();
    (response.status(), start.elapsed())
}

#[tokio::test(flavor = "multi_thread")]
async fn throttles_guessing_without_lockout() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    put_user(&admin, "ann", "the-right-password", &["acme/*:pull"]).await;
    let robot = token(&admin, "robot", &["acme/*:pull"]).await;
    assert_eq!(try_login(&admin, "ann", "the-right-password").await.0, 200);
    let mut durations = Vec::new();
    for n in 0..6 {
        let (status, time) = try_login(&admin, "ann", &format!("guess-{n}")).await;
        assert_eq!(status, 401);
        durations.push(time);
    }
    // The fifth and sixth failures are delayed by at least 250 ms and 500 ms.
    assert!(durations[4] >= Duration::from_millis(250), "{durations:?}");
    assert!(durations[5] >= Duration::from_millis(500), "{durations:?}");
    // Robot tokens are not throttled.
    assert_eq!(try_login(&admin, "robot", &robot).await.0, 200);
    // Retries with an invalid token secret delay nobody.
    for _ in 0..30 {
        let invalid = robot.replace("rst_", "rst_A");
        assert_eq!(try_login(&admin, "robot", &invalid).await.0, 401);
    }
    put_user(&admin, "bob", "another-right-password", &[]).await;
    // Each failure is in the audit log, with no password in it.
    let log = call(&admin, Method::GET, "/api/v1/audit", &Value::Null)
        .await
        .1;
    let events = log["events"].as_array().unwrap();
    let failed = events
        .iter()
        .filter(|e| e["action"] == "login" && e["who"] == "ann");
    assert_eq!(failed.count(), 6, "{log}");
    assert!(!log.to_string().contains("guess-"), "{log}");
    // The next guess waits for seconds. A recently verified password and another user overtake it.
    for (name, password) in [
        ("ann", "the-right-password"),
        ("bob", "another-right-password"),
    ] {
        let login = async {
            admin.anonymous().get("/v2/").await.unwrap();
            try_login(&admin, name, password).await
        };
        tokio::select! {
            biased;
            _ = try_login(&admin, "ann", "another-guess") => panic!("{name} was throttled"),
            (status, _) = login => assert_eq!(status, 200),
        }
    }
}

/// CVE-2023-20902: response times revealed whether a robot account existed.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2023_20902_timing_does_not_reveal_accounts() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    put_user(&admin, "ann", "the-right-password", &[]).await;
    token(&admin, "robot", &["acme/*:pull"]).await;
    let mut bodies = Vec::new();
    let mut medians = Vec::new();
    for kind in ["ann", "robot", "nobody"] {
        let mut times = Vec::new();
        // The first three failures for a name are not throttled.
        for n in 0..3 {
            let (status, time) = try_login(&admin, kind, &format!("wrong-{n}")).await;
            assert_eq!(status, 401);
            times.push(time);
        }
        times.sort();
        medians.push(times[1]);
        let response = admin.logged_in(kind, "wrong").get("/v2/").await.unwrap();
        let mut body: Value = response.json().await.unwrap();
        body["errors"][0]["detail"] = Value::Null;
        bodies.push(body);
    }
    assert_eq!(bodies[0], bodies[1]);
    assert_eq!(bodies[0], bodies[2]);
    // Every attempt computes a slow hash, whose cost outweighs the noise.
    let fastest = medians.iter().min().unwrap();
    let slowest = medians.iter().max().unwrap();
    println!("guessing: user, token, nobody: {medians:?}");
    assert!(
        *fastest > Duration::from_millis(5),
        "no hash was computed: {medians:?}"
    );
    report_duration("the slowest kind of name", *slowest, *fastest * 4);
}

/// CVE-2026-4404: the initial password was a well-known default.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2026_4404_initial_password_is_random_and_private() {
    use std::os::unix::fs::PermissionsExt;
    let cluster = Cluster::start_with_accounts(1, &[("ROADSTEAD_ADMIN_PASSWORD", "")]).await;
    let file = cluster.data_dir(0).join("admin-password");
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let password = std::fs::read_to_string(&file).unwrap().trim().to_owned();
    assert_eq!(password.len(), 32);
    let anonymous = cluster.client(0).anonymous();
    assert_eq!(try_login(&anonymous, "admin", &password).await.0, 200);
    for guess in ["admin", "password", "Harbor12345", "roadstead", ""] {
        assert_eq!(
            try_login(&anonymous, "admin", guess).await.0,
            401,
            "{guess}"
        );
    }
}
