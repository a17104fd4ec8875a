//! Writes the sidecar of a base file, and uses it to verify and repair reads from that file.
//!
//! A sidecar consists of one parity record per group, the block index and a footer. The index has
//! one pair per block: its last key and its location. The footer has the length of the base file,
//! the CRC-32 of the index, a magic number and its own CRC-32.

use std::fs::File;
use std::io;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use bytes::{Buf, BufMut};

use crate::db::decode::invalid;
use crate::db::kv::layered::block::{Location, first_block, push_pair, take_pair};
use crate::db::kv::layered::parity;
use crate::db::kv::layered::parity::{GROUP_BYTES, RECORD_BYTES, STRIPE_BYTES};
use crate::util::disk_reads;
use crate::util::locks::Locked;

const MAGIC: &[u8; 8] = b"RSINDX01";
const FOOTER_BYTES: usize = 24;
/// The sidecar is synced after each 16 MiB of parity, so that other syncs never wait for more.
const GROUPS_PER_SYNC: u64 = 128;

fn footer(base_len: u64, index_crc: u32) -> Vec<u8> {
    let mut footer = Vec::with_capacity(FOOTER_BYTES);
    footer.put_u64(base_len);
    footer.put_u32(index_crc);
    footer.put_slice(MAGIC);
    let crc = crc32fast::hash(&footer);
    footer.put_u32(crc);
    footer
}

/// Writes a sidecar to a temporary file, which is deleted unless it is finished. The caller adds
/// every byte of the base file, in order.
pub struct SidecarWriter {
    out: File,
    path: PathBuf,
    temporary: PathBuf,
    base_len: u64,
    /// The bytes that no parity record covers yet.
    group: Vec<u8>,
    index: Vec<u8>,
    last_key: Option<Vec<u8>>,
}

impl SidecarWriter {
    pub fn create(path: &Path) -> io::Result<SidecarWriter> {
        let temporary = path.with_extension("index.tmp");
        Ok(SidecarWriter {
            out: File::create(&temporary)?,
            path: path.to_owned(),
            temporary,
            base_len: 0,
            group: Vec::new(),
            index: Vec::new(),
            last_key: None,
        })
    }

    /// Adds bytes that are not pairs, such as a header.
    pub fn add_bytes(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (head, rest) = bytes.split_at(bytes.len().min(GROUP_BYTES - self.group.len()));
            self.group.extend_from_slice(head);
            self.base_len += head.len() as u64;
            bytes = rest;
            if self.group.len() == GROUP_BYTES {
                self.out.write_all(&parity::encode(&self.group))?;
                self.group.clear();
                if (self.base_len / GROUP_BYTES as u64).is_multiple_of(GROUPS_PER_SYNC) {
                    self.out.sync_data()?;
                }
            }
        }
        Ok(())
    }

    /// Adds encoded pairs, and indexes them. Fails unless all keys ascend.
    pub fn add_pairs(&mut self, mut pairs: &[u8]) -> io::Result<()> {
        while !pairs.is_empty() {
            let (len, last_key) = first_block(pairs, self.last_key.as_deref())?;
            let (block, rest) = pairs.split_at(len);
            let location = Location {
                offset: self.base_len,
                len: u32::try_from(len).map_err(invalid)?,
                crc: crc32fast::hash(block),
            };
            push_pair(&mut self.index, last_key, &location.encode())?;
            self.last_key = Some(last_key.to_vec());
            self.add_bytes(block)?;
            pairs = rest;
        }
        Ok(())
    }

    /// Syncs the sidecar and gives it its final name. Readers trust every block that it lists, so
    /// the caller must have verified the content.
    pub fn finish(mut self) -> io::Result<()> {
        if !self.group.is_empty() {
            self.out.write_all(&parity::encode(&self.group))?;
        }
        let footer = footer(self.base_len, crc32fast::hash(&self.index));
        self.out.write_all(&self.index)?;
        self.out.write_all(&footer)?;
        self.out.sync_all()?;
        std::fs::rename(&self.temporary, &self.path)
    }
}

/// Deletes an unfinished file. A finished one has already been renamed.
impl Drop for SidecarWriter {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.temporary);
    }
}

