//! Tests that a layered tree behaves as an ordered map while its layers change, and that corruption
//! of its files is repaired or reported.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::db::kv::batch::{Batch, Pair};
use crate::db::kv::layered::block::push_pair;
use crate::db::kv::layered::layers::Merged;
use crate::db::kv::layered::parity::{GROUP_BYTES, RECORD_BYTES, STRIPE_BYTES};
use crate::db::kv::layered::seal::{LAYER_PREFIX, verify_seal};
use crate::db::kv::layered::sidecar::{Checked, IndexedFile, SidecarWriter};
use crate::db::kv::layered::tree::LayeredTree;
use crate::db::kv::store::Kv;
use crate::db::kv::tree::Tree;

type Map = BTreeMap<Bytes, Bytes>;

const HEADER: &[u8] = b"header";
const CACHED_PREFIXES: &[u8] = &[1];

fn sidecar(path: &Path) -> PathBuf {
    path.with_extension("index")
}

fn open_file(path: &Path) -> IndexedFile {
    IndexedFile::open(path, &sidecar(path)).unwrap()
}

fn write_file(path: &Path, content: &Map) -> IndexedFile {
    let mut pairs = Vec::new();
    for (key, value) in content {
        push_pair(&mut pairs, key, value).unwrap();
    }
    std::fs::write(path, [HEADER, pairs.as_slice()].concat()).unwrap();
    let mut writer = SidecarWriter::create(&sidecar(path)).unwrap();
    writer.add_bytes(HEADER).unwrap();
    writer.add_pairs(&pairs).unwrap();
    writer.finish().unwrap();
    open_file(path)
}

fn read_all(tree: &Tree) -> io::Result<Map> {
    Ok(tree
        .prefix_page(b"", None, usize::MAX)?
        .into_iter()
        .collect())
}

/// Merges the frozen layers, and checks that the result is sorted and accounts for all of `base`.
fn merge(layered: &LayeredTree, base: &Map) -> Map {
    let (mut merged, mut old) = (Map::new(), Map::new());
    let visited = layered.frozen().unwrap().merge(|role, key, value| {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        if !matches!(role, Merged::Added) {
            old.insert(key.clone(), value.clone());
        }
        if !matches!(role, Merged::Dropped) {
            assert!(merged.keys().next_back() < Some(&key));
            merged.insert(key, value);
        }
        Ok(())
    });
    visited.unwrap();
    assert!(old == *base);
    merged
}

fn random_key(rng: &mut StdRng) -> Bytes {
    let key: [u8; 2] = [rng.random_range(0..4), rng.random_range(0..100)];
    Bytes::copy_from_slice(&key[..if rng.random_bool(0.05) { 1 } else { 2 }])
}

fn random_bound(rng: &mut StdRng) -> Bound<Bytes> {
    match rng.random_range(0..3) {
        0 => Bound::Unbounded,
        1 => Bound::Included(random_key(rng)),
        _ => Bound::Excluded(random_key(rng)),
    }
}

fn write_randomly(rng: &mut StdRng, tree: &Tree, model: &mut Map) {
    let mut batch = Batch::default();
    // A run of deletions leaves a gap.
    let run = if rng.random_bool(0.3) { 50 } else { 0 };
    let deleted = model.range(random_key(rng)..).take(run);
    let mut deleted: Vec<Bytes> = deleted.map(|(key, _)| key.clone()).collect();
    deleted.extend((0..5).map(|_| random_key(rng)));
    for key in deleted {
        model.remove(&key);
        batch.delete(key);
    }
    for _ in 0..[1, 100][rng.random_range(0..2usize)] {
        let len = [0, 1, 30, 30, 300, 300, 4000, 20_000][rng.random_range(0..8usize)];
        let (key, value) = (random_key(rng), Bytes::from(vec![rng.random::<u8>(); len]));
        model.insert(key.clone(), value.clone());
        batch.put(key, value);
    }
    tree.apply(batch).unwrap();
}

