//! Implements openraft's state machine on the key-value store.
//!
//! Entries that are committed together are applied as one atomic batch, which also updates the
//! applied index and the state hash. A received snapshot replaces the whole state atomically.
//!
//! Applying entries syncs no state: after a crash, the state is rebuilt from the latest snapshot and
//! the log. An entry may therefore be purged only once a snapshot covers it, and an installed
//! snapshot must have its final name before the log is purged up to it.
//!
//! Writes can hang with the disk, so they run inside `may_block`. openraft makes one at a time.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftStateMachine};
use prost::Message;
use tokio::sync::{broadcast, watch};

use crate::consensus::raft::log_store::LogStore;
use crate::consensus::raft::types::{
    LogId, SnapshotMeta, SnapshotOf, StoredMembership, TypeConfig, applied_from_pb, entry_to_pb,
};
use crate::consensus::snapshot::file::SnapshotFile;
use crate::consensus::snapshot::free_space;
use crate::consensus::state_machine::build::{SnapshotBuilder, to_raft_snapshot};
use crate::consensus::state_machine::changes::changes_in;
use crate::consensus::state_machine::entries::{body, may_revoke};
use crate::consensus::state_machine::guard;
use crate::consensus::state_machine::handle::{AppliedEvent, Progress, StateHandle};
use crate::consensus::state_machine::hashes::RecentHashes;
use crate::consensus::state_machine::new_blobs::NewBlobs;
use crate::consensus::state_machine::recent_manifests::RecentManifests;
use crate::consensus::state_machine::store::StateStore;
use crate::db::kv::store::Kv;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::applied::{last_applied, state_hash};
use crate::state::machine::commands::ApplyError;
use crate::state::machine::transaction::Pending;
use crate::util::disk_io::may_block;
use crate::util::telemetry::Metrics;
use crate::util::tuning::Tuning;

/// Entries are grouped into one write until they reach this size.
const MAX_GROUP_BYTES: usize = 1 << 20;

/// Applies committed log entries to the state tree, and builds and installs snapshots.
pub struct StateMachine {
    pub(super) store: Arc<StateStore>,
    /// Whether to build snapshots on the calling task. The simulation must not spawn threads.
    builds_inline: bool,
    /// Whether the last snapshot was postponed for lack of free space.
    is_snapshot_postponed: bool,
    pub(super) progress: Progress,
    /// Its commit index is written before each change becomes visible.
    pub(crate) log: Option<LogStore>,
    pub(crate) tuning: Arc<Tuning>,
    kv: Kv,
    metrics: Metrics,
}

/// Returns whether `entry` is the leader's periodic `Tick`, after which the state hash is recorded.
fn is_tick(entry: &pb::Entry) -> bool {
    matches!(body(entry), Some(pb::command::Body::Tick(_)))
}

impl StateMachine {
    /// Opens the state. After a crash, it is that of the newest snapshot.
    pub fn open(kv: &Kv, snapshots: &Path, metrics: Metrics) -> io::Result<StateMachine> {
        StateMachine::new(kv, StateStore::open(kv, snapshots)?, metrics)
    }

    pub(crate) fn new(kv: &Kv, store: StateStore, metrics: Metrics) -> io::Result<StateMachine> {
        let store = Arc::new(store);
        let (applied, _) = state_hash(store.tree())?;
        metrics
            .applied_index
            .set(i64::try_from(applied).unwrap_or(i64::MAX));
        Ok(StateMachine {
            store,
            builds_inline: matches!(kv, Kv::Memory(_)),
            is_snapshot_postponed: false,
            log: None,
            tuning: Arc::default(),
            kv: kv.clone(),
            progress: Progress {
                applied: watch::Sender::new(applied),
                installed: watch::Sender::new(0),
                halt: watch::Sender::default(),
                events: broadcast::Sender::new(4096),
                hashes: RecentHashes::default(),
                changes: Arc::default(),
                recent_manifests: RecentManifests::default(),
                new_blobs: NewBlobs::default(),
            },
            metrics,
        })
    }

    pub fn handle(&self) -> StateHandle {
        StateHandle {
            store: self.store.clone(),
            progress: self.progress.clone(),
        }
    }

