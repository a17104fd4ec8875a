//! Tests the failover between two regions with an arbiter, and failures of the arbiter itself.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use reqwest::{Body, Method};
use tokio::sync::oneshot;

use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::recovery::REPOSITORY;
use crate::harness::report_duration;
use crate::harness::two_regions::{TIMEOUT, pull, push, start_with_image, wait_until_redundant};
use crate::harness::wait::eventually;

const MAX_FAILOVER_TIME: Duration = Duration::from_secs(15);

async fn wait_for_holder(cluster: &Cluster, observer: usize, holder: usize) {
    eventually("the status names the holder", TIMEOUT, || async {
        let status = cluster.status(observer).await?;
        (status["arbiter"]["holder"] == cluster.name(holder)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn either_region_can_fail_and_rejoin() {
    let mut cluster = start_with_image().await;
    let leader = cluster.leader().await;
    for lost in [leader, 1 - leader] {
        let survivor = 1 - lost;
        let tag = format!("without-{}", cluster.name(lost));
        cluster.kill(lost);
        pull(&cluster, survivor, "before").await;
        push(&cluster, survivor, &tag).await;
        wait_for_holder(&cluster, survivor, survivor).await;

        cluster.run(lost);
        wait_until_redundant(&cluster).await;
        pull(&cluster, lost, &tag).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_region_that_missed_writes_serves_stale_pulls_and_refuses_writes() {
    let mut cluster = start_with_image().await;
    cluster.kill(0);
    push(&cluster, 1, "missed").await;
    cluster.kill(1);
    cluster.run(0);

    wait_for_holder(&cluster, 0, 1).await;
    let client = cluster.client(0);
    let response = eventually("r1 serves pulls", TIMEOUT, || async {
        let response = client.manifest(REPOSITORY, "before").await.ok()?;
        (response.status() == 200).then_some(response)
    })
    .await;
    assert!(response.headers().contains_key("roadstead-staleness-ms"));
    pull(&cluster, 0, "before").await;
    let refused = Image::small("refused");
    let status = client.push(REPOSITORY, "refused", &refused).await;
    assert_eq!(status.unwrap(), 503);
    let status = output_text(&roadstead(&cluster, &["status"]));
    let names_holder = |line: &str| line.starts_with("arbiter: ") && line.contains("r2");
    assert!(status.lines().any(names_holder), "{status}");
    let risk = client.get("/api/v1/risk?lose=r2").await.unwrap();
    let risk: serde_json::Value = risk.json().await.unwrap();
    assert_eq!(risk["unknown"], true, "{risk}");

    cluster.run(1);
    wait_until_redundant(&cluster).await;
    for i in 0..2 {
        pull(&cluster, i, "before").await;
        pull(&cluster, i, "missed").await;
    }
    push(&cluster, 0, "after").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn exactly_one_side_of_a_partition_accepts_writes() {
    let cluster = start_with_image().await;
    cluster.partition(0);
    let attempt = async |i: usize| {
        let (client, tag) = (cluster.client(i), cluster.name(i));
        let image = Image::small(tag);
        let status = client.push(REPOSITORY, tag, &image).await;
        status.unwrap().as_u16()
    };
    let winner = match tokio::join!(attempt(0), attempt(1)) {
        (201, 503) => 0,
        (503, 201) => 1,
        statuses => panic!("{statuses:?}"),
    };
    for i in 0..2 {
        wait_for_holder(&cluster, i, winner).await;
        pull(&cluster, i, "before").await;
    }

    cluster.heal();
    wait_until_redundant(&cluster).await;
    pull(&cluster, 1 - winner, cluster.name(winner)).await;
    push(&cluster, 1 - winner, "after").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_unreachable_arbiter_only_lowers_the_tolerance() {
    let cluster = Cluster::start_with_arbiter(&[]).await;
    let object = cluster.arbiter_object();
    cluster.break_arbiter();
    for i in 0..2 {
        let status = cluster.wait_for_arbiter(i, "unusable").await;
        assert_eq!(status["failure_tolerance"], 0, "{status}");
        push(&cluster, i, cluster.name(i)).await;
    }

    cluster.repair_arbiter();
    wait_until_redundant(&cluster).await;
    let status = cluster.wait_for_arbiter(0, "ready").await;
    assert_eq!(status["failure_tolerance"], 1, "{status}");
    assert_eq!(cluster.arbiter_object(), object);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_deleted_arbiter_is_replaced() {
    let mut cluster = Cluster::start_with_arbiter(&[]).await;
    let deleted = cluster.arbiter_object();
    std::fs::remove_file(&deleted).unwrap();
    push(&cluster, 0, "meanwhile").await;
    eventually("the leader creates an object", TIMEOUT, || async {
        cluster.arbiter_objects().pop()
    })
    .await;
    wait_until_redundant(&cluster).await;
    assert_ne!(cluster.arbiter_object(), deleted);

    let leader = cluster.leader().await;
    cluster.kill(leader);
    push(&cluster, 1 - leader, "after").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn pushes_resume_within_the_failover_time_at_80_ms() {
    let env = [("ROADSTEAD_RAFT__PROFILE", "continental")];
    let mut cluster = Cluster::start_with_arbiter_at(Duration::from_millis(80), &env).await;
    for role in ["leader", "follower"] {
        wait_until_redundant(&cluster).await;
        let leader = cluster.leader().await;
        let lost = if role == "leader" { leader } else { 1 - leader };
        let killed_at = Instant::now();
        cluster.kill(lost);
        push(&cluster, 1 - lost, role).await;
        let description = format!("from the kill of the {role} to the first acknowledged push");
        report_duration(&description, killed_at.elapsed(), MAX_FAILOVER_TIME);
        cluster.run(lost);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_upload_in_progress_survives_the_loss_of_the_other_region_at_150_ms() {
    let env = [("ROADSTEAD_RAFT__PROFILE", "global")];
    let mut cluster = Cluster::start_with_arbiter_at(Duration::from_millis(150), &env).await;
    wait_until_redundant(&cluster).await;
    for (seed, role) in [(1, "leader"), (2, "follower")] {
        let leader = cluster.leader().await;
        let lost = if role == "leader" { leader } else { 1 - leader };
        let image = Image::new(role, vec![random_bytes(seed, 8 << 20)]);
        let pushed = push_during_kill(&mut cluster, lost, role, &image);
        // A push must not wait for the transfer to the lost region, which can last for minutes.
        let pushed = tokio::time::timeout(TIMEOUT, pushed).await;
        assert!(pushed.is_ok(), "the push hangs without the {role}");

        cluster.run(lost);
        wait_until_redundant(&cluster).await;
        let client = cluster.client(lost);
        client.pull(REPOSITORY, role, &image).await.unwrap();
    }
}

/// Pushes `image` to the region other than `lost`, without a retry. Holds back the second half of the
/// layer until `lost` has received a part of the first half, and has been killed.
async fn push_during_kill(cluster: &mut Cluster, lost: usize, tag: &str, image: &Image) {
    let client = cluster.client(1 - lost);
    let path = format!("/v2/{REPOSITORY}/blobs/uploads/");
    let started = client.request(Method::POST, &path).send().await.unwrap();
    assert_eq!(started.status(), 202);
    let location = started.headers()["location"].to_str().unwrap();

    let (digest, layer) = &image.blobs[1];
    let middle = layer.len() / 2;
    let (head, tail) = (layer.slice(..middle), layer.slice(middle..));
    let (release, released) = oneshot::channel::<()>();
    let held_tail = stream::once(async move { released.await.map(|()| tail) });
    let chunks = stream::iter([Ok::<_, oneshot::error::RecvError>(head)]).chain(held_tail);
    let request = client.request(Method::PUT, location);
    let request = request.query(&[("digest", digest.to_string())]);
    let mut upload = pin!(request.body(Body::wrap_stream(chunks)).send());
    let has_arrived = || async { (cluster.staged_bytes(lost) > 1 << 20).then_some(()) };
    tokio::select! {
        response = &mut upload => panic!("the unfinished upload has ended: {response:?}"),
        () = eventually("the layer is being replicated", TIMEOUT, has_arrived) => {}
    }
    cluster.kill(lost);
    release.send(()).expect("the upload is still open");
    assert_eq!(upload.await.unwrap().status(), 201);

    let (digest, config) = &image.blobs[0];
    let status = client.push_blob(REPOSITORY, digest, config.clone()).await;
    assert_eq!(status.unwrap(), 201);
    let put = client.put_manifest(REPOSITORY, tag, image.manifest.clone());
    assert_eq!(put.await.unwrap().status(), 201);
}
