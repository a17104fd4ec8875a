//! Pull-through cache: images are fetched once for all regions and survive upstream failures.

pub mod admission;
mod completion;
mod differential;
mod roles;
mod running;
mod tag_checks;

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, expect_success, output_text, roadstead};
use crate::harness::mock_upstream::{Behavior, MockUpstream, PASSWORD, USER};
use crate::harness::wait::eventually;
use crate::harness::{layer_mib, rounds};

pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts an origin registry, a fault-injecting proxy in front of it, and a cluster that caches it
/// under `hub/`. Returns them in that order.
pub async fn start_with_upstream(
    regions: usize,
    extra_args: &[&str],
) -> (Cluster, MockUpstream, Cluster) {
    start_with_upstream_env(regions, extra_args, &[]).await
}

/// For tests that depend on a layer not being cached yet.
const NO_COMPLETION: (&str, &str) = ("ROADSTEAD_TEST__COMPLETION_INTERVAL", "3600000");

/// For tests that count fetches. A node that times out on a claim fetches the item a second time.
const LONG_CLAIM_TIMEOUT: (&str, &str) = ("ROADSTEAD_TEST__CLAIM_TIMEOUT", "30000");

async fn start_with_upstream_env(
    regions: usize,
    extra_args: &[&str],
    env: &[(&str, &str)],
) -> (Cluster, MockUpstream, Cluster) {
    let origin = Cluster::start(1).await;
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    let cluster = Cluster::start_with(regions, env).await;
    add(&cluster, "hub", &upstream, extra_args);
    (origin, upstream, cluster)
}

pub fn add(cluster: &Cluster, name: &str, upstream: &MockUpstream, extra_args: &[&str]) {
    let url = upstream.url();
    let args = [&["upstream", "add", name, &url, "-o", "json"], extra_args].concat();
    expect_success(&roadstead(cluster, &args));
}

pub async fn push_to_origin(origin: &Cluster, repository: &str, tag: &str, image: &Image) {
    let pushed = origin.client(0).push(repository, tag, image).await;
    assert_eq!(pushed.unwrap(), 201);
}

/// Pulls the image and panics on failure.
pub async fn pull(client: &Client, repository: &str, tag: &str, image: &Image) {
    let pulled = client.pull(repository, tag, image).await;
    pulled.unwrap_or_else(|error| panic!("{repository}:{tag}: {error}"));
}

/// Waits for as long as the result of a tag's check may be reused. This is the promised bound, so
/// waiting for a condition instead would not test it.
async fn wait_for_check_to_expire() {
    tokio::time::sleep(Duration::from_secs(2)).await;
}

