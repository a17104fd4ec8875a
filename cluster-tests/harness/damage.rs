//! Damages the files of a node as a bad disk or a careless command would.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use roadstead::model::oci::Digest;

use super::client::sha256;

/// The file that a running node creates for an instant in `blobs/staging` and in blob directories.
pub const PROBE_NAME: &str = ".write-probe";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    FlipStart,
    FlipMiddle,
    FlipEnd,
    Truncate,
    Delete,
}

impl Damage {
    pub const ALL: [Damage; 5] = [
        Damage::FlipStart,
        Damage::FlipMiddle,
        Damage::FlipEnd,
        Damage::Truncate,
        Damage::Delete,
    ];

    /// Ignores the preallocated zeros at the end of the file. Returns false if there is nothing to
    /// damage.
    pub fn apply(self, file: &Path) -> bool {
        if self == Damage::Delete {
            return std::fs::remove_file(file).is_ok();
        }
        let mut bytes = std::fs::read(file).unwrap_or_default();
        // A comparison of slices is fast even without optimization.
        while bytes.ends_with(&[0; 4096]) {
            bytes.truncate(bytes.len() - 4096);
        }
        let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else {
            return false;
        };
        match self {
            Damage::FlipStart => flip_bit(file, 0),
            Damage::FlipMiddle => flip_bit(file, last / 2),
            Damage::FlipEnd => flip_bit(file, last),
            _ => {
                let file = File::options().write(true).open(file).unwrap();
                file.set_len(last as u64 / 2).unwrap();
            }
        }
        true
    }
}

pub fn flip_bit(file: &Path, offset: usize) {
    let file = File::options().read(true).write(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset as u64).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset as u64).unwrap();
}

/// Returns everything under `dir` except directories and the volume probe's file, in order.
pub fn files_under(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.path() {
            path if path.is_dir() => files.extend(files_under(&path)),
            path if path.ends_with(PROBE_NAME) => {}
            path => files.push(path),
        }
    }
    files.sort();
    files
}

/// Returns the digest of each file that holds the log, the vote or a snapshot of a node.
pub fn data_files(data_dir: &Path) -> BTreeMap<PathBuf, Digest> {
    let meta = data_dir.join("meta");
    let files = ["log", "notes", "snapshots"].map(|name| files_under(&meta.join(name)));
    let files = files.into_iter().flatten();
    files
        .chain(["acknowledged", "committed"].map(|name| meta.join(name)))
        .filter(|file| file.extension().is_none_or(|extension| extension != "tmp"))
        .filter_map(|file| Some((file.clone(), sha256(&std::fs::read(file).ok()?))))
        .collect()
}
