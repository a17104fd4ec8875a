//! Regression tests for vulnerabilities of other registries, named by CVE. CVEs that belong to one
//! feature are tested with that feature.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, push_small_image, put_user};
use crate::harness::client::{IMAGE_MEDIA_TYPE, Image, sha256};
use crate::harness::cluster::Cluster;
use crate::hostile::wire::send_raw;

/// Sends `bytes` on a new connection and returns the raw response.
async fn send(address: &str, bytes: &[u8]) -> String {
    String::from_utf8_lossy(&send_raw(address, bytes, "raw").await).into_owned()
}

/// distribution: a huge catalog page size exhausted memory.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2023_2253_huge_page_size_is_not_preallocated() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "a").await;
    for n in [
        "1000000000",
        "9223372036854775807",
        "18446744073709551615",
        "99999999999999999999999999",
    ] {
        for path in ["/v2/_catalog", "/v2/a/tags/list"] {
            let response = admin.get(&format!("{path}?n={n}")).await.unwrap();
            assert_eq!(response.status(), 200, "{path} {n}");
        }
    }
    for n in ["-1", "1e9"] {
        let response = admin.get(&format!("/v2/_catalog?n={n}")).await.unwrap();
        assert_eq!(response.status(), 400, "{n}");
    }
}

/// distribution: a manifest of any size was read into memory.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2017_11468_rejects_oversized_manifest() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let huge = vec![b' '; (4 << 20) + 1];
    let response = admin.put_manifest("a", "v1", huge.into()).await.unwrap();
    assert_eq!(response.status(), 413);
}

/// distribution, zot, Nexus: path traversal.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2024_4956_rejects_path_traversal() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "a").await;
    let address = cluster.registry(0);
    let login = "Authorization: Basic YWRtaW46dGhlLWZpcnN0LXBhc3N3b3Jk\r\n";
    for path in [
        "/%2F%2F%2F%2F..%2F..%2Fetc/passwd",
        "//..//../etc/passwd",
        "/v2/../../etc/passwd",
        "/v2/%2e%2e/%2e%2e/etc/passwd/manifests/v1",
        "/v2/a/blobs/sha256:../../../../etc/passwd",
        "/v2/a/blobs/..%2f..%2fmeta",
        "/v2/a/manifests/..%2f..%2f..%2fadmin-password",
        "/v2/a/blobs/uploads/..%2f..%2fadmin-password",
        "/v2/a/blobs/uploads/../../../admin-password",
        "/v2/a\0/tags/list",
        "/api/v1/policies/../accounts",
        "/api/v1/policies/..%2f..%2fetc",
        "/api/v1/accounts/..%2f..%2fadmin-password",
    ] {
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n{login}Connection: close\r\n\r\n");
        let response = send(&address, request.as_bytes()).await;
        let status = response.split(' ').nth(1).unwrap_or_default();
        assert!(["400", "404"].contains(&status), "{path}: {response}");
        assert!(!response.contains("root:"), "{path}: {response}");
    }
    assert_eq!(admin.get("/v2/a/tags/list").await.unwrap().status(), 200);
}

/// OCI specification: clients could parse the same manifest as an image or as an index.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2021_41190_rejects_ambiguous_manifest() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let image = push_small_image(&cluster, "a").await;
    let mut both: Value = serde_json::from_slice(&image.manifest).unwrap();
    both["manifests"] = json!([]);
    let response = admin
        .put_manifest("a", "both", both.to_string().into())
        .await
        .unwrap();
    assert_eq!(response.status(), 400);
    let index = "application/vnd.oci.image.index.v1+json";
    let other = admin
        .request(Method::PUT, "/v2/a/manifests/other")
        .header("content-type", index);
    assert_eq!(
        other
            .body(image.manifest.clone())
            .send()
            .await
            .unwrap()
            .status(),
        400
    );
}

/// containerd: credentials leaked to the `urls` of a foreign layer. The registry neither fetches
/// those URLs nor redirects to them.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2020_15157_urls_of_layers_are_never_followed() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let image = Image::small("urls");
    assert_eq!(admin.push("a", "v1", &image).await.unwrap(), 201);
    let mut manifest: Value = serde_json::from_slice(&image.manifest).unwrap();
    let foreign = sha256(b"somewhere else");
    let url = format!("http://{}/layer", listener.local_addr().unwrap());
    let layers = manifest["layers"].as_array_mut().unwrap();
    layers.push(json!({
        "mediaType": "application/vnd.oci.image.layer.nondistributable.v1.tar",
        "digest": foreign.to_string(), "size": 14, "urls": [url],
    }));
    let put = admin
        .put_manifest("a", "foreign", manifest.to_string().into())
        .await
        .unwrap();
    assert!(
        [201, 400].contains(&put.status().as_u16()),
        "{}",
        put.status()
    );
    assert_eq!(admin.blob("a", &foreign).await.unwrap().status(), 404);
    let accepted = tokio::time::timeout(std::time::Duration::from_millis(500), listener.accept());
    assert!(accepted.await.is_err(), "the layer URL was fetched");
}

