//! Block checksums, which let a read verify part of a blob without hashing all of it.
//!
//! The `.crc` file next to a blob holds a magic number, the blob's size, a CRC-32 for each 64
//! KiB block, and a CRC-32 of all that. Integers are big-endian.

use std::fs::File;
use std::io;
use std::io::Read;
use std::path::Path;

use crate::model::oci::{Algorithm, Digest, Hasher};

pub const BLOCK_BYTES: usize = 64 << 10;
const MAGIC: &[u8; 8] = b"RSBLOCK1";

/// Returns whether a blob on disk gets a checksum file. The digest verifies a blob of one block.
pub fn are_stored(size: u64) -> bool {
    size > BLOCK_BYTES as u64
}

/// Returns the `InvalidData` error by which callers recognize corruption.
pub fn corruption_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Computes the block checksums of a blob incrementally.
#[derive(Clone, Default)]
pub struct Checksums {
    blocks: Vec<u32>,
    current: crc32fast::Hasher,
    current_len: usize,
}

impl Checksums {
    pub fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (head, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - self.current_len));
            self.current.update(head);
            self.current_len += head.len();
            if self.current_len == BLOCK_BYTES {
                self.finish_block();
            }
            bytes = rest;
        }
    }

    fn finish_block(&mut self) {
        self.blocks
            .push(std::mem::take(&mut self.current).finalize());
        self.current_len = 0;
    }

    /// Returns the content of the checksum file for a blob of `size` bytes.
    pub fn encode(mut self, size: u64) -> Vec<u8> {
        if self.current_len > 0 {
            self.finish_block();
        }
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&size.to_be_bytes());
        self.blocks
            .iter()
            .for_each(|crc| bytes.extend_from_slice(&crc.to_be_bytes()));
        let file_crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&file_crc.to_be_bytes());
        bytes
    }
}

/// Returns the length of the checksum file for a blob of `size` bytes.
pub fn encoded_len(size: u64) -> u64 {
    8 + 8 + 4 * size.div_ceil(BLOCK_BYTES as u64) + 4
}

/// Parses a checksum file into the blob's size and its block checksums.
pub fn decode(bytes: &[u8]) -> io::Result<(u64, Vec<u32>)> {
    let (body, file_crc) = bytes
        .split_last_chunk::<4>()
        .ok_or_else(|| corruption_error("block checksums are truncated"))?;
    if crc32fast::hash(body) != u32::from_be_bytes(*file_crc) || !body.starts_with(MAGIC) {
        return Err(corruption_error("block checksums are corrupt"));
    }
    let (size, crcs) = body[MAGIC.len()..]
        .split_first_chunk::<8>()
        .ok_or_else(|| corruption_error("block checksums are truncated"))?;
    let (crcs, _) = crcs.as_chunks();
    let crcs = crcs.iter().copied().map(u32::from_be_bytes);
    Ok((u64::from_be_bytes(*size), crcs.collect()))
}

/// Reads `file` from its current position to the end. Returns the hash state, the block checksums
/// and the number of bytes read.
pub fn hash_file(mut file: &File, algorithm: Algorithm) -> io::Result<(Hasher, Checksums, u64)> {
    let mut checksums = Checksums::default();
    let mut hasher = Hasher::new(algorithm);
    let mut buffer = vec![0; BLOCK_BYTES];
    let mut size = 0;
    loop {
        let n = file.read(&mut buffer)?;
        if n == 0 {
            return Ok((hasher, checksums, size));
        }
        hasher.update(&buffer[..n]);
        checksums.update(&buffer[..n]);
        size += n as u64;
    }
}

/// Returns whether the content of the file at `path` matches `digest`.
pub fn has_digest(path: &Path, digest: &Digest) -> io::Result<bool> {
    let (hasher, _, _) = hash_file(&File::open(path)?, digest.algorithm())?;
    Ok(hasher.finish() == *digest)
}
