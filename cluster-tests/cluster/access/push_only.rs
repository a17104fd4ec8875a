//! An account that may push but not pull gets the checks that a push needs, and nothing else.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{
    call, expect_ok, fetch_bearer_token, push_small_image, status_with_bearer, token,
};
use crate::harness::client::{Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::mock_upstream::MockUpstream;

#[tokio::test(flavor = "multi_thread")]
async fn push_alone_permits_checks_but_no_download() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let secret = token(&admin, "ci", &["drop/*:push", "own/*:pull,push"]).await;
    let ci = admin.logged_in("ci", &secret);
    let foreign = push_small_image(&cluster, "drop/app").await;
    let own = Image::small("own");
    assert_eq!(ci.push("drop/app", "v2", &own).await.unwrap(), 201);

    let for_push = fetch_bearer_token(&ci, "repository:drop/app:pull,push").await;
    let for_pull = fetch_bearer_token(&ci, "repository:drop/app:pull").await;
    let for_other = fetch_bearer_token(&ci, "repository:drop/other:pull,push").await;
    let layer = &foreign.blobs[1].0;
    // The statuses with the token for a push, and with the one for a pull.
    for (method, path, expected) in [
        (Method::HEAD, format!("blobs/{layer}"), [200, 200]),
        (
            Method::HEAD,
            format!("blobs/{}", sha256(b"missing")),
            [404, 404],
        ),
        (Method::HEAD, "manifests/v1".to_owned(), [404, 401]),
        (
            Method::HEAD,
            format!("manifests/{}", foreign.digest),
            [404, 404],
        ),
        (Method::GET, format!("manifests/{}", own.digest), [200, 200]),
        (
            Method::GET,
            format!("manifests/{}", foreign.digest),
            [401, 401],
        ),
        (Method::GET, "manifests/v2".to_owned(), [401, 401]),
        (Method::GET, format!("blobs/{layer}"), [401, 401]),
        (Method::GET, format!("blobs/{}", own.blobs[1].0), [401, 401]),
        (Method::HEAD, "tags/list".to_owned(), [401, 401]),
        (Method::GET, "tags/list".to_owned(), [401, 401]),
        (Method::GET, format!("referrers/{}", own.digest), [401, 401]),
        (Method::POST, "blobs/uploads/".to_owned(), [202, 401]),
    ] {
        let path = format!("/v2/drop/app/{path}");
        let tokens = [&for_push, &for_pull, &for_other];
        for (bearer, expected) in tokens.into_iter().zip(expected.into_iter().chain([401])) {
            let status = status_with_bearer(&ci, method.clone(), &path, bearer).await;
            assert_eq!(status.as_u16(), expected, "{method} {path}");
        }
    }
    let pulls = expect_ok(call(&admin, Method::GET, "/api/v1/pulls/drop/app", &Value::Null).await);
    assert_eq!(pulls["pulls"], json!([]));

    // An index that lists a manifest gives no access to it.
    let index = Image::index(&[("amd64", &foreign)]);
    assert_eq!(ci.push("drop/app", "index", &index).await.unwrap(), 201);
    let digest = foreign.digest.to_string();
    assert_eq!(
        ci.manifest("drop/app", &digest).await.unwrap().status(),
        403
    );

    // No content gets into a repository that the account may read.
    for from in ["&from=drop/app", ""] {
        let path = format!("/v2/own/app/blobs/uploads/?mount={layer}{from}");
        let response = ci.request(Method::POST, &path).send().await.unwrap();
        assert_eq!(response.status(), 202, "{path}");
    }
    let response = ci
        .put_manifest("own/app", "v1", foreign.manifest.clone())
        .await;
    assert_eq!(response.unwrap().status(), 400);
    assert_eq!(ci.blob("own/app", layer).await.unwrap().status(), 404);

    // An account that has sent the bytes may read them back, even if it was not the first.
    assert_eq!(ci.push("drop/app", "v1", &foreign).await.unwrap(), 201);
    let response = ci.manifest("drop/app", &digest).await.unwrap();
    assert_eq!(response.bytes().await.unwrap(), foreign.manifest);

    let upstream = MockUpstream::in_front_of(&cluster.registry(0)).await;
    let settings = json!({"registry": upstream.url()});
    expect_ok(call(&admin, Method::PUT, "/api/v1/upstreams/up", &settings).await);
    let secret = token(&admin, "cache", &["up/*:push"]).await;
    let cache = admin.logged_in("cache", &secret);
    for path in [format!("blobs/{layer}"), "manifests/v1".to_owned()] {
        let request = cache.request(Method::HEAD, &format!("/v2/up/drop/app/{path}"));
        assert_eq!(request.send().await.unwrap().status(), 404, "{path}");
    }
    assert_eq!(upstream.count_requests("drop/app"), 0);
}
