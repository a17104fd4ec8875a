//! Tests an isolated region: it serves what it has, fails misses immediately, and reports that it is
//! stale. An election has none of these effects on the other regions.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use crate::harness::admin::put_policy;
use crate::harness::client::{Client, Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
const UNKNOWN_TAG: &str = "/v2/app/manifests/unknown";

async fn get(client: &Client, path: &str) -> (u16, String) {
    let response = client.get(path).await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

/// Returns the responses of `/healthz?for=fresh` and `/readyz?for=fresh`.
async fn freshness(cluster: &Cluster, i: usize) -> [(u16, String); 2] {
    [
        get(&cluster.client(i), "/healthz?for=fresh").await,
        get(&Client::new(&cluster.ops(i)), "/readyz?for=fresh").await,
    ]
}

/// Checks continuously that the regions other than `isolated` are fresh and confirm misses (P5).
async fn watch_other_regions(cluster: &Cluster, isolated: usize) {
    let watch = |i: usize| async move {
        let client = cluster.client(i);
        let health = every_tick(|| async {
            for (status, reason) in freshness(cluster, i).await {
                assert_eq!(status, 200, "{}: {reason}", cluster.name(i));
            }
        });
        let misses = every_tick(|| async {
            let by_digest = format!("/v2/app/manifests/{}", sha256(b"unknown"));
            for path in [UNKNOWN_TAG, by_digest.as_str()] {
                let (status, body) = get(&client, path).await;
                assert_eq!(status, 404, "{}: {body}", cluster.name(i));
            }
        });
        tokio::join!(health, misses)
    };
    tokio::join!(watch((isolated + 1) % 3), watch((isolated + 2) % 3));
}

async fn every_tick<F: Future<Output = ()>>(check: impl Fn() -> F) {
    let mut ticks = tokio::time::interval(Duration::from_millis(200));
    loop {
        ticks.tick().await;
        check().await;
    }
}

async fn check_isolated_region(cluster: &Cluster, i: usize, image: &Image) {
    let client = cluster.client(i);
    let digest = sha256(b"unknown");
    // At first an election could explain the silence, so the miss is held.
    let started = Instant::now();
    let (status, body) = get(&client, &format!("/v2/app/manifests/{digest}")).await;
    let held = started.elapsed();
    assert!(held.as_secs() >= 6, "held for {held:?}");
    assert_eq!(status, 503);
    assert!(body.contains("no contact with a quorum"), "{body}");

    // Later misses do not try to reach the leader.
    let questions = cluster.leader_questions(i).await;
    for path in [
        UNKNOWN_TAG,
        &format!("/v2/app/manifests/{digest}"),
        &format!("/v2/app/blobs/{digest}"),
        "/v2/unknown/tags/list",
        "/v2/exact/manifests/v1",
        "/v2/exact/tags/list",
    ] {
        let (status, body) = get(&client, path).await;
        assert_eq!(status, 503, "{path}: {body}");
        assert!(body.contains("no contact with a quorum"), "{path}: {body}");
    }
    assert_eq!(cluster.leader_questions(i).await, questions);
    let known = client.manifest("app", "v1").await.unwrap();
    assert!(known.headers().contains_key("roadstead-staleness-ms"));
    client.pull("app", "v1", image).await.unwrap();
    assert_eq!(get(&client, "/healthz?for=pulls").await.0, 200);
    for (status, reason) in freshness(cluster, i).await {
        assert_eq!(status, 503);
        assert!(reason.contains("this node is stale"), "{reason}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn isolated_region_fails_misses_immediately_and_is_not_fresh() {
    let cluster = Cluster::start(3).await;
    let (client, image) = (cluster.client(0), Image::small("isolated"));
    put_policy(&client, "exact", json!({"tag-reads": "linearizable"})).await;
    for repository in ["app", "exact"] {
        assert_eq!(client.push(repository, "v1", &image).await.unwrap(), 201);
    }
    for i in 0..3 {
        cluster.client(i).pull("app", "v1", &image).await.unwrap();
    }
    // Isolates a follower and then the leader, which causes an election.
    for offset in [1, 0] {
        let isolated = (cluster.leader().await + offset) % 3;
        cluster.partition(isolated);
        tokio::select! {
            () = check_isolated_region(&cluster, isolated, &image) => {}
            () = watch_other_regions(&cluster, isolated) => {}
        }
        cluster.heal();
        eventually("the region is fresh again", TIMEOUT, || async {
            let responses = freshness(&cluster, isolated).await;
            let is_fresh = responses.iter().all(|(status, _)| *status == 200);
            is_fresh.then_some(())
        })
        .await;
        assert_eq!(get(&cluster.client(isolated), UNKNOWN_TAG).await.0, 404);
    }
}
