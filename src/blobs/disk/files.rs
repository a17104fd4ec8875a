//! The layout of the blob directory, and blocking file operations on it.
//!
//! A blob is stored at `ROOT/ALGORITHM/ab/HEX`, where `ab` is the first byte of its digest, with
//! its block checksums in `HEX.crc`. Each `ALGORITHM/ab` directory is one shard. `ROOT/node` holds
//! the ID of the node that owns the directory.

use std::fs::{File, TryLockError};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::{FallocateFlags, fallocate};

use crate::model::oci::{Algorithm, Digest};
use crate::model::topology::NodeId;
use crate::util::atomic_file::{self, OnSyncFailure};
use crate::util::durability;
use crate::util::durability::sync_parent;
use crate::util::system_entries;

/// The number of shards: one for each digest algorithm and value of the digest's first byte.
pub const SHARD_COUNT: usize = 2 * 256;

/// An entry in a listing of blobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBlob {
    pub digest: Digest,
    pub size: u64,
}

/// Converts a `NotFound` error to `Ok(None)`.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

pub fn path(root: &Path, digest: &Digest) -> PathBuf {
    let parts = [
        digest.algorithm().as_str(),
        &digest.hex()[..2],
        digest.hex(),
    ];
    let mut path =
        PathBuf::with_capacity(root.as_os_str().len() + "/sha256/ab/".len() + digest.hex().len());
    path.push(root);
    path.extend(parts);
    path
}

/// Returns a blob's path relative to the root of a blob store or backup.
pub fn relative_path(digest: &Digest) -> PathBuf {
    path(Path::new(""), digest)
}

/// Returns the path of the checksum file for the blob at `path`.
pub fn checksums_path(path: &Path) -> PathBuf {
    path.with_extension("crc")
}

pub fn create_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
}

pub fn create_dirs(root: &Path) -> io::Result<()> {
    ["sha256", "sha512", "staging", "quarantine"]
        .iter()
        .try_for_each(|dir| create_dir(&root.join(dir)))
}

/// Returns the ID of the node that owns the directory, or `None` if none is recorded.
pub fn owner(root: &Path) -> io::Result<Option<String>> {
    let content = if_exists(fs::read(root.join("node")))?;
    Ok(content.map(|content| String::from_utf8_lossy(&content).trim().to_owned()))
}

/// Returns whether a used directory's owner record names neither `node` nor any other node. IDs are
/// random, so one that differs in a single digit is corrupt.
pub fn has_damaged_owner(root: &Path, node: NodeId) -> io::Result<bool> {
    let (found, own) = (owner(root)?.unwrap_or_default(), node.to_string());
    let differences = found
        .bytes()
        .zip(own.bytes())
        .filter(|(a, b)| a != b)
        .count();
    let is_id = found.len() == own.len() && found.parse::<NodeId>().is_ok();
    Ok(root.join("staging").exists() && (!is_id || differences == 1))
}

pub fn set_owner(root: &Path, node: NodeId) -> io::Result<()> {
    write_atomically(&root.join("node"), &node.to_string())
}

/// Atomically and durably replaces the file at `path` with one line of text.
pub fn write_atomically(path: &Path, text: &str) -> io::Result<()> {
    let (temporary, line) = (path.with_extension("new"), format!("{text}\n"));
    let on_failure = OnSyncFailure::Abort("blob store marker file");
    atomic_file::replace(path, &temporary, line.as_bytes(), None, on_failure)
}

