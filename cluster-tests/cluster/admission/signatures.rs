//! Each region verifies signatures at pull time, for pushed and cached images.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use reqwest::Method;
use roadstead::model::oci::{referrers_tag, signature_tag};
use serde_json::json;

use crate::harness::admin::{call, expect_ok, put_policy};
use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, roadstead};
use crate::harness::mock_upstream::{Behavior, MockUpstream};
use crate::harness::replicas::blob_file;
use crate::harness::scanner::Adapter;
use crate::harness::signer::{SIGNATURE, Signer};
use crate::harness::wait::eventually;
use crate::upstreams::{add, pull, push_to_origin};

const APP: &str = "team/app";
const CACHED: &str = "hub/team/app";
const TIMEOUT: Duration = Duration::from_secs(60);

async fn require_signatures(client: &Client, prefix: &str) -> Signer {
    let signer = Signer::new();
    let settings = json!({"signed-by": signer.key, "unsigned": "refuse"});
    put_policy(client, prefix, settings).await;
    signer
}

async fn push_untagged(client: &Client, image: &Image) {
    let status = client.push(APP, &image.digest.to_string(), image).await;
    assert_eq!(status.unwrap(), 201);
}

/// Returns the status of a pull by digest, or 0 if the node does not respond.
async fn status(client: &Client, repository: &str, image: &Image) -> u16 {
    let response = client.manifest(repository, &image.digest.to_string()).await;
    response.map_or(0, |response| response.status().as_u16())
}

async fn wait_until_pullable(client: &Client, repository: &str, image: &Image) {
    eventually("the image is pullable", TIMEOUT, || async {
        (status(client, repository, image).await == 200).then_some(())
    })
    .await;
}

