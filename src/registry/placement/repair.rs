//! Fetches replicas to this node, for repairs that the leader requests (D5) and for prefetches that
//! an operator requests. A blob that is already here is only registered (A11).
//!
//! Registering a blob records in the replicated state that this node has it, either as a replica or
//! as a cached copy, which does not count toward durability.
//!
//! New replicas and cached copies are registered in batches. The queues are not persistent, so a
//! request must be repeated after a restart.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::registry::error::Error;
use crate::registry::local::node::LocalNode;
use crate::registry::placement::headroom::Headroom;
use crate::registry::placement::inventory::Inventory;
use crate::registry::placement::queue::{
    FirstFillPriority, MAX_QUEUED_PREFETCHES, RepairQueue, SizedBlob,
};
use crate::registry::pull::fetcher::BlobFetcher;
use crate::state::query::Blob;
use crate::util::backoff::Backoff;
use crate::util::budget::Budget;
use crate::util::disk_io::may_block;
use crate::util::loops::Source;

/// Limits concurrent repairs to 32 small blobs or 4 large ones.
pub(super) const MAX_PERMITS: u32 = 32;
/// A repair takes one permit per this many bytes, up to a quarter of all permits.
const BYTES_PER_PERMIT: u64 = 1 << 20;
/// The minimum time between two log entries that register the same kind of copy.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds the size of one log entry (A25).
const MAX_BATCH_LEN: usize = 2000;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Short, because the record of a cached copy is only a hint.
const HINT_TIMEOUT: Duration = Duration::from_secs(5);
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_PREFETCHES: usize = 4;
const MAX_PREFETCH_ATTEMPTS: u32 = 5;
const PREFETCH_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

pub(super) fn permits(size: u64) -> u32 {
    let permits = size
        .div_ceil(BYTES_PER_PERMIT)
        .clamp(1, u64::from(MAX_PERMITS / 4));
    u32::try_from(permits).unwrap_or(MAX_PERMITS)
}

/// Creates replicas on this node in the background.
pub(crate) struct Repairer {
    pub(in crate::registry) node: Arc<LocalNode>,
    pub(in crate::registry) fetcher: Arc<BlobFetcher>,
    pub(in crate::registry) inventory: Arc<Inventory>,
    pub(in crate::registry) repairs: Arc<RepairQueue>,
    pub(in crate::registry) headroom: Headroom,
}

impl Repairer {
    /// Queues repairs until the queue is full, and returns how many of `blobs` were accepted. A
    /// node that cannot store blobs accepts none.
    pub fn enqueue(&self, blobs: &[SizedBlob]) -> usize {
        if !self.node.peers.can_store(self.node.id()) {
            return 0;
        }
        // While another region is down, the repairs are more urgent than the first fill.
        if !self.repairs.has_first_fill() || self.is_any_data_node_down().unwrap_or(true) {
            return self.repairs.add(blobs);
        }
        match self.urgent_repairs(blobs) {
            Ok(urgent) => self.repairs.add_during_first_fill(blobs, &urgent),
            Err(error) => {
                tracing::warn!(%error, "failed to check which repairs are urgent; accepting all");
                self.repairs.add(blobs)
            }
        }
    }

    /// Returns those of `blobs` whose repair precedes the first fill.
    fn urgent_repairs(&self, blobs: &[SizedBlob]) -> io::Result<HashSet<Digest>> {
        if !self.repairs.admits_urgent_repairs() {
            return Ok(HashSet::new());
        }
        let view = self.node.view();
        let digests = blobs.iter().map(|(digest, _)| digest);
        may_block(|| view.under_replicated_in_other_regions(self.node.region(), digests))
    }

    fn is_any_data_node_down(&self) -> io::Result<bool> {
        let node = &self.node;
        let mut others = node.view().nodes()?;
        others.retain(|other| other.id != node.id() && other.keeps_blobs() && other.boot > 0);
        Ok(others
            .iter()
            .any(|other| !other.draining && !node.peers.is_reachable(other.id)))
    }

    /// Returns whether a transfer of `blob` must wait, because the blob has enough replicas and the
    /// repairs need the link.
    pub(super) fn must_yield(&self, blob: &Blob) -> io::Result<bool> {
        Ok(self.repairs.is_backed_up(Instant::now())
            && !self.node.view().is_under_replicated(blob)?)
    }

    /// Makes repairs and the backfill yield to the first fill, until the result is dropped.
    pub fn prioritize_first_fill(&self) -> FirstFillPriority {
        FirstFillPriority::new(&self.repairs)
    }

