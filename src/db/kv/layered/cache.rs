//! A bounded cache of verified blocks. It is searched by key, so a hit needs no index lookup,
//! whether or not the key exists.
//!
//! Blocks enter the young generation. When that is full, it replaces the old one. A hit in the old
//! generation makes the block young again.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

/// A block in memory. It contains every existing key in `from_key..=last_key`.
pub struct Block {
    pub from_key: Vec<u8>,
    pub last_key: Bytes,
    pub pairs: Bytes,
}

/// Blocks by their last key.
type Generation = BTreeMap<Bytes, Arc<Block>>;

pub struct BlockCache {
    max_bytes: usize,
    young_bytes: usize,
    young: Generation,
    old: Generation,
}

fn find(generation: &Generation, key: &[u8]) -> Option<Arc<Block>> {
    let mut blocks = generation.range::<[u8], _>((Bound::Included(key), Bound::Unbounded));
    let (_, block) = blocks.next()?;
    (block.from_key.as_slice() <= key).then(|| block.clone())
}

impl BlockCache {
    pub fn new(max_bytes: usize) -> BlockCache {
        BlockCache {
            max_bytes,
            young_bytes: 0,
            young: Generation::new(),
            old: Generation::new(),
        }
    }

    /// Returns the block that covers `key`.
    pub fn get(&mut self, key: &[u8]) -> Option<Arc<Block>> {
        if let Some(block) = find(&self.young, key) {
            return Some(block);
        }
        let block = find(&self.old, key)?;
        self.insert(block.clone());
        Some(block)
    }

    pub fn insert(&mut self, block: Arc<Block>) {
        if self.young_bytes >= self.max_bytes / 2 {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += block.pairs.len();
        self.young.insert(block.last_key.clone(), block);
    }
}
