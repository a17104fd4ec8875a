//! Dispatches tree operations to one of the two storage engines: sled or memory.

use std::io;
use std::ops::Bound;

use bytes::Bytes;

use crate::db::kv::batch::{MergedWrites, Pair};
use crate::db::kv::{memory, sled};

/// An ordered map in a storage engine, without journaling or buffering.
#[derive(Clone)]
pub enum Tree {
    Sled(sled::Tree),
    Memory(memory::Tree),
}

impl Tree {
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self {
            Tree::Sled(tree) => tree.guard_read(|| tree.get(key)),
            Tree::Memory(tree) => Ok(tree.get(key)),
        }
    }

    /// Returns up to `limit` pairs of a range, in key order.
    pub fn page(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        limit: usize,
    ) -> io::Result<Vec<Pair>> {
        match self {
            Tree::Sled(tree) => tree.guard_read(|| tree.page(from, to, limit)),
            Tree::Memory(tree) => Ok(tree.page(from, to, limit)),
        }
    }

    pub fn last(&self) -> io::Result<Option<Pair>> {
        match self {
            Tree::Sled(tree) => tree.guard_read(|| tree.last()),
            Tree::Memory(tree) => Ok(tree.last()),
        }
    }

    /// Applies `writes`. With sled this is not atomic, so readers may see only some of them.
    pub fn apply(&self, writes: &MergedWrites) -> io::Result<()> {
        match self {
            Tree::Sled(tree) => tree.apply(writes),
            Tree::Memory(tree) => {
                tree.apply(writes);
                Ok(())
            }
        }
    }

    /// Finishes a batch that release 0.1.0 may have left incomplete in a crash.
    pub(crate) fn recover_legacy_batch(&self) -> io::Result<()> {
        match self {
            Tree::Sled(tree) => tree.recover_legacy_batch(),
            Tree::Memory(_) => Ok(()),
        }
    }
}
