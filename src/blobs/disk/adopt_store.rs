//! Adopts the blob directory of a removed node, so that a returning region does not have to copy
//! its blobs again (A24).
//!
//! A file stays in the store only if its content matches its digest (F2). The cache files of a
//! bucket are exempt, because they are sparse and each block is verified when it is read. The
//! directory's owner is changed last, so an adoption that is interrupted by a crash starts over.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use crate::blobs::disk::checksums;
use crate::blobs::disk::files;
use crate::blobs::disk::quarantine;
use crate::blobs::prefix_owner::claim;
use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::util::tasks::blocking;

const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The result of adopting a blob directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Adopted {
    /// The number of blobs that passed verification.
    pub blobs: u64,
    /// The total size of those blobs.
    pub bytes: u64,
    /// The number of corrupt blobs that were moved to quarantine.
    pub bad: u64,
}

/// Verifies the blobs under `root` and makes `node` their owner.
///
/// Does nothing if `root` does not exist or already belongs to `node`.
pub async fn adopt_store(root: &Path, node: NodeId) -> io::Result<Adopted> {
    let root = root.to_owned();
    blocking(move || adopt_blocking(&root, node)).await
}

fn adopt_blocking(root: &Path, node: NodeId) -> io::Result<Adopted> {
    let mut adopted = Adopted::default();
    let owner = files::owner(root)?;
    if !root.exists() || owner.is_some_and(|owner| owner == node.to_string()) {
        return Ok(adopted);
    }
    files::create_dirs(root)?;
    let stored = if claim::is_cache(root)? {
        Vec::new()
    } else {
        files::list(root)?
    };
    let mut last_logged = Instant::now();
    for (index, blob) in stored.iter().enumerate() {
        if last_logged.elapsed() >= PROGRESS_LOG_INTERVAL {
            last_logged = Instant::now();
            tracing::info!(read = index, of = stored.len(), "verifying adopted blobs");
        }
        match verify_or_quarantine(root, &blob.digest)? {
            Some(size) => {
                adopted.blobs += 1;
                adopted.bytes += size;
            }
            None => adopted.bad += 1,
        }
    }
    rustix::fs::syncfs(File::open(root)?)?;
    files::set_owner(root, node)?;
    Ok(adopted)
}

/// Verifies one blob, rewrites its block checksums and returns its size. Quarantines the blob and
/// returns `None` if it is corrupt.
fn verify_or_quarantine(root: &Path, digest: &Digest) -> io::Result<Option<u64>> {
    let path = files::path(root, digest);
    let (hasher, checksums, size) = checksums::hash_file(&File::open(&path)?, digest.algorithm())?;
    if hasher.finish() == *digest {
        fs::write(files::checksums_path(&path), checksums.encode(size))?;
        return Ok(Some(size));
    }
    tracing::warn!(%digest, "found a corrupt blob during adoption; moving it to quarantine");
    files::move_blob(&path, &quarantine::path(root, digest), None)?;
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blobs::BlobStore;
    use crate::blobs::object_storage::bucket_tests::put_blob;
    use crate::util::telemetry::Metrics;

    #[tokio::test]
    async fn adopts_intact_blobs_and_quarantines_corrupt_ones() {
        let dir = tempfile::tempdir().unwrap();
        let open = |id| BlobStore::open(dir.path(), NodeId(id), Metrics::new());
        let (store, _bad) = open(1).await.unwrap();
        let good = put_blob(&store, "good".into()).await;
        let flipped = put_blob(&store, "flipped".into()).await;
        fs::write(files::path(dir.path(), &flipped), b"Flipped").unwrap();
        assert!(!files::checksums_path(&files::path(dir.path(), &good)).exists());
        assert!(open(2).await.is_err(), "adoption must be explicit");
        let adopted = adopt_store(dir.path(), NodeId(2)).await.unwrap();
        assert_eq!((adopted.blobs, adopted.bytes, adopted.bad), (1, 4, 1));
        let (store, _bad) = open(2).await.unwrap();
        assert_eq!(store.stat(&good).await.unwrap(), Some(4));
        assert_eq!(store.stat(&flipped).await.unwrap(), None);
        let again = adopt_store(dir.path(), NodeId(2)).await.unwrap();
        assert_eq!(again, Adopted::default());
    }

    #[tokio::test]
    async fn missing_directory_adopts_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("blobs");
        let adopted = adopt_store(&root, NodeId(2)).await.unwrap();
        assert_eq!(adopted, Adopted::default());
        BlobStore::open(&root, NodeId(2), Metrics::new())
            .await
            .unwrap();
    }
}
