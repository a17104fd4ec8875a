//! Tests of backup locations, storage, locks and pruning, on a directory and an in-memory bucket.
//!
//! Each backup adds a generation (restore point) to its location, and pruning deletes old ones. In
//! a verification report, `named` counts the referenced blobs, `good` counts the intact ones, and
//! `bad` lists the corrupt ones.

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::memory::InMemory;
use tempfile::TempDir;

use crate::blobs::file_tree::FileTree;
use crate::blobs::{Access, Backend};
use crate::model::oci::{Algorithm, Digest};
use crate::node::backup::generations::{Generation, list_generations, next_id, select_generation};
use crate::node::backup::layout::{GENERATIONS, LOCKS, blob_key, generation_key};
use crate::node::backup::location::{
    parse_location, refuse_backup_as_data_dir, refuse_blob_stores,
};
use crate::node::backup::lock::{CREATE, EXPIRY, Lock, PRUNE};
use crate::node::backup::manifest::{MANIFEST_FILE, Manifest};
use crate::node::backup::prune::partition;
use crate::node::backup::store::Store;
use crate::node::backup::verify::{Verified, verify_generation};
use crate::node::backup::writer::{Draft, Writer};
use crate::node::backup::{Error, Keys, Restore, restore};
use crate::util::clock::Clock;

/// Reads the top-level `backup.json` of a directory.
fn read_manifest(dir: &Path) -> Manifest {
    Manifest::parse(&fs::read(dir.join(MANIFEST_FILE)).unwrap()).unwrap()
}

/// Returns two empty backup locations: a directory and an in-memory bucket.
fn stores(dir: &TempDir) -> [Store; 2] {
    let memory = Arc::new(InMemory::new());
    [
        Store::in_directory(&dir.path().join("a/b")),
        Store(FileTree::in_bucket("s3://bucket/a/b", memory, "a/b".into())),
    ]
}

/// Unpacks the backup that an earlier release wrote. `release` is that release's commit hash.
fn released_backup(release: &str) -> (TempDir, Store) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let archive = root.join(format!(
        "cluster-tests/cluster/released/{release}/backup.tar.gz"
    ));
    let archive = flate2::read::GzDecoder::new(fs::File::open(archive).unwrap());
    let dir = tempfile::tempdir().unwrap();
    tar::Archive::new(archive).unpack(dir.path()).unwrap();
    let store = Store::in_directory(&dir.path().join("backup"));
    (dir, store)
}

/// Starts a generation from a released backup, which stands in for the cluster.
async fn draft(writer: &Writer<'_>, source: &Store) -> Result<Draft, Error> {
    let manifest = read_manifest(&source.path(""));
    let file = writer.temp_file();
    fs::copy(source.path(&manifest.metadata.file), file.path()).unwrap();
    let mut draft = writer.draft(file).await?;
    let fetch = async |digest: &Digest| {
        let Ok(chunks) = source.read(&blob_key(digest), 0).await else {
            return Ok(false);
        };
        writer.write_blob(digest, 0, chunks).await
    };
    let missing = writer.copy_blobs(&draft, fetch, |error| error, |_| {});
    let missing = missing.await?;
    draft.manifest.missing = missing;
    draft.manifest.with_blobs = true;
    Ok(draft)
}

/// Adds a generation with the contents of `source` to `store`, and returns its ID.
async fn back_up(store: &Store, source: &Store) -> Result<String, Error> {
    let writer = Writer::open(store).await?;
    let id = async { writer.commit(&draft(&writer, source).await?).await }.await;
    writer.close().await;
    id
}

/// Returns the number of deleted generations, or `None` if another backup prevented pruning.
async fn prune(store: &Store, source: &Store, keep: usize) -> Result<Option<usize>, Error> {
    let lineage = read_manifest(&source.path("")).lineage;
    let writer = Writer::open(store).await?;
    let keep = NonZeroUsize::new(keep).unwrap();
    let pruned = writer.prune(keep, &lineage).await;
    writer.close().await;
    Ok(pruned?.map(|pruned| pruned.generations.len()))
}

