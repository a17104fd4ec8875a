//! Tests of a blob store that is backed by an in-memory bucket.
//!
//! A store is opened as its region's active node (`Claim::Keeps`), which writes and deletes
//! objects, or as a standby (`Claim::Reads`), which only reads them. Reconciling updates the disk
//! cache from a listing of the bucket.

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use object_store::path::Path as ObjectPath;
use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::blobs::disk::files;
use crate::blobs::disk_cache::reconcile::Reconciled;
use crate::blobs::error::OpenError;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::object_storage::connect::Objects;
use crate::blobs::prefix_owner::claim::Claim;
use crate::blobs::store::{BadCopy, BlobStore};
use crate::model::oci::{Algorithm, Digest};
use crate::model::topology::NodeId;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;

/// A blob store with its bucket, its cache directory and its reports of corrupt or missing blobs.
pub(in crate::blobs) struct Region {
    pub(in crate::blobs) objects: Arc<InMemory>,
    pub(in crate::blobs) dir: TempDir,
    pub(in crate::blobs) store: BlobStore,
    pub(in crate::blobs) bad_copies: mpsc::Receiver<BadCopy>,
}

/// Returns a client named `memory` for the prefix `eu` of `objects`.
pub(in crate::blobs) fn memory_bucket(objects: Arc<dyn Objects>, dir: &Path) -> Bucket {
    let (name, multipart_dir) = ("memory".to_owned(), dir.join("unfinished"));
    Bucket::new(name, objects, "eu".into(), multipart_dir, &Tasks::new()).unwrap()
}

pub(in crate::blobs) fn object_key(digest: &Digest) -> ObjectPath {
    format!("eu/{}", files::relative_path(digest).display()).into()
}

/// Uploads `bytes` in one chunk and stores them under their SHA-256 digest.
pub(in crate::blobs) async fn put_blob(store: &BlobStore, bytes: Bytes) -> Digest {
    let digest = Digest::of(Algorithm::Sha256, &bytes);
    let mut upload = store.staging().create(Algorithm::Sha256).await.unwrap();
    upload.append(bytes).await.unwrap();
    let staged = upload.finish(&digest).await.unwrap();
    store.adopt(staged).await.unwrap();
    digest
}

/// Overwrites or deletes a blob's object without going through the blob store.
pub(in crate::blobs) async fn set_object(region: &Region, digest: &Digest, content: Option<Bytes>) {
    let key = object_key(digest);
    match content {
        Some(content) => drop(region.objects.put(&key, content.into()).await.unwrap()),
        None => region.objects.delete(&key).await.unwrap(),
    }
}

impl Region {
    /// Opens a store on `objects` with an empty cache directory.
    async fn open(objects: Arc<InMemory>, node: u64, claim: Claim) -> Result<Region, OpenError> {
        let (dir, node) = (tempfile::tempdir().unwrap(), NodeId(node));
        let bucket = Some(memory_bucket(objects.clone(), dir.path()));
        let opened = BlobStore::open_with(dir.path(), node, Metrics::new(), bucket, claim).await;
        let (store, bad_copies) = opened?;
        Ok(Region {
            objects,
            dir,
            store,
            bad_copies,
        })
    }

    pub(in crate::blobs) async fn new() -> Region {
        let opened = Region::open(Arc::default(), 1, Claim::Keeps(NodeId(1))).await;
        opened.unwrap()
    }

    /// Opens the store of a standby node on the same bucket.
    pub(in crate::blobs) async fn standby(&self) -> Region {
        let opened = Region::open(self.objects.clone(), 2, Claim::Reads).await;
        opened.unwrap()
    }

    pub(in crate::blobs) async fn put(&self, bytes: &Bytes) -> Digest {
        put_blob(&self.store, bytes.clone()).await
    }

    pub(in crate::blobs) async fn read(
        &self,
        digest: &Digest,
        range: Range<u64>,
    ) -> io::Result<Vec<u8>> {
        let bytes = self.store.open_blob(digest, range).await;
        let bytes = bytes.map_err(io::Error::other)?;
        let chunks: Vec<Bytes> = bytes.try_collect().await?;
        Ok(chunks.concat())
    }

    async fn has_object(&self, digest: &Digest) -> bool {
        self.objects.head(&object_key(digest)).await.is_ok()
    }

    /// Evicts the blob's cached data. Waits for a recent download, which can outlast its reader,
    /// and would serve the next one from memory.
    pub(in crate::blobs) async fn evict(&self, digest: &Digest) {
        let path = files::path(self.dir.path(), digest);
        let evict = async {
            while self.store.inner.fills.are_running() || files::deallocate(&path).unwrap() == 0 {
                tokio::task::yield_now().await;
            }
        };
        let timeout = Duration::from_secs(10);
        tokio::time::timeout(timeout, evict).await.unwrap();
    }
}

