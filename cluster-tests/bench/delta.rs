//! Benchmarks of delta replication between two regions: the bytes that it saves on real layers, its
//! effect on a slow link, its overhead for unrelated layers, and its memory use.
//!
//! Each setting of `replication.delta` has its own cluster. In `auto` mode, a node learns that a
//! link is slow from earlier transfers, so each base crosses the link just before its target.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;

use crate::connection::{Connection, blob_path};
use crate::harness::admin::put_policy;
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::layers::{GO_GZIP, GZIP_ENCODINGS, Kind, Pair, ZSTD, pairs};
use crate::memory::idle_rss_mib;
use crate::regions::transferred_bytes;
use crate::report::Row;
use crate::usage::{proc_status_mib, reset_peak_rss};
use crate::{Testbed, measure_interleaved, median, pause, registry, seconds};

/// The bandwidth of the slow link, in bytes per second.
const SLOW_LINK_RATE: u64 = 2_000_000;
const SLOW_LINK_ROUND_TRIP: Duration = Duration::from_millis(50);
/// The pairs whose push is timed on the slow link.
const PUSHED_PAIRS: [&str; 4] = [
    "Python, Django patch release",
    "Node.js, five minor releases",
    "Java, JDBC driver patch release",
    "Go, patch release",
];
const PULLED_PAIR: &str = "Node.js, Mongoose patch release";
/// A node records its cached copies in the replicated state within this time.
const CACHE_REGISTRATION_DELAY: Duration = Duration::from_secs(2);
const FAST_LINK_ROUNDS: usize = 21;

/// Starts two regions with `replication.delta = mode`. Without a `round_trip`, they connect directly.
fn start(bed: &Testbed, mode: &str, round_trip: Option<Duration>) -> Cluster {
    let env = [
        ("ROADSTEAD_TEST__REPAIR", "off"),
        ("ROADSTEAD_RAFT__PROFILE", "continental"),
        ("ROADSTEAD_REPLICATION__DELTA", mode),
    ];
    let binary = bed.binary.clone();
    bed.run(Cluster::start_for_bench(2, &env, round_trip, binary))
}

fn start_on_slow_link(bed: &Testbed, mode: &str) -> Cluster {
    let cluster = start(bed, mode, Some(SLOW_LINK_ROUND_TRIP));
    cluster.slow_link(0, 1, SLOW_LINK_RATE);
    cluster
}

/// Returns one image for each layer.
fn images(layers: [Bytes; 2]) -> [Image; 2] {
    layers.map(|layer| Image::new("delta", vec![layer]))
}

fn find<'a>(pairs: &'a [Pair], name: &str) -> &'a Pair {
    let pair = pairs.iter().find(|pair| pair.name == name);
    pair.expect("the corpus has this pair")
}

fn push(address: SocketAddr, repository: &str, image: &Image) {
    Connection::new(address).push(repository, "latest", image);
}

/// Downloads and verifies the layer of `image`. A manifest GET would start a prefetch.
fn pull_layer(address: SocketAddr, repository: &str, image: &Image) {
    let (digest, bytes) = &image.blobs[1];
    Connection::new(address).verify(&blob_path(repository, digest), "", bytes);
}

/// Calls `work` concurrently with the address of `region` in each cluster.
fn in_each(clusters: &[Cluster], region: usize, work: &(dyn Fn(SocketAddr) + Sync)) {
    std::thread::scope(|scope| {
        for cluster in clusters {
            let address = registry(cluster, region);
            scope.spawn(move || work(address));
        }
    });
}

/// The duration of a transfer, and the blob data that crossed the link.
#[derive(Clone, Copy)]
struct Cost {
    seconds: f64,
    megabytes: f64,
}

/// Times `work`, which may push `image` to the first region, and then verifies the image in the
/// second region. A replica that is missing there is fetched, and counts as transferred.
fn measure(
    bed: &Testbed,
    cluster: &Cluster,
    (repository, image): (&str, &Image),
    work: impl FnOnce(),
) -> Cost {
    let before = transferred_bytes(bed, cluster);
    let seconds = seconds(work);
    pull_layer(registry(cluster, 1), repository, image);
    let megabytes = (transferred_bytes(bed, cluster) - before) / 1e6;
    Cost { seconds, megabytes }
}

fn measure_push(bed: &Testbed, cluster: &Cluster, repository: &str, image: &Image) -> Cost {
    let work = || push(registry(cluster, 0), repository, image);
    measure(bed, cluster, (repository, image), work)
}