async fn generation_ids(store: &Store) -> Vec<String> {
    let generations = list_generations(store).await.unwrap().into_iter();
    generations.map(|generation| generation.id).collect()
}

async fn verification_report(store: &Store, id: Option<&str>) -> Verified {
    let generation = select_generation(store, id).await.unwrap();
    let report = verify_generation(store, &generation, |_| {}).await;
    report.unwrap().0
}

async fn add_unreferenced_blob(store: &Store) -> String {
    let key = blob_key(&Digest::of(Algorithm::Sha256, b"old"));
    store.write_bytes(&key, b"old".to_vec()).await.unwrap();
    key
}

#[test]
fn a_url_is_never_used_as_a_directory() {
    let parse = |text: &str| parse_location(Path::new(text), Access::default());
    for text in ["s3://b/p", "gs://b", "az://b/p/"] {
        assert!(matches!(parse(text), Ok(Backend::Bucket(_))), "{text}");
    }
    for text in ["backup", "/mnt/backup", "backup-12:00", "./s3:"] {
        assert!(matches!(parse(text), Ok(Backend::Directory(_))), "{text}");
    }
    for text in ["s3:/b", "ftp://b", "file:///b", "s3://key:secret@b"] {
        let error = parse(text).unwrap_err();
        assert!(error.is_refusal() && !error.to_string().contains("secret"));
    }
}

#[test]
fn a_mistyped_location_is_refused() {
    let parse = |text: &str| parse_location(Path::new(text), Access::default());
    for text in ["", "~", "~/backup", "s3//b/p", "GS//b"] {
        assert!(parse(text).unwrap_err().is_refusal(), "{text}");
    }
    for text in ["./~", "~backup", "s3/b", "./s3//b", "/mnt//backup"] {
        assert!(matches!(parse(text), Ok(Backend::Directory(_))), "{text}");
    }
    for root in ["backup", "s3://b/p"] {
        for rest in ["", "/20260101T000000.000Z-000000/"] {
            let error = parse(&format!("{root}/{GENERATIONS}{rest}")).unwrap_err();
            assert!(error.next_step().contains("--generation"), "{error}");
        }
    }
}

#[tokio::test]
async fn a_location_inside_another_one_is_refused() {
    let (_source, source) = released_backup("4d9796c");
    let dir = tempfile::tempdir().unwrap();
    let memory = Arc::new(InMemory::new());
    let stores = |path: &str| {
        let url = format!("s3://bucket/{path}");
        [
            Store::in_directory(&dir.path().join(path)),
            Store(FileTree::in_bucket(&url, memory.clone(), path.into())),
        ]
    };
    for store in stores("a") {
        back_up(&store, &source).await.unwrap();
    }
    for store in ["a/b", "a/b/c"].into_iter().flat_map(stores) {
        let error = back_up(&store, &source).await.unwrap_err();
        assert!(error.to_string().contains("is inside"), "{error}");
    }
    for store in ["a", "ab"].into_iter().flat_map(stores) {
        back_up(&store, &source).await.unwrap();
    }
}

#[test]
fn a_backup_is_refused_as_a_data_directory() {
    let (dir, source) = released_backup("4d9796c");
    let error = refuse_backup_as_data_dir(&source.path("")).unwrap_err();
    assert!(error.is_refusal(), "{error}");
    refuse_backup_as_data_dir(&dir.path().join("data")).unwrap();
}

