//! Error codes for repository names, pagination and unsupported requests.

use reqwest::Method;

use crate::api::codes::with_image;

#[tokio::test(flavor = "multi_thread")]
async fn code_name_invalid() {
    let (api, image) = with_image().await;
    let before = api.stored().await;
    let (digest, long) = (&image.blobs[0].0, "a".repeat(256));
    for name in [
        "App",
        "-a",
        "a.",
        "a..b",
        "a___b",
        "a/b//c",
        "a%2fb",
        "caf%C3%A9",
        "a:b",
        "a b",
        &long,
    ] {
        for (method, path) in [
            (Method::GET, "tags/list".to_owned()),
            (Method::GET, format!("blobs/{digest}")),
            (Method::DELETE, format!("blobs/{digest}")),
            (Method::GET, "manifests/v1".to_owned()),
            (Method::PUT, "manifests/v1".to_owned()),
            (Method::DELETE, "manifests/v1".to_owned()),
            (Method::POST, "blobs/uploads/".to_owned()),
            (Method::PATCH, "blobs/uploads/none".to_owned()),
            (Method::GET, format!("referrers/{digest}")),
        ] {
            let response = api.call(method, &format!("/v2/{name}/{path}")).await;
            response
                .assert_error(400, "NAME_INVALID")
                .assert_message("invalid repository name");
        }
    }
    assert_eq!(api.stored().await, before);
    let longest = api.start_upload(&"a".repeat(255)).await;
    api.delete(&longest).await.assert_status(204);
    // API path segments are valid repository names.
    for name in [
        "blobs",
        "tags/list",
        "a/manifests",
        "v2/referrers/x",
        "blobs/uploads",
    ] {
        api.push(name, "uploads", &image).await;
        api.client.pull(name, "uploads", &image).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn code_name_unknown() {
    let (api, image) = with_image().await;
    let list = "/v2/app/tags/list";
    for path in ["/v2/never/tags/list", "/v2/app/more/tags/list?n=1"] {
        api.get(path).await.assert_error(404, "NAME_UNKNOWN");
        api.head(path).await.assert_status(404);
    }
    let manifest = format!("/v2/app/manifests/{}", image.digest);
    api.delete("/v2/app/manifests/v1").await.assert_status(202);
    api.get(list).await.assert_status(200);
    api.delete(&manifest).await.assert_status(202);
    // The image is in the recycle bin.
    api.get(list).await.assert_status(200);
    api.push("app", "v2", &image).await;
    api.get(list).await.assert_status(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn code_pagination_number_invalid() {
    let (api, _) = with_image().await;
    for n in ["-1", "ten", "", "1.5", "%2B1", "0x1", "1e3", "%00"] {
        for list in ["/v2/app/tags/list", "/v2/_catalog"] {
            let response = api.get(&format!("{list}?n={n}")).await;
            let refused = response.assert_error(400, "PAGINATION_NUMBER_INVALID");
            refused.assert_message("a non-negative integer");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn code_unsupported() {
    let (api, image) = with_image().await;
    let before = api.stored().await;
    let digest = &image.blobs[0].0;
    for (method, path, allow) in [
        (Method::POST, "/v2/".to_owned(), "GET, HEAD, OPTIONS"),
        (Method::DELETE, "/v2/_catalog".to_owned(), "GET, HEAD"),
        (Method::POST, "/v2/app/tags/list".to_owned(), "GET, HEAD"),
        (
            Method::PUT,
            format!("/v2/app/referrers/{digest}"),
            "GET, HEAD",
        ),
        (
            Method::PUT,
            format!("/v2/app/blobs/{digest}"),
            "GET, HEAD, DELETE",
        ),
        (
            Method::POST,
            "/v2/app/manifests/v1".to_owned(),
            "GET, HEAD, PUT, DELETE",
        ),
        (Method::GET, "/v2/app/blobs/uploads/".to_owned(), "POST"),
        (
            Method::POST,
            "/v2/app/blobs/uploads/none".to_owned(),
            "GET, HEAD, PATCH, PUT, DELETE",
        ),
        // The blob is still referenced. See the `end_10` test for deletion.
        (
            Method::DELETE,
            format!("/v2/app/blobs/{digest}"),
            "GET, HEAD",
        ),
    ] {
        let response = api
            .call(method, &path)
            .await
            .assert_error(405, "UNSUPPORTED");
        response.assert_header("allow", allow);
    }
    for path in [
        "/v2/app",
        "/v2/app/nothing/here",
        "/v3/",
        "/v2/../../etc/passwd",
    ] {
        api.get(path)
            .await
            .assert_error(404, "UNSUPPORTED")
            .assert_message("no such endpoint");
    }
    let long = format!("/v2/app/tags/list?last={}", "a".repeat(9000));
    api.get(&long)
        .await
        .assert_error(414, "UNSUPPORTED")
        .assert_message("8192");
    let unknown_purpose = api.get("/healthz?for=lunch").await;
    unknown_purpose
        .assert_error(400, "UNSUPPORTED")
        .assert_message("`pulls` or `pushes`");
    assert_eq!(api.stored().await, before);
}
