//! Tests of a blob store on disk: uploads, range reads, corruption handling and scrubbing.
//!
//! Scrubbing verifies a whole blob against its digest. Its result is `Mended` if the blob is intact
//! and its block checksums had to be rewritten. Parking an upload closes its file for later use.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::TryStreamExt;
use tempfile::TempDir;

use crate::blobs::disk::checksums::Checksums;
use crate::blobs::disk::{blob, checksums, files};
use crate::blobs::*;
use crate::model::oci::{Algorithm, Digest};
use crate::model::topology::NodeId;
use crate::util::telemetry::Metrics;

async fn new_store() -> (TempDir, BlobStore) {
    let dir = tempfile::tempdir().unwrap();
    let opened = BlobStore::open(dir.path(), NodeId(1), Metrics::new()).await;
    (dir, opened.unwrap().0)
}

/// Opens a blob's file for writing, so that a test can damage it.
fn blob_file(store: &BlobStore, digest: &Digest) -> File {
    let path = store.path(digest);
    File::options().write(true).open(path).unwrap()
}

async fn put(store: &BlobStore, algorithm: Algorithm, bytes: &[u8]) -> Digest {
    let digest = Digest::of(algorithm, bytes);
    let mut upload = store.staging().create(Algorithm::Sha256).await.unwrap();
    for chunk in bytes.chunks(70_001) {
        upload.append(Bytes::copy_from_slice(chunk)).await.unwrap();
    }
    let staged = upload.finish(&digest).await.unwrap();
    store.adopt(staged).await.unwrap();
    digest
}

async fn read(store: &BlobStore, digest: &Digest, range: Range<u64>) -> io::Result<Vec<u8>> {
    match store.open_blob(digest, range).await {
        Ok(stream) => Ok(stream.try_collect::<Vec<Bytes>>().await?.concat()),
        Err(ReadError::Io(error)) => Err(error),
        Err(ReadError::Unknown) => Err(io::ErrorKind::NotFound.into()),
    }
}

fn some_bytes(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i % 251) as u8).collect()
}

#[tokio::test]
async fn reads_back_every_range() {
    let (_dir, store) = new_store().await;
    for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
        let bytes = some_bytes(1_300_000);
        let digest = put(&store, algorithm, &bytes).await;
        for (from, to) in [
            (0, 0),
            (0, 1),
            (65_535, 65_537),
            (65_536, 131_072),
            (1, 1_299_999),
            (0, 1_300_000),
            (1_299_999, 1_300_000),
        ] {
            let found = read(&store, &digest, from as u64..to as u64).await.unwrap();
            assert!(found == bytes[from..to], "{from}..{to}");
        }
    }
    let empty = put(&store, Algorithm::Sha256, b"").await;
    assert_eq!(store.stat(&empty).await.unwrap(), Some(0));
    assert!(read(&store, &empty, 0..0).await.unwrap().is_empty());
    assert_eq!(store.list().await.unwrap().len(), 3);
}

#[tokio::test]
async fn corrupt_block_is_never_served() {
    let (_dir, store) = new_store().await;
    let bytes = some_bytes(300_000);
    let digest = put(&store, Algorithm::Sha256, &bytes).await;
    let file = blob_file(&store, &digest);
    file.write_all_at(&[bytes[200_000] ^ 1], 200_000).unwrap();
    let intact = read(&store, &digest, 0..100).await;
    assert!(intact.is_ok(), "other blocks are still readable");
    let error = read(&store, &digest, 0..300_000).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    let size = store.stat(&digest).await.unwrap();
    assert_eq!(size, None, "the blob is quarantined");
}

#[tokio::test]
async fn rebuilds_missing_checksums_and_rejects_truncated_file() {
    let (_dir, store) = new_store().await;
    let bytes = some_bytes(100_000);
    let digest = put(&store, Algorithm::Sha256, &bytes).await;
    std::fs::remove_file(files::checksums_path(&store.path(&digest))).unwrap();
    assert!(read(&store, &digest, 0..100_000).await.unwrap() == bytes);
    blob_file(&store, &digest).set_len(99_999).unwrap();
    assert!(read(&store, &digest, 0..10).await.is_err());
}

#[tokio::test]
async fn lookup_notices_damage_to_a_blob_that_it_has_just_seen() {
    let (_dir, store) = new_store().await;
    for size in [2000, 65_536, 65_537] {
        for is_deleted in [false, true] {
            let digest = put(&store, Algorithm::Sha256, &some_bytes(size)).await;
            assert_eq!(store.stat(&digest).await.unwrap(), Some(size as u64));
            assert_eq!(
                files::checksums_path(&store.path(&digest)).exists(),
                size > 65_536
            );
            match is_deleted {
                true => std::fs::remove_file(store.path(&digest)).unwrap(),
                false => blob_file(&store, &digest).set_len(size as u64 - 1).unwrap(),
            }
            assert_eq!(store.stat(&digest).await.unwrap(), None, "{size}");
        }
    }
}