/// Waits until every region has `blobs` blobs of the image.
async fn wait_replicated(cluster: &Cluster, image: &str, blobs: usize) {
    let what = format!("each region has all of {image}");
    eventually(&what, TIMEOUT, || async {
        let path = format!("/api/v1/images/{image}");
        let found = cluster.client(0).json(&path).await?;
        let regions = found["regions"].as_array()?;
        let mut counted = regions.iter().map(|region| &region["counted"]);
        counted.all(|counted| *counted == blobs).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cold_image_crosses_the_network_once() {
    let (origin, upstream, cluster) = start_with_upstream_env(3, &[], &[LONG_CLAIM_TIMEOUT]).await;
    let (clients, layers) = (rounds(30), 8);
    let layers = (0..layers).map(|n| random_bytes(n, layer_mib(1) << 20));
    let image = Image::new("cold", layers.collect());
    push_to_origin(&origin, "library/app", "v1", &image).await;
    upstream.set_behavior(Behavior::Slow);
    let pulls = (0..clients).map(|n| {
        let (client, image) = (cluster.client(n % 3), image.clone());
        async move { client.pull("hub/library/app", "v1", &image).await }
    });
    for pulled in futures_util::future::join_all(pulls).await {
        pulled.unwrap();
    }
    assert_eq!(upstream.count_requests("GET /v2/library/app/manifests/"), 1);
    for (digest, _) in &image.blobs {
        assert_eq!(
            upstream.count_requests(&format!("GET /v2/library/app/blobs/{digest}")),
            1
        );
    }
    // A cached image is replicated like a pushed one.
    wait_replicated(&cluster, "hub/library/app:v1", image.blobs.len()).await;
    drop((origin, upstream));
    for i in 0..3 {
        pull(&cluster.client(i), "hub/library/app", "v1", &image).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_blob_while_fetching() {
    let (origin, upstream, cluster) = start_with_upstream_env(2, &[], &[LONG_CLAIM_TIMEOUT]).await;
    let image = Image::new("half", vec![random_bytes(1, 8 << 20)]);
    push_to_origin(&origin, "team/app", "v1", &image).await;
    let (digest, bytes) = &image.blobs[1];
    upstream.set_behavior(Behavior::StallHalfway);
    let mut responses = Vec::new();
    for i in 0..2 {
        let client = cluster.client(i);
        assert_eq!(
            client
                .manifest("hub/team/app", "v1")
                .await
                .unwrap()
                .status(),
            200
        );
        let mut response = client.blob("hub/team/app", digest).await.unwrap();
        let mut read = Vec::new();
        while read.len() < bytes.len() / 4 {
            let chunk = tokio::time::timeout(TIMEOUT, response.chunk()).await;
            let chunk = chunk.expect("received bytes are forwarded").unwrap();
            read.extend_from_slice(&chunk.expect("the body has more chunks"));
        }
        responses.push((response, read));
    }
    upstream.set_behavior(Behavior::Healthy);
    for (response, mut read) in responses {
        read.extend_from_slice(&response.bytes().await.unwrap());
        assert!(read == *bytes, "the same bytes");
    }
    assert_eq!(
        upstream.count_requests(&format!("GET /v2/team/app/blobs/{digest}")),
        1
    );
}

/// Regions agree on a single fetcher even if the leader stores no blobs.
#[tokio::test(flavor = "multi_thread")]
async fn cold_image_is_fetched_once_with_witness_leader() {
    let origin = Cluster::start(1).await;
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    let mut cluster = Cluster::start_with(
        2,
        &[("ROADSTEAD_TEST__PREFER_AFTER", "1"), LONG_CLAIM_TIMEOUT],
    )
    .await;
    let witness = cluster.add_region("witness", "witness").await;
    add(&cluster, "hub", &upstream, &[]);
    eventually("the witness has joined", TIMEOUT, || async {
        let prefer = roadstead(&cluster, &["region", "prefer", "witness"]);
        prefer.status.success().then_some(())
    })
    .await;
    eventually("the witness leads", TIMEOUT, || async {
        (cluster.leader().await == witness).then_some(())
    })
    .await;
    let image = Image::new("cold", vec![random_bytes(1, 3 << 20)]);
    push_to_origin(&origin, "team/app", "v1", &image).await;
    upstream.set_behavior(Behavior::Slow);
    let clients = [cluster.client(0), cluster.client(1)];
    let pulls = clients
        .iter()
        .map(|client| client.pull("hub/team/app", "v1", &image));
    for pulled in futures_util::future::join_all(pulls).await {
        pulled.unwrap();
    }
    let blob = format!("GET /v2/team/app/blobs/{}", image.blobs[1].0);
    assert_eq!(upstream.count_requests(&blob), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn long_outage_does_not_delay_cached_pulls() {
    let (origin, upstream, mut cluster) = start_with_upstream(3, &[]).await;
    let tags = ["latest", "1.29", "stable"];
    let images = tags.map(|tag| Image::new(tag, vec![random_bytes(tag.len() as u64, 100_000)]));
    for (tag, image) in tags.iter().zip(&images) {
        push_to_origin(&origin, "team/app", tag, image).await;
        pull(&cluster.client(0), "hub/team/app", tag, image).await;
        wait_replicated(&cluster, &format!("hub/team/app:{tag}"), 2).await;
    }
    upstream.set_behavior(Behavior::Hang);
    cluster.set_env("ROADSTEAD_TEST__CLOCK_AHEAD", "90000");
    for i in 0..3 {
        cluster.stop(i);
    }
    for i in 0..3 {
        cluster.run(i);
    }
    cluster.wait_ready(TIMEOUT).await;
    for i in 0..3 {
        for (tag, image) in tags.iter().zip(&images) {
            let client = cluster.client(i);
            let request = client.manifest("hub/team/app", tag);
            let response = upstream.assert_not_awaited(request).await.unwrap();
            assert_eq!(response.status(), 200);
            let age: u64 = response.headers()["age"].to_str().unwrap().parse().unwrap();
            assert!(age > 86_400, "{tag}: {age} s");
            pull(&cluster.client(i), "hub/team/app", tag, image).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn serves_cached_image_on_any_upstream_failure() {
    let (origin, upstream, cluster) = start_with_upstream(2, &["--tag-age", "1s"]).await;
    let image = Image::new("stays", vec![random_bytes(1, 100_000)]);
    push_to_origin(&origin, "team/app", "v1", &image).await;
    let client = cluster.client(1);
    pull(&client, "hub/team/app", "v1", &image).await;
    // Rate limiting comes last because it causes a one-minute backoff.
    let faults = [
        Behavior::ServerError,
        Behavior::Forbidden,
        Behavior::NotFound,
        Behavior::Hang,
        Behavior::RateLimited,
    ];
    for fault in faults {
        upstream.set_behavior(Behavior::Healthy);
        eventually("the upstream is contacted again", TIMEOUT, || async {
            let response = client.manifest("hub/team/app", "v1").await.ok()?;
            (!response.headers().contains_key("warning")).then_some(())
        })
        .await;
        upstream.set_behavior(fault);
        // The warning appears once the tag is due for revalidation.
        let warned = || async {
            let request = client.manifest("hub/team/app", "v1");
            let response = upstream.assert_not_awaited(request).await.unwrap();
            assert_eq!(response.status(), 200, "{fault:?}");
            assert!(response.headers().contains_key("age"));
            response.headers().get("warning").cloned()
        };
        eventually("the response warns of failed revalidation", TIMEOUT, warned).await;
        pull(&client, "hub/team/app", "v1", &image).await;
        let other = format!("other-{fault:?}");
        let unknown = client.manifest("hub/team/app", &other).await.unwrap();
        let expected = if fault == Behavior::NotFound {
            404
        } else {
            503
        };
        assert_eq!(unknown.status(), expected, "{fault:?}: uncached tag");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tag_moves_only_after_new_image_is_cached() {
    let (origin, upstream, cluster) = start_with_upstream(1, &["--tag-age", "1s"]).await;
    let (old, new) = (
        Image::new("old", vec![random_bytes(1, 200_000)]),
        Image::new("new", vec![random_bytes(2, 200_000)]),
    );
    push_to_origin(&origin, "team/app", "latest", &old).await;
    let client = cluster.client(0);
    pull(&client, "hub/team/app", "latest", &old).await;
    push_to_origin(&origin, "team/app", "latest", &new).await;
    // The new blobs are truncated, so the old image is still served.
    upstream.set_behavior(Behavior::TruncatedBlobs);
    let blob = format!("GET /v2/team/app/blobs/{}", new.blobs[1].0);
    eventually("the new layer is requested", TIMEOUT, || async {
        pull(&client, "hub/team/app", "latest", &old).await;
        (upstream.count_requests(&blob) > 0).then_some(())
    })
    .await;
    upstream.set_behavior(Behavior::CorruptBlobs);
    pull(&client, "hub/team/app", "latest", &old).await;
    upstream.set_behavior(Behavior::Healthy);
    eventually("the new image is served", TIMEOUT, || async {
        client.pull("hub/team/app", "latest", &new).await.ok()
    })
    .await;
    drop((origin, upstream));
    pull(&client, "hub/team/app", "latest", &new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resolves_all_mirror_path_formats() {
    let (origin, upstream, cluster) = start_with_upstream(1, &["--mirror", "mirror.example"]).await;
    let image = Image::small("named");
    push_to_origin(&origin, "team/app", "v1", &image).await;
    let client = cluster.client(0);
    let status = async |path: &str, host: Option<&str>| {
        let mut request = client.request(reqwest::Method::GET, path);
        if let Some(host) = host {
            request = request.header("host", host);
        }
        request.send().await.unwrap().status().as_u16()
    };
    let ns = format!("/v2/team/app/manifests/v1?ns={}", upstream.host());
    for (path, host) in [
        ("/v2/hub/team/app/manifests/v1", None),
        ("/hub/v2/team/app/manifests/v1", None),
        ("/repository/hub/v2/team/app/manifests/v1", None),
        ("/artifactory/api/docker/hub/v2/team/app/manifests/v1", None),
        (ns.as_str(), None),
        ("/v2/team/app/manifests/v1", Some("mirror.example")),
        ("/hub/v2/", None),
    ] {
        assert_eq!(status(path, host).await, 200, "{path} {host:?}");
    }
    // An unknown upstream is neither contacted nor resolved to a local image of the same name.
    let own = Image::small("ours");
    assert_eq!(client.push("team/app", "v1", &own).await.unwrap(), 201);
    let elsewhere = format!("/v2/team/app/manifests/v1?ns={}", cluster.registry(0));
    for path in [
        elsewhere.as_str(),
        "/v2/team/app/manifests/v1?ns=quay.io",
        "/other/v2/team/app/manifests/v1",
    ] {
        assert_eq!(status(path, None).await, 404, "{path}");
    }
    pull(&client, "team/app", "v1", &own).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_are_sent_only_to_upstream() {
    let origin = Cluster::start(1).await;
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    upstream.require_tokens();
    upstream.redirect_blobs();
    let image = Image::new("private", vec![random_bytes(1, 100_000)]);
    push_to_origin(&origin, "team/app", "v1", &image).await;
    let cluster = Cluster::start(1).await;
    let args = [
        "upstream",
        "add",
        "hub",
        &upstream.url(),
        "--registry-user",
        USER,
    ];
    let add = |password: &str| {
        let mut add = command(&args);
        add.args(["--registry-password-stdin", "--server", &cluster.servers()]);
        let mut add = add
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let typed = format!("{password}\n");
        add.stdin
            .take()
            .unwrap()
            .write_all(typed.as_bytes())
            .unwrap();
        add.wait_with_output().unwrap()
    };
    let added = add("wrong");
    assert!(
        output_text(&added).contains("warning"),
        "{}",
        output_text(&added)
    );
    let client = cluster.client(0);
    let refused = client.manifest("hub/team/app", "v1").await.unwrap();
    assert_eq!(refused.status(), 503);
    // Corrected credentials take effect immediately.
    assert!(
        roadstead(&cluster, &["upstream", "remove", "hub"])
            .status
            .success()
    );
    let added = add(PASSWORD);
    assert!(
        !output_text(&added).contains("warning"),
        "{}",
        output_text(&added)
    );
    pull(&client, "hub/team/app", "v1", &image).await;
    assert_eq!(upstream.leaked(), Vec::<String>::new());
    let listed = roadstead(&cluster, &["upstream", "list"]);
    assert!(
        output_text(&listed).contains("42 of 100") && !output_text(&listed).contains(PASSWORD),
        "{}",
        output_text(&listed)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_rejects_pushes_and_lists_upstream_tags() {
    let (origin, upstream, cluster) = start_with_upstream(1, &["--allow", "team/*"]).await;
    let image = Image::small("listed");
    for tag in ["v1", "v2", "v3"] {
        push_to_origin(&origin, "team/app", tag, &image).await;
    }
    push_to_origin(&origin, "other/app", "v1", &image).await;
    let client = cluster.client(0);
    pull(&client, "hub/team/app", "v2", &image).await;
    let tags = client.json("/v2/hub/team/app/tags/list").await.unwrap();
    assert_eq!(tags["tags"], serde_json::json!(["v1", "v2", "v3"]));
    let page = client
        .json("/v2/hub/team/app/tags/list?n=1&last=v1")
        .await
        .unwrap();
    assert_eq!(page["tags"], serde_json::json!(["v2"]));
    let refused = client.push("hub/team/app", "mine", &image).await.unwrap();
    assert_eq!(refused, 403);
    let refused = client.manifest("hub/other/app", "v1").await.unwrap();
    assert_eq!(refused.status(), 403, "only team/* is allowed");

    // A prefix with pushed images cannot become a cache.
    assert_eq!(client.push("own/app", "v1", &image).await.unwrap(), 201);
    let refused = roadstead(&cluster, &["upstream", "add", "own", "http://127.0.0.1:9"]);
    assert!(
        output_text(&refused).contains("own/app"),
        "{}",
        output_text(&refused)
    );

    // Referrers are fetched from the upstream too.
    let subject = serde_json::json!({"mediaType": crate::harness::client::IMAGE_MEDIA_TYPE, "digest": image.digest.to_string(), "size": image.manifest.len()});
    let mut signature: serde_json::Value = serde_json::from_slice(&image.manifest).unwrap();
    signature["subject"] = subject;
    signature["artifactType"] = "application/vnd.example.signature".into();
    let signature = signature.to_string();
    let put = origin
        .client(0)
        .put_manifest("team/app", "signature", signature.into())
        .await;
    assert_eq!(put.unwrap().status(), 201);
    let path = format!("/v2/hub/team/app/referrers/{}", image.digest);
    let listed = client.json(&path).await.unwrap();
    assert_eq!(listed["manifests"].as_array().unwrap().len(), 1, "{listed}");

    drop(upstream);
    let tags = client.json("/v2/hub/team/app/tags/list").await.unwrap();
    assert!(
        tags["tags"].as_array().unwrap().contains(&"v2".into()),
        "{tags}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_manifest_cannot_expose_private_blobs() {
    let (origin, upstream, cluster) = start_with_upstream(2, &[]).await;
    let image = Image::new("shared", vec![random_bytes(1, 200_000)]);
    let pushed = cluster.client(0).push("team/private", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    push_to_origin(&origin, "team/app", "v1", &image).await;
    upstream.set_behavior(Behavior::NoBlobs);
    for region in 0..2 {
        let client = cluster.client(region);
        let named = client.manifest("hub/team/app", "v1").await.unwrap();
        assert_eq!(named.status(), 200);
        for (digest, _) in &image.blobs {
            let blob = client.blob("hub/team/app", digest).await.unwrap();
            assert_eq!(blob.status(), 404, "region {region}: {digest}");
        }
    }
    // Once the upstream confirms that it has the blobs, they stay readable without it.
    upstream.set_behavior(Behavior::Healthy);
    pull(&cluster.client(0), "hub/team/app", "v1", &image).await;
    drop((origin, upstream));
    for region in 0..2 {
        pull(&cluster.client(region), "hub/team/app", "v1", &image).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn evicts_least_recently_pulled_cached_images() {
    let origin = Cluster::start(1).await;
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    let env = [("ROADSTEAD_TEST__EVICT_EVERY", "500")];
    let cluster = Cluster::start_with(2, &env).await;
    add(&cluster, "hub", &upstream, &["--max-size", "700KB"]);
    let client = cluster.client(0);
    let own = Image::new("own", vec![random_bytes(9, 900_000)]);
    assert_eq!(client.push("team/own", "v1", &own).await.unwrap(), 201);
    let mut images = Vec::new();
    for n in 0..3 {
        let image = Image::new(&format!("{n}"), vec![random_bytes(n, 300_000)]);
        let tag = format!("v{n}");
        push_to_origin(&origin, "team/app", &tag, &image).await;
        pull(&client, "hub/team/app", &tag, &image).await;
        images.push((tag, image));
    }
    // With the upstream returning 404, only cached images can be pulled.
    upstream.set_behavior(Behavior::NotFound);
    eventually("the oldest image is evicted", TIMEOUT, || async {
        let found = client.manifest("hub/team/app", "v0").await.ok()?;
        (found.status() == 404).then_some(())
    })
    .await;
    for (tag, image) in &images[1..] {
        pull(&client, "hub/team/app", tag, image).await;
    }
    pull(&client, "team/own", "v1", &own).await;
}

/// A region that may not store a blob streams it through, as it does when its disk is full.
#[tokio::test(flavor = "multi_thread")]
async fn excluded_region_proxies_without_storing() {
    let (origin, upstream, cluster) = start_with_upstream_env(3, &[], &[NO_COMPLETION]).await;
    let set = roadstead(&cluster, &["policy", "set", "hub", "regions=r1,r2"]);
    assert!(set.status.success(), "{}", output_text(&set));
    let image = Image::new("through", vec![random_bytes(1, 3 << 20)]);
    push_to_origin(&origin, "team/app", "v1", &image).await;
    let client = cluster.client(2);
    pull(&client, "hub/team/app", "v1", &image).await;
    let response = client
        .blob("hub/team/app", &image.blobs[1].0)
        .await
        .unwrap();
    assert_eq!(response.headers()["roadstead-source"], "upstream:hub");
    assert!(!crate::harness::replicas::blob_file(&cluster, 2, image.blobs[1].0.hex()).exists());
    drop(upstream);
}

/// During a migration, clients switch over before all images are copied and use the same names.
#[tokio::test(flavor = "multi_thread")]
async fn migration_falls_back_to_old_registry() {
    let origin = Cluster::start(1).await;
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    let cluster =
        Cluster::start_with(2, &[("ROADSTEAD_TEST__PINS_EVERY", "300"), NO_COMPLETION]).await;
    let client = cluster.client(1);
    let [old, new, own] = ["old", "new", "own"].map(Image::small);
    for tag in ["v1", "v2"] {
        push_to_origin(&origin, "team/app", tag, &old).await;
    }
    assert_eq!(client.push("team/own", "v1", &own).await.unwrap(), 201);
    add(
        &cluster,
        "old",
        &upstream,
        &["--prefix", "", "--open", "true", "--tag-age", "1s"],
    );
    let manifest = client.manifest("team/app", "v1").await.unwrap();
    assert_eq!(manifest.status(), 200);
    // HEAD must not report an uncached layer, or a pushing client would skip its upload.
    let head = format!("/v2/team/app/blobs/{}", old.blobs[1].0);
    let head = client.request(reqwest::Method::HEAD, &head).send().await;
    assert_eq!(head.unwrap().status(), 404);
    pull(&client, "team/app", "v1", &old).await;
    assert_eq!(client.push("team/app", "v1", &new).await.unwrap(), 201);
    pull(&client, "team/own", "v1", &own).await;
    pull(&client, "team/app", "v2", &old).await;
    let requests_before = upstream.count_requests("HEAD /v2/team/app/manifests/v2");
    eventually("the cached tag is revalidated", TIMEOUT, || async {
        pull(&client, "team/app", "v2", &old).await;
        (upstream.count_requests("HEAD /v2/team/app/manifests/v2") > requests_before).then_some(())
    })
    .await;
    pull(&client, "team/app", "v1", &new).await;
    // A pin must not replace the pushed image either. Pins refresh in order, so wait for `v2`.
    for tag in ["v1", "v2"] {
        let pin = ["upstream", "pin", &format!("team/app:{tag}"), "-o", "json"];
        expect_success(&roadstead(&cluster, &pin));
    }
    let requests_before = upstream.count_requests("HEAD /v2/team/app/manifests/v2");
    eventually("pinned images are refreshed", TIMEOUT, || async {
        (upstream.count_requests("HEAD /v2/team/app/manifests/v2") > requests_before + 1)
            .then_some(())
    })
    .await;
    pull(&client, "team/app", "v1", &new).await;
    let removed = roadstead(&cluster, &["upstream", "remove", "old"]);
    assert!(removed.status.success(), "{}", output_text(&removed));
    drop((origin, upstream));
    pull(&client, "team/app", "v1", &new).await;
    pull(&client, "team/app", "v2", &old).await;
}
