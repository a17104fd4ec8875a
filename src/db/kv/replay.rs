//! Replays the local journal into the index at startup.
//!
//! Only the last write to each key reaches the index, and per-blob records are only located. The
//! writes to the index therefore do not grow with the number of blobs or of past uploads.

use std::collections::{HashMap, HashSet};
use std::io;

use bytes::Bytes;

use crate::db::kv::batch::Batch;
use crate::db::kv::engine;
use crate::db::kv::journal::Journal;
use crate::db::kv::scan::scan_tree;
use crate::db::kv::unloaded::{ShardCollector, Unloaded, shard_of, unsharded_ranges};

/// The net effect of the journal on the keys of one tree that are not in a shard.
struct Changes<'a> {
    name: &'a str,
    tree: &'a engine::Tree,
    /// The keys that the index has. Only these need a delete.
    indexed: HashSet<Bytes>,
    writes: HashMap<Vec<u8>, Option<Bytes>>,
}

impl<'a> Changes<'a> {
    fn new(name: &'a str, tree: &'a engine::Tree) -> io::Result<Changes<'a>> {
        let mut indexed = HashSet::new();
        for range in unsharded_ranges(name) {
            for pair in scan_tree(tree, range) {
                indexed.insert(pair?.0);
            }
        }
        Ok(Changes {
            name,
            tree,
            indexed,
            writes: HashMap::new(),
        })
    }

    fn add(&mut self, key: &[u8], value: Option<Bytes>) {
        if value.is_some() || self.indexed.contains(key) {
            self.writes.insert(key.to_vec(), value);
        } else {
            self.writes.remove(key);
        }
    }

    fn apply(self) -> io::Result<()> {
        let mut batch = Batch::default();
        for (key, value) in self.writes {
            batch.write(key, value, None);
        }
        self.tree.apply(&batch.into())
    }
}

/// Applies `journal` to `trees`, except for the shards that it returns.
pub fn replay(journal: &Journal, trees: &[(&'static str, engine::Tree)]) -> io::Result<Unloaded> {
    let mut changes = Vec::new();
    for (name, tree) in trees {
        changes.push(Changes::new(name, tree)?);
    }
    let mut shards = ShardCollector::default();
    journal.replay(|index, name, key, value| {
        if let Some(shard) = shard_of(name, key) {
            shards.add(shard, index);
        } else if let Some(tree) = changes.iter_mut().find(|tree| tree.name == name) {
            tree.add(key, value);
        }
        Ok(())
    })?;
    changes.into_iter().try_for_each(Changes::apply)?;
    Ok(shards.finish())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Bound;
    use std::path::Path;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::db::kv::batch::Pair;
    use crate::db::kv::sled;
    use crate::db::kv::store::{Kv, SHARDS_PER_STEP};
    use crate::db::kv::tree::Tree;

    type Model = BTreeMap<Bytes, Bytes>;

    fn random_key(rng: &mut StdRng) -> Bytes {
        let prefix = ["link", "pull", "stored", "upload"][rng.random_range(0..4usize)];
        let shard = rng.random_range(0..2 * SHARDS_PER_STEP);
        let mut key = format!("{prefix}/sha256:{shard:04x}{}", rng.random_range(0..2u8));
        if rng.random_bool(0.1) {
            key.truncate(rng.random_range(1..key.len()));
        }
        key.into()
    }

    fn write_randomly(tree: &Tree, model: &mut Model, rng: &mut StdRng) {
        let mut batch = Batch::default();
        for _ in 0..3 {
            let key = random_key(rng);
            if rng.random_bool(0.3) {
                batch.delete(key.to_vec());
                model.remove(&key);
            } else {
                let value = Bytes::from(rng.random::<u64>().to_string());
                batch.put(key.to_vec(), value.clone());
                model.insert(key, value);
            }
        }
        tree.apply(batch).unwrap();
    }

    fn read_all(tree: &Tree) -> Model {
        let pairs = tree.page(Bound::Unbounded, Bound::Unbounded, usize::MAX);
        pairs.unwrap().into_iter().collect()
    }

    fn reopen(dir: &Path) -> Kv {
        let kv = Kv::open_index(dir, 16).unwrap().with_journal().unwrap();
        kv.replay_journal().unwrap();
        kv
    }

    #[tokio::test]
    async fn partly_loaded_tree_matches_model() {
        let dir = tempfile::tempdir().unwrap();
        let (mut rng, mut model) = (StdRng::seed_from_u64(1), Model::new());
        let kv = Kv::open_sled(dir.path(), 16).unwrap();
        let tree = kv.tree("local").unwrap();
        for _ in 0..1500 {
            write_randomly(&tree, &mut model, &mut rng);
        }
        drop(tree);
        kv.close().await.unwrap();

        for is_rebuilt in [true, false, true] {
            if is_rebuilt {
                std::fs::remove_file(dir.path().join("whole")).unwrap();
                sled::Store::delete(dir.path()).unwrap();
            }
            let kv = reopen(dir.path());
            let indexed = read_all(&Tree::Direct(kv.engine_tree("local").unwrap()));
            assert_eq!(indexed.len() < model.len(), is_rebuilt);
            let tree = kv.tree("local").unwrap();
            for _ in 0..50 {
                write_randomly(&tree, &mut model, &mut rng);
                let key = random_key(&mut rng);
                assert_eq!(tree.get(&key).unwrap().as_ref(), model.get(&key));
                let from = random_key(&mut rng);
                let page = tree.page(Bound::Included(&from[..]), Bound::Unbounded, 5);
                let expected = model.iter().filter(|(key, _)| **key >= from).take(5);
                let expected = expected.map(|(key, value)| (key.clone(), value.clone()));
                assert_eq!(page.unwrap(), expected.collect::<Vec<Pair>>());
            }
            drop(tree);
            kv.close().await.unwrap();

            let index = Kv::open_index(dir.path(), 16).unwrap();
            let indexed = read_all(&index.tree("local").unwrap());
            assert_eq!(indexed, model, "a clean shutdown completes the index");
            index.close().await.unwrap();
        }
    }
}
