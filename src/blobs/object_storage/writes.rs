//! Writes uploaded blobs to the bucket, unless it has an intact copy. A client whose request timed out
//! during a slow write therefore succeeds when it retries.

use std::collections::VecDeque;
use std::io;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::blobs::disk::locks::DigestLocks;
use crate::blobs::incoming::upload::Staged;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::object_storage::verify::verify_object;
use crate::model::oci::Digest;
use crate::util::locks::Locked;

/// If a write or a verification takes this long, verifying the object at the next retry could time
/// out too. Its ETag is then remembered as proof that it is intact.
const SLOW_TRANSFER: Duration = Duration::from_secs(2);
const MAX_ETAGS: usize = 1000;
const MAX_ETAG_AGE: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(in crate::blobs) struct ObjectWrites {
    /// Makes a retry wait for the running write of its blob.
    pub locks: DigestLocks,
    /// The ETags of objects that were recently written or verified.
    intact: Mutex<VecDeque<(Digest, String, Instant)>>,
}

impl ObjectWrites {
    /// Ensures that the bucket has `staged`. If `is_known` is set, an intact existing object is
    /// kept. Otherwise the object is written without a check.
    pub async fn put(&self, bucket: &Bucket, staged: &Staged, is_known: bool) -> io::Result<()> {
        let (digest, size, started_at) = (staged.digest(), staged.size(), Instant::now());
        if !is_known || self.verify(bucket, digest, size).await.is_none() {
            bucket
                .put(digest, staged.file()?, size, staged.checksums())
                .await?;
        }
        if started_at.elapsed() >= SLOW_TRANSFER
            && let Some((_, Some(etag))) = bucket.version(digest).await
        {
            let mut intact = self.intact.locked();
            intact.push_front((digest.clone(), etag, Instant::now()));
            intact.truncate(MAX_ETAGS);
        }
        Ok(())
    }

    /// Returns `None` unless the object is known to be intact.
    async fn verify(&self, bucket: &Bucket, digest: &Digest, size: u64) -> Option<()> {
        let (_, etag) = bucket
            .version(digest)
            .await
            .filter(|(stored, _)| *stored == size)?;
        let is_unchanged = |(known, tag, at): &(Digest, String, Instant)| {
            known == digest && Some(tag) == etag.as_ref() && at.elapsed() < MAX_ETAG_AGE
        };
        if self.intact.locked().iter().any(is_unchanged) {
            return Some(());
        }
        verify_object(bucket, digest, size).await.ok()?.map(drop)
    }
}
