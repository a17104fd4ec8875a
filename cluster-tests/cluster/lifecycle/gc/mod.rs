//! Garbage collection deletes unreferenced blobs in every region and never a needed one (P6, G4).
//! Covers shared layers, concurrent pushes, node failures, partitions and pausing.

mod space;

use std::time::Duration;

use reqwest::{Method, StatusCode};
use roadstead::model::oci::Digest;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{json, output_text, roadstead};
use crate::harness::gc_race::{self, blobs};
use crate::harness::replicas::blob_file;
use crate::harness::wait::eventually;
use crate::lifecycle::policies::set;

const REPOSITORY: &str = "shared/app";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const TIMEOUT: Duration = Duration::from_secs(60);
/// Shortens the grace period to two seconds and the receipt lifetime to three.
const FAST_GC_ENV: [(&str, &str); 3] = [
    ("ROADSTEAD_TEST__GC_GRACE", "2"),
    ("ROADSTEAD_TEST__RECEIPT_TTL", "3"),
    ("ROADSTEAD_TEST__TICK", "100"),
];
const MANUAL_GC_ONLY: (&str, &str) = ("ROADSTEAD_TEST__GC_EVERY", "3600000");

/// Starts a cluster with the recycle bin disabled.
async fn start(regions: usize, env: &[(&str, &str)]) -> Cluster {
    let cluster = Cluster::start_with(regions, env).await;
    set(&cluster, 0, &["set", "*", "bin=none"]);
    cluster
}

fn plan(cluster: &Cluster, args: &[&str]) -> Value {
    let output = roadstead(cluster, &[&["gc", "plan", "-o", "json"], args].concat());
    json(&output)
}

async fn delete(client: &Client, image: &Image) -> StatusCode {
    let path = format!("/v2/{REPOSITORY}/manifests/{}", image.digest);
    let request = client.request(Method::DELETE, &path);
    request.send().await.unwrap().status()
}

async fn assert_pulls_everywhere(cluster: &Cluster, tag: &str, image: &Image) {
    for i in 0..cluster.len() {
        let pulled = cluster.client(i).pull(REPOSITORY, tag, image).await;
        pulled.unwrap_or_else(|error| panic!("{tag} from {}: {error}", cluster.name(i)));
    }
}

/// Waits until the blob files are deleted in all given regions.
async fn wait_collected(cluster: &Cluster, regions: &[usize], digests: &[&Digest]) {
    let files = || {
        let all = regions
            .iter()
            .flat_map(|i| digests.iter().map(move |d| (*i, d)));
        all.filter(|(i, digest)| blob_file(cluster, *i, digest.hex()).exists())
            .count()
    };
    eventually("the garbage is gone", TIMEOUT, || async {
        (files() == 0).then_some(())
    })
    .await;
}

/// Pushes two images that share a layer, and waits until they are fully replicated.
async fn push_images_sharing_layer(cluster: &Cluster) -> [Image; 2] {
    let layers = |seed: u64| vec![random_bytes(1, 50_000), random_bytes(seed, 50_000)];
    let images = [("one", 2), ("two", 3)].map(|(salt, seed)| Image::new(salt, layers(seed)));
    for (image, tag) in images.iter().zip(["one", "two"]) {
        let pushed = cluster.client(0).push(REPOSITORY, tag, image).await;
        assert_eq!(pushed.unwrap(), 201);
    }
    cluster.wait_healthy(TIMEOUT).await;
    images
}

/// Returns the digests of the config and the unshared layer.
fn unshared_blobs(image: &Image) -> [&Digest; 2] {
    [&image.blobs[0].0, &image.blobs[2].0]
}

fn shared_layer(image: &Image) -> &Digest {
    &image.blobs[1].0
}

