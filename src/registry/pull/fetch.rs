//! Fetches a blob from other regions or an upstream registry, and stores it on this node.
//!
//! One background task runs per digest. Peers deliver ranges in parallel. Suspect nodes and
//! upstreams deliver one at a time, each from the first missing byte.
//!
//! Holders, the nodes that are recorded as storing the blob, are tried before the upstream. So that
//! the upstream sends a blob only once, one node claims that download and the others read from it.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Once, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::topology::NodeId;
use crate::registry::error::Error;
use crate::registry::pull::delta::DeltaFetch;
use crate::registry::pull::download::Download;
use crate::registry::pull::fetcher::{
    BlobFetcher, Fetch, FetchStatus, HELD_BACK_BYTES, MAX_UPSTREAM_ATTEMPTS, RETRY_INTERVAL,
    not_cached,
};
use crate::registry::pull::parallel::read_in_parallel;
use crate::registry::types::Source;
use crate::registry::upstream::origin::Origin;

/// How long other regions read a blob from the node that claimed its upstream fetch.
const CLAIM_TTL: Duration = Duration::from_secs(600);
/// The most bytes for which finishing a running response is faster than requesting ranges.
const MAX_SEQUENTIAL_BYTES: u64 = 1 << 20;
/// The number of a blob's repositories among which a repair looks for one that is no recycle bin.
const MAX_REPAIR_REPOSITORIES: usize = 4;

/// Where a blob is fetched for.
#[derive(Clone, Copy, Default)]
pub(crate) struct Scope<'a> {
    /// The repository whose blobs may serve as the base of a delta. `None` rules out a delta.
    pub repository: Option<&'a RepositoryName>,
    /// The upstream that may supply the blob.
    pub origin: Option<&'a Origin>,
    /// The account whose share of the transfer budget applies. Empty for this node's own reads.
    pub account: &'a str,
}

impl<'a> Scope<'a> {
    /// Returns the scope of a fetch that is served only by other regions.
    fn of(repository: Option<&'a RepositoryName>) -> Self {
        Scope {
            repository,
            ..Scope::default()
        }
    }
}

/// The reason for a fetch, which determines its priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A client is waiting. The blob becomes a cached copy.
    Read,
    /// A client will probably ask for the blob. Throttled until then, and otherwise like `Read`.
    Prefetch,
    /// A background repair, which is throttled. The blob becomes a replica.
    Repair,
}

/// The state in which the caller found this node's copy of a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocalCopy {
    /// There was no copy. One that has arrived since makes a fetch unnecessary.
    Missing,
    /// The copy could not be read, so the blob is fetched even if its file exists.
    Unreadable,
}

/// How a fetched blob was stored.
enum StoredAs {
    /// As a cached copy of a blob that other regions hold.
    Cached,
    /// With a local link (a temporary permission for the repository to read the blob), like an
    /// upload, because the replicated state has no such link yet.
    Linked,
    /// As a replica of a referenced blob that only the upstream could supply. No manifest follows
    /// that would record it.
    Replica,
}

