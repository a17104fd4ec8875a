//! Write buffering for the state machine.
//!
//! A [`Transaction`] collects the writes of one log entry and updates the state hash. [`Pending`]
//! collects the writes of consecutive entries, so that they reach the store in one batch. Reads
//! see both layers on top of the stored tree.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::ops::Bound;
use std::rc::Rc;

use bytes::Bytes;

use crate::db::kv::batch::{Batch, Pair};
use crate::db::kv::tree::Tree;
use crate::state::keys::{self, Codec, Empty, Key, Stored, TableKey};
use crate::state::machine::hash::StateHash;

/// Buffered writes, where `None` is a deletion. Sorted, so that equal entries yield equal batches.
type Writes = BTreeMap<Vec<u8>, Option<Bytes>>;

/// Keys with their values, in key order.
type Rows<C> = Vec<(Key<C>, Stored<C>)>;

/// The state that an entry starts from: a tree plus the writes of earlier entries that are not
/// stored yet. Nothing else may write to the tree while this exists.
pub struct Pending<'a> {
    tree: &'a Tree,
    writes: Writes,
    /// Caches point reads. Entries reread the keys that they overwrite and the blobs they share.
    read_cache: RefCell<HashMap<Vec<u8>, Option<Bytes>>>,
    /// Caches scans by prefix.
    scan_cache: RefCell<HashMap<Vec<u8>, Rc<[Pair]>>>,
}

impl<'a> Pending<'a> {
    pub fn new(tree: &'a Tree) -> Pending<'a> {
        Pending {
            tree,
            writes: Writes::new(),
            read_cache: RefCell::default(),
            scan_cache: RefCell::default(),
        }
    }

    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self.writes.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.stored(key),
        }
    }

    fn stored(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        if let Some(value) = self.read_cache.borrow().get(key) {
            return Ok(value.clone());
        }
        let value = self.tree.get(key)?;
        let mut read_cache = self.read_cache.borrow_mut();
        read_cache.insert(key.to_vec(), value.clone());
        Ok(value)
    }

    /// Returns all stored pairs under `prefix`, ignoring buffered writes.
    fn scan(&self, prefix: &[u8]) -> io::Result<Rc<[Pair]>> {
        if let Some(pairs) = self.scan_cache.borrow().get(prefix) {
            return Ok(pairs.clone());
        }
        let pairs = self.tree.all(prefix)?;
        let pairs: Rc<[Pair]> = pairs.into();
        let mut scan_cache = self.scan_cache.borrow_mut();
        scan_cache.insert(prefix.to_vec(), pairs.clone());
        Ok(pairs)
    }

    /// Adds the writes of an applied entry.
    pub fn add(&mut self, batch: Batch) {
        let writes = batch.writes.into_iter();
        self.writes
            .extend(writes.map(|(key, write)| (key, write.value)));
    }

    /// Returns all buffered writes as one atomic batch.
    pub fn into_batch(self) -> Batch {
        let read_cache = self.read_cache.into_inner();
        let mut batch = Batch::default();
        for (key, value) in self.writes {
            let before = read_cache.get(&key);
            let replaces = before.map(|before| before.as_ref().map_or(0, Bytes::len));
            batch.write(key, value, replaces);
        }
        batch
    }
}

/// The writes of one log entry, which its own reads can see.
#[derive(Clone)]
pub struct Transaction<'a> {
    before: &'a Pending<'a>,
    writes: Writes,
}

/// Applies the `writes` under `prefix` to the pairs that were read from the tree.
fn overlay_writes(found: &mut BTreeMap<Vec<u8>, Bytes>, writes: &Writes, prefix: &[u8]) {
    let from = (Bound::Included(prefix), Bound::Unbounded);
    let matching = writes
        .range::<[u8], _>(from)
        .take_while(|(key, _)| key.starts_with(prefix));
    for (key, value) in matching {
        match value {
            Some(value) => found.insert(key.clone(), value.clone()),
            None => found.remove(key),
        };
    }
}

fn typed<C: Codec>(pairs: Vec<(Vec<u8>, Bytes)>) -> Rows<C> {
    let pairs = pairs.into_iter();
    pairs
        .map(|(key, value)| (Key::new(key), Stored::new(value)))
        .collect()
}

