//! Comparative benchmarks. Each one measures Roadstead and its baselines in alternation within one
//! run, and prints the ratio. They are not tests: a missed target does not fail the run.
//!
//! `just bench` runs all benchmarks except those in `OPTIONAL_GROUPS`, and `just bench NAME...`
//! runs the named benchmarks or groups. A benchmark's group is the part of its name before a hyphen.
//! `ROADSTEAD_BINARY` selects the binary to measure, `ROADSTEAD_OLD_BINARY` a second one to compare
//! it with, and `ROADSTEAD_CHART` a file for an SVG chart of the results.
//!
//! `ROADSTEAD_BASELINE_BINARY` instead adds a release as one more baseline, which `just long` sets to
//! the previous one. `ROADSTEAD_PLAIN_HTTP` runs the one-node comparisons without TLS and authentication.

#[allow(dead_code, reason = "the cluster tests use the rest")]
#[allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]
#[path = "../harness/mod.rs"]
mod harness;
#[allow(dead_code, reason = "the external tests use the rest")]
#[path = "../external/regions/distance/wan.rs"]
mod wan;

mod baselines;
mod blobs;
mod bucket;
mod bulk;
mod catalog;
mod chart;
mod connection;
mod crowd;
mod delta;
mod distant;
mod elections;
mod failover;
mod fleet;
mod generate;
mod history;
mod identity;
mod import;
mod latency;
mod layers;
mod lineup;
mod links;
mod load;
mod long_link;
mod manifests;
mod memory;
mod mirror;
mod policies;
mod regions;
mod report;
mod retention;
mod rollout;
mod scale;
mod search;
mod three_regions;
mod uploads;
mod usage;
mod waiting;
mod waits;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use harness::cluster::{Cluster, node_binary};
use identity::Identity;
use report::{Measurement, Row};

type Bench = fn(&Testbed);

const BENCHMARKS: [(&str, Bench); 70] = [
    ("rollout-memory", rollout::slow_downloads),
    ("rollout-nodes", rollout::nodes),
    ("rollout-logins", rollout::logins),
    ("rollout-pushes", rollout::pulls_under_pushes),
    ("rollout-accounts", rollout::accounts),
    ("rollout-bucket", crowd::cold_bucket),
    ("rollout-crowd", crowd::fast_beside_slow),
    ("rollout-uploads", uploads::crowds),
    ("distant-transfers", long_link::transfers),
    ("distant-client", distant::client),
    ("distant-regions", distant::regions),
    ("distant-witness", distant::witness),
    ("memory", memory::memory),
    ("churn", memory::churn),
    ("pull", blobs::pull),
    ("push", blobs::push),
    ("protocols", blobs::protocols),
    ("read", manifests::read),
    ("policies", policies::tag_reads),
    ("blocks", policies::tag_reads_with_blocks),
    ("networks", policies::protected_tag_reads),
    ("small", manifests::small_blob),
    ("write", manifests::write),
    ("blobs", manifests::small_uploads),
    ("cold", blobs::cold),
    ("copies", blobs::replicated_push),
    ("range", regions::range),
    ("lossy", regions::lossy),
    ("trips", regions::trips),
    ("propagation", regions::propagation),
    ("links-learners", links::learners),
    ("links-small", links::small_blobs),
    ("links-slowdown", links::slowdown),
    ("links-rebuild", links::rebuild),
    ("links-outage", links::outage),
    ("links-idle", links::idle),
    ("history-platforms", history::platforms),
    ("history-learner", history::distant_learner),
    ("history-regions", history::six_regions),
    ("waits-restart", scale::planned_restart),
    ("waits-push", waits::lossy_push),
    ("waits-image", waits::cold_image),
    ("waits-tokens", waits::token_renewal),
    ("latency-writes", latency::writes),
    ("latency-tag", latency::tag),
    ("latency-miss", latency::missing_tag),
    ("latency-untagged", latency::untagged),
    ("latency-copy", latency::copy),
    ("bulk-retention", bulk::retention),
    ("bulk-import", bulk::import),
    ("bulk-export", bulk::export),
    ("bulk-list", bulk::list),
    ("failover", failover::failover),
    ("elections-cpu", elections::overloaded_cpus),
    ("elections-links", elections::bad_links),
    ("mirror", mirror::mirror),
    ("bucket", bucket::bucket),
    ("import", import::import),
    ("rules", retention::retention_rules),
    ("reports", retention::in_use_reports),
    ("scale", scale::scale),
    ("distinct", scale::distinct_blobs),
    ("disk", scale::slow_disk),
    ("million", scale::million),
    ("search", search::search),
    ("delta-sizes", delta::sizes),
    ("delta-push", delta::slow_push),
    ("delta-pull", delta::slow_pull),
    ("delta-controls", delta::controls),
    ("delta-memory", delta::peak_memory),
];