impl BlobFetcher {
    /// Joins the running fetch of `digest`, or starts one. Returns `None` if the blob was missing
    /// and has been stored since. The `wanted` range has priority until the caller drops it.
    pub(super) async fn start_or_join(
        self: &Arc<Self>,
        digest: &Digest,
        size: u64,
        purpose: Purpose,
        scope: Scope<'_>,
        local_copy: LocalCopy,
        wanted: Option<&Arc<Range<u64>>>,
    ) -> io::Result<Option<Arc<Fetch>>> {
        let _starting = self.fetches.start_locks.lock(digest).await;
        if let Some(fetch) = self.fetches.get(digest) {
            if purpose == Purpose::Read {
                fetch.has_reader.store(true, Ordering::Relaxed);
                let is_other = scope.repository != fetch.repository.as_ref();
                fetch.is_shared.fetch_or(is_other, Ordering::Relaxed);
            }
            if let Some(range) = wanted {
                fetch.want(range);
            }
            return Ok(Some(fetch));
        }
        // A fetch stores its blob before it unregisters, so one of these two checks finds it.
        if local_copy == LocalCopy::Missing && self.node.blobs.stat(digest).await?.is_some() {
            return Ok(None);
        }
        let staging = self.node.blobs.staging();
        let (assembly, senders) = match self.partials.take(digest, size) {
            Some(partial) => (partial.assembly, partial.senders),
            None => {
                staging.make_space_for(size).await?;
                (
                    Arc::new(staging.assemble(digest.algorithm()).await?),
                    BTreeSet::new(),
                )
            }
        };
        let (source, source_rx) = watch::channel(None);
        let (status, status_rx) = watch::channel(FetchStatus::Running);
        let fetch = Arc::new(Fetch {
            started_at: tokio::time::Instant::now(),
            growing: assembly.follow(),
            written: assembly.written(),
            wanted: watch::Sender::new(wanted.into_iter().map(Arc::downgrade).collect()),
            has_reader: AtomicBool::new(purpose == Purpose::Read),
            size,
            repository: scope.repository.cloned(),
            is_shared: AtomicBool::new(false),
            origin: scope.origin.cloned(),
            source: source_rx,
            status: status_rx,
            failure: OnceLock::new(),
        });
        self.fetches.add(digest, fetch.clone());
        let download = Arc::new(Download {
            fetcher: self.clone(),
            digest: digest.clone(),
            delta_start: AtomicU64::new(size),
            fetch: fetch.clone(),
            assembly,
            source,
            kind: match purpose {
                Purpose::Read | Purpose::Prefetch => "fetch",
                Purpose::Repair => "repair",
            },
            senders: Mutex::new(senders),
            failover_log: Once::new(),
        });
        let (fetcher, digest, running) = (self.clone(), digest.clone(), fetch.clone());
        self.node.tasks.spawn(async move {
            let result = fetcher.transfer(download.clone()).await;
            let ended = match &result {
                Ok(_) => FetchStatus::Stored,
                Err(Error::DiskFull) => FetchStatus::DiskFull,
                Err(_) if fetcher.node.blobs.volume().is_stalled() => FetchStatus::Stalled,
                Err(Error::Internal(_)) => FetchStatus::LocalError,
                Err(_) => FetchStatus::Failed,
            };
            // The readers of a small blob learn of a failure only when its file is deleted.
            if ended == FetchStatus::Failed && size > HELD_BACK_BYTES {
                fetcher
                    .partials
                    .keep(&digest, size, &download.assembly, download.senders());
            }
            drop(download);
            fetcher.fetches.remove(&digest);
            // A waiting client restarts a failed fetch several times per second.
            let outcome = match &result {
                Ok(_) => Some("ok"),
                Err(Error::DigestMismatch(_)) => Some("bad_digest"),
                Err(_) => fetcher.fetches.record_failure(&digest).then_some("failed"),
            };
            if let Some(outcome) = outcome {
                fetcher.count_fetch(outcome);
            }
            if let Err(error) = &result {
                if outcome.is_some()
                    && (purpose != Purpose::Repair || fetcher.node.record_failed_fetch(&digest))
                {
                    tracing::info!(%digest, error = error.with_cause(), "failed to fetch a blob");
                }
                running.failure.get_or_init(|| error.to_string());
            }
            drop(running);
            status.send_replace(ended);
            if matches!(result, Ok(StoredAs::Replica)) {
                let registered = fetcher.repairs.register_replica(&digest);
                let stop = fetcher.node.tasks.stop_token();
                stop.run_until_cancelled(registered).await;
            } else if purpose != Purpose::Repair && matches!(result, Ok(StoredAs::Cached)) {
                fetcher.repairs.register_cached(&digest);
            } else if result.is_ok() && fetcher.node.drain_record().is_ok_and(|own| own.is_some()) {
                // This node issues no receipts, so the manifest does not record its copy.
                let referenced = fetcher.node.wait_until_referenced(&digest, CLAIM_TTL);
                if fetcher
                    .node
                    .tasks
                    .stop_token()
                    .run_until_cancelled(referenced)
                    .await
                    == Some(true)
                {
                    fetcher.repairs.register_cached(&digest);
                }
            }
        });
        Ok(Some(fetch))
    }

