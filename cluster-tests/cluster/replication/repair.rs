//! Tests repair after the loss of a region: its throughput, and which images cannot be repaired.
//! `just long repair` runs these tests with 2,000 images.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};

use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::rounds;
use crate::replication::replicas::{set_copies, wait_fully_replicated, wait_under_replicated};

const LAYER_BYTES: usize = 64 << 10;
/// Inbound bandwidth of each region, in bytes per second.
const LINK_BYTES_PER_SECOND: u64 = 1 << 20;
/// Number of images in a regular (not long) run.
const DEFAULT_IMAGE_COUNT: usize = 18;

fn image(n: usize) -> Image {
    Image::new(
        &format!("repair {n}"),
        vec![random_bytes(n as u64, LAYER_BYTES)],
    )
}

fn repository(n: usize) -> String {
    format!("lost/app{}", n % 10)
}

/// Pushes `images` images round-robin through the first `regions` regions.
async fn push_all(cluster: &Cluster, regions: usize, images: usize) {
    let pushes = stream::iter(0..images).map(|n| async move {
        let client = cluster.client(n % regions);
        let tag = format!("v{n}");
        let pushed = client.push(&repository(n), &tag, &image(n)).await;
        assert_eq!(pushed.unwrap(), 201, "push {n}");
    });
    pushes.buffer_unordered(8).collect::<Vec<()>>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_runs_near_link_speed() {
    let images = rounds(DEFAULT_IMAGE_COUNT);
    let env = [("ROADSTEAD_TEST__DOWN_AFTER", "5000")];
    let mut cluster = Cluster::start_with(4, &env).await;
    set_copies(&cluster, 2, 3).await;
    push_all(&cluster, 4, images).await;
    cluster.wait_healthy(Duration::from_secs(600)).await;
    let before = repair_bytes(&cluster).await;
    cluster.links.limit_ingress(LINK_BYTES_PER_SECOND);
    cluster.kill(3);
    wait_under_replicated(&cluster, 0).await;
    let started = Instant::now();
    wait_fully_replicated(&cluster, 0, Duration::from_secs(900)).await;
    let took = started.elapsed().as_secs_f64();
    let after = repair_bytes(&cluster).await;
    let moved: Vec<f64> = after.iter().zip(&before).map(|(a, b)| a - b).collect();
    let max_bytes = moved
        .iter()
        .fold(0.0_f64, |max_bytes, bytes| max_bytes.max(*bytes));
    let wire_seconds = max_bytes / LINK_BYTES_PER_SECOND as f64;
    println!(
        "repair: {images} images, a line of {LINK_BYTES_PER_SECOND} bytes a second into each region; bytes into r1 to r3 {moved:?}; \
         wire time {wire_seconds:.1} s, took {took:.1} s, ratio {:.2}",
        took / wire_seconds
    );
    cluster.links.limit_ingress(0);
    for n in (0..images).step_by(images.div_ceil(50)) {
        let client = cluster.client(n % 3);
        client
            .pull(&repository(n), &format!("v{n}"), &image(n))
            .await
            .unwrap();
    }
    if images > DEFAULT_IMAGE_COUNT {
        assert!(
            took <= 1.2 * wire_seconds,
            "{took} s against {wire_seconds} s on the wire"
        );
    }
}

/// Returns the repair bytes received by each of the first three regions.
async fn repair_bytes(cluster: &Cluster) -> Vec<f64> {
    let mut bytes = Vec::new();
    for to in 0..3 {
        let mut sum = 0.0;
        for from in (0..4).filter(|from| *from != to) {
            let name = format!(
                "roadstead_region_bytes_total{{from=\"{}\",to=\"{}\",kind=\"repair\"}}",
                cluster.name(from),
                cluster.name(to)
            );
            sum += cluster.metric(to, &name).await;
        }
        bytes.push(sum);
    }
    bytes
}

/// Returns the tags that `risk` predicts would be lost with r3.
async fn at_risk(cluster: &Cluster) -> BTreeSet<String> {
    let response = cluster.client(1).get("/api/v1/risk?lose=r3").await;
    let risk: serde_json::Value = response.unwrap().json().await.unwrap();
    assert_eq!(risk["truncated"], false);
    let tags = risk["unpullable_tags"].as_array().unwrap();
    let tags = tags.iter().map(|tag| tag.as_str().unwrap().to_owned());
    tags.collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn single_replica_loss_affects_only_predicted_tags() {
    let images = rounds(DEFAULT_IMAGE_COUNT);
    let env = [("ROADSTEAD_TEST__DOWN_AFTER", "5000")];
    let mut cluster = Cluster::start_with(3, &env).await;
    set_copies(&cluster, 1, 1).await;
    push_all(&cluster, 3, images).await;
    cluster.wait_healthy(Duration::from_secs(600)).await;
    let predicted = at_risk(&cluster).await;
    cluster.kill(2);
    wait_under_replicated(&cluster, 0).await;
    let status = cluster.status(0).await.unwrap();
    // Each image pushed through the lost region has two blobs: a config and a layer.
    let lost = (0..images).filter(|n| n % 3 == 2).count();
    assert_eq!(status["regions"][2]["sole_copies"], 2 * lost);
    let others = &cluster;
    let pulls = stream::iter(0..images).map(|n| async move {
        let client = others.client(n % 2);
        let (repository, image) = (repository(n), image(n));
        let manifest = client
            .manifest(&repository, &format!("v{n}"))
            .await
            .unwrap();
        assert_eq!(
            manifest.status(),
            200,
            "tags and manifests are available in every region"
        );
        let layer = client.blob(&repository, &image.blobs[1].0).await.unwrap();
        (n, layer.status().as_u16())
    });
    let statuses: Vec<(usize, u16)> = pulls.buffer_unordered(200).collect().await;
    let mut unavailable = BTreeSet::new();
    for (n, status) in statuses {
        let expected = if n % 3 == 2 { 503 } else { 200 };
        assert_eq!(status, expected, "image {n}");
        if status == 503 {
            unavailable.insert(format!("{}:v{n}", repository(n)));
        }
    }
    assert_eq!(
        predicted, unavailable,
        "risk predicts exactly the lost tags"
    );
    assert_eq!(
        at_risk(&cluster).await,
        predicted,
        "risk is unchanged after the loss"
    );
    println!(
        "repair: {images} images with one copy each: the {lost} of the lost region, those that risk named before, answer 503, all others 200"
    );
    cluster.run(2);
    cluster.wait_healthy(Duration::from_secs(120)).await;
    for n in (2..images).step_by(3 * images.div_ceil(150)) {
        let client = cluster.client(0);
        client
            .pull(&repository(n), &format!("v{n}"), &image(n))
            .await
            .unwrap();
    }
}
