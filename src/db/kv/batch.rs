//! Write batches and key range helpers, shared by both engines of the key-value store.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use bytes::Bytes;

/// A key and its value.
pub type Pair = (Bytes, Bytes);

/// A group of writes to one tree. If a key is written twice, the later write wins.
#[derive(Default, Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub writes: Vec<(Vec<u8>, Write)>,
}

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The new value, or `None` to delete the key.
    pub value: Option<Bytes>,
    /// The length of the value being replaced, or 0 if the key has none. If this is `None`, the
    /// engine has to look the length up.
    pub replaces: Option<usize>,
}

impl Write {
    /// Returns the length of the new value, or 0 for a deletion.
    pub(super) fn value_len(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Selects, by key and value, the writes that must not reach the engine.
#[derive(Clone, Copy)]
pub(super) struct Withheld(pub fn(&[u8], &[u8]) -> bool);

impl Withheld {
    pub const NONE: Withheld = Withheld(|_, _| false);

    /// Returns the keys of the selected `writes`.
    pub fn keys(self, writes: &MergedWrites) -> Vec<Vec<u8>> {
        let is_selected = |key: &[u8], write: &Write| {
            write.value.as_ref().is_some_and(|value| self.0(key, value))
        };
        let selected = writes.iter().filter(|(key, write)| is_selected(key, write));
        selected.map(|(key, _)| key.clone()).collect()
    }
}

/// Coalesced writes, ordered by key. Each key has the value of its last write and the replaced
/// length of its first.
#[derive(Default, Clone)]
pub struct MergedWrites(BTreeMap<Vec<u8>, Write>);

impl MergedWrites {
    pub fn add(&mut self, key: Vec<u8>, write: Write) {
        self.replace(key, write);
    }

    /// Adds a write, and returns the value length of the one that it supersedes, if there is one.
    pub(super) fn replace(&mut self, key: Vec<u8>, write: Write) -> Option<usize> {
        match self.0.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(write);
                None
            }
            Entry::Occupied(mut entry) => {
                let superseded = entry.get().value_len();
                entry.get_mut().value = write.value;
                Some(superseded)
            }
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Write> {
        self.0.remove(key)
    }

    pub(super) fn pop_first(&mut self) -> Option<(Vec<u8>, Write)> {
        self.0.pop_first()
    }

    pub fn get(&self, key: &[u8]) -> Option<&Write> {
        self.0.get(key)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the writes in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&Vec<u8>, &Write)> {
        self.0.iter()
    }

    pub fn range(
        &self,
        range: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl Iterator<Item = (&Vec<u8>, &Write)> {
        self.0.range::<[u8], _>(range)
    }
}

impl From<Batch> for MergedWrites {
    fn from(batch: Batch) -> MergedWrites {
        let mut merged = MergedWrites::default();
        for (key, write) in batch.writes {
            merged.add(key, write);
        }
        merged
    }
}

impl Batch {
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Bytes>) {
        self.write(key.into(), Some(value.into()), None);
    }

    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        self.write(key.into(), None, None);
    }

    pub fn write(&mut self, key: Vec<u8>, value: Option<Bytes>, replaces: Option<usize>) {
        self.writes.push((key, Write { value, replaces }));
    }

    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }
}

/// Returns whether the bounds are inverted or exclude each other. Such a range is empty, and some
/// maps panic on it.
pub(super) fn is_inverted_range(from: &Bound<&[u8]>, to: &Bound<&[u8]>) -> bool {
    match (from, to) {
        (Bound::Included(a), Bound::Included(b)) => a > b,
        (Bound::Included(a) | Bound::Excluded(a), Bound::Included(b) | Bound::Excluded(b)) => {
            a >= b
        }
        _ => false,
    }
}

/// Returns the smallest key that is greater than every key with `prefix`, or `None` if there is no
/// such key.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.last_mut() {
        if *last < 0xff {
            *last += 1;
            return Some(end);
        }
        end.pop();
    }
    None
}
