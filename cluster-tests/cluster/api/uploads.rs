//! Blob upload endpoints: monolithic, streamed and chunked uploads, status and cancellation.

use bytes::Bytes;
use reqwest::{Body, Method};
use roadstead::model::oci::{Algorithm, Digest};

use crate::api::{Api, ApiResponse};
use crate::harness::client::{random_bytes, sha256};

const UPLOADS: &str = "/v2/up/app/blobs/uploads/";

/// Asserts that the upload has received `length` bytes, and returns its location.
fn assert_progress(response: &ApiResponse, length: u64) -> &str {
    let location = response.header("location");
    let id = location.strip_prefix(UPLOADS).unwrap();
    assert!(!id.contains(['/', '?']), "{location}");
    response.assert_header("docker-upload-uuid", id);
    response.assert_header("range", &format!("0-{}", length.saturating_sub(1)));
    assert!(response.body.is_empty());
    location
}

/// Asserts that the blob was created and is readable at the returned location.
async fn assert_created(api: &Api, response: ApiResponse, digest: &Digest, bytes: &[u8]) {
    let response = response.assert_status(201);
    response.assert_header("docker-content-digest", &digest.to_string());
    response.assert_header("location", &format!("/v2/up/app/blobs/{digest}"));
    let location = response.header("location");
    let head = api.head(location).await.assert_status(200);
    head.assert_header("content-length", &bytes.len().to_string());
    let read = api.get(location).await.assert_status(200);
    read.assert_header("docker-content-digest", &digest.to_string());
    assert!(read.body == bytes, "{}", response.request_line);
}

/// Returns a streaming body without `Content-Length`.
fn streamed(bytes: Bytes) -> Body {
    let chunks: Vec<_> = bytes.chunks(10_000).map(Bytes::copy_from_slice).collect();
    let chunks = chunks.into_iter().map(Ok::<_, std::io::Error>);
    Body::wrap_stream(futures_util::stream::iter(chunks))
}