#[tokio::test]
async fn a_location_that_overlaps_a_blob_store_is_refused() {
    for marker in ["node", "blobs/node", "blobs/eu/node"] {
        let dir = tempfile::tempdir().unwrap();
        for store in stores(&dir) {
            refuse_blob_stores(&store, &[]).await.unwrap();
            store.write_bytes(marker, b"1".to_vec()).await.unwrap();
            let error = refuse_blob_stores(&store, &[]).await.unwrap_err();
            assert!(error.is_refusal(), "{marker}: {error}");
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let [directory, bucket] = stores(&dir);
    for (url, overlaps) in [("a", true), ("a/b", true), ("a/b/c", true), ("a/bc", false)] {
        let regions = [("r1".to_owned(), format!("s3://bucket/{url}"))];
        let checked = refuse_blob_stores(&bucket, &regions).await;
        assert_eq!(checked.is_err(), overlaps, "{url}");
    }
    fs::create_dir(dir.path().join("sha256")).unwrap();
    fs::write(dir.path().join("node"), "1").unwrap();
    let root = bucket.parent().unwrap().parent().unwrap();
    root.write_bytes("node", b"1".to_vec()).await.unwrap();
    for store in [directory, bucket] {
        assert!(refuse_blob_stores(&store, &[]).await.is_err(), "{store}");
    }
}

#[tokio::test]
async fn a_blob_is_stored_only_with_the_right_digest() {
    let dir = tempfile::tempdir().unwrap();
    for store in stores(&dir) {
        let writer = Writer::open(&store).await.unwrap();
        for size in [0, 5, 8 << 20, (8 << 20) + 1] {
            let content = Bytes::from(vec![7; size]);
            let digest = Digest::of(Algorithm::Sha256, &content);
            let key = blob_key(&digest);
            let chunks = |last: &'static [u8]| {
                stream::iter([content.clone(), Bytes::from_static(last)].map(Ok)).boxed()
            };
            assert!(!writer.write_blob(&digest, 0, chunks(b"x")).await.unwrap());
            assert!(!store.exists(&key).await.unwrap());
            assert!(writer.write_blob(&digest, 0, chunks(b"")).await.unwrap());
            let read = store.read(&key, size as u64).await.unwrap();
            let read: Vec<Bytes> = read.try_collect().await.unwrap();
            assert!(read.concat() == content, "{store}: {size}");
        }
        assert_eq!(store.list("blobs").await.unwrap().len(), 4);
    }
}

#[tokio::test]
async fn a_released_backup_becomes_the_first_generation() {
    for release in ["5f1de2c", "4d9796c"] {
        let ((_a, source), (_b, store)) = (released_backup(release), released_backup(release));
        let first = generation_ids(&store).await.remove(0);
        let second = back_up(&store, &source).await.unwrap();
        assert_eq!(
            generation_ids(&store).await,
            [first.clone(), second.clone()]
        );
        let report = verification_report(&store, Some(&first)).await;
        assert_eq!(report.good, report.named);

        // The top level has the files of the newest generation.
        assert!(read_manifest(&store.path("")).blobs.blobs > 0);
        for name in store.children("").await.unwrap() {
            let is_known = [MANIFEST_FILE, "blobs.list", "blobs"].contains(&name.as_str());
            assert!(is_known || name.starts_with("metadata-") || name.ends_with("part"));
        }
        // After a downgrade, a release replaces the top-level files.
        let mut manifest = read_manifest(&store.path(""));
        manifest.taken_at_ms += 1;
        fs::write(store.path(MANIFEST_FILE), manifest.encode()).unwrap();
        let all_ids = generation_ids(&store).await;
        assert_eq!((all_ids.len(), &all_ids[1]), (3, &second));
        back_up(&store, &source).await.unwrap();
        assert_eq!(generation_ids(&store).await[..3], all_ids);
    }
}

#[tokio::test]
async fn an_unfinished_run_is_invisible_and_another_cluster_is_refused() {
    let ((_a, source), (_b, other)) = (released_backup("4d9796c"), released_backup("5f1de2c"));
    let dir = tempfile::tempdir().unwrap();
    for store in stores(&dir) {
        let first = back_up(&store, &source).await.unwrap();
        let writer = Writer::open(&store).await.unwrap();
        drop(draft(&writer, &source).await.unwrap());
        writer.close().await;
        let error = back_up(&store, &other).await.unwrap_err();
        assert!(error.to_string().contains("backups of cluster"), "{error}");
        assert_eq!(generation_ids(&store).await, [first]);
    }
}

#[tokio::test]
async fn the_next_backup_repairs_truncated_and_marked_blobs() {
    let (_source, source) = released_backup("4d9796c");
    let dir = tempfile::tempdir().unwrap();
    for store in stores(&dir) {
        back_up(&store, &source).await.unwrap();
        let blobs = store.list("blobs").await.unwrap();
        let zeros = vec![0; usize::try_from(blobs[0].size).unwrap()];
        store.write_bytes(&blobs[0].key, zeros).await.unwrap();
        store.write_bytes(&blobs[1].key, Vec::new()).await.unwrap();
        back_up(&store, &source).await.unwrap();
        assert_eq!(verification_report(&store, None).await.bad.len(), 1);
        back_up(&store, &source).await.unwrap();
        let report = verification_report(&store, None).await;
        assert_eq!(report.good, report.named);
    }
}

#[tokio::test]
async fn pruning_and_other_backups_exclude_each_other() {
    let (_source, source) = released_backup("4d9796c");
    let dir = tempfile::tempdir().unwrap();
    for store in stores(&dir) {
        back_up(&store, &source).await.unwrap();
        let unreferenced = add_unreferenced_blob(&store).await;
        let slow = Writer::open(&store).await.unwrap();
        let slow_draft = draft(&slow, &source).await.unwrap();
        let newest = back_up(&store, &source).await.unwrap();
        assert_eq!(prune(&store, &source, 1).await.unwrap(), None);
        assert!(store.exists(&unreferenced).await.unwrap());

        let pruning = Lock::acquire(&store, PRUNE, Clock::System).await.unwrap();
        let (waits, is_waiting) = tokio::sync::oneshot::channel::<()>();
        let mut waits = Some(waits);
        tokio::select! {
            _ = slow.wait_for_pruning(|| drop(waits.take())) => panic!("did not wait"),
            _ = is_waiting => pruning.release().await,
        }
        slow.wait_for_pruning(|| {}).await.unwrap();

        // The run that started first has the older snapshot, although it finishes last.
        slow.commit(&slow_draft).await.unwrap();
        slow.close().await;
        assert_eq!(prune(&store, &source, 1).await.unwrap(), Some(2));
        assert_eq!(generation_ids(&store).await, [newest]);
        assert!(!store.exists(&unreferenced).await.unwrap());
        let report = verification_report(&store, None).await;
        assert_eq!(report.good, report.named);
        assert_eq!(store.list(GENERATIONS).await.unwrap().len(), 2);
    }
}

#[tokio::test]
async fn nothing_is_pruned_if_a_retained_generation_is_unreadable() {
    let (_source, source) = released_backup("4d9796c");
    for is_manifest in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        for store in stores(&dir) {
            for _ in 0..3 {
                back_up(&store, &source).await.unwrap();
            }
            let unreferenced = add_unreferenced_blob(&store).await;
            let damaged = list_generations(&store).await.unwrap().remove(1);
            let snapshot = damaged.manifest.unwrap().metadata.file;
            let file = if is_manifest {
                MANIFEST_FILE
            } else {
                &snapshot
            };
            let key = generation_key(&damaged.id, file);
            store.write_bytes(&key, b"x".to_vec()).await.unwrap();
            assert!(prune(&store, &source, 2).await.is_err());
            assert_eq!(generation_ids(&store).await.len(), 3);
            assert!(store.exists(&unreferenced).await.unwrap());
            assert_eq!(prune(&store, &source, 1).await.unwrap(), Some(2));
        }
    }
}