    /// Runs queued repairs concurrently. A failed repair is not retried here.
    pub async fn run_repairs(self: Arc<Self>, mut queue: Source<mpsc::Receiver<SizedBlob>>) {
        let semaphore = Arc::new(Semaphore::new(MAX_PERMITS as usize));
        while let Some((digest, size)) = queue.recv().await {
            let Ok(permits) = semaphore.clone().acquire_many_owned(permits(size)).await else {
                return;
            };
            let repairer = self.clone();
            self.node.tasks.spawn_until_stop(async move {
                let requested = RequestedRepair(&repairer, &digest);
                // The request can overtake the manifest, on which the policy and the delta bases
                // depend. After a timeout, the leader asks again.
                if repairer
                    .node
                    .wait_until_referenced(&digest, MANIFEST_TIMEOUT)
                    .await
                    && let Err(error) = repairer.replicate_here(&digest, size).await
                    && repairer.node.record_failed_fetch(&digest)
                {
                    tracing::info!(%digest, error = error.with_cause(), "failed to replicate a blob to this node");
                }
                drop(requested);
                drop(permits);
            });
        }
    }

    /// Fetches a blob if this node lacks it and may store it, and queues its registration.
    pub(super) async fn replicate_here(&self, digest: &Digest, size: u64) -> Result<(), Error> {
        if !self.node.may_store(digest, None)? {
            return Ok(());
        }
        if self.node.blobs.confirm(digest).await?.is_none() {
            self.fetcher.fetch_for_repair(digest, size).await?;
        }
        // Blocks while registrations are stuck, so that fetching does not run ahead of them.
        self.repairs.register_replica(digest).await;
        Ok(())
    }

    pub async fn register_replicas_in_batches(
        self: Arc<Self>,
        mut replicated: Source<mpsc::Receiver<Digest>>,
    ) {
        while let Some(digests) = next_batch(&mut replicated).await {
            while let Err(error) = self.inventory.register_replicas(&digests).await {
                tracing::info!(%error, blobs = digests.len(), "failed to register new replicas; will retry");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            tokio::time::sleep(BATCH_INTERVAL).await;
        }
    }

    pub async fn register_cached_copies(
        self: Arc<Self>,
        mut cached: Source<mpsc::Receiver<Digest>>,
    ) {
        while let Some(digests) = next_batch(&mut cached).await {
            let digests = digests.iter().map(Digest::to_string).collect();
            let command = Body::Cached(pb::Cached { digests });
            let (metadata, budget) = (&self.node.metadata, Budget::new(HINT_TIMEOUT));
            if let Err(error) = metadata.commit_ignoring_refusal(command, budget).await {
                tracing::debug!(%error, "failed to register cached blobs");
            }
            tokio::time::sleep(BATCH_INTERVAL).await;
        }
    }

    /// Queues a prefetch request. Fails if the queue is full or the blob volume is stalled.
    pub fn prefetch(&self, blobs: Vec<SizedBlob>) -> Result<(), Error> {
        self.node.blobs.volume().check()?;
        self.repairs.prefetches.try_send(blobs).map_err(|_| {
            Error::Unavailable(format!(
                "the prefetch queue of region {} is full ({MAX_QUEUED_PREFETCHES} requests); try again later",
                self.node.region()
            ))
        })
    }

    /// Runs prefetch requests one at a time.
    pub async fn run_prefetches(
        self: Arc<Self>,
        mut queue: Source<mpsc::Receiver<Vec<SizedBlob>>>,
    ) {
        while let Some(blobs) = queue.recv().await {
            stream::iter(blobs)
                .for_each_concurrent(MAX_CONCURRENT_PREFETCHES, |blob| self.prefetch_one(blob))
                .await;
        }
    }

    async fn prefetch_one(&self, (digest, size): SizedBlob) {
        for attempt in 1..=MAX_PREFETCH_ATTEMPTS {
            match self.replicate_here(&digest, size).await {
                Ok(()) => return,
                Err(error) if attempt == MAX_PREFETCH_ATTEMPTS => {
                    tracing::warn!(%digest, error = error.with_cause(), "failed to prefetch a blob; giving up");
                }
                Err(error) => {
                    tracing::info!(%digest, %error, "failed to prefetch a blob; will retry");
                    tokio::time::sleep(PREFETCH_BACKOFF.delay(attempt)).await;
                }
            }
        }
    }
}

/// Forgets the request for a repair when its task ends, also by a panic. Otherwise, the queue would
/// take the leader's next request for a duplicate.
struct RequestedRepair<'a>(&'a Repairer, &'a Digest);

impl Drop for RequestedRepair<'_> {
    fn drop(&mut self) {
        self.0.repairs.remove(self.1);
    }
}

/// Waits for a nonempty batch. Returns `None` when the queue is closed.
async fn next_batch(queue: &mut mpsc::Receiver<Digest>) -> Option<Vec<Digest>> {
    let mut digests = Vec::new();
    (queue.recv_many(&mut digests, MAX_BATCH_LEN).await > 0).then_some(digests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_scale_with_blob_size() {
        assert_eq!(permits(0), 1);
        assert_eq!(permits(32 << 10), 1);
        assert_eq!(permits(5 << 20), 5);
        assert_eq!(MAX_PERMITS / permits(1 << 40), 4);
    }
}