/// The groups that take too long for the default set.
const OPTIONAL_GROUPS: [&str; 4] = ["churn", "million", "search", "delta"];

/// The environment that all benchmarks share.
pub struct Testbed {
    runtime: tokio::runtime::Runtime,
    /// The `roadstead` binary to measure.
    binary: PathBuf,
    identity: Identity,
    /// The rows that the running benchmark has reported.
    rows: Mutex<Vec<Row>>,
}

impl Testbed {
    /// Starts regions that connect directly, without the fault proxies.
    pub fn cluster(&self, regions: usize) -> Cluster {
        let env = [("ROADSTEAD_TEST__REPAIR", "off")];
        let cluster = Cluster::start_for_bench(regions, &env, None, self.binary.clone());
        self.runtime.block_on(cluster)
    }

    /// Starts one region with the given environment variables.
    pub fn cluster_with(&self, settings: &[(String, String)]) -> Cluster {
        let env: Vec<_> = settings
            .iter()
            .map(|(key, value)| (&**key, &**value))
            .collect();
        self.run(Cluster::start_for_bench(1, &env, None, self.binary.clone()))
    }

    /// Starts regions whose links can be throttled, with the given Raft profile and latency.
    pub fn proxied_cluster(&self, regions: usize, profile: &str, round_trip: Duration) -> Cluster {
        let env = [
            ("ROADSTEAD_TEST__REPAIR", "off"),
            ("ROADSTEAD_RAFT__PROFILE", profile),
        ];
        let cluster =
            Cluster::start_for_bench(regions, &env, Some(round_trip), self.binary.clone());
        self.runtime.block_on(cluster)
    }

    /// Records a result, and prints it immediately because a long run may be interrupted.
    pub fn report(&self, row: Row) {
        eprintln!("  {row}");
        self.rows.lock().expect("no panic while held").push(row);
    }

    /// Returns a row with the result and note of the measured binary, and those of the previous release.
    pub fn beside_previous(
        &self,
        label: &str,
        unit: &'static str,
        measure: impl Fn(PathBuf) -> (f64, String),
    ) -> Row {
        let (value, note) = measure(self.binary.clone());
        let row = Row::new(label, value, unit).note(note);
        match baseline_binary().map(measure) {
            Some((value, note)) => row
                .baseline(PREVIOUS, value)
                .note(format!("previously {note}")),
            None => row,
        }
    }

    /// Runs a benchmark against `binary` and returns its rows.
    fn measure(&mut self, (name, bench): (&str, Bench), binary: &Path) -> Vec<Row> {
        eprintln!("{name}: measuring {}", binary.display());
        self.binary = binary.to_owned();
        let elapsed = seconds(|| bench(self));
        eprintln!("{name}: finished in {elapsed:.0} s");
        std::mem::take(self.rows.get_mut().expect("no panic while held"))
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(args);
        command
    }

    pub fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }
}

/// The name of the baseline that [`baseline_binary`] provides.
pub const PREVIOUS: &str = "previous release";

pub fn baseline_binary() -> Option<PathBuf> {
    std::env::var_os("ROADSTEAD_BASELINE_BINARY").map(PathBuf::from)
}

pub fn registry(cluster: &Cluster, i: usize) -> SocketAddr {
    cluster.registry(i).parse().expect("an address")
}

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Calls `measure(round, variant)` for each variant in each round, rotating their order. Returns the
/// median for each variant.
pub fn interleave(
    rounds: usize,
    variants: usize,
    mut measure: impl FnMut(usize, usize) -> f64,
) -> Vec<f64> {
    let mut samples = vec![Vec::new(); variants];
    for round in 0..rounds {
        for turn in 0..variants {
            let variant = (round + turn) % variants;
            samples[variant].push(measure(round, variant));
        }
    }
    samples.into_iter().map(median).collect()
}

/// Like `interleave`, for a fixed number of variants.
pub fn measure_interleaved<const N: usize>(
    rounds: usize,
    measure: impl FnMut(usize, usize) -> f64,
) -> [f64; N] {
    let medians = interleave(rounds, N, measure);
    std::array::from_fn(|variant| medians[variant])
}

