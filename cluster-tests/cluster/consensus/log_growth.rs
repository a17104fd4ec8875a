//! The metadata volume and the restart time stay bounded while a region is down (A14).

use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::json;

use crate::harness::admin::put_policy;
use crate::harness::client::{Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::damage::files_under;
use crate::harness::report_duration;
use crate::harness::wait::eventually;

const REPOSITORY: &str = "growing/app";
const TIMEOUT: Duration = Duration::from_secs(120);
const MANIFEST_BYTES: usize = 3 << 20;
const LOG_BYTES: usize = 3 << 30;
/// The fixed part of the metadata volume in docs/install/requirements-and-sizing.md.
const ALLOWANCE_BYTES: u64 = 6 << 30;

fn metadata_bytes(cluster: &Cluster, i: usize) -> u64 {
    let files = files_under(&cluster.data_dir(i).join("meta"));
    let files = files.iter().filter_map(|file| file.metadata().ok());
    files.map(|file| file.blocks() * 512).sum()
}

/// Starts the killed node `i`, and returns the time until it serves `image`.
async fn time_restart(cluster: &mut Cluster, i: usize, image: &Image) -> Duration {
    let started = Instant::now();
    cluster.run(i);
    let (client, digest) = (cluster.client(i), image.digest.to_string());
    let is_served = || async { client.pull(REPOSITORY, &digest, image).await.ok() };
    eventually("the node serves a pull", TIMEOUT, is_served).await;
    started.elapsed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes 3 GiB of log: just long damage"]
async fn long_outage_of_a_region_does_not_fill_the_metadata_volume() {
    let mut cluster = Cluster::start_direct(3, &[]).await;
    let leader = cluster.leader().await;
    let (follower, down) = ((leader + 1) % 3, (leader + 2) % 3);
    let (client, base) = (cluster.client(leader), Image::small("base"));
    put_policy(&client, "*", json!({"bin": "none"})).await;
    assert_eq!(client.push(REPOSITORY, "base", &base).await.unwrap(), 201);
    cluster.wait_healthy(TIMEOUT).await;
    cluster.kill(down);

    let (padding, mut peaks) = ("x".repeat(MANIFEST_BYTES), [0, 0]);
    for n in 0..LOG_BYTES / MANIFEST_BYTES {
        let manifest = base.annotated(&n.to_string(), &padding);
        let digest = sha256(&manifest).to_string();
        let put = client.put_manifest(REPOSITORY, &digest, manifest.into());
        assert_eq!(put.await.unwrap().status(), 201);
        let path = format!("/v2/{REPOSITORY}/manifests/{digest}");
        let delete = client.request(Method::DELETE, &path).send();
        assert_eq!(delete.await.unwrap().status(), 202);
        for (peak, i) in peaks.iter_mut().zip([leader, follower]) {
            *peak = metadata_bytes(&cluster, i).max(*peak);
        }
    }
    let [leader_mib, follower_mib] = peaks.map(|peak| peak >> 20);
    println!("largest metadata directory: leader {leader_mib} MiB, follower {follower_mib} MiB");
    assert!(peaks.iter().all(|peak| *peak < ALLOWANCE_BYTES));
    let logs = cluster.status(leader).await.unwrap()["metadata_logs"].take();
    for log in logs.as_array().unwrap() {
        assert!(
            log["bytes_since_snapshot"].as_u64().unwrap() < 256 << 20,
            "{log}"
        );
    }

    cluster.kill(leader);
    cluster.kill(follower);
    let of_follower = time_restart(&mut cluster, follower, &base).await;
    cluster.kill(follower);
    let of_leader = time_restart(&mut cluster, leader, &base).await;
    println!("first pull after kill -9, follower: {of_follower:.2?}");
    let limit = of_follower * 2 + Duration::from_secs(1);
    report_duration("first pull after kill -9, leader", of_leader, limit);
    cluster.run(follower);
    cluster.run(down);
    cluster.wait_ready(TIMEOUT).await;
}
