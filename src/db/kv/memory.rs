//! The in-memory engine of the key-value store, for tests that simulate a cluster in one process.
//! It uses no threads and can simulate a power failure.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use crate::db::kv::batch::{MergedWrites, Pair, is_inverted_range};
use crate::util::locks::Locked;

/// Name prefix of the trees that hold a copy of the replicated state.
pub const STATE_TREE_PREFIX: &str = "state-";

type Map = BTreeMap<Vec<u8>, Bytes>;

#[derive(Default)]
struct Inner {
    trees: BTreeMap<String, Map>,
    /// The trees as of the last sync, which would survive a power failure.
    durable: BTreeMap<String, Map>,
    /// The changes since the last sync, in order.
    unsynced: Vec<Change>,
}

enum Change {
    Write(String, MergedWrites),
    Drop(String),
}

/// A set of named trees in memory. Clones share their state.
#[derive(Clone, Default)]
pub struct Store {
    inner: Arc<Mutex<Inner>>,
}

/// A handle to one ordered map in a [`Store`].
#[derive(Clone)]
pub struct Tree {
    store: Store,
    name: String,
}

fn write(trees: &mut BTreeMap<String, Map>, name: &str, writes: &MergedWrites) {
    let map = trees.entry(name.to_owned()).or_default();
    for (key, write) in writes.iter() {
        match &write.value {
            Some(value) => map.insert(key.clone(), value.clone()),
            None => map.remove(key),
        };
    }
}

impl Store {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.locked()
    }

    pub fn tree(&self, name: &str) -> Tree {
        self.inner().trees.entry(name.to_owned()).or_default();
        Tree {
            store: self.clone(),
            name: name.to_owned(),
        }
    }

    pub(crate) fn tree_names(&self) -> Vec<String> {
        self.inner().trees.keys().cloned().collect()
    }

    pub(crate) fn drop_tree(&self, name: &str) {
        let mut inner = self.inner();
        inner.trees.remove(name);
        inner.unsynced.push(Change::Drop(name.to_owned()));
    }

    pub fn sync(&self) {
        let mut inner = self.inner();
        for change in std::mem::take(&mut inner.unsynced) {
            match change {
                Change::Write(name, writes) => write(&mut inner.durable, &name, &writes),
                Change::Drop(name) => {
                    inner.durable.remove(&name);
                }
            }
        }
    }

    /// Returns the store as a power failure would leave it: with only the synced changes, and
    /// without the state trees, because a real node rebuilds those after an unclean shutdown.
    pub fn after_power_cut(&self) -> Store {
        let mut durable = self.inner().durable.clone();
        durable.retain(|name, _| !name.starts_with(STATE_TREE_PREFIX));
        let inner = Inner {
            trees: durable.clone(),
            durable,
            unsynced: Vec::new(),
        };
        Store {
            inner: Arc::new(Mutex::new(inner)),
        }
    }
}

impl Tree {
    fn read<T>(&self, f: impl FnOnce(&Map) -> T) -> T {
        let inner = self.store.inner();
        match inner.trees.get(&self.name) {
            Some(map) => f(map),
            None => f(&Map::new()),
        }
    }

    pub fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.read(|map| map.get(key).cloned())
    }

    pub fn page(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, limit: usize) -> Vec<Pair> {
        if is_inverted_range(&from, &to) {
            return Vec::new();
        }
        let pair = |(key, value): (&Vec<u8>, &Bytes)| (Bytes::copy_from_slice(key), value.clone());
        self.read(|map| {
            map.range::<[u8], _>((from, to))
                .take(limit)
                .map(pair)
                .collect()
        })
    }

    pub fn last(&self) -> Option<Pair> {
        self.read(|map| {
            map.last_key_value()
                .map(|(k, v)| (Bytes::copy_from_slice(k), v.clone()))
        })
    }

    pub fn apply(&self, writes: &MergedWrites) {
        let mut inner = self.store.inner();
        write(&mut inner.trees, &self.name, writes);
        let change = Change::Write(self.name.clone(), writes.clone());
        inner.unsynced.push(change);
    }
}
