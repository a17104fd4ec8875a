//! One segment file of a write-ahead log. It holds entries with consecutive indexes, starting at
//! the index in its file name.
//!
//! Each entry is a frame: its length, a CRC-32 of its index and bytes (both little-endian `u32`),
//! and then the bytes. The file is padded with zeros, because a write that does not extend a file
//! syncs without a metadata update, in two thirds of the time.
//!
//! Corruption divides a file into several *runs* of valid frames, each of which is opened as a
//! [`Segment`] of its own. The caller truncates the file after the run that it appends to, so that
//! a stale frame can never follow a newer one.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::db::decode::invalid;
use crate::model::fault::Fault;
use crate::util::disk_io::may_block;
use crate::util::disk_reads::read_cached;
use crate::util::durability;

/// The size of a frame header: the length and the CRC-32.
const HEADER_LEN: usize = 8;
/// The file is padded with zeros to a multiple of this size.
const PADDING_STEP: u64 = 1 << 20;
/// A frame that claims to be longer than this is invalid.
const MAX_ENTRY_LEN: usize = 1 << 28;
const SUFFIX: &str = ".log";

/// An open segment file and the offsets of a run of its frames.
pub struct Segment {
    /// The index of the first entry.
    pub first: u64,
    pub file: Arc<File>,
    path: PathBuf,
    /// The offset of each entry's frame.
    offsets: Vec<u64>,
    /// The offset at which the last frame ends.
    end: u64,
    /// The length of the file, including padding.
    file_len: u64,
    /// The file length at the last preallocation, or `None` if no space is preallocated.
    preallocated_at: Option<u64>,
}

fn crc(index: u64, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&index.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

/// Returns the entry length and checksum in a frame header.
fn parse_header(header: [u8; HEADER_LEN]) -> (usize, u32) {
    let [a, b, c, d, e, f, g, h] = header;
    let length = u32::from_le_bytes([a, b, c, d]);
    (length as usize, u32::from_le_bytes([e, f, g, h]))
}

/// Returns the entry and checksum of the frame at the start of `bytes`, if its length is possible.
fn split_frame(bytes: &[u8]) -> Option<(&[u8], u32)> {
    let (header, rest) = bytes.split_first_chunk::<HEADER_LEN>()?;
    let (length, checksum) = parse_header(*header);
    Some((
        rest.get(..length).filter(|entry| !entry.is_empty())?,
        checksum,
    ))
}

/// Returns the length of `bytes` without its trailing zeros.
fn unpadded_len(mut bytes: &[u8]) -> usize {
    while let Some(rest) = bytes
        .strip_suffix(&[0; 256])
        .or_else(|| bytes.strip_suffix(&[0]))
    {
        bytes = rest;
    }
    bytes.len()
}

/// Returns the offset and index of the first valid frame after the invalid one, which is at `start`
/// and has the index `invalid`. A frame's checksum reveals its index.
fn find_next_frame(bytes: &[u8], start: usize, invalid: u64) -> Option<(usize, u64)> {
    let used = unpadded_len(bytes);
    (start + HEADER_LEN..used).find_map(|offset| {
        let (entry, checksum) = split_frame(&bytes[offset..])?;
        let mut payload = crc32fast::Hasher::new();
        payload.update(entry);
        let max_skipped = ((offset - start) / (HEADER_LEN + 1)) as u64;
        let matches = |index: &u64| {
            let mut hasher = crc32fast::Hasher::new();
            hasher.update(&index.to_le_bytes());
            hasher.combine(&payload);
            hasher.finalize() == checksum
        };
        // Trying many indexes is slow, and matches by chance, so another frame must confirm those.
        let end = offset + HEADER_LEN + entry.len();
        let is_plausible = end >= used || split_frame(&bytes[end..]).is_some();
        let tries = if is_plausible { max_skipped } else { 1 };
        Some((offset, (invalid + 1..=invalid + tries).find(matches)?))
    })
}

/// Returns the index of a segment's first entry, or `None` if `name` is not a segment's file name.
pub fn parse_first_index(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    (digits.len() == 20).then(|| digits.parse().ok())?
}

/// Returns the path of the segment in `dir` whose first entry has the index `first`.
pub fn path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{first:020}{SUFFIX}"))
}

