//! Tests of how missing and corrupt objects are detected and restored, using an in-memory bucket.
//!
//! A warm blob has its data in the disk cache, and a cold one only in the bucket. Reconciling
//! updates the cache from a listing of the bucket. A standby is a node that only reads the bucket.

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use object_store::ObjectStoreExt;

use crate::blobs::disk::adopt_store::adopt_store;
use crate::blobs::disk::files;
use crate::blobs::disk::quarantine;
use crate::blobs::disk::verify::VerificationResult;
use crate::blobs::disk_cache::failure::Failure;
use crate::blobs::object_storage::bucket_tests::{Region, object_key, random, set_object};
use crate::model::oci::Digest;
use crate::model::topology::NodeId;

const LEN: u64 = 200_000;
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cache {
    Warm,
    Cold,
}

async fn add_blob(region: &Region, cache: Cache) -> (Digest, Bytes) {
    let bytes = random(LEN as usize);
    let digest = region.put(&bytes).await;
    if cache == Cache::Cold {
        region.evict(&digest).await;
    }
    (digest, bytes)
}

async fn object(region: &Region, digest: &Digest) -> Option<Bytes> {
    let object = region.objects.get(&object_key(digest)).await.ok()?;
    Some(object.bytes().await.unwrap())
}

/// Quarantines a file without checking its object, as earlier releases did.
fn quarantine_unchecked(region: &Region, digest: &Digest) {
    let root = region.dir.path();
    let entry = quarantine::path(root, digest);
    files::move_blob(&files::path(root, digest), &entry, None).unwrap();
}

async fn scrub(region: &Region, digest: &Digest) -> (VerificationResult, Option<Failure>) {
    let started = region.store.start_verification(digest).await;
    let mut verification = started.unwrap().unwrap();
    loop {
        let (next, len) = verification.next().await.unwrap();
        verification = next;
        if len == 0 {
            let finished = region.store.finish_verification(verification);
            return finished.await.unwrap();
        }
    }
}

async fn assert_served(region: &Region, digest: &Digest, bytes: &Bytes) {
    assert_eq!(region.store.stat(digest).await.unwrap(), Some(LEN));
    assert!(region.read(digest, 0..LEN).await.unwrap() == *bytes);
    assert!(object(region, digest).await.as_ref() == Some(bytes));
    assert_eq!(region.store.quarantined().await.unwrap(), []);
}

#[tokio::test]
async fn missing_object_is_not_quarantined_and_recovers() {
    let mut region = Region::new().await;
    region.store.reconcile().await.unwrap();
    let (digest, bytes) = add_blob(&region, Cache::Cold).await;
    set_object(&region, &digest, None).await;
    assert!(region.read(&digest, 0..LEN).await.is_err());
    let reported = tokio::time::timeout(TIMEOUT, region.bad_copies.recv()).await;
    assert_eq!(reported.unwrap().unwrap().digest, digest);
    assert_eq!(region.store.stat(&digest).await.unwrap(), None);
    assert!(!region.store.recover(&digest).await.unwrap());

    set_object(&region, &digest, Some(bytes.clone())).await;
    assert!(region.store.recover(&digest).await.unwrap());
    assert_served(&region, &digest, &bytes).await;
}

#[tokio::test]
async fn quarantine_spares_an_intact_object() {
    let region = Region::new().await;
    let (digest, bytes) = add_blob(&region, Cache::Cold).await;
    assert!(!region.store.quarantine(&digest, None, false).await);
    assert_served(&region, &digest, &bytes).await;
}

#[tokio::test]
async fn scrub_repairs_from_cache_and_quarantines_only_corrupt_blobs() {
    for (content, failure) in [
        (None, Failure::Missing),
        (Some(random(LEN as usize)), Failure::Corrupt),
        (Some(random(10)), Failure::Corrupt),
    ] {
        let region = Region::new().await;
        let (warm, bytes) = add_blob(&region, Cache::Warm).await;
        set_object(&region, &warm, content.clone()).await;
        let scrubbed = scrub(&region, &warm).await;
        assert_eq!(scrubbed, (VerificationResult::Good, Some(failure)));
        assert_served(&region, &warm, &bytes).await;

        let (cold, _) = add_blob(&region, Cache::Cold).await;
        set_object(&region, &cold, content).await;
        let scrubbed = scrub(&region, &cold).await;
        assert_eq!(scrubbed, (VerificationResult::Bad, Some(failure)));
        let entries = region.store.quarantined().await.unwrap();
        assert_eq!(entries.len(), usize::from(failure == Failure::Corrupt));
        region.store.reconcile().await.unwrap();
        assert_eq!(region.store.stat(&cold).await.unwrap(), None);
    }
}

