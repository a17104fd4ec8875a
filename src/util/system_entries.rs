//! Recognizes the entries that file systems, file servers and file managers add to a directory.
//!
//! Many of them cannot be read or deleted, and a snapshot directory repeats its parent's files. They
//! must not make a directory count as used, and are never listed, changed or deleted. None of the
//! names is a valid tag or part of a repository name.

use std::ffi::OsStr;
use std::path::Path;
use std::{fs, io};

const NAMES: &[&str] = &[
    "lost+found",
    // Snapshots of file servers.
    ".snapshot",
    ".snapshots",
    "~snapshot",
    "#snapshot",
    ".ckpt",
    ".zfs",
    // Synology and QNAP.
    "@eaDir",
    "#recycle",
    "@Recycle",
    "@Recently-Snapshot",
    // macOS.
    ".DS_Store",
    ".DocumentRevisions-V100",
    ".Spotlight-V100",
    ".TemporaryItems",
    ".fseventsd",
    // Windows.
    "$RECYCLE.BIN",
    "System Volume Information",
];
/// Extended attributes of macOS, trash folders, and deleted files that are still open.
const PREFIXES: &[&str] = &["._", ".Trash", ".nfs", ".fuse_hidden"];

/// Returns whether `name` is the name of such an entry.
pub(crate) fn is_system_entry(name: impl AsRef<OsStr>) -> bool {
    let name = name.as_ref().to_str().unwrap_or_default();
    NAMES.contains(&name) || PREFIXES.iter().any(|prefix| name.starts_with(*prefix))
}

/// Like [`fs::read_dir`], but skips these entries.
pub(crate) fn read_dir(
    dir: &Path,
) -> io::Result<impl Iterator<Item = io::Result<fs::DirEntry>> + use<>> {
    let entries = fs::read_dir(dir)?;
    Ok(entries.filter(|entry| match entry {
        Ok(entry) => !is_system_entry(entry.file_name()),
        Err(_) => true,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_skips_only_system_entries() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["lost+found", ".snapshot", ".DS_Store", "._blobs", ".ssh"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        let entries = read_dir(dir.path()).unwrap();
        let names: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        assert_eq!(names, [dir.path().join(".ssh")]);
    }
}
