//! The chaos run of two regions with an arbiter in an S3 bucket.
//!
//! Each round injects its faults one after another, so that some hit a failover in progress. A round
//! in which writes must continue ends as soon as they do. `ROADSTEAD_ROUNDS` sets the number of faults.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::availability::check_availability;
use super::contest::Contest;
use super::expectation::Service;
use super::faults::Fault;
use super::injection::{Injected, wait_for_recovery};
use super::report::{Report, Summary};
use super::run::{
    ENV, FAULTS_PER_CLUSTER, check_nodes, count_failures, spawn_cluster, stop_clients,
};
use super::workload::Workload;
use crate::harness::bucket_arbiter::{BucketArbiter, wait_for_ready_arbiter};
use crate::harness::cluster::Cluster;
use crate::harness::flaky::{self, Flaky};
use crate::harness::object_stores::TestObjectStore;
use crate::harness::{rounds, seed};

const MAX_CLUSTERS: usize = 3;
const ROUND_TRIP: Duration = Duration::from_millis(80);
/// The number of faults in successive rounds.
const ROUND_SIZES: [usize; 5] = [1, 2, 1, 3, 2];
/// The longest time between two faults of a round, and between a repair and an early next round.
const MAX_GAP: Duration = Duration::from_secs(3);
/// How long the faults last if writes need not continue. The longest outlasts the holder's claim.
const FAULT_SECONDS: [u64; 8] = [1, 2, 4, 6, 6, 8, 10, 35];
/// The delays of a slow arbiter. The longest exceeds the deadline of a request.
const DELAYS_MS: [u64; 3] = [500, 2000, 4500];
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The kinds of failover, each with the message that a node logs.
const FAILOVER_MESSAGES: [(&str, &str); 2] = [
    ("by election", "took over with the arbiter's vote"),
    ("by the leader's claim", "claimed the arbiter"),
];

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A fault of a region, or of the link between the regions.
    Outage(Fault),
    SlowArbiter(Duration),
    ArbiterDown,
    /// The requests of this region to the arbiter hang.
    ArbiterUnreachable(usize),
    /// The arbiter executes the writes of this region, but its responses are lost.
    LostResponses(usize),
}

impl Step {
    fn random(rng: &mut StdRng) -> Step {
        let i = rng.random_range(0..2);
        match rng.random_range(0..12) {
            0..2 => Step::Outage(Fault::Killed(i)),
            2..4 => Step::Outage(Fault::Paused(i)),
            4 => Step::Outage(Fault::BrokenLink(0, 1)),
            5 => Step::Outage(Fault::DroppedDials(i, 1 - i)),
            6 => Step::Outage(Fault::DroppedData(i, 1 - i)),
            7 => {
                let delay = DELAYS_MS[rng.random_range(0..DELAYS_MS.len())];
                Step::SlowArbiter(Duration::from_millis(delay))
            }
            8 => Step::ArbiterDown,
            9 => Step::LostResponses(i),
            _ => Step::ArbiterUnreachable(i),
        }
    }

    fn kind(self) -> &'static str {
        match self {
            Step::Outage(fault) => fault.kind(),
            Step::SlowArbiter(_) => "slow arbiter",
            Step::ArbiterDown => "arbiter down",
            Step::ArbiterUnreachable(_) => "arbiter unreachable from one region",
            Step::LostResponses(_) => "lost responses of the arbiter",
        }
    }

    /// Returns whether one of the two steps would repeat or mask the other.
    fn conflicts_with(self, other: Step) -> bool {
        match (self, other) {
            (Step::Outage(a), Step::Outage(b)) => a.conflicts_with(b),
            (Step::Outage(_), _) | (_, Step::Outage(_)) => false,
            _ => true,
        }
    }

    /// Applies a fault of the arbiter to the proxies of the regions.
    fn disturb(self, proxies: &[Flaky]) {
        let (fault, affected) = match self {
            Step::Outage(_) => return,
            Step::SlowArbiter(delay) => (flaky::Fault::Delay(delay), proxies),
            Step::ArbiterDown => (flaky::Fault::Unavailable, proxies),
            Step::ArbiterUnreachable(i) => (flaky::Fault::Hang, &proxies[i..=i]),
            Step::LostResponses(i) => (flaky::Fault::LostResponse, &proxies[i..=i]),
        };
        let affects_reads = fault != flaky::Fault::LostResponse;
        for proxy in affected {
            proxy.inject(fault, move |method, _| {
                affects_reads || *method == http::Method::PUT
            });
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind();
        match *self {
            Step::Outage(fault) => write!(f, "{fault}"),
            Step::SlowArbiter(delay) => write!(f, "{kind} ({delay:?})"),
            Step::ArbiterDown => f.write_str(kind),
            Step::ArbiterUnreachable(i) | Step::LostResponses(i) => {
                write!(f, "{kind} (r{})", i + 1)
            }
        }
    }
}

