//! Tests ownership of a bucket prefix with cloned nodes, restored backups, adoption and startup.
//! Only the node that owns a prefix may delete objects under it (A26, A27).

use std::process::{Command, Output};
use std::time::Duration;

use reqwest::Method;
use serde_json::Value;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, run_async};
use crate::harness::flaky::{Fault, Flaky};
use crate::harness::object_stores::{TestObjectStore, blob_key};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(120);
const REPOSITORY: &str = "fence/app";
const QUICK_GC: [(&str, &str); 3] = [
    ("ROADSTEAD_TEST__GC_GRACE", "2"),
    ("ROADSTEAD_TEST__RECEIPT_TTL", "3"),
    ("ROADSTEAD_TEST__TICK", "100"),
];

/// Runs a command against node `i` only.
async fn command(cluster: &Cluster, i: usize, args: &[&str]) -> Output {
    let server = format!("http://{}", cluster.registry(i));
    run_async(&[args, &["--server", &server]].concat()).await
}

async fn push(cluster: &Cluster, i: usize, tag: &str) -> Image {
    let image = Image::small(tag);
    eventually("the push succeeds", TIMEOUT, || async {
        let status = cluster.client(i).push(REPOSITORY, tag, &image).await;
        (status.ok()? == 201).then_some(())
    })
    .await;
    image
}

async fn wait_for_log(cluster: &Cluster, i: usize, text: &str) {
    eventually(&format!("node {i} logs {text:?}"), TIMEOUT, || async {
        let log = std::fs::read_to_string(cluster.log_file(i)).ok()?;
        log.contains(text).then_some(())
    })
    .await;
}

/// Waits until the marker has the format of cluster version 13.
async fn marker(objects: &TestObjectStore, prefix: &str) -> Value {
    eventually("the prefix is claimed", TIMEOUT, || async {
        serde_json::from_slice(&objects.get(&format!("{prefix}/node")).await?).ok()
    })
    .await
}

/// Uploads a blob that no manifest references, and waits until its object is deleted.
async fn assert_collects_garbage(cluster: &Cluster, i: usize, objects: &TestObjectStore) {
    let image = Image::small(&format!("garbage {}", cluster.pid(i)));
    let (digest, bytes) = &image.blobs[1];
    eventually("the upload succeeds", TIMEOUT, || async {
        let client = cluster.client(i);
        let status = client.push_blob(REPOSITORY, digest, bytes.clone()).await;
        (status.ok()? == 201).then_some(())
    })
    .await;
    let key = blob_key(cluster.name(i), digest);
    eventually("the garbage is deleted", TIMEOUT, || async {
        objects.get(&key).await.is_none().then_some(())
    })
    .await;
}

async fn assert_refused(cluster: &mut Cluster, i: usize, flags: &[&str], reason: &str) {
    cluster.run_with(i, flags);
    let status = cluster.wait_for_exit(i, TIMEOUT).await;
    let log = std::fs::read_to_string(cluster.log_file(i)).unwrap();
    assert!(status.code() == Some(2) && log.contains(reason), "{log}");
}

