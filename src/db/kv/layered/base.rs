//! Reads pairs from the base file, through its block index.
//!
//! The index maps the last key of each block to its location, so one forward seek finds the only
//! block that can contain a key. No byte is returned before its block has been verified.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use bytes::Bytes;

use crate::db::kv::layered::block::{Location, pair_offsets, take_pair};
use crate::db::kv::layered::cache::{Block, BlockCache};
use crate::db::kv::layered::sidecar::{Checked, IndexedFile};
use crate::db::kv::scan::{Change, KeyRange, Scan, successor};
use crate::util::locks::Locked;

/// The base layer of a tree.
pub struct Base {
    pub file: IndexedFile,
    /// The last key and the location of each block.
    pub index: Block,
    pub cache: Mutex<BlockCache>,
    /// Receives the description of corruption that cannot be repaired.
    pub corruption: Arc<OnceLock<String>>,
}

impl Base {
    fn cache(&self) -> MutexGuard<'_, BlockCache> {
        self.cache.locked()
    }

    fn report_corruption<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            // Only the first error is reported.
            if error.kind() == io::ErrorKind::InvalidData
                && self.corruption.set(error.to_string()).is_ok()
            {
                self.file.mark_suspect();
            }
        })
    }

    fn read_block(&self, location: &[u8], block: &mut Vec<u8>) -> io::Result<()> {
        let location = Location::decode(location)?;
        self.report_corruption(self.file.read_block(location, block))
    }

    /// Returns the first block whose last key is at least `key`.
    fn find_block(&self, key: &[u8]) -> io::Result<Option<Arc<Block>>> {
        let cached = self.cache().get(key);
        if cached.is_some() {
            return Ok(cached);
        }
        let mut entries = self.index.seek(key);
        if entries.is_empty() {
            return Ok(None);
        }
        let (last_key, location) = take_pair(&mut entries)?;
        let mut pairs = Vec::new();
        self.read_block(location, &mut pairs)?;
        let (first_key, _) = take_pair(&mut pairs.as_slice())?;
        let block = Arc::new(Block {
            from_key: first_key.min(key).to_vec(),
            last_key: self.index.pairs.slice_ref(last_key),
            offsets: pair_offsets(&pairs)?,
            pairs: pairs.into(),
        });
        self.cache().insert(block.clone());
        Ok(Some(block))
    }

    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let Some(block) = self.find_block(key)? else {
            return Ok(None);
        };
        let (found, value) = take_pair(&mut block.seek(key))?;
        Ok((found == key).then(|| {
            // A caller may retain the value, and a small one must not keep its block in memory.
            if value.len() < block.pairs.len() / 2 {
                Bytes::copy_from_slice(value)
            } else {
                block.pairs.slice_ref(value)
            }
        }))
    }

    pub fn scan<'a>(&'a self, range: &'a KeyRange) -> Scan<'a> {
        let (mut next_start, mut pairs) = (Some(range.start.clone()), Bytes::new());
        let mut next = move || -> io::Result<Option<Change>> {
            if pairs.is_empty() {
                let Some(start) = next_start.take().filter(|start| range.ends_after(start)) else {
                    return Ok(None);
                };
                let Some(block) = self.find_block(&start)? else {
                    return Ok(None);
                };
                pairs = block.pairs.slice_ref(block.seek(&start));
                next_start = Some(successor(&block.last_key));
            }
            let mut rest = &pairs[..];
            let (key, value) = take_pair(&mut rest)?;
            if !range.ends_after(key) {
                return Ok(None);
            }
            let change = (pairs.slice_ref(key), Some(pairs.slice_ref(value)));
            pairs = pairs.slice_ref(rest);
            Ok(Some(change))
        };
        Box::new(std::iter::from_fn(move || next().transpose()))
    }

    /// Calls `visit` with every pair in key order, without using the cache. The pairs are complete
    /// only if this returns `Ok`.
    pub fn for_each(
        &self,
        mut visit: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut block, mut index) = (Vec::new(), &self.index.pairs[..]);
        while !index.is_empty() {
            self.read_block(take_pair(&mut index)?.1, &mut block)?;
            let mut pairs = block.as_slice();
            while !pairs.is_empty() {
                let (key, value) = take_pair(&mut pairs)?;
                visit(key, value)?;
            }
        }
        Ok(())
    }

    /// Repairs the corruption that a read has found, and then checks `group`, if one is given.
    pub fn scrub(&self, group: Option<u64>) -> io::Result<Checked> {
        let repair = |number| self.report_corruption(self.file.repair(number));
        if let Some(corrupt) = self.file.take_corrupt_group() {
            repair(corrupt)?;
        }
        group.map_or(Ok(Checked::End), repair)
    }
}
