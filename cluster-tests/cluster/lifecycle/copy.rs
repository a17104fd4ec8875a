//! `image copy`: what a copy includes, the checks that refuse it, and copies between regions.

use std::time::Duration;

use reqwest::Method;
use roadstead::model::oci::signature_tag;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, push_small_image, put_policy, token};
use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, roadstead};
use crate::harness::replicas::blob_file;
use crate::harness::signer::Signer;
use crate::harness::wait::eventually;
use crate::lifecycle::policies::set;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn copy(client: &Client, source: &str, destination: &str) -> (u16, Value) {
    let body = json!({"source": source, "destination": destination});
    let (status, response) = call(client, Method::POST, "/api/v1/copy", &body).await;
    (status.as_u16(), response)
}

async fn copied(client: &Client, source: &str, destination: &str) -> Value {
    let (status, response) = copy(client, source, destination).await;
    assert_eq!(status, 200, "{response}");
    response
}

/// Asserts that a copy fails with `status` and an error that contains `text`.
async fn refused(client: &Client, source: &str, destination: &str, status: u16, text: &str) {
    let (actual, response) = copy(client, source, destination).await;
    assert_eq!(actual, status, "{response}");
    assert!(response.to_string().contains(text), "{response}");
}

async fn push(client: &Client, repository: &str, reference: &str, image: &Image) {
    let status = client.push(repository, reference, image).await;
    assert_eq!(status.unwrap(), 201);
}

async fn assert_no_repository(client: &Client, repository: &str) {
    let response = client.get(&format!("/v2/{repository}/tags/list")).await;
    assert_eq!(response.unwrap().status(), 404, "{repository}");
}

