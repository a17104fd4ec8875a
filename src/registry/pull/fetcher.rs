//! The [`BlobFetcher`] type, its in-memory state, and its choice of the nodes to fetch a blob from.
//!
//! There is at most one fetch per digest, however many readers wait for it.
//!
//! A holder is a node that the replicated state records as storing a blob, as a replica (`counted`)
//! or as a cached copy. A pass-through proxies a blob to a client without storing it. A `Budget` is
//! the total time that one request may spend waiting.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::blobs::{DigestLocks, Progress, RangeSet, UploadReader};
use crate::flow::rate_limit::RateLimit;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::peer::v1 as peer;
use crate::model::topology::NodeId;
use crate::registry::delta::service::Deltas;
use crate::registry::engine::pacer::Pacers;
use crate::registry::error::Error;
use crate::registry::links::table::Links;
use crate::registry::local::blobs::LocalBlobs;
use crate::registry::local::node::LocalNode;
use crate::registry::placement::queue::RepairQueue;
use crate::registry::pull::partial::Partials;
use crate::registry::types::Source;
use crate::registry::upstream::claims::Claims;
use crate::registry::upstream::origin::Origin;
use crate::util::budget::Budget;
use crate::util::locks::Locked;
use crate::util::telemetry::FetchResult;
use crate::util::volume::Stalled;

/// How long a peer gets to report whether it has a blob.
const STAT_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of consecutive attempts without data after which an upstream fetch fails.
pub(super) const MAX_UPSTREAM_ATTEMPTS: u32 = 5;
/// The length of a blob's tail, which readers get only after the digest is verified.
pub(super) const HELD_BACK_BYTES: u64 = 64 << 10;
/// The delay between attempts to find a responsive holder.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// How long a holder that sent corrupt data is tried last, unless it verifies its copy.
const SUSPECT_TTL: Duration = Duration::from_secs(600);
/// How long further failed fetches of a blob are neither logged nor counted.
const FAILURE_REPORT_INTERVAL: Duration = Duration::from_secs(60);
const MAX_REPORTED_FAILURES: usize = 4096;
/// The window of a link that has not been measured. It is larger than for pushes, because a client
/// waits for every round trip of the ramp-up.
const INITIAL_WINDOW_BYTES: u64 = 2 << 20;

/// Reads blobs from this node, from other regions or from an upstream registry.
pub(crate) struct BlobFetcher {
    pub(super) node: Arc<LocalNode>,
    pub(super) local: Arc<LocalBlobs>,
    pub(super) links: Arc<Links>,
    pub(super) claims: Arc<Claims>,
    pub(super) repairs: Arc<RepairQueue>,
    pub(super) deltas: Arc<Deltas>,
    pub(super) fetches: Fetches,
    pub(super) partials: Partials,
    pub(super) pacers: Pacers,
    /// The bandwidth limit that all background fetches share.
    repair_rate: RateLimit,
}

