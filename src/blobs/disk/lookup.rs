//! Looks up files from async code.
//!
//! A lookup usually needs only the kernel's caches, and is then faster than a handover to a blocking
//! thread. It runs on the async thread only if the kernel guarantees that it does not block.

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};

use crate::blobs::disk::checksums;
use crate::blobs::disk::files::{checksums_path, if_exists};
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

/// The state of a blob, judging only by the existence and sizes of its files.
pub enum Presence {
    Absent,
    /// The blob has this size, and its checksum file has the matching length.
    Complete(u64),
    /// The blob has this size and no checksum file.
    NoChecksums(u64),
    /// The length of the checksum file does not match the blob's size.
    SizeMismatch,
}

pub async fn presence(path: &Path) -> io::Result<Presence> {
    let Some(size) = metadata(path).await?.map(|blob| blob.len()) else {
        return Ok(Presence::Absent);
    };
    Ok(match metadata(&checksums_path(path)).await? {
        Some(file) if file.len() == checksums::encoded_len(size) => Presence::Complete(size),
        Some(_) => Presence::SizeMismatch,
        None => Presence::NoChecksums(size),
    })
}