    /// Downloads a blob from its holders and then from the upstream, if any, and stores it.
    async fn transfer(self: &Arc<Self>, download: Arc<Download>) -> Result<StoredAs, Error> {
        let (digest, size) = (&download.digest, download.fetch.size);
        let origin = download.fetch.origin.as_ref();
        let is_new = origin.is_some() && self.node.view().blob(digest)?.is_none();
        if !is_new {
            // Shutdown does not wait for a throttled fetch.
            tokio::select! {
                result = self.transfer_from_holders(&download) => result?,
                () = self.node.tasks.stopped() => {
                    return Err(Error::Declined("this node is stopping".to_owned()));
                }
            }
        }
        let mut is_from_upstream = false;
        if let Some(origin) = origin {
            is_from_upstream = self.transfer_from_upstream(&download, origin).await?;
        }
        if !download.rest().is_empty() {
            if let Some(origin) = origin.filter(|_| is_new) {
                return Err(not_cached(digest, origin));
            }
            return Err(Error::WaitedForPeer(format!(
                "no reachable region has a complete replica of {digest}"
            )));
        }
        let upload = download.assembly.complete(size).await?;
        let stored = self.local.store(upload, digest).await.map(|_| ());
        if let Err(Error::DigestMismatch(_)) = &stored {
            self.mark_suspect(download.senders(), digest);
        }
        stored?;
        // The blob may have come from holders that store it for another repository.
        let view = self.node.view();
        if let Some(Origin { repository, .. }) = origin
            && (is_from_upstream || !is_new && !view.is_blob_linked(repository, digest)?)
        {
            let index = view.applied_index()?;
            self.links.create(repository, digest, index).await?;
            let is_replica = is_from_upstream
                && view.blob_references(digest)?.refs > 0
                && self.node.drain_record()?.is_none()
                && self.node.may_store(digest, None)?;
            return Ok(match is_replica {
                true => StoredAs::Replica,
                false => StoredAs::Linked,
            });
        }
        Ok(StoredAs::Cached)
    }

    /// Tries all nodes that have the blob, in rounds, until it is complete or a round delivers nothing.
    ///
    /// Such a round is repeated once if a holder responded. The responses to clients have then begun,
    /// and the round may have consisted of a single request whose connection broke.
    async fn transfer_from_holders(&self, download: &Arc<Download>) -> Result<(), Error> {
        Box::pin(DeltaFetch::wait_for_base(download)).await;
        let mut may_repeat = true;
        let nearest = self.nearest_holders(&download.digest)?;
        let mut delta = DeltaFetch::claim(download, &nearest);
        loop {
            let (before, source) = (download.assembly.bytes(), download.source.subscribe());
            let nearest = self.nearest_holders(&download.digest)?;
            let plain = self.transfer_from(download, &nearest);
            if let Some(delta) = delta.take() {
                tokio::try_join!(Box::pin(delta.run()).map(Ok), plain)?;
            } else {
                plain.await?;
            }
            if !download.is_complete() {
                let others = self.other_sources(&download.digest, &nearest).await?;
                self.transfer_from(download, &others).await?;
            }
            let has_advanced = download.assembly.bytes() > before;
            let has_responded = source.has_changed().unwrap_or(false);
            let continues = has_advanced || (has_responded && may_repeat);
            if download.is_complete() || !continues {
                return Ok(());
            }
            may_repeat = has_advanced;
        }
    }

    /// Fetches from `nodes` until the blob is complete or each of them has failed.
    async fn transfer_from(&self, download: &Arc<Download>, nodes: &[NodeId]) -> Result<(), Error> {
        let (mut parallel, mut sequential) = (Vec::new(), Vec::new());
        for node in nodes {
            // A holder suspected of corruption is read alone, so it cannot spoil a parallel fetch.
            if download.fetch.size > 0
                && self.fetches.suspected_at(*node, &download.digest).is_none()
            {
                parallel.push(*node);
            } else {
                sequential.push(*node);
            }
        }
        read_in_parallel(download.clone(), parallel).await?;
        for node in sequential {
            if !download.is_complete() {
                download.read_sequentially(node).await?;
            }
        }
        Ok(())
    }

    /// Fetches a blob as a replica at background priority, and waits until it is stored.
    pub async fn fetch_for_repair(
        self: &Arc<Self>,
        digest: &Digest,
        size: u64,
    ) -> Result<(), Error> {
        let names = self
            .node
            .view()
            .repositories_with(digest, MAX_REPAIR_REPOSITORIES)?;
        let repository: Option<RepositoryName> = names.iter().find_map(|name| name.parse().ok());
        self.fetch_and_wait(
            digest,
            size,
            Purpose::Repair,
            Scope::of(repository.as_ref()),
        )
        .await
    }