impl BlobFetcher {
    pub fn new(
        node: &Arc<LocalNode>,
        local: &Arc<LocalBlobs>,
        links: &Arc<Links>,
        claims: &Arc<Claims>,
        repairs: &Arc<RepairQueue>,
        deltas: &Arc<Deltas>,
        repair_rate: RateLimit,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: node.clone(),
            local: local.clone(),
            links: links.clone(),
            claims: claims.clone(),
            repairs: repairs.clone(),
            deltas: deltas.clone(),
            fetches: Fetches::default(),
            partials: Partials::default(),
            pacers: Pacers::new(INITIAL_WINDOW_BYTES),
            repair_rate,
        })
    }

    /// Deletes the data of interrupted fetches that has expired, or that occupies scarce disk space.
    pub async fn sweep(&self) {
        if !self.partials.is_empty() && !self.node.blobs.volume().is_stalled() {
            let (_, free_bytes) = self.node.blobs.measure_disk().await.unwrap_or_default();
            self.partials.sweep(free_bytes);
        }
    }

    /// Returns the running fetch of `digest`, if any.
    pub fn in_flight(&self, digest: &Digest) -> Option<Arc<Fetch>> {
        self.fetches.get(digest)
    }

    /// Asks `sources`, one of which sent corrupt data, to verify their copies. Until they have,
    /// they are tried last.
    pub fn mark_suspect(self: &Arc<Self>, sources: Vec<NodeId>, digest: &Digest) {
        for node in sources {
            self.fetches.mark_suspect(node, digest);
            let (fetcher, digest) = (self.clone(), digest.clone());
            self.node.tasks.spawn_until_stop(async move {
                match fetcher.node.peers.check_blob(node, &digest).await {
                    Ok(true) => fetcher.fetches.clear_suspect(node, &digest),
                    Ok(false) => {
                        tracing::warn!(%node, %digest, "a replica in another region failed verification and no longer counts toward replication")
                    }
                    Err(error) => {
                        tracing::info!(%node, %digest, %error, "failed to verify a suspect replica")
                    }
                }
            });
        }
    }

    /// Applies the bandwidth limit to a background fetch, and slows it further while the connection
    /// is congested (A13). It never stops the fetch, because the higher latency may be permanent.
    pub(super) async fn throttle(&self, from: NodeId, bytes: u64) {
        self.repair_rate.take(bytes).await;
        if self.node.peers.is_congested(from) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the recorded holders, nearest first. Those in this region come before all others.
    fn holders_by_distance(&self, digest: &Digest) -> io::Result<Vec<NodeId>> {
        let (recorded, peers) = (self.node.holders(digest)?, &self.node.peers);
        let mut nodes = peers.by_distance();
        nodes.retain(|node| recorded.iter().any(|holder| holder.node == *node));
        nodes.sort_by_cached_key(|node| {
            let region = peers.address(*node).map(|(region, _)| region);
            let is_local = region.as_ref() == Some(self.node.region());
            (
                !peers.is_responsive(*node),
                !peers.can_store(*node),
                !is_local,
            )
        });
        Ok(nodes)
    }

    /// Returns the first nodes to fetch from: the recorded holders that are reachable and not suspect.
    pub(super) fn nearest_holders(&self, digest: &Digest) -> io::Result<Vec<NodeId>> {
        let mut nodes = self.holders_by_distance(digest)?;
        nodes.retain(|node| {
            self.node.peers.is_reachable(*node)
                && self.fetches.suspected_at(*node, digest).is_none()
        });
        Ok(nodes)
    }

    /// Returns the nodes to fetch from if those in `tried` have failed: peers that report having the
    /// blob, and then the remaining holders. Suspects come last, the most recent one at the end.
    pub(super) async fn other_sources(
        &self,
        digest: &Digest,
        tried: &[NodeId],
    ) -> Result<Vec<NodeId>, Error> {
        let holders = self.holders_by_distance(digest)?;
        let mut others = self.node.peers.by_distance();
        others.retain(|node| !holders.contains(node) && !tried.contains(node));
        let others = others
            .into_iter()
            .map(|node| async move { self.has_file(node, digest).await.then_some(node) });
        let others: Vec<_> = futures_util::future::join_all(others).await;
        let mut nodes: Vec<NodeId> = others.into_iter().flatten().collect();
        nodes.extend(holders.into_iter().filter(|node| !tried.contains(node)));
        nodes.sort_by_cached_key(|node| self.fetches.suspected_at(*node, digest));
        Ok(nodes)
    }

    /// Returns whether the peer `node` reports in time that it stores the complete blob.
    pub(super) async fn has_file(&self, node: NodeId, digest: &Digest) -> bool {
        let request = peer::StatRequest {
            repository: String::new(),
            digest: digest.to_string(),
            further: Vec::new(),
        };
        let stat = self.node.peers.stat(node, request, STAT_TIMEOUT).await;
        stat.is_ok_and(|stat| stat.has_file)
    }

    /// Logs the first switch of a transfer to another holder. `failed` is the previous holder.
    pub(super) fn log_failover(&self, once: &Once, digest: &Digest, failed: Option<NodeId>) {
        once.call_once(|| {
            let address = failed.and_then(|node| self.node.peers.address(node));
            let region = address.map(|(region, _)| region.to_string());
            tracing::info!(
                %digest,
                region = region.as_deref(),
                "a node failed to deliver a blob in time; continuing from another node"
            );
        });
    }

    /// Increments the fetch metric with the given `result` label.
    pub(super) fn count_fetch(&self, result: &str) {
        let result = result.to_owned();
        let fetches = &self.node.metrics.blob_fetches;
        fetches.get_or_create(&FetchResult { result }).inc();
    }

    /// Returns an error that names the upstream if no region is recorded as holding the blob and
    /// the read should give up.
    pub(super) fn check_upstream_read(
        &self,
        digest: &Digest,
        origin: Option<&Origin>,
        failures: u32,
        budget: Budget,
    ) -> Result<(), Error> {
        match origin.filter(|_| failures >= MAX_UPSTREAM_ATTEMPTS || budget.is_spent()) {
            Some(origin) if self.node.holders(digest)?.is_empty() => {
                Err(not_cached(digest, origin))
            }
            _ => Ok(()),
        }
    }

    /// Returns the error for a read that has spent its budget. A blob without any replica has a
    /// condition of its own, and says nothing about the other pulls through this node.
    pub(super) fn read_timed_out(&self, digest: &Digest) -> Error {
        let error = holders_unreachable(digest);
        match self.node.holders(digest) {
            Ok(holders) if holders.is_empty() => Error::Declined(error.to_string()),
            _ => error,
        }
    }
}

