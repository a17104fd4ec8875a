//! Determines whether an object in the bucket is intact, missing or corrupt after a failed request,
//! and repairs it from the disk cache.
//!
//! Invariants: an object is corrupt only if all of it was read and has the wrong digest. It is
//! missing only if a listing and a request for the object agree. Anything else is an error that
//! changes nothing. A cache file with the right digest is never discarded while the bucket lacks
//! the blob.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use rustix::fs::SeekFrom;
use rustix::io::Errno;

use crate::blobs::disk::blob::Blob;
use crate::blobs::disk::checksums;
use crate::blobs::disk::files;
use crate::blobs::disk::files::{StoredBlob, if_exists};
use crate::blobs::disk::lookup;
use crate::blobs::disk_cache::failure::{Failure, unreachable};
use crate::blobs::disk_cache::fill::MIN_FETCH_BYTES;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::object_storage::verify::verify_object;
use crate::blobs::store::BlobStore;
use crate::model::fault::Fault;
use crate::model::oci::Digest;
use crate::util::backoff::Backoff;
use crate::util::tasks::blocking;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The result of examining an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::blobs) enum ObjectState {
    Intact,
    /// The object was written again from the cache.
    Restored(Failure),
    /// The bucket has no intact copy, and this node cannot provide one.
    Lost(Failure),
    /// The local file was deleted or replaced in the meantime.
    Gone,
}

impl ObjectState {
    pub fn is_lost(self) -> bool {
        matches!(self, ObjectState::Lost(_))
    }
}

/// Lists one shard of the bucket. Any error counts as unreachable, because a failed listing says
/// nothing about any object.
pub(in crate::blobs) async fn list_shard(
    bucket: &Bucket,
    shard: usize,
) -> io::Result<Vec<StoredBlob>> {
    bucket.list_shard(shard).await.map_err(unreachable)
}

/// A local file that has the right digest.
pub(in crate::blobs) struct IntactFile {
    file: File,
    pub size: u64,
    checksums: Vec<u8>,
}

impl IntactFile {
    /// Returns None if the file is absent, incomplete or corrupt.
    pub async fn open(path: PathBuf, digest: &Digest) -> io::Result<Option<IntactFile>> {
        let digest = digest.clone();
        blocking(move || {
            let Some(file) = if_exists(File::open(path))? else {
                return Ok(None);
            };
            // Avoids hashing large files of which nothing is cached.
            let is_large = file.metadata()?.len() > MIN_FETCH_BYTES;
            if is_large && rustix::fs::seek(&file, SeekFrom::Data(0)) == Err(Errno::NXIO) {
                return Ok(None);
            }
            rustix::fs::seek(&file, SeekFrom::Start(0))?;
            let (hasher, sums, size) = checksums::hash_file(&file, digest.algorithm())?;
            Ok((hasher.finish() == digest).then(|| IntactFile {
                file,
                size,
                checksums: sums.encode(size),
            }))
        })
        .await
    }

    /// Uploads the file. The caller must have held the digest's lock since before `open`, so that
    /// eviction cannot deallocate the file.
    pub async fn upload(self, bucket: &Bucket, digest: &Digest) -> io::Result<()> {
        let file = Arc::new(self.file);
        bucket.put(digest, file, self.size, self.checksums).await
    }
}

impl BlobStore {
    /// Like [`Self::stat`], but also checks that the bucket has the object, and restores it from
    /// the cache if not. Fails if the store is unreachable. The caller must not hold the digest's
    /// lock.
    pub(crate) async fn confirm(&self, digest: &Digest) -> io::Result<Option<u64>> {
        let size = self.stat(digest).await?;
        let Some(bucket) = self.location().backing_bucket() else {
            return Ok(size);
        };
        if size.is_none()
            || bucket.size(digest).await? == size
            || Fault::TrustsFilesWithoutObjects.is_injected()
        {
            return Ok(size);
        }
        // The repair must continue if the caller stops waiting.
        self.examine_in_background(digest, Failure::Missing);
        self.examine(&bucket, digest, Failure::Missing, false)
            .await?;
        self.stat(digest).await
    }

    /// Handles the error of a read from the bucket, and returns the error for the reader.
    pub(in crate::blobs) fn handle_read_error(
        &self,
        digest: &Digest,
        error: io::Error,
    ) -> io::Error {
        match Failure::of(&error) {
            Failure::Unreachable => error,
            Failure::Missing => {
                self.examine_in_background(digest, Failure::Missing);
                unreachable("the object store did not find the blob")
            }
            Failure::Corrupt => {
                tracing::warn!(%digest, %error, "failed to verify data from the bucket; checking the whole object");
                self.examine_in_background(digest, Failure::Corrupt);
                error
            }
        }
    }