#[tokio::test(flavor = "multi_thread")]
async fn collects_deleted_image_but_keeps_shared_layer() {
    let env = [&FAST_GC_ENV[..], &[MANUAL_GC_ONLY]].concat();
    let cluster = start(3, &env).await;
    let [one, two] = push_images_sharing_layer(&cluster).await;
    assert_eq!(delete(&cluster.client(1), &one).await, 202);
    eventually(
        "every region plans to delete both blobs",
        TIMEOUT,
        || async {
            let plan = plan(&cluster, &["--list"]);
            let regions = plan["regions"].as_array()?;
            let is_collectable = |region: &Value| {
                region["goes"]["blobs"] == 2
                    && region["obstacle"].is_null()
                    && region["error"].is_null()
            };
            regions.iter().all(is_collectable).then_some(())
        },
    )
    .await;
    for i in 0..3 {
        for digest in unshared_blobs(&one) {
            let file = blob_file(&cluster, i, digest.hex());
            assert!(file.exists(), "a plan changes nothing");
        }
    }
    let output = roadstead(&cluster, &["gc", "run"]);
    assert!(output.status.success(), "{}", output_text(&output));
    wait_collected(&cluster, &[0, 1, 2], &unshared_blobs(&one)).await;
    for i in 0..3 {
        assert!(blob_file(&cluster, i, shared_layer(&one).hex()).exists());
        let blobs = cluster
            .metric(i, "roadstead_garbage_collected_blobs_total")
            .await;
        assert_eq!(blobs, 2.0);
        let audit = std::fs::read_to_string(cluster.data_dir(i).join("audit/audit.log")).unwrap();
        let lines: Vec<Value> = audit
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .filter(|line: &Value| line["action"] == "collect-garbage")
            .collect();
        let mut audited: Vec<&str> = lines
            .iter()
            .map(|line| line["target"].as_str().unwrap())
            .collect();
        audited.sort_unstable();
        let mut expected = unshared_blobs(&one).map(|digest| digest.to_string());
        expected.sort_unstable();
        assert_eq!(audited, expected, "one audit entry per deleted blob");
        for line in &lines {
            assert!(line["index"].as_u64().unwrap() > 0, "{line}");
            let detail = line["detail"].as_str().unwrap();
            assert!(detail.contains("bytes"), "{line}");
        }
    }
    assert_pulls_everywhere(&cluster, "two", &two).await;
    let pulled = cluster
        .client(2)
        .blob(REPOSITORY, unshared_blobs(&one)[1])
        .await;
    assert_eq!(pulled.unwrap().status(), 404);
    let pushed = cluster.client(2).push(REPOSITORY, "one", &one).await;
    assert_eq!(pushed.unwrap(), 201);
    assert_pulls_everywhere(&cluster, "one", &one).await;
    assert_pulls_everywhere(&cluster, "two", &two).await;
}

