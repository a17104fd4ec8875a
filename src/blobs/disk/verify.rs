//! Verifies a stored blob against its digest. The caller reads it one chunk at a time, which lets
//! the scrubber limit its rate.
//!
//! Invariants:
//!
//! - A blob that is reported as corrupt is no longer served.
//! - Block checksums are rewritten only after the whole blob has matched its digest (A7).
//! - A file that was replaced or deleted during the verification is not modified.
//! - Data is read from the disk rather than the page cache, which could hide corruption.

use std::fs::File;
use std::io::Read;
use std::num::NonZeroU64;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use rustix::fs::{Advice, fadvise};

use crate::blobs::disk::checksums::{BLOCK_BYTES, Checksums};
use crate::blobs::disk::files::{has_inode, if_exists, open_noatime};
use crate::blobs::disk::lookup;
use crate::blobs::disk::open_file::OpenFile;
use crate::blobs::disk::{checksums, files};
use crate::blobs::disk_cache::failure::Failure;
use crate::blobs::disk_cache::fill;
use crate::blobs::disk_cache::repair::ObjectState;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::store::BlobStore;
use crate::model::oci::{Digest, Hasher};
use crate::util::atomic_file::{self, OnSyncFailure};
use crate::util::tasks::blocking;
use crate::util::volume::Volume;

/// The size of one read from disk.
const CHUNK_BYTES: usize = 4 * BLOCK_BYTES;

enum Source {
    Disk(OpenFile),
    /// An object and its size, or None if the store did not find it.
    Bucket(Arc<Bucket>, Option<u64>),
}

/// A verification in progress.
pub struct Verification {
    digest: Digest,
    source: Source,
    inode: u64,
    hasher: Hasher,
    checksums: Checksums,
    bytes_read: u64,
}

/// The result of verifying a whole blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerificationResult {
    /// The blob matches its digest.
    Good,
    /// The blob is intact. Its block checksums were missing or wrong, and have been rewritten.
    Mended,
    /// The blob is corrupt or its object is missing, and it is no longer served.
    Bad,
    /// The file was replaced or deleted during the verification.
    Gone,
}

impl Verification {
    fn open(path: &Path, digest: &Digest, volume: &Volume) -> io::Result<Option<Verification>> {
        let Some(file) = if_exists(open_noatime(path))? else {
            return Ok(None);
        };
        // Best effort: if the kernel ignores the advice, the page cache is read.
        let _ = fadvise(&file, 0, None, Advice::DontNeed);
        Ok(Some(Verification {
            digest: digest.clone(),
            inode: file.metadata()?.ino(),
            source: Source::Disk(OpenFile::new(file, volume)),
            hasher: Hasher::new(digest.algorithm()),
            checksums: Checksums::default(),
            bytes_read: 0,
        }))
    }

    /// Makes the verification read the object in the bucket instead of its cache file.
    fn read_from(mut self, bucket: Arc<Bucket>, size: Option<u64>) -> Verification {
        self.source = Source::Bucket(bucket, size);
        self
    }

    fn hash_chunk(&mut self, bytes: &[u8]) -> u64 {
        self.hasher.update(bytes);
        self.checksums.update(bytes);
        self.bytes_read += bytes.len() as u64;
        bytes.len() as u64
    }

    fn read_disk_chunk(&mut self) -> io::Result<u64> {
        let Source::Disk(file) = &self.source else {
            return Ok(0);
        };
        let mut file: &File = file;
        let mut buffer = vec![0; CHUNK_BYTES];
        let bytes_read = file.read(&mut buffer)?;
        // Keep verified data from displacing frequently read data in the page cache.
        if let Some(len) = NonZeroU64::new(bytes_read as u64) {
            let _ = fadvise(file, self.bytes_read, Some(len), Advice::DontNeed);
        }
        Ok(self.hash_chunk(&buffer[..bytes_read]))
    }

    /// Reads the next chunk. Returns the verification and the number of bytes read, which is 0 at
    /// the end.
    pub async fn next(mut self) -> io::Result<(Verification, u64)> {
        if let Source::Bucket(bucket, size) = &self.source {
            let range =
                self.bytes_read..(self.bytes_read + fill::MIN_FETCH_BYTES).min(size.unwrap_or(0));
            let bytes_read = match bucket.read(&self.digest, range).await {
                Ok(bytes) => self.hash_chunk(&bytes),
                // The digest will not match, so the object is examined again.
                Err(error) if Failure::of(&error) != Failure::Unreachable => 0,
                Err(error) => return Err(error),
            };
            return Ok((self, bytes_read));
        }
        blocking(move || {
            let bytes_read = self.read_disk_chunk()?;
            Ok((self, bytes_read))
        })
        .await
    }

    pub fn inode(&self) -> u64 {
        self.inode
    }
}

