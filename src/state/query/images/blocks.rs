//! Queries for blocked digests.
//!
//! A block covers a manifest by its digest, by an index above it, or by its image ID. The ID is
//! compared on each read, so that its block covers manifests that are stored later.

use std::collections::BTreeSet;
use std::io;

use serde::Deserialize;

use crate::model::oci::Digest;
use crate::model::pulls::BLOCKED;
use crate::state::json_records::BlockRecord;
use crate::state::keys;
use crate::state::query::view::View;

const MAX_MANIFESTS_PER_ID: usize = 1000;
const MAX_BLOCKS_PER_MANIFEST: usize = 100;

/// Returns the digest of a manifest's config, which is the ID of its image.
fn image_id(manifest: &[u8]) -> Option<Digest> {
    #[derive(Deserialize)]
    struct Image {
        config: Config,
    }
    #[derive(Deserialize)]
    struct Config {
        digest: String,
    }
    let image: Image = serde_json::from_slice(manifest).ok()?;
    image.config.digest.parse().ok()
}

impl View {
    /// Returns the SHA-256 digest of the only manifest or blob that starts with `hex`, or `hex` if it is whole.
    pub(crate) fn complete_digest(&self, hex: &str) -> io::Result<Option<Digest>> {
        let padded = format!("sha256:{hex:0<64}").parse::<Digest>().ok();
        let Some(start) = padded.as_ref().filter(|_| hex.len() < 64) else {
            return Ok(padded);
        };
        let mut found = BTreeSet::new();
        for key in [keys::manifest(start).to_vec(), keys::blob(start).to_vec()] {
            for (key, _) in self.page(keys::untyped(&key[..2 + hex.len() / 2]), None, 16)? {
                found.extend(
                    keys::take_digest(&key[1..])
                        .map(|(digest, _)| digest)
                        .filter(|it| it.hex().starts_with(hex)),
                );
            }
        }
        Ok(found.pop_first().filter(|_| found.is_empty()))
    }

    /// Returns the manifests whose image ID is `id`, including deleted ones, unless `id` is a manifest itself.
    pub(crate) fn manifests_with_config(&self, id: &Digest) -> io::Result<BTreeSet<Digest>> {
        let mut found = BTreeSet::new();
        if self.manifest_record(id)?.is_none() {
            for manifest in
                self.digest_page(&keys::manifests_with(id), None, MAX_MANIFESTS_PER_ID)?
            {
                if self.config_digest(&manifest)?.as_ref() == Some(id) {
                    found.insert(manifest);
                }
            }
        }
        Ok(found)
    }

    pub(crate) fn blocks(&self) -> io::Result<Vec<(String, BlockRecord)>> {
        let blocks = self.scan(keys::BLOCKS).map(|pair| {
            let (key, json) = pair?;
            let (digest, _) = keys::valid(keys::take_digest(&key[1..]))?;
            Ok((digest.to_string(), json.decode()?))
        });
        blocks.collect()
    }

    pub(crate) fn block(&self, digest: &Digest) -> io::Result<Option<BlockRecord>> {
        self.dry_run(|apply| apply.block(digest))
    }

    /// Returns the log index at which a block was last lifted, or 0.
    pub(crate) fn last_unblock(&self) -> io::Result<u64> {
        Ok(self.get(keys::LAST_UNBLOCK)?.unwrap_or(0))
    }

    /// Returns `image` and the manifests below it, which a block of it covers or would cover.
    pub(crate) fn block_parts(&self, image: &Digest) -> io::Result<BTreeSet<Digest>> {
        self.dry_run(|apply| apply.block_parts(image))
    }

    /// Returns the blocks that cover `image` or one of its platforms, by digest or by image ID.
    pub(crate) fn blocks_of(&self, image: &Digest) -> io::Result<Vec<(String, BlockRecord)>> {
        let mut blocks = Vec::new();
        if !self.has_any(keys::BLOCKED_PARTS)? {
            return Ok(blocks);
        }
        let mut candidates = BTreeSet::new();
        for part in self.block_parts(image)? {
            let covering = keys::blocks_covering(&part);
            candidates.extend(self.digest_page(&covering, None, MAX_BLOCKS_PER_MANIFEST)?);
            let bytes = self.get(keys::manifest_bytes(&part))?;
            candidates.extend(image_id(&bytes.unwrap_or_default()));
        }
        for digest in candidates {
            let record = self.block(&digest)?;
            blocks.extend(record.map(|record| (digest.to_string(), record)));
        }
        Ok(blocks)
    }

    /// Returns the message for clients if a block covers `manifest`.
    pub(crate) fn manifest_block(&self, manifest: &Digest) -> io::Result<Option<String>> {
        let Some(blocked) = self
            .digest_page(&keys::blocks_covering(manifest), None, 1)?
            .pop()
        else {
            if !self.has_any(keys::BLOCKED_PARTS)? {
                return Ok(None);
            }
            let bytes = self.get(keys::manifest_bytes(manifest))?;
            return self.image_id_block(manifest, &bytes.unwrap_or_default());
        };
        let reason = self.block(&blocked)?.unwrap_or_default().reason;
        let index = if blocked == *manifest {
            String::new()
        } else {
            format!(", as part of {blocked}")
        };
        Ok(Some(format!("{manifest}{BLOCKED}{index}: {reason}")))
    }

    /// Returns the message for clients if the image ID in `bytes` is blocked. They are the content of
    /// `manifest`, which need not be stored.
    pub(crate) fn image_id_block(
        &self,
        manifest: &Digest,
        bytes: &[u8],
    ) -> io::Result<Option<String>> {
        let Some(id) = image_id(bytes) else {
            return Ok(None);
        };
        let block = self.get(keys::block(&id))?;
        Ok(block.map(|block| {
            format!(
                "{manifest}{BLOCKED}, by its image ID {id}: {}",
                block.reason
            )
        }))
    }

    /// Returns the message for clients if a block covers `image` or one of its platforms.
    pub(crate) fn image_block(&self, image: &Digest) -> io::Result<Option<String>> {
        if !self.has_any(keys::BLOCKED_PARTS)? {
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
