//! Reads and stores the file of a single blob.
//!
//! Every read is verified, normally against the block checksums in the `.crc` file next to the
//! blob. Unless the file only caches an object in a bucket, it is synced before it is renamed to
//! its digest.

use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use bytes::{Bytes, BytesMut};
use rustix::buffer::spare_capacity;
use rustix::fs::{OFlags, SeekFrom};
use rustix::io::{Errno, pread};

use crate::blobs::disk::checksums;
use crate::blobs::disk::checksums::{BLOCK_BYTES, corruption_error};
use crate::blobs::disk::files::{checksums_path, create_dir, if_exists};
use crate::blobs::disk::lookup;
use crate::blobs::disk::lookup::RecentFiles;
use crate::blobs::disk::open_file::OpenFile;
use crate::blobs::incoming::upload::Staged;
use crate::model::fault::Fault;
use crate::model::oci::Digest;
use crate::util::disk_reads::read_cached;
use crate::util::durability;
use crate::util::durability::sync_parent;
use crate::util::volume::Volume;
use crate::util::volume_probe::is_shortage;

/// Returns the end offset of a chunk that begins at `start`: the last block boundary within
/// `max_len` bytes.
pub fn chunk_end(start: u64, max_len: u64) -> u64 {
    (start + max_len) / BLOCK_BYTES as u64 * BLOCK_BYTES as u64
}

/// The size limit for [`try_read_from_page_cache`]. Blobs this small are mostly image
/// configurations, which every node of a Kubernetes cluster pulls.
const MAX_FAST_READ_BYTES: u64 = BLOCK_BYTES as u64;

/// Reads a small blob from the page cache on the calling thread, which is faster than
/// handing the read to a blocking thread. Verifies the digest, which for so few bytes is cheaper
/// than opening the checksum file.
///
/// Returns `None` if the fast path fails for any reason. The caller then uses a regular read.
pub fn try_read_from_page_cache(
    path: &Path,
    digest: &Digest,
    recent: &RecentFiles,
) -> Option<Bytes> {
    if let Some(content) = recent.get(digest, path).and_then(|file| file.content) {
        return Some(content);
    }
    // Updating the access time is a write, which could block.
    let file = lookup::open_if_cached(path, OFlags::RDONLY | OFlags::NOATIME).ok()?;
    let metadata = file.metadata().ok()?;
    let size = metadata.len();
    if size > MAX_FAST_READ_BYTES {
        return None;
    }
    let mut bytes = vec![0; usize::try_from(size).ok()?];
    let is_intact =
        read_cached(&file, &mut bytes, 0) && Digest::of(digest.algorithm(), &bytes) == *digest;
    is_intact
        .then(|| Bytes::from(bytes))
        .inspect(|content| recent.insert(digest, &metadata, Some(content)))
}

/// An open blob file and its block checksums.
pub struct Blob {
    /// `None` for an object that is read from its bucket without a cache file.
    file: Option<OpenFile>,
    inode: u64,
    size: u64,
    /// The CRC-32 of each block.
    block_crcs: Vec<u32>,
}

/// Returns the recorded size and block checksums of the blob at `path`, or `None` if its checksum
/// file is missing or corrupt.
fn load_checksums(path: &Path) -> io::Result<Option<(u64, Vec<u32>)>> {
    let read = fs::read(checksums_path(path)).and_then(|bytes| checksums::decode(&bytes));
    match read {
        Ok(checksums) => Ok(Some(checksums)),
        Err(error) => match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::InvalidData => Ok(None),
            _ => Err(error),
        },
    }
}

impl Blob {
    /// Opens a complete blob file. Fails with `InvalidData` if its size is wrong, or if it has no
    /// valid checksum file and is corrupt.
    ///
    /// If the checksums had to be rebuilt, also returns the content for a new checksum file.
    pub fn open(
        path: &Path,
        digest: &Digest,
        volume: &Volume,
    ) -> io::Result<(Blob, Option<Vec<u8>>)> {
        Blob::from_file(File::open(path)?, path, digest, volume)
    }

    /// Like [`Self::open`], for the file at `path` that the caller has opened.
    pub(crate) fn from_file(
        file: File,
        path: &Path,
        digest: &Digest,
        volume: &Volume,
    ) -> io::Result<(Blob, Option<Vec<u8>>)> {
        let file = OpenFile::new(file, volume);
        if let Some(checksums) = load_checksums(path)? {
            return Ok((Blob::new(file, checksums)?, None));
        }
        // Checksums may be rebuilt only from data that matches the digest (A7).
        let rebuilt = rebuild_checksums(&file, digest)?;
        let blob = Blob::new(file, checksums::decode(&rebuilt)?)?;
        let to_store =
            (checksums::are_stored(blob.size) || checksums_path(path).exists()).then_some(rebuilt);
        Ok((blob, to_store))
    }