/// Clients may omit a foreign layer from a push. If they upload it, it must be retained.
#[tokio::test(flavor = "multi_thread")]
async fn keeps_uploaded_foreign_layer() {
    let cluster = start(1, &FAST_GC_ENV).await;
    let client = cluster.client(0);
    let mut image = Image::new("foreign", vec![random_bytes(4, 10_000)]);
    let mut manifest: Value = serde_json::from_slice(&image.manifest).unwrap();
    manifest["layers"][0]["urls"] = serde_json::json!(["https://elsewhere.example/layer"]);
    image.manifest = manifest.to_string().into();
    image.digest = sha256(&image.manifest);
    assert_eq!(client.push(REPOSITORY, "v1", &image).await.unwrap(), 201);
    // Collection of this newer image proves that the foreign layer's grace period has passed.
    let deleted = Image::new("deleted", vec![random_bytes(5, 10_000)]);
    assert_eq!(client.push(REPOSITORY, "v2", &deleted).await.unwrap(), 201);
    assert_eq!(delete(&client, &deleted).await, 202);
    let blobs: Vec<&Digest> = deleted.blobs.iter().map(|(digest, _)| digest).collect();
    wait_collected(&cluster, &[0], &blobs).await;
    client.pull(REPOSITORY, "v1", &image).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn untagged_policy_spares_index_children() {
    // Shorten a policy day to two seconds.
    let env = [&FAST_GC_ENV[..], &[("ROADSTEAD_TEST__DAY", "2000")]].concat();
    let cluster = start(3, &env).await;
    let [one, two] = push_images_sharing_layer(&cluster).await;
    let client = cluster.client(0);
    let index = serde_json::json!({
        "schemaVersion": 2, "mediaType": INDEX,
        "manifests": [{
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "digest": two.digest.to_string(), "size": two.manifest.len(),
        }],
    });
    let put = client.request(Method::PUT, &format!("/v2/{REPOSITORY}/manifests/all"));
    let put = put.header("content-type", INDEX).body(index.to_string());
    assert_eq!(put.send().await.unwrap().status(), 201);
    let three = Image::small("three");
    for tag in ["one", "two"] {
        let pushed = client.push(REPOSITORY, tag, &three).await;
        assert_eq!(pushed.unwrap(), 201);
    }
    let untagged = || {
        json(&roadstead(
            &cluster,
            &["repo", "untagged", REPOSITORY, "-o", "json"],
        ))
    };
    let listed = untagged();
    assert_eq!(listed["manifests"].as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed["manifests"][0]["digest"], one.digest.to_string());
    assert!(listed["manifests"][0]["seconds_left"].is_null(), "{listed}");
    let set = roadstead(&cluster, &["policy", "set", "shared", "untagged=1d"]);
    assert!(set.status.success(), "{}", output_text(&set));
    wait_collected(&cluster, &[0, 1, 2], &unshared_blobs(&one)).await;
    assert_eq!(untagged()["manifests"], serde_json::json!([]));
    let by_digest = client.manifest(REPOSITORY, &one.digest.to_string()).await;
    assert_eq!(by_digest.unwrap().status(), 404);
    assert_pulls_everywhere(&cluster, &two.digest.to_string(), &two).await;
    assert_pulls_everywhere(&cluster, "one", &three).await;
    let audits = (0..3).map(|i| cluster.data_dir(i).join("audit/audit.log"));
    let audits: String = audits
        .map(|file| std::fs::read_to_string(file).unwrap())
        .collect();
    let mut lines = audits
        .lines()
        .filter(|line| line.contains("expire-untagged"));
    assert!(lines.next().unwrap().contains(&one.digest.to_string()));
    assert_eq!(lines.next(), None, "one manifest, one line");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn pause_stops_collection_in_all_regions() {
    let cluster = start(3, &FAST_GC_ENV).await;
    let [one, two] = push_images_sharing_layer(&cluster).await;
    let paused = roadstead(&cluster, &["gc", "pause"]);
    assert!(paused.status.success(), "{}", output_text(&paused));
    assert_eq!(delete(&cluster.client(0), &one).await, 202);
    eventually("only the pause blocks collection", TIMEOUT, || async {
        let plan = plan(&cluster, &[]);
        assert!(plan["paused"]["by"].is_string(), "{plan}");
        let regions = plan["regions"].as_array()?;
        let is_collectable = |region: &Value| {
            let obstacle = region["obstacle"].as_str().unwrap_or_default();
            region["goes"]["blobs"] == 2 && obstacle.contains("paused")
        };
        regions.iter().all(is_collectable).then_some(())
    })
    .await;
    let status = cluster.status(1).await.unwrap();
    assert!(
        status["warnings"]
            .to_string()
            .contains("paused in all regions by"),
        "{status}"
    );
    // The grace period has passed, so only the pause prevents this run from deleting.
    let output = roadstead(&cluster, &["gc", "run"]);
    assert_eq!(output.status.code(), Some(1), "{}", output_text(&output));
    assert!(
        output_text(&output).contains("garbage collection was paused"),
        "{}",
        output_text(&output)
    );
    for i in 0..3 {
        for digest in unshared_blobs(&one) {
            assert!(blob_file(&cluster, i, digest.hex()).exists());
        }
    }
    let resumed = roadstead(&cluster, &["gc", "resume"]);
    assert!(resumed.status.success(), "{}", output_text(&resumed));
    wait_collected(&cluster, &[0, 1, 2], &unshared_blobs(&one)).await;
    assert_pulls_everywhere(&cluster, "two", &two).await;
}

/// A node forgets when an old blob arrived, so the blobs of an old image are like this file.
#[tokio::test(flavor = "multi_thread")]
async fn grace_period_of_file_without_arrival_time_passes_during_pause() {
    let mut cluster = start(1, &FAST_GC_ENV).await;
    let paused = roadstead(&cluster, &["gc", "pause"]);
    assert!(paused.status.success(), "{}", output_text(&paused));
    cluster.kill(0);
    let bytes = random_bytes(6, 1000);
    let digest = sha256(&bytes);
    let file = blob_file(&cluster, 0, digest.hex());
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(&file, &bytes).unwrap();
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    eventually("the plan would delete the file", TIMEOUT, || async {
        (plan(&cluster, &[])["regions"][0]["goes"]["blobs"] == 1).then_some(())
    })
    .await;
    assert!(file.exists());
    let resumed = roadstead(&cluster, &["gc", "resume"]);
    assert!(resumed.status.success(), "{}", output_text(&resumed));
    wait_collected(&cluster, &[0], &[&digest]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rejoining_region_neither_loses_nor_resurrects_blobs() {
    let mut cluster = start(3, &FAST_GC_ENV).await;
    let [one, two] = push_images_sharing_layer(&cluster).await;
    cluster.kill(2);
    assert_eq!(delete(&cluster.client(0), &one).await, 202);
    wait_collected(&cluster, &[0, 1], &unshared_blobs(&one)).await;
    // The stopped region still has these files, but issues no receipt for the new push.
    let again = cluster.client(0).push(REPOSITORY, "again", &one).await;
    assert_eq!(again.unwrap(), 201);
    let three = Image::new("three", vec![random_bytes(9, 50_000)]);
    let pushed = cluster.client(1).push(REPOSITORY, "three", &three).await;
    assert_eq!(pushed.unwrap(), 201);
    assert_eq!(delete(&cluster.client(1), &two).await, 202);
    wait_collected(&cluster, &[0, 1], &unshared_blobs(&two)).await;
    for digest in unshared_blobs(&one).into_iter().chain(unshared_blobs(&two)) {
        assert!(blob_file(&cluster, 2, digest.hex()).exists());
    }
    cluster.run(2);
    wait_collected(&cluster, &[2], &unshared_blobs(&two)).await;
    cluster.wait_healthy(TIMEOUT).await;
    for image in [&one, &three] {
        for i in 0..3 {
            for (digest, _) in &image.blobs {
                let file = blob_file(&cluster, i, digest.hex());
                assert!(file.exists(), "{digest} in {}", cluster.name(i));
            }
        }
    }
    assert_pulls_everywhere(&cluster, "again", &one).await;
    assert_pulls_everywhere(&cluster, "three", &three).await;
    for i in 0..3 {
        let client = cluster.client(i);
        let tags = client.json(&format!("/v2/{REPOSITORY}/tags/list")).await;
        assert_eq!(tags.unwrap()["tags"], serde_json::json!(["again", "three"]));
        let manifest = client.manifest(REPOSITORY, &two.digest.to_string()).await;
        assert_eq!(manifest.unwrap().status(), 404);
        let blob = client.blob(REPOSITORY, unshared_blobs(&two)[1]).await;
        assert_eq!(blob.unwrap().status(), 404, "in {}", cluster.name(i));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn blobs_uploaded_during_partition_remain_usable() {
    let cluster = start(3, &FAST_GC_ENV).await;
    let (image, client) = (Image::small("cut off"), cluster.client(2));
    // With `ack=1`, no other region receives the blobs or can issue a receipt.
    let set = roadstead(&cluster, &["policy", "set", "shared", "ack=1"]);
    assert!(set.status.success(), "{}", output_text(&set));
    cluster.partition(2);
    for (digest, bytes) in &image.blobs {
        let pushed = client.push_blob(REPOSITORY, digest, bytes.clone()).await;
        assert_eq!(pushed.unwrap(), 201);
    }
    // In the other regions, the grace period for uploads without a manifest passes.
    wait_links_expired(&cluster, &[0, 1], 0).await;
    cluster.heal();
    cluster.wait_ready(TIMEOUT).await;
    let put = client.put_manifest(REPOSITORY, "v1", image.manifest.clone());
    let put = put.await.unwrap();
    let status = put.status();
    assert_eq!(status, 201, "{}", put.text().await.unwrap());
    assert_pulls_everywhere(&cluster, "v1", &image).await;
}

/// Waits until the links created by earlier uploads expire, by letting a newer image be collected.
async fn wait_links_expired(cluster: &Cluster, regions: &[usize], n: usize) {
    let other = Image::small(&format!("other {n}"));
    let pushed = cluster.client(0).push(REPOSITORY, "other", &other).await;
    assert_eq!(pushed.unwrap(), 201);
    assert_eq!(delete(&cluster.client(0), &other).await, 202);
    let digests: Vec<&Digest> = other.blobs.iter().map(|(digest, _)| digest).collect();
    wait_collected(cluster, regions, &digests).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn layer_confirmed_by_head_survives_concurrent_delete() {
    let env = [&FAST_GC_ENV[..], &[("ROADSTEAD_TEST__REPAIR", "off")]].concat();
    let cluster = start(3, &env).await;
    let layer = random_bytes(1, 50_000);
    let image = |n: usize| Image::new(&format!("promised {n}"), vec![layer.clone()]);
    let pushed = cluster.client(0).push(REPOSITORY, "v0", &image(0)).await;
    assert_eq!(pushed.unwrap(), 201);
    let file = image(0).blobs[1].0.clone();
    // Start with the region that lacks the layer.
    let mut order = [0, 1, 2];
    order.sort_by_key(|i| blob_file(&cluster, *i, file.hex()).exists());
    assert!(!blob_file(&cluster, order[0], file.hex()).exists());
    for (n, i) in order.into_iter().enumerate() {
        let (before, next, client) = (image(n), image(n + 1), cluster.client(i));
        wait_links_expired(&cluster, &[0, 1, 2], n).await;
        let path = format!("/v2/{REPOSITORY}/blobs/{file}");
        let head = client.request(Method::HEAD, &path).send().await.unwrap();
        assert_eq!(head.status(), 200);
        assert_eq!(delete(&cluster.client((i + 1) % 3), &before).await, 202);
        let (config, bytes) = next.blobs[0].clone();
        let pushed = client.push_blob(REPOSITORY, &config, bytes).await;
        assert_eq!(pushed.unwrap(), 201);
        let tag = format!("v{}", n + 1);
        let put = client.put_manifest(REPOSITORY, &tag, next.manifest.clone());
        assert_eq!(put.await.unwrap().status(), 201, "{}", cluster.name(i));
        assert_pulls_everywhere(&cluster, &tag, &next).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_region_serves_get_but_holds_head() {
    let env = [
        ("ROADSTEAD_TEST__TICK", "100"),
        ("ROADSTEAD_TEST__GC_GRACE", "24"),
        ("ROADSTEAD_TEST__UNSEEN_LEAST", "2000"),
    ];
    let cluster = start(3, &env).await;
    let image = Image::small("read on");
    let pushed = cluster.client(0).push(REPOSITORY, "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    cluster.wait_healthy(TIMEOUT).await;
    let partitioned = (cluster.leader().await + 1) % 3;
    cluster.partition(partitioned);
    let client = cluster.client(partitioned);
    let path = format!("/v2/{REPOSITORY}/blobs/{}", image.blobs[0].0);
    let request = |method: Method| client.request(method, &path);
    // Log time stops, so the region eventually cannot guarantee that a blob will be retained.
    let held = || async {
        let head = request(Method::HEAD).timeout(Duration::from_secs(2)).send();
        head.await.is_err_and(|e| e.is_timeout()).then_some(())
    };
    eventually("HEAD is held", TIMEOUT, held).await;
    let tag = format!("\"{}\"", image.blobs[0].0);
    let unchanged = request(Method::GET)
        .header("if-none-match", tag)
        .send()
        .await;
    assert_eq!(unchanged.unwrap().status(), StatusCode::NOT_MODIFIED);
    let parts = request(Method::GET).header("range", "bytes=0-1,4-5").send();
    assert_eq!(parts.await.unwrap().status(), StatusCode::PARTIAL_CONTENT);
    assert_eq!(request(Method::GET).send().await.unwrap().status(), 200);
    let mut head = JoinSet::new();
    head.spawn(request(Method::HEAD).send());
    cluster.heal();
    let responses = head.join_all().await;
    assert!(
        responses
            .into_iter()
            .all(|head| head.unwrap().status() == 200)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn concurrent_pushes_survive_collection_and_faults() {
    gc_race::run(&mut start(3, &FAST_GC_ENV).await, false).await;
}
