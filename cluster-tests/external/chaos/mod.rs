//! A seeded run of combined link, disk and process faults on three to five regions, under a
//! client load with a signature policy, tag retention, garbage collection and delta replication.
//!
//! Each round injects one to three faults, checks availability 20 s later, and repairs them. The
//! run continues after a violation, so that it reports all of them. `ROADSTEAD_ROUNDS` sets the
//! number of faults. `two_regions.rs` runs the same clients and checks on two regions with an arbiter.

mod availability;
mod contest;
mod deltas;
mod expectation;
mod faults;
mod history;
mod images;
mod injection;
mod linearizability;
mod report;
mod requests;
mod retention;
mod run;
mod tags;
mod two_regions;
mod workload;

use std::sync::Arc;
use std::time::{Duration, Instant};

use availability::check_availability;
use deltas::{check_delta_push, corrupt_base, record_deltas};
use expectation::{expected_service, voters};
use faults::{Fault, schedule};
use injection::{Injected, wait_for_recovery};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use report::{Report, Summary};
use run::{ENV, FAULTS_PER_CLUSTER, check_nodes, count_failures, spawn_cluster, stop_clients};
use workload::Workload;

use crate::harness::cluster::Cluster;
use crate::harness::{rounds, seed};

/// The time after which a cluster must have adapted to a fault.
const ADAPTATION_TIME: Duration = Duration::from_secs(20);

/// The number of regions in each cluster. Rounds mostly wait, so the clusters run concurrently.
const CLUSTER_SIZES: [usize; 5] = [4, 5, 3, 5, 4];

/// In a run of this many rounds, the clients of a cluster must have caused a delta transfer.
const LONG_RUN_ROUNDS: usize = 10;

#[test]
fn partial_failures_break_no_guarantee() {
    let (faults, seed, started) = (rounds(10), seed("chaos"), Instant::now());
    let sizes = &CLUSTER_SIZES[..(faults / FAULTS_PER_CLUSTER).clamp(2, CLUSTER_SIZES.len())];
    let (mut rng, summary) = (StdRng::seed_from_u64(seed), Arc::new(Summary::default()));
    let mut threads = Vec::new();
    for (n, &regions) in sizes.iter().enumerate() {
        let name = format!(
            "ROADSTEAD_SEED={seed} ROADSTEAD_ROUNDS={faults}, cluster {}",
            n + 1
        );
        let share = (faults + n) / sizes.len();
        let schedule = schedule(&mut rng, regions, share);
        let (rng, summary) = (StdRng::seed_from_u64(rng.random()), summary.clone());
        threads.push(spawn_cluster(move || async move {
            run_cluster(name, regions, &schedule, rng, summary).await;
        }));
    }
    let failed = count_failures(threads);
    println!(
        "chaos: clusters of {sizes:?} regions ran for {:.0?}",
        started.elapsed()
    );
    summary.print();
    assert_eq!(failed, 0, "clusters failed; ROADSTEAD_SEED={seed}");
}

/// Runs the rounds of one cluster. Panics at the end if there were violations, which keeps the logs.
async fn run_cluster(
    name: String,
    regions: usize,
    schedule: &[Vec<Fault>],
    mut rng: StdRng,
    summary: Arc<Summary>,
) {
    let mut cluster = Cluster::start_on_volumes_with(
        regions,
        if expectation::is_witness(regions - 1) {
            "witness"
        } else {
            "voter"
        },
        &ENV,
    )
    .await;
    if voters(regions) < regions {
        cluster.make_remote(regions - 1).await;
    }
    let report = Arc::new(Report::new(name, cluster.dir(), summary));
    let workload = Workload::create(&cluster, &report).await;
    let clients = workload.start(&mut rng);
    let mut used_deltas = 0;
    for (round, faults) in schedule.iter().enumerate() {
        let round_trip = Duration::from_millis(rng.random_range(40..=80));
        cluster.set_round_trip(round_trip);
        let leader = cluster.leader().await + 1;
        let names: Vec<String> = faults.iter().map(Fault::to_string).collect();
        report.start_round(format!(
            "round {} ({regions} regions, leader r{leader}, round trip {round_trip:?}): {}",
            round + 1,
            names.join(", ")
        ));
        corrupt_base(&cluster, &workload.images, &report);
        for fault in faults {
            if let Fault::Killed(i) = *fault {
                used_deltas += record_deltas(&cluster, i, &report).await;
            }
        }
        run_round(&mut cluster, faults, &workload, &report).await;
    }

    report.start_round("final checks".to_owned());
    stop_clients(clients).await;
    cluster.set_round_trip(Duration::ZERO);
    for i in 0..regions {
        used_deltas += record_deltas(&cluster, i, &report).await;
    }
    if used_deltas == 0 && schedule.len() >= LONG_RUN_ROUNDS {
        report.violation("no transfer used a delta during the rounds");
    }
    check_delta_push(&cluster, &workload.images, &report).await;
    workload.audit().await;
    check_nodes(&cluster, &report);
    report.assert_no_violations();
}

async fn run_round(cluster: &mut Cluster, faults: &[Fault], workload: &Workload, report: &Report) {
    let injected = Injected::new(cluster, faults);
    faults
        .iter()
        .for_each(|fault| report.count("faults", fault.kind()));
    report.count(
        "rounds",
        match cluster.len() {
            3 => "three regions",
            4 => "three regions and a remote learner",
            _ => "four regions and a witness",
        },
    );
    let expected = expected_service(faults, cluster.len());
    report.log(format!("injected the faults; expecting {expected:?}"));
    // The requirement is service at this time, so there is no condition to wait for.
    tokio::time::sleep(ADAPTATION_TIME).await;
    check_availability(cluster, &expected, workload, report).await;
    injected.repair(cluster);
    report.log("repaired the faults");
    wait_for_recovery(cluster, report).await;
}
