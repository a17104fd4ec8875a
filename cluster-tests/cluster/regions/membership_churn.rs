//! Grows a cluster from three regions to four (five in a long run) and back under load, with no
//! failed requests. One variant kills the leader during each step. Clients avoid regions that are
//! draining or down, as they would behind a load balancer.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::harness::cluster::{Cluster, ROADSTEAD};
use crate::harness::images::run;
use crate::harness::load::Load;
use crate::harness::wait::eventually;
use crate::harness::{is_long_run, rounds, seed};

const TIMEOUT: Duration = Duration::from_secs(120);

/// A cluster under client load whose membership is being changed.
struct Scenario {
    cluster: Cluster,
    load: Load,
    members: Vec<usize>,
    kill_leaders: bool,
    killed: Option<usize>,
}

impl Scenario {
    async fn start(kill_leaders: bool, seed: u64) -> Scenario {
        let ticks = [("ROADSTEAD_TEST__TICK", "200")];
        let cluster = Cluster::start_with(3, &ticks).await;
        let load = Load::start(seed);
        for i in 0..3 {
            load.put_in_service(&cluster, i);
        }
        Scenario {
            cluster,
            load,
            members: vec![0, 1, 2],
            kill_leaders,
            killed: None,
        }
    }

    /// Kills and restarts the leader if `kill_leaders` is set, unless the leader is the region
    /// that is joining or leaving.
    async fn maybe_kill_leader(&mut self, changing_region: usize) {
        if !self.kill_leaders {
            return;
        }
        let leader = self.cluster.leader().await;
        if leader != changing_region {
            self.load.take_out_of_service(leader).await;
            self.cluster.kill(leader);
            self.killed = Some(leader);
            self.load.wait_for_pushes(5).await;
            // Restart it as a supervisor would. Replicas that are assigned to a stopped region
            // block a removal.
            self.cluster.run(leader);
        }
    }

    async fn end_step(&mut self, step: &str, started: Instant) {
        if let Some(killed) = self.killed.take() {
            self.cluster.wait_members(&self.members, TIMEOUT).await;
            self.load.put_in_service(&self.cluster, killed);
        }
        self.cluster.wait_members(&self.members, TIMEOUT).await;
        println!("  {step}: {:.1} s", started.elapsed().as_secs_f64());
        self.load.wait_for_pushes(10).await;
    }

    async fn add(&mut self, name: &str) {
        let started = Instant::now();
        let new = self.cluster.add_region(name, "voter").await;
        self.maybe_kill_leader(new).await;
        self.members.push(new);
        let alive: Vec<usize> = self.alive();
        let accepts_pushes = || async {
            let health = self.cluster.client(new).get("/healthz?for=pushes").await;
            (health.ok()?.status() == 200).then_some(())
        };
        eventually("the new region accepts pushes", TIMEOUT, accepts_pushes).await;
        assert!(alive.contains(&new));
        self.load.put_in_service(&self.cluster, new);
        self.end_step(&format!("{name} joins"), started).await;
    }

    fn alive(&self) -> Vec<usize> {
        let members = self.members.iter().copied();
        members.filter(|i| self.cluster.is_running(*i)).collect()
    }

    async fn remove(&mut self, leaving: usize) {
        let started = Instant::now();
        let name = self.cluster.name(leaving).to_owned();
        let others = self.members.iter().filter(|i| **i != leaving);
        let servers: Vec<String> = others
            .map(|i| format!("http://{}", self.cluster.registry(*i)))
            .collect();
        // Draining stops pushes, and a load balancer would have removed the region by then.
        self.load.take_out_of_service(leaving).await;
        let removal = tokio::task::spawn_blocking(move || {
            let mut command = Command::new(ROADSTEAD);
            command.args([
                "region",
                "remove",
                &name,
                "--grace",
                "0s",
                "--timeout",
                "2m",
            ]);
            command.args(["--server", &servers.join(",")]);
            run(&mut command)
        });
        let draining = || async {
            for i in self.alive() {
                let member = self
                    .cluster
                    .client(i)
                    .json(&format!("/api/v1/regions/{}", self.cluster.name(leaving)))
                    .await;
                if member.is_none_or(|member| !member["drain"].is_null()) {
                    return Some(());
                }
            }
            None
        };
        eventually("the removal has begun", TIMEOUT, draining).await;
        self.maybe_kill_leader(leaving).await;
        let output = removal.await.unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        self.members.retain(|member| *member != leaving);
        self.cluster.wait_for_exit(leaving, TIMEOUT).await;
        let name = self.cluster.name(leaving).to_owned();
        self.end_step(&format!("{name} leaves"), started).await;
    }
}

async fn grow_and_shrink(kill_leaders: bool, seed: u64) {
    let mut scenario = Scenario::start(kill_leaders, seed).await;
    scenario.load.wait_for_pushes(10).await;
    // One of the founding regions leaves too.
    let (joining, leaving): (&[&str], &[usize]) = if is_long_run() {
        (&["r4", "r5"], &[1, 4])
    } else {
        (&["r4"], &[1])
    };
    for name in joining {
        scenario.add(name).await;
    }
    for i in leaving {
        scenario.remove(*i).await;
    }
    let report = scenario.load.finish().await;
    println!(
        "  {} pushes, {} pulls, slowest push {:?}, {} failed",
        report.pushes,
        report.pulls,
        report.slowest_push,
        report.failed.len()
    );
    assert!(report.failed.is_empty(), "{:?}", report.failed);
    // A removed region must not be logged as unreachable.
    let removed: Vec<&str> = leaving.iter().map(|i| scenario.cluster.name(*i)).collect();
    for i in scenario.members.iter().filter(|_| !kill_leaders) {
        let log = std::fs::read_to_string(scenario.cluster.log_file(*i)).unwrap();
        let mut unreachable_logs = log
            .lines()
            .filter(|line| line.contains("peer became unreachable"));
        let unreachable_logs = unreachable_logs.find(|line| {
            removed
                .iter()
                .any(|name| line.contains(&format!("region={name} ")))
        });
        assert_eq!(unreachable_logs, None);
    }
    for i in scenario.members {
        let lost = report.pull_all(&scenario.cluster.client(i)).await;
        assert!(lost.is_empty(), "in {}: {lost:?}", scenario.cluster.name(i));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the test with leader loss takes the same steps: just long coming-and-going"]
async fn membership_changes_fail_no_requests() {
    let seed = seed("coming_and_going");
    for round in 0..rounds(1) {
        println!("round {round}");
        grow_and_shrink(false, seed.wrapping_add(round as u64)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn membership_changes_with_leader_loss_fail_no_requests() {
    let seed = seed("coming_and_going, leaders die");
    for round in 0..rounds(1) {
        println!("round {round}");
        grow_and_shrink(true, seed.wrapping_add(round as u64)).await;
    }
}
