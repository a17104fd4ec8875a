//! A bounded cache of verified blocks. It is searched by key, so a hit needs no index lookup,
//! whether or not the key exists.
//!
//! Blocks enter the young generation. When that is full, it replaces the old one. A hit in the old
//! generation makes the block young again.
//!
//! Blocks with few pairs have their own generations. They make up most of the file and are rarely
//! read twice, so they would otherwise evict the blocks that serve hundreds of keys each.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::db::kv::layered::block::take_pair;

/// A block with fewer pairs is *sparse*, and any other is *dense*.
const MIN_DENSE_PAIRS: usize = 16;

/// A block in memory. It contains every existing key in `from_key..=last_key`.
pub struct Block {
    pub from_key: Vec<u8>,
    pub last_key: Bytes,
    pub pairs: Bytes,
    /// The offset of each pair.
    pub offsets: Vec<u32>,
}

impl Block {
    /// Returns the pairs from the first key that is at least `key`.
    pub fn seek(&self, key: &[u8]) -> &[u8] {
        let is_before = |offset: &u32| {
            let mut pairs = &self.pairs[*offset as usize..];
            take_pair(&mut pairs).is_ok_and(|(found, _)| found < key)
        };
        let offset = self.offsets.get(self.offsets.partition_point(is_before));
        &self.pairs[offset.map_or(self.pairs.len(), |offset| *offset as usize)..]
    }
}

/// Blocks by their last key.
type Generation = BTreeMap<Bytes, Arc<Block>>;

pub struct BlockCache {
    dense: Generations,
    sparse: Generations,
}

struct Generations {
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
            dense: Generations::new(max_bytes / 3 * 2),
            sparse: Generations::new(max_bytes / 3),
        }
    }

    /// Returns the block that covers `key`.
    pub fn get(&mut self, key: &[u8]) -> Option<Arc<Block>> {
        self.dense.get(key).or_else(|| self.sparse.get(key))
    }

    pub fn insert(&mut self, block: Arc<Block>) {
        if block.offsets.len() >= MIN_DENSE_PAIRS {
            self.dense.insert(block);
        } else {
            self.sparse.insert(block);
        }
    }
}

impl Generations {
    fn new(max_bytes: usize) -> Generations {
        Generations {
            max_bytes,
            young_bytes: 0,
            young: Generation::new(),
            old: Generation::new(),
        }
    }

    fn get(&mut self, key: &[u8]) -> Option<Arc<Block>> {
        if let Some(block) = find(&self.young, key) {
            return Some(block);
        }
        let block = find(&self.old, key)?;
        self.insert(block.clone());
        Some(block)
    }

    fn insert(&mut self, block: Arc<Block>) {
        if self.young_bytes >= self.max_bytes / 2 {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += block.pairs.len() + size_of_val(block.offsets.as_slice());
        self.young.insert(block.last_key.clone(), block);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::kv::layered::block::{pair_offsets, push_pair};

    /// Returns a block with the keys `[prefix, 0]`, `[prefix, 2]` and so on.
    fn block(prefix: u8, count: u8) -> Arc<Block> {
        let mut pairs = Vec::new();
        for n in 0..count {
            push_pair(&mut pairs, &[prefix, 2 * n], b"value").unwrap();
        }
        Arc::new(Block {
            from_key: vec![prefix],
            last_key: Bytes::from(vec![prefix, 2 * (count - 1)]),
            offsets: pair_offsets(&pairs).unwrap(),
            pairs: pairs.into(),
        })
    }

    #[test]
    fn sparse_blocks_do_not_evict_dense_ones() {
        let mut cache = BlockCache::new(3000);
        cache.insert(block(0, 40));
        (1..200).for_each(|prefix| cache.insert(block(prefix, 10)));
        assert!(cache.get(&[1, 0]).is_none());
        assert!(cache.get(&[199, 0]).is_some());
        let dense = cache.get(&[0, 7]).unwrap();
        assert_eq!(take_pair(&mut dense.seek(&[0, 7])).unwrap().0, [0, 8]);
        assert!(dense.seek(&[0, 79]).is_empty());
    }
}
