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