impl<'a> Transaction<'a> {
    pub fn new(before: &'a Pending<'a>) -> Transaction<'a> {
        Transaction {
            before,
            writes: Writes::new(),
        }
    }

    fn bytes(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self.writes.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.before.get(key),
        }
    }

    pub fn get<C: Codec>(&self, key: impl TableKey<Codec = C>) -> io::Result<Option<C::Value>> {
        self.bytes(key.as_ref())?.map(C::decode_owned).transpose()
    }

    pub fn has(&self, key: impl AsRef<[u8]>) -> io::Result<bool> {
        Ok(self.bytes(key.as_ref())?.is_some())
    }

    /// Returns whether any key starts with `prefix`.
    pub fn has_any(&self, prefix: impl AsRef<[u8]>) -> io::Result<bool> {
        Ok(!self.page_of_bytes(prefix.as_ref(), &[], 1)?.is_empty())
    }

    pub fn put<C: Codec>(&mut self, key: impl TableKey<Codec = C>, value: &C::Input) {
        self.writes.insert(key.into(), Some(C::encode(value)));
    }

    /// Like [`Self::put`], for a key that the caller knows is absent. This saves a store lookup.
    pub fn put_new<C: Codec>(&mut self, key: Key<C>, value: &C::Input) {
        debug_assert!(matches!(self.has(&key), Ok(false)), "key already exists");
        let mut read = self.before.read_cache.borrow_mut();
        read.entry(key.to_vec()).or_insert(None);
        drop(read);
        self.put(key, value);
    }

    /// Like [`Self::put`], for a value that must keep its exact bytes.
    pub fn put_stored<C: Codec>(&mut self, key: Key<C>, value: Stored<C>) {
        self.writes.insert(key.into(), Some(value.into_bytes()));
    }

    /// Stores a key that has no value.
    pub fn mark(&mut self, key: impl TableKey<Codec = Empty>) {
        self.put(key, &());
    }

    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        self.writes.insert(key.into(), None);
    }

    /// Returns all pairs under `prefix`, in key order.
    pub fn scan<C: Codec>(&self, prefix: impl TableKey<Codec = C>) -> io::Result<Rows<C>> {
        self.scan_bytes(prefix.as_ref()).map(typed)
    }

    /// Returns the first `limit` pairs under `prefix` after the key `after`, or all if there are
    /// fewer. Unlike [`Self::page`], the result is the same on every node, however it batches
    /// entries.
    pub fn first<C: Codec>(
        &self,
        prefix: impl TableKey<Codec = C>,
        after: &[u8],
        limit: usize,
    ) -> io::Result<Rows<C>> {
        self.first_bytes(prefix.as_ref(), after, limit).map(typed)
    }

    /// Returns about `limit` pairs under `prefix` after the key `after`, in key order. The exact
    /// number depends on buffered writes. The result is empty only if there are no more pairs.
    pub fn page<C: Codec>(
        &self,
        prefix: impl TableKey<Codec = C>,
        after: &[u8],
        limit: usize,
    ) -> io::Result<Rows<C>> {
        self.page_of_bytes(prefix.as_ref(), after, limit).map(typed)
    }

    fn scan_bytes(&self, prefix: &[u8]) -> io::Result<Vec<(Vec<u8>, Bytes)>> {
        let stored = self.before.scan(prefix)?;
        let pairs = stored.iter().cloned();
        // Collecting would sort the pairs again.
        let mut found = BTreeMap::new();
        found.extend(pairs.map(|(key, value)| (key.to_vec(), value)));
        overlay_writes(&mut found, &self.before.writes, prefix);
        overlay_writes(&mut found, &self.writes, prefix);
        Ok(found.into_iter().collect())
    }

    fn first_bytes(
        &self,
        prefix: &[u8],
        after: &[u8],
        limit: usize,
    ) -> io::Result<Vec<(Vec<u8>, Bytes)>> {
        let mut found: Vec<(Vec<u8>, Bytes)> = Vec::new();
        while found.len() < limit {
            let after = found.last().map_or(after, |(key, _)| key);
            let page = self.page_of_bytes(prefix, after, limit - found.len())?;
            if page.is_empty() {
                break;
            }
            found.extend(page);
        }
        found.truncate(limit);
        Ok(found)
    }

    fn page_of_bytes(
        &self,
        prefix: &[u8],
        after: &[u8],
        limit: usize,
    ) -> io::Result<Vec<(Vec<u8>, Bytes)>> {
        let mut after = (after > prefix).then(|| after.to_vec());
        loop {
            let page = self
                .before
                .tree
                .prefix_page(prefix, after.as_deref(), limit)?;
            // Buffered writes past the end of a full page belong to the next page.
            let end = page.last().filter(|_| page.len() == limit);
            let end = end.map(|(key, _)| key.to_vec());
            let pairs = page.into_iter().map(|(key, value)| (key.to_vec(), value));
            let mut found: BTreeMap<Vec<u8>, Bytes> = pairs.collect();
            overlay_writes(&mut found, &self.before.writes, prefix);
            overlay_writes(&mut found, &self.writes, prefix);
            found.retain(|key, _| {
                after.as_ref().is_none_or(|after| key > after)
                    && end.as_ref().is_none_or(|end| key <= end)
            });
            if !found.is_empty() || end.is_none() {
                return Ok(found.into_iter().collect());
            }
            after = end;
        }
    }

    /// Returns the entry's writes and the new state hash. Omits writes that change nothing.
    pub fn finish(self) -> io::Result<Batch> {
        let mut hash = StateHash::read(self.before.get(keys::HASH.prefix())?)?;
        let mut batch = Batch {
            writes: Vec::with_capacity(self.writes.len() + 1),
        };
        for (key, value) in self.writes {
            let before = self.before.get(&key)?;
            if before == value {
                continue;
            }
            if let Some(before) = &before {
                hash.remove(&key, before);
            }
            if let Some(value) = &value {
                hash.add(&key, value);
            }
            let replaces = Some(before.as_ref().map_or(0, Bytes::len));
            batch.write(key, value, replaces);
        }
        batch.put(keys::HASH.prefix(), hash.as_bytes().to_vec());
        Ok(batch)
    }
}