fn compare_reads(rng: &mut StdRng, tree: &Tree, model: &Map) {
    for _ in 0..10 {
        let key = random_key(rng);
        assert!(tree.get(&key).unwrap().as_ref() == model.get(&key));
        let range = (random_bound(rng), random_bound(rng));
        let limit = [0, 1, 5, usize::MAX][rng.random_range(0..4usize)];
        let pairs = model.iter().filter(|(key, _)| range.contains(*key));
        let pairs = pairs.map(|(key, value)| (key.clone(), value.clone()));
        let expected: Vec<Pair> = pairs.take(limit).collect();
        let from = range.0.as_ref().map(|key| &key[..]);
        let to = range.1.as_ref().map(|key| &key[..]);
        assert!(tree.page(from, to, limit).unwrap() == expected, "{range:?}");
    }
}

fn check_random_operations(kv: &Kv, dir: &Path, seed: u64) {
    println!("seed {seed}");
    let rng = &mut StdRng::seed_from_u64(seed);
    let open =
        |path: Option<&Path>| LayeredTree::open(kv, path.map(open_file), CACHED_PREFIXES).unwrap();
    let (mut layered, mut path) = (open(None), None::<PathBuf>);
    let mut tree = layered.handle();
    let (mut model, mut base) = (Map::new(), Map::new());
    // The content at each freeze since the last merge. A freeze without a merge is a failed merge.
    let mut freezes = Vec::new();
    for step in 0..80 {
        let next_path = dir.join(format!("{step}.base"));
        match rng.random_range(0..16) {
            0..=2 => {
                layered.freeze().unwrap();
                freezes.push(model.clone());
                freezes.truncate(layered.frozen().unwrap().frozen.len());
            }
            3 | 4 if !freezes.is_empty() => {
                base = merge(&layered, &base);
                assert!(Some(&base) == freezes.last());
                let file = write_file(&next_path, &base);
                layered.replace_frozen(file).unwrap();
                (path, freezes) = (Some(next_path), Vec::new());
            }
            5 => {
                base.pop_first();
                layered.replace_all(write_file(&next_path, &base)).unwrap();
                (path, freezes, model) = (Some(next_path), Vec::new(), base.clone());
            }
            6 | 7 => {
                if rng.random_bool(0.7) {
                    layered.seal().unwrap();
                    write_randomly(rng, &tree, &mut Map::new());
                    verify_seal(kv).unwrap();
                } else {
                    tree.flush().unwrap();
                    assert!(verify_seal(kv).is_err());
                    (freezes, model) = (Vec::new(), base.clone());
                }
                layered = open(path.as_deref());
                tree = layered.handle();
            }
            8 => tree.flush().unwrap(),
            _ => write_randomly(rng, &tree, &mut model),
        }
        compare_reads(rng, &tree, &model);
        let mut layers = kv.tree_names();
        layers.retain(|name| name.starts_with(LAYER_PREFIX));
        let expected = 1 + freezes.len();
        assert_eq!(layers.len(), expected, "unused layers are dropped");
    }
    assert!(read_all(&tree).unwrap() == model);
    assert!(tree.last().unwrap() == model.pop_last());
}

#[test]
fn layered_tree_is_an_ordered_map() {
    for seed in 0..12 {
        let dir = tempfile::tempdir().unwrap();
        let kv = match seed {
            0..3 => Kv::open_sled(&dir.path().join("store"), 8).unwrap(),
            _ => Kv::memory(),
        };
        check_random_operations(&kv, dir.path(), seed);
    }
}

/// Returns `count` pairs with values of 10 KB.
fn numbered_pairs(count: u16) -> Map {
    let pair = |n: u16| {
        let key = n.to_be_bytes();
        (Bytes::copy_from_slice(&key), Bytes::from(key.repeat(5000)))
    };
    (0..count).map(pair).collect()
}

