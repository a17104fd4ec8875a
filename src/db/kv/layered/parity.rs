//! XOR parity for a base file. Performs no I/O.
//!
//! The file is divided into groups of 4 MiB, and each group into stripes of 64 KiB. Even and odd
//! stripes have separate parity, so any 64 contiguous KiB of a group can be restored.
//!
//! The record of a group consists of the two parity stripes, the CRC-32 of each stripe, and the
//! CRC-32 of the record itself.

use std::ops::Range;

pub const STRIPE_BYTES: usize = 64 << 10;
const STRIPES_PER_GROUP: usize = 64;
/// The number of parity stripes per group.
const LANES: usize = 2;
pub const GROUP_BYTES: usize = STRIPES_PER_GROUP * STRIPE_BYTES;
const PARITY_BYTES: usize = LANES * STRIPE_BYTES;
const CRC_BYTES: usize = 4;
pub const RECORD_BYTES: usize = PARITY_BYTES + (STRIPES_PER_GROUP + 1) * CRC_BYTES;

fn crc(bytes: &[u8]) -> [u8; CRC_BYTES] {
    crc32fast::hash(bytes).to_be_bytes()
}

/// XORs `source` into the start of `target`. Uses wide words, because debug builds do not vectorize.
fn xor(target: &mut [u8], source: &[u8]) {
    let (target_words, target_tail) = target[..source.len()].as_chunks_mut::<16>();
    let (words, tail) = source.as_chunks::<16>();
    for (target, word) in target_words.iter_mut().zip(words) {
        *target = (u128::from_ne_bytes(*target) ^ u128::from_ne_bytes(*word)).to_ne_bytes();
    }
    for (target, byte) in target_tail.iter_mut().zip(tail) {
        *target ^= *byte;
    }
}

/// Returns the record of `group`. The last group of a file may be short.
pub fn encode(group: &[u8]) -> Vec<u8> {
    let mut record = vec![0; PARITY_BYTES];
    for (number, stripe) in group.chunks(STRIPE_BYTES).enumerate() {
        xor(&mut record[(number % LANES) * STRIPE_BYTES..], stripe);
        record.extend(crc(stripe));
    }
    record.resize(RECORD_BYTES - CRC_BYTES, 0);
    let checksum = crc(&record);
    record.extend(checksum);
    record
}

pub fn is_intact(record: &[u8]) -> bool {
    let split = record.split_last_chunk::<CRC_BYTES>();
    split.is_some_and(|(content, checksum)| crc(content) == *checksum)
}

/// Restores the corrupt stripes of `group` from its intact `record`, and returns their positions.
/// Returns `None` if too many are corrupt.
pub fn restore(record: &[u8], group: &mut [u8]) -> Option<Vec<Range<usize>>> {
    let (len, count) = (group.len(), group.len().div_ceil(STRIPE_BYTES));
    let stripe = |number: usize| number * STRIPE_BYTES..len.min((number + 1) * STRIPE_BYTES);
    let (crcs, _) = record[PARITY_BYTES..].as_chunks::<CRC_BYTES>();
    let mut restored = Vec::new();
    for (number, expected) in crcs.iter().enumerate().take(count) {
        if crc(&group[stripe(number)]) == *expected {
            continue;
        }
        let lane = number % LANES;
        let mut bytes = record[lane * STRIPE_BYTES..][..STRIPE_BYTES].to_vec();
        for other in (lane..count)
            .step_by(LANES)
            .filter(|other| *other != number)
        {
            xor(&mut bytes, &group[stripe(other)]);
        }
        bytes.truncate(stripe(number).len());
        if crc(&bytes) != *expected {
            return None;
        }
        group[stripe(number)].copy_from_slice(&bytes);
        restored.push(stripe(number));
    }
    Some(restored)
}
