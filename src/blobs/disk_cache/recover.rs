//! Makes a blob available again after its object in the bucket was missing or its file was
//! quarantined.
//!
//! The quarantine is the directory to which corrupt files are moved. Recovery runs only on the
//! region's active node (`keeps`), which alone writes to the bucket, and not during a migration
//! between the disk and the bucket (`moving`).
//!
//! Invariant: a quarantine entry is no proof that the blob is corrupt. Its block checksums may have
//! been wrong, its object may have been restored since, and earlier releases also quarantined blobs
//! whose object was only missing or not cached. Only verifying the digest is conclusive.

use std::{fs, io};

use crate::blobs::disk::files;
use crate::blobs::disk::files::if_exists;
use crate::blobs::disk::lookup;
use crate::blobs::disk::quarantine;
use crate::blobs::disk_cache::repair::IntactFile;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::object_storage::verify::verify_object;
use crate::blobs::store::BlobStore;
use crate::model::oci::Digest;
use crate::util::durability;

impl BlobStore {
    /// Checks whether the bucket has a blob that has no local file, or whether its quarantined file
    /// is intact. Returns true if this call made the blob available. The caller must not hold the
    /// digest's lock.
    pub(crate) async fn recover(&self, digest: &Digest) -> io::Result<bool> {
        let location = self.location();
        let is_active = location.keeps() && location.moving().is_none();
        let (path, entry) = (self.path(digest), quarantine::path(self.root(), digest));
        if !is_active || lookup::exists(&path).await {
            return Ok(false);
        }
        let Some(bucket) = location.backing_bucket() else {
            let is_candidate = lookup::exists(&entry).await
                && !self.inner.suspects.was_rejected_recently(digest, None);
            return Ok(is_candidate && self.restore_quarantined(None, digest, None).await?);
        };
        let size = bucket.size(digest).await?;
        let mut checksums = None;
        if lookup::exists(&entry).await {
            if self.inner.suspects.was_rejected_recently(digest, size) {
                return Ok(false);
            }
            if let Some(size) = size {
                checksums = verify_object(&bucket, digest, size).await?;
            }
            if checksums.is_none() {
                return self.restore_quarantined(Some(&bucket), digest, size).await;
            }
        }
        let Some(size) = size else {
            return Ok(false);
        };
        let lock = self.lock(digest).await;
        // A deletion may have finished, or a migration begun, since the first request.
        if bucket.size(digest).await? != Some(size)
            || lookup::exists(&path).await
            || !self.is_stable_cache()
        {
            return Ok(false);
        }
        self.write_locked(lock, move || {
            files::set_len(&path, size)?;
            if let Some(checksums) = checksums {
                fs::write(files::checksums_path(&path), checksums)?;
                if_exists(fs::remove_file(entry))?;
            }
            Ok(())
        })
        .await?;
        tracing::info!(%digest, "recovered a missing or quarantined blob from the bucket");
        Ok(true)
    }

    /// Returns whether the blobs are in a bucket and no migration is in progress.
    fn is_stable_cache(&self) -> bool {
        self.location().moving().is_none() && self.location().is_in_bucket()
    }

    /// Moves the quarantined file back if it is intact, after uploading it to `bucket`. `size` is
    /// that of the corrupt object, if there is one.
    async fn restore_quarantined(
        &self,
        bucket: Option<&Bucket>,
        digest: &Digest,
        size: Option<u64>,
    ) -> io::Result<bool> {
        let lock = self.lock(digest).await;
        let (path, entry) = (self.path(digest), quarantine::path(self.root(), digest));
        if lookup::exists(&path).await {
            return Ok(false);
        }
        let Some(file) = IntactFile::open(entry.clone(), digest).await? else {
            self.inner.suspects.reject(digest, size);
            return Ok(false);
        };
        match bucket {
            Some(bucket) => file.upload(bucket, digest).await?,
            // A migration into a bucket may have passed this digest while it had no file.
            None if self.location().bucket().is_some() => return Ok(false),
            None => {}
        }
        self.write_locked(lock, move || {
            path.parent().map_or(Ok(()), files::create_dir)?;
            fs::rename(entry, &path)?;
            durability::sync_parent(&path)
        })
        .await?;
        tracing::info!(%digest, "restored a blob from an intact file in the quarantine");
        Ok(true)
    }

    /// Returns whether a blob without a local file has an object with the wrong digest, by
    /// downloading it.
    pub(in crate::blobs) async fn has_corrupt_object(&self, digest: &Digest) -> io::Result<bool> {
        let bucket = self.location().bucket().filter(|_| self.location().keeps());
        let has_file = self.has_file(digest).await;
        let Some(bucket) = bucket.filter(|_| !has_file) else {
            return Ok(false);
        };
        match bucket.size(digest).await? {
            Some(size) => Ok(verify_object(&bucket, digest, size).await?.is_none()),
            None => Ok(false),
        }
    }
}
