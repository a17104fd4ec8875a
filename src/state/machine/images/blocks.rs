//! Blocks, which keep every client from reading a manifest in any repository.
//!
//! Invariant: a block covers its digest and the manifests below it, from when their index is first
//! stored until the block is lifted. Deleting the index does not uncover them.

use std::collections::{BTreeSet, VecDeque};
use std::io;

use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::wire::Wire;
use crate::state::json_records::BlockRecord;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal;

/// Bounds the work of one log entry. It exceeds the number of manifests that one index can list.
const MAX_PARTS: usize = 5000;

impl Apply<'_> {
    pub(crate) fn block(&self, digest: &Digest) -> io::Result<Option<BlockRecord>> {
        self.tx.get(keys::block(digest))
    }

    /// Returns `image` and the manifests below it, which a block of it covers or would cover.
    pub(crate) fn block_parts(&self, image: &Digest) -> io::Result<BTreeSet<Digest>> {
        let known = self.block(image)?.unwrap_or_default().parts;
        let mut parts = BTreeSet::from_iter(
            known
                .iter()
                .flat_map(|part| part.parse())
                .chain([image.clone()]),
        );
        let mut pending = VecDeque::from_iter(parts.clone());
        while let Some(index) = pending.pop_front().filter(|_| parts.len() < MAX_PARTS) {
            for child in self.manifest_record(&index)?.child_digests()? {
                if parts.len() < MAX_PARTS && parts.insert(child.clone()) {
                    pending.push_back(child);
                }
            }
        }
        Ok(parts)
    }

    pub(crate) fn set_block(&mut self, set: &pb::SetBlock) -> Decision {
        let digest: Digest = set.digest.parse().map_err(|_| refusal::not_a("digest"))?;
        if let Some(block) = set.block.clone().map(BlockRecord::from_wire) {
            self.store_block(&digest, block)?;
        } else {
            for part in self.block_parts(&digest)? {
                self.tx.delete(keys::blocked_part(&part, &digest));
            }
            self.tx.delete(keys::block(&digest));
            self.tx.put(keys::LAST_UNBLOCK, &self.index);
        }
        Ok(DONE)
    }

    /// Extends the blocks that cover `index`, which was just stored, to its children.
    pub(super) fn extend_blocks(&mut self, index: &Digest) -> io::Result<()> {
        for digest in self.digests_under(&keys::blocks_covering(index), MAX_PARTS)? {
            self.store_block(&digest, self.block(&digest)?.unwrap_or_default())?;
        }
        Ok(())
    }

    pub(in crate::state::machine) fn store_block(
        &mut self,
        digest: &Digest,
        mut block: BlockRecord,
    ) -> io::Result<()> {
        let parts = self.block_parts(digest)?;
        for part in &parts {
            self.tx.mark(keys::blocked_part(part, digest));
        }
        block.parts = parts.iter().map(Digest::to_string).collect();
        self.tx.put(keys::block(digest), &block);
        Ok(())
    }
}