#[allow(
    clippy::disallowed_methods,
    reason = "benchmarks pace their clients in real time"
)]
pub fn pause(duration: Duration) {
    std::thread::sleep(duration);
}

pub fn seconds(work: impl FnOnce()) -> f64 {
    let started = Instant::now();
    work();
    started.elapsed().as_secs_f64()
}

pub fn mb_per_second(bytes: usize, seconds: f64) -> f64 {
    bytes as f64 / seconds / 1e6
}

/// Runs a benchmark twice with each binary, and adds the comparison to each row. The order new, old,
/// old, new cancels out drift in the machine's speed.
fn compare(testbed: &mut Testbed, benchmark: (&str, Bench), new: &Path, old: &Path) -> Vec<Row> {
    let runs = [new, old, old, new].map(|binary| testbed.measure(benchmark, binary));
    let rows = runs[0].iter().enumerate().map(|(i, row)| {
        let mean = |a: usize, b: usize| {
            let sum = runs[a][i].measured.0 + runs[b][i].measured.0;
            Measurement(sum / 2.0, row.measured.1)
        };
        let (new, old) = (mean(0, 3), mean(1, 2));
        let factor = new.improvement_over(old.0);
        let note = format!("old binary {old}, new binary {new} (improvement {factor:.2} x)");
        row.clone().note(note)
    });
    rows.collect()
}

/// Runs a benchmark. If there is a previous release and the benchmark did not measure it in
/// alternation, runs the benchmark again with that release, and adds its results as a baseline.
fn measure_with_previous(testbed: &mut Testbed, benchmark: (&str, Bench), new: &Path) -> Vec<Row> {
    let mut rows = testbed.measure(benchmark, new);
    let has_previous = |row: &Row| {
        row.label.contains(PREVIOUS) || row.baselines.iter().any(|(name, _)| *name == PREVIOUS)
    };
    if let Some(previous) = baseline_binary().filter(|_| !rows.iter().any(has_previous)) {
        for old in testbed.measure(benchmark, &previous) {
            if let Some(row) = rows.iter_mut().find(|row| row.label == old.label) {
                row.baselines.push((PREVIOUS, old.measured.0));
            }
        }
    }
    rows
}

fn group_of(name: &str) -> &str {
    name.split_once('-').map_or(name, |(group, _)| group)
}

/// Returns the benchmarks that the command line names, or the default set.
fn selected_benchmarks() -> Vec<(&'static str, Bench)> {
    let find = |name: String| {
        let mut found = BENCHMARKS.to_vec();
        found.retain(|(known, _)| *known == name || group_of(known) == name);
        if found.is_empty() {
            let available = BENCHMARKS.map(|(name, _)| name).join(", ");
            eprintln!("unknown benchmark {name:?}; choose from: {available}");
            std::process::exit(2);
        }
        found
    };
    let names = std::env::args()
        .skip(1)
        .filter(|name| !name.starts_with('-'));
    let named: Vec<_> = names.flat_map(find).collect();
    if named.is_empty() {
        let mut default = BENCHMARKS.to_vec();
        default.retain(|(name, _)| !OPTIONAL_GROUPS.contains(&group_of(name)));
        default
    } else {
        named
    }
}

fn main() -> ExitCode {
    let path_from = |variable: &str| std::env::var_os(variable).map(PathBuf::from);
    let binary = node_binary();
    let benchmarks = selected_benchmarks();
    let mut testbed = Testbed {
        runtime: tokio::runtime::Runtime::new().expect("start a runtime"),
        binary: binary.clone(),
        identity: Identity::generate(),
        rows: Mutex::default(),
    };
    let mut rows = Vec::new();
    for benchmark in benchmarks {
        rows.extend(match path_from("ROADSTEAD_OLD_BINARY") {
            Some(old) => compare(&mut testbed, benchmark, &binary, &old),
            None => measure_with_previous(&mut testbed, benchmark, &binary),
        });
    }
    println!("{}", report::table(&rows));
    if let Some(path) = path_from("ROADSTEAD_CHART") {
        std::fs::write(path, chart::svg(&rows)).expect("write the chart");
    }
    let mut status = ExitCode::SUCCESS;
    for row in rows.iter().filter(|row| row.has_failures) {
        eprintln!("error: {}: {}", row.label, row.measured);
        status = ExitCode::FAILURE;
    }
    status
}