#[tokio::test]
async fn small_blob_survives_loss_of_unsynced_checksums() {
    let (_dir, store) = new_store().await;
    let bytes = some_bytes(2000);
    let digest = put(&store, Algorithm::Sha256, &bytes).await;
    let path = store.path(&digest);
    let mut checksums = Checksums::default();
    checksums.update(&bytes);
    let intact = checksums.encode(2000);
    for damaged in [Vec::new(), vec![0; intact.len()]] {
        std::fs::write(files::checksums_path(&path), damaged).unwrap();
        let (opened, rebuilt) = blob::Blob::open(&path, &digest, store.volume()).unwrap();
        assert_eq!(rebuilt.as_ref(), Some(&intact));
        assert!(opened.read(0..2000).unwrap() == bytes);
        assert_eq!(store.stat(&digest).await.unwrap(), Some(2000));
    }
}

#[tokio::test]
async fn read_fails_if_open_file_is_truncated() {
    let (_dir, store) = new_store().await;
    let digest = put(&store, Algorithm::Sha256, &some_bytes(200_000)).await;
    let (opened, _) = blob::Blob::open(&store.path(&digest), &digest, store.volume()).unwrap();
    // At a block boundary, every remaining block still matches its checksum.
    blob_file(&store, &digest).set_len(65_536).unwrap();
    let error = opened.read(0..200_000).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[tokio::test]
async fn truncated_file_is_absent_and_reported_once() {
    let dir = tempfile::tempdir().unwrap();
    let opened = BlobStore::open(dir.path(), NodeId(1), Metrics::new()).await;
    let (store, mut bad) = opened.unwrap();
    let digest = put(&store, Algorithm::Sha256, &some_bytes(200_000)).await;
    blob_file(&store, &digest).set_len(100_000).unwrap();
    assert_eq!(store.stat(&digest).await.unwrap(), None);
    assert_eq!(store.stat(&digest).await.unwrap(), None);
    assert_eq!(bad.recv().await.unwrap().digest, digest);
    assert!(bad.try_recv().is_err());
}

#[tokio::test]
async fn corrupt_file_is_counted_once() {
    let (dir, metrics) = (tempfile::tempdir().unwrap(), Metrics::new());
    let opened = BlobStore::open(dir.path(), NodeId(1), metrics.clone()).await;
    let (store, _bad) = opened.unwrap();
    let bytes = some_bytes(200_000);
    let digest = put(&store, Algorithm::Sha256, &bytes).await;
    let file = blob_file(&store, &digest);
    file.write_all_at(&[bytes[0] ^ 1], 0).unwrap();
    let mut readers = Vec::new();
    for _ in 0..4 {
        readers.push(store.open_blob(&digest, 0..100).await.unwrap());
    }
    for mut reader in readers {
        assert!(reader.try_next().await.is_err());
    }
    assert_eq!(metrics.blob_blocks_bad.get(), 1);
}

#[tokio::test]
async fn empty_mount_point_is_not_mounted() {
    let (dir, store) = new_store().await;
    std::fs::remove_file(dir.path().join("node")).unwrap();
    store.check_mounted().await.unwrap();
    std::fs::remove_dir_all(dir.path()).unwrap();
    std::fs::create_dir(dir.path()).unwrap();
    assert!(store.check_mounted().await.is_err());
    assert!(store.list_shard(0).await.is_err());
}

#[tokio::test]
async fn check_verifies_digest_instead_of_checksums() {
    let dir = tempfile::tempdir().unwrap();
    let opened = BlobStore::open(dir.path(), NodeId(1), Metrics::new()).await;
    let (store, mut bad) = opened.unwrap();
    let good = put(&store, Algorithm::Sha256, &some_bytes(200_000)).await;
    let other = put(&store, Algorithm::Sha512, &some_bytes(200_001)).await;
    // Store an intact blob and its valid checksums under another blob's digest.
    let (from, to) = (store.path(&other), store.path(&good));
    std::fs::copy(files::checksums_path(&from), files::checksums_path(&to)).unwrap();
    std::fs::copy(from, to).unwrap();
    assert!(store.check(&other).await.unwrap());
    assert!(!store.check(&good).await.unwrap());
    assert_eq!(bad.recv().await.unwrap().digest, good);
    assert!(matches!(store.check(&good).await, Err(ReadError::Unknown)));
}

#[tokio::test]
async fn quarantine_skips_replaced_file() {
    let (_dir, store) = new_store().await;
    let bytes = some_bytes(200_000);
    let digest = put(&store, Algorithm::Sha256, &bytes).await;
    let (opened, _) = blob::Blob::open(&store.path(&digest), &digest, store.volume()).unwrap();
    put(&store, Algorithm::Sha256, &bytes).await;
    assert!(!store.quarantine(&digest, Some(opened.inode()), false).await);
    assert!(read(&store, &digest, 0..200_000).await.unwrap() == bytes);
}

#[tokio::test]
async fn digest_mismatch_leaves_no_files() {
    let (dir, store) = new_store().await;
    let mut upload = store.staging().create(Algorithm::Sha256).await.unwrap();
    upload.append(Bytes::from_static(b"abc")).await.unwrap();
    let other = Digest::of(Algorithm::Sha256, b"other");
    let finished = upload.finish(&other).await;
    assert!(matches!(finished, Err(FinishError::DigestMismatch { .. })));
    let staged = std::fs::read_dir(dir.path().join("staging")).unwrap();
    assert_eq!(staged.count(), 0);
    assert!(store.list().await.unwrap().is_empty());
}

/// D2: the directory may come from a concurrent push that has not synced its entry yet.
#[tokio::test]
async fn existing_shard_directory_is_synced_with_its_first_blob() {
    let (_dir, store) = new_store().await;
    let digest = Digest::of(Algorithm::Sha256, b"abc");
    std::fs::create_dir(store.path(&digest).parent().unwrap()).unwrap();
    let is_synced = &store.inner.synced_shards[BlobStore::shard_of(&digest)];
    assert!(!is_synced.load(Ordering::SeqCst));
    put(&store, Algorithm::Sha256, b"abc").await;
    assert!(is_synced.load(Ordering::SeqCst));
}

#[tokio::test]
async fn append_is_cancel_safe() {
    use futures_util::FutureExt;
    let (_dir, store) = new_store().await;
    let bytes = some_bytes(9 << 20);
    let mut upload = store.staging().create(Algorithm::Sha256).await.unwrap();
    for chunk in bytes.chunks(1 << 20) {
        // Drop the future, as happens when the client's connection breaks.
        let _ = upload.append(Bytes::copy_from_slice(chunk)).now_or_never();
    }
    assert_eq!(upload.flush().await.unwrap(), 9 << 20);
    let staged = upload.finish(&Digest::of(Algorithm::Sha256, &bytes)).await;
    store.adopt(staged.unwrap()).await.unwrap();
}

#[tokio::test]
async fn paused_upload_writes_its_batch() {
    let (_dir, store) = new_store().await;
    let mut upload = store.staging().create(Algorithm::Sha256).await.unwrap();
    let mut progress = upload.follow().progress();
    upload.append(Bytes::from_static(b"abc")).await.unwrap();
    let written = progress.wait_for(|it| matches!(it, Progress::Growing { len: 3 }));
    let written = tokio::time::timeout(std::time::Duration::from_secs(60), written);
    assert!(upload.wait_for_client(written).await.unwrap().is_ok());
}

#[tokio::test]
async fn upload_reader_sees_only_written_data() {
    let (_dir, store) = new_store().await;
    let mut upload = store.staging().create(Algorithm::Sha256).await.unwrap();
    let reader = upload.follow();
    upload.append(Bytes::from_static(b"hello ")).await.unwrap();
    upload.flush().await.unwrap();
    assert_eq!(*reader.progress().borrow(), Progress::Growing { len: 6 });
    assert_eq!(reader.read_at(0, 100).await.unwrap(), "hello ");
    upload.append(Bytes::from_static(b"world")).await.unwrap();
    let digest = Digest::of(Algorithm::Sha256, b"hello world");
    let staged = upload.finish(&digest).await.unwrap();
    store.adopt(staged).await.unwrap();
    assert_eq!(*reader.progress().borrow(), Progress::Done { len: 11 });
    assert_eq!(reader.read_at(6, 100).await.unwrap(), "world");
}

#[tokio::test]
async fn rejects_directory_of_another_node() {
    let (dir, _) = new_store().await;
    let other = BlobStore::open(dir.path(), NodeId(2), Metrics::new()).await;
    assert!(matches!(other, Err(OpenError::OtherNode { .. })));
}

#[tokio::test]
async fn parked_upload_resumes() {
    let (_dir, store) = new_store().await;
    let staging = store.staging();
    let bytes = some_bytes(200_000);
    let mut upload = staging.create(Algorithm::Sha256).await.unwrap();
    let name = upload.name();
    let content = Bytes::from(bytes.clone());
    upload.append(content.slice(..150_000)).await.unwrap();
    upload.sync().await.unwrap();
    upload.append(Bytes::from_static(b"wrong")).await.unwrap();
    let reader = upload.follow();
    upload.park(150_000).await.unwrap();
    assert_eq!(*reader.progress().borrow(), Progress::Failed);
    assert_eq!(staging.parked_len(&name).unwrap(), Some(150_000));

    let mut upload = staging.reopen(&name, Algorithm::Sha256).await.unwrap();
    assert_eq!(upload.len(), 150_000);
    upload.append(content.slice(150_000..)).await.unwrap();
    let digest = Digest::of(Algorithm::Sha512, &bytes);
    let staged = upload.finish(&digest).await.unwrap();
    store.adopt(staged).await.unwrap();
    assert_eq!(read(&store, &digest, 0..200_000).await.unwrap(), bytes);
    assert_eq!(staging.parked_len(&name).unwrap(), None);
    let gone = staging.reopen(&name, Algorithm::Sha256).await;
    assert_eq!(gone.err().unwrap().kind(), io::ErrorKind::NotFound);
}

/// Verifies a whole blob the way the scrubber does.
async fn scrub(store: &BlobStore, digest: &Digest) -> VerificationResult {
    let mut verification = store.start_verification(digest).await.unwrap().unwrap();
    loop {
        let (next, read) = verification.next().await.unwrap();
        verification = next;
        if read == 0 {
            return store.finish_verification(verification).await.unwrap().0;
        }
    }
}

#[tokio::test]
async fn scrub_quarantines_corrupt_data_and_repairs_checksums() {
    let (_dir, store) = new_store().await;
    for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
        let digest = put(&store, algorithm, &some_bytes(300_000)).await;
        let path = store.path(&digest);
        let checksums = files::checksums_path(&path);
        let before = std::fs::read(&checksums).unwrap();
        assert_eq!(scrub(&store, &digest).await, VerificationResult::Good);
        std::fs::remove_file(&checksums).unwrap();
        assert_eq!(scrub(&store, &digest).await, VerificationResult::Mended);
        // Write a well-formed checksum file that describes different data.
        let mut wrong_checksums = checksums::Checksums::default();
        wrong_checksums.update(&vec![7; 300_000]);
        std::fs::write(&checksums, wrong_checksums.encode(300_000)).unwrap();
        assert_eq!(scrub(&store, &digest).await, VerificationResult::Mended);
        assert_eq!(std::fs::read(&checksums).unwrap(), before);
        let file = blob_file(&store, &digest);
        file.write_all_at(b"x", 299_999).unwrap();
        assert_eq!(scrub(&store, &digest).await, VerificationResult::Bad);
        assert_eq!(store.stat(&digest).await.unwrap(), None);
        let quarantined = store.quarantined().await.unwrap();
        let is_this_blob = |file: &Quarantined| file.digest == digest && file.size == 300_000;
        assert!(quarantined.iter().any(is_this_blob));
        store.discard(&digest).await.unwrap();
    }
    assert!(store.quarantined().await.unwrap().is_empty());
    let empty = put(&store, Algorithm::Sha256, b"").await;
    assert_eq!(scrub(&store, &empty).await, VerificationResult::Good);
}

