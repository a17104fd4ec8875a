//! The `delegate` policy: prefix administrators manage retention and read audit entries.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, grants_json, push_small_image, put_policy, token};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;

const POLICY: &str = "/api/v1/policies/acme";
const AUDIT: &str = "/api/v1/audit";

async fn get(client: &Client, path: &str) -> Value {
    expect_ok(call(client, Method::GET, path, &Value::Null).await)
}

/// Asserts that the request is denied, and returns the error body as text.
async fn denied(client: &Client, method: Method, path: &str, body: &Value) -> String {
    let (status, response) = call(client, method, path, body).await;
    assert_eq!(status, 403, "{path} {body}: {response}");
    response.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn prefix_administrators_get_only_the_delegated_tasks() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let owner = admin.logged_in("owner", &token(&admin, "owner", &["acme/*:admin"]).await);
    let secret = token(&admin, "hush-robot", &["hush/*:admin"]).await;
    let outsider = admin.logged_in("hush-robot", &secret);
    // The key's owner has `*:admin`.
    let key = json!({"kind": "key", "grants": grants_json(&["acme/app/*:admin"])});
    let key = expect_ok(call(&admin, Method::PUT, "/api/v1/accounts/limited", &key).await);
    let limited = admin.logged_in("limited", key["secret"].as_str().unwrap());
    for repository in ["acme/app", "acme/hush", "hush/app"] {
        push_small_image(&cluster, repository).await;
    }
    let rule = json!({"keep": "release-*"});

    let error = denied(&owner, Method::PUT, POLICY, &rule).await;
    assert!(error.contains("set acme delegate=retention"), "{error}");
    let error = denied(&owner, Method::GET, AUDIT, &Value::Null).await;
    assert!(error.contains("delegate=audit"), "{error}");
    let editable = get(&owner, POLICY).await["editable_keys"].clone();
    assert_eq!(editable, json!(["visibility"]));
    assert_eq!(get(&owner, "/api/v1/whoami").await["may_read_audit"], false);

    put_policy(&admin, "acme", json!({"delegate": "retention,audit"})).await;
    let editable = get(&owner, POLICY).await["editable_keys"].clone();
    assert_eq!(editable, json!(["visibility", "untagged", "keep"]));
    assert_eq!(get(&owner, "/api/v1/whoami").await["may_read_audit"], true);
    let change = expect_ok(call(&owner, Method::PUT, POLICY, &rule).await);
    assert_eq!(change["deletions"]["tags"], 2, "{change}");
    put_policy(&limited, "acme/app", json!({"untagged": "30d"})).await;
    for client in [&limited, &outsider] {
        denied(client, Method::PUT, POLICY, &rule).await;
    }
    for body in [
        json!({"keep": "v*", "bin": "none"}),
        json!({"delegate": "retention"}),
    ] {
        denied(&owner, Method::PUT, POLICY, &body).await;
    }
    let unset = format!("{POLICY}?key=keep");
    let both = format!("{unset}&key=immutable");
    denied(&owner, Method::DELETE, &both, &Value::Null).await;
    let change = expect_ok(call(&owner, Method::DELETE, &unset, &Value::Null).await);
    assert_eq!(change["set"], json!({"delegate": "retention,audit"}));

    put_policy(&admin, "acme/hush", json!({"delegate": "none"})).await;
    denied(&outsider, Method::GET, AUDIT, &Value::Null).await;
    let pull = outsider.get("/v2/acme/app/manifests/v1").await.unwrap();
    assert!(pull.status().is_client_error());
    let timeout = std::time::Duration::from_secs(60);
    let log = eventually("the denied pull is audited", timeout, || async {
        let log = get(&owner, AUDIT).await;
        log.to_string().contains("(other account)").then_some(log)
    })
    .await;
    assert!(!log.to_string().contains("hush"), "{log}");
    let events = log["events"].as_array().unwrap();
    for (who, action, target) in [
        ("admin", "push", "acme/app:v1"),
        ("owner", "policy-unset", "acme"),
    ] {
        let is_match = |event: &Value| {
            event["who"] == who && event["action"] == action && event["target"] == target
        };
        assert!(events.iter().any(is_match), "{action}: {log}");
    }
    let log = get(&limited, AUDIT).await;
    for event in log["events"].as_array().unwrap() {
        let target = event["target"].as_str().unwrap();
        assert!(target.starts_with("acme/app"), "{event}");
    }

    put_policy(&admin, "acme", json!({"delegate": "none"})).await;
    denied(&owner, Method::PUT, POLICY, &rule).await;
    denied(&owner, Method::GET, AUDIT, &Value::Null).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_merged_audit_log_keeps_the_limits_and_the_log_stream_outlives_a_node() {
    let env = [("ROADSTEAD_LOG__AUDIT", "true")];
    let mut cluster = Cluster::start_with_accounts(3, &env).await;
    let admin = cluster.client(0);
    let owner = admin.logged_in("owner", &token(&admin, "owner", &["acme/*:admin"]).await);
    put_policy(&admin, "acme", json!({"delegate": "audit"})).await;
    for i in [2, 0, 1] {
        for name in ["acme/app", "hush/app"] {
            let (client, image) = (cluster.client(i), crate::harness::client::Image::small("a"));
            assert_eq!(client.push(name, "v1", &image).await.unwrap(), 201);
        }
    }
    let pushes = |log: &Value| {
        let events = log["events"].as_array().unwrap().iter();
        let pushes = events.filter(|it| it["action"] == "push" && it["target"] == "acme/app:v1");
        Vec::from_iter(pushes.map(|it| it["region"].as_str().unwrap())).join(" ")
    };
    let local = get(&admin, &format!("{AUDIT}?all_nodes=false")).await;
    let merged = format!("{AUDIT}?all_nodes=true");
    assert_eq!(pushes(&get(&admin, AUDIT).await), "r3 r1 r2");
    assert_eq!((pushes(&local).as_str(), local.get("gaps")), ("r1", None));
    for (client, sees_all) in [(&admin, true), (&owner, false)] {
        let log = get(client, &merged).await;
        assert_eq!(
            (pushes(&log).as_str(), &log["gaps"]),
            ("r3 r1 r2", &json!([]))
        );
        assert_eq!(log.to_string().contains("hush"), sees_all);
    }

    cluster.stop(2);
    for (client, has_reason) in [(&admin, true), (&owner, false)] {
        let log = get(client, &merged).await;
        assert_eq!(
            (pushes(&log).as_str(), &log["regions"]),
            ("r1 r2", &json!(["r1", "r2"]))
        );
        let gap = log["gaps"][0].as_str().unwrap();
        assert!(gap.starts_with("r3 (node"), "{gap}");
        assert_eq!(gap.contains("missing: "), has_reason, "{gap}");
    }
    let stream = std::fs::read_to_string(cluster.log_file(2)).unwrap();
    let lines = stream.lines().flat_map(serde_json::from_str::<Value>);
    let events = Vec::from_iter(lines.map(|line| line["audit"].clone()));
    assert_eq!(pushes(&json!({"events": events})), "r3");
}
