//! A blob volume that returns errors, behind the manual's HAProxy configuration.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use crate::harness::admin::put_policy;
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::directory_faults::{DirectoryError, shut_down};
use crate::harness::disks::Disk;
use crate::harness::flaky::Flaky;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::wait::eventually;
use crate::proxies::balancers::{Balancer, TRUSTED};

const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_DETECTION_TIME: Duration = Duration::from_secs(20);
const MAX_PUSH_OUTAGE: Duration = Duration::from_secs(30);

fn image(seed: u64) -> Image {
    Image::new(&seed.to_string(), vec![random_bytes(seed, 1 << 20)])
}

/// Starts three regions behind HAProxy, which prefers r1. The blobs of r1 have their own volume.
async fn start() -> (Cluster, Balancer, Client) {
    let mut cluster = Cluster::allocate(&["voter"; 3], &TRUSTED)
        .await
        .without_accounts();
    cluster.enforce_permissions();
    let data_dir = cluster.data_dir(0);
    std::fs::create_dir(&data_dir).unwrap();
    Disk::empty(
        data_dir.with_extension("img"),
        &data_dir.join("blobs"),
        1024,
    );
    cluster.run_all().await;
    let balancer = Balancer::haproxy(&cluster).await;
    let client = Client::new(&balancer.address.to_string());
    let pushed = cluster.client(0).push("app", "old", &image(0)).await;
    assert_eq!(pushed.unwrap(), 201);
    cluster.wait_healthy(TIMEOUT).await;
    (cluster, balancer, client)
}

async fn health(cluster: &Cluster, purpose: &str) -> u16 {
    let path = format!("/healthz?for={purpose}");
    cluster
        .client(0)
        .get(&path)
        .await
        .unwrap()
        .status()
        .as_u16()
}

async fn volume_condition(cluster: &Cluster) -> (Value, String) {
    eventually("r2 reports the volume of r1", TIMEOUT, || async {
        let status = cluster.status(1).await?;
        let mut conditions = status["conditions"].as_array()?.iter();
        let message = conditions.find(|it| it["code"] == "volume_stalled")?["message"].to_string();
        Some((status, message))
    })
    .await
}

