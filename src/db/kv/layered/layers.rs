//! Reads and writes a fixed stack of change layers over a base.
//!
//! A change layer is a tree of the storage engine, and the newer writes that were still buffered
//! when the layer was frozen. The tree stores a value with one extra leading byte, and a tombstone
//! as an empty value.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::db::kv::batch::{Batch, MergedWrites};
use crate::db::kv::engine;
use crate::db::kv::layered::base::Base;
use crate::db::kv::layered::filter::KeyFilter;
use crate::db::kv::scan::{KeyRange, Scan, overlay, scan_tree, scan_writes};

const VALUE_TAG: u8 = 1;
/// The number of writes that are encoded at a time.
const WRITE_BATCH_SIZE: usize = 256;

/// A tree of changes, and its name in the store.
#[derive(Clone)]
pub struct ChangeLayer {
    pub name: String,
    pub tree: engine::Tree,
    /// The writes on top of `tree`. Empty in the active layer.
    pub buffered: Arc<MergedWrites>,
    /// The keys of `tree`. `None` if an earlier run wrote to it.
    pub(super) filter: Option<Arc<KeyFilter>>,
}

fn decode(stored: Bytes) -> Option<Bytes> {
    (!stored.is_empty()).then(|| stored.slice(1..))
}

impl ChangeLayer {
    /// Returns the change to `key`, if this layer has one. A tombstone is `Some(None)`.
    fn get(&self, key: &[u8]) -> io::Result<Option<Option<Bytes>>> {
        match self.buffered.get(key) {
            Some(write) => Ok(Some(write.value.clone())),
            None if self
                .filter
                .as_ref()
                .is_some_and(|filter| !filter.may_contain(key)) =>
            {
                Ok(None)
            }
            None => Ok(self.tree.get(key)?.map(decode)),
        }
    }

    /// Returns `lower` with the changes of this layer on top.
    fn over<'a>(&'a self, lower: Scan<'a>, range: &'a KeyRange) -> Scan<'a> {
        let mut scan = lower;
        if !self.filter.as_ref().is_some_and(|filter| filter.is_empty()) {
            let pairs = scan_tree(&self.tree, range.clone());
            let changes = pairs.map(|pair| pair.map(|(key, stored)| (key, decode(stored))));
            scan = overlay(Box::new(changes), scan);
        }
        if self.buffered.is_empty() {
            return scan;
        }
        overlay(scan_writes(&self.buffered, range), scan)
    }

    /// Writes to the layer's tree. Readers of the tree may see only some of the writes.
    pub(super) fn apply(
        &self,
        writes: &MergedWrites,
        needs_tombstone: impl Fn(&[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        let mut batch = Batch::default();
        for (key, write) in writes.iter() {
            let stored = match &write.value {
                Some(value) => Some(Bytes::from([&[VALUE_TAG][..], &value[..]].concat())),
                None => needs_tombstone(key.as_slice())?.then(Bytes::new),
            };
            if let Some(filter) = &self.filter {
                filter.insert(key);
            }
            // Claiming to replace nothing saves a lookup. It leaves the chunks of a replaced long
            // value behind, but only until the layer is dropped.
            batch.write(key.clone(), stored, Some(0));
            if batch.writes.len() == WRITE_BATCH_SIZE {
                self.tree.apply(&std::mem::take(&mut batch).into())?;
            }
        }
        self.tree.apply(&batch.into())
    }
}

/// The role of a pair in a merge.
#[derive(Clone, Copy)]
pub enum Merged {
    /// A pair of the base that remains.
    Kept,
    /// A pair of the base that was overwritten or deleted.
    Dropped,
    /// A pair of a frozen layer.
    Added,
}

/// The layers of a tree at one time.
#[derive(Clone)]
pub struct Layers {
    pub(super) active: ChangeLayer,
    /// Oldest first.
    pub(super) frozen: Vec<ChangeLayer>,
    pub(super) base: Option<Arc<Base>>,
}

impl Layers {
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self.active.get(key)? {
            Some(value) => Ok(value),
            None => self.get_frozen(key),
        }
    }

    /// Returns the value of `key` at the last freeze.
    pub fn get_frozen(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        for layer in self.frozen.iter().rev() {
            if let Some(value) = layer.get(key)? {
                return Ok(value);
            }
        }
        self.get_base(key)
    }

    /// Returns the value of `key` in the base.
    pub fn get_base(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.base.as_ref().map_or(Ok(None), |base| base.get(key))
    }

    pub fn scan<'a>(&'a self, range: &'a KeyRange) -> Scan<'a> {
        let mut scan: Scan<'a> = match &self.base {
            Some(base) => base.scan(range),
            None => Box::new(std::iter::empty()),
        };
        for layer in self.frozen.iter().chain([&self.active]) {
            scan = layer.over(scan, range);
        }
        scan
    }

    /// Writes to the active layer. Readers may see only some of the writes.
    pub fn apply(&self, writes: &MergedWrites) -> io::Result<()> {
        // A needless tombstone would slow down scans until the next merge.
        self.active
            .apply(writes, |key| Ok(self.get_frozen(key)?.is_some()))
    }

    /// Merges the frozen layers with the base. The kept and added pairs are the content at the last
    /// freeze, and are passed to `visit` in key order.
    pub fn merge(
        &self,
        mut visit: impl FnMut(Merged, &[u8], &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let all_keys = KeyRange::default();
        let mut changes: Scan<'_> = Box::new(std::iter::empty());
        for layer in &self.frozen {
            changes = layer.over(changes, &all_keys);
        }
        let mut next = changes.next().transpose()?;
        if let Some(base) = &self.base {
            base.for_each(|key, value| {
                let mut role = Merged::Kept;
                while let Some((changed, new)) = next.take_if(|change| change.0[..] <= *key) {
                    if changed[..] == *key {
                        role = Merged::Dropped;
                    }
                    if let Some(new) = new {
                        visit(Merged::Added, &changed, &new)?;
                    }
                    next = changes.next().transpose()?;
                }
                visit(role, key, value)
            })?;
        }
        for change in next.map(Ok).into_iter().chain(changes) {
            if let (key, Some(value)) = change? {
                visit(Merged::Added, &key, &value)?;
            }
        }
        Ok(())
    }

    /// Returns the names of the change layers, oldest first.
    pub(super) fn tree_names(&self) -> Vec<String> {
        self.frozen
            .iter()
            .chain([&self.active])
            .map(|layer| layer.name.clone())
            .collect()
    }
}