/// Creates the store's directories, records `node` as the owner of a new store, and syncs the file
/// system. Returns the owner's ID.
pub fn prepare(root: &Path, node: NodeId) -> io::Result<String> {
    let is_new = !root.exists();
    create_dirs(root)?;
    let owner = match owner(root)? {
        Some(owner) => owner,
        None if !is_new && !list(root)?.is_empty() => {
            let reason = "the directory contains blobs but no record of the node that owns them";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        None => {
            set_owner(root, node)?;
            node.to_string()
        }
    };
    rustix::fs::syncfs(File::open(root)?)?;
    Ok(owner)
}

/// Returns whether `path` still refers to `inode`, that is, was neither deleted nor replaced.
pub fn has_inode(path: &Path, inode: u64) -> io::Result<bool> {
    let metadata = if_exists(fs::metadata(path))?;
    Ok(metadata.is_some_and(|metadata| metadata.ino() == inode))
}

/// Returns the later of the file's access and modification times in Unix milliseconds, or `None` if
/// the file does not exist.
pub fn last_used_ms(path: &Path) -> io::Result<Option<u64>> {
    let metadata = if_exists(fs::metadata(path))?;
    Ok(metadata.map(|metadata| {
        let read = (metadata.atime(), metadata.atime_nsec());
        let written = (metadata.mtime(), metadata.mtime_nsec());
        let (seconds, nanos) = read.max(written);
        let ms = seconds.saturating_mul(1000) + nanos / 1_000_000;
        u64::try_from(ms).unwrap_or(0)
    }))
}

/// Sets the length of a file, and creates it as a sparse file if it does not exist.
pub fn set_len(path: &Path, size: u64) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        create_dir(parent)?;
    }
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    file.set_len(size)
}

/// Frees a file's blocks but keeps its name and length. Returns the number of bytes freed.
pub fn deallocate(path: &Path) -> io::Result<u64> {
    let Some(file) = if_exists(File::options().write(true).open(path))? else {
        return Ok(0);
    };
    // A reader from `Upload::follow` would take the holes for data.
    if let Err(TryLockError::WouldBlock) = file.try_lock() {
        return Ok(0);
    }
    let allocated_bytes = |file: &File| file.metadata().map(|metadata| metadata.blocks() * 512);
    let before = allocated_bytes(&file)?;
    // Punching holes in a file that an import hard-linked would destroy the import's source.
    if before > 0 && file.metadata()?.nlink() == 1 {
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        // The range extends past the end so that the last, partial block is freed too.
        fallocate(&file, hole, 0, file.metadata()?.len() + (1 << 20))?;
    }
    Ok(before.saturating_sub(allocated_bytes(&file)?))
}

/// Opens a file without updating its access time, which eviction uses to find unused blobs.
pub fn open_noatime(path: &Path) -> io::Result<File> {
    let flags = i32::try_from(rustix::fs::OFlags::NOATIME.bits()).map_err(io::Error::other)?;
    let opened = File::options().read(true).custom_flags(flags).open(path);
    match opened {
        // Only the file's owner may use `O_NOATIME`.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => File::open(path),
        opened => opened,
    }
}

/// Deletes a blob and its checksum file. Returns whether the blob existed.
pub fn delete(path: &Path) -> io::Result<bool> {
    if if_exists(fs::remove_file(path))?.is_none() {
        return Ok(false);
    }
    let _ = fs::remove_file(checksums_path(path));
    sync_parent(path)?;
    Ok(true)
}

/// Moves a blob to `to` and deletes its checksum file. If `inode` is given and the file has been
/// replaced, fails with `NotFound`.
pub fn move_blob(path: &Path, to: &Path, inode: Option<u64>) -> io::Result<()> {
    if inode.is_some_and(|inode| fs::metadata(path).is_ok_and(|metadata| metadata.ino() != inode)) {
        return Err(io::ErrorKind::NotFound.into());
    }
    fs::rename(path, to)?;
    let _ = fs::remove_file(checksums_path(path));
    if let Err(error) = sync_parent(path) {
        durability::abort_on_sync_failure("blob directory", &error);
    }
    Ok(())
}

/// Returns the index of the shard that contains `digest`.
pub fn shard_of(digest: &Digest) -> usize {
    let first = digest.bytes().first().copied().unwrap_or_default();
    match digest.algorithm() {
        Algorithm::Sha256 => usize::from(first),
        Algorithm::Sha512 => 256 + usize::from(first),
    }
}

/// Returns the two components of a shard's path, `ALGORITHM/ab`.
pub fn shard_dir(shard: usize) -> (Algorithm, String) {
    let (algorithm, first) = match shard {
        0..256 => (Algorithm::Sha256, shard),
        _ => (Algorithm::Sha512, shard - 256),
    };
    (algorithm, format!("{first:02x}"))
}

