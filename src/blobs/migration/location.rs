//! Tracks where a node's blobs are currently stored: on disk, in a bucket, or migrating between the
//! two. Also tracks whether the node is its region's active node, which writes and deletes the
//! blobs, or a standby, which only reads the shared bucket until it takes over.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use tokio::sync::{Notify, watch};

use crate::blobs::object_storage::bucket::Bucket;
use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::util::locks::{Locked, RwLocked};

/// The direction of a migration between the disk and a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationDirection {
    IntoBucket,
    ToDisk,
}

/// The progress of a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Migration {
    pub direction: MigrationDirection,
    pub blobs_left: u64,
    pub bytes_left: u64,
    /// The error that currently blocks the migration, which is retried.
    pub last_error: Option<String>,
}

impl Migration {
    pub fn new(direction: MigrationDirection) -> Migration {
        Migration {
            direction,
            blobs_left: 0,
            bytes_left: 0,
            last_error: None,
        }
    }
}

/// The results of a migration to disk so far, which later attempts reuse.
#[derive(Default)]
pub(in crate::blobs) struct Downloads {
    /// Blobs whose file matched its digest.
    pub verified: HashSet<Digest>,
    /// Blobs whose object was missing or corrupt.
    pub missing: HashSet<Digest>,
}

/// A bucket and its store ID, the node ID under which the region's replicas are recorded.
pub type OwnedBucket = (Arc<Bucket>, NodeId);

/// The current storage location of a node's blobs, and the state of any migration.
pub struct StorageLocation {
    bucket: RwLock<Option<OwnedBucket>>,
    migration: Mutex<Option<Migration>>,
    is_active: watch::Sender<bool>,
    /// Held while a migration begins, finishes or is canceled.
    transition: tokio::sync::Mutex<()>,
    transitions: watch::Sender<()>,
    /// Each running reconciliation of the cache with the bucket holds a read lock.
    reconciliations: tokio::sync::RwLock<()>,
    downloads: Mutex<Downloads>,
    is_migration_forced: AtomicBool,
    /// Wakes a blocked migration before its backoff ends.
    attempt: Notify,
}

impl StorageLocation {
    pub(in crate::blobs) fn new(
        bucket: Option<OwnedBucket>,
        migration: Option<Migration>,
        is_active: bool,
    ) -> StorageLocation {
        StorageLocation {
            bucket: RwLock::new(bucket),
            migration: Mutex::new(migration),
            is_active: watch::Sender::new(is_active),
            transition: Default::default(),
            transitions: watch::Sender::new(()),
            reconciliations: Default::default(),
            downloads: Mutex::default(),
            is_migration_forced: AtomicBool::new(false),
            attempt: Notify::new(),
        }
    }

    /// Returns whether this is the region's active node, which alone writes and deletes its blobs.
    pub(crate) fn keeps(&self) -> bool {
        *self.is_active.borrow()
    }

    /// Subscribes to whether this is the region's active node.
    pub(crate) fn keeps_changes(&self) -> watch::Receiver<bool> {
        self.is_active.subscribe()
    }

    pub(in crate::blobs) fn set_active(&self, is_active: bool) {
        self.is_active.send_replace(is_active);
    }

    /// Returns whether a bucket has all blobs, so that the local files are only a cache.
    pub fn is_in_bucket(&self) -> bool {
        self.backing_bucket().is_some()
    }

    /// Returns the bucket's store ID, or `None` if the blobs are on disk or migrating.
    pub(crate) fn bucket_of(&self) -> Option<NodeId> {
        let bucket = self.bucket.read_locked();
        let owner = bucket.as_ref().map(|(_, owner)| *owner);
        owner.filter(|_| self.moving().is_none())
    }

    /// Returns the bucket that new blobs are written to, including during a migration.
    pub(in crate::blobs) fn bucket(&self) -> Option<Arc<Bucket>> {
        let bucket = self.bucket.read_locked();
        bucket.as_ref().map(|(bucket, _)| bucket.clone())
    }

