//! Reads the start of a blob for a drill.
//!
//! Invariant: the read changes nothing. It caches, repairs and quarantines nothing, and leaves the
//! file's access time, by which eviction orders blobs.

use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::blobs::disk::blob::Blob;
use crate::blobs::store::BlobStore;
use crate::model::oci::Digest;
use crate::util::tasks::blocking;

impl BlobStore {
    /// Returns the first `len` bytes of a blob, which must have that many. A bucket is read without
    /// its cache.
    pub(crate) async fn peek(&self, digest: &Digest, len: u64) -> io::Result<Bytes> {
        if let Some(bucket) = self.location().backing_bucket() {
            return bucket.read(digest, 0..len).await;
        }
        let path = self.path(digest);
        let digest = digest.clone();
        let volume = self.volume().clone();
        blocking(move || {
            let (blob, _) = Blob::from_file(open_untouched(&path)?, &path, &digest, &volume)?;
            blob.read(0..len)
        })
        .await
    }
}

/// Opens a file so that reads keep its access time, which only the file's owner may request.
fn open_untouched(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOATIME;
    match rustix::fs::open(path, flags, Mode::empty()) {
        Err(Errno::PERM) => File::open(path),
        opened => Ok(File::from(opened?)),
    }
}
