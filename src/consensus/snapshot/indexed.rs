//! Opens a snapshot for lookups by key, and recreates its sidecar or repairs it if necessary.

use std::io;
use std::path::Path;

use crate::consensus::snapshot::file::SnapshotFile;
use crate::consensus::snapshot::{content, file};
use crate::db::kv::layered::sidecar::{Checked, IndexedFile};
use crate::util::durability;

/// Opens `file` with the sidecar at the path `sidecar`. Reads the whole file only if it is suspect,
/// or the sidecar is missing, corrupt or does not match. Fails with `InvalidData` if the file is
/// beyond repair.
pub fn open(file: &SnapshotFile, sidecar: &Path) -> io::Result<IndexedFile> {
    let mismatched = match IndexedFile::open(&file.path, sidecar) {
        Ok(opened) if opened.has_intact_ends() && !opened.is_suspect() => return Ok(opened),
        opened => opened.ok(),
    };
    tracing::info!(path = %file.path.display(), "indexing the metadata snapshot");
    // Verifying comes before repairing, so that a stale sidecar never overwrites a valid file.
    if let Err(error) = content::index(file, sidecar) {
        // A full disk says nothing about the file.
        if durability::is_full(&error) {
            return Err(error);
        }
        let corrupt = mismatched.ok_or(error)?;
        let mut group = 0;
        while corrupt.repair(group)? != Checked::End {
            group += 1;
        }
        content::index(file, sidecar)?;
    }
    IndexedFile::open(&file.path, sidecar)
}

/// Restores a deleted snapshot in `dir` from its sidecar, whose parity holds all of a small one.
pub fn restore_deleted(dir: &Path) -> io::Result<Option<(IndexedFile, SnapshotFile)>> {
    for file in file::deleted(dir)? {
        std::fs::File::create_new(&file.path)?;
        if let Ok(opened) = open(&file, &file.sidecar()) {
            durability::sync_dir(dir)?;
            return Ok(Some((opened, file)));
        }
        std::fs::remove_file(&file.path)?;
    }
    Ok(None)
}
