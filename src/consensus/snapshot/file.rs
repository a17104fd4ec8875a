//! The snapshot file format and the snapshot directory. Files are streamed, never held in memory.
//!
//! A file is a magic number followed by frames, each with a length, a CRC-32 and a payload. The
//! header frame identifies the last applied log entry, the trailer has the key count and the state
//! hash, and the frames between them hold the key-value pairs in key order.
//!
//! A file gets its `.snap` name only after it is synced. Such a file is therefore complete, and its
//! checksums reveal any later corruption. Its sidecar, which holds the block index and parity, has
//! the same name with the extension `.index`.

use std::fs::File;
use std::io;
use std::io::{BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use prost::Message;
use sha2::{Digest, Sha256};

use crate::db::decode::{decode, invalid};
use crate::db::kv::batch::Pair;
use crate::db::kv::layered::block::{push_pair, take_pair};
use crate::db::kv::layered::sidecar::SidecarWriter;
use crate::db::set_aside;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::state::v1 as pb;
use crate::util::durability;

/// Up to this size, an ordinary disk reads or writes a whole snapshot within seconds.
pub(crate) const MAX_QUICK_BYTES: u64 = 1 << 30;
const MAGIC: &[u8; 8] = b"RSSNAP01";
pub const FORMAT: u32 = 1;
/// Larger than any valid frame, since the largest value is a 4 MiB manifest.
const MAX_FRAME_BYTES: usize = 64 << 20;
/// A frame of pairs is written out once it reaches this size.
const TARGET_FRAME_BYTES: usize = 256 << 10;
/// A file is synced each time it has grown by this much, so that log syncs never wait for more.
const SYNC_INTERVAL_BYTES: usize = 16 << 20;

const SIDECAR_EXTENSION: &str = "index";
/// The extension of a snapshot that is being received.
pub(super) const PARTIAL_EXTENSION: &str = "part";
/// An empty file whose presence shows that no earlier release has run since this one. Those
/// releases delete every `.tmp` file in the snapshot directory before they start Raft.
pub(crate) const LAST_RUN_MARKER: &str = "last-run.tmp";
/// Exists while the index has never had a secret or a response in plain text. Earlier releases delete it.
pub(crate) const NO_SECRETS_MARKER: &str = "index-without-plain-text.tmp";

/// How many bytes at each end of a file go into its transfer ID.
const ID_SAMPLE_BYTES: u64 = 64 << 10;

// Frame types, stored in the first byte of the payload.
const HEADER_FRAME: u8 = 0;
const PAIRS_FRAME: u8 = 1;
const TRAILER_FRAME: u8 = 2;

/// A complete snapshot file on the local disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    pub path: PathBuf,
}

impl SnapshotFile {
    /// Returns the snapshot in `dir` with the file stem `name`.
    pub(crate) fn named(dir: &Path, name: &str) -> SnapshotFile {
        let path = dir.join(format!("{name}.snap"));
        SnapshotFile { path }
    }

    /// Returns the path of the sidecar, which may not exist.
    pub(crate) fn sidecar(&self) -> PathBuf {
        self.path.with_extension(SIDECAR_EXTENSION)
    }
}

/// Writes a snapshot to a temporary file, which is deleted unless it is finished.
pub struct Writer {
    out: BufWriter<File>,
    temporary: PathBuf,
    /// The payload of the current frame of pairs.
    frame: Vec<u8>,
    unsynced_bytes: usize,
    sidecar: Option<SidecarWriter>,
}

impl Writer {
    pub fn create(dir: &Path, name: &str, header: &pb::SnapshotHeader) -> io::Result<Writer> {
        Writer::create_with(dir, name, header, None)
    }

    /// Like [`Writer::create`], but also writes a sidecar if its path is given.
    pub(super) fn create_with(
        dir: &Path,
        name: &str,
        header: &pb::SnapshotHeader,
        sidecar: Option<&Path>,
    ) -> io::Result<Writer> {
        let sidecar = sidecar.map(create_sidecar).transpose()?;
        let temporary = dir.join(format!("{name}.tmp"));
        let mut out = BufWriter::new(File::create(&temporary)?);
        out.write_all(MAGIC)?;
        let mut writer = Writer {
            out,
            temporary,
            frame: vec![PAIRS_FRAME],
            unsynced_bytes: 0,
            sidecar,
        };
        writer.write_message(HEADER_FRAME, header)?;
        Ok(writer)
    }

    fn write_message(&mut self, kind: u8, message: &impl Message) -> io::Result<()> {
        let mut payload = vec![kind];
        payload.extend_from_slice(&message.encode_to_vec());
        write_frame(&mut self.out, self.sidecar.as_mut(), &payload)
    }

