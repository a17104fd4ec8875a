//! Downloads the blobs of a bucket for a migration to disk.
//!
//! The work comes from a complete listing of the bucket, because the cache may not know every
//! object. A blob counts as migrated only after its local file has matched its digest. An
//! unreadable object fails the pass and changes nothing.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::{fs, io};

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::blobs::disk::blob::Durability;
use crate::blobs::disk::checksums;
use crate::blobs::disk::files;
use crate::blobs::disk::files::{SHARD_COUNT, StoredBlob, if_exists};
use crate::blobs::disk::lookup;
use crate::blobs::incoming::upload::FinishError;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::store::BlobStore;
use crate::model::oci::Digest;
use crate::util::durability;
use crate::util::tasks::blocking;

const CONCURRENT_LISTINGS: usize = 8;
const CONCURRENT_DOWNLOADS: usize = 4;
const BYTES_PER_REQUEST: u64 = 4 << 20;

/// Returns whether the file exists and matches its digest. If it does, repairs its block checksums.
fn is_intact(path: &Path, digest: &Digest) -> io::Result<bool> {
    let Some(file) = if_exists(files::open_noatime(path))? else {
        return Ok(false);
    };
    let (hasher, sums, size) = checksums::hash_file(&file, digest.algorithm())?;
    if hasher.finish() != *digest {
        return Ok(false);
    }
    let (sums_path, sums) = (files::checksums_path(path), sums.encode(size));
    if if_exists(fs::read(&sums_path))?.as_ref() != Some(&sums) {
        fs::write(sums_path, sums)?;
    }
    Ok(true)
}

impl BlobStore {
    /// Fails unless the disk can hold the uncached bytes of `blobs` without using its reserve.
    pub(super) async fn check_space_for_download(&self, blobs: Vec<StoredBlob>) -> io::Result<()> {
        let root = self.root().to_owned();
        let uncached = move |blob: &StoredBlob| -> io::Result<u64> {
            let cached = files::allocated_bytes(&files::path(&root, &blob.digest))?;
            Ok(blob.size.saturating_sub(cached))
        };
        let needed: u64 = blocking(move || blobs.iter().map(uncached).sum()).await?;
        let (total, free) = self.measure_disk().await?;
        if needed > 0 && durability::is_too_full_for_blobs(total, free.saturating_sub(needed)) {
            return Err(io::Error::other(format!(
                "not enough free space: {needed} bytes must be downloaded, and the disk has \
                 {free} bytes free, part of which is reserved; expand the disk first"
            )));
        }
        Ok(())
    }

    /// Downloads every blob that is not complete on disk. On success, every intact object is on
    /// disk, and blobs whose object is missing or corrupt have no file.
    pub(super) async fn download_all(&self, bucket: &Bucket) -> io::Result<()> {
        // Reconciling the cache with the bucket creates a sparse, empty file for each object. Once
        // that has succeeded, it does not run again during the migration.
        self.location().wait_for_reconciliations().await;
        if !self.is_reconciled().load(Ordering::Acquire) {
            self.reconcile().await?;
            self.location().wait_for_reconciliations().await;
        }
        let shards = stream::iter(0..SHARD_COUNT).map(|shard| bucket.list_shard(shard));
        let listed = shards.buffer_unordered(CONCURRENT_LISTINGS).try_concat();
        let listed: Vec<StoredBlob> = listed
            .await
            .map_err(|error| io::Error::other(format!("failed to list the bucket: {error}")))?;
        let in_bucket: &HashSet<Digest> = &listed.iter().map(|blob| blob.digest.clone()).collect();
        let blobs = self.list().await?.into_iter().chain(listed);
        let sizes: BTreeMap<Digest, u64> = blobs.map(|blob| (blob.digest, blob.size)).collect();
        let blobs = sizes
            .into_iter()
            .map(|(digest, size)| StoredBlob { digest, size });
        let pending = self.unverified(blobs.collect()).await?;
        let bytes = pending.iter().map(|blob| blob.size).sum();
        self.location().set_remaining(pending.len() as u64, bytes);
        self.check_space_for_download(pending.clone()).await?;

        let fetch = |blob: StoredBlob| async move {
            let is_listed = in_bucket.contains(&blob.digest);
            (self.fetch(bucket, &blob.digest, is_listed).await, blob)
        };
        let mut results = stream::iter(pending)
            .map(fetch)
            .buffer_unordered(CONCURRENT_DOWNLOADS);
        let mut last_error = None;
        while let Some((result, blob)) = results.next().await {
            match result {
                Ok(is_on_disk) => {
                    self.location().record_migrated(blob.size);
                    let mut downloads = self.location().downloads();
                    if is_on_disk {
                        downloads.verified.insert(blob.digest)
                    } else {
                        downloads.missing.insert(blob.digest)
                    };
                }
                Err(error) => {
                    last_error = Some(format!("failed to download {}: {error}", blob.digest));
                }
            }
            self.location()
                .update_migration(|migration| migration.last_error.clone_from(&last_error));
        }
        last_error.map_or(Ok(()), |reason| Err(io::Error::other(reason)))
    }