/// The result of checking one group of a base file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checked {
    /// The group is intact, or has been repaired.
    Intact,
    /// The group cannot be checked, because its parity record is corrupt.
    CorruptParity,
    /// The file has no such group.
    End,
}

/// The correct content of a group.
struct Group {
    bytes: Vec<u8>,
    /// The parts that are corrupt on disk.
    restored: Vec<Range<usize>>,
}

/// An open base file and its sidecar.
pub struct IndexedFile {
    path: PathBuf,
    file: File,
    sidecar: File,
    len: u64,
    /// The encoded block index, until it has been loaded.
    pub(super) index: Vec<u8>,
    pub(super) index_crc: u32,
    /// The group in which a read last found corruption.
    corrupt_group: Mutex<Option<u64>>,
}

impl IndexedFile {
    /// Opens the base file at `path`, and reads the block index from its sidecar.
    pub fn open(path: &Path, sidecar: &Path) -> io::Result<IndexedFile> {
        let corrupt = || invalid("the sidecar of the snapshot is corrupt");
        let sidecar = File::open(sidecar)?;
        let index_end = sidecar.metadata()?.len().checked_sub(FOOTER_BYTES as u64);
        let index_end = index_end.ok_or_else(corrupt)?;
        let mut found = vec![0; FOOTER_BYTES];
        sidecar.read_exact_at(&mut found, index_end)?;
        let mut fields = found.as_slice();
        let (len, index_crc) = (fields.get_u64(), fields.get_u32());
        let index_start = len.div_ceil(GROUP_BYTES as u64) * RECORD_BYTES as u64;
        if found != footer(len, index_crc) || index_start > index_end {
            return Err(corrupt());
        }
        let mut index = vec![0; usize::try_from(index_end - index_start).map_err(invalid)?];
        sidecar.read_exact_at(&mut index, index_start)?;
        if crc32fast::hash(&index) != index_crc {
            return Err(corrupt());
        }
        Ok(IndexedFile {
            path: path.to_owned(),
            file: File::open(path)?,
            sidecar,
            len,
            index,
            index_crc,
            corrupt_group: Mutex::default(),
        })
    }

    /// Returns a word that identifies the file's content.
    pub(super) fn fingerprint(&self) -> String {
        format!("{}-{}", self.len, self.index_crc)
    }

    fn group_count(&self) -> u64 {
        self.len.div_ceil(GROUP_BYTES as u64)
    }

    /// Returns whether something else has deleted or resized the file, or deleted its sidecar.
    pub fn is_lost(&self) -> bool {
        let (file, sidecar) = (self.file.metadata(), self.sidecar.metadata());
        file.is_ok_and(|file| file.nlink() == 0 || file.len() != self.len)
            || sidecar.is_ok_and(|sidecar| sidecar.nlink() == 0)
    }

    /// The marker of a file in which a read has found corruption that is beyond repair. Like other
    /// temporary files, it is deleted once the store has been opened.
    fn suspect_marker(&self) -> PathBuf {
        self.path.with_extension("suspect.tmp")
    }

    /// Makes the next start verify the whole file.
    pub(super) fn mark_suspect(&self) {
        // Without the marker, the corruption is only found again.
        let _ = File::create(self.suspect_marker());
    }

    pub fn is_suspect(&self) -> bool {
        self.suspect_marker().exists()
    }

    /// Returns whether the first and last groups match the sidecar. They contain the file's header
    /// and trailer, so a match shows that the sidecar belongs to this file.
    pub fn has_intact_ends(&self) -> bool {
        let is_intact = |number: u64| {
            let group = self.read_group(number).ok().flatten();
            group.is_some_and(|group| group.restored.is_empty())
        };
        let count = self.group_count();
        count > 0 && is_intact(0) && (count == 1 || is_intact(count - 1))
    }

    /// Reads and verifies a block. A corrupt block is restored only in memory, because a read must
    /// not wait for a write. Fails with `InvalidData` if it cannot be restored.
    pub(super) fn read_block(&self, location: Location, block: &mut Vec<u8>) -> io::Result<()> {
        block.resize(location.len as usize, 0);
        if disk_reads::read_cached(&self.file, block, location.offset)
            && crc32fast::hash(block) == location.crc
        {
            return Ok(());
        }
        disk_reads::run(|| self.read_block_from_disk(location, block))
    }

