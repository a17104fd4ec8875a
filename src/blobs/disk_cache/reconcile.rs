//! Reconciles the disk cache with a listing of the bucket, so that every object has a cache file
//! and vice versa. Runs at each inventory, the node's comparison of its files with the metadata.
//!
//! The nodes of a region share its bucket. The active node (`keeps`) writes and deletes objects,
//! and a standby only reads them. A shard is the set of blobs whose digests share an algorithm and
//! a first byte.
//!
//! Invariants: only a failed listing fails the whole run; an object that cannot be checked is
//! skipped and examined in the background. No file is created for an object that is being deleted.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, timeout};

use crate::blobs::disk::files;
use crate::blobs::disk::files::{SHARD_COUNT, StoredBlob};
use crate::blobs::disk::lookup;
use crate::blobs::disk::quarantine;
use crate::blobs::disk_cache::failure::Failure;
use crate::blobs::disk_cache::repair::{IntactFile, ObjectState, list_shard};
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::store::BlobStore;
use crate::model::oci::Digest;
use crate::util::backoff::Backoff;
use crate::util::tasks::blocking;

/// Limits how long the inventory waits for downloads of quarantined objects. The rest are recovered
/// in the background.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the listing of one shard is retried before the whole run fails.
const LIST_RETRY_TIMEOUT: Duration = Duration::from_secs(4);
const LIST_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(1));

/// Returns whether a manifest references the blob.
type IsReferenced<'a> = &'a (dyn Fn(&Digest) -> bool + Sync);

const MAX_CONCURRENT_SHARDS: usize = 8;

/// The number of blobs that a reconciliation changed, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reconciled {
    /// Objects that had no cache file.
    pub found: u64,
    /// Missing objects that were uploaded again from a complete cache file.
    pub put_back: u64,
    /// Missing objects that could not be restored.
    pub lost: u64,
}

/// Lists one shard, with retries. A failure restarts the listings of all shards, so without retries
/// the inventory would never finish on a store that fails one request in a hundred. The client
/// library retries only some kinds of errors.
async fn list_with_retries(bucket: &Bucket, shard: usize) -> io::Result<Vec<StoredBlob>> {
    let (started, mut failures) = (Instant::now(), 0);
    loop {
        let listed = list_shard(bucket, shard).await;
        if listed.is_ok() || started.elapsed() >= LIST_RETRY_TIMEOUT {
            return listed;
        }
        failures += 1;
        tokio::time::sleep(LIST_BACKOFF.delay(failures)).await;
    }
}

impl BlobStore {
    /// Reconciles the cache with the bucket. Does nothing if the blobs are stored on disk. A
    /// standby only removes files without an object, and creates the other files on demand.
    pub(crate) async fn reconcile(&self) -> io::Result<Reconciled> {
        self.reconcile_keeping(&|_| false).await
    }

    /// Like [`Self::reconcile`], but a standby keeps its complete copies of referenced blobs that
    /// the bucket lacks.
    pub(crate) async fn reconcile_keeping(
        &self,
        is_referenced: IsReferenced<'_>,
    ) -> io::Result<Reconciled> {
        let _reconciling = self.location().begin_reconciling().await;
        // A migration to disk needs the first reconciliation, and then manages the cache files
        // itself.
        let is_due =
            self.location().moving().is_none() || !self.is_reconciled().load(Ordering::Acquire);
        let Some(bucket) = self.location().backing_bucket().filter(|_| is_due) else {
            return Ok(Reconciled::default());
        };
        let shards = stream::iter(0..SHARD_COUNT)
            .map(|shard| self.reconcile_shard(&bucket, shard, is_referenced));
        let shards: Vec<(Reconciled, Vec<Digest>)> = shards
            .buffer_unordered(MAX_CONCURRENT_SHARDS)
            .try_collect()
            .await?;
        self.is_reconciled()
            .store(self.location().keeps(), Ordering::Release);
        let mut total = Reconciled::default();
        let mut quarantined = Vec::new();
        for (shard, digests) in shards {
            quarantined.extend(digests);
            total.found += shard.found;
            total.put_back += shard.put_back;
            total.lost += shard.lost;
        }
        let recovery = self.recover_all(&quarantined, &mut total.found);
        if timeout(RECOVERY_TIMEOUT, recovery).await.is_err() {
            tracing::info!("verification of quarantined objects continues in the background");
        }
        if total != Reconciled::default() {
            tracing::info!(
                found = total.found,
                put_back = total.put_back,
                lost = total.lost,
                "reconciled local blobs with the bucket"
            );
        }
        Ok(total)
    }

