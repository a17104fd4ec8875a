//! Evicts the least recently used data from the disk cache of a bucket, periodically and when an
//! upload needs space.
//!
//! Invariant: a file is evicted only after the store has confirmed that it has the object, so the
//! cache keeps the only copy of a blob, and keeps everything during an outage.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::blobs::disk::files;
use crate::blobs::disk::files::{SHARD_COUNT, StoredBlob};
use crate::blobs::disk_cache::failure::Failure;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::store::BlobStore;
use crate::model::fault::Fault;
use crate::util::durability;
use crate::util::tasks::blocking;

/// Eviction keeps this fraction of the volume free in addition to the reserve, up to
/// `MAX_FREE_BYTES`.
const FREE_DIVISOR: u64 = 10;
const MAX_FREE_BYTES: u64 = 20 << 30;
const MAX_CONCURRENT_CHECKS: usize = 16;
/// A pass ends after this many failed requests, or if the store does not respond within the
/// timeout.
const MAX_FAILED_CHECKS: usize = 256;
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// A file that stays locked for longer is probably being uploaded to the bucket.
const LOCK_TIMEOUT: Duration = Duration::from_millis(100);
/// After a pass failed, uploads do not wait for another one for this long.
const FAILURE_BACKOFF: Duration = Duration::from_secs(5);

/// Returns the number of bytes to evict so that `wanted` more bytes fit.
fn bytes_to_evict((total, free): (u64, u64), wanted: u64) -> u64 {
    let needed = durability::blob_reserve(total).saturating_add(wanted);
    if needed > total {
        return 0;
    }
    (needed + (total / FREE_DIVISOR).min(MAX_FREE_BYTES)).saturating_sub(free)
}

/// Returns the blobs that use disk space, least recently used first.
fn candidates(root: &Path) -> io::Result<Vec<StoredBlob>> {
    let mut cached = Vec::new();
    for shard in 0..SHARD_COUNT {
        for blob in files::list_shard(root, shard)? {
            let path = files::path(root, &blob.digest);
            if files::allocated_bytes(&path)? > 0
                && let Some(last_used_ms) = files::last_used_ms(&path)?
            {
                cached.push((last_used_ms, blob));
            }
        }
    }
    cached.sort_by_key(|(last_used_ms, _)| *last_used_ms);
    Ok(cached.into_iter().map(|(_, blob)| blob).collect())
}

impl BlobStore {
    /// Evicts cached data if the volume is nearly full, and returns the number of bytes freed. Does
    /// nothing if the blobs are stored on disk.
    pub(crate) async fn evict_if_needed(&self) -> io::Result<u64> {
        self.evict(bytes_to_evict(self.measure_disk().await?, 0))
            .await
    }

    /// Registers the callback through which uploads evict cached data.
    pub(in crate::blobs) fn register_upload_eviction(&self) {
        // A weak reference, because the store owns the staging area.
        let inner = Arc::downgrade(&self.inner);
        let paused_until = Arc::new(Mutex::new(Instant::now()));
        self.staging().space().set_eviction(Box::new(move |wanted| {
            let (inner, paused_until) = (inner.upgrade(), paused_until.clone());
            Box::pin(async move {
                let mut paused_until = paused_until.lock().await;
                let Some(inner) = inner.filter(|_| Instant::now() >= *paused_until) else {
                    return;
                };
                let store = BlobStore { inner };
                if let Err(error) = store.evict_for(wanted).await {
                    tracing::warn!(%error, "failed to evict cached data to make room for an upload");
                    *paused_until = Instant::now() + FAILURE_BACKOFF;
                }
            })
        }));
    }

    /// Evicts enough cached data for `wanted` more bytes, and returns the number of bytes freed.
    async fn evict_for(&self, wanted: u64) -> io::Result<u64> {
        // Another upload may have freed space while this one waited.
        if self
            .staging()
            .space()
            .check(self.root(), wanted)
            .await
            .is_ok()
        {
            return Ok(0);
        }
        self.evict(bytes_to_evict(self.measure_disk().await?, wanted))
            .await
    }

    /// Returns the bucket if its cache may be evicted, which a migration forbids.
    fn evictable_bucket(&self) -> Option<Arc<Bucket>> {
        let is_migrating = self.location().moving().is_some();
        self.location().backing_bucket().filter(|_| !is_migrating)
    }

    /// Frees `target_bytes` if possible, and returns the number of bytes freed.
    pub(in crate::blobs) async fn evict(&self, target_bytes: u64) -> io::Result<u64> {
        let Some(bucket) = self.evictable_bucket().filter(|_| target_bytes > 0) else {
            return Ok(0);
        };
        let root = self.root().to_owned();
        let check = |blob: StoredBlob| {
            let bucket = bucket.clone();
            async move {
                let object = timeout(CHECK_TIMEOUT, bucket.size(&blob.digest)).await;
                (blob, object)
            }
        };
        let mut checked = stream::iter(blocking(move || candidates(&root)).await?)
            .map(check)
            .buffered(MAX_CONCURRENT_CHECKS);
        let (mut bytes, mut errors) = (0, Vec::new());
        while bytes < target_bytes
            && errors.len() < MAX_FAILED_CHECKS
            && let Some((blob, object)) = checked.next().await
        {
            match object {
                Ok(Ok(size))
                    if size == Some(blob.size) || Fault::EvictsTheOnlyCopy.is_injected() =>
                {
                    bytes += self.evict_file(&blob).await?
                }
                // `keeps` is true on the region's active node, which can restore the object.
                Ok(Ok(_)) if self.location().keeps() => {
                    self.examine_in_background(&blob.digest, Failure::Missing)
                }
                // This node is a standby and only reads the bucket. The active node has usually
                // deleted the blob, so compare the cache with the bucket again.
                Ok(Ok(_)) => self.request_inventory(),
                Ok(Err(error)) => errors.push(error),
                Err(elapsed) => {
                    errors.push(elapsed.into());
                    break;
                }
            }
        }
        if bytes > 0 {
            tracing::info!(bytes, "evicted bucket data from the disk cache");
        }
        errors.pop().filter(|_| bytes == 0).map_or(Ok(bytes), Err)
    }

    /// Deallocates one cache file unless it is busy or under examination. Returns the number of
    /// bytes freed.
    async fn evict_file(&self, blob: &StoredBlob) -> io::Result<u64> {
        let Ok(lock) = timeout(LOCK_TIMEOUT, self.lock(&blob.digest)).await else {
            return Ok(0);
        };
        if self.inner.suspects.contains(&blob.digest) || self.evictable_bucket().is_none() {
            return Ok(0);
        }
        let path = self.path(&blob.digest);
        self.volume()
            .guarded_write(move || {
                // The lock must outlive a canceled upload.
                let _lock = lock;
                files::deallocate(&path)
            })
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_includes_headroom_unless_blob_cannot_fit() {
        let total = 1 << 30;
        let reserve = durability::blob_reserve(total);
        assert_eq!(bytes_to_evict((total, reserve), 0), total / 10);
        assert_eq!(bytes_to_evict((total, reserve), 500), total / 10 + 500);
        assert_eq!(bytes_to_evict((total, total / 2), 500), 0);
        assert_eq!(bytes_to_evict((total, 0), total), 0);
    }
}
