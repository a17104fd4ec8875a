//! In-memory bookkeeping for suspects: objects in the bucket that failed a request and may be
//! missing or corrupt. Nothing is persisted, because the inventory, which compares the stored blobs
//! with the bucket and the metadata at each start, finds them again.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::blobs::disk_cache::failure::Failure;
use crate::model::oci::Digest;
use crate::util::locks::Locked;

/// Further suspects are left to the next inventory.
const MAX_QUEUED: usize = 1024;
const MAX_CONCURRENT_EXAMINATIONS: usize = 4;
/// Limits how often a corrupt object is downloaded to find out whether it was replaced.
const REREAD_INTERVAL: Duration = Duration::from_secs(3600);

/// The size of the object (None if it was missing) and the time at which no intact copy was found.
type Rejection = (Option<u64>, Instant);

/// The objects that await examination, and the quarantined blobs whose recovery failed recently.
pub(in crate::blobs) struct Suspects {
    queued: Mutex<HashSet<(Digest, Failure)>>,
    rejected: Mutex<HashMap<Digest, Rejection>>,
    /// Limits concurrent examinations.
    pub permits: Semaphore,
    /// Notified when the local files or the metadata probably disagree with the bucket.
    pub inventory: Notify,
}

impl Suspects {
    pub fn new() -> Suspects {
        Suspects {
            queued: Mutex::default(),
            rejected: Mutex::default(),
            permits: Semaphore::new(MAX_CONCURRENT_EXAMINATIONS),
            inventory: Notify::new(),
        }
    }

    fn queued(&self) -> MutexGuard<'_, HashSet<(Digest, Failure)>> {
        self.queued.locked()
    }

    fn rejected(&self) -> MutexGuard<'_, HashMap<Digest, Rejection>> {
        self.rejected.locked()
    }

    /// Returns false if the suspect is already queued, or if the queue is full.
    pub fn add(&self, digest: &Digest, failure: Failure) -> bool {
        let mut queued = self.queued();
        if queued.len() >= MAX_QUEUED {
            self.inventory.notify_one();
            return false;
        }
        queued.insert((digest.clone(), failure))
    }

    pub fn remove(&self, digest: Digest, failure: Failure) {
        self.queued().remove(&(digest, failure));
    }

    pub fn contains(&self, digest: &Digest) -> bool {
        let queued = self.queued();
        let failures = [Failure::Missing, Failure::Unreachable, Failure::Corrupt];
        failures
            .into_iter()
            .any(|failure| queued.contains(&(digest.clone(), failure)))
    }

    /// Records that a quarantined blob has no intact copy here while its object has this size.
    pub fn reject(&self, digest: &Digest, size: Option<u64>) {
        self.rejected()
            .insert(digest.clone(), (size, Instant::now()));
    }

    /// Returns whether a recovery failed within [`REREAD_INTERVAL`] while the object had this size.
    pub fn was_rejected_recently(&self, digest: &Digest, size: Option<u64>) -> bool {
        let rejection = self.rejected().get(digest).copied();
        rejection.is_some_and(|(rejected_size, at)| {
            rejected_size == size && at.elapsed() < REREAD_INTERVAL
        })
    }

    pub fn forget_rejection(&self, digest: &Digest) {
        self.rejected().remove(digest);
    }
}
