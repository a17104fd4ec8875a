//! Looks up files from async code.
//!
//! A lookup usually needs only the kernel's caches, and is then faster than a handover to a blocking
//! thread. It runs on the async thread only if the kernel guarantees that it does not block.

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use bytes::Bytes;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};

use crate::blobs::disk::checksums;
use crate::blobs::disk::files::{checksums_path, if_exists};
use crate::model::oci::Digest;
use crate::util::cache::Cache;
use crate::util::tasks::blocking;

/// Opens a file without blocking. Fails if its path is not cached, and before Linux 5.12.
pub fn open_if_cached(path: &Path, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::CLOEXEC;
    Ok(openat2(CWD, path, flags, Mode::empty(), ResolveFlags::CACHED)?.into())
}

/// Returns the metadata of a file, or `None` if it does not exist.
pub async fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    let cached = open_if_cached(path, OFlags::PATH).and_then(|file| file.metadata());
    if let Ok(metadata) = if_exists(cached) {
        return Ok(metadata);
    }
    let path = path.to_owned();
    blocking(move || if_exists(fs::metadata(path))).await
}

/// Returns whether a file exists. Like [`Path::exists`], returns false after an error.
pub async fn exists(path: &Path) -> bool {
    matches!(metadata(path).await, Ok(Some(_)))
}

/// Returns whether `path` still refers to `inode`, that is, was neither deleted nor replaced.
pub async fn has_inode(path: &Path, inode: u64) -> io::Result<bool> {
    Ok(metadata(path)
        .await?
        .is_some_and(|file| file.ino() == inode))
}

/// Returns the length of the checksum file of the blob at `path`, if it has one.
pub async fn checksums_len(path: &Path) -> io::Result<Option<u64>> {
    Ok(metadata(&checksums_path(path))
        .await?
        .map(|file| file.len()))
}

/// Returns whether a blob's files exist, and have sizes that fit each other.
pub async fn is_complete(path: &Path) -> bool {
    match (metadata(path).await, checksums_len(path).await) {
        (Ok(Some(file)), Ok(Some(len))) => len == checksums::encoded_len(file.len()),
        (Ok(Some(file)), Ok(None)) => !checksums::are_stored(file.len()),
        _ => false,
    }
}

/// The inode, size and change time of a file.
type FileVersion = (u64, u64, i64, i64);

fn version(file: &Metadata) -> FileVersion {
    (file.ino(), file.len(), file.ctime(), file.ctime_nsec())
}

/// A file that was just found to be complete.
#[derive(Clone)]
pub struct RecentFile {
    pub size: u64,
    /// The verified content, if it is small and has been read.
    pub content: Option<Bytes>,
    version: FileVersion,
    checked_at: Instant,
}

/// Saves checking a file again. A push asks for each blob several times, and a rollout pulls one
/// configuration many times.
#[derive(Default)]
pub struct RecentFiles(Cache<Digest, RecentFile, { RecentFiles::MAX_FILES }>);

impl RecentFiles {
    const MAX_FILES: usize = 1024;
    const MAX_CONTENT_BYTES: usize = 16 << 10;
    /// The kernel still caches a path after this time, so a lookup does not wait for the disk.
    const MAX_AGE: Duration = Duration::from_secs(5);

    pub fn insert(&self, digest: &Digest, file: &Metadata, content: Option<&Bytes>) {
        let recent = RecentFile {
            size: file.len(),
            content: content
                .filter(|content| content.len() <= Self::MAX_CONTENT_BYTES)
                .cloned(),
            version: version(file),
            checked_at: Instant::now(),
        };
        self.0.insert(digest.clone(), recent);
    }

    /// Returns the file at `path` if it is recent, still exists and is unchanged.
    pub fn get(&self, digest: &Digest, path: &Path) -> Option<RecentFile> {
        self.0.get(digest).filter(|recent| {
            recent.checked_at.elapsed() < Self::MAX_AGE
                && fs::metadata(path).is_ok_and(|file| version(&file) == recent.version)
        })
    }
}
