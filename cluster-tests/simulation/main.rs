//! Deterministic simulation of three regions, in three layouts: three voters, one of which has a
//! standby on a shared bucket; two voters with an arbiter and a learner; and three distant voters.
//!
//! Everything runs in one thread, on a simulated network and on stores that lose unsynced writes.
//! Pushes and pulls continue while links are partitioned, machines lose power and a standby takes
//! over. A seed determines the run exactly.
//!
//! The simulation checks that:
//!
//! - pushes succeed as long as a majority is up (P5);
//! - distant voters replace a lost leader promptly, and keep one that works;
//! - a write that follows or overlaps another takes no more round trips than a lone one;
//! - a tag read that is not marked as stale reflects every push acknowledged before it (P3);
//! - a linearizable read reflects every entry that any node applied before it (A28);
//! - no acknowledged manifest is lost;
//! - every holder of a referenced blob has the file, despite deletes and garbage collection (I1);
//! - in the end, all nodes have the same state and no garbage remains (I9).
//!
//! mad-turmoil replaces libc's clock and random source once per process, so each run is a child
//! process of this test. `ROADSTEAD_SEEDS=200` runs more seeds, and
//! `ROADSTEAD_SEED=7 cargo test --test simulation` runs one, of the first layout unless the filter
//! `arbiter`, `elections` or `round_trips` follows. `ROADSTEAD_TRACE=info` (or another filter)
//! prints the log.

// Tests fail by panicking, but clippy allows `unwrap` only in functions marked `#[test]`.
#![allow(clippy::unwrap_used)]

mod blobs;
mod bucket;
mod elections;
mod round_trips;
mod trace;
mod traffic;
mod two_voters;
mod world;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use roadstead::db::kv::Kv;
use tokio::task::JoinSet;
use trace::Trace;
use traffic::{SharedLedger, read_tag, run_confirmed_read_loop, run_pull_loop, run_push_loop};
use world::{Failure, Layout, NODES, POLL_INTERVAL, Power, World, run_machine};

/// The name of each test, its layout, and how many seeds it runs by default.
const TESTS: [(&str, Layout, u64); 4] = [
    ("survives_partitions_and_power_loss", Layout::ThreeVoters, 2),
    ("fails_over_with_an_arbiter", Layout::TwoVoters, 1),
    ("elections_are_prompt_and_rare", Layout::Distant, 1),
    (round_trips::TEST, Layout::Distant, 1),
];
const MAX_CONCURRENT_RUNS: usize = 4;
const ROUNDS: usize = 5;
/// The simulated time within which a connected majority must make progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
const SEED_ENV: &str = "ROADSTEAD_SEED";
const SEEDS_ENV: &str = "ROADSTEAD_SEEDS";

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if args.iter().any(|arg| arg == "--list" || arg == "--ignored") {
        return;
    }
    let filters = Vec::from_iter(args.iter().filter(|arg| !arg.starts_with('-')));
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    for (name, layout, default_seeds) in TESTS {
        if !filters.is_empty() && !filters.iter().any(|filter| name.contains(filter.as_str())) {
            continue;
        }
        if let Some(seed) = number(SEED_ENV) {
            println!("{}", simulate(name, layout, seed));
            return;
        }
        run_seeds(name, number(SEEDS_ENV).unwrap_or(default_seeds));
    }
}

/// Runs the test `name` with each seed up to `last_seed`.
fn run_seeds(name: &str, last_seed: u64) {
    // Seed 1 runs twice, to check that a seed determines its run.
    let seeds: Vec<u64> = (0..=last_seed).collect();
    let mut lines = Vec::new();
    for seeds in seeds.chunks(MAX_CONCURRENT_RUNS) {
        std::thread::scope(|scope| {
            let start = |seed: &u64| {
                let seed = (*seed).max(1);
                scope.spawn(move || run_child(name, seed))
            };
            let runs: Vec<_> = seeds.iter().map(start).collect();
            lines.extend(runs.into_iter().map(|run| run.join().unwrap()));
        });
    }
    assert_eq!(lines[0], lines[1], "two runs of seed 1 differ");
    let trace = |line: &str| line.rsplit(' ').next().map(str::to_owned);
    for other in &lines[2..] {
        assert_ne!(trace(&lines[0]), trace(other), "the seed changes nothing");
    }
    println!("test {name} ... ok");
}

/// Runs one seed in a child process and returns its summary line, which ends with the trace hash.
fn run_child(name: &str, seed: u64) -> String {
    let child = Command::new(std::env::current_exe().unwrap())
        .arg(name)
        .env(SEED_ENV, seed.to_string())
        // Advance log time every second, so that receipts and grace periods expire during the run.
        .env("ROADSTEAD_TEST__TICK", "1000")
        .output()
        .unwrap();
    let (out, err) = (
        String::from_utf8_lossy(&child.stdout),
        String::from_utf8_lossy(&child.stderr),
    );
    assert!(
        child.status.success(),
        "seed {seed} failed, run it with {SEED_ENV}={seed} and the filter {name}:\n{out}\n{err}"
    );
    let line = out
        .lines()
        .find(|line| line.contains("trace "))
        .map(str::to_owned);
    let line = line.unwrap_or_else(|| panic!("seed {seed} printed no summary:\n{out}\n{err}"));
    println!("{line}");
    line
}