    /// Opens a sparse cache file, whose missing blocks can be written with [`Self::fill`]. Returns
    /// `None` if the checksum file is missing, corrupt or for a different size.
    pub(crate) fn open_cache_file(path: &Path, volume: &Volume) -> io::Result<Option<Blob>> {
        let file = open_for_filling(path, volume)?;
        let checksums = load_checksums(path)?;
        Ok(checksums.and_then(|checksums| Blob::new(file, checksums).ok()))
    }

    /// Like [`Self::open_cache_file`], with the given content in place of the checksum file.
    pub(crate) fn open_cache_file_with(
        path: &Path,
        encoded: &[u8],
        volume: &Volume,
    ) -> io::Result<Option<Blob>> {
        let file = open_for_filling(path, volume)?;
        Ok(Blob::new(file, checksums::decode(encoded)?).ok())
    }

    /// Returns a blob with the given content of a checksum file, of which nothing is cached.
    pub(crate) fn without_file(encoded: &[u8]) -> io::Result<Blob> {
        let (size, block_crcs) = checksums::decode(encoded)?;
        if block_crcs.len() as u64 != size.div_ceil(BLOCK_BYTES as u64) {
            return Err(corruption_error("block checksums are truncated"));
        }
        Ok(Blob {
            file: None,
            inode: 0,
            size,
            block_crcs,
        })
    }

    fn file(&self) -> io::Result<&File> {
        let file = self.file.as_deref();
        file.ok_or_else(|| io::Error::other("the blob has no cache file"))
    }

    fn new(file: OpenFile, (size, block_crcs): (u64, Vec<u32>)) -> io::Result<Blob> {
        let metadata = file.metadata()?;
        if metadata.len() != size || block_crcs.len() as u64 != size.div_ceil(BLOCK_BYTES as u64) {
            return Err(corruption_error(
                "blob size does not match its recorded size",
            ));
        }
        Ok(Blob {
            inode: metadata.ino(),
            file: Some(file),
            size,
            block_crcs,
        })
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn inode(&self) -> u64 {
        self.inode
    }

    /// Extends `range` to block boundaries, but not past the end of the blob.
    pub(crate) fn align_to_blocks(&self, range: &Range<u64>) -> Range<u64> {
        let block = BLOCK_BYTES as u64;
        let end = range.end.div_ceil(block).saturating_mul(block);
        range.start / block * block..end.min(self.size)
    }

    /// Verifies complete blocks that begin at offset `start`. Fails with `InvalidData` on a
    /// mismatch.
    pub(crate) fn verify_blocks(&self, start: u64, bytes: &[u8]) -> io::Result<()> {
        let first = usize::try_from(start / BLOCK_BYTES as u64).map_err(io::Error::other)?;
        for (block, crc) in bytes.chunks(BLOCK_BYTES).zip(&self.block_crcs[first..]) {
            if crc32fast::hash(block) != *crc && !Fault::ServesDamagedBlocks.is_injected() {
                return Err(corruption_error("a block does not match its checksum"));
            }
        }
        Ok(())
    }

    /// Returns whether `range` lies entirely in a hole of the file, so that none of it is cached.
    pub(crate) fn is_hole(&self, range: &Range<u64>) -> bool {
        self.file.as_ref().is_none_or(|file| is_hole(file, range))
    }

    /// Returns the bytes in `range`, after verifying every block that overlaps it.
    pub fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let aligned = self.align_to_blocks(&range);
        let len =
            usize::try_from(aligned.end.saturating_sub(aligned.start)).map_err(io::Error::other)?;
        let bytes = read_exact(self.file()?, aligned.start, len).map_err(|error| {
            if is_shortage(&error) {
                error
            } else {
                corruption_error("blob is truncated or unreadable")
            }
        })?;
        self.verify_blocks(aligned.start, &bytes)?;
        let from = usize::try_from(range.start - aligned.start).map_err(io::Error::other)?;
        let to =
            usize::try_from(range.end.min(self.size) - aligned.start).map_err(io::Error::other)?;
        Ok(Bytes::from(bytes).slice(from..to))
    }

