//! The admin API requires the same permissions as the registry API for the same effect, and pushes
//! are audited.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{
    call, expect_ok, fetch_bearer_token, grants_json, push_small_image, put_policy, token,
};
use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;

/// Creates a robot account with `permissions` on `acme/*`.
async fn robot(admin: &Client, permissions: &str) -> Client {
    let name = format!("may-{}", permissions.replace(',', "-"));
    let secret = token(admin, &name, &[&format!("acme/*:{permissions}")]).await;
    admin.logged_in(&name, &secret)
}

async fn restore(client: &Client, body: &Value) -> u16 {
    let (status, _) = call(client, Method::POST, "/api/v1/restore", body).await;
    status.as_u16()
}

async fn delete(admin: &Client, name: &str) {
    expect_ok(
        call(
            admin,
            Method::POST,
            "/api/v1/deletions",
            &json!({"name": name}),
        )
        .await,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_needs_the_permissions_of_its_effects() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let creator = robot(&admin, "pull,create").await;
    let mover = robot(&admin, "pull,overwrite").await;
    let pusher = robot(&admin, "pull,push").await;
    let deleter = robot(&admin, "pull,delete").await;
    let moving_deleter = robot(&admin, "pull,overwrite,delete").await;
    let maintainer = robot(&admin, "pull,push,delete").await;
    let old = push_small_image(&cluster, "acme/app").await;
    let new = Image::small("new");
    assert_eq!(admin.push("acme/app", "v1", &new).await.unwrap(), 201);
    let (old, new) = (old.digest.to_string(), new.digest.to_string());

    let create = json!({"name": "acme/app:copy", "to": new});
    assert_eq!(restore(&mover, &create).await, 403);
    assert_eq!(restore(&creator, &create).await, 200);
    let roll_back = json!({"name": "acme/app:copy", "from": new, "to": old});
    assert_eq!(restore(&creator, &roll_back).await, 403);
    assert_eq!(restore(&mover, &roll_back).await, 200);

    // Both requests take the image from the recycle bin.
    let roll_back = json!({"name": "acme/app:v1", "from": new, "to": old});
    let undelete = json!({"name": "acme/app:copy"});
    delete(&admin, "acme/app:copy").await;
    for client in [&pusher, &deleter] {
        assert_eq!(restore(client, &roll_back).await, 403);
        assert_eq!(restore(client, &undelete).await, 403);
    }
    assert_eq!(restore(&moving_deleter, &undelete).await, 403);

    // A token's scope and a key's limits apply, whatever the account may do.
    let scoped = fetch_bearer_token(&maintainer, "repository:acme/app:pull,push").await;
    let request = admin.anonymous().request(Method::POST, "/api/v1/restore");
    let response = request.bearer_auth(scoped).json(&roll_back).send().await;
    assert_eq!(response.unwrap().status(), 403);
    let key = json!({"kind": "key", "grants": grants_json(&["acme/*:pull,push"])});
    let key = expect_ok(call(&admin, Method::PUT, "/api/v1/accounts/key", &key).await);
    let key = admin.logged_in("key", key["secret"].as_str().unwrap());
    assert_eq!(restore(&key, &roll_back).await, 403);

    put_policy(&admin, "acme", json!({"immutable": "v*", "quota-tags": 1})).await;
    assert_eq!(restore(&maintainer, &roll_back).await, 409);
    assert_eq!(restore(&maintainer, &undelete).await, 409);
    assert_eq!(
        admin.manifest("acme/app", &old).await.unwrap().status(),
        404
    );
    put_policy(&admin, "acme", json!({"quota-tags": 9})).await;
    assert_eq!(restore(&maintainer, &undelete).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefix_administrator_can_extend_a_hold_but_not_shorten_it() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "acme/app").await;
    let owner = robot(&admin, "admin").await;
    let until_ms = 9_000_000_000_000u64;
    for (client, until_ms, expected) in [
        (&admin, until_ms, 200),
        (&owner, until_ms - 1, 403),
        (&owner, until_ms + 1, 200),
        (&admin, until_ms, 200),
    ] {
        let body = json!({"until_ms": until_ms});
        let (status, response) =
            call(client, Method::PUT, "/api/v1/holds/acme/app:v1", &body).await;
        assert_eq!(status, expected, "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_manifest_push_and_deletion_has_one_audit_entry() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let ci = robot(&admin, "create,delete").await;
    let (first, second) = (Image::small("first"), Image::small("second"));
    assert_eq!(ci.push("acme/app", "v1", &first).await.unwrap(), 201);
    assert_eq!(ci.push("acme/app", "v1", &second).await.unwrap(), 403);
    let tags = ["a", "b", "c"].map(|letter| letter.repeat(120));
    let reference = format!("{}?tag={}", second.digest, tags.join("&tag="));
    assert_eq!(ci.push("acme/app", &reference, &second).await.unwrap(), 201);
    let delete = ci.request(Method::DELETE, "/v2/acme/app/manifests/v1");
    assert_eq!(delete.send().await.unwrap().status(), 202);

    let log = expect_ok(call(&admin, Method::GET, "/api/v1/audit", &Value::Null).await);
    let events = log["events"].as_array().unwrap().iter();
    let events: Vec<&Value> = events
        .filter(|event| event["who"] == "may-create-delete")
        .collect();
    let summary = |event: &&Value| {
        ["action", "outcome"]
            .map(|key| event[key].as_str().unwrap())
            .join(" ")
    };
    let summaries: Vec<String> = events.iter().map(summary).collect();
    assert_eq!(
        summaries,
        ["push done", "push denied", "push done", "delete-tag done"]
    );
    assert_eq!(events[0]["target"], "acme/app:v1");
    assert_eq!(
        events[0]["detail"],
        format!("digest={} tags=v1", first.digest)
    );
    assert_eq!(events[0]["from"], "127.0.0.1");
    assert!(events[0]["index"].is_u64(), "{log}");
    assert_eq!(
        events[2]["detail"],
        format!("digest={} tags={}", second.digest, tags.join(","))
    );
}
