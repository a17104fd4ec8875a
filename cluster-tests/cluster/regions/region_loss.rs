//! Tests that an image survives the loss of the region that has just acknowledged it (P1), and that
//! pulls continue without that region or without a quorum (P2).

use std::time::Duration;

use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::deltas::{
    ALWAYS_DELTA, corrupt_block, delta_transfers, push_base, rebuilt_blob,
};
use crate::harness::replicas::blob_file;
use crate::harness::rounds;
use crate::harness::wait::eventually;

/// Each image has a layer that is sent plain, and one that is sent as a delta unless its base is corrupt.
#[tokio::test(flavor = "multi_thread")]
async fn image_survives_region_loss_right_after_push() {
    let mut cluster = Cluster::start_with(3, &[ALWAYS_DELTA]).await;
    let rebuilt = |build| rebuilt_blob(u64::MAX, build, 3 << 19);
    let mut next = Image::new("base", vec![rebuilt(0)]);
    push_base(&cluster, "loss/app", &next).await;
    let mut used_deltas = false;
    for round in 0..rounds(2) {
        let (lost, tag) = (round % 3, format!("v{round}"));
        if round % 2 == 1 {
            let region = round / 2 % 3;
            corrupt_block(&blob_file(&cluster, region, next.blobs[1].0.hex()));
        }
        let layers = vec![random_bytes(round as u64, 4 << 20), rebuilt(2 * round + 1)];
        let image = Image::new(&tag, layers);
        let pushed = cluster.client(lost).push("loss/app", &tag, &image).await;
        cluster.kill(lost);
        assert_eq!(pushed.unwrap(), 201);
        let survivors = [1, 2].map(|offset| cluster.client((lost + offset) % 3));
        for survivor in &survivors {
            survivor.pull("loss/app", &tag, &image).await.unwrap();
        }
        next = Image::new(&format!("after {tag}"), vec![rebuilt(2 * round + 2)]);
        let pushed = survivors[0].push("loss/app", "latest", &next).await;
        assert_eq!(pushed.unwrap(), 201);
        // The counters of the lost region are gone.
        used_deltas |= delta_transfers(&cluster, (lost + 1) % 3, "ok").await > 0;

        cluster.run(lost);
        cluster.wait_ready(Duration::from_secs(60)).await;
        let restarted = cluster.client(lost);
        restarted.pull("loss/app", &tag, &image).await.unwrap();
        restarted.pull("loss/app", "latest", &next).await.unwrap();
    }
    assert!(used_deltas, "no transfer used a delta");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_quorum_reads_are_marked_and_manifest_push_waits() {
    let mut cluster = Cluster::start(3).await;
    let (old, new) = (Image::small("before"), Image::small("after"));
    let client = cluster.client(0);
    assert_eq!(client.push("quorum/app", "v1", &old).await.unwrap(), 201);
    let layer = &old.blobs[1].0;
    // Make sure that this region has the layer, regardless of where it was replicated.
    assert_eq!(
        client.blob("quorum/app", layer).await.unwrap().status(),
        200
    );
    cluster.kill(1);
    cluster.kill(2);

    let read = || async {
        let read = client.manifest("quorum/app", "v1").await.unwrap();
        assert_eq!(read.status(), 200, "local data is still served");
        read.headers()
            .contains_key("roadstead-staleness-ms")
            .then_some(())
    };
    eventually("reads are marked", Duration::from_secs(20), read).await;
    client.pull("quorum/app", "v1", &old).await.unwrap();
    for (digest, bytes) in &new.blobs {
        let pushed = client.push_blob("quorum/app", digest, bytes.clone()).await;
        assert_eq!(pushed.unwrap(), 201);
    }

    let held = client.put_manifest("quorum/app", "v2", new.manifest.clone());
    let recover = async {
        let is_held =
            || async { (cluster.metric(0, "roadstead_held_requests").await > 0.0).then_some(()) };
        eventually("the push is held", Duration::from_secs(10), is_held).await;
        cluster.run(1);
    };
    let (held, ()) = tokio::join!(held, recover);
    assert_eq!(held.unwrap().status(), 201);
    cluster
        .client(1)
        .pull("quorum/app", "v2", &new)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn image_survives_region_loss_with_a_witness() {
    let mut cluster = Cluster::start_with_witness(2).await;
    for round in 0..rounds(2) {
        let (lost, image) = (
            round % 2,
            Image::new(
                &round.to_string(),
                vec![random_bytes(round as u64, 1 << 20)],
            ),
        );
        assert_eq!(
            cluster
                .client(lost)
                .push("app", "latest", &image)
                .await
                .unwrap(),
            201
        );
        cluster.kill(lost);
        cluster
            .client(1 - lost)
            .pull("app", "latest", &image)
            .await
            .unwrap();
        cluster.run(lost);
        cluster.wait_ready(Duration::from_secs(60)).await;
    }
}
