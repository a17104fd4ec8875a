//! The conditions that follow from failed requests, whatever their cause.

use std::time::Duration;

use serde_json::Value;

use crate::harness::admin::token;
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{roadstead, run_line};
use crate::harness::proxy::Proxy;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
const FAST_STATUS: (&str, &str) = ("ROADSTEAD_TEST__STATUS_MINUTE", "2000");
const CHECK: &str = "status --check-connections";

/// Returns the status, and its condition with this `code` or null.
async fn condition(client: &Client, code: &str) -> Option<(Value, Value)> {
    let status = client.json("/api/v1/status").await?;
    let mut all = status["conditions"].as_array()?.iter();
    let found = all.find(|it| it["code"] == code).cloned();
    Some((status, found.unwrap_or_default()))
}

/// Waits until `code` has this `severity`, or for null, until it is no condition.
async fn until(client: &Client, code: &str, severity: impl Into<Value>) -> (Value, Value) {
    let severity = severity.into();
    eventually(&format!("{code} is {severity}"), TIMEOUT, || async {
        let found = condition(client, code).await;
        found.filter(|(_, it)| it["severity"] == severity)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn address_that_stops_working_is_reported_until_its_region_is_exempt() {
    let mut cluster = Cluster::allocate(&["voter"; 3], &[FAST_STATUS])
        .await
        .without_accounts();
    let proxy = Proxy::failing_over(&[cluster.registry(2)]).await;
    let (url, never_open) = (format!("http://{}", proxy.registry()), "http://127.0.0.1:1");
    let urls = format!("{url},{never_open}");
    let mut env = vec![("ROADSTEAD_REGISTRY__EXTERNAL_URLS".to_owned(), urls)];
    cluster.set_region_env(2, env.clone());
    cluster.run_all().await;
    let client = cluster.client(0);
    eventually("the open addresses have worked", TIMEOUT, || async {
        let checked = roadstead(&cluster, &Vec::from_iter(CHECK.split(' ')));
        let text = String::from_utf8_lossy(&checked.stdout);
        (checked.status.success() && text.contains("6 of 8 requests")).then_some(())
    })
    .await;
    assert!(run_line(&cluster, CHECK, true).contains("not tested  it has never worked from r1"));

    drop(proxy);
    let (status, found) = until(&client, "address_unreachable", "failure").await;
    let message = found["message"].as_str().unwrap();
    assert!(
        message.starts_with(&format!("{url} of region r3")),
        "{message}"
    );
    assert!(message.contains("Connection refused"), "{message}");
    assert_eq!(status["pulls"], "degraded", "{status}");
    assert!(run_line(&cluster, CHECK, false).contains("4 of 8 requests"));
    eventually("r3 exports its degraded pulls", TIMEOUT, || async {
        let pulls = cluster.metric(2, "roadstead_serving{requests=\"pulls\"}");
        (pulls.await == 0.5).then_some(())
    })
    .await;
    for path in ["/healthz?for=pulls", "/healthz?for=pushes"] {
        assert_eq!(cluster.client(2).get(path).await.unwrap().status(), 200);
    }

    cluster.kill(1);
    until(&client, "address_unreachable", "warning").await;
    cluster.run(1);
    until(&client, "address_unreachable", "failure").await;

    run_line(&cluster, "maintenance start r3", true);
    until(&client, "address_unreachable", Value::Null).await;
    run_line(&cluster, "maintenance end", true);
    until(&client, "address_unreachable", "failure").await;

    cluster.stop(2);
    env.push((
        "ROADSTEAD_REGISTRY__CHECK_ADDRESSES".to_owned(),
        "false".to_owned(),
    ));
    cluster.set_region_env(2, env);
    cluster.run(2);
    cluster.wait_healthy(TIMEOUT).await;
    assert!(run_line(&cluster, CHECK, true).contains("r3 sets registry.check_addresses = false"));
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_without_a_known_cause_are_a_condition() {
    let env = [FAST_STATUS, ("ROADSTEAD_ADMIN_PASSWORD", ADMIN_PASSWORD)];
    let mut cluster = Cluster::start_with_accounts(1, &env).await;
    cluster.allow_error("File too large");
    cluster.survive_file_size_limits();
    cluster.stop(0);
    cluster.run(0);
    cluster.wait_healthy(TIMEOUT).await;
    let admin = cluster.client(0);
    let robot = admin.logged_in("ci", &token(&admin, "ci", &["*:pull,push"]).await);
    // The probes pass, and so does every request but the one that uploads the layer's last byte.
    let limit: usize = 4 << 20;
    cluster.limit_file_size(0, Some(limit as u64));
    let image = Image::new("unexplained", vec![random_bytes(1, limit + 1)]);
    let fail_until = async |clients: &[&Client], pushes: &str| {
        eventually(&format!("pushes are {pushes}"), TIMEOUT, || async {
            for client in clients {
                assert!(
                    client
                        .push("app", "v1", &image)
                        .await
                        .unwrap()
                        .is_server_error()
                );
            }
            let found = condition(&admin, "server_errors").await;
            found.filter(|(status, it)| !it.is_null() && status["pushes"] == pushes)
        })
        .await
    };
    fail_until(&[&robot], "yes").await;
    let (status, found) = fail_until(&[&robot, &admin], "degraded").await;
    assert!(
        found["message"].to_string().contains("File too large"),
        "{found}"
    );
    assert_eq!(status["pulls"], "yes");
    let (status, found) = condition(&robot, "server_errors").await.unwrap();
    assert!(
        !found.is_null() && !status.to_string().contains("File too large"),
        "{status}"
    );
    assert_eq!(
        admin.get("/healthz?for=pushes").await.unwrap().status(),
        200
    );

    cluster.limit_file_size(0, None);
    assert_eq!(robot.push("app", "v1", &image).await.unwrap(), 201);
    until(&admin, "server_errors", Value::Null).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_administrator_token_cannot_be_restored_and_the_status_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    let secret = |letter: &str| format!("rst_{}", letter.repeat(43));
    std::fs::write(&file, secret("A")).unwrap();
    let env = [(
        "ROADSTEAD_CLUSTER__ADMIN_TOKEN_FILE",
        file.to_str().unwrap(),
    )];
    let cluster = Cluster::start_with_accounts(1, &env).await;
    let admin = cluster.client(0);
    let rotate = async |letter: &str| {
        std::fs::write(&file, secret(letter)).unwrap();
        let installer = admin.logged_in("installer", &secret(letter));
        eventually("the token works", TIMEOUT, || condition(&installer, "")).await;
    };
    rotate("A").await;
    rotate("Q").await;
    std::fs::write(&file, secret("A")).unwrap();
    let (_, found) = until(&admin, "admin_token_not_applied", "warning").await;
    assert!(
        found["next_step"].to_string().contains("new token"),
        "{found}"
    );
    rotate("g").await;
    until(&admin, "admin_token_not_applied", Value::Null).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_repeated_import_is_a_condition_until_it_is_dismissed() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let report = async |name: &str, every_seconds: Value| {
        let mut report = serde_json::json!(roadstead::transfer::TransferReport::default());
        (report["error"], report["every_seconds"]) = ("no such directory".into(), every_seconds);
        let body = serde_json::json!({"name": name, "report": report});
        let request = client.request(reqwest::Method::POST, "/api/v1/transfers");
        assert_eq!(request.json(&body).send().await.unwrap().status(), 200);
        let found = condition(&client, "replication_rule_failing").await;
        found.unwrap().1
    };
    assert_eq!(report("once", Value::Null).await, Value::Null);
    assert_eq!(report("repeated", 5.into()).await["severity"], "warning");
    run_line(&cluster, "transfers --dismiss repeated", true);
    until(&client, "replication_rule_failing", Value::Null).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_log_names_the_hosts_that_receive_an_upstream_password() {
    let cluster = Cluster::start(1).await;
    let add = "upstream add hub http://127.0.0.1:1 --token-host 127.0.0.2:1";
    run_line(&cluster, add, true);
    eventually("the change is audited", TIMEOUT, || async {
        let audited = run_line(&cluster, "audit", true);
        audited.contains("token hosts 127.0.0.2:1").then_some(())
    })
    .await;
}