async fn add_node(
    cluster: &mut Cluster,
    region: &str,
    role: &'static str,
    settings: Vec<(String, String)>,
) -> usize {
    let i = cluster.add_stopped(region, role).await;
    cluster.set_region_env(i, settings);
    i
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_node_deletes_nothing_and_the_original_can_reclaim_its_prefix() {
    let objects = TestObjectStore::s3().await;
    let mut cluster = Cluster::start_each(&[objects.settings("r1")], &QUICK_GC).await;
    marker(&objects, "r1").await;
    cluster.stop(0);
    let copy = add_node(&mut cluster, "r1", "voter", objects.settings("r1")).await;
    let mut cp = Command::new("cp");
    cp.arg("-a").args([0, copy].map(|i| cluster.data_dir(i)));
    assert!(cp.status().unwrap().success());

    // The original usually stops again before its watch of the marker has ended.
    cluster.run(0);
    let newer = push(&cluster, 0, "newer").await;
    cluster.stop(0);
    let before = marker(&objects, "r1").await;
    cluster.run_with(copy, &["--adopt-blobs"]);
    eventually("the copy reports the conflict", TIMEOUT, || async {
        let output = output_text(&command(&cluster, copy, &["gc", "run"]).await);
        output.contains("deletion is suspended").then_some(())
    })
    .await;
    assert_eq!(marker(&objects, "r1").await, before);

    // An operator gives the prefix to the wrong cluster.
    let paused = command(&cluster, copy, &["gc", "pause"]).await;
    assert!(paused.status.success(), "{}", output_text(&paused));
    reclaim(&cluster, copy).await;
    cluster.run(0);
    wait_for_log(&cluster, 0, "region reclaim-blobs r1").await;
    push(&cluster, 0, "during-the-conflict").await;
    cluster.stop(copy);
    reclaim(&cluster, 0).await;
    assert_collects_garbage(&cluster, 0, &objects).await;
    for (digest, _) in &newer.blobs {
        assert!(objects.get(&blob_key("r1", digest)).await.is_some());
    }
}

async fn reclaim(cluster: &Cluster, i: usize) {
    eventually("the prefix is reclaimed", TIMEOUT, || async {
        let output = command(cluster, i, &["region", "reclaim-blobs", "r1"]).await;
        output.status.success().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_backup_adopts_the_prefix_only_after_its_owner_has_stopped() {
    let objects = TestObjectStore::s3().await;
    // A long watch sees a renewal even on an overloaded machine, and ends at the first one.
    let lease = [(
        "ROADSTEAD_TEST__BUCKET_LEASE".to_owned(),
        "30000".to_owned(),
    )];
    let mut cluster = Cluster::start_each(&[objects.settings("r1")], &[]).await;
    let image = push(&cluster, 0, "v1").await;
    let before = marker(&objects, "r1").await;
    let backup = cluster.dir().join("backup");
    let backup = backup.to_str().unwrap();
    let created = command(&cluster, 0, &["backup", "create", backup, "--no-blobs"]).await;
    assert!(created.status.success(), "{}", output_text(&created));
    let settings = [objects.settings("r1"), lease.into()].concat();
    let restored = add_node(&mut cluster, "r1", "voter", settings).await;
    let (dir, peer) = (cluster.data_dir(restored), cluster.advertised(restored));
    let restore = ["backup", "restore", backup, "--region", "r1"];
    let options = [
        "--data-dir",
        dir.to_str().unwrap(),
        "--peer-advertise",
        &peer,
    ];
    let output = run_async(&[&restore[..], &options].concat()).await;
    assert!(dir.join("meta").exists(), "{}", output_text(&output));

    let adopt = ["--adopt-blobs"];
    let advice = "give this cluster its own prefix";
    assert_refused(&mut cluster, restored, &[], advice).await;
    assert_refused(&mut cluster, restored, &adopt, "is still running").await;
    assert_eq!(marker(&objects, "r1").await["claim"], before["claim"]);

    cluster.stop(0);
    cluster.set_region_env(restored, objects.settings("r1"));
    cluster.run_with(restored, &adopt);
    eventually("the adopted image is served", TIMEOUT, || async {
        let client = cluster.client(restored);
        client.pull(REPOSITORY, "v1", &image).await.ok()?;
        (marker(&objects, "r1").await["lineage"] != before["lineage"]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_on_the_prefix_of_another_region_are_refused() {
    let objects = TestObjectStore::s3().await;
    let mut cluster = Cluster::start_each(&[objects.settings("r1")], &[]).await;
    let stopped = add_node(&mut cluster, "r2", "learner", objects.settings("r2")).await;
    cluster.run(stopped);
    let before = marker(&objects, "r2").await;
    cluster.stop(stopped);

    let adopt = ["--adopt-blobs"];
    let third = add_node(&mut cluster, "r3", "learner", objects.settings("r2")).await;
    let standby = add_node(&mut cluster, "r1", "standby", objects.settings("r2")).await;
    assert_refused(&mut cluster, third, &adopt, "belongs to region r2").await;
    assert_refused(
        &mut cluster,
        standby,
        &adopt,
        "must use its region's bucket",
    )
    .await;
    assert_eq!(marker(&objects, "r2").await["claim"], before["claim"]);

    // Both join once their prefixes are corrected, and the flag does nothing.
    let before = marker(&objects, "r1").await;
    for (i, prefix) in [(third, "r3"), (standby, "r1")] {
        cluster.set_region_env(i, objects.settings(prefix));
        cluster.run_with(i, &adopt);
        wait_for_log(&cluster, i, "running as a cluster member").await;
    }
    assert_eq!(marker(&objects, "r1").await["claim"], before["claim"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_while_the_store_is_down_or_denies_aborts() {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::transparent(&objects).await;
    let settings = objects.settings_through("r1", flaky.address);
    let mut cluster = Cluster::start_each(&[settings], &QUICK_GC).await;
    let image = push(&cluster, 0, "v1").await;
    // A node that crashes within 100 ms of joining has not recorded that it is a member, and checks
    // the bucket like a new node. A clean restart records it.
    cluster.stop(0);
    cluster.run(0);
    cluster.wait_healthy(TIMEOUT).await;
    cluster.kill(0);
    let upload = cluster.data_dir(0).join("blobs/unfinished/stale");
    std::fs::write(&upload, "r1/sha256/00/00\nstale-upload").unwrap();

    flaky.inject(Fault::Unavailable, |_, _| true);
    cluster.run(0);
    eventually("the cached image is served", TIMEOUT, || async {
        cluster.client(0).pull(REPOSITORY, "v1", &image).await.ok()
    })
    .await;

    flaky.heal();
    flaky.inject(Fault::Forbidden, |method, uri| {
        method == Method::DELETE && uri.query().is_some_and(|query| query.contains("uploadId"))
    });
    wait_for_log(&cluster, 0, "failed to abort unfinished").await;
    assert_collects_garbage(&cluster, 0, &objects).await;
    assert!(upload.exists(), "the abort is retried later");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes half a minute; `just long store-faults` runs it"]
async fn deletion_resumes_after_failover_and_failback() {
    let objects = TestObjectStore::s3().await;
    let failover = [
        ("ROADSTEAD_TEST__TAKE_OVER_AFTER", "2000"),
        ("ROADSTEAD_TEST__SETTLE_AFTER_TAKE_OVER", "1000"),
    ];
    let region_settings = [Vec::new(), objects.settings("r2"), Vec::new()];
    let mut cluster =
        Cluster::start_each(&region_settings, &[&QUICK_GC[..], &failover].concat()).await;
    let standby = add_node(&mut cluster, "r2", "standby", objects.settings("r2")).await;
    for (active, next) in [(1, standby), (standby, 1)] {
        cluster.run_with(next, &["--adopt-blobs"]);
        push(&cluster, next, &format!("v{next}")).await;
        let before = marker(&objects, "r2").await;
        cluster.kill(active);
        eventually("the standby claims the prefix", TIMEOUT, || async {
            (marker(&objects, "r2").await["claim"] != before["claim"]).then_some(())
        })
        .await;
        cluster.wait_healthy(TIMEOUT).await;
        assert_collects_garbage(&cluster, next, &objects).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_prefix_is_refused_with_a_new_cache_volume() {
    let objects = TestObjectStore::s3().await;
    let mut cluster = Cluster::start_each(&[objects.settings("r1")], &[]).await;
    marker(&objects, "r1").await;
    let image = push(&cluster, 0, "v1").await;
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data_dir(0).join("blobs")).unwrap();
    cluster.set_region_env(0, objects.settings("other"));
    assert_refused(&mut cluster, 0, &[], "are stored in s3://images/r1").await;
    assert!(objects.get("other/node").await.is_none());

    cluster.set_region_env(0, objects.settings("r1"));
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    let client = cluster.client(0);
    client.pull(REPOSITORY, "v1", &image).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_on_one_bucket_count_once_unless_it_is_geo_replicated() {
    let objects = TestObjectStore::s3().await;
    let stores = [objects.settings("r1"), objects.settings("r2"), Vec::new()];
    let mut cluster = Cluster::start_each(&stores, &[]).await;
    push(&cluster, 0, "with-r3").await;
    cluster.stop(2);
    eventually("the status explains the outage", TIMEOUT, || async {
        let reasons = cluster.status(0).await?["reasons"].to_string();
        reasons.contains("share a store count as one").then_some(())
    })
    .await;
    let (client, image) = (cluster.client(0), Image::small("held"));
    assert_eq!(client.push(REPOSITORY, "held", &image).await.unwrap(), 503);

    let accept = ["policy", "set", "lenient", "on-unmet=accept"];
    assert!(command(&cluster, 0, &accept).await.status.success());
    assert_eq!(client.push("lenient", "v1", &image).await.unwrap(), 201);

    cluster.stop(1);
    let mut declared = objects.settings("r2");
    declared.push(("ROADSTEAD_BLOBS__GEO_REPLICATED".into(), "true".into()));
    cluster.set_region_env(1, declared);
    cluster.run(1);
    push(&cluster, 0, "declared").await;
}
