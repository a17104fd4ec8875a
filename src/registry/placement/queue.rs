//! The bounded queues of the repair worker: blobs to fetch, and new local copies to register.
//!
//! A repair fetches a blob that has too few replicas. Registering a copy records in the replicated
//! state that this node has it. A prefetch is a fetch that an operator requested.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::model::oci::Digest;
use crate::util::locks::Locked;

/// Larger than the number of repairs that the leader requests at once.
const MAX_QUEUED_REPAIRS: usize = 4096;
/// Counts prefetch requests, each of which may list many blobs.
pub(super) const MAX_QUEUED_PREFETCHES: usize = 64;

/// Under a steady load, the third replica of some push is always in flight. More repairs than this,
/// or one that takes longer, show that the repairs need the whole link.
const MAX_ROUTINE_REPAIRS: usize = 32;
const MAX_ROUTINE_REPAIR_TIME: Duration = Duration::from_secs(1);

/// A blob and its size.
pub(crate) type SizedBlob = (Digest, u64);

/// The sending side of the queues, shared by every component that requests repairs.
pub(crate) struct RepairQueue {
    queue: mpsc::Sender<SizedBlob>,
    /// The repairs that are queued or running, and when they were first requested. The one that
    /// runs beside a first fill has no time, because nothing yields to it.
    requested: Mutex<HashMap<Digest, Option<Instant>>>,
    /// Fetched blobs that are waiting to be registered as replicas.
    replicated: mpsc::Sender<Digest>,
    /// Fetched blobs that are waiting to be registered as cached copies.
    cached: mpsc::Sender<Digest>,
    pub(super) prefetches: mpsc::Sender<Vec<SizedBlob>>,
    /// The number of [`FirstFillPriority`] guards.
    first_fills: AtomicUsize,
    /// The number of those guards that hold back urgent repairs too.
    repair_limits: AtomicUsize,
}

/// Reserves the link for the region's first fill until it is dropped: the backfill fetches only new
/// blobs, and the leader's repairs run one at a time unless another region is down.
pub(crate) struct FirstFillPriority {
    repairs: Arc<RepairQueue>,
    limits_repairs: bool,
}

impl FirstFillPriority {
    pub(super) fn new(repairs: &Arc<RepairQueue>) -> FirstFillPriority {
        repairs.first_fills.fetch_add(1, Ordering::Relaxed);
        repairs.repair_limits.fetch_add(1, Ordering::Relaxed);
        FirstFillPriority {
            repairs: repairs.clone(),
            limits_repairs: true,
        }
    }

