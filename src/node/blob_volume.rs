//! Checks at startup that the blob directory is the one that this node used before.
//!
//! An empty directory normally means a replaced disk, whose blobs are fetched again. An empty mount
//! point must not be taken for one, so the node records where its blob volume was mounted.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::blobs;
use crate::consensus::Metadata;

const MOUNT_POINT_KEY: &[u8] = b"blob-mount-point";
/// How many of the node's replicas must be in a directory that has no valid owner record.
const SAMPLE_SIZE: usize = 20;

/// Returns the mount point of the file system that contains `path` or its nearest ancestor.
fn mount_point(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(std::fs::read_link(path).map_or(path.to_owned(), |target| {
        path.with_file_name("").join(target)
    }))?;
    let existing = path
        .ancestors()
        .find_map(|path| path.canonicalize().ok())
        .unwrap_or_default();
    let device = existing.metadata()?.dev();
    let is_on_device = |path: &&Path| path.metadata().is_ok_and(|found| found.dev() == device);
    Ok(existing
        .ancestors()
        .take_while(is_on_device)
        .last()
        .unwrap_or(&existing)
        .to_owned())
}

/// Fails if `root` is empty because the volume that held it is not mounted. Blocks.
pub(super) fn check_mounted(root: &Path, metadata: &Metadata) -> io::Result<()> {
    let Some(recorded) = metadata.local().get(MOUNT_POINT_KEY)? else {
        return Ok(());
    };
    let recorded = Path::new(std::ffi::OsStr::from_bytes(&recorded));
    let current = mount_point(root)?;
    if root.join("staging").exists() || recorded == current || !recorded.starts_with(&current) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "no volume is mounted at {}, where this node's blobs were; mount it, or start once with `adopt_blobs = true` under [node] (`--adopt-blobs`) to continue with an empty directory",
        recorded.display()
    )))
}

/// Records where the volume of `root` is mounted. Blocks.
pub(super) fn record_mount_point(root: &Path, metadata: &Metadata) -> io::Result<()> {
    let current = mount_point(root)?;
    metadata
        .local()
        .put(MOUNT_POINT_KEY, current.as_os_str().as_bytes().to_vec())
}

/// Rewrites a missing or corrupt owner record, if the directory evidently belongs to this node:
/// it has most of the node's replicas, and the record does not name another node. Blocks.
pub(super) fn repair_owner(root: &Path, metadata: &Metadata) -> io::Result<()> {
    let node = metadata.identity().node();
    if !blobs::has_damaged_owner(root, node)? {
        return Ok(());
    }
    let sample = metadata.view().held_by(node, None, SAMPLE_SIZE)?;
    let found = sample
        .iter()
        .filter(|(digest, _)| root.join(blobs::relative_path(digest)).exists());
    if found.count() * 2 > sample.len() || !blobs::has_blobs(root)? {
        tracing::warn!(path = %root.display(), "the blob directory's owner record was corrupt or missing; rewriting it");
        blobs::set_owner(root, node)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_point_follows_a_dangling_link() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("blobs");
        std::os::unix::fs::symlink("/proc/no/such/directory", &link).unwrap();
        assert_eq!(mount_point(&link).unwrap(), Path::new("/proc"));
        assert!(
            dir.path()
                .starts_with(mount_point(&dir.path().join("new")).unwrap())
        );
    }
}
