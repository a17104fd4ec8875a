//! Defines the Prometheus metrics and sets up logging.
//!
//! Each node has its own metrics registry instead of a global one, so that the simulation can run
//! several nodes in one process.

mod fields;
mod jobs;
pub(crate) mod log;
mod loops;
mod scanners;
mod store;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) use jobs::{JobRecorder, JobRecords};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
pub(crate) use scanners::ScannerMetrics;
pub(crate) use store::StoreMetrics;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

use crate::model::topology::RegionName;
use crate::util::locks::Locked;
use crate::util::log_writer;
use crate::util::loop_panics::LoopPanics;
use crate::util::terminal::escape_json;
use crate::util::traces::Traces;

/// The label of `blob_fetches` and `blob_prefetches`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct FetchResult {
    /// `ok`, `next_holder` (another node that stores the blob was tried), `bad_digest`, `failed`,
    /// or `passed` (streamed to a client, not stored). For prefetches, `started` or `over_budget`.
    pub result: String,
}

/// The label of `blob_copies`, which counts transfers to other regions during uploads.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct CopyResult {
    /// `ok`, `failed`, `stalled`.
    pub result: String,
}

/// The label of `delta_transfers`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct DeltaResult {
    /// `ok`, `no_gain` (no part of the blob shrank) or `failed` (fell back to a plain transfer).
    pub result: &'static str,
}

/// The label of `plain_transfers`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct PlainReason {
    reason: &'static str,
}

/// The label of `leader_questions`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct LeaderQueryKind {
    /// Why the commit index was requested from the leader, such as `lease` (to renew the read
    /// lease), `read` (a read without a lease) or `miss` (something was not found locally).
    pub kind: String,
}

/// The labels of `region_bytes`. Only the node that starts a transfer counts it: the receiver for
/// the kinds `fetch` and `repair`, and the sender for `push` and `handed` (a forwarded upload).
///
/// Also the labels of `region_saved_bytes`, which the same node counts.
#[derive(Clone, Debug, Hash, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
pub struct RegionBytes {
    pub from: String,
    pub to: String,
    pub kind: String,
}

/// The label of `inventory_differences`. An inventory compares a node's blob files with the
/// replicas that the metadata records for it.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct InventoryDifference {
    /// `missing`: a replica is recorded but its file does not exist. `unrecorded`: the node has the
    /// file of a referenced blob, but no replica is recorded.
    pub kind: String,
}

/// The label of `scrub_found`. A scrub is a periodic integrity check of the stored blobs.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct Found {
    /// `corrupt`, `missing`, `checksums` (bad block checksums, rebuilt immediately) or `unread` (an
    /// I/O error; the file is left in place).
    pub kind: String,
}

/// The label of `scrub_settled`: how a corrupt or missing blob was resolved.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct ScrubResolution {
    /// `healed`, or `dropped` for a cached copy or a replica that is no longer needed.
    pub how: String,
}

/// The labels of a client request. The route is the same as in the access log.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct Request {
    pub route: &'static str,
    pub status: u32,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct Route {
    pub route: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct Upstream {
    pub upstream: String,
}

/// The label is `name` because Prometheus reserves `job` for the scrape configuration.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct JobName {
    pub name: String,
}

/// The target region of a measurement taken on this node.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct Region {
    pub to: String,
}

/// The label of `volume_stalled`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct VolumeName {
    /// `blobs` or `metadata`.
    pub volume: &'static str,
}

/// Log levels of libraries, unless the operator gives a complete filter.
///
/// `openraft::raft` logs the errors that it returns, including routine ones that the caller
/// retries, such as a membership change during a failover. The heartbeat worker logs an error only
/// when Raft has already shut down.
/// `rustls_platform_verifier` logs every rejected certificate, which its caller reports or expects.
const LIBRARY_LEVELS: &str = "openraft=error,openraft::raft=off,openraft::core::heartbeat::worker=off,\
    sled=warn,hyper=warn,h2=warn,tower=warn,reqwest=warn,rustls=warn,rustls_platform_verifier=off";

