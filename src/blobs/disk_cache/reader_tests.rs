//! Tests of how readers share the downloads of an uncached blob.
//!
//! A response of the in-memory bucket outlives its object. A test deletes the object after the first
//! request, so that any further request fails.

use std::fs;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::blobs::disk::files;
use crate::blobs::object_storage::bucket_tests::{Region, random, set_object};
use crate::blobs::store::ByteStream;
use crate::model::oci::Digest;
use crate::util::tasks::Tasks;

const LEN: u64 = (12 << 20) + 5;

async fn uncached_blob() -> (Region, Digest, Bytes) {
    let (region, bytes) = (Region::new().await, random(LEN as usize));
    let digest = region.put(&bytes).await;
    region.evict(&digest).await;
    (region, digest, bytes)
}

/// Opens the blob, and reads its first chunk.
async fn start(region: &Region, digest: &Digest) -> (Vec<u8>, ByteStream) {
    let mut rest = region.store.open_blob(digest, 0..LEN).await.unwrap();
    (rest.try_next().await.unwrap().unwrap().to_vec(), rest)
}

async fn finish((mut read, mut rest): (Vec<u8>, ByteStream)) -> Vec<u8> {
    while let Some(chunk) = rest.try_next().await.unwrap() {
        read.extend_from_slice(&chunk);
    }
    read
}

#[tokio::test]
async fn all_readers_follow_one_download() {
    for lacks_memory in [false, true] {
        let (region, digest, bytes) = uncached_blob().await;
        let fills = &region.store.inner.fills;
        fills.lacks_memory.store(lacks_memory, Ordering::Relaxed);
        let stalled = start(&region, &digest).await;
        assert_eq!(stalled.0.len(), 64 << 10, "one block starts a response");
        set_object(&region, &digest, None).await;
        let read = async |_| finish(start(&region, &digest).await).await == bytes;
        assert_eq!(join_all((0..8).map(read)).await, [true; 8]);
        assert!(finish(stalled).await == bytes);
    }
}

#[tokio::test]
async fn download_for_missing_checksums_also_fills_the_cache() {
    let (region, digest, bytes) = uncached_blob().await;
    fs::remove_file(files::checksums_path(&region.store.path(&digest))).unwrap();
    let opened = region.store.open_blob(&digest, 0..LEN).await.unwrap();
    set_object(&region, &digest, None).await;
    assert!(finish((Vec::new(), opened)).await == bytes);
}

#[tokio::test]
async fn without_cache_or_memory_a_slow_reader_continues_on_its_own() {
    let ((region, digest, bytes), tasks) = (uncached_blob().await, Tasks::new());
    let (fills, volume) = (&region.store.inner.fills, region.store.volume());
    fills.lacks_memory.store(true, Ordering::Relaxed);
    volume.simulate_stall(Some(Instant::now() + Duration::from_secs(600)));
    volume.start_threads(&tasks, Duration::from_millis(30));
    let slow = start(&region, &digest).await;
    assert!(finish(start(&region, &digest).await).await == bytes);
    assert!(finish(slow).await == bytes);
    let path = region.store.path(&digest);
    assert_eq!(files::allocated_bytes(&path).unwrap(), 0);
    tasks.stop_and_wait().await;
}