    /// Lifts the limit on the repairs that the cluster would need without this region too.
    pub(super) fn admit_urgent_repairs(&mut self) {
        if std::mem::take(&mut self.limits_repairs) {
            self.repairs.repair_limits.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for FirstFillPriority {
    fn drop(&mut self) {
        self.admit_urgent_repairs();
        self.repairs.first_fills.fetch_sub(1, Ordering::Relaxed);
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
            repair_limits: AtomicUsize::new(0),
        };
        let queues = RepairReceivers {
            queue: queue_rx,
            replicated: replicated_rx,
            cached: cached_rx,
            prefetches: prefetches_rx,
        };
        (repairs, queues)
    }

    fn requested(&self) -> MutexGuard<'_, HashMap<Digest, Option<Instant>>> {
        self.requested.locked()
    }

    /// Queues a repair unless it is a duplicate. Returns `false` if the queue is full.
    fn push(&self, blob: &SizedBlob, requested_at: Option<Instant>) -> bool {
        let mut requested = self.requested();
        if requested.contains_key(&blob.0) {
            return true;
        }
        let is_queued = self.queue.try_send(blob.clone()).is_ok();
        if is_queued {
            requested.insert(blob.0.clone(), requested_at);
        }
        is_queued
    }

    /// Queues repairs until the queue is full, and returns how many of `blobs` were accepted.
    pub fn add(&self, blobs: &[SizedBlob]) -> usize {
        let now = Some(Instant::now());
        blobs.iter().take_while(|blob| self.push(blob, now)).count()
    }

    /// Queues the `urgent` repairs. Of the others, it accepts one at a time, which is enough for the
    /// leader to see progress. Returns the number of `blobs` before the first refused one.
    pub(super) fn add_during_first_fill(
        &self,
        blobs: &[SizedBlob],
        urgent: &HashSet<Digest>,
    ) -> usize {
        let mut accepted = blobs.len();
        for (position, blob) in blobs.iter().enumerate() {
            let is_queued = if urgent.contains(&blob.0) {
                self.push(blob, Some(Instant::now()))
            } else {
                self.pending() == 0 && self.push(blob, None)
            };
            if !is_queued {
                accepted = accepted.min(position);
            }
        }
        accepted
    }

    /// Returns whether the first fill lets urgent repairs pass, because it repairs no blob itself.
    pub(super) fn admits_urgent_repairs(&self) -> bool {
        self.repair_limits.load(Ordering::Relaxed) == 0
    }

    /// Returns the number of repairs that are queued or running.
    pub(super) fn pending(&self) -> usize {
        self.requested().len()
    }

    /// Returns whether the repairs need the whole link, so that no transfer of a blob with enough
    /// replicas should start.
    pub(super) fn is_backed_up(&self, now: Instant) -> bool {
        let requested = self.requested();
        let is_slow = |since: &Instant| now > *since + MAX_ROUTINE_REPAIR_TIME;
        requested.len() > MAX_ROUTINE_REPAIRS || requested.values().flatten().any(is_slow)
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
    fn first_fill_limits_repairs_to_one_unless_they_are_urgent() {
        let (repairs, _receivers) = RepairQueue::new();
        let blobs = [1, 2, 3].map(|byte| (Digest::of(Algorithm::Sha256, &[byte]), 1));
        let later = || Instant::now() + 2 * MAX_ROUTINE_REPAIR_TIME;
        let mut urgent = HashSet::new();
        assert_eq!(repairs.add_during_first_fill(&blobs, &urgent), 1);
        assert_eq!(repairs.add_during_first_fill(&blobs[1..], &urgent), 0);
        assert!(!repairs.is_backed_up(later()), "the bulk delays nothing");

        urgent.insert(blobs[2].0.clone());
        assert_eq!(repairs.add_during_first_fill(&blobs[1..], &urgent), 0);
        assert_eq!(repairs.pending(), 2, "a refusal hides no urgent repair");
        assert!(repairs.is_backed_up(later()));
        assert_eq!(repairs.add(&blobs), 3);
    }

    #[test]
    fn first_fill_admits_urgent_repairs_but_keeps_its_priority() {
        let repairs = Arc::new(RepairQueue::new().0);
        let mut priority = FirstFillPriority::new(&repairs);
        assert!(!repairs.admits_urgent_repairs());
        priority.admit_urgent_repairs();
        assert!(repairs.admits_urgent_repairs() && repairs.has_first_fill());
        drop(priority);
        assert!(repairs.admits_urgent_repairs() && !repairs.has_first_fill());
    }

    #[test]
    fn one_slow_repair_or_many_repairs_are_a_backlog() {
        let (repairs, _receivers) = RepairQueue::new();
        let blob = |number: usize| (Digest::of(Algorithm::Sha256, &number.to_be_bytes()), 1);
        let start = Instant::now();
        repairs.add(&[blob(0)]);
        let later = Instant::now() + 2 * MAX_ROUTINE_REPAIR_TIME;
        assert!(!repairs.is_backed_up(start));
        assert!(repairs.is_backed_up(later));
        repairs.remove(&blob(0).0);
        assert!(!repairs.is_backed_up(later));
        repairs.add(&Vec::from_iter((0..=MAX_ROUTINE_REPAIRS).map(blob)));
        assert!(repairs.is_backed_up(start));
    }
}
