//! Implements openraft's state machine on the key-value store.
//!
//! Entries that are committed together are applied as one atomic batch, which also updates the
//! applied index and the state hash. A received snapshot is loaded into a new tree, and a single
//! write then switches to that tree.
//!
//! Applying entries syncs nothing: after a crash, the state is rebuilt from the latest snapshot and
//! the log. An entry may therefore be purged only once a snapshot covers it, and an installed
//! snapshot must have its final name before the log is purged up to it.
//!
//! Writes can hang with the disk, so they run inside `may_block`. openraft makes one at a time.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, RwLock};

use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftStateMachine};
use prost::Message;
use tokio::sync::{broadcast, watch};

use crate::consensus::raft::types::{
    LogId, SnapshotMeta, SnapshotOf, StoredMembership, TypeConfig, applied_from_pb, entry_to_pb,
};
use crate::consensus::snapshot::file::{Reader, SnapshotFile};
use crate::consensus::snapshot::{file, free_space, receive};
use crate::consensus::state_machine::build::{Overlay, SnapshotBuilder, to_raft_snapshot};
use crate::consensus::state_machine::handle::{
    AppliedEvent, Progress, SharedTree, StateHandle, current,
};
use crate::consensus::state_machine::hashes::RecentHashes;
use crate::consensus::state_machine::recent_manifests::RecentManifests;
use crate::consensus::state_machine::trees::{
    CURRENT_TREE_KEY, current_number, load_newest, load_verified, tree_name,
};
use crate::db::kv::batch::Batch;
use crate::db::kv::store::Kv;
use crate::db::kv::tree::Tree;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::applied::{last_applied, state_hash};
use crate::state::machine::commands;
use crate::state::machine::commands::ApplyError;
use crate::state::machine::transaction::Pending;
use crate::util::disk_io::may_block;
use crate::util::telemetry::Metrics;

/// Entries are grouped into one write until they reach this size.
const MAX_GROUP_BYTES: usize = 1 << 20;

/// Applies committed log entries to the state tree, and builds and installs snapshots.
pub struct StateMachine {
    kv: Kv,
    meta: Tree,
    pub(super) tree: SharedTree,
    /// The number in the current tree's name. Each installed snapshot increments it.
    tree_number: u64,
    snapshots: PathBuf,
    /// While a snapshot is being built, the old values of the keys that change meanwhile.
    build_overlay: Option<Arc<Mutex<Overlay>>>,
    /// Whether the last snapshot was postponed for lack of free space.
    is_snapshot_postponed: bool,
    pub(super) progress: Progress,
    metrics: Metrics,
}

/// Returns whether `entry` is the leader's periodic `Tick`, after which the state hash is recorded.
fn is_tick(entry: &pb::Entry) -> bool {
    match &entry.payload {
        Some(pb::entry::Payload::Command(command)) => {
            matches!(command.body, Some(pb::command::Body::Tick(_)))
        }
        _ => false,
    }
}

impl StateMachine {
    /// Opens the state, cleans up after a crash, and restores an empty state from a snapshot.
    pub fn open(kv: &Kv, snapshots: &Path, metrics: Metrics) -> io::Result<StateMachine> {
        std::fs::create_dir_all(snapshots)?;
        file::keep_newest(snapshots, true)?;
        let meta = kv.tree("raft_meta")?;
        let tree_number = current_number(&meta)?;
        // Drop the trees of interrupted installations and of replaced states.
        let current = tree_name(tree_number);
        for name in kv.tree_names() {
            if name.starts_with(keys::STATE_TREE_PREFIX) && name != current {
                kv.drop_tree(&name)?;
            }
        }
        load_newest(kv, snapshots)?;
        // Buffers writes, and caches the small, frequently read key ranges in memory.
        let tree = kv.tree(&current)?.with_write_behind(keys::SMALL_KINDS)?;
        receive::sweep(snapshots, &last_applied(&tree)?)?;
        let (applied, _) = state_hash(&tree)?;
        metrics
            .applied_index
            .set(i64::try_from(applied).unwrap_or(i64::MAX));
        Ok(StateMachine {
            kv: kv.clone(),
            meta,
            tree: Arc::new(RwLock::new(tree)),
            tree_number,
            snapshots: snapshots.to_owned(),
            build_overlay: None,
            is_snapshot_postponed: false,
            progress: Progress {
                applied: watch::Sender::new(applied),
                installed: watch::Sender::new(0),
                events: broadcast::Sender::new(4096),
                hashes: RecentHashes::default(),
                recent_manifests: RecentManifests::default(),
            },
            metrics,
        })
    }

