//! Records which object storage bucket each region uses, and the region's claims on it.
//!
//! Only one node may delete from a bucket: the region's *active* node, as opposed to a standby that
//! waits to replace it. That node shows its ownership with a marker object in the bucket. A *claim*
//! is the ID and generation of such a marker. A node records the claim here before it writes the
//! marker, so that a successor can tell its own region's markers from foreign ones (invariant A27).

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal;

/// The number of ownership claims to retain. Only the latest two are needed, unless a marker write
/// arrives late.
const MAX_CLAIMS: usize = 8;

impl Apply<'_> {
    /// Records the bucket of the proposer's region, and merges its claims with the stored ones.
    pub(crate) fn record_bucket(&mut self, command: &pb::RecordBucket) -> Decision {
        let nodes = self.nodes()?;
        let active = || nodes.iter().filter(|node| node.keeps_blobs());
        let Some(proposer) = active().find(|node| node.id == self.proposer) else {
            return Err(refusal::bucket_of_inactive_node().into());
        };
        // Removed regions are cleaned up here, because their records are unused in the meantime.
        for (key, _) in self.tx.scan(keys::BUCKETS)? {
            if !active().any(|node| keys::bucket(node.store) == key) {
                self.tx.delete(key);
            }
        }
        let key = keys::bucket(proposer.store);
        let stored = self.tx.get(&key)?.unwrap_or_default();
        let mut record = command.bucket.clone().unwrap_or_default();
        // A legacy marker (generation 0) is valid only until it has been replaced.
        for old in stored.claims.iter().filter(|old| old.generation > 0) {
            match record.claims.iter_mut().find(|new| new.id == old.id) {
                // A command whose outcome was unknown can be applied after its successor.
                Some(new) => new.generation = new.generation.max(old.generation),
                None => record.claims.push(*old),
            }
        }
        record.claims.truncate(MAX_CLAIMS);
        self.tx.put(key, &record);
        Ok(DONE)
    }
}