impl Segment {
    /// Creates an empty segment. The caller must sync the directory.
    pub fn create(dir: &Path, first: u64) -> io::Result<Segment> {
        let path = path(dir, first);
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(true);
        let file = file.open(&path)?;
        Ok(Segment {
            first,
            file: Arc::new(file),
            path,
            offsets: Vec::new(),
            end: 0,
            file_len: 0,
            preallocated_at: None,
        })
    }

    /// Verifies the frames of a file without changing it, and returns its runs in order. The first
    /// run starts at the index `first`, and may be empty.
    pub fn open_runs(dir: &Path, first: u64) -> io::Result<Vec<Segment>> {
        let path = path(dir, first);
        let file = Arc::new(File::options().read(true).write(true).open(&path)?);
        let bytes = read_from(&file, 0)?;
        let (mut runs, mut next) = (Vec::new(), Some((0, first)));
        while let Some((mut end, first)) = next {
            let mut offsets = Vec::new();
            while let Some((entry, checksum)) = split_frame(&bytes[end..])
                && crc(first + offsets.len() as u64, entry) == checksum
            {
                offsets.push(end as u64);
                end += HEADER_LEN + entry.len();
            }
            next = find_next_frame(&bytes, end, first + offsets.len() as u64);
            runs.push(Segment {
                first,
                file: file.clone(),
                path: path.clone(),
                offsets,
                end: end as u64,
                file_len: end as u64,
                preallocated_at: None,
            });
        }
        Ok(runs)
    }

    /// Returns what follows this run in its file, without the padding.
    pub fn tail(&self) -> io::Result<Vec<u8>> {
        let mut bytes = read_from(&self.file, self.end)?;
        bytes.truncate(unpadded_len(&bytes));
        Ok(bytes)
    }

    /// Returns the unverified entry that follows this run, if its length is possible.
    pub fn corrupt_entry(&self) -> io::Result<Option<Vec<u8>>> {
        let bytes = read_from(&self.file, self.end)?;
        Ok(split_frame(&bytes).map(|(entry, _)| entry.to_vec()))
    }

    /// Calls `visit` with each entry from the index `from` on.
    pub fn for_each(
        &self,
        from: u64,
        mut visit: impl FnMut(Bytes) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut indexes = from.max(self.first)..self.next_index();
        indexes.try_for_each(|index| {
            self.read(index, index + 1, 0)?
                .into_iter()
                .try_for_each(&mut visit)
        })
    }

    /// Returns whether something else has deleted or shortened the file.
    pub fn is_lost(&self) -> bool {
        let metadata = self.file.metadata();
        metadata.is_ok_and(|file| file.nlink() == 0 || file.len() < self.end)
    }

    /// Writes the file again if something else has deleted it. It is still open, so its content is
    /// intact.
    pub fn restore_deleted(&mut self) -> io::Result<()> {
        let Some(dir) = self.path.parent().filter(|_| !self.path.exists()) else {
            return Ok(());
        };
        let part = self.path.with_extension("part");
        // Not `create_dir_all`, which would write to the mount point of an unmounted volume.
        let _ = std::fs::create_dir(dir);
        std::fs::write(&part, read_from(&self.file, 0)?)?;
        let file = File::options().read(true).write(true).open(&part)?;
        file.sync_all()?;
        std::fs::rename(part, &self.path)?;
        (self.file, self.preallocated_at) = (Arc::new(file), None);
        tracing::warn!(path = %self.path.display(), "a metadata file was deleted; wrote it again");
        durability::sync_dir(dir).and_then(|()| durability::sync_parent(dir))
    }

    /// Returns the index of the next entry to be appended.
    pub fn next_index(&self) -> u64 {
        self.first + self.offsets.len() as u64
    }

    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    /// Returns the total size of the frames at and after `index`.
    pub fn bytes_from(&self, index: u64) -> u64 {
        self.end - self.offset_of(index)
    }

