//! Queries for blocked digests.

use std::collections::BTreeSet;
use std::io;

use crate::db::decode::decode_json;
use crate::model::oci::Digest;
use crate::state::keys;
use crate::state::machine::images::blocks::BlockRecord;
use crate::state::query::view::View;

impl View {
    pub(crate) fn blocks(&self) -> io::Result<Vec<(String, BlockRecord)>> {
        let blocks = self.tree.scan(keys::BLOCKS).map(|pair| {
            let (key, json) = pair?;
            let (digest, _) = keys::valid(keys::take_digest(&key[keys::BLOCKS.len()..]))?;
            Ok((digest.to_string(), decode_json(&json)?))
        });
        blocks.collect()
    }

    pub(crate) fn block(&self, digest: &Digest) -> io::Result<Option<BlockRecord>> {
        self.dry_run(|apply| apply.block(digest))
    }

    /// Returns the log index at which a block was last lifted, or 0.
    pub(crate) fn last_unblock(&self) -> io::Result<u64> {
        Ok(self
            .tree
            .get(keys::LAST_UNBLOCK)?
            .and_then(|value| value.first_chunk().copied())
            .map_or(0, u64::from_be_bytes))
    }

    /// Returns `image` and the manifests below it, which a block of it covers or would cover.
    pub(crate) fn block_parts(&self, image: &Digest) -> io::Result<BTreeSet<Digest>> {
        self.dry_run(|apply| apply.block_parts(image))
    }

    /// Returns the message for clients if a block covers `manifest`.
    pub(crate) fn manifest_block(&self, manifest: &Digest) -> io::Result<Option<String>> {
        let Some(blocked) = self
            .digest_page(&keys::blocks_covering(manifest), None, 1)?
            .pop()
        else {
            return Ok(None);
        };
        let reason = self.block(&blocked)?.unwrap_or_default().reason;
        let index = if blocked == *manifest {
            String::new()
        } else {
            format!(", as part of {blocked}")
        };
        Ok(Some(format!(
            "{manifest} is blocked by a registry administrator{index}: {reason}"
        )))
    }

    /// Returns the message for clients if a block covers `image` or one of its platforms.
    pub(crate) fn image_block(&self, image: &Digest) -> io::Result<Option<String>> {
        if !self.tree.has_prefix(keys::BLOCKED_PARTS)? {
            return Ok(None);
        }
        let parts = self.block_parts(image)?;
        [image]
            .into_iter()
            .chain(&parts)
            .find_map(|part| self.manifest_block(part).transpose())
            .transpose()
    }
}
