//! Writes and verifies the content of a snapshot: every key-value pair of the state in key order,
//! followed by their count and hash.

use std::io;
use std::path::Path;

use bytes::Bytes;

use crate::consensus::snapshot::file;
use crate::consensus::snapshot::file::{Reader, SnapshotFile, Writer};
use crate::db::decode::invalid;
use crate::db::kv::layered::layers::{Layers, Merged};
use crate::db::kv::layered::sidecar::SidecarWriter;
use crate::db::kv::tree::Tree;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::applied::{last_applied, state_hash};
use crate::state::machine::hash::StateHash;

/// Key-value pairs per read. Small, because a value can be a 4 MiB manifest.
const PAGE_SIZE: usize = 16;

fn header(applied: &pb::Applied) -> pb::SnapshotHeader {
    pb::SnapshotHeader {
        format: file::FORMAT,
        applied: Some(applied.clone()),
        ..Default::default()
    }
}

/// Returns the trailer of a snapshot, or fails if its pairs do not hash to `expected`.
fn trailer(
    header: pb::SnapshotHeader,
    hash: StateHash,
    expected: [u8; 32],
) -> io::Result<pb::SnapshotHeader> {
    if hash.as_bytes() != expected {
        return Err(invalid("the metadata does not match its expected hash"));
    }
    Ok(pb::SnapshotHeader {
        state_hash: Bytes::copy_from_slice(&expected),
        ..header
    })
}

/// Writes a snapshot of `tree` to `dir`, without a sidecar. Nothing else may write to the tree
/// meanwhile. Fails with `InvalidData` if the tree does not match its recorded hash.
pub(crate) fn write_tree(dir: &Path, tree: &Tree) -> io::Result<SnapshotFile> {
    let applied = last_applied(tree)?;
    let (name, mut header) = (file::name(&applied), header(&applied));
    let mut writer = Writer::create(dir, &name, &header)?;
    let mut hash = StateHash::default();
    tree.for_each_page(PAGE_SIZE, |page| {
        for (key, value) in &page {
            header.keys += 1;
            hash.add(key, value);
            writer.write_pair(key, value)?;
        }
        Ok(())
    })?;
    writer.finish(&trailer(header, hash, state_hash(tree)?.1)?, &name)
}

/// Writes a snapshot of the state at the last freeze of `layers` to `dir`, with a sidecar. Passes
/// the bytes written so far to `proceed`, and fails with `Interrupted` if that returns false.
///
/// Only the changed pairs are hashed. The others come from a verified snapshot, and are protected
/// by its block checksums.
pub(crate) fn write_merged(
    dir: &Path,
    layers: &Layers,
    proceed: impl Fn(u64) -> bool,
) -> io::Result<(pb::Applied, SnapshotFile)> {
    let applied = layers
        .get_frozen(keys::APPLIED.prefix())?
        .unwrap_or_default();
    let applied = keys::APPLIED.decode(&applied)?;
    let expected = StateHash::read(layers.get_frozen(keys::HASH.prefix())?)?.as_bytes();
    let mut hash = StateHash::read(layers.get_base(keys::HASH.prefix())?)?;
    let (name, mut header) = (file::name(&applied), header(&applied));
    let sidecar = SnapshotFile::named(dir, &name).sidecar();
    let mut writer = Writer::create_with(dir, &name, &header, Some(sidecar.as_path()))?;
    let mut written = 0;
    layers.merge(|role, key, value| {
        if !proceed(written) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        match role {
            Merged::Kept => {}
            Merged::Added => hash.add(key, value),
            Merged::Dropped => {
                hash.remove(key, value);
                return Ok(());
            }
        }
        header.keys += 1;
        written += file::pair_bytes(key, value);
        writer.write_pair(key, value)
    })?;
    let file = writer.finish(&trailer(header, hash, expected)?, &name)?;
    Ok((applied, file))
}

/// Verifies a snapshot and the order of its keys, and writes its sidecar to the path `sidecar`.
pub(crate) fn index(file: &SnapshotFile, sidecar: &Path) -> io::Result<()> {
    let mut reader = Reader::open_with(file, Some(sidecar))?;
    let mut recorded = StateHash::default();
    let trailer = read_verified(&mut reader, |key, value| {
        if key == keys::HASH.prefix() {
            recorded = StateHash::read(Some(Bytes::copy_from_slice(value)))?;
        }
        Ok(())
    })?;
    if trailer.state_hash.as_ref() != recorded.as_bytes().as_slice() {
        return Err(invalid(
            "the snapshot's content does not match its recorded hash",
        ));
    }
    reader.sidecar.map_or(Ok(()), SidecarWriter::finish)
}

/// Verifies the frame checksums, the key count and the state hash, and returns the trailer. Passes
/// each pair to `visit` in key order. The pairs can be trusted only if this returns `Ok`.
pub fn verify_each(
    file: &SnapshotFile,
    visit: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
) -> io::Result<pb::SnapshotHeader> {
    read_verified(&mut Reader::open(file)?, visit)
}

fn read_verified(
    reader: &mut Reader,
    mut visit: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
) -> io::Result<pb::SnapshotHeader> {
    let mut keys = 0;
    let mut hash = StateHash::default();
    loop {
        let pairs = reader.next_pairs()?;
        if let Some(trailer) = reader.trailer.take() {
            if trailer.keys != keys || trailer.state_hash.as_ref() != hash.as_bytes().as_slice() {
                return Err(invalid(
                    "the snapshot's content does not match its recorded hash or key count",
                ));
            }
            return Ok(trailer);
        }
        for (key, value) in &pairs {
            keys += 1;
            hash.add(key, value);
            visit(key, value)?;
        }
    }
}