    /// Returns the total size of all frames.
    pub fn len(&self) -> u64 {
        self.end
    }

    fn offset_of(&self, index: u64) -> u64 {
        let position = index.saturating_sub(self.first);
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        self.offsets.get(position).copied().unwrap_or(self.end)
    }

    /// Preallocates `bytes` past the end of the file, so that appends continue for a while after
    /// the disk fills up.
    pub fn preallocate(&mut self, bytes: u64) {
        if self.preallocated_at.replace(self.file_len) != Some(self.file_len) {
            durability::preallocate(&self.file, self.file_len, bytes);
        }
    }

    /// Appends `entries` without syncing, and returns the total size of their frames.
    pub fn append<'a>(&mut self, entries: impl Iterator<Item = &'a [u8]>) -> io::Result<u64> {
        let (mut frames, mut offsets) = (Vec::new(), Vec::new());
        for entry in entries {
            let length = u32::try_from(entry.len())
                .ok()
                .filter(|_| !entry.is_empty());
            let length = length.filter(|length| *length as usize <= MAX_ENTRY_LEN);
            let length = length.ok_or_else(|| io::Error::other("invalid log entry size"))?;
            offsets.push(self.end + frames.len() as u64);
            let index = self.next_index() + offsets.len() as u64 - 1;
            frames.extend_from_slice(&length.to_le_bytes());
            frames.extend_from_slice(&crc(index, entry).to_le_bytes());
            frames.extend_from_slice(entry);
        }
        let end = self.end + frames.len() as u64;
        if end > self.file_len {
            let file_len = end.next_multiple_of(PADDING_STEP);
            frames.resize(
                frames.len() + usize::try_from(file_len - end).unwrap_or(0),
                0,
            );
            self.file.write_all_at(&frames, self.end)?;
            self.file_len = file_len;
        } else {
            self.file.write_all_at(&frames, self.end)?;
        }
        let written = end - self.end;
        self.offsets.extend(offsets);
        self.end = end;
        Ok(written)
    }

    /// Returns the entries in `from..end` that fit `max_bytes`, and at least one if there are any.
    pub fn read(&self, from: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Bytes>> {
        let begin = self.offset_of(from);
        let mut to = from;
        while to < end.min(self.next_index())
            && (to == from || self.offset_of(to + 1) - begin <= max_bytes as u64)
        {
            to += 1;
        }
        let length = usize::try_from(self.offset_of(to) - begin).map_err(io::Error::other)?;
        let mut frames = BytesMut::zeroed(length);
        if !read_cached(&self.file, &mut frames, begin) {
            may_block(|| self.file.read_exact_at(&mut frames, begin))?;
        }
        let mut frames = frames.freeze();
        let mut entries = Vec::new();
        for index in from..to {
            let damaged = || {
                invalid(format!(
                    "entry {index} in {} is corrupt",
                    self.path.display()
                ))
            };
            let header = frames.first_chunk::<HEADER_LEN>().ok_or_else(damaged)?;
            let (length, checksum) = parse_header(*header);
            if frames.len() < HEADER_LEN + length {
                return Err(damaged());
            }
            let entry = frames.split_to(HEADER_LEN + length).slice(HEADER_LEN..);
            if crc(index, &entry) != checksum && !Fault::ReadsDamagedEntries.is_injected() {
                return Err(damaged());
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    /// Durably deletes the entries at and after `from`, along with any padding or torn frame.
    pub fn truncate(&mut self, from: u64) -> io::Result<()> {
        self.end = self.offset_of(from);
        let retained = usize::try_from(from.saturating_sub(self.first)).unwrap_or(usize::MAX);
        self.offsets.truncate(retained);
        self.file.set_len(self.end)?;
        (self.file_len, self.preallocated_at) = (self.end, None);
        self.file.sync_all()
    }

    /// Deletes the file, if it still exists.
    pub fn remove(&self) -> io::Result<()> {
        match std::fs::remove_file(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Reads `file` from `offset` to its end.
fn read_from(file: &File, offset: u64) -> io::Result<Vec<u8>> {
    let len = file.metadata()?.len().saturating_sub(offset);
    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}