#[test]
fn readers_see_every_pair_while_layers_change() {
    let (dir, content) = (tempfile::tempdir().unwrap(), numbered_pairs(20));
    let kv = Kv::open_sled(&dir.path().join("store"), 8).unwrap();
    let mut layered = LayeredTree::open(&kv, None, &[]).unwrap();
    let tree = layered.handle();
    for (key, value) in &content {
        tree.put(key, value.clone()).unwrap();
    }
    std::thread::scope(|scope| {
        let merger = scope.spawn(|| {
            for step in 0..20 {
                layered.freeze().unwrap();
                let file = write_file(&dir.path().join(format!("{step}.base")), &content);
                layered.replace_frozen(file).unwrap();
            }
        });
        while !merger.is_finished() {
            assert!(read_all(&tree).unwrap() == content);
        }
    });
}

#[test]
fn seal_detects_changed_layer() {
    let kv = Kv::memory();
    LayeredTree::open(&kv, None, &[]).unwrap().seal().unwrap();
    verify_seal(&kv).unwrap();
    let layer = kv.tree(&format!("{LAYER_PREFIX}0")).unwrap();
    layer.put(b"key", "value").unwrap();
    assert!(verify_seal(&kv).is_err());
}

fn overwrite(path: &Path, offset: usize, len: usize) {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&vec![0x5a; len], offset as u64).unwrap();
}

#[test]
fn repairs_one_stripe_of_corruption_and_reports_more() {
    let (dir, content) = (tempfile::tempdir().unwrap(), numbered_pairs(450));
    let kv = Kv::open_sled(&dir.path().join("store"), 8).unwrap();
    let path = dir.path().join("base");
    write_file(&path, &content);
    let intact = std::fs::read(&path).unwrap();
    let open = || LayeredTree::open(&kv, Some(open_file(&path)), &[]).unwrap();
    for offset in [0, 3 * STRIPE_BYTES + 7, intact.len() - STRIPE_BYTES] {
        overwrite(&path, offset, STRIPE_BYTES);
        assert!(!open_file(&path).has_intact_ends());
        let layered = open();
        assert!(read_all(&layered.handle()).unwrap() == content);
        layered.scrub(None).unwrap();
        assert!(std::fs::read(&path).unwrap() == intact, "offset {offset}");
    }

    overwrite(&path, GROUP_BYTES - 100, 200);
    let layered = open();
    let checked = [0, 1, 2].map(|group| layered.scrub(Some(group)).unwrap());
    assert_eq!(checked, [Checked::Intact, Checked::Intact, Checked::End]);
    assert!(std::fs::read(&path).unwrap() == intact);
    overwrite(&sidecar(&path), RECORD_BYTES + 5, 4);
    assert_eq!(layered.scrub(Some(1)).unwrap(), Checked::CorruptParity);
    assert!(kv.corruption().is_none());

    overwrite(&path, 0, 3 * STRIPE_BYTES);
    assert!(layered.handle().get(&[0, 0]).is_err());
    assert!(
        kv.corruption()
            .unwrap()
            .to_string()
            .contains("beyond repair")
    );
    assert!(open_file(&path).is_suspect());
}

#[test]
fn rejects_corrupt_block_index() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("base");
    write_file(&path, &numbered_pairs(3));
    let intact = std::fs::read(sidecar(&path)).unwrap();
    for offset in RECORD_BYTES..intact.len() {
        let mut corrupt = intact.clone();
        corrupt[offset] ^= 1;
        std::fs::write(sidecar(&path), corrupt).unwrap();
        assert!(IndexedFile::open(&path, &sidecar(&path)).is_err());
    }
}

#[test]
fn rejects_unsorted_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut pair = Vec::new();
    push_pair(&mut pair, b"key", b"").unwrap();
    let mut writer = SidecarWriter::create(&dir.path().join("index")).unwrap();
    assert!(writer.add_pairs(&pair.repeat(2)).is_err());
    writer.add_pairs(&pair).unwrap();
    assert!(writer.add_pairs(&pair).is_err());
}