    fn read_block_from_disk(&self, location: Location, block: &mut Vec<u8>) -> io::Result<()> {
        let Location { offset, len, crc } = location;
        if self.file.read_exact_at(block, offset).is_ok() && crc32fast::hash(block) == crc {
            return Ok(());
        }
        block.clear();
        let (mut position, end) = (offset, self.len.min(offset + u64::from(len)));
        while position < end {
            let number = position / GROUP_BYTES as u64;
            let group = self.read_group(number)?;
            let group = group.ok_or_else(|| self.beyond_repair(number))?;
            if !group.restored.is_empty() {
                *self.corrupt_group.locked() = Some(number);
            }
            let bytes = &group.bytes[(position % GROUP_BYTES as u64) as usize..];
            let bytes = &bytes[..bytes.len().min((end - position) as usize)];
            block.extend_from_slice(bytes);
            position += bytes.len() as u64;
        }
        if crc32fast::hash(block) == crc {
            Ok(())
        } else {
            Err(io::Error::other(
                "the block index does not match the snapshot",
            ))
        }
    }

    /// Calls `visit` for each block in order, with its last key and, if it can be read or restored,
    /// its encoded pairs.
    pub fn salvage(
        &self,
        mut visit: impl FnMut(&[u8], Option<&[u8]>) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut index, mut block) = (self.index.as_slice(), Vec::new());
        while !index.is_empty() {
            let (last_key, location) = take_pair(&mut index)?;
            let read = self.read_block(Location::decode(location)?, &mut block);
            visit(last_key, read.ok().map(|()| block.as_slice()))?;
        }
        Ok(())
    }

    /// Returns the group in which a read has found corruption since the last call.
    pub(super) fn take_corrupt_group(&self) -> Option<u64> {
        self.corrupt_group.locked().take()
    }

    /// Verifies a group, and repairs it on disk if necessary. Fails with `InvalidData` if it is
    /// beyond repair. The file must still have the path under which it was opened.
    pub fn repair(&self, number: u64) -> io::Result<Checked> {
        if number >= self.group_count() {
            return Ok(Checked::End);
        }
        let Some(group) = self.read_group(number)? else {
            return Ok(Checked::CorruptParity);
        };
        for stripe in group.restored {
            let offset = number * GROUP_BYTES as u64 + stripe.start as u64;
            let file = File::options().write(true).open(&self.path)?;
            file.write_all_at(&group.bytes[stripe], offset)?;
            file.sync_data()?;
            let path = self.path.display();
            tracing::warn!(%path, offset, "repaired a corrupt part of the metadata snapshot; check the disk");
        }
        Ok(Checked::Intact)
    }

    /// Returns `None` if the group's parity record is corrupt.
    fn read_group(&self, number: u64) -> io::Result<Option<Group>> {
        let mut record = vec![0; RECORD_BYTES];
        let record_offset = number * RECORD_BYTES as u64;
        let read = self.sidecar.read_exact_at(&mut record, record_offset);
        if read.is_err() || !parity::is_intact(&record) {
            return Ok(None);
        }
        let start = number * GROUP_BYTES as u64;
        let mut bytes = vec![0; (self.len - start).min(GROUP_BYTES as u64) as usize];
        let mut read_error = None;
        let offsets = (start..self.len).step_by(STRIPE_BYTES);
        for (stripe, offset) in bytes.chunks_mut(STRIPE_BYTES).zip(offsets) {
            // A stripe with an unreadable sector fails its checksum, and is restored like any other.
            if let Err(error) = self.file.read_exact_at(stripe, offset)
                && error.kind() != io::ErrorKind::UnexpectedEof
            {
                read_error = Some(error);
            }
        }
        match parity::restore(&record, &mut bytes) {
            Some(restored) => Ok(Some(Group { bytes, restored })),
            None => Err(read_error.unwrap_or_else(|| self.beyond_repair(number))),
        }
    }

    fn beyond_repair(&self, group: u64) -> io::Error {
        let (path, offset) = (self.path.display(), group * GROUP_BYTES as u64);
        invalid(format!(
            "the snapshot {path} is corrupt beyond repair after byte {offset}"
        ))
    }
}
