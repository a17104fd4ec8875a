//! Repositories that an account cannot pull are indistinguishable from nonexistent ones.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_user};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::operations::queries::push;

#[tokio::test(flavor = "multi_thread")]
async fn unauthorized_repository_appears_missing() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    for (repository, tag) in [
        ("acme/app", "v1"),
        ("acme/app", "v2"),
        ("acme/web", "v1"),
        ("other/app", "v1"),
    ] {
        push(&admin, repository, tag).await;
    }
    put_user(&admin, "reader", "a-password-of-its-own", &["acme/*:pull"]).await;
    put_user(
        &admin,
        "writer",
        "a-password-of-its-own",
        &["acme/app:pull,create"],
    )
    .await;
    let reader = admin.logged_in("reader", "a-password-of-its-own");
    let writer = admin.logged_in("writer", "a-password-of-its-own");
    let get = |client: &Client, path: &'static str| {
        let client = client.clone();
        async move { call(&client, Method::GET, path, &Value::Null).await }
    };
    for (hidden, absent) in [
        ("/api/v1/images/other/app:v1", "/api/v1/images/other/nop:v1"),
        (
            "/api/v1/repositories/other/app",
            "/api/v1/repositories/other/nop",
        ),
    ] {
        let (hidden, absent) = (get(&reader, hidden).await, get(&reader, absent).await);
        assert_eq!(
            (hidden.0, absent.0),
            (StatusCode::NOT_FOUND, StatusCode::NOT_FOUND)
        );
        assert_eq!(
            hidden.1.to_string().replace("app", "nop"),
            absent.1.to_string()
        );
    }
    // A missing tag in a visible repository has the same status.
    let (status, body) = get(&reader, "/api/v1/images/acme/app:v9").await;
    assert_eq!(status, StatusCode::NOT_FOUND, "{body}");
    // Pagination skips the images of other prefixes.
    let mut seen = Vec::new();
    let mut path = "/api/v1/images?limit=1".to_owned();
    loop {
        let page = expect_ok(call(&reader, Method::GET, &path, &Value::Null).await);
        let rows = page["images"].as_array().unwrap();
        assert!(rows.len() <= 1, "{page}");
        let name = |row: &Value| {
            format!(
                "{}:{}",
                row["repository"].as_str().unwrap(),
                row["tag"].as_str().unwrap()
            )
        };
        seen.extend(rows.iter().map(name));
        match page["last"].as_str() {
            Some(last) => path = format!("/api/v1/images?limit=1&last={last}"),
            None => break,
        }
    }
    assert_eq!(seen, ["acme/app:v1", "acme/app:v2", "acme/web:v1"]);
    let listed = expect_ok(get(&reader, "/api/v1/repositories?limit=1").await);
    let row = &listed["repositories"][0];
    assert_eq!(
        (&row["name"], &row["manifests"]),
        (&json!("acme/app"), &json!(2))
    );
    assert!(row["pushed_at_ms"].is_u64(), "{row}");
    assert_eq!(listed["last"], "acme/app");
    let found = expect_ok(get(&reader, "/api/v1/repositories?search=APP").await);
    let found = found["repositories"].as_array().unwrap();
    let names: Vec<&Value> = found.iter().map(|row| &row["name"]).collect();
    assert_eq!(names, ["acme/app"]);
    let page = expect_ok(get(&reader, "/api/v1/repositories/acme/app?limit=1").await);
    assert_eq!(
        (&page["tags"][0]["tag"], &page["last"]),
        (&json!("v1"), &json!("v1"))
    );
    let page = expect_ok(get(&reader, "/api/v1/repositories/acme/app?limit=1&last=v1").await);
    assert_eq!(page["tags"][0]["tag"], "v2");
    assert_eq!(page["tags"][0]["pushed_by"], "admin");
    // Pinning requires push permission, and the risk report requires a cluster administrator.
    let pin = |client: &Client, image: &'static str| {
        let client = client.clone();
        async move {
            let body = json!({"image": image, "regions": ["r1"]});
            call(&client, Method::POST, "/api/v1/pins", &body).await.0
        }
    };
    assert_eq!(pin(&reader, "acme/app:v1").await, 403);
    assert_eq!(pin(&writer, "acme/app:v1").await, 200);
    assert_eq!(pin(&writer, "acme/web:v1").await, 404);
    assert_eq!(get(&writer, "/api/v1/risk").await.0, 403);
    let audit = expect_ok(get(&admin, "/api/v1/audit").await);
    let events = audit["events"].as_array().unwrap();
    for (actor, action, outcome) in [
        ("reader", "image-where", "denied"),
        ("reader", "image-pin", "denied"),
        ("writer", "image-pin", "done"),
        ("writer", "risk", "denied"),
    ] {
        let is_match =
            |e: &Value| e["who"] == actor && e["action"] == action && e["outcome"] == outcome;
        assert!(
            events.iter().any(is_match),
            "{actor} {action} {outcome}: {audit}"
        );
    }
}
