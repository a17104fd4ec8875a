//! Tracks the per-blob records of the local journal that have not been copied to the index yet.
//!
//! A node has millions of these records, and copying them all would delay its start by minutes.
//! They are grouped into *shards* by the first digits of their digest, and a shard is loaded on
//! first use or in the background. A shard's name is the key prefix that its records share.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

use crate::db::kv::batch::prefix_end;
use crate::db::kv::scan::KeyRange;

/// The journaled tree that has shards.
pub const SHARDED_TREE: &str = "local";
/// The prefixes of the keys that continue with a digest, sorted. Other keys are loaded at startup.
const SHARDED_PREFIXES: [&[u8]; 2] = [b"link/", b"stored/"];
/// The algorithm and four hex digits, which gives about 15 records per shard and million blobs.
const SHARD_DIGEST_LEN: usize = "sha256:0000".len();

/// Returns the shard that contains `key`, if there is one.
pub fn shard_of<'a>(tree: &str, key: &'a [u8]) -> Option<&'a [u8]> {
    let mut prefixes = SHARDED_PREFIXES.into_iter();
    let prefix = prefixes.find(|prefix| tree == SHARDED_TREE && key.starts_with(prefix))?;
    Some(&key[..key.len().min(prefix.len() + SHARD_DIGEST_LEN)])
}

/// Returns whether `range` of `tree` can contain a key that is in a shard.
pub fn reaches_shards(tree: &str, range: &KeyRange) -> bool {
    let reaches = |prefix: &[u8]| {
        range.ends_after(prefix) && prefix_end(prefix).is_none_or(|end| range.start < end)
    };
    tree == SHARDED_TREE && SHARDED_PREFIXES.into_iter().any(reaches)
}

/// Returns the ranges of the keys of `tree` that are not in a shard.
pub fn unsharded_ranges(tree: &str) -> Vec<KeyRange> {
    let (mut ranges, mut start) = (Vec::new(), Vec::new());
    if tree == SHARDED_TREE {
        for prefix in SHARDED_PREFIXES {
            let end = Some(prefix.to_vec());
            ranges.push(KeyRange { start, end });
            start = prefix_end(prefix).expect("the prefix is ASCII");
        }
    }
    ranges.push(KeyRange { start, end: None });
    ranges
}

/// Collects the journal entries of each shard during a replay.
#[derive(Default)]
pub struct ShardCollector(HashMap<Vec<u8>, Vec<u64>>);

impl ShardCollector {
    /// Records that the entry at `index` writes to `shard`. Indexes must not decrease.
    pub fn add(&mut self, shard: &[u8], index: u64) {
        match self.0.get_mut(shard) {
            Some(entries) if entries.last() == Some(&index) => {}
            Some(entries) => entries.push(index),
            None => drop(self.0.insert(shard.to_vec(), vec![index])),
        }
    }

    pub fn finish(self) -> Unloaded {
        Unloaded(self.0.into_iter().collect())
    }
}

/// The shards that are not loaded, each with the indexes of its journal entries in order.
#[derive(Default)]
pub struct Unloaded(BTreeMap<Vec<u8>, Vec<u64>>);

impl Unloaded {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns how many entries must be read to load all shards.
    pub fn entry_count(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    pub fn contains(&self, shard: &[u8]) -> bool {
        self.0.contains_key(shard)
    }

    /// Returns the journal entries of `shard`, or `None` if it is loaded.
    pub fn entries(&self, shard: &[u8]) -> Option<Vec<u64>> {
        self.0.get(shard).cloned()
    }

    pub fn remove(&mut self, shard: &[u8]) {
        self.0.remove(shard);
    }

    /// Returns the first shard that may have a key in `range`.
    pub fn first_in(&self, range: &KeyRange) -> Option<Vec<u8>> {
        let start = range.start.as_slice();
        let from = Bound::Included(shard_of(SHARDED_TREE, start).unwrap_or(start));
        let (shard, _) = self.0.range::<[u8], _>((from, Bound::Unbounded)).next()?;
        range.ends_after(shard).then(|| shard.clone())
    }
}