/// The running fetches and the suspect holders.
#[derive(Default)]
pub(crate) struct Fetches {
    running: Mutex<HashMap<Digest, Arc<Fetch>>>,
    /// Held from the decision to start a fetch until it is registered.
    pub(super) start_locks: DigestLocks,
    /// When each node was suspected of having a corrupt copy of a blob.
    suspects: Mutex<HashMap<(NodeId, Digest), Instant>>,
    /// When a failed fetch of each blob was last reported.
    failures: Mutex<HashMap<Digest, Instant>>,
}

/// A running fetch, shared by its readers.
pub(crate) struct Fetch {
    pub(super) started_at: tokio::time::Instant,
    /// The staging file, which can be read while it is written.
    pub growing: UploadReader,
    /// The ranges that the staging file contains.
    pub written: watch::Receiver<RangeSet>,
    /// The ranges that clients are reading. An entry expires when its response ends.
    pub wanted: watch::Sender<Vec<Weak<Range<u64>>>>,
    /// Whether a client is waiting for the blob, in which case the fetch is not throttled.
    pub has_reader: AtomicBool,
    pub size: u64,
    /// The repository through which the fetch was started.
    pub repository: Option<RepositoryName>,
    /// Whether the fetch has been joined through another repository.
    pub is_shared: AtomicBool,
    /// The upstream that may supply the blob. If set, peers may read from this fetch.
    pub origin: Option<Origin>,
    /// Where the data currently comes from, or `None` until a source responds.
    pub source: watch::Receiver<Option<Source>>,
    pub status: watch::Receiver<FetchStatus>,
    /// Set before `status` reports a failure.
    pub failure: OnceLock<String>,
}

impl Fetch {
    /// Returns whether no client has asked for the blob yet.
    pub(super) fn is_background(&self) -> bool {
        !self.has_reader.load(Ordering::Relaxed)
    }

    /// Returns the repository whose blobs may serve as the base of a delta, if there is one.
    pub(super) fn base_repository(&self) -> Option<&RepositoryName> {
        let is_shared = self.is_shared.load(Ordering::Relaxed);
        self.repository.as_ref().filter(|_| !is_shared)
    }

    /// Gives priority to `range` until the caller drops it.
    pub(super) fn want(&self, range: &Arc<Range<u64>>) {
        self.wanted.send_modify(|wanted| {
            wanted.retain(|range| range.strong_count() > 0);
            wanted.push(Arc::downgrade(range));
        });
    }

    pub(super) fn wanted_ranges(&self) -> Vec<Range<u64>> {
        let wanted = self.wanted.borrow();
        let live = wanted.iter().filter_map(Weak::upgrade);
        // In a rollout, thousands of clients read the same range.
        let mut ranges = Vec::from_iter(live.map(|range| range.start..range.end));
        ranges.dedup();
        ranges
    }

    /// Returns whether all data has arrived and matches the digest.
    pub(super) fn is_verified(&self) -> bool {
        matches!(*self.growing.progress().borrow(), Progress::Done { .. })
    }

    /// Waits within the budget for the end of the fetch, and returns whether this node was unable to
    /// write the data.
    pub(super) async fn has_failed_locally(&self, budget: Budget) -> bool {
        let mut status = self.status.clone();
        let ended = status.wait_for(|status| *status != FetchStatus::Running);
        let ended = tokio::time::timeout_at(budget.deadline(), ended).await;
        matches!(ended, Ok(Ok(status)) if status.is_local_failure())
    }

    /// Waits until the blob is stored or the fetch has failed.
    pub async fn finished(&self) -> Result<(), Error> {
        let mut status = self.status.clone();
        let ended = status
            .wait_for(|status| *status != FetchStatus::Running)
            .await;
        match (ended.map(|status| *status), self.failure.get()) {
            (Ok(FetchStatus::Stored), _) => Ok(()),
            (Ok(FetchStatus::DiskFull), _) => Err(Error::DiskFull),
            (Ok(FetchStatus::Stalled), _) => Err(Stalled.into()),
            (Ok(FetchStatus::Failed), Some(reason)) => Err(Error::WaitedForPeer(reason.clone())),
            (_, Some(reason)) => Err(Error::Unavailable(reason.clone())),
            (_, None) => Err(Error::Unavailable("the fetch was canceled".to_owned())),
        }
    }
}