#[test]
fn only_complete_generations_of_the_same_lineage_displace_complete_ones() {
    let (_source, source) = released_backup("4d9796c");
    let complete = read_manifest(&source.path(""));
    // A lineage is the cluster's history since its last restore or recovery. `kinds` lists the
    // generations, oldest first: Complete, Incomplete, Metadata-only or of an Other lineage.
    // `expected` lists the indexes of the retained ones, newest first.
    for (kinds, keep, expected) in [
        ("CCC", 2, "21"),
        ("CCIMM", 1, "41"),
        ("CCIIC", 2, "431"),
        ("MMM", 2, "21"),
        ("OCOC", 1, "320"),
    ] {
        let generations = kinds.char_indices().map(|(n, kind)| {
            let mut manifest = complete.clone();
            match kind {
                'I' => manifest.missing.push(String::new()),
                'M' => manifest.with_blobs = false,
                'O' => manifest.lineage.clear(),
                _ => {}
            }
            Generation {
                id: n.to_string(),
                manifest: Ok(manifest),
                has_directory: true,
                is_top_level: false,
            }
        });
        let (retained, _) = partition(generations.collect(), keep, &complete.lineage);
        let retained: String = retained
            .into_iter()
            .map(|generation| generation.id)
            .collect();
        assert_eq!(retained, expected, "{kinds}");
    }
}