/// Builds the filter for `level`, which is either one level or a list of directives.
fn log_filter(level: &str) -> EnvFilter {
    if level.contains('=') {
        EnvFilter::new(level)
    } else {
        EnvFilter::new(format!("{level},{LIBRARY_LEVELS}"))
    }
}

/// Escapes the control characters that the JSON formatter leaves in strings. A write is one line.
struct JsonLines(log_writer::LogWriter);

impl io::Write for JsonLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0
            .write_all(escape_json(&String::from_utf8_lossy(line)).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Installs the global subscriber, which logs to stderr and exports spans to `traces`. Later calls
/// have no effect.
pub(crate) fn log_to_stderr(level: &str, json: bool, traces: Option<&Traces>) -> io::Result<()> {
    let lines = log_writer::writer(|dropped| {
        tracing::warn!(
            lines = dropped,
            "dropped log lines because the log reader is too slow"
        );
    })?;
    let logs = tracing_subscriber::fmt::layer();
    let logs = if json {
        logs.json()
            .flatten_event(true)
            .with_writer(move || JsonLines(lines.clone()))
            .boxed()
    } else {
        logs.with_writer(move || lines.clone())
            .fmt_fields(fields::Fields)
            .with_ansi(io::IsTerminal::is_terminal(&io::stderr()))
            .boxed()
    };
    // This fails only if a subscriber is already installed, which then stays in place.
    let _ = subscriber(logs, level, traces).try_init();
    Ok(())
}

/// Combines the layers as one list. If they were stacked, the subscriber would be asked about
/// disabled call sites too, and `tracing::enabled!` would make it drop its thread's next line.
fn subscriber(
    logs: Box<dyn Layer<tracing_subscriber::Registry> + Send + Sync>,
    level: &str,
    traces: Option<&Traces>,
) -> impl tracing::Subscriber + Send + Sync {
    let mut layers = vec![logs.with_filter(log_filter(level)).boxed()];
    layers.extend(traces.map(|traces| traces.layer().boxed()));
    tracing_subscriber::registry().with(layers)
}

/// The counters of a metric with [`RegionBytes`] labels, tracked separately because a `Family`
/// cannot be iterated.
#[derive(Clone, Debug, Default)]
struct RegionCounters(Arc<Mutex<BTreeMap<RegionBytes, Counter>>>);

impl RegionCounters {
    /// Returns the counter of `family` with these labels, and tracks it.
    fn track(
        &self,
        family: &Family<RegionBytes, Counter>,
        from: &RegionName,
        to: &RegionName,
        kind: &str,
    ) -> Counter {
        let labels = RegionBytes {
            from: from.to_string(),
            to: to.to_string(),
            kind: kind.to_owned(),
        };
        let counter = family.get_or_create(&labels).clone();
        let mut counters = self.0.locked();
        counters.insert(labels, counter.clone());
        counter
    }

    /// Returns the sum over all kinds for each pair of source and target region.
    fn totals(&self) -> BTreeMap<(String, String), u64> {
        let mut totals = BTreeMap::new();
        for (labels, counter) in &*self.0.locked() {
            let regions = (labels.from.clone(), labels.to.clone());
            *totals.entry(regions).or_default() += counter.get();
        }
        totals
    }
}

/// Defines [`Metrics`] from lines of the form `name: Type = "help" [by constructor];`.
macro_rules! metrics {
    ($($name:ident: $kind:ty = $what:literal $(by $new:expr)?;)*) => {
        /// The metrics of one node. Cheap to clone; clones share their values.
        #[derive(Clone, Debug)]
        pub struct Metrics {
            registry: Arc<Registry>,
            transfers: RegionCounters,
            savings: RegionCounters,
            pub(crate) jobs: JobRecords,
            pub(crate) loop_panics: LoopPanics,
            pub(crate) scanners: ScannerMetrics,
            pub(crate) store: StoreMetrics,
            pub(crate) log: log::LogMetrics,
            $(pub $name: $kind,)*
        }

        impl Metrics {
            pub fn new() -> Metrics {
                let mut registry = Registry::with_prefix("roadstead");
                $(
                    let $name: $kind = metrics!(@new $($new)?);
                    registry.register(stringify!($name), $what, $name.clone());
                )*
                let loop_panics = LoopPanics::default();
                registry.register_collector(Box::new(loop_panics.clone()));
                let metrics = Metrics {
                    scanners: ScannerMetrics::register(&mut registry),
                    store: StoreMetrics::register(&mut registry),
                    log: log::LogMetrics::register(&mut registry),
                    registry: Arc::new(registry),
                    transfers: RegionCounters::default(),
                    savings: RegionCounters::default(),
                    jobs: JobRecords::default(),
                    loop_panics,
                    $($name,)*
                };
                metrics.init_series();
                metrics
            }
        }
    };
    (@new) => { Default::default() };
    (@new $new:expr) => { $new };
}

// `docs/reference/metrics.md` tells operators how to interpret and act on each metric.
metrics! {
    http_requests: Family<Request, Counter> = "Number of completed client requests, by route and status code";
    http_request_seconds: Family<Route, Histogram, fn() -> Histogram> = "Time from the start of a request to the last byte of its response, in seconds"
        by Family::new_with_constructor(latencies);
    held_requests: Gauge = "Number of requests waiting for a leader, a replication acknowledgment or a region that stores a blob";
    marked_reads: Counter = "Number of reads marked as possibly stale because the leader could not confirm that this node is up to date";
    staleness_seconds: Gauge = "Seconds since this node last confirmed that it has every acknowledged write, or 0 if it is up to date";

    writable: Gauge = "Whether manifests can be pushed through this region (1) or not (0)";
    is_leader: Gauge = "Whether this node is the leader (1) or not (0)";
    leader_changes: Counter = "Number of leader changes seen by this node";
    leader_questions: Family<LeaderQueryKind, Counter> = "Number of requests to the leader for its commit index, by kind";
    write_seconds: Histogram = "Time until a metadata write is visible in every region that can serve up-to-date reads, in seconds"
        by latencies();
    open_files: Gauge = "Number of open file descriptors, including sockets";
    applied_index: Gauge = "Index of the last applied log entry";
    unapplied_entries: Gauge = "Number of entries in this node's log that have not been applied yet";
    state_differs: Gauge = "Whether another member has a different state at the same log index (1) or not (0)";
    snapshot_bytes_sent: Counter = "Snapshot bytes sent to nodes that are too far behind to catch up from the log";
    snapshot_bytes_received: Counter = "Snapshot bytes received by this node";

    region_up: Family<Region, Gauge> = "Whether the target region is reachable from this node (1) or not (0)";
    region_relayed: Family<Region, Gauge> = "Whether this node reaches the target region only through a relay (1) or not (0)";
    round_trip_seconds: Family<Region, Gauge<f64, AtomicU64>> = "Smoothed round-trip time to the target region, in seconds";
    clock_ahead_seconds: Gauge<f64, AtomicU64> = "Offset of this region's clock from the median of all regions, in seconds (positive if ahead)";
    region_bytes: Family<RegionBytes, Counter> = "Blob bytes transferred between regions, by kind of transfer";
    region_saved_bytes: Family<RegionBytes, Counter> = "Blob bytes that deltas saved in the transfers that this node started, by kind of transfer";
    delta_transfers: Family<DeltaResult, Counter> = "Number of blob transfers for which a delta was tried, by result";
    region_stored_ratio: Family<Region, Gauge<f64, AtomicU64>> = "Share of the registry's blob bytes that the target region stores as replicas, whatever the policy";
    region_behind_seconds: Family<Region, Gauge> = "Age of the oldest replica that the target region still lacks, in seconds";
    blobs_short: Gauge = "Number of referenced blobs that are under-replicated";
    quotas_nearly_full: Gauge = "Number of prefixes that use at least 85% of a quota";
    unmet_pushes: Gauge = "Number of pushes that were accepted with fewer regions than required and are still under-replicated";
    blob_fetches: Family<FetchResult, Counter> = "Number of blob fetches for pulls, prefetches and repairs, by result";
    blob_prefetches: Family<FetchResult, Counter> = "Number of missing blobs whose prefetch after a manifest read was started or skipped, by result";
    upstream_bytes: Family<Upstream, Counter> = "Blob bytes fetched from upstream registries";
    upstream_failures: Family<Upstream, Counter> = "Number of requests to upstream registries that failed or were rejected";
    blob_copies: Family<CopyResult, Counter> = "Number of blob transfers to other regions during uploads, by result";
    inventory_differences: Family<InventoryDifference, Counter> = "Number of mismatches found between this node's blob files and the metadata, by kind";

    disk_total_bytes: Gauge = "Size of the blob volume in bytes";
    disk_free_bytes: Gauge = "Free space on the blob volume in bytes";
    metadata_disk_total_bytes: Gauge = "Size of the metadata volume in bytes";
    metadata_disk_free_bytes: Gauge = "Free space on the metadata volume in bytes";
    volume_stalled: Family<VolumeName, Gauge> = "Whether writes to the volume hang or keep failing, or it is unmounted (1), or neither (0)";
    cache_evicted_bytes: Counter = "Bytes of cached blobs evicted to free up space";
    garbage_collected_blobs: Counter = "Number of unreferenced blobs deleted from this node by garbage collection";
    garbage_collected_bytes: Counter = "Bytes of unreferenced blobs deleted from this node by garbage collection";

    blob_blocks_bad: Counter = "Number of blocks on disk that failed checksum verification";
    scrub_bytes: Counter = "Blob bytes read by integrity checks on this node";
    scrub_found: Family<Found, Counter> = "Number of replica problems detected on this node, during or outside integrity checks, by kind";
    scrub_settled: Family<ScrubResolution, Counter> = "Number of corrupt or missing replicas that were repaired or are no longer needed";
    scrub_waiting: Gauge = "Number of corrupt or missing replicas awaiting repair";
    scrub_lost: Gauge = "Number of corrupt or missing blobs that have no intact replica in any region";
    scrub_last_complete_timestamp_seconds: Gauge = "Unix time of the last completed integrity check on this node, or 0 if there is none";
    quarantine_files: Gauge = "Number of corrupt files in quarantine";
    quarantine_bytes: Gauge = "Total size of the corrupt files in quarantine, in bytes";

    job_active: Family<JobName, Gauge> = "Whether this node runs the background job (1) or not (0)";
    job_consecutive_failures: Family<JobName, Gauge> = "Number of failed runs of the job since its last success, or 0 if this node does not run it";
    job_stalled: Family<JobName, Gauge> = "Whether the job's current run on this node has exceeded its time limit (1) or not (0)";
    job_last_success_timestamp_seconds: Family<JobName, Gauge> = "Unix time of the job's last successful run on this node, or 0 if there is none";
    job_last_error_timestamp_seconds: Family<JobName, Gauge> = "Unix time of the job's last failed run on this node, or 0 if there is none";

    transfer_overdue: Family<JobName, Gauge> = "Whether the scheduled import or export has missed a run or stopped reporting (1) or not (0)";
    transfer_failed: Family<JobName, Gauge> = "Whether the last completed run of the import or export failed (1) or not (0)";
    transfer_last_success_timestamp_seconds: Family<JobName, Gauge> = "Unix time at which the last successful run of the import or export ended, or 0 if there is none";

    backup_last_success_timestamp_seconds: Gauge = "Unix time at which the last successful backup with blobs was taken, or 0 if there is none";
    backup_last_metadata_timestamp_seconds: Gauge = "Unix time at which the last successful backup with or without blobs was taken, or 0 if there is none";

    certificate_expires_timestamp_seconds: Gauge = "Unix time at which this node's peer certificate expires, or 0 if it has none";
    // A family without labels, so that a node without client TLS exports no series.
    registry_certificate_expires_timestamp_seconds: Family<Vec<(String, String)>, Gauge> = "Unix time at which the certificate that this node presents to clients expires";
    drill_overdue: Family<Region, Gauge> = "Whether the scheduled drill of the region is overdue (1) or not (0)";
    drill_last_passed_timestamp_seconds: Gauge = "Unix time of the last successful drill, or 0 if there is none";

    token_issuers_unreachable: Gauge = "Number of CI token issuers whose keys this node cannot fetch";
    in_use_reports_denied: Gauge = "Number of reports that list images which their reporter may not protect";
    in_use_reports_overdue: Gauge = "Number of Kubernetes clusters whose report of images in use is overdue";
    in_use_pull_secrets_failing: Gauge = "Number of refreshed pull secrets that do not work or are overdue";
    running_images_unfetched: Gauge = "Number of running images that an upstream should cache, but has not";
    frozen_prefixes: Gauge = "Number of prefixes with the policy frozen";
    in_use_clusters_without_fallback: Gauge = "Number of Kubernetes clusters whose probes reach no second region";
    prefix_usage_bytes: Family<Vec<(&'static str, String)>, Gauge> = "Size of the blobs under each top-level prefix, if ops.usage_metrics is set";
    serving: Family<[(&'static str, &'static str); 1], Gauge<f64, AtomicU64>> = "Whether all (1), some (0.5) or none (0) of the pulls or pushes through this node can succeed";
    blobs_lost: Gauge = "Number of blobs that an image needs and no member stores";
    halted_log_index: Family<[(&'static str, String); 1], Gauge> = "The index of the log entry that this node cannot apply";
    serving_problem: Family<[(&'static str, String); 1], Gauge> = "Whether the cause stops requests through this node, or may do so";
    expiry_timestamp_seconds: Family<[(&'static str, &'static str); 1], Gauge> = "Unix time of the earliest expiry of this kind that needs attention, or 0 if there is none";
    credentials_rejected: Counter = "Number of client requests that failed with a credential that recently worked";
    condition: Family<[(&'static str, String); 2], Gauge> = "Number of conditions with this code and severity that concern this node or the whole cluster";
    failure_tolerance: Gauge = "Number of regions that can fail while the rest keep a quorum and can serve every image";
    arbiter_state: Family<[(&'static str, &'static str); 1], Gauge> = "Whether the arbiter of a cluster with two voters is in this state";
    regions: Family<[(&'static str, String); 1], Gauge> = "Number of regions in the cluster, as seen from this node's region";
    background_failures: Family<Route, Counter> = "Number of requests by replication rules that failed with a 5xx response, by route";
    drill_active: Gauge = "Whether a drill simulates a fault on this node";
    old_cluster_running: Gauge = "Whether a node from before the last restore responds at its old address";
    rollout_failed: Gauge = "Whether the last Helm rollout has left this region worse than before";
    secrets_key_missing: Gauge = "Whether secrets.key_file is unreadable or lacks the key of the cluster, so that the node could not restart";
    plain_transfers: Family<PlainReason, Counter> = "Number of blob transfers for which no delta was tried, by reason";
}

/// Returns a histogram whose buckets span a local read up to a push that waits for an election.
fn latencies() -> Histogram {
    Histogram::new([0.005, 0.02, 0.1, 0.5, 2.0, 10.0, 60.0])
}

/// The request metrics that the access log updates.
#[derive(Clone, Debug)]
pub struct HttpMetrics {
    requests: Family<Request, Counter>,
    seconds: Family<Route, Histogram, fn() -> Histogram>,
    background_failures: Family<Route, Counter>,
}

impl HttpMetrics {
    /// Records a completed request.
    pub fn record(&self, route: &'static str, status: u16, elapsed: Duration) {
        let status = u32::from(status);
        self.requests
            .get_or_create(&Request { route, status })
            .inc();
        let seconds = self.seconds.get_or_create(&Route { route });
        seconds.observe(elapsed.as_secs_f64());
    }

    /// Records that a request that failed with a 5xx response came from the node's own work.
    pub(crate) fn record_background_failure(&self, route: &'static str) {
        let failures = self.background_failures.get_or_create(&Route { route });
        failures.inc();
    }
}

impl Metrics {
    pub fn http(&self) -> HttpMetrics {
        HttpMetrics {
            requests: self.http_requests.clone(),
            seconds: self.http_request_seconds.clone(),
            background_failures: self.background_failures.clone(),
        }
    }

    /// Creates the known series at zero, so that alerts can detect their first increment.
    fn init_series(&self) {
        for route in [
            "token",
            "get-manifest",
            "get-blob",
            "put-manifest",
            "start-upload",
            "append-upload",
            "finish-upload",
        ] {
            drop(self.background_failures.get_or_create(&Route { route }));
            for status in [500, 503, 507] {
                drop(self.http_requests.get_or_create(&Request { route, status }));
            }
        }
        let owned = |name: &str| name.to_owned();
        for result in ["ok", "next_holder", "bad_digest", "failed", "passed"].map(owned) {
            drop(self.blob_fetches.get_or_create(&FetchResult { result }));
        }
        for result in ["started", "over_budget"].map(owned) {
            drop(self.blob_prefetches.get_or_create(&FetchResult { result }));
        }
        for reason in [
            "off",
            "fast_link",
            "small",
            "no_base",
            "no_match",
            "unsuitable",
        ] {
            drop(self.plain_transfers.get_or_create(&PlainReason { reason }));
        }
        for result in ["ok", "no_gain", "failed"] {
            drop(self.delta_transfers.get_or_create(&DeltaResult { result }));
        }
        for kind in ["missing", "unrecorded"].map(owned) {
            let difference = InventoryDifference { kind };
            drop(self.inventory_differences.get_or_create(&difference));
        }
        for kind in ["corrupt", "missing", "checksums", "unread"].map(owned) {
            drop(self.scrub_found.get_or_create(&Found { kind }));
        }
        for how in ["healed", "dropped"].map(owned) {
            drop(self.scrub_settled.get_or_create(&ScrubResolution { how }));
        }
    }

    /// Returns all metrics in the OpenMetrics text format.
    pub fn encode(&self) -> Result<String, std::fmt::Error> {
        // The process disables core dumps, which also hides its descriptors from other unprivileged
        // processes, so it has to count them itself.
        if let Ok(descriptors) = std::fs::read_dir("/proc/self/fd") {
            self.open_files
                .set(i64::try_from(descriptors.count()).unwrap_or(i64::MAX));
        }
        self.update_job_gauges();
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry)?;
        Ok(text)
    }

    fn update_job_gauges(&self) {
        for job in self.jobs.statuses() {
            let name = JobName { name: job.name };
            let set = |family: &Family<JobName, Gauge>, value: i64| {
                family.get_or_create(&name).set(value);
            };
            let failures = job.consecutive_failures.into();
            let last_success = (job.last_success_ms / 1000).cast_signed();
            let last_error = (job.last_error_ms / 1000).cast_signed();
            set(&self.job_active, job.active.into());
            set(&self.job_consecutive_failures, failures);
            set(&self.job_stalled, job.stalled.into());
            set(&self.job_last_success_timestamp_seconds, last_success);
            set(&self.job_last_error_timestamp_seconds, last_error);
        }
    }

    /// Returns the byte counter for transfers of one `kind` between two regions.
    pub(crate) fn bytes_between(&self, from: &RegionName, to: &RegionName, kind: &str) -> Counter {
        // A series that starts at zero lets `rate()` see the first saving.
        self.saved_between(from, to, kind);
        self.transfers.track(&self.region_bytes, from, to, kind)
    }

    /// Returns the counter of bytes that deltas have saved in such transfers.
    pub(crate) fn saved_between(&self, from: &RegionName, to: &RegionName, kind: &str) -> Counter {
        self.savings.track(&self.region_saved_bytes, from, to, kind)
    }

    /// Counts a blob transfer for which no delta was tried.
    pub(crate) fn record_plain(&self, reason: &'static str) {
        self.plain_transfers
            .get_or_create(&PlainReason { reason })
            .inc();
    }

    /// Counts a blob transfer for which a delta was tried.
    pub(crate) fn record_delta(&self, result: &'static str) {
        let transfers = &self.delta_transfers;
        transfers.get_or_create(&DeltaResult { result }).inc();
    }

    /// Returns the counter of bytes fetched from an upstream registry.
    pub(crate) fn upstream_bytes_counter(&self, upstream: &str) -> Counter {
        let upstream = upstream.to_owned();
        let counter = self.upstream_bytes.get_or_create(&Upstream { upstream });
        counter.clone()
    }

    /// Counts a failed request to an upstream registry.
    pub(crate) fn record_upstream_failure(&self, upstream: &str) {
        let upstream = upstream.to_owned();
        let failures = &self.upstream_failures;
        failures.get_or_create(&Upstream { upstream }).inc();
    }

    /// Returns the blob bytes transferred since startup for each pair of source and target region.
    pub fn traffic(&self) -> BTreeMap<(String, String), u64> {
        self.transfers.totals()
    }

    /// Like [`Self::traffic`], for the bytes that deltas have saved.
    pub(crate) fn saved_traffic(&self) -> BTreeMap<(String, String), u64> {
        self.savings.totals()
    }

    /// Counts a request in `held_requests` until the returned guard is dropped.
    pub fn hold(&self) -> HeldRequestGuard {
        self.held_requests.inc();
        HeldRequestGuard {
            gauge: self.held_requests.clone(),
        }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Metrics::new()
    }
}

/// Decrements `held_requests` when it is dropped.
pub struct HeldRequestGuard {
    gauge: Gauge,
}

impl Drop for HeldRequestGuard {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filtered_call_site_never_reaches_the_subscriber() {
        use tracing::callsite::{DefaultCallsite, Identifier};
        use tracing::{Level, Metadata, Subscriber, field::FieldSet, metadata::Kind};

        static SITE: DefaultCallsite = DefaultCallsite::new(&PROBE);
        static PROBE: Metadata<'static> = Metadata::new(
            "probe",
            "openraft",
            Level::DEBUG,
            None,
            None,
            None,
            FieldSet::new(&[], Identifier(&SITE)),
            Kind::HINT,
        );
        let interest = |level| {
            let logs = tracing_subscriber::fmt::layer().boxed();
            subscriber(logs, level, None).register_callsite(&PROBE)
        };
        assert!(interest("roadstead=debug").is_never());
        assert!(interest("openraft=debug").is_always());
    }

    #[test]
    fn raft_logs_fatal_errors_but_not_errors_that_it_returns() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let logs = tracing_subscriber::fmt()
            .with_env_filter(log_filter("info"))
            .with_writer(file.reopen().unwrap());
        tracing::subscriber::with_default(logs.finish(), || {
            tracing::error!(target: "openraft::raft::api::management", "retried");
            tracing::error!(target: "openraft::raft::stream_append", "retried");
            tracing::error!(target: "openraft::core::raft_core", "fatal");
        });
        let log = std::fs::read_to_string(file).unwrap();
        assert!(log.contains("fatal") && !log.contains("retried"), "{log}");
    }

    #[test]
    fn sent_and_saved_bytes_are_summed_separately() {
        let metrics = Metrics::new();
        let (r1, r2): (RegionName, RegionName) = ("r1".parse().unwrap(), "r2".parse().unwrap());
        metrics.bytes_between(&r1, &r2, "push").inc_by(10);
        let series = r#"roadstead_region_saved_bytes_total{from="r1",to="r2",kind="push"} 0"#;
        assert!(metrics.encode().unwrap().contains(series));
        metrics.saved_between(&r1, &r2, "push").inc_by(90);
        metrics.saved_between(&r1, &r2, "repair").inc_by(5);
        let total = |bytes: u64| BTreeMap::from([((r1.to_string(), r2.to_string()), bytes)]);
        assert_eq!(metrics.traffic(), total(10));
        assert_eq!(metrics.saved_traffic(), total(95));
    }

    #[test]
    fn dashboard_metrics_exist_at_startup() {
        let metrics = Metrics::new();
        let held = metrics.hold();
        let text = metrics.encode().unwrap();
        for line in [
            "roadstead_blob_fetches_total{result=\"ok\"} 0",
            "roadstead_blob_prefetches_total{result=\"over_budget\"} 0",
            "roadstead_held_requests 1",
            "roadstead_applied_index 0",
            "roadstead_leader_changes_total 0",
        ] {
            assert!(text.contains(line), "{line} is not in:\n{text}");
        }
        drop(held);
        let text = metrics.encode().unwrap();
        assert!(text.contains("roadstead_held_requests 0"));
    }
}