/// Returns the directory of a shard.
pub(in crate::blobs) fn shard_path(root: &Path, shard: usize) -> PathBuf {
    let (algorithm, first) = shard_dir(shard);
    root.join(algorithm.as_str()).join(first)
}

/// Returns the sorted digests in a shard. A missing directory counts as empty.
pub fn list_shard_digests(root: &Path, shard: usize) -> io::Result<Vec<Digest>> {
    let ((algorithm, _), dir) = (shard_dir(shard), shard_path(root, shard));
    let mut digests: Vec<Digest> = Vec::new();
    for entry in if_exists(fs::read_dir(dir))?.into_iter().flatten() {
        let name = entry?.file_name().into_string().unwrap_or_default();
        digests.extend(format!("{}:{name}", algorithm.as_str()).parse::<Digest>());
    }
    digests.sort_unstable();
    Ok(digests)
}

/// Returns the blobs in a shard with their sizes, sorted by digest. Skips blobs that are deleted
/// during the listing.
pub fn list_shard(root: &Path, shard: usize) -> io::Result<Vec<StoredBlob>> {
    let mut stored = Vec::new();
    for digest in list_shard_digests(root, shard)? {
        if let Some(metadata) = if_exists(fs::metadata(path(root, &digest)))? {
            let size = metadata.len();
            stored.push(StoredBlob { digest, size });
        }
    }
    Ok(stored)
}

/// Returns the bytes of disk space that the file occupies, or 0 if it does not exist.
pub fn allocated_bytes(path: &Path) -> io::Result<u64> {
    let metadata = if_exists(fs::metadata(path))?;
    Ok(metadata.map_or(0, |metadata| metadata.blocks() * 512))
}

/// Returns whether the store contains at least one blob.
pub fn has_blobs(root: &Path) -> io::Result<bool> {
    for shard in 0..SHARD_COUNT {
        if !list_shard_digests(root, shard)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

pub fn list(root: &Path) -> io::Result<Vec<StoredBlob>> {
    let mut blobs = Vec::new();
    for shard in 0..SHARD_COUNT {
        blobs.extend(list_shard(root, shard)?);
    }
    Ok(blobs)
}

/// Returns the number of blobs and their total size, holding only one shard in memory at a time.
pub fn count(root: &Path) -> io::Result<(u64, u64)> {
    let (mut files, mut bytes) = (0, 0);
    for shard in 0..SHARD_COUNT {
        for blob in list_shard(root, shard)? {
            files += 1;
            bytes += blob.size;
        }
    }
    Ok((files, bytes))
}

/// Returns the space that the files below `dir` occupy. A file that disappears meanwhile counts as empty.
pub(crate) fn directory_bytes(dir: &Path) -> io::Result<u64> {
    let entries = match system_entries::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    let mut bytes = 0;
    for entry in entries {
        let entry = entry?;
        bytes += match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => directory_bytes(&entry.path())?,
            metadata => metadata.map_or(0, |it| it.blocks() * 512),
        };
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs::FileTimes;
    use std::io::Read;
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn hard_linked_file_is_not_evicted() {
        let dir = tempfile::tempdir().unwrap();
        let [source, link] = ["theirs", "ours"].map(|name| dir.path().join(name));
        fs::write(&source, "bytes").unwrap();
        fs::hard_link(&source, &link).unwrap();
        assert_eq!(deallocate(&link).unwrap(), 0);
        assert_eq!(fs::read(&source).unwrap(), b"bytes");
        fs::remove_file(source).unwrap();
        assert!(deallocate(&link).unwrap() > 0);
    }

    #[test]
    fn noatime_read_keeps_access_time() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("blob");
        fs::write(&path, "bytes").unwrap();
        let long_ago = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
        let times = FileTimes::new()
            .set_accessed(long_ago)
            .set_modified(long_ago);
        let file = File::options().write(true).open(&path).unwrap();
        file.set_times(times).unwrap();
        let mut reader = open_noatime(&path).unwrap();
        reader.read_to_end(&mut Vec::new()).unwrap();
        assert_eq!(last_used_ms(&path).unwrap(), Some(1_000_000_000));
    }
}