#[tokio::test]
async fn scrub_ignores_replaced_or_deleted_file() {
    let (_dir, store) = new_store().await;
    let bytes = some_bytes(100_000);
    let digest = put(&store, Algorithm::Sha256, &bytes).await;
    let path = store.path(&digest);
    blob_file(&store, &digest).write_all_at(b"x", 5).unwrap();
    let verification = store.start_verification(&digest).await.unwrap().unwrap();
    let (verification, len) = verification.next().await.unwrap();
    assert_eq!(len, 100_000);
    put(&store, Algorithm::Sha256, &bytes).await;
    let replaced = store.finish_verification(verification).await.unwrap().0;
    assert_eq!(replaced, VerificationResult::Gone);
    assert!(read(&store, &digest, 0..100_000).await.unwrap() == bytes);
    let verification = store.start_verification(&digest).await.unwrap().unwrap();
    let (verification, _) = verification.next().await.unwrap();
    std::fs::remove_file(files::checksums_path(&path)).unwrap();
    assert!(store.delete(&digest).await.unwrap());
    let deleted = store.finish_verification(verification).await.unwrap().0;
    assert_eq!(deleted, VerificationResult::Gone);
    assert!(!files::checksums_path(&path).exists(), "orphaned checksums");
    assert!(store.start_verification(&digest).await.unwrap().is_none());
}
