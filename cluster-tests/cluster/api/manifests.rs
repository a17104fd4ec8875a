//! Manifest endpoints: push by tag or digest, read and delete.

use bytes::Bytes;
use reqwest::Method;
use roadstead::model::oci::{Algorithm, Digest, OCI_INDEX};
use serde_json::{Value, json};

use crate::api::{Api, ApiResponse, index_of, manifest_with};
use crate::harness::client::{IMAGE_MEDIA_TYPE, Image, sha256};

const DOCKER_IMAGE: &str = "application/vnd.docker.distribution.manifest.v2+json";
const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";

/// Asserts that the response's headers, and its body if any, match the manifest.
fn assert_manifest(response: &ApiResponse, media_type: &str, digest: &Digest, bytes: &[u8]) {
    response.assert_header("content-type", media_type);
    response.assert_header("content-length", &bytes.len().to_string());
    response.assert_header("docker-content-digest", &digest.to_string());
    response.assert_header("etag", &format!("\"{digest}\""));
    assert!(response.body.is_empty() || response.body == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn end_3_get_manifest_by_tag_and_digest() {
    let api = Api::shared().await;
    let image = Image::small("read");
    api.push("read/app", "v1", &image).await;
    let (digest, bytes) = (&image.digest, &image.manifest);
    for reference in [
        "v1".to_owned(),
        digest.to_string(),
        digest.to_string().replace(':', "%3A"),
    ] {
        let path = format!("/v2/read/app/manifests/{reference}");
        // Manifests are never converted, regardless of `Accept`.
        for accept in ["*/*", DOCKER_IMAGE, "text/html;q=0.5, application/json"] {
            for method in [Method::GET, Method::HEAD] {
                let has_body = method == Method::GET;
                let request = api.request(method, &path).header("accept", accept);
                let request = request.header("accept-encoding", "gzip");
                let response = api
                    .send(request.header("accept", OCI_INDEX))
                    .await
                    .assert_status(200);
                assert_manifest(&response, IMAGE_MEDIA_TYPE, digest, bytes);
                response.assert_header("cache-control", "no-cache");
                assert_eq!(response.body.is_empty(), !has_body);
            }
        }
        let tag = format!("\"{digest}\"");
        for etag in [
            &tag,
            &format!("W/{tag}"),
            &format!("\"x\", {tag}"),
            &digest.to_string(),
            "*",
        ] {
            for request in [
                api.request(Method::GET, &path),
                api.request(Method::HEAD, &path),
                api.over_http_2(Method::GET, &path),
            ] {
                let request = request.header("if-none-match", etag);
                let response = api.send(request).await.assert_status(304);
                response.assert_header("etag", &tag);
                response.assert_header("docker-content-digest", &digest.to_string());
            }
        }
        let other = api.request(Method::GET, &path);
        let other = other.header("if-none-match", "\"sha256:other\"");
        assert_manifest(
            &api.send(other).await.assert_status(200),
            IMAGE_MEDIA_TYPE,
            digest,
            bytes,
        );
    }
    // A manifest is addressable only by the digest algorithms that it was pushed with.
    let other = Digest::of(Algorithm::Sha512, bytes).to_string();
    api.get(&format!("/v2/read/app/manifests/{other}"))
        .await
        .assert_status(404);
    api.put("read/app", &other, IMAGE_MEDIA_TYPE, bytes.clone())
        .await
        .assert_status(201);
    let response = api.get(&format!("/v2/read/app/manifests/{other}")).await;
    response
        .assert_status(200)
        .assert_header("docker-content-digest", &other);
    // A manifest cannot be read as a blob.
    api.get(&format!("/v2/read/app/blobs/{digest}"))
        .await
        .assert_status(404);
}

/// Returns test cases: description, pushed `Content-Type`, expected media type and manifest.
fn manifest_cases(image: &Image) -> Vec<(&'static str, Option<String>, &'static str, Bytes)> {
    let docker = |media_type: &str| {
        let mut manifest: Value = serde_json::from_slice(&image.manifest).unwrap();
        manifest["mediaType"] = json!(media_type);
        manifest["config"]["mediaType"] = json!("application/vnd.docker.container.image.v1+json");
        manifest["layers"][0]["mediaType"] =
            json!("application/vnd.docker.image.rootfs.diff.tar.gzip");
        Bytes::from(manifest.to_string())
    };
    let text = |value: Value| Bytes::from(value.to_string());
    let inner = index_of(&[image]);
    let nested =
        json!({"mediaType": OCI_INDEX, "digest": sha256(&inner).to_string(), "size": inner.len()});
    let absent =
        json!({"mediaType": IMAGE_MEDIA_TYPE, "digest": sha256(b"absent").to_string(), "size": 6});
    let absent_layer = |media_type: &str| json!([{"mediaType": media_type, "digest": sha256(b"absent").to_string(), "size": 6, "urls": ["https://example.com/layer"]}]);
    let oci = || Some(IMAGE_MEDIA_TYPE.to_owned());
    let index = || Some(OCI_INDEX.to_owned());
    vec![
        ("an image", oci(), IMAGE_MEDIA_TYPE, image.manifest.clone()),
        (
            "parameters",
            Some(format!("{IMAGE_MEDIA_TYPE}; charset=utf-8")),
            IMAGE_MEDIA_TYPE,
            image.manifest.clone(),
        ),
        (
            "a type that only the body has",
            None,
            IMAGE_MEDIA_TYPE,
            image.manifest.clone(),
        ),
        (
            "of docker",
            Some(DOCKER_IMAGE.into()),
            DOCKER_IMAGE,
            docker(DOCKER_IMAGE),
        ),
        ("an index", index(), OCI_INDEX, inner),
        (
            "an index in an index",
            index(),
            OCI_INDEX,
            text(json!({"schemaVersion": 2, "manifests": [nested]})),
        ),
        ("an index of nothing", index(), OCI_INDEX, index_of(&[])),
        (
            "an index whose type is its shape",
            None,
            OCI_INDEX,
            text(json!({"schemaVersion": 2, "manifests": [], "a": 1})),
        ),
        (
            "an index of what is absent",
            index(),
            OCI_INDEX,
            text(json!({"schemaVersion": 2, "manifests": [absent]})),
        ),
        (
            "a list of docker",
            Some(DOCKER_LIST.into()),
            DOCKER_LIST,
            text(json!({"schemaVersion": 2, "mediaType": DOCKER_LIST, "manifests": []})),
        ),
        (
            "without layers",
            oci(),
            IMAGE_MEDIA_TYPE,
            manifest_with(image, "layers", json!([])),
        ),
        (
            "unknown names",
            oci(),
            IMAGE_MEDIA_TYPE,
            manifest_with(image, "org.example.new", json!({"a": [1, null]})),
        ),
        (
            "annotations of null",
            oci(),
            IMAGE_MEDIA_TYPE,
            manifest_with(image, "annotations", Value::Null),
        ),
        (
            "an unknown artifact",
            oci(),
            IMAGE_MEDIA_TYPE,
            manifest_with(image, "artifactType", json!("what/ever")),
        ),
        (
            "a subject that is absent",
            oci(),
            IMAGE_MEDIA_TYPE,
            manifest_with(image, "subject", absent),
        ),
        (
            "a foreign layer",
            oci(),
            IMAGE_MEDIA_TYPE,
            manifest_with(
                image,
                "layers",
                absent_layer("application/vnd.oci.image.layer.nondistributable.v1.tar+gzip"),
            ),
        ),
        (
            "a foreign layer of docker",
            oci(),
            IMAGE_MEDIA_TYPE,
            manifest_with(
                image,
                "layers",
                absent_layer("application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"),
            ),
        ),
        (
            "a line break at its end",
            oci(),
            IMAGE_MEDIA_TYPE,
            Bytes::from([&image.manifest, &b" \r\n"[..]].concat()),
        ),
        (
            "large",
            oci(),
            IMAGE_MEDIA_TYPE,
            manifest_with(image, "annotations", json!({"a": "x".repeat(4_000_000)})),
        ),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn end_7a_all_manifest_types_round_trip() {
    let api = Api::shared().await;
    let image = Image::small("kinds");
    api.push_blobs("put/app", &image).await;
    // Every case overwrites the same tag.
    for (case, content_type, media_type, bytes) in manifest_cases(&image) {
        let digest = sha256(&bytes);
        let subject: Value = serde_json::from_slice(&bytes).unwrap();
        let subject = subject["subject"]["digest"].as_str();
        for (reference, is_streamed) in [("latest".to_owned(), false), (digest.to_string(), true)] {
            let request = api.request(Method::PUT, &format!("/v2/put/app/manifests/{reference}"));
            let request = match &content_type {
                Some(content_type) => request.header("content-type", content_type),
                None => request,
            };
            let body = if is_streamed {
                reqwest::Body::wrap_stream(futures_util::stream::iter([Ok::<_, std::io::Error>(
                    bytes.clone(),
                )]))
            } else {
                bytes.clone().into()
            };
            let put = api.send(request.body(body)).await.assert_status(201);
            put.assert_header("docker-content-digest", &digest.to_string());
            put.assert_header("location", &format!("/v2/put/app/manifests/{digest}"));
            put.assert_no_header("oci-tag").assert_no_header("warning");
            match subject {
                Some(subject) => put.assert_header("oci-subject", subject),
                None => put.assert_no_header("oci-subject"),
            };
            for path in [put.header("location"), "/v2/put/app/manifests/latest"] {
                let read = api.get(path).await.assert_status(200);
                assert_manifest(&read, media_type, &digest, &bytes);
                assert!(read.body == bytes, "{case}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn end_7a_conditional_tag_updates() {
    let api = Api::shared().await;
    let (one, two) = (Image::small("one"), Image::small("two"));
    api.push_blobs("cas/app", &one).await;
    api.push_blobs("cas/app", &two).await;
    let put = async |image: &Image, name: &str, value: &str| {
        let request = api.request(Method::PUT, "/v2/cas/app/manifests/v");
        let request = request
            .header("content-type", IMAGE_MEDIA_TYPE)
            .header(name, value);
        api.send(request.body(image.manifest.clone())).await
    };
    let (tag_one, tag_two) = (format!("\"{}\"", one.digest), format!("\"{}\"", two.digest));
    put(&one, "if-none-match", "*").await.assert_status(201);
    put(&two, "if-match", &tag_one).await.assert_status(201);
    // A retry succeeds if its result is already in place.
    put(&two, "if-match", &tag_one).await.assert_status(201);
    put(&one, "if-match", &format!("\"x\", W/{tag_two}"))
        .await
        .assert_status(201);
    put(&two, "if-none-match", &tag_two)
        .await
        .assert_status(201);
    let read = api.get("/v2/cas/app/manifests/v").await.assert_status(200);
    read.assert_header("docker-content-digest", &two.digest.to_string());
    let delete = api.request(Method::DELETE, "/v2/cas/app/manifests/v");
    api.send(delete.header("if-match", &tag_two))
        .await
        .assert_status(202);
}

#[tokio::test(flavor = "multi_thread")]
async fn end_7b_push_by_digest_sets_multiple_tags() {
    let api = Api::shared().await;
    let image = Image::small("many tags");
    api.push_blobs("multi/app", &image).await;
    for (algorithm, prefix) in [(Algorithm::Sha256, "a"), (Algorithm::Sha512, "b")] {
        let digest = Digest::of(algorithm, &image.manifest).to_string();
        let tags: Vec<String> = (0..100).map(|i| format!("{prefix}{i}")).collect();
        let path = format!("{digest}?tag={}", tags.join("&tag="));
        let put = api
            .put("multi/app", &path, IMAGE_MEDIA_TYPE, image.manifest.clone())
            .await
            .assert_status(201);
        put.assert_header("docker-content-digest", &digest);
        put.assert_header("location", &format!("/v2/multi/app/manifests/{digest}"));
        put.assert_header("oci-tag", &tags.join(", "));
        for tag in [&tags[0], &tags[99]] {
            let read = api
                .head(&format!("/v2/multi/app/manifests/{tag}"))
                .await
                .assert_status(200);
            read.assert_header("docker-content-digest", &digest);
        }
    }
    let list = api
        .get("/v2/multi/app/tags/list")
        .await
        .assert_status(200)
        .json();
    assert_eq!(list["tags"].as_array().unwrap().len(), 200);
    // One request can set at most 100 tags.
    let tags = "tag=c&".repeat(101);
    let path = format!("{}?{tags}", image.digest);
    let put = api
        .put("multi/app", &path, IMAGE_MEDIA_TYPE, image.manifest.clone())
        .await;
    put.assert_error(414, "UNSUPPORTED")
        .assert_message("the limit is 100");
    api.head("/v2/multi/app/manifests/c")
        .await
        .assert_status(404);
}

#[tokio::test(flavor = "multi_thread")]
async fn end_9_delete_by_tag_and_digest() {
    let api = Api::shared().await;
    let (image, other) = (Image::small("deleted"), Image::small("kept"));
    for (tag, image) in [
        ("a", &image),
        ("b", &image),
        ("c", &image),
        ("other", &other),
    ] {
        api.push("del/app", tag, image).await;
    }
    api.push("del/elsewhere", "a", &image).await;
    let index = index_of(&[&image]);
    api.put("del/app", "index", OCI_INDEX, index)
        .await
        .assert_status(201);
    let path = |reference: &str| format!("/v2/del/app/manifests/{reference}");
    let by_digest = path(&image.digest.to_string());

    assert!(
        api.delete(&path("a"))
            .await
            .assert_status(202)
            .body
            .is_empty()
    );
    api.get(&path("a"))
        .await
        .assert_error(404, "MANIFEST_UNKNOWN");
    api.delete(&path("a"))
        .await
        .assert_error(404, "MANIFEST_UNKNOWN");
    for kept in [path("b"), by_digest.clone()] {
        api.get(&kept).await.assert_status(200);
    }
    // An index must be deleted before the manifests that it lists.
    api.delete(&by_digest).await.assert_error(403, "DENIED");
    api.get(&path("b")).await.assert_status(200);
    let index = api.get(&path("index")).await.assert_status(200).body;
    api.delete(&path(&sha256(&index).to_string()))
        .await
        .assert_status(202);
    assert!(
        api.delete(&by_digest)
            .await
            .assert_status(202)
            .body
            .is_empty()
    );
    for gone in [path("b"), path("c"), by_digest.clone()] {
        api.get(&gone).await.assert_error(404, "MANIFEST_UNKNOWN");
        api.head(&gone).await.assert_status(404);
    }
    api.delete(&by_digest)
        .await
        .assert_error(404, "MANIFEST_UNKNOWN");
    let list = api
        .get("/v2/del/app/tags/list")
        .await
        .assert_status(200)
        .json();
    assert_eq!(list["tags"], json!(["other"]));
    api.client.pull("del/app", "other", &other).await.unwrap();
    api.client.pull("del/elsewhere", "a", &image).await.unwrap();
}