    pub fn handle(&self) -> StateHandle {
        StateHandle {
            tree: self.tree.clone(),
            progress: self.progress.clone(),
        }
    }

    /// Applies `entries` as one atomic write, and returns the outcome of each.
    pub(super) fn apply_group(
        &self,
        entries: &[pb::Entry],
    ) -> Result<Vec<pb::Outcome>, ApplyError> {
        let tree = current(&self.tree);
        let mut pending = Pending::new(&tree);
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        let mut index = 0;
        for entry in entries {
            let applied = commands::apply(&pending, entry)?;
            pending.add(applied.batch);
            index = entry.id.unwrap_or_default().index;
            if is_tick(entry) {
                let hash = pending.get(keys::HASH)?.unwrap_or_default();
                self.progress.hashes.note(index, hash);
            }
            outcomes.push(applied.outcome.unwrap_or(pb::Outcome {
                index,
                result: None,
            }));
            if !applied.blobs.is_empty() {
                events.push(AppliedEvent {
                    index,
                    blobs: applied.blobs,
                });
            }
        }
        let batch = pending.into_batch();
        match &self.build_overlay {
            Some(overlay) => {
                let mut overlay = overlay.lock().expect("no panic while held");
                overlay.save_old_values(&tree, &batch)?;
                tree.apply(batch)?;
            }
            None => tree.apply(batch)?,
        }
        self.publish(index);
        for entry in entries {
            self.progress.recent_manifests.record(entry);
        }
        for event in events {
            // There are no subscribers yet during startup.
            let _ = self.progress.events.send(event);
        }
        Ok(outcomes)
    }

    fn publish(&self, index: u64) {
        self.metrics
            .applied_index
            .set(i64::try_from(index).unwrap_or(i64::MAX));
        self.progress.applied.send_replace(index);
    }

    /// Verifies a snapshot, loads it into a new tree and switches to that. Returns its log index.
    fn install(&mut self, file: &SnapshotFile) -> io::Result<u64> {
        let tree_number = self.tree_number + 1;
        let name = tree_name(tree_number);
        self.kv.drop_tree(&name)?;
        let tree = self.kv.tree(&name)?;
        let index = load_verified(&tree, file)?;
        let tree = tree.with_write_behind(keys::SMALL_KINDS)?;
        self.tree_number = tree_number;
        // A running build no longer needs its overlay, since nothing writes to the old tree. That
        // tree is dropped at the next start, because dropping it now would fail its readers.
        self.build_overlay = None;
        *self.tree.write().expect("no panic while held") = tree;
        Ok(index)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        applied_from_pb(&last_applied(&current(&self.tree))?)
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        // Once the builder is gone, its overlay is no longer needed.
        self.build_overlay
            .take_if(|overlay| Arc::strong_count(overlay) == 1);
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
        let space_error = may_block(|| free_space::check_free_space(&self.snapshots))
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
        let tree = current(&self.tree);
        let overlay = Arc::new(Mutex::new(Overlay::default()));
        self.build_overlay = Some(overlay.clone());
        let read = may_block(|| {
            tree.flush()?;
            io::Result::Ok((last_applied(&tree)?, state_hash(&tree)?.1))
        });
        // A read error surfaces during the build, as a hash mismatch.
        let (applied, hash) = read.unwrap_or_default();
        SnapshotBuilder {
            tree,
            applied,
            hash,
            overlay,
            snapshots: self.snapshots.clone(),
            is_inline: matches!(self.kv, Kv::Memory(_)),
        }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        file: SnapshotFile,
    ) -> io::Result<()> {
        let index = may_block(|| self.install(&file))?;
        let mut pointer = Batch::default();
        pointer.put(CURRENT_TREE_KEY, self.tree_number.to_be_bytes().to_vec());
        may_block(|| self.meta.apply(pointer))?;
        self.kv.sync().await?;
        may_block(|| {
            let applied = last_applied(&current(&self.tree))?;
            file::adopt(&self.snapshots, &file, &applied)?;
            file::keep_newest(&self.snapshots, false)
        })?;
        self.progress.hashes.clear();
        self.progress.recent_manifests.record_gap();
        self.progress.installed.send_modify(|count| *count += 1);
        self.publish(index);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf>> {
        for file in may_block(|| file::list(&self.snapshots))? {
            match Reader::open(&file) {
                Ok(reader) => {
                    let applied = reader.header.applied.unwrap_or_default();
                    return to_raft_snapshot(&applied, file).map(Some);
                }
                Err(error) => {
                    tracing::warn!(path = %file.path.display(), %error, "failed to read a snapshot; skipping it");
                }
            }
        }
        Ok(None)
    }
}
