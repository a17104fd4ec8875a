//! The encoding of the pairs in a base file, and of the location of a block of them.
//!
//! A pair is a key and a value, each preceded by its length as a big-endian `u32`. A block is a run
//! of pairs in key order, and is the unit in which the file is read and verified.

use std::io;

use bytes::{Buf, BufMut};

use crate::db::decode::invalid;

/// The maximum size of a block, unless it consists of a single pair.
const BLOCK_BYTES: usize = 8 << 10;
const LOCATION_BYTES: usize = 16;

/// The position and checksum of a block.
#[derive(Clone, Copy)]
pub struct Location {
    pub offset: u64,
    pub len: u32,
    pub crc: u32,
}

impl Location {
    pub fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(LOCATION_BYTES);
        bytes.put_u64(self.offset);
        bytes.put_u32(self.len);
        bytes.put_u32(self.crc);
        bytes
    }

    pub fn decode(mut bytes: &[u8]) -> io::Result<Location> {
        if bytes.len() != LOCATION_BYTES {
            return Err(invalid("invalid block location"));
        }
        Ok(Location {
            offset: bytes.get_u64(),
            len: bytes.get_u32(),
            crc: bytes.get_u32(),
        })
    }
}

/// Appends a pair to `pairs`.
pub fn push_pair(pairs: &mut Vec<u8>, key: &[u8], value: &[u8]) -> io::Result<()> {
    for field in [key, value] {
        let len = u32::try_from(field.len()).map_err(invalid)?;
        pairs.extend_from_slice(&len.to_be_bytes());
        pairs.extend_from_slice(field);
    }
    Ok(())
}

/// Splits the first pair off `pairs`.
pub fn take_pair<'a>(pairs: &mut &'a [u8]) -> io::Result<(&'a [u8], &'a [u8])> {
    let truncated = || invalid("a key-value pair in the snapshot is truncated");
    let (key, rest) = split_field(pairs).ok_or_else(truncated)?;
    let (value, rest) = split_field(rest).ok_or_else(truncated)?;
    *pairs = rest;
    Ok((key, value))
}

fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk::<4>()?;
    rest.split_at_checked(u32::from_be_bytes(*len) as usize)
}

/// Returns the offset of each pair in `pairs`.
pub fn pair_offsets(pairs: &[u8]) -> io::Result<Vec<u32>> {
    let (mut offsets, mut rest) = (Vec::new(), pairs);
    while !rest.is_empty() {
        offsets.push(u32::try_from(pairs.len() - rest.len()).map_err(invalid)?);
        take_pair(&mut rest)?;
    }
    Ok(offsets)
}

/// Returns the length and the last key of the first block of `pairs`. Fails unless its keys ascend
/// from `previous_key`.
pub fn first_block<'a>(
    pairs: &'a [u8],
    previous_key: Option<&[u8]>,
) -> io::Result<(usize, &'a [u8])> {
    let mut rest = pairs;
    let (mut last_key, _) = take_pair(&mut rest)?;
    let mut is_sorted = previous_key.is_none_or(|previous| previous < last_key);
    let mut len = pairs.len() - rest.len();
    while !rest.is_empty() {
        let (key, _) = take_pair(&mut rest)?;
        let end = pairs.len() - rest.len();
        if end > BLOCK_BYTES {
            break;
        }
        is_sorted &= last_key < key;
        (last_key, len) = (key, end);
    }
    if is_sorted {
        Ok((len, last_key))
    } else {
        Err(invalid("the keys in the snapshot are not sorted"))
    }
}