    /// Applies `entries` as one atomic write, and returns the outcome of each.
    ///
    /// Halts at an entry that cannot be applied. That entry and all later ones have no effect and no outcome.
    pub(super) fn apply_group(
        &self,
        entries: &[pb::Entry],
    ) -> Result<Vec<pb::Outcome>, ApplyError> {
        if self.progress.halt.borrow().is_some() {
            return Ok(Vec::new());
        }
        let tree = self.store.tree();
        let mut pending = Pending::new(tree);
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        let (mut index, mut halt) = (*self.progress.applied.borrow(), None);
        for entry in entries {
            let applied = match guard::apply(&pending, entry, &self.tuning)? {
                Ok(applied) => applied,
                Err(failure) if self.kv.directory().is_none() => {
                    return Err(io::Error::other(failure).into());
                }
                Err(failure) => {
                    if let Some(corruption) = self.kv.corruption() {
                        return Err(io::Error::other(corruption).into());
                    }
                    halt = Some(failure);
                    break;
                }
            };
            pending.add(applied.batch);
            index = entry.id.unwrap_or_default().index;
            if is_tick(entry) {
                let hash = pending.get(keys::HASH.prefix())?.unwrap_or_default();
                self.progress.hashes.note(index, hash);
            }
            outcomes.push(applied.outcome.unwrap_or(pb::Outcome {
                index,
                result: None,
            }));
            self.progress.new_blobs.record(index, applied.new_blobs);
            if !applied.blobs.is_empty() {
                events.push(AppliedEvent {
                    index,
                    blobs: applied.blobs,
                });
            }
        }
        if let Some(log) = &self.log {
            log.flush_committed()?;
        }
        let batch = pending.into_batch();
        let changes = changes_in(&batch);
        tree.apply(batch)?;
        self.progress.changes.publish(&changes);
        self.publish(index);
        for entry in &entries[..outcomes.len()] {
            self.progress.recent_manifests.record(entry);
        }
        for event in events {
            // There are no subscribers yet during startup.
            let _ = self.progress.events.send(event);
        }
        if halt.is_some() {
            self.progress.halt.send_replace(halt);
        }
        Ok(outcomes)
    }

    fn publish(&self, index: u64) {
        self.metrics
            .applied_index
            .set(i64::try_from(index).unwrap_or(i64::MAX));
        self.progress.applied.send_replace(index);
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        applied_from_pb(&last_applied(self.store.tree())?)
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut stream = entries.fuse();
        loop {
            let mut next = stream.try_next().await?;
            if next.is_none() {
                return Ok(());
            }
            // Group the entries that are already available into one write.
            let (mut entries, mut responders, mut bytes) = (Vec::new(), Vec::new(), 0);
            while let Some((entry, responder)) = next {
                let entry = entry_to_pb(&entry);
                bytes += entry.encoded_len();
                entries.push(entry);
                responders.push(responder);
                next = if bytes < MAX_GROUP_BYTES {
                    stream.try_next().now_or_never().transpose()?.flatten()
                } else {
                    None
                };
            }
            if let Some(log) = &self.log
                && entries.iter().any(may_revoke)
            {
                log.sync_committed().await?;
            }
            let outcomes = may_block(|| self.apply_group(&entries)).map_err(io::Error::other)?;
            for (responder, outcome) in responders.into_iter().zip(outcomes) {
                if let Some(responder) = responder {
                    responder.send(outcome);
                }
            }
        }
    }

    /// Postpones the snapshot while the volume has too little free space, unless `force` is set.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        let space_error = may_block(|| free_space::check_free_space(&self.store))
            .err()
            .filter(|_| !force);
        let was_postponed =
            std::mem::replace(&mut self.is_snapshot_postponed, space_error.is_some());
        match space_error {
            None => Some(self.get_snapshot_builder().await),
            Some(error) => {
                // The snapshot is triggered repeatedly, so warn only once.
                if !was_postponed {
                    tracing::warn!(%error, "postponing the snapshot until there is enough free space; the log is retained");
                }
                None
            }
        }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            store: self.store.clone(),
            freeze_error: may_block(|| self.store.freeze()).err(),
            is_inline: self.builds_inline,
        }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        file: SnapshotFile,
    ) -> io::Result<()> {
        let (index, _) = may_block(|| {
            self.store.install(&file)?;
            state_hash(self.store.tree())
        })?;
        self.progress.hashes.clear();
        self.progress.changes.publish_all();
        self.progress.recent_manifests.record_gap();
        self.progress.installed.send_modify(|count| *count += 1);
        self.publish(index);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf>> {
        // The file is not read, because openraft treats an error or a missing snapshot as fatal.
        let current = self.store.current();
        current
            .map(|(applied, file)| to_raft_snapshot(&applied, file))
            .transpose()
    }
}
