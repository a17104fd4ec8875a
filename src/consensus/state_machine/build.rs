//! Builds a snapshot of the state at one log index while later entries continue to be applied.
//!
//! The builder scans the live tree in key order. Before a write changes a key that the scan has not
//! reached, the old value is saved in an [`Overlay`], and the builder uses that value instead.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use openraft::RaftSnapshotBuilder;
use openraft::storage::Snapshot;

use crate::consensus::raft::types::{SnapshotMeta, SnapshotOf, TypeConfig, applied_from_pb};
use crate::consensus::snapshot::file::SnapshotFile;
use crate::consensus::snapshot::{content, file};
use crate::db::kv::batch::{Batch, Pair};
use crate::db::kv::tree::Tree;
use crate::model::proto::state::v1 as pb;
use crate::util::disk_io::may_block;
use crate::util::durability;

/// Key-value pairs per read. Small, because a value can be a 4 MiB manifest.
const PAGE_SIZE: usize = 16;

/// The old values of the keys that changed before the snapshot's scan reached them.
#[derive(Default)]
pub(super) struct Overlay {
    /// The last key that the scan has passed.
    scanned_to: Option<Vec<u8>>,
    /// Each changed key's value at the snapshot's index, or `None` if it did not exist.
    old_values: BTreeMap<Vec<u8>, Option<Bytes>>,
}

impl Overlay {
    /// Saves the values that `batch` is about to overwrite and that the scan still needs.
    pub(super) fn save_old_values(&mut self, tree: &Tree, batch: &Batch) -> io::Result<()> {
        for (key, _) in &batch.writes {
            let is_scanned = self
                .scanned_to
                .as_ref()
                .is_some_and(|scanned_to| key <= scanned_to);
            if !is_scanned && !self.old_values.contains_key(key) {
                self.old_values.insert(key.clone(), tree.get(key)?);
            }
        }
        Ok(())
    }
}

/// Writes the snapshot of the state at `applied`.
#[derive(Clone)]
pub struct SnapshotBuilder {
    pub(super) tree: Tree,
    pub(super) applied: pb::Applied,
    pub(super) hash: [u8; 32],
    pub(super) overlay: Arc<Mutex<Overlay>>,
    pub(super) snapshots: PathBuf,
    /// Whether to build on the calling task. The simulation must not spawn threads.
    pub(super) is_inline: bool,
}

impl SnapshotBuilder {
    /// Returns the next pairs of the snapshot in key order, or none at the end.
    pub(super) fn next_page(&self) -> io::Result<Vec<Pair>> {
        let mut overlay = self.overlay.lock().expect("no panic while held");
        loop {
            let scanned_to = overlay.scanned_to.as_deref();
            let from = scanned_to.map_or(Bound::Unbounded, Bound::Excluded);
            let page = self.tree.page(from, Bound::Unbounded, PAGE_SIZE)?;
            let is_last = page.len() < PAGE_SIZE;
            let page_end = match (is_last, page.last()) {
                (false, Some((key, _))) => Some(key.to_vec()),
                _ => None,
            };
            let mut pairs: BTreeMap<Bytes, Bytes> = page.into_iter().collect();
            // Merge only the keys in this page's range, because the overlay can be very large.
            while let Some(first) = overlay.old_values.first_entry()
                && page_end
                    .as_ref()
                    .is_none_or(|page_end| first.key() <= page_end)
            {
                match first.remove_entry() {
                    (key, Some(value)) => pairs.insert(key.into(), value),
                    (key, None) => pairs.remove(key.as_slice()),
                };
            }
            // Later writes to this range no longer affect the snapshot.
            overlay.scanned_to = Some(page_end.unwrap_or_else(|| vec![0xff; 512]));
            if !pairs.is_empty() || is_last {
                return Ok(pairs.into_iter().collect());
            }
        }
    }

    fn write(&self) -> io::Result<SnapshotFile> {
        let file = content::write(&self.snapshots, &self.applied, self.hash, |visit| {
            loop {
                let pairs = self.next_page()?;
                if pairs.is_empty() {
                    return Ok(());
                }
                visit(pairs)?;
            }
        })?;
        file::keep_newest(&self.snapshots, false)?;
        Ok(file)
    }
}

/// Describes a snapshot file to openraft.
pub(super) fn to_raft_snapshot(
    applied: &pb::Applied,
    file: SnapshotFile,
) -> io::Result<SnapshotOf> {
    let (last_log_id, last_membership) = applied_from_pb(applied)?;
    Ok(Snapshot {
        meta: SnapshotMeta {
            last_log_id,
            last_membership,
        },
        snapshot: file,
    })
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf> {
        let builder = self.clone();
        let written = if self.is_inline {
            builder.write()
        } else {
            tokio::task::spawn_blocking(move || may_block(|| builder.write()))
                .await
                .map_err(io::Error::other)?
        };
        match written {
            Err(error) if durability::is_full(&error) => {
                tracing::warn!(
                    "failed to write a snapshot because the disk is full; the log is retained"
                );
                // openraft treats an error as fatal, but ignores a snapshot of no entries.
                let path = self.snapshots.clone();
                to_raft_snapshot(&pb::Applied::default(), SnapshotFile { path })
            }
            written => to_raft_snapshot(&self.applied, written?),
        }
    }
}