/// Returns `count` random faults, grouped into rounds.
fn schedule(rng: &mut StdRng, mut count: usize) -> Vec<Vec<Step>> {
    let mut rounds = Vec::new();
    while count > 0 {
        let size = ROUND_SIZES[rounds.len() % ROUND_SIZES.len()].min(count);
        let mut round: Vec<Step> = Vec::new();
        while round.len() < size {
            let step = Step::random(rng);
            if !round.iter().any(|other| step.conflicts_with(*other)) {
                round.push(step);
            }
        }
        count -= size;
        rounds.push(round);
    }
    rounds
}

/// The regions that must accept pushes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writers {
    Neither,
    One,
    Both,
}

/// Returns the regions that must accept pushes after `steps`, if the arbiter was ready before.
fn expected_writers(steps: &[Step]) -> Writers {
    use Step::{ArbiterUnreachable, Outage};
    match *steps {
        [Outage(_)] | [ArbiterUnreachable(_), Outage(Fault::BrokenLink(..))] => Writers::One,
        [_] => Writers::Both,
        [
            ArbiterUnreachable(a),
            Outage(Fault::Killed(b) | Fault::Paused(b)),
        ] if a == b => Writers::One,
        _ => Writers::Neither,
    }
}

#[test]
fn no_push_is_lost_and_no_writes_conflict() {
    let faults = rounds(9);
    let seed = seed("two-regions");
    let started = Instant::now();
    let clusters = (faults / FAULTS_PER_CLUSTER).clamp(1, MAX_CLUSTERS);
    let mut rng = StdRng::seed_from_u64(seed);
    let summary = Arc::new(Summary::default());
    let mut threads = Vec::new();
    for n in 0..clusters {
        let name = format!(
            "ROADSTEAD_SEED={seed} ROADSTEAD_ROUNDS={faults}, cluster {}",
            n + 1
        );
        let schedule = schedule(&mut rng, (faults + n) / clusters);
        let rng = StdRng::seed_from_u64(rng.random());
        let summary = summary.clone();
        threads.push(spawn_cluster(move || {
            run_cluster(name, schedule, rng, summary)
        }));
    }
    let failed = count_failures(threads);
    println!(
        "chaos: {clusters} clusters of two regions with an arbiter ran for {:.0?}",
        started.elapsed()
    );
    summary.print();
    assert_eq!(failed, 0, "clusters failed; ROADSTEAD_SEED={seed}");
}

/// One cluster, with its arbiter and its clients.
struct Run {
    cluster: Cluster,
    arbiter: BucketArbiter,
    workload: Arc<Workload>,
    contest: Arc<Contest>,
    report: Arc<Report>,
    rng: StdRng,
}

/// Runs the rounds of one cluster. Panics at the end if there were violations, which keeps the logs.
async fn run_cluster(
    name: String,
    schedule: Vec<Vec<Step>>,
    mut rng: StdRng,
    summary: Arc<Summary>,
) {
    let arbiter = BucketArbiter::new(TestObjectStore::s3().await).await;
    let cluster = arbiter.start_cluster(&ENV).await;
    let report = Arc::new(Report::new(name, cluster.dir(), summary));
    let workload = Workload::create(&cluster, &report).await;
    let contest = Contest::create(&cluster, &report).await;
    cluster.set_round_trip(ROUND_TRIP);
    let mut clients = workload.start(&mut rng);
    clients.spawn(contest.clone().run());
    let mut run = Run {
        cluster,
        arbiter,
        workload,
        contest,
        report,
        rng,
    };
    for (round, steps) in schedule.iter().enumerate() {
        run.run_round(round, steps).await;
    }
    run.recover().await;

    run.report.start_round("final checks".to_owned());
    stop_clients(clients).await;
    run.cluster.set_round_trip(Duration::ZERO);
    run.workload.audit().await;
    run.contest.audit().await;
    run.count_failovers();
    check_nodes(&run.cluster, &run.report);
    run.report.assert_no_violations();
}