pub(in crate::blobs) fn random(len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    rand::fill(&mut bytes[..]);
    bytes.into()
}

#[tokio::test]
async fn evicted_blob_is_downloaded_and_cached_again() {
    let region = Region::new().await;
    // Covers both single and multipart uploads.
    for len in [5, 3 << 20, (40 << 20) + 7] {
        let bytes = random(len);
        let digest = region.put(&bytes).await;
        region.evict(&digest).await;
        let len = len as u64;
        let middle = len / 3..len / 2;
        let part = region.read(&digest, middle.clone()).await.unwrap();
        assert_eq!(part, bytes[middle.start as usize..middle.end as usize]);
        assert_eq!(region.read(&digest, 0..len).await.unwrap(), bytes);
        set_object(&region, &digest, None).await;
        let cached = region.read(&digest, 0..len).await.unwrap();
        assert_eq!(cached, bytes, "the blob is cached again");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_range_reads_survive_partial_or_corrupt_cache() {
    let region = Region::new().await;
    let bytes = random((70 << 20) + 3);
    let digest = region.put(&bytes).await;
    let path = files::path(region.dir.path(), &digest);
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    for seed in 0..6 {
        let mut random = fastrand::Rng::with_seed(seed);
        if seed % 2 == 0 {
            files::deallocate(&path).unwrap();
        }
        let ranges = [1, 100_000, 5 << 20, 60 << 20, 70 << 20].map(|max_len| {
            let start = random.usize(..bytes.len());
            start..bytes.len().min(start + max_len)
        });
        for range in &ranges {
            file.write_all_at(b"x", random.usize(range.clone()) as u64)
                .unwrap();
        }
        let read = async |range: Range<usize>| {
            let offsets = range.start as u64..range.end as u64;
            let read = region.read(&digest, offsets).await;
            assert!(read.unwrap() == bytes[range.clone()], "{seed}: {range:?}");
        };
        futures_util::future::join_all(ranges.map(read)).await;
    }
}

#[tokio::test]
async fn stalled_reader_does_not_block_others() {
    let region = Region::new().await;
    let bytes = random(30 << 20);
    let (digest, len) = (region.put(&bytes).await, bytes.len() as u64);
    region.evict(&digest).await;
    let mut slow = region.store.open_blob(&digest, 0..len).await.unwrap();
    slow.try_next().await.unwrap().unwrap();
    let read = region.read(&digest, 0..len);
    let read = tokio::time::timeout(Duration::from_secs(10), read).await;
    assert_eq!(read.unwrap().unwrap(), bytes);
}

#[tokio::test]
async fn eviction_skips_file_with_upload_reader() {
    let region = Region::new().await;
    let bytes = random(200_000);
    let digest = Digest::of(Algorithm::Sha256, &bytes);
    let staging = region.store.staging();
    let mut upload = staging.create(Algorithm::Sha256).await.unwrap();
    let slow_client = upload.follow();
    upload.append(bytes.clone()).await.unwrap();
    let staged = upload.finish(&digest).await.unwrap();
    region.store.adopt(staged).await.unwrap();

    files::deallocate(&files::path(region.dir.path(), &digest)).unwrap();
    assert!(slow_client.read_at(0, bytes.len()).await.unwrap() == bytes);
    drop(slow_client);
    region.evict(&digest).await;
}

#[tokio::test]
async fn reconcile_populates_empty_cache() {
    let region = Region::new().await;
    let (small, large) = (random(100), random(20 << 20));
    let digests = [region.put(&small).await, region.put(&large).await];
    let reopened = Region::open(region.objects, 1, Claim::Keeps(NodeId(1))).await;
    let region = reopened.unwrap();
    assert_eq!(region.store.stat(&digests[0]).await.unwrap(), None);
    let found = region.store.reconcile().await.unwrap().found;
    assert_eq!(found, 2);
    for (digest, bytes) in digests.iter().zip([small, large]) {
        let len = bytes.len() as u64;
        assert_eq!(region.store.stat(digest).await.unwrap(), Some(len));
        assert_eq!(region.read(digest, 0..len).await.unwrap(), bytes);
    }
    let again = region.store.reconcile().await.unwrap();
    assert_eq!(again, Reconciled::default());
}

#[tokio::test]
async fn missing_object_is_restored_from_cache_or_lost() {
    let region = Region::new().await;
    let (cached, evicted) = (random(90_000), random(90_000));
    let digests = [region.put(&cached).await, region.put(&evicted).await];
    region.evict(&digests[1]).await;
    for digest in &digests {
        set_object(&region, digest, None).await;
    }
    let stats = region.store.reconcile().await.unwrap();
    assert_eq!((stats.found, stats.put_back, stats.lost), (0, 1, 1));
    assert!(region.has_object(&digests[0]).await);
    assert_eq!(region.store.stat(&digests[1]).await.unwrap(), None);
}

#[tokio::test]
async fn corrupt_object_is_not_served_and_can_be_replaced() {
    let mut region = Region::new().await;
    let bytes = random(200_000);
    let digest = region.put(&bytes).await;
    let mut corrupted = bytes.to_vec();
    corrupted[150_000] ^= 1;
    set_object(&region, &digest, Some(corrupted.clone().into())).await;
    assert!(region.read(&digest, 0..200_000).await.is_ok());
    // With a complete cache file, the check would repair the object.
    region.evict(&digest).await;
    assert!(!region.store.check(&digest).await.unwrap());
    assert_eq!(region.bad_copies.recv().await.unwrap().digest, digest);
    assert_eq!(region.store.stat(&digest).await.unwrap(), None);
    region.store.reconcile().await.unwrap();
    assert_eq!(region.store.stat(&digest).await.unwrap(), None, "still bad");

    region.put(&bytes).await;
    region.store.discard(&digest).await.unwrap();
    region.evict(&digest).await;
    assert_eq!(region.read(&digest, 0..200_000).await.unwrap(), bytes);

    set_object(&region, &digest, Some(corrupted.into())).await;
    region.evict(&digest).await;
    let read = region.read(&digest, 0..200_000).await;
    assert_eq!(read.unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert_eq!(region.bad_copies.recv().await.unwrap().digest, digest);
    region.store.discard(&digest).await.unwrap();
    assert!(!region.has_object(&digest).await, "object is deleted");
}

#[tokio::test]
async fn truncated_object_is_reported() {
    let mut region = Region::new().await;
    let bytes = random(100_000);
    let digest = region.put(&bytes).await;
    region.evict(&digest).await;
    set_object(&region, &digest, Some(bytes.slice(..70_000))).await;
    let read = region.read(&digest, 0..100_000).await;
    assert_eq!(read.unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert_eq!(region.bad_copies.recv().await.unwrap().digest, digest);
}

#[tokio::test]
async fn rejects_foreign_bucket_and_mismatched_cache() {
    let region = Region::new().await;
    let digest = region.put(&random(10)).await;
    let other = Region::open(region.objects.clone(), 2, Claim::Keeps(NodeId(2))).await;
    assert!(matches!(other, Err(OpenError::OtherNode { .. })));
    let on_disk = BlobStore::open(region.dir.path(), NodeId(1), Metrics::new()).await;
    assert!(matches!(on_disk, Err(OpenError::OtherPlace { .. })));
    assert!(region.store.delete(&digest).await.unwrap());
    assert!(!region.has_object(&digest).await);
}

#[tokio::test]
async fn standby_reads_bucket_but_deletes_only_after_failover() {
    let first = Region::new().await;
    let bytes = random(3 << 20);
    let digest = first.put(&bytes).await;
    let second = first.standby().await;
    assert_eq!(second.store.location().bucket_of(), Some(NodeId(1)));
    assert_eq!(second.read(&digest, 0..3 << 20).await.unwrap(), bytes);
    assert!(second.store.delete(&digest).await.unwrap());
    assert!(first.has_object(&digest).await);

    // The standby drops its cache file once the active node has deleted the object.
    assert_eq!(second.read(&digest, 0..10).await.unwrap(), bytes[..10]);
    first.store.delete(&digest).await.unwrap();
    second.store.reconcile().await.unwrap();
    assert_eq!(second.store.stat(&digest).await.unwrap(), None);

    let digest = first.put(&bytes).await;
    second.store.set_active(true);
    second.store.reconcile().await.unwrap();
    assert!(second.store.delete(&digest).await.unwrap());
    assert!(!first.has_object(&digest).await);
}

#[tokio::test]
async fn repeated_upload_writes_only_a_missing_or_corrupt_object() {
    let (region, bytes) = (Region::new().await, random(100_000));
    let digest = region.put(&bytes).await;
    let key = object_key(&digest);
    let etag = async || region.objects.head(&key).await.unwrap().e_tag.unwrap();
    let first = etag().await;
    tokio::join!(region.put(&bytes), region.put(&bytes));
    assert_eq!(etag().await, first);
    for damaged in [None, Some(random(100_000)), Some(bytes.slice(1..))] {
        set_object(&region, &digest, damaged).await;
        region.put(&bytes).await;
        assert!(
            region
                .objects
                .get(&key)
                .await
                .unwrap()
                .bytes()
                .await
                .unwrap()
                == bytes
        );
    }
}
