//! Chooses between this node's replica of a blob and those of other regions.
//!
//! Invariant: a read from a bucket succeeds only once its first bytes have arrived, so that a
//! client gets status 503 instead of a truncated response if the store and all other regions fail.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use crate::blobs::{ByteStream, ReadError};
use crate::model::oci::Digest;
use crate::registry::error::Error;
use crate::registry::pull::fetch::{LocalCopy, Scope};
use crate::registry::pull::fetcher::BlobFetcher;
use crate::registry::types::Source;
use crate::util::budget::Budget;

/// How often the bucket is tried again while no other region delivers the blob.
const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl BlobFetcher {
    /// Reads `range` from this node, or else from another region. `fallback` says whether the blob
    /// may be stored here, and which upstream has it. `store_timeout` limits the wait for a bucket
    /// before other regions are asked.
    pub async fn read_replica(
        self: &Arc<Self>,
        digest: &Digest,
        range: Range<u64>,
        size: u64,
        fallback: (bool, Scope<'_>),
        mut budget: Budget,
        store_timeout: Option<Duration>,
    ) -> Result<(Source, ByteStream), Error> {
        let is_in_bucket = self.node.blobs.location().is_in_bucket();
        let local = |bytes| {
            let fallback = (fallback.0, fallback.1.origin);
            let body = self.with_peer_fallback(digest, range.clone(), size, fallback, bytes);
            (Source::Local, body)
        };
        let open = self.open_local(digest, range.clone());
        let opened = match store_timeout.filter(|_| is_in_bucket) {
            Some(timeout) => tokio::time::timeout(timeout, open)
                .await
                .unwrap_or_else(|elapsed| Err(ReadError::Io(io::Error::from(elapsed)))),
            None => open.await,
        };
        let mut disk_error = None;
        let local_copy = match opened {
            Ok(bytes) => return Ok(local(bytes)),
            Err(ReadError::Unknown) => {
                self.node.suspect_missing(digest);
                LocalCopy::Missing
            }
            Err(ReadError::Io(error)) => {
                tracing::warn!(%digest, %error, "failed to read the local replica");
                if is_in_bucket {
                    // The store may have used up the budget.
                    budget = Budget::default();
                } else {
                    disk_error = Some(error);
                }
                LocalCopy::Unreadable
            }
        };
        let read = tokio::select! {
            read = Box::pin(self.read_from_peer(digest, range.clone(), size, fallback, local_copy, budget)) => read,
            bytes = Box::pin(self.retry_store(digest, range.clone())), if is_in_bucket => Ok(local(bytes)),
        };
        match (read, disk_error) {
            (Err(failed), Some(error)) if failed.is_unavailable() => {
                Err(Error::UnreadableReplica(error))
            }
            (read, _) => read,
        }
    }

    pub(super) async fn open_local(
        &self,
        digest: &Digest,
        range: Range<u64>,
    ) -> Result<ByteStream, ReadError> {
        let mut bytes = self.node.blobs.open_blob(digest, range).await?;
        if !self.node.blobs.location().is_in_bucket() {
            return Ok(bytes);
        }
        match bytes.next().await.transpose().map_err(ReadError::Io)? {
            Some(first) => Ok(Box::pin(stream::iter([Ok(first)]).chain(bytes))),
            None => Ok(Box::pin(stream::empty())),
        }
    }

    /// Returns when the bucket delivers the blob, because the store has recovered or the object was
    /// restored.
    async fn retry_store(&self, digest: &Digest, range: Range<u64>) -> ByteStream {
        loop {
            tokio::time::sleep(STORE_RETRY_INTERVAL).await;
            if self.node.is_lost(digest).unwrap_or(false) {
                self.recover_object(digest).await;
            }
            if let Ok(bytes) = self.open_local(digest, range.clone()).await {
                return bytes;
            }
        }
    }

    /// Returns the size and content of a blob for a backup. The caller must be allowed to read
    /// every repository.
    ///
    /// A blob from another region is not stored, so that a backup cannot fill the disk. A blob that
    /// became unreferenced after the backup's snapshot is served while its file is here.
    pub async fn read_for_backup(
        self: &Arc<Self>,
        digest: &Digest,
        budget: Budget,
    ) -> Result<(u64, ByteStream), Error> {
        let referenced = self.node.view().blob(digest)?.filter(|blob| blob.refs > 0);
        let Some(size) = referenced.map(|blob| blob.size) else {
            return self.local.open(digest, 0).await;
        };
        match self.node.blobs.open_blob(digest, 0..size).await {
            Ok(bytes) => {
                let body = self.with_peer_fallback(digest, 0..size, size, (false, None), bytes);
                return Ok((size, body));
            }
            Err(ReadError::Unknown) => {}
            Err(ReadError::Io(error)) => {
                tracing::warn!(%digest, %error, "failed to read the local replica")
            }
        }
        let (_, body) = self
            .pass_through(digest, 0..size, size, Scope::default(), budget)
            .await?;
        Ok((size, body))
    }

    /// Serves and registers a blob again if the bucket has it, or its quarantined file is intact.
    /// Returns whether the blob was recovered.
    pub async fn recover_object(&self, digest: &Digest) -> bool {
        let recovered = self.try_recover_object(digest).await;
        recovered.unwrap_or_else(|error| {
            tracing::debug!(%digest, %error, "failed to check whether a lost object has returned");
            false
        })
    }

    async fn try_recover_object(&self, digest: &Digest) -> io::Result<bool> {
        let blobs = &self.node.blobs;
        if !self.node.may_store(digest, None)? || !blobs.recover(digest).await? {
            return Ok(false);
        }
        if let Some(blob) = self.node.view().blob(digest)?
            && self.node.view().is_under_replicated(&blob)?
        {
            self.repairs.add(&[(digest.clone(), blob.size)]);
        }
        // More objects have probably returned, and the inventory registers whatever the repair
        // queue does not.
        blobs.request_inventory();
        Ok(true)
    }
}