async fn delete(client: &Client, reference: &str) {
    let request = client.request(Method::DELETE, &format!("/v2/{APP}/manifests/{reference}"));
    assert_eq!(request.send().await.unwrap().status(), 202);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signature_counts_while_it_exists_even_if_scans_fail() {
    let cluster = Cluster::start(1).await;
    let (client, adapter) = (cluster.client(0), Adapter::start().await);
    // The adapter serves no images, so every scan fails.
    let scanner = json!({"url": adapter.url, "registry": adapter.url});
    expect_ok(call(&client, Method::PUT, "/api/v1/scanners/broken", &scanner).await);
    let signer = require_signatures(&client, "team").await;
    let image = Image::small("untagged");
    push_untagged(&client, &image).await;
    let pull = || status(&client, APP, &image);
    assert_eq!(pull().await, 403);

    let bundle = signer.sign_by_bundle(&client, &image, SIGNATURE).await;
    assert_eq!(pull().await, 200);
    delete(&client, &bundle.digest.to_string()).await;
    assert_eq!(pull().await, 403);
    let name = format!("{APP}@{}", bundle.digest);
    expect_success(&roadstead(&cluster, &["undelete", &name, "-o", "json"]));
    assert_eq!(pull().await, 200);

    signer.sign_by_tag(&client, &image).await;
    delete(&client, &bundle.digest.to_string()).await;
    assert_eq!(pull().await, 200, "the other signature remains");
    delete(&client, &signature_tag(&image.digest)).await;
    assert_eq!(pull().await, 403);

    let listed = signer.simple_signature(&image, false);
    push_untagged(&client, &listed).await;
    assert_eq!(pull().await, 403, "nothing links it to the image");
    let fallback = Image::index(&[("unknown", &listed)]);
    push_to_origin(&cluster, APP, &referrers_tag(&image.digest), &fallback).await;
    assert_eq!(pull().await, 200);

    push_to_origin(&cluster, "team/other", "v1", &image).await;
    assert_eq!(status(&client, "team/other", &image).await, 403);
    require_signatures(&client, "team").await;
    assert_eq!(pull().await, 403, "the key is no longer trusted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signed_index_covers_nested_platforms() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let signer = require_signatures(&client, "team").await;
    let image = Image::small("platform");
    let inner = Image::index(&[("amd64", &image)]);
    let outer = Image::index(&[("amd64", &inner)]);
    for manifest in [&image, &inner, &outer] {
        push_untagged(&client, manifest).await;
    }
    assert_eq!(status(&client, APP, &image).await, 403);
    signer.sign_by_tag(&client, &outer).await;
    for manifest in [&image, &inner, &outer] {
        assert_eq!(status(&client, APP, manifest).await, 200);
    }
    delete(&client, &outer.digest.to_string()).await;
    assert_eq!(status(&client, APP, &image).await, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_referrers_do_not_hide_a_signature() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let signer = require_signatures(&client, "team").await;
    put_policy(&client, "team", json!({"sparse": "allow"})).await;
    let image = Image::small("crowded");
    push_untagged(&client, &image).await;
    // Referrers are listed by digest, so this puts the signature behind a full page of others.
    let signatures = std::iter::repeat_with(|| signer.simple_signature(&image, true));
    let valid = signatures
        .take(8)
        .max_by_key(|signature| signature.digest.clone());
    let (valid, untrusted) = (valid.unwrap(), Signer::new());
    let others: Vec<Image> = std::iter::repeat_with(|| untrusted.simple_signature(&image, true))
        .filter(|other| other.digest < valid.digest)
        .take(260)
        .collect();
    let push_manifest = async |referrer: &Image| {
        let (digest, bytes) = (referrer.digest.to_string(), referrer.manifest.clone());
        let response = client.put_manifest(APP, &digest, bytes).await;
        assert_eq!(response.unwrap().status(), 201);
    };
    push_manifest(&others[0]).await;
    assert_eq!(
        status(&client, APP, &image).await,
        403,
        "a blob that was never uploaded is not an outage"
    );
    push_untagged(&client, &others[0]).await;
    stream::iter(&others)
        .for_each_concurrent(16, push_manifest)
        .await;
    assert_eq!(status(&client, APP, &image).await, 403);
    push_untagged(&client, &valid).await;
    assert_eq!(status(&client, APP, &image).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_verify_signatures_during_outages() {
    let mut cluster = Cluster::start(3).await;
    // A region refuses a pin until it has listed its blobs.
    cluster.wait_healthy(TIMEOUT).await;
    let [first, second, third] = [0, 1, 2].map(|i| cluster.client(i));
    let signer = require_signatures(&first, "team").await;
    put_policy(&first, "team", json!({"ack": "1", "copies": "1"})).await;
    let [pulled, pinned, remote] = ["pulled", "pinned", "remote"].map(Image::small);
    let mut signatures = Vec::new();
    for image in [&pulled, &pinned, &remote] {
        push_untagged(&first, image).await;
        signatures.push(signer.sign_by_tag(&first, image).await);
    }
    wait_until_pullable(&third, APP, &pulled).await;
    let name = format!("{APP}@{}", pinned.digest);
    let pin = ["image", "pin", &name, "--regions", "r3", "-o", "json"];
    expect_success(&roadstead(&cluster, &pin));
    let path = format!("/api/v1/images/{APP}@{}", signatures[1].digest);
    eventually("r3 has the pinned signature", TIMEOUT, || async {
        (third.json(&path).await?["regions"][2]["counted"] == 1).then_some(())
    })
    .await;

    cluster.kill(0);
    assert_eq!(status(&second, APP, &remote).await, 503);
    cluster.wait_ready(TIMEOUT).await;
    let bundle = signer.sign_by_bundle(&second, &remote, SIGNATURE).await;
    for client in [&second, &third] {
        wait_until_pullable(client, APP, &remote).await;
    }
    // A fetched blob is served before it is stored.
    let file = blob_file(&cluster, 2, bundle.blobs[1].0.hex());
    eventually("r3 has stored the bundle", TIMEOUT, || async {
        file.exists().then_some(())
    })
    .await;
    // Without a quorum, a restarted node applies only the entries that it recorded as committed.
    let applied = cluster.metric(2, "roadstead_applied_index").await as u64;
    eventually("r3 has saved its commit index", TIMEOUT, || async {
        let record = std::fs::read(cluster.data_dir(2).join("meta/committed")).ok()?;
        (u64::from_le_bytes(record.get(16..24)?.try_into().ok()?) >= applied).then_some(())
    })
    .await;

    cluster.kill(1);
    cluster.kill(2);
    cluster.run(2);
    for image in [&pulled, &pinned, &remote] {
        wait_until_pullable(&third, APP, image).await;
    }
}

/// Returns an upstream and a cluster that caches it under `hub`.
async fn cache(regions: usize, options: &[&str]) -> (Cluster, MockUpstream, Cluster) {
    let upstream = Cluster::start(1).await;
    let proxy = MockUpstream::in_front_of(&upstream.registry(0)).await;
    // Background completion would also cache signatures.
    let env = [
        ("ROADSTEAD_TEST__COMPLETION_INTERVAL", "3600000"),
        ("ROADSTEAD_TEST__EVICT_EVERY", "300"),
    ];
    let cluster = Cluster::start_with(regions, &env).await;
    add(&cluster, "hub", &proxy, options);
    (upstream, proxy, cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_images_need_a_signature_which_outlives_the_upstream() {
    let (upstream, proxy, cluster) = cache(2, &[]).await;
    let (upstream_client, client) = (upstream.client(0), cluster.client(0));
    let [unsigned, early, tagged, bundled] =
        ["unsigned", "early", "tagged", "bundled"].map(Image::small);
    let index = Image::index(&[("amd64", &early)]);
    for image in [&unsigned, &early, &index, &tagged, &bundled] {
        push_untagged(&upstream_client, image).await;
    }
    for image in [&unsigned, &index, &early] {
        assert_eq!(status(&client, CACHED, image).await, 200);
    }
    let signer = require_signatures(&client, "hub").await;
    signer.sign_by_tag(&upstream_client, &index).await;
    signer.sign_by_tag(&upstream_client, &tagged).await;
    signer
        .sign_by_bundle(&upstream_client, &bundled, SIGNATURE)
        .await;
    eventually("the unsigned image is refused", TIMEOUT, || async {
        let status = status(&client, CACHED, &unsigned).await;
        assert_ne!(status, 200);
        (status == 403).then_some(())
    })
    .await;
    for image in [&early, &tagged, &bundled] {
        wait_until_pullable(&client, CACHED, image).await;
    }

    proxy.set_behavior(Behavior::ServerError);
    let other = cluster.client(1);
    for image in [&index, &early, &tagged, &bundled] {
        wait_until_pullable(&other, CACHED, image).await;
    }
    assert_eq!(status(&other, CACHED, &unsigned).await, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn eviction_keeps_the_signature_of_a_cached_image() {
    let (upstream, proxy, cluster) = cache(1, &["--max-size", "50KB"]).await;
    let (upstream_client, client) = (upstream.client(0), cluster.client(0));
    let signer = require_signatures(&client, "hub/team").await;
    let large = Image::new("large", vec![vec![0; 100_000].into()]);
    let [tagged, bundled] = ["tagged", "bundled"].map(Image::small);
    for (tag, image) in [("tagged", &tagged), ("bundled", &bundled)] {
        push_to_origin(&upstream, APP, tag, image).await;
    }
    signer.sign_by_tag(&upstream_client, &tagged).await;
    signer
        .sign_by_bundle(&upstream_client, &bundled, SIGNATURE)
        .await;
    for tag in ["tagged", "bundled"] {
        let name = format!("{CACHED}:{tag}");
        expect_success(&roadstead(
            &cluster,
            &["upstream", "pin", &name, "-o", "json"],
        ));
    }
    // Everything that is older than this image and not protected is evicted first.
    push_to_origin(&upstream, "other", "v1", &large).await;
    pull(&client, "hub/other", "v1", &large).await;
    eventually("the large image is evicted", TIMEOUT, || async {
        let response = client.get("/api/v1/images/hub/other:v1").await.ok()?;
        (response.status() == 404).then_some(())
    })
    .await;
    proxy.set_behavior(Behavior::ServerError);
    for image in [&tagged, &bundled] {
        assert_eq!(status(&client, CACHED, image).await, 200);
    }
}