/// A fault that affects one node until `heal` is called.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Partition(&'static str),
    DropInbound(&'static str),
    DropOutbound(&'static str),
    PowerLoss(&'static str),
}

impl Fault {
    fn random(node: &'static str) -> Fault {
        match fastrand::u8(..4) {
            0 => Fault::Partition(node),
            1 => Fault::DropInbound(node),
            2 => Fault::DropOutbound(node),
            _ => Fault::PowerLoss(node),
        }
    }

    fn node(self) -> &'static str {
        match self {
            Fault::Partition(node)
            | Fault::DropInbound(node)
            | Fault::DropOutbound(node)
            | Fault::PowerLoss(node) => node,
        }
    }

    fn inject(self, world: &World) {
        let node = self.node();
        for other in world.others(node) {
            match self {
                Fault::Partition(_) => turmoil::partition(node, other),
                Fault::DropInbound(_) => turmoil::partition_oneway(other, node),
                Fault::DropOutbound(_) => turmoil::partition_oneway(node, other),
                Fault::PowerLoss(_) => {}
            }
        }
        if let Fault::PowerLoss(_) = self {
            world.power.lock().unwrap().push(Power::Cut(node));
        }
    }

    fn heal(self, world: &World) {
        let node = self.node();
        for other in world.others(node) {
            turmoil::repair(node, other);
        }
        if let Fault::PowerLoss(_) = self {
            world.power.lock().unwrap().push(Power::On(node));
        }
    }
}

/// Waits until each of `nodes` has acknowledged another push.
async fn wait_for_pushes(ledger: &SharedLedger, nodes: &[&'static str], during: &str) {
    let count = |node: &str| {
        let locked = ledger.lock().unwrap();
        let node_tags = locked
            .tags
            .iter()
            .filter(|(tag, _)| tag.starts_with(&format!("{node}-")));
        node_tags
            .map(|(_, history)| history.acknowledged)
            .sum::<u64>()
    };
    let before: Vec<u64> = nodes.iter().map(|node| count(node)).collect();
    let all_progressed = async {
        while nodes
            .iter()
            .zip(&before)
            .any(|(node, before)| count(node) <= *before)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let in_time = tokio::time::timeout(PROGRESS_TIMEOUT, all_progressed).await;
    assert!(
        in_time.is_ok(),
        "no push through each of {nodes:?} for {PROGRESS_TIMEOUT:?} during {during}"
    );
}

/// Injects faults into three voters and a standby, one at a time.
async fn run_rounds(world: &World, ledger: &SharedLedger) -> Result<(), Failure> {
    for round in 0..ROUNDS {
        let leader = world.leader().await;
        let fault = match round {
            0 => Fault::Partition(leader),
            1 => Fault::PowerLoss(leader),
            2 => Fault::PowerLoss("r2"),
            _ => Fault::random(fastrand::choice(NODES).unwrap_or(leader)),
        };
        tracing::info!(?fault, leader, "a fault begins");
        fault.inject(world);
        let failover = tokio::time::timeout(PROGRESS_TIMEOUT, world.fail_over_from(fault.node()));
        failover.await.map_err(|_| "no other node took over")?;
        let others = world.others(fault.node());
        wait_for_pushes(ledger, &others, &format!("{fault:?} with leader {leader}")).await;
        tokio::time::sleep(Duration::from_millis(fastrand::u64(..5000))).await;
        fault.heal(world);
        wait_for_pushes(ledger, &NODES, &format!("the time after {fault:?}")).await;
    }
    Ok(())
}

/// Injects a series of faults under client traffic, checks the final state and returns a summary.
async fn run_scenario(world: Arc<World>, ledger: SharedLedger) -> Result<String, Failure> {
    let nodes = world.layout.nodes();
    while world.job_queues.lock().unwrap().len() < nodes.len() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut traffic = JoinSet::new();
    for &node in nodes {
        traffic.spawn(run_push_loop(world.clone(), ledger.clone(), node));
        traffic.spawn(run_pull_loop(world.clone(), ledger.clone(), node));
        traffic.spawn(run_confirmed_read_loop(world.clone(), ledger.clone(), node));
        traffic.spawn(blobs::run_gc_loop(world.clone(), node));
    }
    let rounds = async {
        wait_for_pushes(&ledger, nodes, "the first minute").await;
        match world.layout {
            Layout::ThreeVoters => run_rounds(&world, &ledger).await,
            Layout::TwoVoters => two_voters::run_rounds(&world, &ledger).await,
            Layout::Distant => elections::run_rounds(&world, &ledger).await,
        }
    };
    tokio::select! {
        ended = rounds => ended?,
        // The client loops never return, so a task that ends has failed an assertion.
        Some(ended) = traffic.join_next() => ended?,
    }
    traffic.shutdown().await;
    check_convergence(&world, &ledger).await
}

/// Waits until all nodes have the same state at the same index, then checks that state against the
/// acknowledged pushes. Returns a summary of the run.
async fn check_convergence(world: &World, ledger: &SharedLedger) -> Result<String, Failure> {
    let converged = async {
        loop {
            let mut states = BTreeSet::new();
            for &node in world.layout.nodes() {
                states.insert(
                    world
                        .run_on(node, |metadata| async move {
                            metadata.view().state_hash().expect("memory does not fail")
                        })
                        .await,
                );
            }
            if let (1, Some(Some((index, hash)))) = (states.len(), states.first()) {
                return (*index, *hash);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let (index, hash) = tokio::time::timeout(PROGRESS_TIMEOUT, converged)
        .await
        .map_err(|_| "the states differ")?;
    let tags: Vec<_> = ledger
        .lock()
        .unwrap()
        .tags
        .iter()
        .map(|(tag, history)| (tag.clone(), history.acknowledged, history.attempted))
        .collect();
    for &node in world.layout.nodes() {
        for (tag, acknowledged, attempted) in tags.clone() {
            let name = tag.clone();
            let read = world
                .run_on(
                    node,
                    |metadata| async move { read_tag(&metadata, &name).await },
                )
                .await;
            let (version, _) = read.flatten().ok_or("a node cannot read")?;
            assert!(
                (acknowledged..=attempted).contains(&version),
                "{tag} is at version {version} on {node}; {acknowledged} was acknowledged, {attempted} tried"
            );
        }
    }
    let swept = tokio::time::timeout(PROGRESS_TIMEOUT, blobs::collect_all_garbage(world)).await;
    let swept = swept.map_err(|_| "garbage is left")?;
    let locked = ledger.lock().unwrap();
    assert!(locked.confirmed_reads > 0, "no linearizable read succeeded");
    assert!(
        locked.fresh_reads > locked.stale_reads,
        "most reads should be fresh: {} fresh, {} stale",
        locked.fresh_reads,
        locked.stale_reads
    );
    Ok(format!(
        "index {index} state {:02x}{:02x} pushes {} pulls {} and {} marked, {swept} files swept",
        hash[0], hash[1], locked.pushes, locked.fresh_reads, locked.stale_reads
    ))
}

fn simulate(test: &'static str, layout: Layout, seed: u64) -> String {
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    fastrand::seed(seed);
    let trace = Trace::install();

    let scratch = PathBuf::from(env!("CARGO_TARGET_TMPDIR"))
        .join(format!("simulation-{}", std::process::id()));
    let world = Arc::new(World {
        layout,
        scratch: scratch.clone(),
        files: blobs::disks(),
        ..World::default()
    });
    let (min_latency, max_latency) = layout.latency(seed);
    let mut sim = turmoil::Builder::new()
        .simulation_duration(Duration::from_secs(1200))
        .tick_duration(Duration::from_millis(2))
        .min_message_latency(min_latency)
        .max_message_latency(max_latency)
        .tcp_capacity(8192)
        .rng_seed(seed)
        .enable_random_order()
        .build();
    for &name in layout.nodes() {
        world.disks.lock().unwrap().insert(name, Kv::memory());
        let world = world.clone();
        sim.host(name, move || run_machine(world.clone(), name));
    }
    let result = Arc::new(Mutex::new(String::new()));
    let (result_slot, scenario_world) = (result.clone(), world.clone());
    sim.client("operator", async move {
        let summary = if test == round_trips::TEST {
            round_trips::run_scenario(scenario_world).await?
        } else {
            run_scenario(scenario_world, SharedLedger::default()).await?
        };
        *result_slot.lock().unwrap() = summary;
        Ok(())
    });
    while !sim.step().unwrap() {
        for change in std::mem::take(&mut *world.power.lock().unwrap()) {
            match change {
                Power::Cut(node) => {
                    sim.crash(node);
                    world.job_queues.lock().unwrap().remove(node);
                    let mut disks = world.disks.lock().unwrap();
                    let surviving = disks.get(node).and_then(Kv::after_power_cut);
                    disks.insert(node, surviving.expect("stores in memory can lose power"));
                }
                Power::On(node) => sim.bounce(node),
            }
        }
    }
    let seconds = sim.elapsed().as_secs();
    drop(sim);
    let _ = std::fs::remove_dir_all(scratch);
    let summary = result.lock().unwrap().clone();
    let (lines, hash) = trace.summary();
    format!("seed {seed}: {seconds} s, {summary}; trace {lines} {hash:016x}")
}
