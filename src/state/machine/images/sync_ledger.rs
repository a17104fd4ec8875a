//! The sync ledger: for each tag, the digest on which this registry and another one last agreed.
//!
//! Entries outlive their tags, so that an import can distinguish a deleted tag from a new one.
//!
//! Imports and exports consult it to find out which side has changed a tag since then. The other
//! registry is called the *peer*.

use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal;

const MAX_TAGS: usize = 1000;
const MAX_PEER_BYTES: usize = 1024;

impl Apply<'_> {
    /// Stores the agreed digests with this entry's log index. An empty digest deletes the tag's
    /// entry.
    pub fn record_sync(&mut self, record: &pb::RecordSync) -> Decision {
        let is_valid_entry = |entry: &pb::SyncedTag| {
            entry.tag.parse::<Tag>().is_ok()
                && (entry.digest.is_empty() || entry.digest.parse::<Digest>().is_ok())
        };
        let is_valid = record.repository.parse::<RepositoryName>().is_ok()
            && (1..=MAX_PEER_BYTES).contains(&record.peer.len())
            && !record.peer.contains('\0')
            && record.tags.len() <= MAX_TAGS
            && record.tags.iter().all(is_valid_entry);
        if !is_valid {
            return Err(refusal::bad_sync_record(MAX_PEER_BYTES, MAX_TAGS).into());
        }
        for entry in &record.tags {
            let key = keys::synced_tag(&record.repository, &record.peer, &entry.tag);
            if entry.digest.is_empty() {
                self.tx.delete(key);
            } else {
                self.tx.put(key, &(self.index, entry.digest.clone()));
            }
        }
        Ok(DONE)
    }
}
