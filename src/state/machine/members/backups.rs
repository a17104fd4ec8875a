//! Applies the `RecordBackup` command, which stores the time of the last successful backup.

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal;

impl Apply<'_> {
    /// Replaces the recorded time even with an earlier one, so that a wrong clock has no lasting
    /// effect.
    pub fn record_backup(&mut self, backup: &pb::RecordBackup) -> Decision {
        let Some(mut cluster) = self.tx.message::<pb::ClusterRecord>(keys::CLUSTER)? else {
            return Err(refusal::no_cluster().into());
        };
        cluster.metadata_backup_at_ms = backup.taken_at_ms;
        if backup.with_blobs {
            cluster.full_backup_at_ms = backup.taken_at_ms;
        }
        self.tx.put_message(keys::CLUSTER.to_vec(), &cluster);
        Ok(DONE)
    }
}