    /// Creates the cache file of a blob that the bucket has, and returns whether it did.
    ///
    /// This lets a node with an empty cache serve reads before its first reconciliation, when no
    /// other region may be able to. Garbage collection waits for that reconciliation, which also
    /// removes any file that was created here by mistake.
    ///
    /// Fails if the volume is unmounted or takes no writes, so that the caller reads without the cache.
    pub(in crate::blobs) async fn discover_in_bucket(&self, digest: &Digest) -> io::Result<bool> {
        let Some(bucket) = self.location().backing_bucket() else {
            return Ok(false);
        };
        self.check_mounted().await?;
        let is_quarantined =
            self.location().keeps() && lookup::exists(&quarantine::path(self.root(), digest)).await;
        if is_quarantined || self.is_reconciled().load(Ordering::Acquire) {
            return Ok(false);
        }
        let Ok(Some(size)) = bucket.size(digest).await else {
            return Ok(false);
        };
        let path = self.path(digest);
        let create = move || files::set_len(&path, size).map(|()| true);
        let created = self.volume().guarded_write(create).await;
        created.map_err(|error| self.observe_error(digest, error))
    }

    /// Tries to recover each quarantined blob, and adds the successes to `found`.
    async fn recover_all(&self, quarantined: &[Digest], found: &mut u64) {
        for digest in quarantined {
            self.inner.suspects.forget_rejection(digest);
            match self.recover(digest).await {
                Ok(is_recovered) => *found += u64::from(is_recovered),
                Err(error) => {
                    tracing::warn!(%digest, %error, "failed to verify a quarantined object; skipping it")
                }
            }
        }
    }

    /// Reconciles one shard. Also returns the listed objects that have a quarantine entry instead
    /// of a file.
    async fn reconcile_shard(
        &self,
        bucket: &Bucket,
        shard: usize,
        is_referenced: IsReferenced<'_>,
    ) -> io::Result<(Reconciled, Vec<Digest>)> {
        let (delete_count, is_active) = (self.delete_count(), self.location().keeps());
        let objects = list_with_retries(bucket, shard).await?.into_iter();
        let mut objects: BTreeMap<Digest, u64> =
            objects.map(|blob| (blob.digest, blob.size)).collect();
        let root = self.root().to_owned();
        let local = blocking(move || files::list_shard(&root, shard)).await?;
        let (mut stats, mut quarantined) = (Reconciled::default(), Vec::new());
        for StoredBlob { digest, size } in local {
            let examined = match objects.remove(&digest) {
                Some(listed) if listed == size => continue,
                // Either size may be the wrong one, because cache files are not synced.
                Some(_) => self.examine(bucket, &digest, Failure::Missing, false).await,
                None => {
                    let is_needed = is_active || is_referenced(&digest);
                    self.reconcile_unlisted(bucket, &digest, is_needed).await
                }
            };
            match examined {
                Ok(ObjectState::Intact | ObjectState::Gone) => {}
                Ok(ObjectState::Restored(_)) => stats.put_back += 1,
                Ok(ObjectState::Lost(_)) => stats.lost += 1,
                Err(error) => {
                    tracing::warn!(%digest, %error, "failed to reconcile a blob with the bucket; skipping it");
                    self.examine_in_background(&digest, Failure::Missing);
                }
            }
        }
        for (digest, size) in objects.into_iter().filter(|_| is_active) {
            let _lock = self.lock(&digest).await;
            let path = self.path(&digest);
            if lookup::exists(&path).await {
                continue;
            }
            if lookup::exists(&quarantine::path(self.root(), &digest)).await {
                quarantined.push(digest);
                continue;
            }
            // If the request fails, trust the listing. A push or a read checks the object again.
            if self.delete_count() != delete_count && matches!(bucket.size(&digest).await, Ok(None))
            {
                continue;
            }
            self.volume()
                .write(move || files::set_len(&path, size))
                .await?;
            stats.found += 1;
        }
        Ok((stats, quarantined))
    }

    /// Handles a cache file whose object was not listed: repairs the object if `is_needed`, and
    /// otherwise deletes the file.
    async fn reconcile_unlisted(
        &self,
        bucket: &Bucket,
        digest: &Digest,
        is_needed: bool,
    ) -> io::Result<ObjectState> {
        let path = self.path(digest);
        let Some(file) = lookup::metadata(&path).await? else {
            return Ok(ObjectState::Gone);
        };
        if is_needed {
            return self
                .repair(bucket, digest, file.ino(), Failure::Missing)
                .await;
        }
        let lock = self.lock(digest).await;
        if bucket.size(digest).await?.is_some() {
            return Ok(ObjectState::Intact);
        }
        self.write_locked(lock, move || files::delete(&path))
            .await?;
        Ok(ObjectState::Lost(Failure::Missing))
    }

    /// Uploads the local file to the bucket. Returns false if the file is incomplete, corrupt or
    /// not of this size.
    pub(in crate::blobs) async fn upload_if_intact(
        &self,
        bucket: &Bucket,
        digest: &Digest,
        size: u64,
    ) -> io::Result<bool> {
        match IntactFile::open(self.path(digest), digest).await? {
            Some(file) if file.size == size => file.upload(bucket, digest).await.map(|()| true),
            _ => Ok(false),
        }
    }
}