    /// Returns the bucket that the local files cache, or `None` if the local files are complete.
    pub(in crate::blobs) fn backing_bucket(&self) -> Option<Arc<Bucket>> {
        let is_filling = self
            .moving()
            .is_some_and(|migration| migration.direction == MigrationDirection::IntoBucket);
        self.bucket().filter(|_| !is_filling)
    }

    fn lock_migration(&self) -> MutexGuard<'_, Option<Migration>> {
        self.migration.locked()
    }

    /// Returns the migration in progress, if any.
    pub(crate) fn moving(&self) -> Option<Migration> {
        self.lock_migration().clone()
    }

    /// Updates the progress of the migration, if one is running.
    pub(super) fn update_migration(&self, update: impl FnOnce(&mut Migration)) {
        if let Some(migration) = self.lock_migration().as_mut() {
            update(migration);
        }
    }

    pub(super) fn set_remaining(&self, blobs: u64, bytes: u64) {
        self.update_migration(|migration| {
            (migration.blobs_left, migration.bytes_left) = (blobs, bytes)
        });
    }

    pub(super) fn record_migrated(&self, size: u64) {
        self.update_migration(|migration| {
            migration.blobs_left = migration.blobs_left.saturating_sub(1);
            migration.bytes_left = migration.bytes_left.saturating_sub(size);
        });
    }

    /// Returns the name of the source bucket while a migration to disk is in progress.
    pub(crate) fn migration_source(&self) -> Option<String> {
        self.moving()
            .filter(|migration| migration.direction == MigrationDirection::ToDisk)?;
        Some(self.bucket()?.name().to_owned())
    }

    pub(super) fn downloads(&self) -> MutexGuard<'_, Downloads> {
        self.downloads.locked()
    }

    /// Ends the backoff of a blocked migration. With `force`, a migration to disk may finish
    /// without its missing blobs.
    pub(crate) fn request_attempt(&self, force: bool) {
        self.is_migration_forced.store(force, Ordering::Release);
        self.attempt.notify_one();
    }

    pub(crate) async fn attempt_requested(&self) {
        self.attempt.notified().await;
    }

    pub(crate) fn is_migration_forced(&self) -> bool {
        self.is_migration_forced.load(Ordering::Acquire)
    }

    /// Returns a guard to hold while reconciling the cache with the bucket. Check [`Self::moving`]
    /// after taking it.
    pub(in crate::blobs) async fn begin_reconciling(&self) -> tokio::sync::RwLockReadGuard<'_, ()> {
        self.reconciliations.read().await
    }

    /// Waits until the reconciliations in progress have ended.
    pub(super) async fn wait_for_reconciliations(&self) {
        drop(self.reconciliations.write().await);
    }

    pub(super) async fn lock_transition(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.transition.lock().await
    }

    /// Returns a receiver that changes when a migration finishes or is canceled.
    pub(super) fn transitions(&self) -> watch::Receiver<()> {
        self.transitions.subscribe()
    }

    /// Starts a migration. `into` is the destination if that is a bucket.
    pub(super) fn begin_migration(&self, direction: MigrationDirection, into: Option<OwnedBucket>) {
        *self.lock_migration() = Some(Migration::new(direction));
        if into.is_some() {
            *self.bucket.write_locked() = into;
        }
    }

    /// Ends the migration with the blobs at the destination of the given direction. To cancel a
    /// migration, pass the opposite direction.
    pub(super) fn end_migration(&self, direction: MigrationDirection) {
        if direction == MigrationDirection::ToDisk {
            *self.bucket.write_locked() = None;
        }
        *self.lock_migration() = None;
        *self.downloads() = Downloads::default();
        self.is_migration_forced.store(false, Ordering::Release);
        self.transitions.send_replace(());
    }
}
