//! The replicated part of garbage collection: pausing it, and deleting the records of unreferenced
//! blobs. Each node decides for itself which files to delete.
//!
//! Invariant: a blob retains its record while it is referenced or was referenced recently. A node
//! deletes a file only after the blob has been unreferenced for a grace period (G4), which it
//! measures from the time in that record.

use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::NodeId;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal;

/// The maximum number of blob records that one log entry deletes, so that it applies quickly.
pub const MAX_BLOBS_PER_ENTRY: usize = 1000;

impl Apply<'_> {
    /// The mark outlives the store's node, so that a node that adopts the store inherits it.
    pub(crate) fn mark_foreign(&mut self, mark: &pb::MarkForeign) -> Decision {
        let store = NodeId(mark.store);
        if mark.is_foreign {
            self.tx.mark(keys::foreign_store(store));
        } else {
            self.tx.delete(keys::foreign_store(store));
        }
        Ok(DONE)
    }

    /// Pauses or resumes garbage collection. A repeated pause retains the first actor and time.
    pub fn pause_collection(&mut self, pause: &pb::PauseCollection) -> Decision {
        let Some(mut cluster) = self.tx.get(keys::CLUSTER)? else {
            return Err(refusal::no_cluster().into());
        };
        let new_pause = || pb::CollectionPause {
            actor: pause.actor.clone(),
            at_ms: pause.at_ms,
        };
        let before = cluster.collection_pause.take();
        cluster.collection_pause = pause.paused.then(|| before.unwrap_or_else(new_pause));
        self.tx.put(keys::CLUSTER, &cluster);
        Ok(DONE)
    }

    /// Deletes the records of unreferenced blobs whose reference count dropped to zero
    /// (`zero_since_ms`) no later than the command's cutoff time (`zero_until_ms`). No node is
    /// recorded as storing an unreferenced blob, so there is nothing else to clean up.
    pub fn forget_blobs(&mut self, forget: &pb::ForgetBlobs) -> Decision {
        if forget.digests.len() > MAX_BLOBS_PER_ENTRY {
            return Err(refusal::too_many_forgotten_blobs(MAX_BLOBS_PER_ENTRY).into());
        }
        for digest in &forget.digests {
            let Ok(digest) = digest.parse::<Digest>() else {
                continue;
            };
            let record = self.blob_record(&digest)?;
            let is_expired =
                |blob: pb::BlobRecord| blob.refs == 0 && blob.zero_since_ms <= forget.zero_until_ms;
            if record.is_some_and(is_expired) {
                self.tx.delete(keys::blob(&digest));
            }
        }
        Ok(DONE)
    }
}