/// The status of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchStatus {
    Running,
    Stored,
    /// This node's disk has no space for the blob.
    DiskFull,
    /// Writes to this node's disk hang or keep failing.
    Stalled,
    /// Another operation of this node has failed, such as one write.
    LocalError,
    Failed,
}

impl FetchStatus {
    /// Returns whether the fetch has failed because of this node, so that a pass-through may work.
    pub(super) fn is_local_failure(self) -> bool {
        matches!(
            self,
            FetchStatus::DiskFull | FetchStatus::Stalled | FetchStatus::LocalError
        )
    }
}

/// Returns the error for a read that found no responsive holder within its budget.
pub(super) fn holders_unreachable(digest: &Digest) -> Error {
    Error::WaitedForPeer(format!(
        "the regions that store {digest} are unreachable or cannot read it; check \
         `roadstead status` for a region that is down, a failing bucket or a lost blob"
    ))
}

/// Returns the error for a blob that no region has and that the upstream did not deliver.
pub(super) fn not_cached(digest: &Digest, origin: &Origin) -> Error {
    let host = &origin.upstream.settings.host;
    let detail = match origin.remote.last_error() {
        Some(error) => format!(": {error}"),
        None => "; run `roadstead upstream test`".to_owned(),
    };
    Error::Unavailable(format!(
        "blob {digest} is not cached, and {host} did not send it{detail}"
    ))
}

impl Fetches {
    fn running(&self) -> MutexGuard<'_, HashMap<Digest, Arc<Fetch>>> {
        self.running.locked()
    }

    pub(super) fn get(&self, digest: &Digest) -> Option<Arc<Fetch>> {
        self.running().get(digest).cloned()
    }

    /// Registers `fetch`. The caller must hold the digest's start lock.
    pub(super) fn add(&self, digest: &Digest, fetch: Arc<Fetch>) {
        self.running().insert(digest.clone(), fetch);
    }

    pub(super) fn remove(&self, digest: &Digest) {
        self.running().remove(digest);
    }

    /// Records a failed fetch. Returns whether to report it, which is once per blob and interval.
    pub(super) fn record_failure(&self, digest: &Digest) -> bool {
        let mut failures = self.failures.locked();
        let reported_at = failures.get(digest);
        if reported_at.is_some_and(|at| at.elapsed() < FAILURE_REPORT_INTERVAL) {
            return false;
        }
        if failures.len() >= MAX_REPORTED_FAILURES {
            failures.clear();
        }
        failures.insert(digest.clone(), Instant::now());
        true
    }

    pub(super) fn mark_suspect(&self, node: NodeId, digest: &Digest) {
        let mut suspects = self.suspects.locked();
        suspects.retain(|_, since| since.elapsed() < SUSPECT_TTL);
        suspects.insert((node, digest.clone()), Instant::now());
    }

    pub(super) fn clear_suspect(&self, node: NodeId, digest: &Digest) {
        let mut suspects = self.suspects.locked();
        suspects.remove(&(node, digest.clone()));
    }

    /// Returns since when `node` has been suspect, or `None` if it is not.
    pub(super) fn suspected_at(&self, node: NodeId, digest: &Digest) -> Option<Instant> {
        let suspects = self.suspects.locked();
        let since = suspects.get(&(node, digest.clone())).copied();
        since.filter(|since| since.elapsed() < SUSPECT_TTL)
    }

    /// Returns whether a node may have sent corrupt data for the blob, and has not been cleared.
    pub(super) fn has_suspect(&self, digest: &Digest) -> bool {
        let suspects = self.suspects.locked();
        let mut entries = suspects.iter();
        entries.any(|((_, blob), since)| blob == digest && since.elapsed() < SUSPECT_TTL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;

    #[tokio::test(start_paused = true)]
    async fn failures_are_reported_once_per_blob_and_interval() {
        let fetches = Fetches::default();
        let lost = Digest::of(Algorithm::Sha256, b"lost");
        let other = Digest::of(Algorithm::Sha256, b"other");
        for _interval in 0..2 {
            assert!(fetches.record_failure(&lost));
            assert!(fetches.record_failure(&other));
            tokio::time::advance(FAILURE_REPORT_INTERVAL / 2).await;
            assert!(!fetches.record_failure(&lost));
            tokio::time::advance(FAILURE_REPORT_INTERVAL / 2).await;
        }
    }
}
