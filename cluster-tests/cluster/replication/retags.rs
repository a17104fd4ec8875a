//! Tests pushes of a stored manifest whose files were lost unnoticed. Such a push is committed while
//! the peers are asked for their receipts (A36).

use std::time::Duration;

use reqwest::Method;

use crate::harness::client::{Image, media_type, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::replicas::{MIB, REPOSITORY, blob_file};
use crate::harness::wait::eventually;
use crate::lifecycle::policies::digest_of;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_retag_is_committed_once_and_acknowledged_after_lost_replicas_are_restored() {
    let cluster = Cluster::start(3).await;
    let image = Image::new("retagged", vec![random_bytes(1, 8 * MIB)]);
    let later = Image::small("later");
    for (tag, image) in [("v1", &image), ("v2", &later)] {
        let pushed = cluster.client(0).push(REPOSITORY, tag, image).await;
        assert_eq!(pushed.unwrap(), 201);
    }
    cluster.wait_healthy(TIMEOUT).await;
    let leader = cluster.leader().await;
    cluster.wait_for_pings(leader).await;
    let peers = [(leader + 1) % 3, (leader + 2) % 3];
    let files = peers.map(|peer| blob_file(&cluster, peer, image.blobs[1].0.hex()));
    let is_replicated = || files.iter().any(|file| file.exists());
    // The delay puts the retag into the log before the peers' reports of their loss.
    cluster.set_round_trip(Duration::from_millis(150));
    for (peer, file) in peers.iter().zip(&files) {
        cluster.slow_link(leader, *peer, 128 << 10);
        std::fs::remove_file(file).unwrap();
    }

    let client = cluster.client(leader);
    let retag = async {
        let path = format!("/v2/{REPOSITORY}/manifests/stable");
        let request = client
            .request(Method::PUT, &path)
            .header("content-type", media_type(&image.manifest))
            .header("if-none-match", "*")
            .body(image.manifest.clone());
        assert_eq!(request.send().await.unwrap().status(), 201);
        assert!(is_replicated(), "acknowledged with a single replica");
    };
    let move_tag = async {
        eventually("the tag is committed", TIMEOUT, || async {
            let response = client.manifest(REPOSITORY, "stable").await.ok()?;
            (response.status() == 200).then_some(())
        })
        .await;
        assert!(!is_replicated(), "the commit waited for the replicas");
        let moved = client.put_manifest(REPOSITORY, "stable", later.manifest.clone());
        assert_eq!(moved.await.unwrap().status(), 201);
        cluster.set_round_trip(Duration::ZERO);
        cluster.heal();
    };
    tokio::join!(retag, move_tag);
    assert_eq!(
        digest_of(&client, REPOSITORY, "stable").await,
        later.digest.to_string(),
        "recording the new replica must not set the tag again"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retag_of_an_image_without_any_replica_creates_no_tag() {
    let mut cluster = Cluster::start(3).await;
    cluster.allow_error("no region has an intact replica");
    let (client, image) = (cluster.client(0), Image::small("lost"));
    assert_eq!(client.push(REPOSITORY, "v1", &image).await.unwrap(), 201);
    cluster.wait_healthy(TIMEOUT).await;
    for i in 0..3 {
        std::fs::remove_file(blob_file(&cluster, i, image.blobs[1].0.hex())).unwrap();
    }
    let retag = client.put_manifest(REPOSITORY, "stable", image.manifest.clone());
    assert_eq!(retag.await.unwrap().status(), 503);
    let tag = client.manifest(REPOSITORY, "stable").await.unwrap();
    assert_eq!(tag.status(), 404);
}
