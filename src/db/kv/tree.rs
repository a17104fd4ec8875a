//! [`Tree`], an ordered map of byte strings in the key-value store.

use std::io;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::db::kv::backing::Base;
use crate::db::kv::batch::{Batch, Pair, prefix_end};
use crate::db::kv::paging::paged;
use crate::db::kv::{engine, journal, memory, write_behind};

/// A handle to one tree. The variant determines how writes reach the storage engine.
#[derive(Clone)]
pub enum Tree {
    /// Writes go straight to the engine.
    Direct(engine::Tree),
    /// Writes go to a write-ahead journal first. Used for data that only this node has.
    Noted(journal::Tree),
    /// Writes are buffered and flushed in the background.
    Deferred(Arc<write_behind::Tree>),
}

impl Base for Tree {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Tree::get(self, key)
    }

    fn page(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, limit: usize) -> io::Result<Vec<Pair>> {
        Tree::page(self, from, to, limit)
    }
}

impl Tree {
    /// Returns this tree as it would be after `batch`, without changing it.
    pub(crate) fn overlaid(&self, batch: Batch) -> io::Result<Tree> {
        let scratch = engine::Tree::Memory(memory::Store::default().tree("overlay"));
        let overlay = write_behind::Tree::overlay(scratch, Arc::new(self.clone()))?;
        overlay.apply(batch)?;
        Ok(Tree::Deferred(Arc::new(overlay)))
    }

    /// Adds a write-behind buffer to a direct tree, and caches the keys with the given one-byte
    /// prefixes in memory. Other handles must no longer write to the tree.
    pub(crate) fn with_write_behind(self, cached_prefixes: &'static [u8]) -> io::Result<Tree> {
        match self {
            Tree::Direct(inner) => {
                let tree = write_behind::Tree::new(inner, cached_prefixes)?;
                Ok(Tree::Deferred(Arc::new(tree)))
            }
            _ => Err(io::Error::other("only a plain tree can be deferred")),
        }
    }

    /// Flushes the write-behind buffer, if any, to the engine. Does not sync.
    pub fn flush(&self) -> io::Result<()> {
        match self {
            Tree::Direct(_) | Tree::Noted(_) => Ok(()),
            Tree::Deferred(tree) => tree.flush(),
        }
    }

    /// Lets up to `bytes` accumulate in the write-behind buffer, if any, before a flush starts. 0
    /// restores the default.
    pub(crate) fn hold_writes(&self, bytes: usize) -> io::Result<()> {
        match self {
            Tree::Direct(_) | Tree::Noted(_) => Ok(()),
            Tree::Deferred(tree) => tree.hold_writes(bytes),
        }
    }

    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self {
            Tree::Direct(tree) => tree.get(key),
            Tree::Noted(tree) => tree.get(key),
            Tree::Deferred(tree) => tree.get(key),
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
            Tree::Direct(tree) => tree.page(from, to, limit),
            Tree::Noted(tree) => tree.page(from, to, limit),
            Tree::Deferred(tree) => tree.page(from, to, limit),
        }
    }

    /// Calls `visit` with all pairs in key order, in pages of up to `limit` pairs.
    pub fn for_each_page(
        &self,
        limit: usize,
        mut visit: impl FnMut(Vec<Pair>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut page = self.page(Bound::Unbounded, Bound::Unbounded, limit)?;
        while let Some((last, _)) = page.last().cloned() {
            visit(page)?;
            page = self.page(Bound::Excluded(&last), Bound::Unbounded, limit)?;
        }
        Ok(())
    }

    /// Returns up to `limit` pairs whose keys begin with `prefix`, starting after `after` if given.
    pub fn prefix_page(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> io::Result<Vec<Pair>> {
        let end = prefix_end(prefix);
        let from = after.map_or(Bound::Included(prefix), Bound::Excluded);
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.page(from, to, limit)
    }

    /// Iterates over the pairs whose keys begin with `prefix`.
    pub(crate) fn scan(&self, prefix: &[u8]) -> impl Iterator<Item = io::Result<Pair>> {
        paged(move |last: Option<&Pair>, limit| {
            self.prefix_page(prefix, last.map(|(key, _)| &key[..]), limit)
        })
    }

    /// Like [`Self::scan`], but in one read. For prefixes with a limited number of keys.
    pub(crate) fn all(&self, prefix: &[u8]) -> io::Result<Vec<Pair>> {
        self.prefix_page(prefix, None, usize::MAX)
    }

    pub(crate) fn has_prefix(&self, prefix: &[u8]) -> io::Result<bool> {
        Ok(!self.prefix_page(prefix, None, 1)?.is_empty())
    }

    /// Returns the pair with the greatest key. This scans the whole tree if it is layered.
    pub fn last(&self) -> io::Result<Option<Pair>> {
        match self {
            Tree::Direct(tree) => tree.last(),
            Tree::Noted(tree) => tree.last(),
            Tree::Deferred(tree) => tree.last(),
        }
    }

    /// Writes a single key.
    pub(crate) fn put(&self, key: &[u8], value: impl Into<Bytes>) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(key, value);
        self.apply(batch)
    }

    pub fn apply(&self, batch: Batch) -> io::Result<()> {
        match self {
            Tree::Direct(tree) => tree.apply(&batch.into()),
            Tree::Noted(tree) => tree.apply(batch),
            Tree::Deferred(tree) => tree.apply(batch),
        }
    }
}
