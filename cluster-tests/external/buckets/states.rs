//! Tests that regions distinguish missing objects from an unreachable store, and recover from both
//! without an operator.

use std::fs::File;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Method, StatusCode};
use roadstead::model::oci::Digest;
use rustix::fs::{FallocateFlags, fallocate};
use serde_json::json;

use crate::harness::admin::put_policy;
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::roadstead;
use crate::harness::disks::Host;
use crate::harness::flaky::{Fault, Flaky};
use crate::harness::object_stores::{TestObjectStore, blob_key};
use crate::harness::replicas::blob_file;
use crate::harness::signer::Signer;
use crate::harness::wait::eventually;

const APP: &str = "team/app";
const TIMEOUT: Duration = Duration::from_secs(120);

/// Starts one region whose bucket is behind a proxy.
async fn single_region() -> (TestObjectStore, Flaky, Cluster) {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::transparent(&objects).await;
    let cluster = Cluster::start_each(&[objects.settings_through("r1", flaky.address)], &[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    (objects, flaky, cluster)
}

async fn push(client: &Client, tag: &str, image: &Image) {
    assert_eq!(client.push(APP, tag, image).await.unwrap(), 201, "{tag}");
}

/// Empties the cache files of an image, as eviction does.
fn evict(cluster: &Cluster, region: usize, image: &Image) {
    for (digest, _) in &image.blobs {
        let path = blob_file(cluster, region, digest.hex());
        let file = File::options().write(true).open(path).unwrap();
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(file, hole, 0, 1 << 30).unwrap();
    }
}

async fn head(client: &Client, digest: &Digest) -> StatusCode {
    let request = client.request(Method::HEAD, &format!("/v2/{APP}/blobs/{digest}"));
    request.send().await.unwrap().status()
}

/// Waits until the first region has this many counted replicas of the image's blobs.
async fn wait_for_replicas(client: &Client, image: &Image, count: usize) {
    let path = format!("/api/v1/images/{APP}@{}", image.digest);
    eventually(&format!("{count} replicas count"), TIMEOUT, || async {
        (client.json(&path).await?["regions"][0]["counted"] == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_404_from_a_proxy_does_not_lose_a_blob() {
    let (_objects, flaky, cluster) = single_region().await;
    let (client, image) = (cluster.client(0), Image::small("transient"));
    push(&client, "v1", &image).await;
    evict(&cluster, 0, &image);
    flaky.inject(Fault::NotFound, |_, uri| uri.to_string().contains("sha256"));
    let layer = &image.blobs[1].0;
    assert_eq!(head(&client, layer).await, 200);
    let before = flaky.faults();
    let heal = async {
        let has_failed = || async { (flaky.faults() > before + 2).then_some(()) };
        eventually("reads fail", TIMEOUT, has_failed).await;
        flaky.heal();
    };
    let (during, ()) = tokio::join!(client.blob(APP, layer), heal);
    let status = during.unwrap().status();
    assert!(status == 200 || status == 503, "{status}");
    let pull = || async { client.pull(APP, "v1", &image).await.ok() };
    eventually("the image is served", TIMEOUT, pull).await;
    for kind in ["missing", "corrupt"] {
        let metric = format!("roadstead_scrub_found_total{{kind=\"{kind}\"}}");
        assert_eq!(cluster.metric(0, &metric).await, 0.0, "{kind}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_objects_are_restored_from_the_cache_or_counted_again_when_they_return() {
    let (objects, _flaky, cluster) = single_region().await;
    let client = cluster.client(0);
    let [warm, cold] = ["warm", "cold"].map(Image::small);
    for (tag, image) in [("warm", &warm), ("cold", &cold)] {
        push(&client, tag, image).await;
        for (digest, _) in &image.blobs {
            objects.delete(&blob_key("r1", digest)).await;
        }
    }
    evict(&cluster, 0, &cold);
    eventually("clients are told to upload", TIMEOUT, || async {
        (head(&client, &cold.blobs[1].0).await == 404).then_some(())
    })
    .await;
    wait_for_replicas(&client, &cold, 0).await;
    for (digest, bytes) in &warm.blobs {
        let key = blob_key("r1", digest);
        let restored = eventually("the object is restored", TIMEOUT, || objects.get(&key)).await;
        assert!(restored == *bytes);
    }

    for (digest, bytes) in &cold.blobs {
        objects.put(&blob_key("r1", digest), bytes.clone()).await;
    }
    wait_for_replicas(&client, &cold, cold.blobs.len()).await;
    client.pull(APP, "cold", &cold).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manifest_is_not_acknowledged_if_its_objects_are_missing() {
    let (objects, _flaky, cluster) = single_region().await;
    let (client, image) = (cluster.client(0), Image::small("hollow"));
    push(&client, "v1", &image).await;
    objects.delete(&blob_key("r1", &image.blobs[1].0)).await;
    evict(&cluster, 0, &image);
    let put = client.put_manifest(APP, "v2", image.manifest.clone());
    // The request waits for a replica, so it either fails or succeeds after the upload below.
    let upload = async {
        wait_for_replicas(&client, &image, image.blobs.len() - 1).await;
        assert_eq!(client.manifest(APP, "v2").await.unwrap().status(), 404);
        push(&client, "v1", &image).await;
    };
    let (response, ()) = tokio::join!(put, upload);
    let status = response.unwrap().status();
    assert!(status == 201 || status == 503, "{status}");
    client.pull(APP, "v1", &image).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cache_registers_blobs_from_the_listing_despite_unreadable_objects() {
    let (objects, flaky, mut cluster) = single_region().await;
    let (client, image) = (cluster.client(0), Image::small("archived"));
    push(&client, "v1", &image).await;
    for (digest, _) in &image.blobs {
        objects.delete(&blob_key("r1", digest)).await;
    }
    cluster.stop(0);
    std::fs::remove_dir_all(cluster.data_dir(0).join("blobs/sha256")).unwrap();
    cluster.run(0);
    wait_for_replicas(&client, &image, 0).await;

    cluster.stop(0);
    for (digest, bytes) in &image.blobs {
        objects.put(&blob_key("r1", digest), bytes.clone()).await;
    }
    let archived = image.blobs[1].0.hex().to_owned();
    flaky.inject(Fault::Forbidden, move |_, uri| {
        uri.path().contains(&archived)
    });
    cluster.run(0);
    wait_for_replicas(&client, &image, image.blobs.len()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_succeeds_after_cache_files_were_deleted() {
    let (_objects, _flaky, cluster) = single_region().await;
    let (client, image) = (cluster.client(0), Image::small("cleared"));
    push(&client, "v1", &image).await;
    for (digest, _) in &image.blobs {
        let path = blob_file(&cluster, 0, digest.hex());
        std::fs::remove_file(path.with_extension("crc")).unwrap();
        std::fs::remove_file(path).unwrap();
    }
    client.pull(APP, "v1", &image).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_evict_a_full_cache() {
    let objects = TestObjectStore::s3().await;
    let mut cluster = Cluster::start_each(&[objects.settings("r1")], &[]).await;
    cluster.stop(0);
    let host = Host::new(cluster.dir());
    let disk = host.disk(&cluster.data_dir(0).join("blobs"), 40);
    cluster.run(0);
    cluster.wait_healthy(TIMEOUT).await;
    let client = cluster.client(0);
    let images: Vec<Image> = (0..5)
        .map(|n| Image::new(&format!("large {n}"), vec![random_bytes(n, 10 << 20)]))
        .collect();
    for (n, image) in images.iter().enumerate() {
        push(&client, &format!("v{n}"), image).await;
    }
    client.pull(APP, "v0", &images[0]).await.unwrap();
    cluster.stop(0);
    drop(disk);
}

#[tokio::test(flavor = "multi_thread")]
async fn signatures_are_verified_or_unavailable_while_the_store_is_down() {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::transparent(&objects).await;
    let regions = [Vec::new(), objects.settings_through("r2", flaky.address)];
    let env = [
        ("ROADSTEAD_TEST__GC_GRACE", "5"),
        ("ROADSTEAD_TEST__RECEIPT_TTL", "5"),
        ("ROADSTEAD_TEST__GC_EVERY", "3600000"),
        ("ROADSTEAD_TEST__TICK", "100"),
    ];
    let cluster = Cluster::start_each(&regions, &env).await;
    cluster.wait_healthy(TIMEOUT).await;
    let (on_disk, client, signer) = (cluster.client(0), cluster.client(1), Signer::new());
    let settings =
        json!({"signed-by": signer.key, "unsigned": "refuse", "ack": "1", "copies": "1"});
    put_policy(&client, "team", settings).await;
    let [shared, alone, unsigned] = ["shared", "alone", "unsigned"].map(Image::small);
    for (tag, image) in [
        ("shared", &shared),
        ("alone", &alone),
        ("unsigned", &unsigned),
    ] {
        push(&client, tag, image).await;
    }
    let signatures = [
        signer.sign_by_tag(&client, &shared).await,
        signer.sign_by_tag(&client, &alone).await,
    ];
    push(&on_disk, "shared", &shared).await;
    push(&on_disk, &signatures[0].digest.to_string(), &signatures[0]).await;
    let garbage = random_bytes(1, 100);
    let garbage_key = blob_key("r2", &sha256(&garbage));
    let uploaded = client.push_blob(APP, &sha256(&garbage), garbage).await;
    assert_eq!(uploaded.unwrap(), 201);
    for image in [&shared, &alone].into_iter().chain(&signatures) {
        evict(&cluster, 1, image);
    }

    flaky.inject(Fault::Hang, |_, uri| uri.path().contains("sha256"));
    let status = async |tag: &str| client.manifest(APP, tag).await.unwrap().status();
    // Concurrently, because each blob waits for the store's timeout.
    let blobs = join_all(shared.blobs.iter().map(|(digest, bytes)| {
        let client = &client;
        async move {
            let response = client.blob(APP, digest).await.unwrap();
            assert!(response.bytes().await.unwrap() == *bytes);
        }
    }));
    let pull = async {
        assert_eq!(status("shared").await, 200);
        blobs.await;
    };
    let ((), refused) = tokio::join!(pull, status("alone"));
    assert_eq!(refused, 503);

    flaky.heal();
    eventually("the signature is verified", TIMEOUT, || async {
        let status = status("alone").await;
        assert!(status == 200 || status == 503, "{status}");
        (status == 200).then_some(())
    })
    .await;
    assert_eq!(status("unsigned").await, 403);

    eventually("garbage is collected", TIMEOUT, || async {
        let has_run = roadstead(&cluster, &["gc", "run"]).status.success();
        (has_run && objects.get(&garbage_key).await.is_none()).then_some(())
    })
    .await;
    for (digest, bytes) in signatures.iter().flat_map(|signature| &signature.blobs) {
        assert!(objects.get(&blob_key("r2", digest)).await.as_ref() == Some(bytes));
    }
    client.pull(APP, "alone", &alone).await.unwrap();
}
