//! A seeded run of object store faults, node kills and failovers under pushes, pulls, deletes and
//! garbage collection.
//!
//! Region r1 has a disk, r2 a bucket and a standby, and r3 a bucket. No acknowledged image may be
//! lost, and the cluster must return to healthy without an operator's help. `ROADSTEAD_ROUNDS` sets
//! the number of store faults.

mod nodes;
mod schedule;
mod workload;

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;
use schedule::Schedule;
use workload::Workload;

use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::flaky::Flaky;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::wait::eventually;
use crate::harness::{rounds, seed};

const TIMEOUT: Duration = Duration::from_secs(180);
/// In a run of this many faults, garbage collection must make progress between them.
const LONG_RUN_FAULTS: usize = 100;
const SHORT_INTERVALS: [(&str, &str); 5] = [
    ("ROADSTEAD_TEST__GC_GRACE", "2"),
    ("ROADSTEAD_TEST__RECEIPT_TTL", "3"),
    ("ROADSTEAD_TEST__TICK", "200"),
    ("ROADSTEAD_TEST__TAKE_OVER_AFTER", "2000"),
    ("ROADSTEAD_TEST__SETTLE_AFTER_TAKE_OVER", "1000"),
];

async fn start(objects: &TestObjectStore, [r2, r3]: &[Flaky; 2]) -> Cluster {
    let r2 = objects.settings_through("r2", r2.address);
    let r3 = objects.settings_through("r3", r3.address);
    let mut cluster = Cluster::start_each(&[Vec::new(), r2.clone(), r3], &SHORT_INTERVALS).await;
    let standby = cluster.add_stopped("r2", "standby").await;
    cluster.set_region_env(standby, r2);
    cluster.run(standby);
    nodes::wait_for_standby(&cluster).await;
    for policy in [
        &["*", "bin=none"][..],
        &["only-r2", "regions=r2", "ack=1"],
        &["only-r3", "regions=r3", "ack=1"],
    ] {
        let output = roadstead(&cluster, &[&["policy", "set"], policy].concat());
        assert!(output.status.success(), "{}", output_text(&output));
    }
    wait_until_healthy(&cluster).await;
    cluster
}

/// Waits until every node reports a healthy cluster and accepts pushes.
async fn wait_until_healthy(cluster: &Cluster) {
    for node in 0..cluster.len() {
        let client = cluster.client(node);
        let what = format!("node {node} reports a healthy cluster");
        eventually(&what, TIMEOUT, || async {
            let pushes = client.get("/healthz?for=pushes").await.ok()?;
            let status = cluster.status(node).await?;
            let is_healthy = status["healthy"] == true && status["under_replicated_blobs"] == 0;
            (is_healthy && pushes.status() == 200).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn store_faults_and_node_failures_lose_no_acknowledged_image() {
    let faults = rounds(12);
    let mut rng = StdRng::seed_from_u64(seed("store faults"));
    let objects = Arc::new(TestObjectStore::s3().await);
    let proxies = [
        Flaky::transparent(&objects).await,
        Flaky::transparent(&objects).await,
    ];
    let mut cluster = start(&objects, &proxies).await;
    let workload = Arc::new(Workload::new(&cluster, objects.clone()));
    workload.push_to_each_repository("first").await;

    let started = Instant::now();
    let schedule = Schedule::new(&mut rng, faults);
    let mut clients = workload.start(&mut rng);
    let (hits, failures) = tokio::select! {
        results = async {
            tokio::join!(schedule.run(&proxies), nodes::inject_failures(&mut cluster, &schedule, &mut rng))
        } => results,
        ended = clients.join_next() => panic!("a client failed: {ended:?}"),
    };
    clients.abort_all();
    while let Some(Err(ended)) = clients.join_next().await {
        assert!(ended.is_cancelled(), "a client failed: {ended}");
    }
    let (duration, collected) = (started.elapsed(), workload.collected_objects().await);
    println!("store faults: {faults} faults in {duration:.0?}; requests hit: {hits:?}");
    println!("store faults: node failures: {failures:?}");
    println!("store faults: {workload}; {collected} objects collected meanwhile");
    assert!(collected > 0 || faults < LONG_RUN_FAULTS);

    let healed = Instant::now();
    wait_until_healthy(&cluster).await;
    let recovery = healed.elapsed();
    workload.check_that_collection_resumes().await;
    let images = workload.check_all_images().await;
    for check in ["--metadata", "--blobs"] {
        let verified = roadstead(&cluster, &["verify", check]);
        assert!(verified.status.success(), "{}", output_text(&verified));
    }
    for node in 0..cluster.len() {
        let quarantine = std::fs::read_dir(cluster.data_dir(node).join("blobs/quarantine"));
        let files: Vec<_> = quarantine.into_iter().flatten().collect();
        assert!(files.is_empty(), "intact blobs in quarantine: {files:?}");
    }
    wait_until_healthy(&cluster).await;
    println!(
        "store faults: healthy after {recovery:.0?}; garbage collection resumed; \
         {images} remaining images are in their buckets and can be pulled from every node; 0 lost"
    );
}
