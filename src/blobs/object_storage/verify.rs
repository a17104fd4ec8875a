//! Verifies a blob's object against its digest.

use std::io;

use crate::blobs::disk::checksums::Checksums;
use crate::blobs::disk_cache::failure::unreachable;
use crate::blobs::object_storage::bucket::Bucket;
use crate::model::oci::{Digest, Hasher};

const READ_BYTES: u64 = 4 << 20;

/// Downloads an object and returns its block checksums, or None if it has the wrong digest.
pub(in crate::blobs) async fn verify_object(
    bucket: &Bucket,
    digest: &Digest,
    size: u64,
) -> io::Result<Option<Vec<u8>>> {
    let (mut hasher, mut sums) = (Hasher::new(digest.algorithm()), Checksums::default());
    for start in (0..size).step_by(READ_BYTES as usize) {
        let bytes = bucket
            .read(digest, start..size.min(start + READ_BYTES))
            .await;
        // The object had this size a moment ago, so it is being replaced or the store is
        // inconsistent.
        let bytes = bytes.map_err(unreachable)?;
        hasher.update(&bytes);
        sums.update(&bytes);
    }
    Ok((hasher.finish() == *digest).then(|| sums.encode(size)))
}
