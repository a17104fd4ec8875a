//! Fuzzes the delta encoder: the frames of any blob must decode to that blob, against any base.
//!
//! The input is the length of the base (2 bytes), an offset at which the blob's input pauses
//! (2 bytes), the base and the blob. Without a blob, the base is encoded against itself.

#![cfg_attr(fuzzing, no_main)]

use roadstead::registry::fuzzing::delta::{overlap, round_trip};

pub fn run(bytes: &[u8]) {
    let Some((&[a, b, c, d], bytes)) = bytes.split_first_chunk() else {
        return;
    };
    let [base_len, pause] = [[a, b], [c, d]].map(|number| u16::from_le_bytes(number).into());
    let (base, blob) = bytes.split_at(bytes.len().min(base_len));
    let blob = if blob.is_empty() { base } else { blob };
    round_trip(base, blob, &[pause]);
    overlap(base, blob);
}

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| run(bytes));
