//! Tenant isolation: one tenant cannot detect or access the content of another.

use bytes::Bytes;
use reqwest::{Method, Response};
use serde_json::Value;

use crate::harness::admin::{push_small_image, put_user};
use crate::harness::client::{Client, Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::{report_duration, rounds};

const PASSWORD: &str = "a-password-of-its-own";

async fn two_tenants(cluster: &Cluster) -> (Client, Client, Image) {
    let admin = cluster.client(0);
    put_user(&admin, "ann", PASSWORD, &["ann/*:admin"]).await;
    put_user(&admin, "eve", PASSWORD, &["eve/*:admin"]).await;
    let image = push_small_image(cluster, "ann/app").await;
    push_small_image(cluster, "eve/own").await;
    (
        admin.logged_in("ann", PASSWORD),
        admin.logged_in("eve", PASSWORD),
        image,
    )
}

/// Returns the status, headers and body, without the headers that vary between requests.
async fn observable_parts(response: Response) -> (u16, Vec<(String, String)>, String) {
    let status = response.status().as_u16();
    let volatile = ["date", "roadstead-request", "roadstead-index"];
    let mut headers: Vec<(String, String)> = response
        .headers()
        .iter()
        .filter(|(name, _)| !volatile.contains(&name.as_str()))
        .map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned()))
        .collect();
    headers.sort();
    (status, headers, response.text().await.unwrap())
}

/// CVE-2019-19030 and CVE-2022-46463: responses revealed which resources exist.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2019_19030_foreign_and_missing_content_look_alike() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (_, eve, image) = two_tenants(&cluster).await;
    let (there, missing) = (image.blobs[1].0.clone(), sha256(b"nobody has this"));
    let digest = image.digest.clone();
    for (method, one, other) in [
        (
            Method::GET,
            "/v2/ann/app/tags/list".to_owned(),
            "/v2/ann/app".replace("app", "nothing") + "/tags/list",
        ),
        (
            Method::GET,
            format!("/v2/ann/app/manifests/{digest}"),
            format!("/v2/ann/app/manifests/{missing}"),
        ),
        (
            Method::HEAD,
            "/v2/ann/app/manifests/v1".to_owned(),
            "/v2/ann/app/manifests/v2".to_owned(),
        ),
        (
            Method::GET,
            format!("/v2/ann/app/blobs/{there}"),
            format!("/v2/ann/app/blobs/{missing}"),
        ),
        (
            Method::HEAD,
            format!("/v2/eve/own/blobs/{there}"),
            format!("/v2/eve/own/blobs/{missing}"),
        ),
        (
            Method::GET,
            format!("/v2/eve/own/blobs/{there}"),
            format!("/v2/eve/own/blobs/{missing}"),
        ),
        (
            Method::GET,
            format!("/v2/eve/own/manifests/{digest}"),
            format!("/v2/eve/own/manifests/{missing}"),
        ),
        (
            Method::GET,
            format!("/v2/eve/own/referrers/{digest}"),
            format!("/v2/eve/own/referrers/{missing}"),
        ),
        (
            Method::DELETE,
            format!("/v2/eve/own/blobs/{there}"),
            format!("/v2/eve/own/blobs/{missing}"),
        ),
        (
            Method::DELETE,
            format!("/v2/eve/own/manifests/{digest}"),
            format!("/v2/eve/own/manifests/{missing}"),
        ),
        (
            Method::POST,
            format!("/v2/eve/own/blobs/uploads/?mount={there}&from=ann/app"),
            format!("/v2/eve/own/blobs/uploads/?mount={missing}&from=ann/app"),
        ),
        (
            Method::POST,
            format!("/v2/eve/own/blobs/uploads/?mount={there}"),
            format!("/v2/eve/own/blobs/uploads/?mount={missing}"),
        ),
        (
            Method::POST,
            format!("/v2/eve/own/blobs/uploads/?mount={there}&from=ann/app"),
            format!("/v2/eve/own/blobs/uploads/?mount={there}&from=ann/nothing"),
        ),
    ] {
        let one_parts =
            observable_parts(eve.request(method.clone(), &one).send().await.unwrap()).await;
        let other_parts =
            observable_parts(eve.request(method.clone(), &other).send().await.unwrap()).await;
        // Responses echo the requested names, and upload IDs are unique.
        let normalize = |(status, headers, body): (u16, Vec<(String, String)>, String)| {
            let body = body
                .replace(&there.to_string(), "D")
                .replace(&missing.to_string(), "D")
                .replace(&digest.to_string(), "D")
                .replace("ann/nothing", "ann/app");
            let headers: Vec<_> = headers
                .into_iter()
                .filter(|(name, _)| {
                    !["location", "docker-upload-uuid", "content-length"].contains(&name.as_str())
                })
                .map(|(name, value)| (name, value.replace("ann/nothing", "ann/app")))
                .collect();
            (status, headers, body)
        };
        assert_eq!(
            normalize(one_parts),
            normalize(other_parts),
            "{method} {one}"
        );
    }
}