    /// Fails if a file that appeared during the downloads is incomplete.
    pub(super) async fn verify_new_files(&self) -> io::Result<()> {
        for StoredBlob { digest, .. } in self.unverified(self.list().await?).await? {
            if !self.has_intact_file(&digest).await? && self.has_file(&digest).await {
                return Err(io::Error::other(format!("{digest} is not on disk yet")));
            }
        }
        Ok(())
    }

    /// Returns the blobs that this migration has not verified, or whose files have been deleted
    /// since.
    async fn unverified(&self, blobs: Vec<StoredBlob>) -> io::Result<Vec<StoredBlob>> {
        let verified = self.location().downloads().verified.clone();
        let mut unverified = Vec::new();
        for blob in blobs {
            tokio::task::consume_budget().await;
            let path = self.path(&blob.digest);
            if !verified.contains(&blob.digest) || !lookup::is_complete(&path).await {
                unverified.push(blob);
            }
        }
        Ok(unverified)
    }

    async fn has_intact_file(&self, digest: &Digest) -> io::Result<bool> {
        let (path, digest) = (self.path(digest), digest.clone());
        self.volume().write(move || is_intact(&path, &digest)).await
    }

    /// Completes the blob on disk. Returns false if its object is missing or corrupt.
    async fn fetch(&self, bucket: &Bucket, digest: &Digest, is_listed: bool) -> io::Result<bool> {
        let path = self.path(digest);
        let inode = lookup::metadata(&path).await?.map(|file| file.ino());
        if self.has_intact_file(digest).await? {
            return Ok(true);
        }
        let Some(size) = bucket.size(digest).await? else {
            if is_listed {
                return Err(io::Error::other(
                    "the object store lists the blob, but did not find it",
                ));
            }
            // A push may have replaced the file with an intact one.
            let lock = self.lock(digest).await;
            if self.has_intact_file(digest).await? {
                return Ok(true);
            }
            self.write_locked(lock, move || files::delete(&path))
                .await?;
            return Ok(false);
        };
        let mut upload = self.staging().create(digest.algorithm()).await?;
        while upload.len() < size {
            let range = upload.len()..size.min(upload.len() + BYTES_PER_REQUEST);
            upload.append(bucket.read(digest, range).await?).await?;
        }
        match upload.finish(digest).await {
            Ok(staged) => {
                let lock = self.lock(digest).await;
                self.move_into_place(staged, Durability::Synced, lock)
                    .await?;
                Ok(true)
            }
            Err(FinishError::DigestMismatch { .. }) => {
                if inode.is_some() && self.quarantine_file(digest, inode).await {
                    self.report_bad_copy(digest, false);
                }
                Ok(false)
            }
            Err(FinishError::Io(error)) => Err(error),
        }
    }
}