    /// Adds a key-value pair. Keys must be added in order.
    pub fn write_pair(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        push_pair(&mut self.frame, key, value)?;
        if self.frame.len() >= TARGET_FRAME_BYTES {
            self.flush_pairs()
        } else {
            Ok(())
        }
    }

    fn flush_pairs(&mut self) -> io::Result<()> {
        if self.frame.len() > 1 {
            write_frame(&mut self.out, self.sidecar.as_mut(), &self.frame)?;
            self.unsynced_bytes += self.frame.len();
            self.frame.truncate(1);
        }
        if self.unsynced_bytes >= SYNC_INTERVAL_BYTES {
            self.unsynced_bytes = 0;
            self.out.get_ref().sync_data()?;
        }
        Ok(())
    }

    /// Writes the trailer, syncs the file and gives it its final name.
    pub fn finish(mut self, trailer: &pb::SnapshotHeader, name: &str) -> io::Result<SnapshotFile> {
        self.flush_pairs()?;
        self.write_message(TRAILER_FRAME, trailer)?;
        self.out.flush()?;
        self.sidecar.take().map_or(Ok(()), SidecarWriter::finish)?;
        publish(self.out.get_ref(), &self.temporary, name)
    }
}

/// Deletes an unfinished file. A finished one has already been renamed.
impl Drop for Writer {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.temporary);
    }
}

fn write_frame(
    out: &mut impl Write,
    sidecar: Option<&mut SidecarWriter>,
    payload: &[u8],
) -> io::Result<()> {
    let len = u32::try_from(payload.len()).map_err(invalid)?;
    let head = [len, crc32fast::hash(payload)].map(u32::to_be_bytes);
    out.write_all(head.as_flattened())?;
    out.write_all(payload)?;
    index_frame(sidecar, head.as_flattened(), payload)
}

fn create_sidecar(path: &Path) -> io::Result<SidecarWriter> {
    let mut sidecar = SidecarWriter::create(path)?;
    sidecar.add_bytes(MAGIC)?;
    Ok(sidecar)
}

/// Adds a frame to the sidecar, if there is one.
fn index_frame(sidecar: Option<&mut SidecarWriter>, head: &[u8], payload: &[u8]) -> io::Result<()> {
    let Some(sidecar) = sidecar else {
        return Ok(());
    };
    sidecar.add_bytes(head)?;
    match payload.split_first() {
        Some((&PAIRS_FRAME, pairs)) => {
            sidecar.add_bytes(&[PAIRS_FRAME])?;
            sidecar.add_pairs(pairs)
        }
        _ => sidecar.add_bytes(payload),
    }
}

/// Syncs `file` and durably renames it from `temporary` to `{name}.snap`.
pub fn publish(file: &File, temporary: &Path, name: &str) -> io::Result<SnapshotFile> {
    let dir = temporary
        .parent()
        .ok_or_else(|| invalid("the snapshot path has no parent directory"))?;
    match file.sync_all() {
        // Some file systems report a full disk only on sync. Nothing relies on the file yet.
        Err(error) if durability::is_full(&error) => return Err(error),
        Err(error) => durability::abort_on_sync_failure("snapshot", &error),
        Ok(()) => {}
    }
    let published = SnapshotFile::named(dir, name);
    std::fs::rename(temporary, &published.path)?;
    if let Err(error) = durability::sync_dir(dir) {
        durability::abort_on_sync_failure("snapshot directory", &error);
    }
    Ok(published)
}

/// Returns the space that a pair takes in a snapshot, including its two length fields.
pub(crate) fn pair_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len() + 8) as u64
}

/// Returns the file stem for a snapshot at `applied`. Names sort by log index.
pub fn name(applied: &pb::Applied) -> String {
    let last = applied.last.unwrap_or_default();
    format!("{:020}-{:020}", last.index, last.term)
}

/// Reads a snapshot frame by frame, and verifies each checksum.
pub struct Reader {
    input: BufReader<File>,
    pub header: pb::SnapshotHeader,
    /// Set once all pairs have been read.
    pub trailer: Option<pb::SnapshotHeader>,
    /// Receives every frame that is read. The caller finishes it.
    pub(super) sidecar: Option<SidecarWriter>,
}

impl Reader {
    pub fn open(file: &SnapshotFile) -> io::Result<Reader> {
        Reader::open_with(file, None)
    }

