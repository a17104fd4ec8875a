//! Exposes blob store internals to the fuzz targets. Not for use by other code.

use std::io;
use std::path::PathBuf;

use crate::blobs::disk::checksums;
use crate::blobs::disk::checksums::Checksums;
use crate::blobs::incoming::staging::Staging;
use crate::util::volume::Volume;

/// Returns a staging area in `dir` that belongs to no store.
pub fn staging(dir: PathBuf) -> Staging {
    Staging::new(dir, &Volume::default())
}

/// Returns the content of the checksum file for `blob`.
pub fn checksums(blob: &[u8]) -> Vec<u8> {
    let mut checksums = Checksums::default();
    checksums.update(blob);
    checksums.encode(blob.len() as u64)
}

/// Parses a checksum file into the blob's size and its block checksums.
pub fn read_checksums(file: &[u8]) -> io::Result<(u64, Vec<u32>)> {
    checksums::decode(file)
}
