//! The quarantine directory, `ROOT/quarantine`. Corrupt blobs are moved there and retained for a
//! while, so that an operator can inspect them or salvage data that has no other replica.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::blobs::disk::files::if_exists;
use crate::model::oci::{Algorithm, Digest};

const DIR: &str = "quarantine";

/// A file in quarantine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quarantined {
    /// The digest under which the file was stored, which its content failed to match.
    pub digest: Digest,
    pub size: u64,
    /// When the file was quarantined (its ctime), in Unix milliseconds.
    pub since_ms: u64,
}

pub fn path(root: &Path, digest: &Digest) -> PathBuf {
    root.join(DIR).join(digest.hex())
}

/// Parses a file name, which has only the digest's hex digits. Their number implies the algorithm.
fn parse_file_name(name: &str) -> Option<Digest> {
    let mut algorithms = [Algorithm::Sha256, Algorithm::Sha512].into_iter();
    let algorithm = algorithms.find(|algorithm| algorithm.hex_len() == name.len())?;
    format!("{}:{name}", algorithm.as_str()).parse().ok()
}

fn ctime_ms(metadata: &Metadata) -> u64 {
    let ms = metadata.ctime().saturating_mul(1000) + metadata.ctime_nsec() / 1_000_000;
    u64::try_from(ms).unwrap_or(0)
}

/// Returns all quarantined files, sorted by digest.
pub fn list(root: &Path) -> io::Result<Vec<Quarantined>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(root.join(DIR))? {
        let entry = entry?;
        let name = entry.file_name().into_string().unwrap_or_default();
        let Some(digest) = parse_file_name(&name) else {
            continue;
        };
        let Some(metadata) = if_exists(entry.metadata())? else {
            continue;
        };
        entries.push(Quarantined {
            digest,
            size: metadata.len(),
            since_ms: ctime_ms(&metadata),
        });
    }
    entries.sort_by(|a, b| a.digest.cmp(&b.digest));
    Ok(entries)
}

/// Returns when the blob was quarantined in Unix milliseconds, or `None` if it is not in
/// quarantine.
pub fn since_ms(root: &Path, digest: &Digest) -> io::Result<Option<u64>> {
    if_exists(fs::metadata(path(root, digest)).map(|metadata| ctime_ms(&metadata)))
}
