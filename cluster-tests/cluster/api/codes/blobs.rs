//! Error codes for blobs and uploads.

use bytes::Bytes;
use reqwest::{Body, Method};
use roadstead::model::oci::{Algorithm, Digest};

use crate::api::Api;
use crate::api::codes::with_image;
use crate::harness::client::{IMAGE_MEDIA_TYPE, sha256};

#[tokio::test(flavor = "multi_thread")]
async fn code_blob_unknown() {
    let (api, image) = with_image().await;
    let before = api.stored().await;
    for (name, digest) in [
        ("app", sha256(b"none")),
        ("app", Digest::of(Algorithm::Sha512, b"none")),
        ("app", image.digest.clone()),
        ("other", image.blobs[0].0.clone()),
        ("never", image.blobs[1].0.clone()),
    ] {
        let path = format!("/v2/{name}/blobs/{digest}");
        let get = api.get(&path).await.assert_error(404, "BLOB_UNKNOWN");
        let head = api.head(&path).await.assert_status(404);
        head.assert_header("content-length", get.response.header("content-length"));
        api.delete(&path).await.assert_error(404, "BLOB_UNKNOWN");
        for (header, value) in [
            ("if-none-match", "*"),
            ("range", "bytes=0-1"),
            ("range", "bytes=0-1,3-4"),
        ] {
            let request = api.request(Method::GET, &path).header(header, value);
            api.send(request).await.assert_error(404, "BLOB_UNKNOWN");
        }
    }
    assert_eq!(api.stored().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn code_blob_upload_invalid_preserves_session() {
    let api = Api::start().await;
    let upload = api.start_upload("app").await;
    api.patch(&upload, "0-4", "12345").await.assert_status(202);
    for range in [
        "x-y",
        "9-5",
        "5-",
        "-5",
        "5",
        "bytes",
        "5-99999999999999999999",
        "",
    ] {
        let refused = api.patch(&upload, range, "ab").await;
        refused
            .assert_error(400, "BLOB_UPLOAD_INVALID")
            .assert_message("<first>-<last>");
        let digest = sha256(b"12345ab");
        let put = api.request(Method::PUT, &format!("{upload}?digest={digest}"));
        let put = put.header("content-range", range).body("ab");
        api.send(put).await.assert_error(400, "BLOB_UPLOAD_INVALID");
        api.get(&upload)
            .await
            .assert_status(204)
            .assert_header("range", "0-4");
    }
    api.finish_upload(&upload, &sha256(b"12345ab"), "ab")
        .await
        .assert_status(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn code_blob_upload_unknown() {
    let api = Api::start().await;
    let other = api.start_upload("other").await.replace("/other/", "/app/");
    let forged = format!("{}0", api.start_upload("app").await);
    let done = api.start_upload("app").await;
    let digest = sha256(b"done");
    api.finish_upload(&done, &digest, "done")
        .await
        .assert_status(201);
    let failed = api.start_upload("app").await;
    api.finish_upload(&failed, &digest, "not done")
        .await
        .assert_status(400);
    let before = api.stored().await;
    let uploads = "/v2/app/blobs/uploads/";
    let long = format!("{uploads}{}", "a".repeat(600));
    let made_up = format!(
        "{uploads}0123456789abcdef-{}-{}",
        "0".repeat(32),
        "0".repeat(32)
    );
    for upload in [
        &format!("{uploads}none"),
        &long,
        &made_up,
        &other,
        &forged,
        &done,
        &failed,
    ] {
        for (method, query) in [
            (Method::GET, String::new()),
            (Method::PATCH, String::new()),
            (Method::PUT, format!("?digest={}", sha256(b"xyz"))),
            (Method::DELETE, String::new()),
        ] {
            let request = api.request(method, &format!("{upload}{query}"));
            let response = api.send(request.body("xyz")).await;
            response.assert_error(404, "BLOB_UPLOAD_UNKNOWN");
        }
        api.head(upload).await.assert_status(404);
    }
    assert_eq!(api.stored().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn code_digest_invalid() {
    let (api, image) = with_image().await;
    let before = api.stored().await;
    let hex = "a".repeat(64);
    for bad in [
        "sha256:baddigeststring".to_owned(),
        format!("sha256:{}", "A".repeat(64)),
        format!("sha512:{hex}"),
        format!("md5:{}", "a".repeat(32)),
        format!("SHA256:{hex}"),
        format!("sha256:{hex}%20"),
    ] {
        for kind in ["blobs", "manifests", "referrers"] {
            let path = format!("/v2/app/{kind}/{bad}");
            api.get(&path).await.assert_error(400, "DIGEST_INVALID");
            api.head(&path).await.assert_status(400);
        }
        for kind in ["blobs", "manifests"] {
            let path = format!("/v2/app/{kind}/{bad}");
            api.delete(&path).await.assert_error(400, "DIGEST_INVALID");
        }
        let put = api
            .put("app", &bad, IMAGE_MEDIA_TYPE, image.manifest.clone())
            .await;
        put.assert_error(400, "DIGEST_INVALID");
        let post = api.post(&format!("/v2/app/blobs/uploads/?digest={bad}"));
        post.await.assert_error(400, "DIGEST_INVALID");
        let upload = api.start_upload("app").await;
        let put = api.request(Method::PUT, &format!("{upload}?digest={bad}"));
        api.send(put.body("x"))
            .await
            .assert_error(400, "DIGEST_INVALID");
    }
    let hinted = api
        .post("/v2/app/blobs/uploads/?digest-algorithm=md5")
        .await;
    let hinted = hinted.assert_error(400, "DIGEST_INVALID");
    hinted
        .assert_message("md5")
        .assert_message("sha256 or sha512");
    // A well-formed digest that does not match the content.
    for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
        let other = Digest::of(algorithm, b"other bytes");
        let post = api.request(
            Method::POST,
            &format!("/v2/app/blobs/uploads/?digest={other}"),
        );
        api.send(post.body("x"))
            .await
            .assert_error(400, "DIGEST_INVALID");
        let upload = api.start_upload("app").await;
        api.patch(&upload, "0-0", "x").await.assert_status(202);
        api.finish_upload(&upload, &other, "y")
            .await
            .assert_error(400, "DIGEST_INVALID");
        api.get(&upload).await.assert_status(404);
        api.head(&format!("/v2/app/blobs/{other}"))
            .await
            .assert_status(404);
        let put = api.put(
            "app",
            &format!("{other}?tag=v2"),
            IMAGE_MEDIA_TYPE,
            image.manifest.clone(),
        );
        put.await.assert_error(400, "DIGEST_INVALID");
        api.head(&format!("/v2/app/manifests/{other}"))
            .await
            .assert_status(404);
    }
    let upload = api.start_upload("app").await;
    let missing = api.call(Method::PUT, &upload).await;
    missing
        .assert_error(400, "DIGEST_INVALID")
        .assert_message("`digest` parameter is required");
    api.get(&upload).await.assert_status(204);
    assert_eq!(api.stored().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn code_range_invalid() {
    let (api, image) = with_image().await;
    let (digest, bytes) = &image.blobs[1];
    let (path, size) = (format!("/v2/app/blobs/{digest}"), bytes.len());
    let beyond = format!("bytes={size}-");
    for range in [
        &beyond,
        "bytes=5000-10000",
        "bytes=5-0",
        "bytes=-0",
        "bytes=5000-,6000-6001",
    ] {
        let request = api.request(Method::GET, &path).header("range", range);
        let refused = api.send(request).await.assert_error(416, "RANGE_INVALID");
        refused.assert_header("content-range", &format!("bytes */{size}"));
        refused.assert_message(&format!("{size} bytes"));
    }

    let upload = api.start_upload("app").await;
    let digest = sha256(b"12345ab");
    let stale = async |method: Method, path: &str, range: &str, received: &str| {
        let request = api.request(method, path).header("content-range", range);
        let refused = api
            .send(request.body("ab"))
            .await
            .assert_error(416, "RANGE_INVALID");
        refused
            .assert_header("location", &upload)
            .assert_header("range", received);
        api.get(path)
            .await
            .assert_status(204)
            .assert_header("range", received);
    };
    stale(Method::PATCH, &upload, "5-6", "0-0").await;
    api.patch(&upload, "0-4", "12345").await.assert_status(202);
    let closing = format!("{upload}?digest={digest}");
    for range in ["7-8", "0-1", "4-5"] {
        stale(Method::PATCH, &upload, range, "0-4").await;
        stale(Method::PUT, &closing, range, "0-4").await;
    }
    let put = api
        .request(Method::PUT, &closing)
        .header("content-range", "5-6");
    api.send(put.body("ab")).await.assert_status(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn code_size_invalid() {
    let (api, image) = with_image().await;
    let before = api.stored().await;
    let upload = api.start_upload("app").await;
    api.patch(&upload, "0-4", "12345").await.assert_status(202);
    // The mismatch is detected both from `Content-Length` and from a streamed body.
    api.patch(&upload, "5-9", "ab")
        .await
        .assert_error(400, "SIZE_INVALID");
    for chunk in ["ab", "abcdefg"] {
        let chunks = futures_util::stream::iter([Ok::<_, std::io::Error>(chunk)]);
        let request = api
            .request(Method::PATCH, &upload)
            .header("content-range", "5-9");
        let request = request.body(Body::wrap_stream(chunks));
        api.send(request).await.assert_error(400, "SIZE_INVALID");
    }
    api.get(&upload)
        .await
        .assert_status(204)
        .assert_header("range", "0-4");
    api.patch(&upload, "5-6", "ab").await.assert_status(202);
    api.delete(&upload).await.assert_status(204);

    let padded = |n: usize| {
        Bytes::from(
            [
                image.manifest.to_vec(),
                vec![b' '; n - image.manifest.len()],
            ]
            .concat(),
        )
    };
    let limit = 4 << 20;
    let large = padded(limit + 1);
    let stream = Body::wrap_stream(futures_util::stream::iter([Ok::<_, std::io::Error>(
        large.clone(),
    )]));
    for body in [Body::from(large), stream] {
        let put = api.request(Method::PUT, "/v2/app/manifests/v2").body(body);
        let refused = api.send(put.header("content-type", IMAGE_MEDIA_TYPE)).await;
        refused
            .assert_error(413, "SIZE_INVALID")
            .assert_message(&limit.to_string());
    }
    assert_eq!(api.stored().await, before);
    api.put("app", "v2", IMAGE_MEDIA_TYPE, padded(limit))
        .await
        .assert_status(201);
}
