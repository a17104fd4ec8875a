//! Builds a snapshot for openraft while later entries continue to be applied.

use std::io;
use std::sync::Arc;

use openraft::RaftSnapshotBuilder;
use openraft::storage::Snapshot;

use crate::consensus::raft::types::{SnapshotMeta, SnapshotOf, TypeConfig, applied_from_pb};
use crate::consensus::snapshot::file::SnapshotFile;
use crate::consensus::state_machine::store::StateStore;
use crate::model::proto::state::v1 as pb;
use crate::util::disk_io::may_block;
use crate::util::durability;
use crate::util::tasks::blocking;

/// Writes the snapshot of the state that was frozen when the builder was created.
pub struct SnapshotBuilder {
    pub(super) store: Arc<StateStore>,
    /// openraft accepts an error only from the build.
    pub(super) freeze_error: Option<io::Error>,
    pub(super) is_inline: bool,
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
        let store = self.store.clone();
        let built = match self.freeze_error.take() {
            Some(error) => Err(error),
            None if self.is_inline => store.build_snapshot(),
            None => blocking(move || may_block(|| store.build_snapshot())).await,
        };
        if built.is_err() {
            self.store.record_failed_build();
        }
        match built {
            Ok((applied, file)) => return to_raft_snapshot(&applied, file),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if durability::is_full(&error) => {
                tracing::warn!(
                    "failed to write a snapshot because the disk is full; the log is retained"
                );
            }
            Err(error) => return Err(error),
        }
        // openraft treats an error as fatal, but ignores a snapshot of no entries.
        let path = self.store.snapshots().to_owned();
        to_raft_snapshot(&pb::Applied::default(), SnapshotFile { path })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::kv::store::Kv;

    #[tokio::test]
    async fn full_disk_is_hidden_from_raft_but_counts_as_a_failed_build() {
        let (dir, kv) = (tempfile::tempdir().unwrap(), Kv::memory());
        let mut builder = SnapshotBuilder {
            store: Arc::new(StateStore::open(&kv, dir.path()).unwrap()),
            freeze_error: Some(io::ErrorKind::StorageFull.into()),
            is_inline: true,
        };
        assert_eq!(builder.store.failed_builds(), 0);
        assert!(builder.build_snapshot().await.is_ok());
        assert_eq!(builder.store.failed_builds(), 1);
    }
}
