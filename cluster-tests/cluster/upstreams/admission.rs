//! Tests the pull-through cache: admission by signature and minimum age, prefetching of pinned
//! images, and fetching through a peer when a region is rate-limited.

use serde_json::json;

use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::mock_upstream::{Behavior, MockUpstream};
pub use crate::harness::signer::{Signer, attach_large_sbom};
use crate::harness::wait::eventually;
use crate::lifecycle::policies::set;
use crate::upstreams::{TIMEOUT, add, pull, push_to_origin, start_with_upstream};

/// Asserts that a pull of `tag` is denied, and returns the response body.
async fn assert_denied(client: &Client, tag: &str) -> String {
    let response = client.manifest("hub/team/app", tag).await.unwrap();
    assert_eq!(response.status(), 403, "{tag}");
    response.text().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn caches_only_images_signed_by_trusted_key() {
    let (upstream, _proxy, cluster) = start_with_upstream(1, &["--tag-age", "1s"]).await;
    let (signer, other, upstream_client) = (Signer::new(), Signer::new(), upstream.client(0));
    let signed_by = format!("signed-by={}", signer.key);
    set(&cluster, 0, &["set", "hub", &signed_by]);
    let images = ["none", "beside", "bundle", "other", "scanned"];
    let images = images.map(|name| (name, Image::small(name)));
    for (name, image) in &images {
        push_to_origin(&upstream, "team/app", name, image).await;
    }
    let image = |n: usize| &images[n].1;
    let predicate_type = "https://sigstore.dev/cosign/sign/v1";
    signer.sign_by_tag(&upstream_client, image(1)).await;
    attach_large_sbom(&upstream_client, image(2)).await;
    signer
        .sign_by_bundle(&upstream_client, image(2), predicate_type)
        .await;
    other.sign_by_tag(&upstream_client, image(3)).await;
    other
        .sign_by_bundle(&upstream_client, image(3), predicate_type)
        .await;
    signer
        .sign_by_bundle(&upstream_client, image(4), "https://slsa.dev/provenance/v1")
        .await;
    let client = cluster.client(0);
    for tag in ["none", "other", "scanned"] {
        let body = assert_denied(&client, tag).await;
        assert!(body.contains("signed-by"), "{body}");
    }
    for n in [1, 2] {
        pull(&client, "hub/team/app", images[n].0, image(n)).await;
    }
    // The signature is also available to clients that verify it themselves.
    let signature_tag = format!("{}.sig", image(1).digest.to_string().replace(':', "-"));
    let signature = client
        .manifest("hub/team/app", &signature_tag)
        .await
        .unwrap();
    assert_eq!(signature.status(), 200);

    // If the upstream tag moves to an unsigned image, the cached tag does not follow.
    push_to_origin(&upstream, "team/app", "beside", image(0)).await;
    eventually(
        "the response warns about the signature",
        TIMEOUT,
        || async {
            pull(&client, "hub/team/app", "beside", image(1)).await;
            let response = client.manifest("hub/team/app", "beside").await.ok()?;
            let warning = response.headers().get("warning")?.to_str().ok()?.to_owned();
            warning.contains("signed-by").then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn min_age_delays_new_images() {
    let (upstream, _proxy, mut cluster) = start_with_upstream(1, &["--tag-age", "1s"]).await;
    set(&cluster, 0, &["set", "hub", "min-age=2h"]);
    let image_created_at = |at: &str, salt: u64| {
        let config = json!({"architecture": "amd64", "os": "linux", "created": at});
        Image::with_config(&config, vec![random_bytes(salt, 1000)])
    };
    let now = jiff::Timestamp::now().to_string();
    let (old, new) = (
        image_created_at("2020-01-02T03:04:05Z", 1),
        image_created_at(&now, 2),
    );
    push_to_origin(&upstream, "team/app", "old", &old).await;
    push_to_origin(&upstream, "team/app", "new", &new).await;
    let client = cluster.client(0);
    let body = assert_denied(&client, "new").await;
    assert!(body.contains("min-age"), "{body}");
    pull(&client, "hub/team/app", "old", &old).await;

    push_to_origin(&upstream, "team/app", "old", &new).await;
    wait_until_held_back(&client, "old").await;
    pull(&client, "hub/team/app", "old", &old).await;

    // A date that is missing, or fixed by a reproducible build, counts from the first pull.
    let undated = [
        ("none", Image::small("undated")),
        ("epoch", image_created_at("1970-01-01T00:00:00Z", 3)),
        ("buildpack", image_created_at("1980-01-01T00:00:01Z", 4)),
        ("future", image_created_at("2999-01-01T00:00:00Z", 5)),
    ];
    for (tag, image) in &undated {
        push_to_origin(&upstream, "team/app", tag, image).await;
        let body = assert_denied(&client, tag).await;
        assert!(body.contains("no plausible creation date"), "{body}");
    }
    let client = advance_clock(&mut cluster, 7300).await;
    eventually(
        "the new image is served two hours later",
        TIMEOUT,
        || async { client.pull("hub/team/app", "old", &new).await.ok() },
    )
    .await;
    for (tag, image) in &undated {
        pull(&client, "hub/team/app", tag, image).await;
    }
}

/// Restarts the only node with its clock `seconds` ahead.
async fn advance_clock(cluster: &mut Cluster, seconds: u64) -> Client {
    cluster.stop(0);
    cluster.set_env("ROADSTEAD_TEST__CLOCK_AHEAD", &seconds.to_string());
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    cluster.client(0)
}

async fn wait_until_held_back(client: &Client, tag: &str) {
    eventually(
        "the response says that the tag is held back",
        TIMEOUT,
        || async {
            let response = client.manifest("hub/team/app", tag).await.ok()?;
            let warning = response.headers().get("warning")?.to_str().ok()?;
            warning.contains("held back").then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn min_age_advances_a_tag_that_is_rebuilt_daily() {
    let (upstream, _proxy, mut cluster) = start_with_upstream(1, &[]).await;
    let builds = [0, 1, 2, 3, 4, 5].map(|day| Image::small(&format!("day {day}")));
    push_to_origin(&upstream, "team/app", "nightly", &builds[0]).await;
    pull(&cluster.client(0), "hub/team/app", "nightly", &builds[0]).await;
    set(&cluster, 0, &["set", "hub", "min-age=36h"]);
    // Nobody pulls on day 4, so on day 5 the builds of days 2 and 3 are both old enough.
    for (day, expected) in [(1, 0), (2, 0), (3, 1), (5, 3)] {
        for tag in ["nightly", "uncached"] {
            push_to_origin(&upstream, "team/app", tag, &builds[day]).await;
        }
        let client = advance_clock(&mut cluster, day as u64 * 86_400).await;
        if expected == 0 {
            assert_denied(&client, "uncached").await;
        } else {
            pull(&client, "hub/team/app", "uncached", &builds[expected]).await;
        }
        wait_until_held_back(&client, "nightly").await;
        pull(&client, "hub/team/app", "nightly", &builds[expected]).await;
    }
    let status = output_text(&roadstead(&cluster, &["status"]));
    assert!(status.contains("hub/team/app:nightly (since"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pinned_image_is_prefetched_and_not_evicted() {
    let upstream = Cluster::start(1).await;
    let proxy = MockUpstream::in_front_of(&upstream.registry(0)).await;
    let env = [
        ("ROADSTEAD_TEST__PINS_EVERY", "500"),
        ("ROADSTEAD_TEST__EVICT_EVERY", "500"),
    ];
    let cluster = Cluster::start_with(2, &env).await;
    add(
        &cluster,
        "hub",
        &proxy,
        &["--tag-age", "1s", "--max-size", "1KB"],
    );
    let versions = [1, 2].map(|n| Image::new(&format!("v{n}"), vec![random_bytes(n, 100_000)]));
    push_to_origin(&upstream, "team/app", "latest", &versions[0]).await;
    let pinned = roadstead(&cluster, &["upstream", "pin", "hub/team/app:latest"]);
    assert!(
        output_text(&pinned).contains("undo: roadstead upstream unpin"),
        "{}",
        output_text(&pinned)
    );
    for image in &versions {
        push_to_origin(&upstream, "team/app", "latest", image).await;
        let digest = image.digest.to_string();
        eventually("every region has a replica", TIMEOUT, || async {
            let path = "/api/v1/images/hub/team/app:latest";
            let found = cluster.client(0).json(path).await?;
            let regions = found["regions"].as_array()?;
            let is_replicated = regions.iter().all(|region| region["counted"] == 2);
            (found["digest"] == digest.as_str() && is_replicated).then_some(())
        })
        .await;
    }
    proxy.set_behavior(Behavior::Hang);
    for region in 0..2 {
        pull(
            &cluster.client(region),
            "hub/team/app",
            "latest",
            &versions[1],
        )
        .await;
    }
    let listed = roadstead(&cluster, &["upstream", "list"]);
    assert!(
        output_text(&listed).contains("hub/team/app:latest"),
        "{}",
        output_text(&listed)
    );
    let unpinned = roadstead(&cluster, &["upstream", "unpin", "hub/team/app:latest"]);
    assert!(unpinned.status.success(), "{}", output_text(&unpinned));
    eventually("the unpinned image is evicted", TIMEOUT, || async {
        let path = "/api/v1/images/hub/team/app:latest";
        let response = cluster.client(0).get(path).await.ok()?;
        (response.status() == 404).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limited_region_fetches_through_peer() {
    let (upstream, proxy, cluster) = start_with_upstream(2, &[]).await;
    let image = Image::small("limited");
    push_to_origin(&upstream, "team/app", "v1", &image).await;
    proxy.set_behavior(Behavior::RateLimitedOnce);
    pull(&cluster.client(0), "hub/team/app", "v1", &image).await;
    assert_eq!(proxy.count_requests("GET /v2/team/app/manifests/v1"), 2);
    // The peer's 404 reaches the client, instead of a rate limit error.
    let unknown = cluster
        .client(0)
        .manifest("hub/team/app", "v2")
        .await
        .unwrap();
    assert_eq!(unknown.status(), 404);
}