    /// Examines an object in the background, and retries until the store gives a definite result.
    pub(in crate::blobs) fn examine_in_background(&self, digest: &Digest, suspected: Failure) {
        let Some(bucket) = self.location().backing_bucket() else {
            return;
        };
        if !self.inner.suspects.add(digest, suspected) {
            return;
        }
        let (store, digest) = (self.clone(), digest.clone());
        bucket.tasks().spawn_until_stop(async move {
            let mut failures = 0u32;
            while let Some(bucket) = store.location().backing_bucket() {
                let permit = store.inner.suspects.permits.acquire().await;
                let Err(error) = store.examine(&bucket, &digest, suspected, false).await else {
                    break;
                };
                drop(permit);
                if failures == 0 {
                    tracing::warn!(%digest, %error, "failed to check or restore an object in the bucket; will retry");
                }
                failures = failures.saturating_add(1);
                tokio::time::sleep(RETRY_BACKOFF.delay(failures)).await;
            }
            store.inner.suspects.remove(digest, suspected);
        });
    }

    /// Determines the state of an object, repairs it if possible, and reports it if it is lost.
    /// Downloads the object only if `suspected` is `Corrupt` or its size is unexpected.
    /// `is_recorded` is passed on in the report, and means that the caller records the loss itself.
    /// The caller must not hold the digest's lock.
    pub(in crate::blobs) async fn examine(
        &self,
        bucket: &Bucket,
        digest: &Digest,
        suspected: Failure,
        is_recorded: bool,
    ) -> io::Result<ObjectState> {
        let Some(file) = lookup::metadata(&self.path(digest)).await? else {
            return Ok(ObjectState::Gone);
        };
        let failure = match bucket.size(digest).await? {
            Some(size) if size == file.len() && suspected != Failure::Corrupt => {
                return Ok(ObjectState::Intact);
            }
            Some(size) => match verify_object(bucket, digest, size).await? {
                Some(sums) => return self.correct_cache(digest, file.ino(), size, sums).await,
                None => Failure::Corrupt,
            },
            None => {
                // A proxy in front of the store can also respond with 404, but it cannot produce a
                // listing.
                let listed = list_shard(bucket, files::shard_of(digest)).await?;
                if listed.iter().any(|object| object.digest == *digest) {
                    return Err(unreachable(
                        "the object store lists the blob, but did not find it",
                    ));
                }
                // Objects rarely disappear one at a time.
                self.request_inventory();
                Failure::Missing
            }
        };
        let examined = self.repair(bucket, digest, file.ino(), failure).await?;
        if examined.is_lost() {
            self.report_bad_copy(digest, is_recorded);
        }
        Ok(examined)
    }

    /// Gives a cache file the size and checksums of its verified object.
    async fn correct_cache(
        &self,
        digest: &Digest,
        inode: u64,
        size: u64,
        sums: Vec<u8>,
    ) -> io::Result<ObjectState> {
        let lock = self.lock_unless_stalled(digest).await?;
        let (path, volume) = (self.path(digest), self.volume().clone());
        self.write_locked(lock, move || {
            if !files::has_inode(&path, inode)? {
                return Ok(ObjectState::Gone);
            }
            let stored_checksums = if_exists(fs::read(files::checksums_path(&path)))?;
            if stored_checksums.as_ref() != Some(&sums)
                || Blob::open_cache_file(&path, &volume)?.is_none()
            {
                files::set_len(&path, size)?;
                fs::write(files::checksums_path(&path), sums)?;
            }
            Ok(ObjectState::Intact)
        })
        .await
    }

    /// Replaces a corrupt or unlisted object with the cache file `inode`. If that file is
    /// incomplete, stops serving the blob.
    pub(in crate::blobs) async fn repair(
        &self,
        bucket: &Bucket,
        digest: &Digest,
        inode: u64,
        failure: Failure,
    ) -> io::Result<ObjectState> {
        let lock = self.lock_unless_stalled(digest).await?;
        let path = self.path(digest);
        if !lookup::has_inode(&path, inode).await? {
            return Ok(ObjectState::Gone);
        }
        if failure == Failure::Missing && bucket.size(digest).await?.is_some() {
            return Ok(ObjectState::Intact);
        }
        match IntactFile::open(path.clone(), digest).await? {
            // `keeps` is true on the region's active node. Its other nodes are standbys.
            Some(file) if self.location().keeps() => {
                file.upload(bucket, digest).await?;
                tracing::warn!(%digest, ?failure, "restored a missing or corrupt object from the disk cache");
                return Ok(ObjectState::Restored(failure));
            }
            // A standby does not write to the bucket, but the active node can fetch this copy.
            Some(_) => {}
            None if failure == Failure::Corrupt => {
                if !self.quarantine_file(digest, Some(inode)).await {
                    return Err(io::Error::other("failed to quarantine a corrupt blob"));
                }
            }
            None => {
                self.write_locked(lock, move || files::delete(&path))
                    .await?;
            }
        }
        Ok(ObjectState::Lost(failure))
    }

    /// Requests an early inventory, which compares the stored blobs with the metadata.
    pub(crate) fn request_inventory(&self) {
        self.inner.suspects.inventory.notify_one();
    }

    /// Waits for a call of [`Self::request_inventory`], including one since this method last
    /// returned.
    pub(crate) async fn inventory_requested(&self) {
        self.inner.suspects.inventory.notified().await;
    }
}
