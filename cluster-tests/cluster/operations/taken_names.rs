//! A request that only adds an object leaves an existing one of the same name as it is.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn adding_under_a_name_in_use_changes_nothing() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let (first_url, second_url) = ("http://127.0.0.1:1", "http://127.0.0.1:2");
    for (kind, first, second, kept) in [
        (
            "upstreams",
            json!({"registry": first_url, "user": "ann", "password": "secret"}),
            json!({"registry": second_url}),
            ["address", "user"],
        ),
        (
            "webhooks",
            json!({"url": first_url, "prefix": "team"}),
            json!({"url": second_url, "prefix": "*"}),
            ["url", "prefix"],
        ),
        (
            "replication-rules",
            json!({"direction": "export", "remote": first_url, "user": "ann", "password": "secret"}),
            json!({"direction": "export", "remote": second_url}),
            ["remote", "user"],
        ),
    ] {
        let path = format!("/api/v1/{kind}/taken");
        let put = |body: &Value| client.request(Method::PUT, &path).json(body);
        let add = |body: &Value| put(body).header("if-none-match", "*").send();
        assert_eq!(add(&first).await.unwrap().status(), 200, "{kind}");
        let before = client.json(&path).await.unwrap();

        let refused = add(&second).await.unwrap();
        assert_eq!(refused.status(), 412, "{kind}");
        let refusal: Value = refused.json().await.unwrap();
        assert_eq!(refusal["error"]["code"], "NAME_TAKEN", "{kind}");
        let after = client.json(&path).await.unwrap();
        for field in kept {
            assert!(after[field].is_string(), "{kind}: {after}");
            assert_eq!(after[field], before[field], "{kind}");
        }

        assert_eq!(put(&second).send().await.unwrap().status(), 200, "{kind}");
        let updated = client.json(&path).await.unwrap();
        assert_ne!(updated[kept[0]], before[kept[0]], "{kind}");
    }
}