    /// Like [`Self::fetch_for_repair`], for a cached copy.
    pub(super) async fn prefetch_blob(
        self: &Arc<Self>,
        repository: &RepositoryName,
        digest: &Digest,
        size: u64,
    ) -> Result<(), Error> {
        self.fetch_and_wait(digest, size, Purpose::Prefetch, Scope::of(Some(repository)))
            .await
    }

    async fn fetch_and_wait(
        self: &Arc<Self>,
        digest: &Digest,
        size: u64,
        purpose: Purpose,
        scope: Scope<'_>,
    ) -> Result<(), Error> {
        let fetch = self.start_or_join(digest, size, purpose, scope, LocalCopy::Missing, None);
        match fetch.await? {
            Some(fetch) => fetch.finished().await,
            None => Ok(()),
        }
    }

    /// Stores a blob on this node and links it to the cached repository. Returns false if the
    /// upstream lacks the blob.
    pub async fn fetch_from_upstream(
        self: &Arc<Self>,
        origin: &Origin,
        digest: &Digest,
    ) -> Result<bool, Error> {
        let index = self.node.view().applied_index()?;
        // The bytes may be here for a private repository, and naming a digest gives no right to
        // them (I2).
        let Some(size) = origin.blob_size(digest).await? else {
            return Ok(false);
        };
        let scope = Scope {
            origin: Some(origin),
            ..Scope::of(Some(&origin.repository))
        };
        let fetch =
            self.start_or_join(digest, size, Purpose::Read, scope, LocalCopy::Missing, None);
        if let Some(fetch) = origin.activity.during(Box::pin(fetch)).await? {
            let mut before = 0;
            // Once all data has arrived, the remaining work is local.
            let has_advanced = || {
                let received = fetch.written.borrow().bytes();
                std::mem::replace(&mut before, received) != received || received == size
            };
            origin
                .activity
                .track(fetch.finished(), has_advanced)
                .await?;
        }
        let link = self.links.create(&origin.repository, digest, index);
        origin.activity.during(Box::pin(link)).await?;
        Ok(true)
    }

    /// Fetches the rest of a blob from the upstream, or from the node that claimed its fetch.
    /// Returns whether this node completed it from the upstream itself.
    async fn transfer_from_upstream(
        &self,
        download: &Arc<Download>,
        origin: &Origin,
    ) -> Result<bool, Error> {
        let digest = &download.digest;
        let (own_id, mut failed_node, mut attempts) = (self.node.id(), None, 0);
        while !download.rest().is_empty() && attempts < MAX_UPSTREAM_ATTEMPTS {
            let rest = download.rest();
            let key = format!("{} {digest}", origin.repository);
            let node = self.claims.claim(key, CLAIM_TTL, failed_node).await;
            let bytes = if node == own_id {
                let bytes = origin
                    .read_blob(digest, rest.start, &self.node.metrics)
                    .await?;
                let source = Source::Upstream(origin.upstream.name.clone());
                download.source.send_replace(Some(source));
                bytes
            } else if let Some(bytes) = download.open(node, rest.clone()).await {
                bytes
            } else {
                failed_node = Some(node);
                attempts += 1;
                continue;
            };
            tokio::select! {
                written = download.write(rest.clone(), bytes) => {
                    written?;
                }
                () = self.wait_for_ranged_source(download, node), if node != own_id => {
                    self.transfer_from(download, &[node]).await?;
                }
            }
            if download.rest() == rest {
                failed_node = (node != own_id).then_some(node);
                attempts += 1;
                tokio::time::sleep(RETRY_INTERVAL * attempts).await;
            } else {
                attempts = 0;
            }
            if download.rest().is_empty() {
                return Ok(node == own_id);
            }
        }
        Ok(false)
    }

    /// Waits until `claimant` has stored the blob and can deliver the rest faster in ranges. That
    /// is the case seconds before its replica is registered. May never return.
    async fn wait_for_ranged_source(&self, download: &Download, claimant: NodeId) {
        let is_faster = || {
            let rest = download.rest();
            let serves_ranges = self.node.peers.health(claimant).is_some();
            serves_ranges && rest.end - rest.start > MAX_SEQUENTIAL_BYTES
        };
        loop {
            if is_faster() && self.has_file(claimant, &download.digest).await {
                return;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
