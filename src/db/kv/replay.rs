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
    use crate::db::kv::error::OpenError;
    use crate::db::kv::store::{Kv, SHARDS_PER_STEP};
    use crate::db::kv::tree::Tree;
    use crate::db::kv::{sled, summary};
    use crate::db::wal::segment;
    use crate::db::wal::survey::list_segments;
    use crate::util::disk_io::may_block;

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

    /// Fills several segments, with random writes before and after the last summary.
    async fn write_long_journal(dir: &Path) -> Model {
        let (mut rng, mut model) = (StdRng::seed_from_u64(2), Model::new());
        let kv = Kv::open_sled(dir, 16).unwrap();
        let tree = kv.tree("local").unwrap();
        (0..300).for_each(|_| write_randomly(&tree, &mut model, &mut rng));
        for _ in 0..17 {
            let mut batch = Batch::default();
            batch.delete(vec![b'x'; 1 << 20]);
            tree.apply(batch).unwrap();
        }
        drop(tree);
        kv.close().await.unwrap();
        // Shards that are not loaded prevent a compaction.
        let kv = reopen(dir);
        let journal = kv.tree("local").unwrap();
        let Tree::Noted(noted) = &journal else {
            panic!("the tree is not journaled")
        };
        let mut unloaded = ShardCollector::default();
        unloaded.add(b"link/none", 1);
        may_block(|| noted.load_shards(usize::MAX)).unwrap();
        noted.journal.set_unloaded(unloaded.finish(), true);
        let trees = [("local", kv.engine_tree("local").unwrap())];
        noted.journal.compact(&trees).unwrap();
        (0..100).for_each(|_| write_randomly(&journal, &mut model, &mut rng));
        drop((journal, trees));
        kv.close().await.unwrap();
        assert_eq!(list_segments(&dir.join("notes")).unwrap().len(), 2);
        model
    }

    fn discard_index(dir: &Path) {
        std::fs::remove_file(dir.join("whole")).unwrap();
        sled::Store::delete(dir).unwrap();
    }

    fn corrupt_first_segment(dir: &Path) {
        let path = segment::path(&dir.join("notes"), 1);
        let file = std::fs::File::options().write(true).open(path).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, b"corrupt", 100).unwrap();
    }

    #[tokio::test]
    async fn start_skips_the_segments_before_a_summary() {
        let dir = tempfile::tempdir().unwrap();
        let model = write_long_journal(dir.path()).await;
        // The first hint is the real one. The others name an ordinary entry and no entry.
        let real = summary::read_hint(&dir.path().join("notes")).unwrap();
        for hint in [real, real + 1, u64::MAX] {
            summary::write_hint(&dir.path().join("notes"), hint).unwrap();
            discard_index(dir.path());
            let kv = reopen(dir.path());
            let Tree::Noted(tree) = kv.tree("local").unwrap() else {
                panic!("the tree is not journaled")
            };
            let is_upload = |(key, _): &Pair| key.starts_with(b"upload/");
            let uploads: Vec<Pair> = model.clone().into_iter().filter(is_upload).collect();
            let page = tree.page(Bound::Included(b"upload/"), Bound::Unbounded, usize::MAX);
            assert_eq!(page.unwrap(), uploads);
            assert_eq!(tree.journal.has_unread_segments(), hint == real);
            assert_eq!(read_all(&Tree::Noted(tree)), model);
            kv.close().await.unwrap();
        }
    }

    #[tokio::test]
    async fn corrupt_skipped_segment_is_rewritten_from_a_clean_index() {
        let dir = tempfile::tempdir().unwrap();
        let model = write_long_journal(dir.path()).await;
        corrupt_first_segment(dir.path());
        let kv = reopen(dir.path());
        kv.compact_journal().unwrap();
        assert!(kv.corruption().is_none());
        kv.close().await.unwrap();
        discard_index(dir.path());
        assert_eq!(read_all(&reopen(dir.path()).tree("local").unwrap()), model);
    }

    #[tokio::test]
    async fn corrupt_skipped_segment_without_an_index_fails_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        write_long_journal(dir.path()).await;
        corrupt_first_segment(dir.path());
        discard_index(dir.path());
        let kv = reopen(dir.path());
        assert!(kv.tree("local").unwrap().get(b"link/sha256:0001").is_err());
        assert!(kv.compact_journal().is_err() && kv.corruption().is_some());
        kv.close().await.unwrap();
        assert!(
            sled::Store::was_abandoned(dir.path()),
            "an incomplete index is not trusted"
        );
        assert!(matches!(
            Journal::open(dir.path()),
            Err(OpenError::Damaged { .. })
        ));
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