    /// Like [`Reader::open`], but also starts a sidecar if its path is given.
    pub(super) fn open_with(file: &SnapshotFile, sidecar: Option<&Path>) -> io::Result<Reader> {
        let mut input = BufReader::new(File::open(&file.path)?);
        let mut magic = [0; 8];
        read_exact(&mut input, &mut magic)?;
        if &magic != MAGIC {
            return Err(invalid("not a snapshot"));
        }
        let mut sidecar = sidecar.map(create_sidecar).transpose()?;
        let header = match read_frame(&mut input, sidecar.as_mut())? {
            (HEADER_FRAME, payload) => decode::<pb::SnapshotHeader>("snapshot header", &payload)?,
            _ => return Err(invalid("the snapshot has no header")),
        };
        if header.format != FORMAT {
            return Err(invalid(format!(
                "unsupported snapshot format {}; this release supports format {FORMAT}",
                header.format
            )));
        }
        Ok(Reader {
            input,
            header,
            trailer: None,
            sidecar,
        })
    }

    /// Returns the next pairs in key order. At the end, sets `trailer` and returns no pairs.
    pub fn next_pairs(&mut self) -> io::Result<Vec<Pair>> {
        if self.trailer.is_some() {
            return Ok(Vec::new());
        }
        match read_frame(&mut self.input, self.sidecar.as_mut())? {
            (PAIRS_FRAME, payload) => {
                let (mut pairs, mut rest) = (Vec::new(), &payload[..]);
                while !rest.is_empty() {
                    let (key, value) = take_pair(&mut rest)?;
                    pairs.push((payload.slice_ref(key), payload.slice_ref(value)));
                }
                Ok(pairs)
            }
            (TRAILER_FRAME, payload) => {
                self.trailer = Some(decode("snapshot trailer", &payload)?);
                Ok(Vec::new())
            }
            _ => Err(invalid("unknown snapshot frame type")),
        }
    }
}

fn read_exact(input: &mut impl Read, bytes: &mut [u8]) -> io::Result<()> {
    let read = input.read_exact(bytes);
    read.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => invalid("the snapshot is truncated"),
        _ => error,
    })
}

/// Reads and verifies one frame, and returns its type and payload.
fn read_frame(
    input: &mut impl Read,
    sidecar: Option<&mut SidecarWriter>,
) -> io::Result<(u8, Bytes)> {
    let mut head = [0; 8];
    read_exact(input, &mut head)?;
    let mut fields = &head[..];
    let (len, crc) = (fields.get_u32() as usize, fields.get_u32());
    if len == 0 || len > MAX_FRAME_BYTES {
        return Err(invalid("invalid snapshot frame length"));
    }
    let mut payload = vec![0; len];
    read_exact(input, &mut payload)?;
    if crc32fast::hash(&payload) != crc {
        return Err(invalid("a snapshot frame does not match its checksum"));
    }
    index_frame(sidecar, &head, &payload)?;
    let mut payload = Bytes::from(payload);
    let kind = payload.get_u8();
    Ok((kind, payload))
}

/// Makes `file` one of this node's snapshots in `dir`, under its standard name. The file is renamed
/// if it is already in `dir`, and copied otherwise.
pub fn adopt(dir: &Path, file: &SnapshotFile, applied: &pb::Applied) -> io::Result<()> {
    let name = name(applied);
    if *file == SnapshotFile::named(dir, &name) {
        return Ok(());
    }
    if file.path.parent() == Some(dir) {
        return publish(&File::open(&file.path)?, &file.path, &name).map(|_| ());
    }
    let temporary = dir.join(format!("{name}.tmp"));
    std::fs::copy(&file.path, &temporary)?;
    publish(&File::open(&temporary)?, &temporary, &name).map(|_| ())
}

/// Returns the complete snapshots in `dir`, newest first.
pub fn list(dir: &Path) -> io::Result<Vec<SnapshotFile>> {
    let paths = paths_with_extension(dir, "snap")?.into_iter();
    let mut files: Vec<_> = paths.map(|path| SnapshotFile { path }).collect();
    files.sort_by(|a, b| b.path.cmp(&a.path));
    Ok(files)
}