/// Pushes the base of `pair` to all clusters, and then measures the push of its target in each.
fn measure_pair<const N: usize>(
    bed: &Testbed,
    clusters: &[Cluster; N],
    repository: &str,
    pair: &Pair,
) -> [Cost; N] {
    let [base, target] = images(pair.read(GO_GZIP));
    in_each(clusters, 0, &|address| push(address, repository, &base));
    std::array::from_fn(|i| measure_push(bed, &clusters[i], repository, &target))
}

/// Returns a row that compares the duration of a transfer with that of a plain transfer.
fn time_row(label: String, cost: Cost, off: Cost) -> Row {
    let (sent, plain) = (cost.megabytes, off.megabytes);
    Row::new(label, cost.seconds, "s")
        .baseline("off", off.seconds)
        .note(format!("{sent:.2} of {plain:.2} MB transferred"))
}

/// Measures the bytes that cross the link when each new version of a layer is pushed.
pub fn sizes(bed: &Testbed) {
    let pairs = pairs();
    let cluster = start(bed, "always", None);
    let (mut gzip_percentages, mut zstd_percentages) = (Vec::new(), Vec::new());
    for (i, pair) in pairs.iter().enumerate() {
        if pair.kind == Kind::Control {
            continue;
        }
        for (j, encoding) in pair.encodings().into_iter().enumerate() {
            let repository = format!("bench/app{i}-{j}");
            let [base, target] = images(pair.read(encoding));
            push(registry(&cluster, 0), &repository, &base);
            let cost = measure_push(bed, &cluster, &repository, &target);
            let size = target.blobs[1].1.len() as f64 / 1e6;
            let label = format!("{} ({})", pair.name, encoding.name);
            let row = Row::new(label, cost.megabytes, "MB")
                .baseline("blob size", size)
                .note(format!("{:.1} x fewer bytes", size / cost.megabytes));
            bed.report(row.note(format!("push {:.1} s", cost.seconds)));
            let percentages = match pair.kind {
                Kind::Dependency if encoding == ZSTD => &mut zstd_percentages,
                Kind::Dependency => &mut gzip_percentages,
                Kind::Application | Kind::Control => continue,
            };
            percentages.push(100.0 * cost.megabytes / size);
        }
    }
    let median_row = |format: &str, percentages: Vec<f64>| {
        let label = format!("Median of {} {format} dependency layers", percentages.len());
        let percentage = median(percentages);
        let note = format!("{:.1} x fewer bytes", 100.0 / percentage);
        Row::new(label, percentage, "% of the blob size").note(note)
    };
    bed.report(median_row("gzip", gzip_percentages));
    bed.report(median_row("zstd", zstd_percentages));
}

/// Measures pushes with `ack=2` over the slow link.
pub fn slow_push(bed: &Testbed) {
    let pairs = pairs();
    let clusters = ["auto", "off"].map(|mode| start_on_slow_link(bed, mode));
    for (i, name) in PUSHED_PAIRS.into_iter().enumerate() {
        let pair = find(&pairs, name);
        let [auto, off] = measure_pair(bed, &clusters, &format!("bench/app{i}"), pair);
        bed.report(time_row(format!("Push at 2 MB/s: {name}"), auto, off));
    }
}

/// Measures a cold pull over the slow link, in a region that has cached the previous version.
pub fn slow_pull(bed: &Testbed) {
    const REPOSITORY: &str = "bench/cold";
    let [base, target] = images(find(&pairs(), PULLED_PAIR).read(GO_GZIP));
    let clusters = ["auto", "off"].map(|mode| start_on_slow_link(bed, mode));
    for cluster in &clusters {
        let policy = json!({"ack": 1, "copies": 1});
        bed.run(put_policy(&cluster.client(0), "bench", policy));
    }
    in_each(&clusters, 0, &|address| push(address, REPOSITORY, &base));
    in_each(&clusters, 1, &|address| {
        pull_layer(address, REPOSITORY, &base);
    });
    in_each(&clusters, 0, &|address| push(address, REPOSITORY, &target));
    pause(CACHE_REGISTRATION_DELAY);
    let [auto, off] = clusters.each_ref().map(|cluster| {
        let work = || pull_layer(registry(cluster, 1), REPOSITORY, &target);
        measure(bed, cluster, (REPOSITORY, &target), work)
    });
    let label = format!("Cold pull at 2 MB/s: {PULLED_PAIR}");
    bed.report(time_row(label, auto, off));
}

