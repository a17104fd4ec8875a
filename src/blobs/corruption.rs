//! Takes corrupt blobs out of service, reports them, and manages their quarantine.

use std::io;
use std::os::unix::fs::MetadataExt;

use crate::blobs::disk::quarantine::Quarantined;
use crate::blobs::disk::{files, lookup, quarantine};
use crate::blobs::disk_cache::failure::Failure;
use crate::blobs::store::{BadCopy, BlobStore};
use crate::model::oci::Digest;
use crate::util::tasks::blocking;

impl BlobStore {
    /// Stops serving a blob that failed a read, reports it, and returns whether it did so. `opened`
    /// is the inode that failed, which an intact file may have replaced since. `is_recorded` is
    /// passed on in the [`BadCopy`] report.
    ///
    /// For a bucket, the failure is only a suspicion: the object is verified, restored from the
    /// cache if possible, and quarantined only if it is corrupt. In that case the caller must not
    /// hold the digest's lock.
    pub(super) async fn quarantine(
        &self,
        digest: &Digest,
        opened: Option<u64>,
        is_recorded: bool,
    ) -> bool {
        if let Some(bucket) = self.location().backing_bucket() {
            let examined = self.examine(&bucket, digest, Failure::Corrupt, is_recorded);
            let examined = examined.await;
            if examined.is_err() {
                self.examine_in_background(digest, Failure::Corrupt);
            }
            return examined.is_ok_and(|examined| examined.is_lost());
        }
        let is_moved = self.quarantine_file(digest, opened).await;
        if is_moved {
            self.report_bad_copy(digest, is_recorded);
        }
        is_moved
    }

    /// Moves a file that is known to be corrupt to quarantine. Returns `false` if it was already
    /// moved or replaced, or if the move failed.
    pub(super) async fn quarantine_file(&self, digest: &Digest, opened: Option<u64>) -> bool {
        let path = self.path(digest);
        let to = quarantine::path(self.root(), digest);
        // The move can be delayed, and must not take an intact file that is stored meanwhile.
        let inode = match (opened, lookup::metadata(&path).await) {
            (_, Ok(None)) => return false,
            (None, Ok(Some(file))) => Some(file.ino()),
            _ => opened,
        };
        let (bad_blocks, corrupt) = (self.inner.metrics.blob_blocks_bad.clone(), digest.clone());
        // Many readers can fail on one file, but only one moves it, even if it is canceled.
        let volume = self.volume().clone();
        let move_file = move || -> io::Result<()> {
            // On a failing volume, a failed read says nothing about the file.
            volume.check_directory(&path.with_file_name(""))?;
            to.parent().map_or(Ok(()), files::create_dir)?;
            files::move_blob(&path, &to, inode)?;
            bad_blocks.inc();
            tracing::warn!(digest = %corrupt, "replica is corrupt and will not be served; moved it to quarantine");
            Ok(())
        };
        let moved = self.write_blob_files(digest, move_file).await;
        if moved.is_ok() && !self.location().is_in_bucket() {
            // An earlier verdict was about another file.
            self.inner.suspects.forget_rejection(digest);
        }
        if let Err(error) = &moved
            && error.kind() != io::ErrorKind::NotFound
        {
            self.inner.metrics.blob_blocks_bad.inc();
            tracing::warn!(%digest, %error, "failed to quarantine a corrupt replica");
        }
        moved.is_ok()
    }

    /// Sends a [`BadCopy`] report, or requests an inventory if the channel does not accept it.
    pub(super) fn report_bad_copy(&self, digest: &Digest, is_recorded: bool) {
        let copy = BadCopy {
            digest: digest.clone(),
            is_noted: is_recorded,
        };
        if self.inner.bad_copies.try_send(copy).is_err() {
            tracing::info!(%digest, "failed to report a lost replica; the next inventory will report it");
            self.request_inventory();
        }
    }

    /// Returns the quarantined files, sorted by digest.
    pub(crate) async fn quarantined(&self) -> io::Result<Vec<Quarantined>> {
        self.read_directory(quarantine::list).await
    }

    /// Returns when the blob was quarantined in Unix milliseconds, or `None` if it is not in
    /// quarantine. Blocks.
    pub(crate) fn quarantined_since_ms(&self, digest: &Digest) -> io::Result<Option<u64>> {
        quarantine::since_ms(self.root(), digest)
    }

    /// Like [`Self::quarantined_since_ms`], for async callers.
    pub(crate) async fn look_up_quarantine_ms(&self, digest: &Digest) -> io::Result<Option<u64>> {
        let (store, digest) = (self.clone(), digest.clone());
        blocking(move || store.quarantined_since_ms(&digest)).await
    }

    /// Deletes a quarantine entry. The blob's object is deleted only if this call reads it and
    /// finds it corrupt.
    pub(crate) async fn discard(&self, digest: &Digest) -> io::Result<()> {
        self.inner.suspects.forget_rejection(digest);
        // On disk, the caller has found that the file is not needed.
        if self.location().is_in_bucket() {
            self.recover(digest).await?;
        }
        let is_corrupt = self.has_corrupt_object(digest).await?;
        let _lock = self.lock(digest).await;
        if is_corrupt && !self.has_file(digest).await {
            self.delete_object(digest).await?;
        }
        let path = quarantine::path(self.root(), digest);
        let remove = move || files::if_exists(std::fs::remove_file(path)).map(drop);
        self.volume().write(remove).await
    }
}