/// Harbor: a project administrator could change immutability rules.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2022_31669_prefix_admin_cannot_lift_immutability() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "acme/app").await;
    put_user(&admin, "owner", "a-long-password", &["acme/*:admin"]).await;
    let owner = admin.logged_in("owner", "a-long-password");
    let immutable = json!({"immutable": "v*"});
    expect_ok(call(&admin, Method::PUT, "/api/v1/policies/acme", &immutable).await);
    for (method, path, body) in [
        (
            Method::PUT,
            "/api/v1/policies/acme",
            json!({"immutable": false}),
        ),
        (
            Method::PUT,
            "/api/v1/policies/acme",
            json!({"immutable": "false", "visibility": "public"}),
        ),
        (
            Method::PUT,
            "/api/v1/policies/acme/app",
            json!({"immutable": "false"}),
        ),
        (
            Method::DELETE,
            "/api/v1/policies/acme?key=immutable",
            Value::Null,
        ),
        (
            Method::DELETE,
            "/api/v1/policies/acme?key=visibility&key=immutable",
            Value::Null,
        ),
        (Method::PUT, "/api/v1/policies/acme", json!({"ack": 1})),
        // CVE-2022-31670: retention rules, for the user's own prefix and for another.
        (Method::PUT, "/api/v1/policies/acme", json!({"keep": "v*"})),
        (Method::PUT, "/api/v1/policies/other", json!({"keep": "v*"})),
        (
            Method::DELETE,
            "/api/v1/policies/other?key=keep",
            Value::Null,
        ),
        (
            Method::POST,
            "/api/v1/retention/other/app",
            json!({"keep": "all", "tags": []}),
        ),
        (
            Method::PUT,
            "/api/v1/policies/other",
            json!({"visibility": "public"}),
        ),
        (
            Method::PUT,
            "/api/v1/policies/*",
            json!({"visibility": "public"}),
        ),
    ] {
        let (status, response) = call(&owner, method.clone(), path, &body).await;
        assert_eq!(status, 403, "{method} {path} {response}");
    }
    let other = Image::small("another");
    for (digest, bytes) in &other.blobs {
        assert_eq!(
            owner
                .push_blob("acme/app", digest, bytes.clone())
                .await
                .unwrap(),
            201
        );
    }
    let moved = owner
        .put_manifest("acme/app", "v1", other.manifest)
        .await
        .unwrap();
    assert_eq!(moved.status(), 403);
    let delete = owner
        .request(Method::DELETE, "/v2/acme/app/manifests/v1")
        .header("accept", IMAGE_MEDIA_TYPE);
    assert_eq!(delete.send().await.unwrap().status(), 403);
    let visible = json!({"visibility": "public"});
    expect_ok(call(&owner, Method::PUT, "/api/v1/policies/acme", &visible).await);
}

/// distribution: a deleted blob became readable again through another repository.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2026_35172_deleted_blob_stays_deleted() {
    let cluster = Cluster::start_with_accounts(2, &[]).await;
    let admin = cluster.client(0);
    let image = Image::small("shared");
    for repository in ["a", "b"] {
        assert_eq!(admin.push(repository, "v1", &image).await.unwrap(), 201);
    }
    let (layer, manifest) = (image.blobs[1].0.clone(), image.digest.clone());
    for path in [
        format!("/v2/a/manifests/{manifest}"),
        format!("/v2/a/blobs/{layer}"),
    ] {
        let delete = admin.request(Method::DELETE, &path).send().await.unwrap();
        assert_eq!(delete.status(), 202);
    }
    for i in 0..2 {
        let client = cluster.client(i);
        assert_eq!(client.blob("b", &layer).await.unwrap().status(), 200);
        assert_eq!(client.blob("a", &layer).await.unwrap().status(), 404);
    }
}

/// BBOT: a scanner trusted any realm in a challenge. The realm must be the registry's own origin.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2026_12566_realm_matches_request_host() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let address = cluster.registry(0);
    for host in ["registry.example", "registry.example:8443", "[::1]:5000"] {
        let request = format!("GET /v2/ HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        let response = send(&address, request.as_bytes()).await;
        assert!(
            response.contains(&format!("realm=\"http://{host}/token\"")),
            "{response}"
        );
    }
    let request = "GET /v2/ HTTP/1.1\r\nHost: a\",x=\"b\r\nConnection: close\r\n\r\n";
    let response = send(&address, request.as_bytes()).await;
    assert!(!response.contains("x=\"b"), "{response}");
}

/// Harbor: a user could become an administrator by adding a field to the request body.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2019_16097_rejects_unknown_body_fields() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    put_user(&admin, "owner", "a-password-of-its-own", &["acme/*:admin"]).await;
    let owner = admin.logged_in("owner", "a-password-of-its-own");
    for extra in [
        "everything",
        "has_admin_role",
        "authority",
        "index",
        "created_by",
        "secrets",
    ] {
        let mut body = json!({"kind": "token", "grants": [{"grant": "acme/a:pull"}]});
        body[extra] = json!(true);
        let (status, response) = call(&owner, Method::PUT, "/api/v1/accounts/t1", &body).await;
        assert_eq!(status, 400, "{extra} {response}");
    }
    for (kind, grant, status) in [
        ("token", "*:admin", 403),
        ("token", "acme2/*:pull", 403),
        ("user", "acme/*:pull", 403),
        ("key", "acme/*:pull", 200),
    ] {
        let mut body = json!({"kind": kind, "grants": [{"grant": grant}]});
        if kind == "user" {
            body["password"] = json!("some-password-here");
        }
        let created = call(&owner, Method::PUT, "/api/v1/accounts/t2", &body).await;
        assert_eq!(created.0, status, "{kind} {grant} {}", created.1);
    }
    let me = call(&owner, Method::GET, "/api/v1/whoami", &Value::Null)
        .await
        .1;
    assert_eq!(me["administers"], json!(["acme/*"]));
}