#[tokio::test]
async fn a_new_generation_sorts_last_even_if_the_clock_was_set_back() {
    let (_source, source) = released_backup("4d9796c");
    let earlier = list_generations(&source).await.unwrap();
    let mut manifest = earlier[0].manifest.clone().unwrap();
    manifest.taken_at_ms = 0;
    assert!(next_id(&earlier, &manifest, "0") > earlier[0].id);
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_valid_only_while_it_is_renewed() {
    let dir = tempfile::tempdir().unwrap();
    let [_, store] = stores(&dir);
    let lock = Lock::acquire(&store, CREATE, Clock::simulated()).await;
    let lock = lock.unwrap();
    lock.hold(tokio::time::sleep(2 * EXPIRY)).await;
    lock.check().unwrap();
    tokio::time::advance(EXPIRY).await;
    lock.hold(tokio::time::sleep(EXPIRY)).await;
    assert!(lock.check().is_err());
}

#[tokio::test]
async fn the_lock_of_another_host_expires() {
    let dir = tempfile::tempdir().unwrap();
    let [store, _] = stores(&dir);
    let lock = Lock::acquire(&store, CREATE, Clock::System).await.unwrap();
    let key = format!("{LOCKS}/{PRUNE}-elsewhere-1-0");
    store.write_bytes(&key, Vec::new()).await.unwrap();
    assert!(lock.others(None).await.unwrap().is_pruning);
    let file = fs::File::open(store.path(&key)).unwrap();
    file.set_modified(SystemTime::now() - 2 * EXPIRY).unwrap();
    let others = lock.others(None).await.unwrap();
    assert_eq!((others.is_any_live, others.expired), (false, vec![key]));
}

#[tokio::test]
async fn a_directory_can_be_restored_from_any_task() {
    let (dir, source) = released_backup("4d9796c");
    let (backup, data_dir) = (source.path(""), dir.path().join("data"));
    fs::create_dir(&data_dir).unwrap();
    let params = Restore {
        data_dir: &data_dir,
        region: "r1".parse().unwrap(),
        peer: "127.0.0.1:1".to_owned(),
    };
    let store = Store::in_directory(&backup);
    let generation = select_generation(&store, None).await.unwrap();
    let keys = Keys::Available(Default::default());
    // `boxed` requires `Send`.
    let restoring = restore(&store, &generation, params, keys, |_, _| {}).boxed();
    let (restored, _) = restoring.await.unwrap();
    assert_eq!(restored.blobs, read_manifest(&backup).blobs.blobs);
}