/// Pulls and pushes through the load balancer until a push succeeds. Every pull must succeed, also of an
/// image that r1 has never stored.
async fn pull_until_pushes_resume(cluster: &Cluster, client: &Client, seed: u64) {
    let failed_at = Instant::now();
    let pushed = cluster.client(1).push("app", "new", &image(seed)).await;
    assert_eq!(pushed.unwrap(), 201);
    let new = image(seed).digest.to_string();
    loop {
        client.pull("app", "old", &image(0)).await.unwrap();
        client.pull("app", &new, &image(seed)).await.unwrap();
        let pushed = client.push("app", "next", &image(seed + 1)).await;
        if pushed.is_ok_and(|status| status == 201) {
            break;
        }
        assert!(failed_at.elapsed() < MAX_PUSH_OUTAGE, "pushes still fail");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    println!("pushes resumed after {:.1?}", failed_at.elapsed());
    client.pull("app", "next", &image(seed + 1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_starts_on_a_read_only_blob_volume_never_offers_pushes() {
    for dir in ["blobs", "blobs/staging", "blobs/sha256"] {
        start_with_read_only(dir).await;
    }
}

async fn start_with_read_only(dir: &str) {
    let (mut cluster, _balancer, _) = start().await;
    cluster.stop(0);
    let _fault = DirectoryError::ReadOnly.inject(&cluster.data_dir(0).join(dir), cluster.dir());
    cluster.run(0);
    eventually("r1 is up to date and unhealthy", TIMEOUT, || async {
        let fresh = cluster.client(0).get("/healthz?for=fresh").await.ok()?;
        assert_eq!(health(&cluster, "pushes").await, 503, "{dir}");
        let status = cluster.status(0).await?;
        let mut conditions = status["conditions"].as_array()?.iter();
        let is_reported = conditions.any(|it| it["code"] == "volume_stalled");
        (fresh.status().is_success() && is_reported).then_some(())
    })
    .await;
    let (_, message) = volume_condition(&cluster).await;
    assert!(message.contains("Read-only file system"), "{message}");
    let client = cluster.client(0);
    client.pull("app", "old", &image(0)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_blob_volume_fails_no_pull_and_moves_pushes_until_it_recovers() {
    let (cluster, _balancer, client) = start().await;
    let blobs = cluster.data_dir(0).join("blobs");
    for (error, seed) in DirectoryError::ALL.into_iter().zip([10, 20, 30]) {
        eventually("pushes go to r1", TIMEOUT, || async {
            let request = client.request(reqwest::Method::POST, "/v2/probe/blobs/uploads/");
            let response = request.send().await.ok()?;
            (response.status() == 202 && response.headers()["roadstead-region"] == "r1")
                .then_some(())
        })
        .await;
        let failing = error.inject(&blobs, cluster.dir());
        pull_until_pushes_resume(&cluster, &client, seed).await;
        let (status, message) = volume_condition(&cluster).await;
        assert!(message.contains(error.text()), "{message}");
        assert!(message.contains(blobs.to_str().unwrap()), "{message}");
        assert_eq!(status["serving"]["r1"]["pushes"], "no", "{status}");
        assert_eq!(status["serving"]["r1"]["pulls"], "yes", "{status}");
        assert_eq!(status["failure_tolerance"], 0, "{status}");
        assert_eq!(health(&cluster, "pushes").await, 503);
        assert_eq!(health(&cluster, "pulls").await, 200);
        let ready = reqwest::get(format!("http://{}/readyz", cluster.ops(0))).await;
        assert_eq!(ready.unwrap().status(), 200);

        failing.repair();
        cluster.wait_healthy(TIMEOUT).await;
        assert_eq!(blobs.join("quarantine").read_dir().unwrap().count(), 0);
        let log = std::fs::read_to_string(cluster.log_file(0)).unwrap();
        assert!(!log.contains("replicas are missing"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn volume_that_refuses_renames_moves_pushes_until_it_is_repaired() {
    let (cluster, _balancer, client) = start().await;
    let blobs = cluster.data_dir(0).join("blobs");
    let run = |line: &str| {
        let mut shell = Command::new("sh");
        let status = shell.args(["-c", line]).current_dir(&blobs).status();
        assert!(status.unwrap().success(), "{line}");
    };
    let cases = [
        ("mount -t tmpfs x staging", "umount --lazy staging", 10),
        ("chattr +a staging sha256", "chattr -a staging sha256", 20),
    ];
    for (fault, repair, seed) in cases {
        run(fault);
        eventually("r1 refuses pushes", MAX_DETECTION_TIME, || async {
            (health(&cluster, "pushes").await == 503).then_some(())
        })
        .await;
        volume_condition(&cluster).await;
        pull_until_pushes_resume(&cluster, &client, seed).await;
        assert!(blobs.join("staging").read_dir().unwrap().count() <= 1);

        run(repair);
        eventually("r1 offers pushes", TIMEOUT, || async {
            (health(&cluster, "pushes").await == 200).then_some(())
        })
        .await;
        cluster.wait_healthy(TIMEOUT).await;
        let pushed = cluster
            .client(0)
            .push("app", "last", &image(seed + 2))
            .await;
        assert_eq!(pushed.unwrap(), 201);
    }
}

/// Unlike a directory that fails, a failed disk also fails the files that are open or cached.
#[tokio::test(flavor = "multi_thread")]
async fn failed_disk_fails_no_pull_and_moves_pushes() {
    let (cluster, _balancer, client) = start().await;
    shut_down(&cluster.data_dir(0).join("blobs"));
    pull_until_pushes_resume(&cluster, &client, 10).await;
    let (status, message) = volume_condition(&cluster).await;
    assert!(message.contains(DirectoryError::Io.text()), "{message}");
    assert!(!status.to_string().contains("blobs_lost"), "{status}");
    cluster.assert_alive(0);
}

#[tokio::test(flavor = "multi_thread")]
async fn region_with_a_failing_cache_serves_the_only_replica_from_its_bucket() {
    let store = TestObjectStore::s3().await;
    let bucket = Flaky::transparent(&store).await;
    let mut cluster = Cluster::allocate(&["voter"; 2], &[]).await;
    cluster.enforce_permissions();
    cluster.set_region_env(0, store.settings_through("r1", bucket.address));
    cluster.run_all().await;
    let only_r1 = serde_json::json!({"regions": "r1", "ack": "1"});
    put_policy(&cluster.client(0), "app", only_r1).await;
    let pushed = cluster.client(0).push("app", "v1", &image(1)).await;
    assert_eq!(pushed.unwrap(), 201);
    for error in DirectoryError::ALL {
        let failing = error.inject(&cluster.data_dir(0).join("blobs"), cluster.dir());
        for is_detected in [false, true] {
            if is_detected {
                volume_condition(&cluster).await;
            }
            for region in 0..2 {
                let pulled = cluster.client(region).pull("app", "v1", &image(1)).await;
                pulled.unwrap_or_else(|it| panic!("{error:?}, r{}: {it}", region + 1));
            }
        }
        failing.repair();
        cluster.wait_healthy(TIMEOUT).await;
    }
}
