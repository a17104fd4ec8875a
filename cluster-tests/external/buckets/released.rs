//! Opens a region on a bucket that an earlier release wrote until its node was killed.

use std::time::Duration;

use reqwest::Method;

use crate::harness::client::Image;
use crate::harness::commands::run_line;
use crate::harness::object_stores::{TestObjectStore, blob_key};
use crate::harness::released::{
    assert_migrated, assert_serves, fixtures_dir, migration_pause, read_tags, unpacked_cluster,
};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn check_bucket_of(release: &str) {
    let release = fixtures_dir().join(release);
    let mut cluster = unpacked_cluster(&release.join("bucket.tar.gz"), 1).await;
    let objects = TestObjectStore::s3().await;
    objects
        .upload(&cluster.dir().join("objects/r1"), "r1")
        .await;
    let stored = objects.keys("r1").await;
    cluster.set_region_env(0, objects.settings("r1"));
    cluster.set_env("ROADSTEAD_TEST__GC_GRACE", "2");
    cluster.set_env("ROADSTEAD_TEST__RECEIPT_TTL", "3");
    cluster.set_env("ROADSTEAD_TEST__TICK", "100");
    cluster.run_all().await;

    let client = cluster.client(0);
    let tags = read_tags(&cluster.dir().join("tags.json"));
    assert_serves(&client, &tags).await;
    assert_migrated(&client, migration_pause(&release)).await;
    eventually("the marker names its owner", TIMEOUT, || async {
        let marker = objects.get("r1/node").await?;
        marker.starts_with(b"{").then_some(())
    })
    .await;
    if migration_pause(&release).is_some() {
        assert!(objects.keys("r1").await.is_superset(&stored));
        run_line(&cluster, "gc resume", true);
    }

    // The node holds the lease, so it deletes garbage, and only garbage.
    run_line(&cluster, "policy set scratch bin=none", true);
    let image = Image::small("garbage");
    assert_eq!(client.push("scratch", "v1", &image).await.unwrap(), 201);
    let layer = blob_key("r1", &image.blobs[1].0);
    assert!(objects.get(&layer).await.is_some());
    let manifest = format!("/v2/scratch/manifests/{}", image.digest);
    let deleted = client.request(Method::DELETE, &manifest).send().await;
    assert_eq!(deleted.unwrap().status(), 202);
    eventually("the layer is deleted", TIMEOUT, || async {
        objects.get(&layer).await.is_none().then_some(())
    })
    .await;
    assert_serves(&client, &tags).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_of_release_0_2_0_is_migrated() {
    check_bucket_of("4d9796c").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_of_release_0_8_0_opens() {
    check_bucket_of("2cf9ee8").await;
}