#[tokio::test(flavor = "multi_thread")]
async fn end_4a_start_upload_in_new_repository() {
    let api = Api::shared().await;
    let mut seen = Vec::new();
    for path in [
        UPLOADS,
        UPLOADS.trim_end_matches('/'),
        "/v2/up/app/blobs/uploads/?unknown=x",
    ] {
        let started = api.post(path).await.assert_status(202);
        let upload = assert_progress(&started, 0).to_owned();
        assert!(!seen.contains(&upload));
        started.assert_no_header("oci-chunk-min-length");
        let digest = sha256(upload.as_bytes());
        let done = api.finish_upload(&upload, &digest, upload.clone()).await;
        assert_created(&api, done, &digest, upload.as_bytes()).await;
        seen.push(upload);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn end_4b_monolithic_upload() {
    let api = Api::shared().await;
    let bytes = random_bytes(2, 50_000);
    for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
        let digest = Digest::of(algorithm, &bytes);
        let path = format!("{UPLOADS}?digest={digest}");
        for body in [Body::from(bytes.clone()), streamed(bytes.clone())] {
            let post = api.request(Method::POST, &path).body(body);
            assert_created(&api, api.send(post).await, &digest, &bytes).await;
        }
        let empty = Digest::of(algorithm, b"");
        let post = api.post(&format!("{UPLOADS}?digest={empty}")).await;
        assert_created(&api, post, &empty, b"").await;
    }
    // A POST with a digest but no body starts an upload session.
    let digest = sha256(b"to come");
    let started = api
        .post(&format!("{UPLOADS}?digest={digest}"))
        .await
        .assert_status(202);
    let upload = assert_progress(&started, 0);
    let done = api.finish_upload(upload, &digest, "to come").await;
    assert_created(&api, done, &digest, b"to come").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn end_4c_algorithm_hint_is_not_binding() {
    let api = Api::shared().await;
    for hint in ["?digest-algorithm=sha256", "?digest-algorithm=sha512", ""] {
        for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
            let started = api
                .post(&format!("{UPLOADS}{hint}"))
                .await
                .assert_status(202);
            let upload = assert_progress(&started, 0).to_owned();
            let bytes = format!("{hint} {algorithm:?}");
            let digest = Digest::of(algorithm, bytes.as_bytes());
            let done = api.finish_upload(&upload, &digest, bytes.clone()).await;
            assert_created(&api, done, &digest, bytes.as_bytes()).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn end_5_bytes_are_appended_as_a_stream_or_in_chunks() {
    let api = Api::shared().await;
    let bytes = random_bytes(3, 100_000);
    let digest = sha256(&bytes);
    // Docker and Podman stream without declaring a length.
    let started = api.post(UPLOADS).await.assert_status(202);
    let first = assert_progress(&started, 0).to_owned();
    let patch = |body: Body| api.send(api.request(Method::PATCH, &first).body(body));
    assert_progress(&patch(Body::from("")).await.assert_status(202), 0);
    assert_progress(
        &patch(streamed(bytes.slice(..60_000)))
            .await
            .assert_status(202),
        60_000,
    );
    assert_progress(
        &patch(Body::from(bytes.slice(60_000..)))
            .await
            .assert_status(202),
        100_000,
    );
    let done = api.finish_upload(&first, &digest, "").await;
    assert_created(&api, done, &digest, &bytes).await;
    // `Content-Range` is accepted in both the OCI and the HTTP format.
    let mut upload = api.start_upload("up/app").await;
    for (from, to, form) in [
        (0, 10, "0-9"),
        (10, 60_000, "bytes 10-59999/100000"),
        (60_000, 100_000, "60000-99999"),
    ] {
        for body in [
            Body::from(bytes.slice(from..to)),
            streamed(bytes.slice(from..to)),
        ] {
            let request = api.request(Method::PATCH, &upload);
            let request = request.header("content-range", form).body(body);
            let response = api.send(request).await;
            // A repeated chunk is rejected.
            if response.status == 416 {
                response.assert_header("location", &upload);
                response.assert_header("range", &format!("0-{}", to - 1));
                continue;
            }
            let response = response.assert_status(202);
            upload = assert_progress(&response, to as u64).to_owned();
        }
    }
    let done = api.finish_upload(&upload, &digest, "").await;
    assert_created(&api, done, &digest, &bytes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn end_6_finish_upload() {
    let api = Api::shared().await;
    for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
        let bytes = random_bytes(4, 100_000);
        // Bytes sent before the final PUT, and how that PUT is encoded.
        for (before, is_streamed, is_ranged) in [
            (0, false, false),
            (0, true, false),
            (40_000, false, true),
            (40_000, true, true),
            (40_000, false, false),
            (100_000, false, false),
        ] {
            let upload = api.start_upload("up/app").await;
            let digest = Digest::of(algorithm, &bytes);
            if before > 0 {
                let patch = api
                    .request(Method::PATCH, &upload)
                    .body(bytes.slice(..before));
                assert_progress(&api.send(patch).await.assert_status(202), before as u64);
            }
            let rest = bytes.slice(before..);
            let put = api.request(Method::PUT, &format!("{upload}?digest={digest}"));
            let put = if is_ranged {
                put.header("content-range", format!("{before}-99999"))
            } else {
                put
            };
            let put = if is_streamed {
                put.body(streamed(rest))
            } else {
                put.body(rest)
            };
            assert_created(&api, api.send(put).await, &digest, &bytes).await;
            // A client that missed the response can retry.
            let again = api.finish_upload(&upload, &digest, "").await;
            assert_created(&api, again, &digest, &bytes).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn end_13_upload_status() {
    let api = Api::shared().await;
    let upload = api.start_upload("up/app").await;
    assert_progress(&api.get(&upload).await.assert_status(204), 0);
    for length in [3, 6, 9] {
        let patch = api.request(Method::PATCH, &upload).body("abc");
        assert_progress(&api.send(patch).await.assert_status(202), length);
        assert_progress(&api.get(&upload).await.assert_status(204), length);
        assert_progress(&api.head(&upload).await.assert_status(204), length);
        let over_http_2 = api.over_http_2(Method::GET, &upload);
        assert_progress(&api.send(over_http_2).await.assert_status(204), length);
    }
    let digest = sha256(b"other");
    let status = api
        .get(&format!("{upload}?digest={digest}"))
        .await
        .assert_status(204);
    assert_progress(&status, 9);
}

#[tokio::test(flavor = "multi_thread")]
async fn end_14_cancel_upload() {
    let api = Api::start().await;
    for bytes in ["", "abc"] {
        let before = api.stored().await;
        let upload = api.start_upload("up/app").await;
        let patch = api.request(Method::PATCH, &upload).body(bytes);
        api.send(patch).await.assert_status(202);
        assert!(api.delete(&upload).await.assert_status(204).body.is_empty());
        for (method, query) in [
            (Method::GET, String::new()),
            (Method::PATCH, String::new()),
            (Method::PUT, format!("?digest={}", sha256(b"abc"))),
            (Method::DELETE, String::new()),
        ] {
            let path = format!("{upload}{query}");
            let request = api.request(method, &path).body("abc");
            api.send(request)
                .await
                .assert_error(404, "BLOB_UPLOAD_UNKNOWN");
        }
        assert_eq!(api.stored().await, before);
    }
}
