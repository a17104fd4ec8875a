//! The bounded queues of the repair worker: blobs to fetch, and new local copies to register.
//!
//! A repair fetches a blob that has too few replicas. Registering a copy records in the replicated
//! state that this node has it. A prefetch is a fetch that an operator requested.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::mpsc;

use crate::model::oci::Digest;
use crate::util::locks::Locked;

/// Larger than the number of repairs that the leader requests at once.
const MAX_QUEUED_REPAIRS: usize = 4096;
/// Counts prefetch requests, each of which may list many blobs.
pub(super) const MAX_QUEUED_PREFETCHES: usize = 64;

/// A blob and its size.
pub(crate) type SizedBlob = (Digest, u64);

/// The sending side of the queues, shared by every component that requests repairs.
pub(crate) struct RepairQueue {
    queue: mpsc::Sender<SizedBlob>,
    /// The repairs that are queued or running, to drop duplicate requests.
    requested: Mutex<HashSet<Digest>>,
    /// Fetched blobs that are waiting to be registered as replicas.
    replicated: mpsc::Sender<Digest>,
    /// Fetched blobs that are waiting to be registered as cached copies.
    cached: mpsc::Sender<Digest>,
    pub(super) prefetches: mpsc::Sender<Vec<SizedBlob>>,
    /// The number of [`FirstFillPriority`] guards.
    first_fills: AtomicUsize,
}

/// Reserves the link for the region's first fill until it is dropped: the backfill fetches only new
/// blobs, and the leader's repairs run one at a time unless another region is down.
pub(crate) struct FirstFillPriority(Arc<RepairQueue>);

impl FirstFillPriority {
    pub(super) fn new(repairs: &Arc<RepairQueue>) -> FirstFillPriority {
        repairs.first_fills.fetch_add(1, Ordering::Relaxed);
        FirstFillPriority(repairs.clone())
    }
}

impl Drop for FirstFillPriority {
    fn drop(&mut self) {
        self.0.first_fills.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The receiving side of [`RepairQueue`].
pub(crate) struct RepairReceivers {
    pub queue: mpsc::Receiver<SizedBlob>,
    pub replicated: mpsc::Receiver<Digest>,
    pub cached: mpsc::Receiver<Digest>,
    pub prefetches: mpsc::Receiver<Vec<SizedBlob>>,
}

impl RepairQueue {
    pub fn new() -> (RepairQueue, RepairReceivers) {
        let (queue, queue_rx) = mpsc::channel(MAX_QUEUED_REPAIRS);
        let (replicated, replicated_rx) = mpsc::channel(MAX_QUEUED_REPAIRS);
        let (cached, cached_rx) = mpsc::channel(MAX_QUEUED_REPAIRS);
        let (prefetches, prefetches_rx) = mpsc::channel(MAX_QUEUED_PREFETCHES);
        let repairs = RepairQueue {
            queue,
            requested: Mutex::default(),
            replicated,
            cached,
            prefetches,
            first_fills: AtomicUsize::new(0),
        };
        let queues = RepairReceivers {
            queue: queue_rx,
            replicated: replicated_rx,
            cached: cached_rx,
            prefetches: prefetches_rx,
        };
        (repairs, queues)
    }

    fn requested(&self) -> MutexGuard<'_, HashSet<Digest>> {
        self.requested.locked()
    }

    /// Queues repairs until the queue is full, and returns how many of `blobs` were accepted.
    pub fn add(&self, blobs: &[SizedBlob]) -> usize {
        let mut requested = self.requested();
        for (added, blob) in blobs.iter().enumerate() {
            if !requested.insert(blob.0.clone()) {
                continue;
            }
            if self.queue.try_send(blob.clone()).is_err() {
                requested.remove(&blob.0);
                return added;
            }
        }
        blobs.len()
    }

    /// Like [`Self::add`], for the leader's requests. During the first fill, it accepts one repair at
    /// a time, which is enough for the leader to see progress.
    pub(super) fn add_assigned(&self, blobs: &[SizedBlob]) -> usize {
        if !self.has_first_fill() {
            return self.add(blobs);
        }
        let capacity = usize::from(self.pending() == 0);
        self.add(&blobs[..capacity.min(blobs.len())])
    }

    /// Returns the number of repairs that are queued or running.
    pub(super) fn pending(&self) -> usize {
        self.requested().len()
    }

    pub(super) fn has_first_fill(&self) -> bool {
        self.first_fills.load(Ordering::Relaxed) > 0
    }

    /// Marks a repair as finished, so that it can be requested again.
    pub fn remove(&self, digest: &Digest) {
        self.requested().remove(digest);
    }

    /// Queues the registration of a replica. Waits while the queue is full.
    pub async fn register_replica(&self, digest: &Digest) {
        let _ = self.replicated.send(digest.clone()).await;
    }

    /// Queues the registration of a cached copy. It is dropped if the queue is full, because
    /// readers also find unregistered copies by asking peers.
    pub fn register_cached(&self, digest: &Digest) {
        let _ = self.cached.try_send(digest.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;

    #[test]
    fn first_fill_limits_assigned_repairs_to_one() {
        let (repairs, _receivers) = RepairQueue::new();
        let repairs = Arc::new(repairs);
        let blobs = [1, 2, 3].map(|byte| (Digest::of(Algorithm::Sha256, &[byte]), 1));
        let priority = FirstFillPriority::new(&repairs);
        assert_eq!(repairs.add_assigned(&blobs), 1);
        assert_eq!(repairs.add_assigned(&blobs[1..]), 0);
        drop(priority);
        assert_eq!(repairs.add_assigned(&blobs[1..]), 2);
    }
}
