//! What a node behind a proxy counts for each client, and what it lets the proxy cache.

use reqwest::Method;
use serde_json::json;

use crate::harness::admin::{push_small_image, put_policy, set_visibility};
use crate::harness::cluster::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn open_uploads_are_limited_for_each_forwarded_address() {
    let cluster =
        Cluster::start_with(1, &[("ROADSTEAD_REGISTRY__TRUSTED_PROXIES", "127.0.0.0/8")]).await;
    let client = cluster.client(0);
    let start = async |address| {
        let request = client.request(Method::POST, "/v2/app/blobs/uploads/");
        request
            .header("x-forwarded-for", address)
            .send()
            .await
            .unwrap()
            .status()
    };
    for _ in 0..1000 {
        assert_eq!(start("192.0.2.1").await, 202);
    }
    assert_eq!(start("192.0.2.1").await, 429);
    assert_eq!(start("192.0.2.2").await, 202);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_public_blobs_may_be_reused_by_a_shared_cache() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let anonymous = admin.anonymous();
    let image = push_small_image(&cluster, "app").await;
    set_visibility(&admin, "app", "public").await;
    let blob = format!("/v2/app/blobs/{}", image.blobs[0].0);
    let missing = format!("/v2/app/blobs/{}", image.digest);
    for (client, path, expected) in [
        (&admin, "/v2/app/manifests/v1", Some("private, no-cache")),
        (&admin, "/v2/_catalog", Some("private, no-cache")),
        (&admin, &blob, Some("private")),
        (&admin, "/api/v1/status", Some("no-store")),
        (&anonymous, "/v2/app/manifests/v1", Some("no-cache")),
        (&anonymous, "/v2/app/tags/list", Some("no-cache")),
        (&anonymous, &missing, Some("no-cache")),
        (&anonymous, &blob, Some("public, max-age=3600")),
    ] {
        let response = client.get(path).await.unwrap();
        let found = response.headers().get("cache-control");
        assert_eq!(
            found.map(|value| value.to_str().unwrap()),
            expected,
            "{path}"
        );
    }
    for (name, policy) in [
        ("office", json!({"anonymous-from": "192.0.2.0/24"})),
        ("scanned", json!({"findings": "high"})),
    ] {
        let image = push_small_image(&cluster, name).await;
        set_visibility(&admin, name, "public").await;
        put_policy(&admin, name, policy).await;
        assert_eq!(
            anonymous
                .blob(name, &image.blobs[0].0)
                .await
                .unwrap()
                .headers()["cache-control"],
            "private",
            "{name}"
        );
    }
}
