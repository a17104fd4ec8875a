//! Read access to the state machine for the rest of the node, since openraft owns the machine.

use std::sync::Arc;

use tokio::sync::{broadcast, watch};

use crate::consensus::state_machine::changes::Changes;
use crate::consensus::state_machine::hashes::RecentHashes;
use crate::consensus::state_machine::new_blobs::NewBlobs;
use crate::consensus::state_machine::recent_manifests::RecentManifests;
use crate::consensus::state_machine::store::StateStore;
use crate::db::kv::tree::Tree;
use crate::model::halt::Halt;
use crate::model::oci::Digest;

/// The blobs that an applied entry changed, for the tasks that manage replicas. A subscriber that
/// misses events must rescan all blobs.
#[derive(Clone, Debug)]
pub struct AppliedEvent {
    pub index: u64,
    /// Blobs that gained or lost a reference from a manifest, or a node that stores a replica.
    pub blobs: Vec<Digest>,
}

/// A handle to the current state and its change notifications. Cheap to clone.
#[derive(Clone)]
pub struct StateHandle {
    pub(super) store: Arc<StateStore>,
    pub(super) progress: Progress,
}

impl StateHandle {
    pub fn current(&self) -> Tree {
        self.store.tree().clone()
    }

    pub(crate) fn store(&self) -> &Arc<StateStore> {
        &self.store
    }

    /// Subscribes to the index of the last entry that is visible to new reads.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.progress.applied.subscribe()
    }

    /// Subscribes to the number of snapshots installed since startup.
    pub fn installed(&self) -> watch::Receiver<u64> {
        self.progress.installed.subscribe()
    }

    /// Subscribes to the entry that this node cannot apply.
    pub(crate) fn halt(&self) -> watch::Receiver<Option<Halt>> {
        self.progress.halt.subscribe()
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.progress.halt.borrow().is_some()
    }

    pub fn events(&self) -> broadcast::Receiver<AppliedEvent> {
        self.progress.events.subscribe()
    }

    /// Returns the manifests that were most recently pushed, cached or restored.
    pub(crate) fn recent_manifests(&self) -> &RecentManifests {
        &self.progress.recent_manifests
    }

    /// Returns the most recently added blobs with their log indexes, oldest first.
    pub(crate) fn new_blobs(&self) -> Vec<(u64, Digest)> {
        self.progress.new_blobs.list()
    }

    pub(crate) fn changes(&self) -> &Changes {
        &self.progress.changes
    }

    /// Returns the state hashes after the most recent `Tick` entries, which nodes compare.
    pub fn hashes(&self) -> &RecentHashes {
        &self.progress.hashes
    }
}

/// The notifications and records that the state machine publishes as it applies entries.
#[derive(Clone)]
pub(super) struct Progress {
    pub applied: watch::Sender<u64>,
    pub installed: watch::Sender<u64>,
    pub halt: watch::Sender<Option<Halt>>,
    pub events: broadcast::Sender<AppliedEvent>,
    pub hashes: RecentHashes,
    pub changes: Arc<Changes>,
    pub recent_manifests: RecentManifests,
    pub new_blobs: NewBlobs,
}
