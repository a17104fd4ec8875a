//! Tests clusters whose `ack` needs every data region. With `on-unmet=accept`, pushes succeed with
//! one region down and stay under-replicated until it returns.

use std::time::{Duration, Instant};

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::replicas::blob_file;
use crate::harness::wait::eventually;
use crate::lifecycle::policies::set;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn accepts_under_replicated_push_with_warning() {
    let mut cluster = Cluster::start_with_witness(2).await;
    let output = set(&cluster, 0, &["set", "*", "on-unmet=accept"]);
    assert!(
        output.contains("undo: roadstead policy unset '*' on-unmet"),
        "{output}"
    );
    let client = cluster.client(0);
    let both = Image::small("both are up");
    for (digest, bytes) in &both.blobs {
        let pushed = client.push_blob("app", digest, bytes.clone()).await;
        assert_eq!(pushed.unwrap(), 201);
    }
    let put = client
        .put_manifest("app", "both", both.manifest.clone())
        .await
        .unwrap();
    assert_eq!(put.status(), 201);
    assert!(
        !put.headers().contains_key("warning"),
        "the image is fully replicated"
    );

    cluster.kill(1);
    let images: Vec<Image> = (0..20)
        .map(|n| Image::small(&format!("alone {n}")))
        .collect();
    let mut slowest = Duration::ZERO;
    for (n, image) in images.iter().enumerate() {
        for (digest, bytes) in &image.blobs {
            let pushed = client.push_blob("app", digest, bytes.clone()).await;
            assert_eq!(pushed.unwrap(), 201);
        }
        let started = Instant::now();
        let put = client
            .put_manifest("app", &format!("v{n}"), image.manifest.clone())
            .await
            .unwrap();
        slowest = slowest.max(started.elapsed());
        assert_eq!(put.status(), 201);
        let warning = put.headers()["warning"].to_str().unwrap();
        assert!(
            warning
                .starts_with("299 - \"the image is under-replicated: only 1 of 2 required regions"),
            "{warning}"
        );
    }
    println!("unmet: 20 pushes with a warning, the slowest manifest {slowest:?}");
    let status = cluster.status(0).await.unwrap();
    assert_eq!(status["unmet_pushes"], 20, "{status}");
    assert_eq!(status["healthy"], false);

    cluster.run(1);
    let restart = Instant::now();
    cluster.wait_ready(TIMEOUT).await;
    let complete = || async {
        let blobs = images.iter().flat_map(|image| &image.blobs);
        let mut missing =
            blobs.filter(|(digest, _)| !blob_file(&cluster, 1, digest.hex()).exists());
        let status = cluster.status(0).await?;
        (missing.next().is_none() && status["unmet_pushes"] == 0).then_some(())
    };
    eventually("all images are fully replicated", TIMEOUT, complete).await;
    println!(
        "unmet: all complete {:?} after the region is back",
        restart.elapsed()
    );
    cluster.wait_healthy(TIMEOUT).await;
    for (n, image) in images.iter().enumerate() {
        cluster
            .client(1)
            .pull("app", &format!("v{n}"), image)
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn push_waits_for_second_region_by_default() {
    let mut cluster = Cluster::start_with_witness(2).await;
    cluster.kill(1);
    let (client, image) = (cluster.client(0), Image::small("held"));
    let push = client.push("app", "v1", &image);
    let restart = async {
        let held =
            || async { (cluster.metric(0, "roadstead_held_requests").await > 0.0).then_some(()) };
        eventually("the push is held", Duration::from_secs(20), held).await;
        cluster.run(1);
    };
    let (pushed, ()) = tokio::join!(push, restart);
    assert_eq!(pushed.unwrap(), 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn accepts_a_push_whose_ack_exceeds_the_reachable_regions() {
    let mut cluster = Cluster::start(3).await;
    set(&cluster, 0, &["set", "*", "ack=3", "on-unmet=accept"]);
    let leader = cluster.leader().await;
    cluster.kill((leader + 1) % 3);
    let (client, image) = (cluster.client(leader), Image::small("two of three"));
    assert_eq!(client.push("app", "v1", &image).await.unwrap(), 201);
    let index = Image::index(&[("amd64", &image)]);
    let put = client.put_manifest("app", "all", index.manifest).await;
    assert_eq!(put.unwrap().status(), 201);
}