/// Atomically and durably replaces the checksum file of the blob at `path`.
fn write_checksums(path: &Path, temporary: &Path, encoded: &[u8]) -> io::Result<()> {
    let on_failure = OnSyncFailure::Abort("block checksums");
    atomic_file::replace(
        &files::checksums_path(path),
        temporary,
        encoded,
        None,
        on_failure,
    )
}

impl BlobStore {
    /// Starts verifying a blob. Returns `None` if this node does not store it.
    pub(crate) async fn start_verification(
        &self,
        digest: &Digest,
    ) -> io::Result<Option<Verification>> {
        let (path, expected) = (self.path(digest), digest.clone());
        let volume = self.volume().clone();
        let verification = blocking(move || Verification::open(&path, &expected, &volume)).await?;
        match (verification, self.location().backing_bucket()) {
            (Some(verification), Some(bucket)) => {
                let size = bucket.size(digest).await?;
                Ok(Some(verification.read_from(bucket, size)))
            }
            (verification, _) => Ok(verification),
        }
    }

    /// Evaluates a verification that has read its whole blob, and also returns the failure that was
    /// found. An object that was restored from the cache is `Good` despite its failure.
    pub(crate) async fn finish_verification(
        &self,
        verification: Verification,
    ) -> io::Result<(VerificationResult, Option<Failure>)> {
        let (digest, inode) = (verification.digest.clone(), verification.inode);
        let object = match &verification.source {
            Source::Bucket(bucket, size) => Some((bucket.clone(), *size)),
            Source::Disk(_) => None,
        };
        let is_found = !matches!(object, Some((_, None)));
        if is_found && let Some(result) = self.repair_checksums_if_intact(verification).await? {
            return Ok((result, None));
        }
        let Some((bucket, _)) = object else {
            let result = self.quarantine_inode(&digest, inode).await?;
            return Ok((
                result,
                (result == VerificationResult::Bad).then_some(Failure::Corrupt),
            ));
        };
        let examined = self.examine(&bucket, &digest, Failure::Corrupt, true).await;
        if examined.is_err() {
            self.examine_in_background(&digest, Failure::Corrupt);
        }
        Ok(match examined? {
            ObjectState::Intact => (VerificationResult::Good, None),
            ObjectState::Restored(failure) => (VerificationResult::Good, Some(failure)),
            ObjectState::Lost(failure) => (VerificationResult::Bad, Some(failure)),
            ObjectState::Gone => (VerificationResult::Gone, None),
        })
    }

    /// Rewrites wrong checksums of an intact blob. Returns None if the blob has the wrong digest.
    async fn repair_checksums_if_intact(
        &self,
        verification: Verification,
    ) -> io::Result<Option<VerificationResult>> {
        let Verification {
            digest,
            inode,
            hasher,
            checksums,
            bytes_read: read,
            ..
        } = verification;
        if hasher.finish() != digest {
            return Ok(None);
        }
        let (path, encoded) = (self.path(&digest), checksums.encode(read));
        let is_optional = !checksums::are_stored(read) && !self.location().is_in_bucket();
        let checksums_match = {
            let (path, encoded) = (path.clone(), encoded.clone());
            blocking(move || {
                let stored = if_exists(fs::read(files::checksums_path(&path)))?;
                Ok(stored.map_or(is_optional, |stored| stored == encoded))
            })
        };
        // A cache file has no checksums until its first read, which is no damage.
        let lacks_checksums =
            self.location().is_in_bucket() && !lookup::exists(&files::checksums_path(&path)).await;
        if checksums_match.await? {
            return Ok(Some(VerificationResult::Good));
        }
        // The lock keeps the file from being replaced or deleted.
        let _lock = self.lock(&digest).await;
        let temporary = self.root().join("staging");
        let temporary = temporary.join(format!("{}.mend", digest.hex()));
        self.volume()
            .write(move || {
                if !has_inode(&path, inode)? {
                    return Ok(Some(VerificationResult::Gone));
                }
                write_checksums(&path, &temporary, &encoded)?;
                Ok(Some(if lacks_checksums {
                    VerificationResult::Good
                } else {
                    VerificationResult::Mended
                }))
            })
            .await
    }

    /// Quarantines the corrupt or unreadable file `inode`. Returns [`VerificationResult::Bad`] if
    /// this call did so, in which case the caller must record the failure.
    pub(crate) async fn quarantine_inode(
        &self,
        digest: &Digest,
        inode: u64,
    ) -> io::Result<VerificationResult> {
        if !lookup::has_inode(&self.path(digest), inode).await? {
            return Ok(VerificationResult::Gone);
        }
        if self.quarantine(digest, Some(inode), true).await {
            return Ok(VerificationResult::Bad);
        }
        if lookup::has_inode(&self.path(digest), inode).await? {
            Err(io::Error::other("failed to quarantine a corrupt file"))
        } else {
            Ok(VerificationResult::Gone)
        }
    }
}
