//! Tests that the sled and in-memory engines behave as an ordered map, with and without a
//! write-behind buffer (`Tree::Deferred`).

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use proptest::prelude::{Strategy, any, proptest};
use proptest::test_runner::Config;

use crate::db::kv::batch::{Batch, prefix_end};
use crate::db::kv::error::OpenError;
use crate::db::kv::store::Kv;
use crate::db::kv::tree::Tree;

/// The lower half of all one-byte key prefixes.
const LOW_PREFIXES: [u8; 128] = {
    let mut low = [0; 128];
    let mut index = 0;
    while index < low.len() {
        low[index] = index as u8;
        index += 1;
    }
    low
};

fn sled() -> (tempfile::TempDir, Kv) {
    let dir = tempfile::tempdir().unwrap();
    let kv = Kv::open_sled(dir.path(), 16).unwrap();
    (dir, kv)
}

fn read_all(tree: &Tree) -> BTreeMap<Vec<u8>, Bytes> {
    let pairs = tree.page(Bound::Unbounded, Bound::Unbounded, usize::MAX);
    let pairs = pairs.unwrap().into_iter();
    pairs.map(|(key, value)| (key.to_vec(), value)).collect()
}

/// Applies each batch to `tree` and to a `BTreeMap`, and compares them. A write is a key and the
/// length of its value, or `None` for a delete.
fn check_batches(kv: &Kv, tree: &Tree, batches: &[Vec<(Vec<u8>, Option<usize>)>]) {
    let other = kv.tree("u").unwrap();
    let mut model: BTreeMap<Vec<u8>, Bytes> = BTreeMap::new();
    for writes in batches {
        let mut batch = Batch::default();
        for (key, len) in writes {
            match len {
                Some(len) => {
                    let value = Bytes::from(vec![key.len() as u8; *len]);
                    model.insert(key.clone(), value.clone());
                    batch.put(key.clone(), value);
                }
                None => {
                    model.remove(key);
                    batch.delete(key.clone());
                }
            }
        }
        tree.apply(batch).unwrap();
        assert_eq!(read_all(tree), model);
        let last = tree.last().unwrap();
        let last = last.as_ref().map(|(key, value)| (&key[..], value));
        assert_eq!(last, model.last_key_value().map(|(k, v)| (&k[..], v)));
        let written = batches.iter().flatten().map(|(key, _)| key);
        for key in written.chain(model.keys()) {
            assert_eq!(tree.get(key).unwrap().as_ref(), model.get(key));
        }
    }
    assert!(read_all(&other).is_empty(), "trees are independent");
}

fn batches() -> impl Strategy<Value = Vec<Vec<(Vec<u8>, Option<usize>)>>> {
    let key = proptest::collection::vec(0..3u8, 0..3);
    let value = proptest::option::of(proptest::sample::select(vec![
        0, 1, 3999, 4000, 4001, 8000, 20_000,
    ]));
    let batch = proptest::collection::vec((key, value), 0..6);
    proptest::collection::vec(batch, 0..6)
}