impl Run {
    async fn recover(&mut self) {
        wait_for_recovery(&mut self.cluster, &self.report).await;
        wait_for_ready_arbiter(&self.cluster).await;
    }

    async fn wait_for_gap(&mut self) {
        let gap = MAX_GAP.mul_f64(self.rng.random_range(0.0..1.0));
        tokio::time::sleep(gap).await;
    }

    async fn run_round(&mut self, round: usize, steps: &[Step]) {
        let writers = expected_writers(steps);
        // Faults that hit a returning region test the release of the arbiter.
        let is_early = round > 0 && writers == Writers::Neither && self.rng.random_ratio(1, 2);
        let start = if is_early {
            self.wait_for_gap().await;
            "during the recovery"
        } else {
            self.recover().await;
            "with a ready arbiter"
        };
        let names: Vec<String> = steps.iter().map(Step::to_string).collect();
        let names = names.join(", ");
        let description = format!("round {} ({start}): {names}", round + 1);
        self.report.start_round(description);
        self.report.count("rounds", start);

        let mut outages = Vec::new();
        for (n, step) in steps.iter().enumerate() {
            if n > 0 {
                self.wait_for_gap().await;
            }
            match step {
                Step::Outage(fault) => outages.push(Injected::new(
                    &mut self.cluster,
                    std::slice::from_ref(fault),
                )),
                _ => step.disturb(&self.arbiter.proxies),
            }
            self.report.count("faults", step.kind());
            self.report.log(format!("injected {step}"));
        }
        let duration = FAULT_SECONDS[self.rng.random_range(0..FAULT_SECONDS.len())];
        if writers != Writers::One {
            tokio::time::sleep(Duration::from_secs(duration)).await;
        }
        match writers {
            Writers::Neither => {}
            Writers::One => self.check_failover().await,
            Writers::Both => self.check_pushes(&[0, 1]).await,
        }

        for outage in outages {
            outage.repair(&mut self.cluster);
        }
        self.arbiter.proxies.iter().for_each(Flaky::heal);
        self.report.log("repaired the faults");
    }

    /// Checks that writes resume in time, and that the leader then serves pushes and current pulls.
    async fn check_failover(&self) {
        let started = self.report.now();
        let mut poll = tokio::time::interval(POLL_INTERVAL);
        let win = loop {
            poll.tick().await;
            if let Some(win) = self.contest.first_win_after(started) {
                break win;
            }
            if self.report.now() - started > FAILOVER_TIMEOUT {
                let text = format!("no region accepted a write within {FAILOVER_TIMEOUT:?}");
                return self.report.violation(text);
            }
        };
        self.report
            .measure("first write after an outage", win.end - started);
        // Across a one-way fault, a region that is not current can still forward a write.
        let status = self.cluster.status(win.region).await.unwrap_or_default();
        let leader = (0..2).find(|i| status["leader"] == self.cluster.name(*i));
        self.check_pushes(&[leader.unwrap_or(win.region)]).await;
    }

    async fn check_pushes(&self, regions: &[usize]) {
        let mut expected = [Service::Nothing; 2];
        for i in regions {
            expected[*i] = Service::Pushes;
        }
        check_availability(&self.cluster, &expected, &self.workload, &self.report).await;
    }

    fn count_failovers(&self) {
        for i in 0..self.cluster.len() {
            let log = std::fs::read_to_string(self.cluster.log_file(i)).unwrap();
            for (kind, message) in FAILOVER_MESSAGES {
                for _ in log.matches(message) {
                    self.report.count("failovers", kind);
                }
            }
        }
    }
}
