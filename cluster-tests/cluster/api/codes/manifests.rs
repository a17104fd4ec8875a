//! Error codes for manifests and tags.

use std::process::Command;

use bytes::Bytes;
use reqwest::Method;
use roadstead::model::oci::OCI_INDEX;
use serde_json::{Value, json};

use crate::api::codes::with_image;
use crate::api::{index_of, manifest_with};
use crate::harness::client::{IMAGE_MEDIA_TYPE, Image, sha256};
use crate::harness::cluster::ROADSTEAD;
use crate::harness::images::run_checked;

#[tokio::test(flavor = "multi_thread")]
async fn code_manifest_blob_unknown_lists_missing_blobs() {
    let (api, _) = with_image().await;
    let image = Image::new("absent", vec!["one".into(), "two".into()]);
    let [config, one, two] = [0, 1, 2].map(|i| image.blobs[i].clone());
    for (digest, bytes) in [&config, &one] {
        let pushed = api.client.push_blob("app", digest, bytes.clone());
        assert_eq!(pushed.await.unwrap(), 201);
    }
    // This blob exists only in another repository.
    let pushed = api.client.push_blob("other", &two.0, two.1.clone());
    assert_eq!(pushed.await.unwrap(), 201);
    let before = api.stored().await;
    let put = api
        .put("app", "v2", IMAGE_MEDIA_TYPE, image.manifest.clone())
        .await;
    let refused = put.assert_error(400, "MANIFEST_BLOB_UNKNOWN");
    assert_eq!(refused.details, [json!({"digest": two.0.to_string()})]);
    let put = api.put(
        "third",
        &image.digest.to_string(),
        IMAGE_MEDIA_TYPE,
        image.manifest.clone(),
    );
    let refused = put.await.assert_error(400, "MANIFEST_BLOB_UNKNOWN");
    let mut reported: Vec<_> = refused
        .details
        .iter()
        .map(|d| d["digest"].to_string())
        .collect();
    let mut expected: Vec<_> = image
        .blobs
        .iter()
        .map(|(d, _)| json!(d.to_string()).to_string())
        .collect();
    reported.sort();
    expected.sort();
    assert_eq!(reported, expected);
    // Index entries that are not manifests must exist as blobs.
    let index = json!({"schemaVersion": 2, "manifests": [{"mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": two.0.to_string(), "size": 3}]});
    let put = api
        .put("app", "cache", OCI_INDEX, index.to_string().into())
        .await;
    put.assert_error(400, "MANIFEST_BLOB_UNKNOWN");
    assert_eq!(api.stored().await, before);
    let pushed = api.client.push_blob("app", &two.0, two.1.clone());
    assert_eq!(pushed.await.unwrap(), 201);
    api.put("app", "v2", IMAGE_MEDIA_TYPE, image.manifest.clone())
        .await
        .assert_status(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn code_manifest_invalid() {
    let (api, image) = with_image().await;
    let before = api.stored().await;
    let schema_1 = json!({"schemaVersion": 1, "name": "a", "fsLayers": []}).to_string();
    let wrong_size = |by: i64| {
        let mut manifest: Value = serde_json::from_slice(&image.manifest).unwrap();
        manifest["config"]["size"] = json!(manifest["config"]["size"].as_i64().unwrap() + by);
        Bytes::from(manifest.to_string())
    };
    for (media_type, bytes, message) in [
        (IMAGE_MEDIA_TYPE, Bytes::new(), "invalid manifest"),
        (
            IMAGE_MEDIA_TYPE,
            Bytes::from_static(b"{"),
            "invalid manifest",
        ),
        (OCI_INDEX, image.manifest.clone(), "mediaType"),
        (IMAGE_MEDIA_TYPE, index_of(&[&image]), "mediaType"),
        (
            "application/vnd.docker.distribution.manifest.v2+json",
            manifest_with(&image, "mediaType", Value::Null),
            "requires a matching mediaType",
        ),
        (
            "text/plain",
            manifest_with(&image, "mediaType", Value::Null),
            "text/plain",
        ),
        (
            "application/vnd.oci.artifact.manifest.v1+json",
            Bytes::from_static(b"{}"),
            "artifact.manifest",
        ),
        (
            "application/vnd.docker.distribution.manifest.v1+json",
            schema_1.clone().into(),
            "schema 1",
        ),
        (
            "application/vnd.docker.distribution.manifest.v1+prettyjws",
            schema_1.clone().into(),
            "schema 1",
        ),
        (IMAGE_MEDIA_TYPE, schema_1.into(), "schema 1"),
        (
            IMAGE_MEDIA_TYPE,
            manifest_with(&image, "manifests", json!([])),
            "ambiguous manifest",
        ),
        (
            IMAGE_MEDIA_TYPE,
            manifest_with(&image, "config", Value::Null),
            "has no `config` field",
        ),
        (
            IMAGE_MEDIA_TYPE,
            manifest_with(&image, "Layers", json!([])),
            "Layers",
        ),
        (IMAGE_MEDIA_TYPE, wrong_size(1), "the manifest specifies"),
    ] {
        let digest = sha256(&bytes);
        for reference in ["v1".to_owned(), format!("{digest}?tag=v2")] {
            let put = api.put("app", &reference, media_type, bytes.clone()).await;
            put.assert_error(400, "MANIFEST_INVALID")
                .assert_message(message);
        }
        if bytes != image.manifest {
            api.head(&format!("/v2/app/manifests/{digest}"))
                .await
                .assert_status(404);
        }
    }
    assert_eq!(api.stored().await, before);
    api.client.pull("app", "v1", &image).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn code_manifest_unknown() {
    let (api, image) = with_image().await;
    let before = api.stored().await;
    let elsewhere = format!("/v2/other/manifests/{}", image.digest);
    let long = format!("/v2/app/manifests/{}", "t".repeat(129));
    for path in [
        "/v2/app/manifests/none",
        "/v2/never/manifests/v1",
        &format!("/v2/app/manifests/{}", sha256(b"none")),
        &elsewhere,
        // Not a tag, so nothing was ever stored under it.
        "/v2/app/manifests/.dot",
        "/v2/app/manifests/%76%31",
        &long,
    ] {
        let get = api.get(path).await.assert_error(404, "MANIFEST_UNKNOWN");
        let head = api.head(path).await.assert_status(404);
        head.assert_header("content-length", get.response.header("content-length"));
        api.delete(path).await.assert_error(404, "MANIFEST_UNKNOWN");
    }
    assert_eq!(api.stored().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn code_tag_invalid() {
    let (api, image) = with_image().await;
    let before = api.stored().await;
    let long = "t".repeat(129);
    for tag in [".dot", "-dash", "a+b", "a%20b", "caf%C3%A9", &long] {
        let put = api
            .put("app", tag, IMAGE_MEDIA_TYPE, image.manifest.clone())
            .await;
        put.assert_error(400, "TAG_INVALID")
            .assert_message("invalid tag");
        for query in [format!("tag={tag}"), format!("tag=good&tag={tag}")] {
            let reference = format!("{}?{query}", image.digest);
            let put = api.put("app", &reference, IMAGE_MEDIA_TYPE, image.manifest.clone());
            put.await.assert_error(400, "TAG_INVALID");
        }
    }
    let empty = format!("{}?tag=", image.digest);
    let put = api
        .put("app", &empty, IMAGE_MEDIA_TYPE, image.manifest.clone())
        .await;
    put.assert_error(400, "TAG_INVALID");
    let both = api
        .put("app", "v1?tag=v2", IMAGE_MEDIA_TYPE, image.manifest.clone())
        .await;
    both.assert_error(400, "TAG_INVALID")
        .assert_message("by digest")
        .assert_message("v1");
    assert_eq!(api.stored().await, before);
    let longest = "t".repeat(128);
    api.put("app", &longest, IMAGE_MEDIA_TYPE, image.manifest.clone())
        .await
        .assert_status(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn code_precondition_failed_reports_current_digest() {
    let (api, image) = with_image().await;
    let other = Image::small("another");
    api.push_blobs("app", &other).await;
    let before = api.stored().await;
    let put = async |tag: &str, name: &str, value: &str| {
        let request = api.request(Method::PUT, &format!("/v2/app/manifests/{tag}"));
        let request = request
            .header("content-type", IMAGE_MEDIA_TYPE)
            .header(name, value);
        let response = api.send(request.body(other.manifest.clone())).await;
        response.assert_error(412, "PRECONDITION_FAILED")
    };
    let message = format!("tag v1 points to {}", image.digest);
    put("v1", "if-none-match", "*")
        .await
        .assert_message(&message);
    put("v1", "if-none-match", &format!("\"{}\"", image.digest))
        .await
        .assert_message(&message);
    put("v1", "if-match", &format!("\"{}\"", other.digest))
        .await
        .assert_message(&message);
    put("v1", "if-match", "").await.assert_message(&message);
    put("v2", "if-match", "*")
        .await
        .assert_message("tag v2 does not exist");
    for reference in ["v1".to_owned(), image.digest.to_string()] {
        let delete = api.request(Method::DELETE, &format!("/v2/app/manifests/{reference}"));
        let delete = delete.header("if-match", format!("\"{}\"", other.digest));
        let refused = api
            .send(delete)
            .await
            .assert_error(412, "PRECONDITION_FAILED");
        refused.assert_message(&image.digest.to_string());
    }
    assert_eq!(api.stored().await, before);
    api.client.pull("app", "v1", &image).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn code_denied_names_policy_and_remedy() {
    let (api, image) = with_image().await;
    let other = Image::small("another");
    api.push_blobs("app", &other).await;
    let server = format!("http://{}", api.cluster.registry(0));
    let policy = |args: &[&str]| {
        run_checked(
            Command::new(ROADSTEAD)
                .arg("policy")
                .args(args)
                .args(["--server", &server]),
        );
    };
    policy(&["set", "app", "immutable=true"]);
    let before = api.stored().await;
    let several = format!("{}?tag=v2&tag=v1", other.digest);
    for reference in ["v1", &several] {
        let put = api
            .put("app", reference, IMAGE_MEDIA_TYPE, other.manifest.clone())
            .await;
        let refused = put.assert_error(403, "DENIED");
        refused
            .assert_message("v1")
            .assert_message("immutable=true")
            .assert_message("policy unset 'app' immutable");
    }
    for reference in ["v1", &image.digest.to_string()] {
        let path = format!("/v2/app/manifests/{reference}");
        api.delete(&path)
            .await
            .assert_error(403, "DENIED")
            .assert_message("immutable");
    }
    assert_eq!(api.stored().await, before);
    // Pushing the same image again does not move the tag, so it is allowed.
    api.push("app", "v1", &image).await;
    policy(&["unset", "app", "immutable"]);
    api.put("app", "v1", IMAGE_MEDIA_TYPE, other.manifest.clone())
        .await
        .assert_status(201);
}