proptest! {
    #![proptest_config(Config::with_cases(48))]

    #[test]
    fn both_engines_are_an_ordered_map(batches in batches()) {
        let (_dir, sled) = sled();
        for kv in [Kv::memory(), sled] {
            let tree = |name| kv.tree(name).unwrap();
            check_batches(&kv, &tree("t"), &batches);
            check_batches(&kv, &tree("deferred").with_write_behind(&[]).unwrap(), &batches);
            check_batches(&kv, &tree("held").with_write_behind(&[1]).unwrap(), &batches);
        }
    }

    #[test]
    fn write_behind_loses_only_whole_trailing_batches(
        sizes in proptest::collection::vec((1..4u8, 0..90_000usize), 0..40), flushed_at in 0usize..40,
    ) {
        let kv = Kv::memory();
        let tree = kv.tree("t").unwrap().with_write_behind(&[1]).unwrap();
        for (number, (keys, size)) in sizes.iter().enumerate() {
            let mut batch = Batch::default();
            batch.put(*b"last", vec![u8::try_from(number).unwrap()]);
            (0..*keys).for_each(|key| batch.put([u8::try_from(number).unwrap(), key], vec![0; *size]));
            tree.apply(batch).unwrap();
            if number == flushed_at {
                tree.flush().unwrap();
            }
        }
        let surviving = read_all(&kv.tree("t").unwrap());
        let last = surviving.get(b"last".as_slice()).map(|number| usize::from(number[0]));
        assert!(flushed_at >= sizes.len() || last >= Some(flushed_at));
        let complete_batches = sizes.iter().take(last.map_or(0, |last| last + 1));
        let pairs: usize = complete_batches.map(|(keys, _)| usize::from(*keys)).sum();
        assert_eq!(surviving.len(), pairs + usize::from(last.is_some()));
        // The amount of unflushed data is bounded.
        let unflushed: usize = sizes.iter().skip(last.map_or(0, |last| last + 1)).map(|(keys, size)| usize::from(*keys) * size).sum();
        assert!(unflushed < 256 << 10, "{unflushed} bytes");
    }

    #[test]
    fn page_matches_map_range(keys in proptest::collection::btree_set(proptest::collection::vec(any::<u8>(), 0..3), 0..20),
                                    prefix in proptest::collection::vec(any::<u8>(), 0..2), limit in 0usize..6) {
        let (_dir, sled) = sled();
        let trees = |kv: Kv| {
            let tree = |name| kv.tree(name).unwrap();
            [tree("t"), tree("deferred").with_write_behind(&[]).unwrap(), tree("held").with_write_behind(&LOW_PREFIXES).unwrap()]
        };
        for tree in trees(Kv::memory()).into_iter().chain(trees(sled)) {
            let mut batch = Batch::default();
            keys.iter().for_each(|key| batch.put(key.clone(), Bytes::new()));
            tree.apply(batch).unwrap();
            // Delete and add some keys only in the write-behind buffer.
            let mut keys = keys.clone();
            if let Tree::Deferred(_) = &tree {
                tree.flush().unwrap();
                let mut batch = Batch::default();
                for key in keys.iter().cloned().collect::<Vec<_>>().chunks(2) {
                    batch.delete(key[0].clone());
                    keys.remove(&key[0]);
                    let longer = [key[0].as_slice(), b"+"].concat();
                    batch.put(longer.clone(), Bytes::new());
                    keys.insert(longer);
                }
                tree.apply(batch).unwrap();
            }
            let expected: Vec<_> = keys.iter().filter(|key| key.starts_with(&prefix)).take(limit).cloned().collect();
            let found: Vec<_> = tree.prefix_page(&prefix, None, limit).unwrap().into_iter().map(|(key, _)| key.to_vec()).collect();
            assert_eq!(found, expected);
            if let Some(first) = expected.first() {
                let rest = tree.prefix_page(&prefix, Some(first), limit).unwrap();
                assert!(rest.iter().all(|(key, _)| key.as_ref() > first.as_slice() && key.starts_with(&prefix)));
            }
        }
    }
}

#[tokio::test]
async fn data_survives_close_and_reopen() {
    let (dir, kv) = sled();
    kv.tree("t").unwrap().put(b"k", vec![7; 10_000]).unwrap();
    let second = Kv::open_sled(dir.path(), 16);
    assert!(matches!(second, Err(OpenError::Busy { .. })));
    kv.close().await.unwrap();
    let kv = Kv::open_sled(dir.path(), 16).unwrap();
    let value = kv.tree("t").unwrap().get(b"k").unwrap();
    assert_eq!(value.unwrap(), vec![7; 10_000]);
}

#[tokio::test]
async fn power_cut_discards_unsynced_writes() {
    let kv = Kv::memory();
    let put = |key: &[u8]| kv.tree("t").unwrap().put(key, Bytes::new()).unwrap();
    put(b"a");
    kv.sync().await.unwrap();
    put(b"b");
    let after = kv.after_power_cut().unwrap().tree("t").unwrap();
    assert!(after.get(b"a").unwrap().is_some());
    assert!(after.get(b"b").unwrap().is_none());
}

/// Reads the tree as a snapshot does while pushes continue.
#[test]
fn reads_chunked_values_during_flush() {
    let (_dir, kv) = sled();
    let tree = kv.tree("t").unwrap().with_write_behind(&[]).unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for n in 0..2000u32 {
                let mut batch = Batch::default();
                batch.put(n.to_be_bytes(), vec![7; 20_000]);
                if n >= 50 {
                    batch.delete((n - 50).to_be_bytes());
                }
                tree.apply(batch).unwrap();
            }
        });
        while !writer.is_finished() {
            assert!(read_all(&tree).values().all(|value| value.len() == 20_000));
        }
    });
}

#[test]
fn corrupt_store_fails_to_open() {
    let (dir, kv) = sled();
    drop(kv);
    std::fs::write(dir.path().join("conf"), b"not a configuration").unwrap();
    match Kv::open_sled(dir.path(), 16) {
        Err(OpenError::Busy { .. }) => {}
        Err(error) => assert!(error.to_string().contains("metadata store"), "{error}"),
        Ok(_) => panic!("opened a damaged store"),
    }
}

#[test]
fn closing_ends_scans_of_loaded_records() {
    let (_dir, kv) = sled();
    let Tree::Noted(tree) = kv.tree("local").unwrap() else {
        panic!("the local tree is not journaled");
    };
    let scan = || tree.page(Bound::Unbounded, Bound::Unbounded, 1);
    scan().unwrap();
    tree.close().unwrap();
    scan().unwrap_err();
}

#[test]
fn computes_prefix_end() {
    assert_eq!(prefix_end(b"ab"), Some(b"ac".to_vec()));
    assert_eq!(prefix_end(&[1, 0xff]), Some(vec![2]));
    assert_eq!(prefix_end(&[0xff]), None);
    assert_eq!(prefix_end(b""), None);
}