/// Measures the overhead for layers that do not gain from a delta.
pub fn controls(bed: &Testbed) {
    let mut pairs = pairs();
    pairs.retain(|pair| pair.kind == Kind::Control);
    controls_on_slow_link(bed, &pairs);
    controls_on_fast_link(bed, &pairs);
}

fn report_overhead(bed: &Testbed, label: &str, cost: Cost, off: Cost) {
    let row = Row::new(format!("{label}: transferred"), cost.megabytes, "MB");
    bed.report(row.baseline("off", off.megabytes));
    let row = Row::new(format!("{label}: push time"), cost.seconds * 1e3, "ms");
    let row = row.baseline("off", off.seconds * 1e3);
    bed.report(row);
}

fn controls_on_slow_link(bed: &Testbed, pairs: &[Pair]) {
    let clusters = ["auto", "always", "off"].map(|mode| start_on_slow_link(bed, mode));
    for (i, pair) in pairs.iter().enumerate() {
        let [auto, always, off] = measure_pair(bed, &clusters, &format!("bench/app{i}"), pair);
        for (mode, cost) in [("auto", auto), ("always", always)] {
            report_overhead(bed, &format!("{} at 2 MB/s, {mode}", pair.name), cost, off);
        }
    }
}

/// Returns a gzip layer with another time in its header, and therefore another digest.
fn with_gzip_time(layer: &[u8], time: u32) -> Bytes {
    let mut bytes = layer.to_vec();
    bytes[4..8].copy_from_slice(&time.to_le_bytes());
    Bytes::from(bytes)
}

fn controls_on_fast_link(bed: &Testbed, pairs: &[Pair]) {
    for pair in pairs {
        let clusters = ["auto", "off"].map(|mode| start(bed, mode, None));
        let [base, target] = pair.read(GO_GZIP);
        let base = Image::new("delta", vec![base]);
        let mut megabytes = [0.0; 2];
        let medians: [f64; 2] = measure_interleaved(FAST_LINK_ROUNDS, |round, variant| {
            // In a shared repository, the target of the previous round would be a good base.
            let (cluster, repository) = (&clusters[variant], format!("bench/app{round}"));
            let target = Image::new("delta", vec![with_gzip_time(&target, round as u32)]);
            push(registry(cluster, 0), &repository, &base);
            let cost = measure_push(bed, cluster, &repository, &target);
            megabytes[variant] += cost.megabytes / FAST_LINK_ROUNDS as f64;
            cost.seconds
        });
        let [auto, off] = [0, 1].map(|variant| Cost {
            seconds: medians[variant],
            megabytes: megabytes[variant],
        });
        let label = format!("{} on an unthrottled link, auto", pair.name);
        report_overhead(bed, &label, auto, off);
    }
}

/// Returns a base and a target of about 900 MB, whose gzip members are the dependency layers.
fn large_layers() -> [Bytes; 2] {
    let pairs = pairs();
    let mut layers = [Vec::new(), Vec::new()];
    for encoding in GZIP_ENCODINGS {
        for pair in pairs.iter().filter(|pair| pair.kind == Kind::Dependency) {
            for (layer, member) in layers.iter_mut().zip(pair.read(encoding)) {
                layer.extend_from_slice(&member);
            }
        }
    }
    layers.map(Bytes::from)
}

/// Measures how far the resident memory of both nodes rises above its idle size while a large base
/// and its target are pushed. The base is included, because memory that a node retains from that
/// push would hide the growth during the next one.
pub fn peak_memory(bed: &Testbed) {
    const REPOSITORY: &str = "bench/large";
    let [base, target] = images(large_layers());
    let [(cost, growth), (plain_cost, plain_growth)] = ["always", "off"].map(|mode| {
        let cluster = start(bed, mode, None);
        let pids = [cluster.pid(0), cluster.pid(1)];
        let idle = pids.map(idle_rss_mib);
        pids.into_iter().for_each(reset_peak_rss);
        push(registry(&cluster, 0), REPOSITORY, &base);
        let cost = measure_push(bed, &cluster, REPOSITORY, &target);
        let growth = [0, 1].map(|i| proc_status_mib(pids[i], "VmHWM") - idle[i]);
        (cost, growth)
    });
    let layer = format!("a {} MB layer", target.blobs[1].1.len() / 1_000_000);
    for (i, node) in ["sender", "receiver"].into_iter().enumerate() {
        let label = format!("Memory growth of the {node} of {layer}, always");
        let row = Row::new(label, growth[i], "MiB").baseline("off", plain_growth[i]);
        bed.report(row);
    }
    let label = format!("Push of {layer} on an unthrottled link, always");
    bed.report(time_row(label, cost, plain_cost));
}