/// Rules out a timing side channel: both cases consult the leader equally often. A long run also
/// compares the median latencies of interleaved requests.
#[tokio::test(flavor = "multi_thread")]
async fn foreign_and_missing_content_have_similar_latency() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (_, eve, image) = two_tenants(&cluster).await;
    let (there, missing) = (image.blobs[1].0.clone(), sha256(b"nobody has this"));
    for (case, one, other) in [
        (
            "a blob that another has",
            format!("/v2/eve/own/blobs/{there}"),
            format!("/v2/eve/own/blobs/{missing}"),
        ),
        (
            "a repository that another has",
            "/v2/ann/app/tags/list".to_owned(),
            "/v2/ann/xyz/tags/list".to_owned(),
        ),
    ] {
        let mut questions = Vec::new();
        for path in [&one, &other] {
            let before = cluster.leader_questions(0).await;
            eve.get(path).await.unwrap();
            questions.push(cluster.leader_questions(0).await - before);
        }
        assert_eq!(questions[0], questions[1], "{case}");
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..rounds(1) {
            for (path, times) in [&one, &other].into_iter().zip(&mut times) {
                let start = std::time::Instant::now();
                drop(eve.get(path).await.unwrap().bytes().await.unwrap());
                times.push(start.elapsed());
            }
        }
        let medians = times.map(|mut times| {
            times.sort();
            times[times.len() / 2]
        });
        let (fastest, slowest) = (medians[0].min(medians[1]), medians[0].max(medians[1]));
        report_duration(case, slowest, fastest * 2);
    }
}

/// CVE-2024-39897 (a global digest cache allowed mounts from any repository) and CVE-2026-35172
/// (deleted blobs reappeared the same way).
#[tokio::test(flavor = "multi_thread")]
async fn cve_2024_39897_knowing_digest_grants_no_access() {
    let cluster = Cluster::start_with_accounts(2, &[]).await;
    let (ann, eve, image) = two_tenants(&cluster).await;
    let layer = image.blobs[1].0.clone();
    let eve_2 = cluster.client(1).logged_in("eve", PASSWORD);
    for client in [&eve, &eve_2] {
        for from in ["&from=ann/app", ""] {
            let path = format!("/v2/eve/own/blobs/uploads/?mount={layer}{from}");
            let mounted = client.request(Method::POST, &path).send().await.unwrap();
            assert_eq!(mounted.status(), 202, "falls back to an upload");
        }
        assert_eq!(client.blob("eve/own", &layer).await.unwrap().status(), 404);
        let named = client
            .put_manifest("eve/own", "stolen", image.manifest.clone())
            .await
            .unwrap();
        assert_eq!(named.status(), 400);
        let body: Value = named.json().await.unwrap();
        assert_eq!(body["errors"][0]["code"], "MANIFEST_BLOB_UNKNOWN");
        assert_eq!(client.blob("eve/own", &layer).await.unwrap().status(), 404);
    }
    // Ann can mount her own blob.
    let path = format!("/v2/ann/other/blobs/uploads/?mount={layer}&from=ann/app");
    let mounted = ann.request(Method::POST, &path).send().await.unwrap();
    assert_eq!(mounted.status(), 201);
    // Eve gains access by uploading the content herself.
    let bytes: Bytes = image.blobs[1].1.clone();
    assert_eq!(eve.push_blob("eve/own", &layer, bytes).await.unwrap(), 201);
    assert_eq!(eve.blob("eve/own", &layer).await.unwrap().status(), 200);
}

/// CVE-2026-32589: a user could read and cancel another user's uploads.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2026_32589_upload_is_bound_to_user_and_repository() {
    let cluster = Cluster::start_with_accounts(2, &[]).await;
    let (ann, eve, _) = two_tenants(&cluster).await;
    let admin = cluster.client(0);
    put_user(&admin, "bob", PASSWORD, &["ann/*:pull,push"]).await;
    let bob = admin.logged_in("bob", PASSWORD);
    let started = ann
        .request(Method::POST, "/v2/ann/app/blobs/uploads/")
        .send()
        .await
        .unwrap();
    let location = started.headers()["location"].to_str().unwrap().to_owned();
    let appended = ann
        .request(Method::PATCH, &location)
        .body("abc")
        .send()
        .await
        .unwrap();
    assert_eq!(appended.status(), 202);
    let elsewhere = location.replace("/ann/app/", "/eve/own/");
    let there = cluster.client(1);
    for (case, client, url, status) in [
        ("eve, as it is", &eve, &location, 403),
        ("eve, under her own name", &eve, &elsewhere, 404),
        ("bob, who may push there", &bob, &location, 404),
        (
            "bob, in the other region",
            &there.logged_in("bob", PASSWORD),
            &location,
            404,
        ),
        (
            "ann, under another name",
            &ann,
            &location.replace("/app/", "/other/"),
            404,
        ),
    ] {
        for method in [Method::GET, Method::PATCH, Method::PUT, Method::DELETE] {
            let path = match method {
                Method::PUT => format!("{url}?digest={}", sha256(b"abcd")),
                _ => url.clone(),
            };
            let response = client
                .request(method.clone(), &path)
                .body("d")
                .send()
                .await
                .unwrap();
            assert_eq!(response.status().as_u16(), status, "{case} {method}");
        }
    }
    // The upload is unchanged, and Ann can finish it through another region.
    let ann_2 = there.logged_in("ann", PASSWORD);
    let put = ann_2
        .request(Method::PUT, &location)
        .query(&[("digest", sha256(b"abc").to_string())]);
    assert_eq!(put.send().await.unwrap().status(), 201);
}