/// Returns the log index of the newest snapshot whose checksums are all valid.
pub(crate) fn newest_valid_index(dir: &Path) -> io::Result<Option<u64>> {
    for file in list(dir)? {
        match verify_checksums(&file) {
            Ok(header) => return Ok(header.applied.unwrap_or_default().last.map(|id| id.index)),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Reads the whole file to verify its checksums, and returns its header.
fn verify_checksums(file: &SnapshotFile) -> io::Result<pb::SnapshotHeader> {
    let mut reader = Reader::open(file)?;
    while reader.trailer.is_none() {
        reader.next_pairs()?;
    }
    Ok(reader.header)
}

/// Returns the size of the newest snapshot, or 0 if there is none.
pub(crate) fn newest_bytes(dir: &Path) -> u64 {
    let newest = list(dir).ok().and_then(|files| files.into_iter().next());
    newest
        .and_then(|file| std::fs::metadata(file.path).ok())
        .map_or(0, |file| file.len())
}

/// Reads the newest snapshot into the page cache, unless it exceeds [`MAX_QUICK_BYTES`]. A start reads
/// thousands of its blocks in sequence, and on a newly mounted volume each would wait for the disk.
pub(crate) fn read_ahead(dir: &Path) -> io::Result<()> {
    const READ_BYTES: usize = 4 << 20;
    let Some(newest) = list(dir)?.into_iter().next() else {
        return Ok(());
    };
    let file = File::open(newest.path)?;
    let len = file.metadata()?.len();
    if len <= MAX_QUICK_BYTES {
        let mut buffer = vec![0; READ_BYTES];
        for offset in (0..len).step_by(READ_BYTES) {
            file.read_at(&mut buffer, offset)?;
        }
    }
    Ok(())
}

/// Computes the ID under which a transfer of `file` can be resumed, from its length and both ends.
///
/// The ID distinguishes snapshots of the same log entry: the trailer contains the state hash, and
/// different framing changes the length or the ends.
pub(crate) fn identify(file: &SnapshotFile) -> io::Result<peer::SnapshotId> {
    let mut input = File::open(&file.path)?;
    let length = input.metadata()?.len();
    let mut digest = Sha256::new();
    digest.update(length.to_be_bytes());
    for from in [0, length.saturating_sub(ID_SAMPLE_BYTES)] {
        let mut sample = Vec::new();
        input.seek(SeekFrom::Start(from))?;
        Read::by_ref(&mut input)
            .take(ID_SAMPLE_BYTES)
            .read_to_end(&mut sample)?;
        digest.update(&sample);
    }
    Ok(peer::SnapshotId {
        digest: Bytes::copy_from_slice(&digest.finalize()),
        length,
    })
}

/// Moves the snapshots that are newer than `valid`, and therefore corrupt, out of `dir`.
pub(crate) fn set_aside_newer(dir: &Path, valid: Option<&SnapshotFile>) -> io::Result<()> {
    let mut newer = list(dir)?
        .into_iter()
        .take_while(|file| Some(file) != valid);
    newer.try_for_each(|file| set_aside::move_file(dir.parent().unwrap_or(dir), &file.path))
}

/// Returns the snapshots in `dir` of which only the sidecar exists. Leaves out received ones, whose
/// names are longer.
pub(super) fn deleted(dir: &Path) -> io::Result<Vec<SnapshotFile>> {
    let name_len = name(&pb::Applied::default()).len();
    let sidecars = paths_with_extension(dir, SIDECAR_EXTENSION)?.into_iter();
    let paths = sidecars.map(|sidecar| sidecar.with_extension("snap"));
    let is_deleted = |path: &PathBuf| {
        path.file_stem().is_some_and(|stem| stem.len() == name_len) && !path.exists()
    };
    Ok(paths
        .filter(is_deleted)
        .map(|path| SnapshotFile { path })
        .collect())
}

/// Deletes all snapshots but the newest, and the sidecars without a snapshot. With `sweep`, also
/// deletes leftover temporary files.
pub(crate) fn keep_newest(dir: &Path, sweep: bool) -> io::Result<()> {
    for old in list(dir)?.into_iter().skip(1) {
        std::fs::remove_file(old.path)?;
    }
    for sidecar in paths_with_extension(dir, SIDECAR_EXTENSION)? {
        let exists = |extension: &str| sidecar.with_extension(extension).exists();
        if !exists("snap") && !exists(PARTIAL_EXTENSION) {
            std::fs::remove_file(&sidecar)?;
        }
    }
    if sweep {
        for path in unfinished(dir)? {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Returns the temporary files of snapshots that have not been finished.
pub(crate) fn unfinished(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = paths_with_extension(dir, "tmp")?;
    paths.retain(|path| !path.ends_with(LAST_RUN_MARKER) && !path.ends_with(NO_SECRETS_MARKER));
    Ok(paths)
}

/// Returns the entries of `dir` that have the given extension, in no particular order.
pub(super) fn paths_with_extension(dir: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|found| found == extension) {
            paths.push(path);
        }
    }
    Ok(paths)
}
