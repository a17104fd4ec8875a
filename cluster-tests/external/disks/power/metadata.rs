//! Cuts the power of a single region during manifest writes, snapshots and log purges, so that no
//! peer can repair its metadata. Also cuts the power of a new region that is receiving a snapshot.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use reqwest::Method;
use tokio::task::JoinSet;

use super::TIMEOUT;
use crate::harness::client::{Client, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::disks::{FileSystem, Host};
use crate::harness::wait::eventually;
use crate::harness::{catch_up, rounds, seed};

const REPOSITORY: &str = "power/metadata";
const WRITERS: usize = 8;
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// The digests that a tag may have after a crash: the acknowledged one, or that of a pending write.
#[derive(Clone, Default)]
struct Tag {
    acknowledged: Option<String>,
    in_flight: Option<String>,
}

type Tags = Arc<Mutex<BTreeMap<String, Tag>>>;

async fn put(client: &Client, tag: &str, manifest: String) -> bool {
    let path = format!("/v2/{REPOSITORY}/manifests/{tag}");
    let request = client.request(Method::PUT, &path);
    let request = request.header("content-type", INDEX).body(manifest);
    request
        .send()
        .await
        .is_ok_and(|response| response.status() == 201)
}

/// Creates tags and moves one tag until the region goes down. Every third manifest is large.
async fn write_until_down(client: Client, name: String, tags: Tags) {
    for n in 0.. {
        let length = if n % 3 == 0 { 20_000 } else { 2_000 };
        let padding = format!("{name}-{n}-{}", "x".repeat(length));
        let manifest = serde_json::json!({
            "schemaVersion": 2, "mediaType": INDEX, "manifests": [], "annotations": {"what": padding},
        });
        let manifest = manifest.to_string();
        let digest = sha256(manifest.as_bytes()).to_string();
        let tag = match n % 2 {
            0 => format!("{name}-{n}"),
            _ => format!("{name}-moves"),
        };
        let current = |tag: &str| tags.lock().unwrap().get(tag).cloned().unwrap_or_default();
        let before = Tag {
            in_flight: Some(digest.clone()),
            ..current(&tag)
        };
        tags.lock().unwrap().insert(tag.clone(), before);
        if !put(&client, &tag, manifest).await {
            return;
        }
        let now = Tag {
            acknowledged: Some(digest),
            in_flight: None,
        };
        tags.lock().unwrap().insert(tag, now);
    }
}

async fn assert_tag(client: &Client, name: &str, tag: &Tag) {
    let path = format!("/v2/{REPOSITORY}/manifests/{name}");
    let response = client.get(&path).await.unwrap();
    let found = match response.status().as_u16() {
        200 => Some(sha256(&response.bytes().await.unwrap()).to_string()),
        404 => None,
        other => panic!("{name}: {other}"),
    };
    let is_right = found == tag.acknowledged || (found.is_some() && found == tag.in_flight);
    assert!(
        is_right,
        "{name} is {found:?}, and was {:?}",
        tag.acknowledged
    );
}

/// Checks every tag whose name starts with `prefix`.
async fn assert_tags(cluster: &Cluster, tags: &Tags, prefix: &str) {
    let (client, tags) = (cluster.client(0), tags.lock().unwrap().clone());
    for (name, tag) in tags.iter().filter(|(name, _)| name.starts_with(prefix)) {
        assert_tag(&client, name, tag).await;
    }
}

/// Starts the writers and waits for the given number of new tags. The writers keep running.
async fn start_writers(cluster: &Cluster, cut: usize, tags: &Tags, new_tags: usize) -> JoinSet<()> {
    let wanted = tags.lock().unwrap().len() + new_tags;
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let name = format!("c{cut}-{writer}");
        writers.spawn(write_until_down(cluster.client(0), name, tags.clone()));
    }
    eventually("manifests are acknowledged", TIMEOUT, || async {
        (tags.lock().unwrap().len() >= wanted).then_some(())
    })
    .await;
    writers
}

async fn check_power_cuts(file_system: FileSystem, cuts: usize) {
    let mut rng = StdRng::seed_from_u64(seed("metadata"));
    // A low threshold causes frequent snapshots and log purges.
    let mut cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__SNAPSHOT_ENTRIES", "300")]).await;
    let host = Host::new(cluster.dir());
    cluster.stop(0);
    let disk = host.disk_of(file_system, &cluster.data_dir(0), 4096);
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    let tags = Tags::default();
    for cut in 0..cuts {
        let mut writers = start_writers(&cluster, cut, &tags, rng.random_range(30..400)).await;
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..30))).await;
        cluster.pause(0);
        disk.lose_power();
        cluster.kill(0);
        while writers.join_next().await.is_some() {}
        disk.power_on();
        cluster.run(0);
        cluster.wait_ready(TIMEOUT).await;
        assert_tags(&cluster, &tags, &format!("c{cut}-")).await;
    }
    assert_tags(&cluster, &tags, "").await;
    let count = tags.lock().unwrap().len();
    println!("power: {cuts} cuts on {file_system:?}; {count} tags, 0 lost, 0 refused starts");
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_survive_power_loss_on_ext4() {
    check_power_cuts(FileSystem::Ext4, rounds(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_survive_power_loss_on_xfs() {
    check_power_cuts(FileSystem::Xfs, rounds(6).div_ceil(3)).await;
}

/// The power may fail while the region downloads or installs the snapshot, or replays the log.
#[tokio::test(flavor = "multi_thread")]
async fn joining_region_survives_power_loss() {
    let mut rng = StdRng::seed_from_u64(seed("snapshot"));
    let (mut cluster, new) = catch_up::start_with_large_snapshot().await;
    let host = Host::new(cluster.dir());
    std::fs::create_dir_all(cluster.data_dir(new)).unwrap();
    let disk = host.disk(&cluster.data_dir(new), 4096);
    cluster.links.limit(8 * catch_up::SLOW_LINK_RATE);
    // With more cuts, the snapshot would be complete before the last one.
    let (cuts, mut parts) = (rounds(9).div_ceil(3).min(20), 0);
    for _ in 0..cuts {
        cluster.run(new);
        tokio::time::sleep(Duration::from_millis(rng.random_range(500..2500))).await;
        cluster.pause(new);
        disk.lose_power();
        cluster.kill(new);
        parts += catch_up::snapshot_file_sizes(&cluster, new, "part").len();
        disk.power_on();
    }
    cluster.links.limit(0);
    cluster.run(new);
    cluster.wait_ready(TIMEOUT).await;
    catch_up::assert_serves_first_image(&cluster, new).await;
    println!("power: {cuts} cuts while a region joins, {parts} of them with a part of a snapshot");
}