    /// Like [`Self::read`] into `buffer`, but returns `None` instead of waiting for the disk or failing.
    pub fn try_read(&self, range: &Range<u64>, mut buffer: BytesMut) -> Option<Bytes> {
        let aligned = self.align_to_blocks(range);
        buffer.resize(aligned.end.checked_sub(aligned.start)? as usize, 0);
        let is_intact = range.end <= self.size
            && read_cached(self.file.as_ref()?, &mut buffer, aligned.start)
            && self.verify_blocks(aligned.start, &buffer).is_ok();
        let position = |offset: u64| (offset - aligned.start) as usize;
        is_intact.then(|| {
            buffer
                .freeze()
                .slice(position(range.start)..position(range.end))
        })
    }

    /// Caches verified blocks at offset `start`.
    pub fn fill(&self, start: u64, bytes: &[u8]) -> io::Result<()> {
        self.file()?
            .write_all_at(bytes, start)
            .inspect_err(|error| {
                if !durability::is_full(error) {
                    tracing::warn!(%error, "failed to cache data read from the bucket");
                }
            })
    }
}

/// Returns whether `range` lies entirely in a hole of `file`.
pub(in crate::blobs) fn is_hole(file: &File, range: &Range<u64>) -> bool {
    match rustix::fs::seek(file, SeekFrom::Data(range.start)) {
        Ok(data) => data >= range.end,
        // `ENXIO` means that the file has no data at or after the offset.
        Err(error) => error == Errno::NXIO,
    }
}

/// Reads `len` bytes at `offset` into a new buffer. Unlike [`FileExt::read_exact_at`], it needs no
/// zeroed buffer, which costs more than verifying the checksums.
fn read_exact(file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::<u8>::with_capacity(len);
    while bytes.len() < len {
        let position = offset + bytes.len() as u64;
        match pread(file, spare_capacity(&mut bytes), position) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    bytes.truncate(len);
    Ok(bytes)
}

fn open_for_filling(path: &Path, volume: &Volume) -> io::Result<OpenFile> {
    let file = match File::options().read(true).write(true).open(path) {
        // The cached data can still be read.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => File::open(path),
        opened => opened,
    };
    Ok(OpenFile::new(file?, volume))
}

/// Returns the content of the checksum file for `file`. Fails if the file does not match `digest`.
fn rebuild_checksums(file: &File, digest: &Digest) -> io::Result<Vec<u8>> {
    let (hasher, checksums, size) = checksums::hash_file(file, digest.algorithm())?;
    if hasher.finish() != *digest {
        return Err(corruption_error("blob content does not match its digest"));
    }
    Ok(checksums.encode(size))
}

/// Whether a stored blob file must survive a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The file is synced before it is renamed, and its directory afterwards.
    Synced,
    /// Nothing is synced, because the bucket holds the durable copy.
    CacheOnly,
}

/// Moves a verified staging file to `path`, writes its checksum file and returns its size.
///
/// `is_shard_synced` records whether the entry of the directory that contains `path` is durable.
/// That the directory exists does not prove this, because a concurrent call may just have created it.
pub fn adopt(
    staged: Staged,
    path: &Path,
    mode: Durability,
    is_shard_synced: &AtomicBool,
) -> io::Result<u64> {
    let (file, staging, checksums, size) = staged.into_parts();
    let parent = path
        .parent()
        .ok_or_else(|| corruption_error("blob path has no parent directory"))?;
    if !parent.exists() {
        is_shard_synced.store(false, Ordering::SeqCst);
        create_dir(parent)?;
    }
    let sync = |file: &File, name: &'static str| {
        if mode == Durability::Synced
            && let Err(error) = file.sync_all()
        {
            durability::abort_on_sync_failure(name, &error);
        }
    };
    // A cache file needs checksums at any size, because eviction can leave holes in it.
    if mode == Durability::CacheOnly || checksums::are_stored(size) {
        let crc = staging.with_extension("crc");
        let mut crc_file = File::create(&crc)?;
        crc_file.write_all(&checksums.encode(size))?;
        sync(&file, "blob");
        sync(&crc_file, "block checksums");
        fs::rename(&crc, checksums_path(path))?;
    } else {
        sync(&file, "blob");
        // The checksums of an earlier copy may be damaged.
        if checksums_path(path).exists() {
            if_exists(fs::remove_file(checksums_path(path)))?;
        }
    }
    fs::rename(&staging, path)?;
    // `rename` does nothing if both paths are hard links to the same file.
    let _ = fs::remove_file(&staging);
    if mode == Durability::CacheOnly {
        return Ok(size);
    }
    let mut synced = sync_parent(path);
    if !is_shard_synced.load(Ordering::SeqCst) {
        synced = synced.and_then(|()| sync_parent(parent));
        is_shard_synced.store(synced.is_ok(), Ordering::SeqCst);
    }
    if let Err(error) = synced {
        durability::abort_on_sync_failure("blob directory", &error);
    }
    file.volume().record_progress();
    Ok(size)
}