async fn robot(admin: &Client, name: &str, grants: &[&str]) -> Client {
    admin.logged_in(name, &token(admin, name, grants).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_includes_attachments_and_obeys_both_repositories() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, signer) = (cluster.client(0), Signer::new());
    let (amd, arm) = (Image::small("amd"), Image::small("arm"));
    let inner = Image::index(&[("arm64", &arm)]);
    let index = Image::index(&[("amd64", &amd), ("arm64", &inner)]);
    let sbom = arm.referrer("sbom");
    let nested = sbom.referrer("signature of the sbom");
    let untagged = [&amd, &arm, &inner, &sbom, &nested];
    for image in untagged {
        push(&admin, "team/app", &image.digest.to_string(), image).await;
    }
    push(&admin, "team/app", "v1", &index).await;
    let signature = signer.sign_by_tag(&admin, &index).await;
    let sig_tag = signature_tag(&index.digest);
    let signed = json!({"signed-by": signer.key, "unsigned": "refuse"});
    put_policy(&admin, "signed", signed.clone()).await;
    let ci = robot(&admin, "ci", &["team/*:pull", "prod/*:pull,create"]).await;

    let first = copied(&ci, "team/app:v1", "prod/app").await;
    assert_eq!(first["tag"], "v1");
    assert_eq!(first["manifests"], 4);
    assert_eq!(first["attachments"], 3);
    assert_eq!(first["warnings"], json!([]));
    ci.pull("prod/app", "v1", &index).await.unwrap();
    ci.pull("prod/app", &sig_tag, &signature).await.unwrap();
    for image in untagged {
        let digest = image.digest.to_string();
        ci.pull("prod/app", &digest, image).await.unwrap();
    }
    let again = copied(&ci, "team/app:v1", "prod/app").await;
    assert_eq!(again["changed"], false);
    copied(&ci, "prod/app:v1", "prod/app:stable").await;
    ci.pull("prod/app", "stable", &index).await.unwrap();
    let by_digest = format!("team/app@{}", amd.digest);
    assert!(copied(&ci, &by_digest, "prod/amd").await["tag"].is_null());
    copied(&admin, "team/app:v1", "signed/app").await;
    admin.pull("signed/app", "v1", &index).await.unwrap();
    let with_host = copied(&admin, &by_digest, "registry.example/app").await;
    let warnings = with_host["warnings"].to_string();
    assert!(warnings.contains("nothing was sent to"), "{warnings}");

    // A signature that only the destination has survives another copy.
    let own = Signer::new().simple_signature(&index, false);
    push(&admin, "prod/app", &sig_tag, &own).await;
    let kept = copied(&admin, "team/app:v1", "prod/app").await;
    assert!(kept["warnings"].to_string().contains(&sig_tag), "{kept}");
    ci.pull("prod/app", &sig_tag, &own).await.unwrap();

    // Refused copies write nothing.
    let other = push_small_image(&cluster, "team/other").await;
    push_small_image(&cluster, "secret/app").await;
    refused(&ci, "secret/app:v1", "prod/new", 404, "does not exist").await;
    refused(&ci, "team/app:v9", "prod/new", 404, "does not exist").await;
    refused(&ci, "team/app:v1", &by_digest, 400, "digest").await;
    refused(&ci, "team/app:v1", "team/new", 403, "permission").await;
    refused(&ci, "team/other:v1", "prod/app", 403, "overwrite").await;
    let writer = robot(&admin, "writer", &["team/*:pull", "prod/*:push"]).await;
    refused(&writer, "team/app:v1", "prod/new", 403, "pull from prod").await;
    put_policy(&admin, "prod", json!({"immutable": "v*"})).await;
    refused(&admin, "team/other:v1", "prod/app", 409, "immutable").await;
    let response = admin.manifest("prod/app", &other.digest.to_string()).await;
    assert_eq!(response.unwrap().status(), 404);
    // The signature's tag would fit, but not together with the image's.
    put_policy(&admin, "small", json!({"quota-tags": 1})).await;
    refused(&admin, "team/app:v1", "small/app", 409, "quota").await;
    assert_no_repository(&admin, "small/app").await;

    // Only an administrator can copy a blocked image, and only on request.
    put_policy(&admin, "team", signed).await;
    refused(&admin, "team/other:v1", "prod/new", 409, "not signed").await;
    let body = json!({"source": "team/other:v1", "destination": "prod/new", "allow_blocked": true});
    assert_eq!(call(&ci, Method::POST, "/api/v1/copy", &body).await.0, 409);
    assert_no_repository(&admin, "prod/new").await;
    expect_ok(call(&admin, Method::POST, "/api/v1/copy", &body).await);

    let log = expect_ok(call(&admin, Method::GET, "/api/v1/audit", &Value::Null).await);
    let mut events = log["events"].as_array().unwrap().iter();
    let event = events.find(|event| event["action"] == "image-copy");
    let detail = format!("digest={} source=team/app:v1", index.digest);
    assert_eq!(event.unwrap()["target"], "prod/app:v1");
    assert_eq!(event.unwrap()["detail"], detail);
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_stores_layers_in_the_regions_of_the_destination() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(0);
    // The layers are in r1 only, and r2 and r3 are asked to copy them.
    set(&cluster, 0, &["set", "team", "regions=r1", "ack=1"]);
    let image = push_small_image(&cluster, "team/app").await;
    let other = push_small_image(&cluster, "team/other").await;
    refused(&client, "team/app:v1", "prod/app", 409, "only in r1").await;
    set(&cluster, 0, &["set", "local", "regions=r1", "ack=1"]);
    copied(&cluster.client(2), "team/app:v1", "local/app").await;
    client.pull("local/app", "v1", &image).await.unwrap();
    let is_stored = |i: usize, image: &Image| {
        let mut blobs = image.blobs.iter();
        blobs.all(|(digest, _)| blob_file(&cluster, i, digest.hex()).exists())
    };
    assert!(!is_stored(2, &image));

    set(&cluster, 0, &["set", "eu", "regions=r2", "ack=1"]);
    // With more copies, repair could replicate the layers to r2 before the copy does.
    set(&cluster, 0, &["set", "team", "regions=*", "copies=1"]);
    copied(&cluster.client(1), "team/other:v1", "eu/other").await;
    assert!(is_stored(1, &other));
    let args = ["image", "copy", "team/app:v1", "eu/app:v2", "-o", "json"];
    let output = expect_success(&roadstead(&cluster, &args));
    assert_eq!(output["digest"], image.digest.to_string());
    assert!(is_stored(1, &image));
    eventually("r3 serves the copy", TIMEOUT, || async {
        cluster.client(2).pull("eu/app", "v2", &image).await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_asks_the_leader_only_for_linearizable_tags() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let (amd, arm) = (Image::small("amd"), Image::small("arm"));
    let index = Image::index(&[("amd64", &amd), ("arm64", &arm)]);
    for image in [&amd, &arm] {
        push(&client, "team/app", &image.digest.to_string(), image).await;
    }
    push(&client, "team/app", "v1", &index).await;
    let confirmations = async |destination: &str| {
        let metric = "roadstead_leader_questions_total{kind=\"miss\"}";
        let before = cluster.metric(0, metric).await;
        copied(&client, "team/app:v1", destination).await;
        cluster.metric(0, metric).await - before
    };
    // An overloaded node can lose its lease for a moment.
    eventually("a copy relies on the read lease", TIMEOUT, || async {
        (confirmations("prod/app").await == 0.0).then_some(())
    })
    .await;
    client.pull("prod/app", "v1", &index).await.unwrap();
    set(&cluster, 0, &["set", "strict", "tag-reads=linearizable"]);
    assert!(confirmations("strict/app").await >= 1.0);
}