#[tokio::test]
async fn quarantine_entries_of_intact_blobs_heal() {
    let region = Region::new().await;
    let (cold, cold_bytes) = add_blob(&region, Cache::Cold).await;
    quarantine_unchecked(&region, &cold);
    assert_eq!(region.store.reconcile().await.unwrap().found, 1);
    assert_served(&region, &cold, &cold_bytes).await;

    // The quarantined file is the only copy.
    let (warm, warm_bytes) = add_blob(&region, Cache::Warm).await;
    set_object(&region, &warm, None).await;
    quarantine_unchecked(&region, &warm);
    assert!(region.store.recover(&warm).await.unwrap());
    assert_served(&region, &warm, &warm_bytes).await;
}

#[tokio::test]
async fn discard_keeps_an_intact_object() {
    let region = Region::new().await;
    let (digest, bytes) = add_blob(&region, Cache::Cold).await;
    quarantine_unchecked(&region, &digest);
    region.store.discard(&digest).await.unwrap();
    assert_served(&region, &digest, &bytes).await;
}

#[tokio::test]
async fn adoption_does_not_verify_a_cache_by_digest() {
    let region = Region::new().await;
    let (digest, bytes) = add_blob(&region, Cache::Cold).await;
    let adopted = adopt_store(region.dir.path(), NodeId(2)).await.unwrap();
    assert_eq!(adopted.bad, 0);
    let owner = files::owner(region.dir.path()).unwrap();
    assert_eq!(owner, Some(NodeId(2).to_string()));
    assert_served(&region, &digest, &bytes).await;
}

#[tokio::test]
async fn confirm_checks_and_repairs_bucket() {
    let region = Region::new().await;
    let (warm, bytes) = add_blob(&region, Cache::Warm).await;
    let (cold, _) = add_blob(&region, Cache::Cold).await;
    assert_eq!(region.store.confirm(&cold).await.unwrap(), Some(LEN));
    for digest in [&warm, &cold] {
        set_object(&region, digest, None).await;
    }
    assert_eq!(region.store.confirm(&cold).await.unwrap(), None);
    assert_eq!(region.store.confirm(&warm).await.unwrap(), Some(LEN));
    assert_served(&region, &warm, &bytes).await;
}

#[tokio::test]
async fn eviction_keeps_the_only_copy_and_restores_its_object() {
    let region = Region::new().await;
    let (stored, _) = add_blob(&region, Cache::Warm).await;
    let (only_cached, bytes) = add_blob(&region, Cache::Warm).await;
    set_object(&region, &only_cached, None).await;
    assert!(region.store.evict(u64::MAX).await.unwrap() > 0);
    let cached = |digest| fs::read(files::path(region.dir.path(), digest)).unwrap();
    assert!(cached(&stored).iter().all(|byte| *byte == 0));
    assert!(cached(&only_cached) == bytes);
    let restored = async {
        while object(&region, &only_cached).await.is_none() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, restored).await.unwrap();
    assert_served(&region, &only_cached, &bytes).await;
}

#[tokio::test]
async fn truncated_cache_file_does_not_lose_blob() {
    let region = Region::new().await;
    let (digest, bytes) = add_blob(&region, Cache::Warm).await;
    files::set_len(&files::path(region.dir.path(), &digest), 7).unwrap();
    assert_eq!(region.store.reconcile().await.unwrap().lost, 0);
    assert_served(&region, &digest, &bytes).await;
}

#[tokio::test]
async fn standby_keeps_referenced_blob_missing_from_bucket() {
    let active = Region::new().await;
    let (digest, bytes) = add_blob(&active, Cache::Cold).await;
    let standby = active.standby().await;
    standby.read(&digest, 0..LEN).await.unwrap();
    set_object(&active, &digest, None).await;
    standby.store.reconcile_keeping(&|_| true).await.unwrap();
    assert!(standby.read(&digest, 0..LEN).await.unwrap() == bytes);
    assert!(object(&active, &digest).await.is_none());
}
