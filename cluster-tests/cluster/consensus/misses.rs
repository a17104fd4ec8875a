//! Tests which misses a read lease proves (A19), and that a distant region serves an untagged push
//! that did not wait for it (A9).

use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::json;

use crate::harness::admin::{fetch_bearer_token, put_policy};
use crate::harness::client::{Image, media_type, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::released::{PREVIOUS_RELEASE, killed_cluster};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(30);
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(400);

/// Waits until `request` gets 404 from region `i` with `expected` questions to the leader. The count
/// is higher while the region has no lease, as on a busy machine.
async fn wait_for_miss(cluster: &Cluster, i: usize, request: RequestBuilder, expected: f64) {
    let description = format!("{request:?} asks the leader {expected} times");
    eventually(&description, TIMEOUT, || async {
        let before = cluster.leader_questions(i).await;
        let response = request.try_clone().unwrap().send().await.unwrap();
        assert_eq!(response.status(), 404, "{description}");
        (cluster.leader_questions(i).await - before == expected).then_some(())
    })
    .await;
}

/// Asserts that `request` gets 404 from region `i`, but only after a question to the leader.
async fn assert_confirms_miss(cluster: &Cluster, i: usize, request: RequestBuilder) {
    let description = format!("{request:?}");
    let before = cluster.leader_questions(i).await;
    assert_eq!(request.send().await.unwrap().status(), 404, "{description}");
    assert!(cluster.leader_questions(i).await > before, "{description}");
}

/// Builds a request for a manifest of `app` in region `i`, with a token for `actions`.
async fn manifest_request(
    cluster: &Cluster,
    i: usize,
    (method, actions): (Method, &str),
    reference: &str,
) -> RequestBuilder {
    let client = cluster.client(i);
    let token = fetch_bearer_token(&client, &format!("repository:app:{actions}")).await;
    let path = format!("/v2/app/manifests/{reference}");
    client.anonymous().request(method, &path).bearer_auth(token)
}

/// A leader of the previous release announces a tag to webhooks before every region has it.
#[tokio::test(flavor = "multi_thread")]
async fn the_leader_confirms_a_missing_tag_until_the_upgrade_is_finalized() {
    let (mut cluster, _) = killed_cluster(PREVIOUS_RELEASE).await;
    cluster.run_all().await;
    cluster.wait_healthy(TIMEOUT).await;
    for i in 0..3 {
        let request = cluster
            .client(i)
            .request(Method::GET, "/v2/app/manifests/missing");
        assert_confirms_miss(&cluster, i, request).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_proves_that_a_tag_is_missing() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(0);
    put_policy(&client, "exact", json!({"tag-reads": "linearizable"})).await;
    let pushed = client.push("app", "v1", &Image::small("known")).await;
    assert_eq!(pushed.unwrap(), 201);
    let by_digest = format!("/v2/app/manifests/{}", sha256(b"unknown"));
    for i in 0..3 {
        for method in [Method::GET, Method::HEAD] {
            let request = |path: &str| cluster.client(i).request(method.clone(), path);
            wait_for_miss(&cluster, i, request("/v2/app/manifests/v2"), 0.0).await;
            wait_for_miss(&cluster, i, request("/v2/unknown/manifests/v2"), 0.0).await;
            assert_confirms_miss(&cluster, i, request("/v2/exact/manifests/v2")).await;
            assert_confirms_miss(&cluster, i, request(&by_digest)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_lease_proves_a_missing_digest_only_to_the_check_of_a_push() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let digest = sha256(b"unknown").to_string();
    let check = manifest_request(&cluster, 0, (Method::HEAD, "pull,push"), &digest).await;
    wait_for_miss(&cluster, 0, check, 0.0).await;
    for pull in [(Method::GET, "pull,push"), (Method::HEAD, "pull")] {
        let by_tag = manifest_request(&cluster, 0, pull.clone(), "v1").await;
        wait_for_miss(&cluster, 0, by_tag, 0.0).await;
        let by_digest = manifest_request(&cluster, 0, pull, &digest).await;
        assert_confirms_miss(&cluster, 0, by_digest).await;
    }
}

/// Starts three regions and moves one far away. Returns the leader, and the distant region once it
/// holds only a partial lease.
async fn start_with_distant_region() -> (Cluster, usize, usize) {
    let cluster = Cluster::start_with_accounts(3, &[]).await;
    let leader = cluster.leader().await;
    let distant = (leader + 1) % 3;
    let address = cluster.peer_ip(distant);
    cluster.links.set_distance(address, DISTANT_ROUND_TRIP);
    let client = cluster.client(distant);
    eventually("the lease is partial", TIMEOUT, || async {
        let before = cluster.leader_questions(distant).await;
        client.get("/v2/_catalog").await.ok()?;
        let after_catalog = cluster.leader_questions(distant).await;
        client.manifest("app", "unknown").await.ok()?;
        let after_tag = cluster.leader_questions(distant).await;
        (after_catalog > before && after_tag == after_catalog).then_some(())
    })
    .await;
    (cluster, leader, distant)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_region_serves_an_untagged_push_that_did_not_wait_for_it() {
    let (cluster, leader, distant) = start_with_distant_region().await;
    let (writer, reader) = (cluster.client(leader), cluster.client(distant));
    // Each read gets a push of its own, because it brings the region up to date.
    let push = async |repository: &str, salt: &str| {
        let image = Image::small(salt);
        let digest = image.digest.to_string();
        assert_eq!(writer.push(repository, &digest, &image).await.unwrap(), 201);
        image
    };

    let mut attempts = 0..;
    eventually("a push overtakes the distant region", TIMEOUT, || {
        let salt = format!("attempt {:?}", attempts.next());
        let (cluster, reader, push) = (&cluster, &reader, &push);
        async move {
            let image = push("app", &salt).await;
            let misses = "roadstead_leader_questions_total{kind=\"miss\"}";
            let before = cluster.metric(distant, misses).await;
            let digest = image.digest.to_string();
            assert_eq!(reader.manifest("app", &digest).await.unwrap().status(), 200);
            let has_missed = cluster.metric(distant, misses).await > before;
            reader.pull("app", &digest, &image).await.unwrap();
            has_missed.then_some(())
        }
    })
    .await;

    let digest = Image::small("checked").digest.to_string();
    let check = manifest_request(&cluster, distant, (Method::HEAD, "pull,push"), &digest).await;
    push("app", "checked").await;
    assert_eq!(check.send().await.unwrap().status(), 200);

    let image = push("app", "exported").await;
    let export = reader.request(Method::GET, &format!("/v2/app/manifests/{}", image.digest));
    let exported = export.header("roadstead-whole", "true").send().await;
    assert_eq!(exported.unwrap().status(), 200);

    push("listed", "listed").await;
    let catalog = reader.get("/v2/_catalog").await.unwrap();
    assert!(catalog.text().await.unwrap().contains("\"listed\""));

    let child = push("app", "child").await;
    let index = Image::index(&[("amd64", &child)]);
    assert_eq!(reader.push("app", "multi", &index).await.unwrap(), 201);

    let image = push("app", "deleted").await;
    let delete = reader.request(
        Method::DELETE,
        &format!("/v2/app/manifests/{}", image.digest),
    );
    assert_eq!(delete.send().await.unwrap().status(), 202);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partial_lease_covers_tags_referrers_and_the_check_of_containerd() {
    let (cluster, leader, distant) = start_with_distant_region().await;
    let (writer, reader) = (cluster.client(leader), cluster.client(distant));
    let image = Image::small("tagged");
    assert_eq!(writer.push("app", "v1", &image).await.unwrap(), 201);
    assert_eq!(reader.manifest("app", "v1").await.unwrap().status(), 200);

    let signature = image.referrer("signature");
    let digest = signature.digest.to_string();
    assert_eq!(writer.push("app", &digest, &signature).await.unwrap(), 201);
    let path = format!("/v2/app/referrers/{}", image.digest);
    let referrers = reader.get(&path).await.unwrap();
    assert!(referrers.text().await.unwrap().contains(&digest));

    let unknown = sha256(b"unknown").to_string();
    let check = manifest_request(&cluster, distant, (Method::HEAD, "pull,push"), &unknown).await;
    assert_confirms_miss(&cluster, distant, check.try_clone().unwrap()).await;
    let accept = format!("{}, */*", media_type(&image.manifest));
    wait_for_miss(&cluster, distant, check.header("accept", accept), 0.0).await;
}
