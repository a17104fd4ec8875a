//! Fuzzes the delta decoder.
//!
//! If the first byte is even, the rest is the length of a base (2 bytes), the base and a frame. If it
//! is odd, the rest is a token stream, so that the fuzzer reaches the code behind zstd.

#![cfg_attr(fuzzing, no_main)]

use roadstead::registry::fuzzing::delta::{decode, restore_tokens, round_trip};

fn check_frame(base: &[u8], frame: &[u8]) {
    if let Ok(bytes) = decode(base, frame) {
        assert!(!bytes.is_empty());
        assert_eq!(frame[1..5], (bytes.len() as u32).to_le_bytes());
        assert_eq!(frame[5..9], crc32fast::hash(&bytes).to_le_bytes());
    }
}

fn check_tokens(tokens: &[u8]) {
    if let Some(bytes) = restore_tokens(tokens) {
        // The longest code has 15 bits.
        assert!(bytes.len() <= 2 * tokens.len());
        // Mutated tokens yield valid DEFLATE data far more often than mutated bits do.
        round_trip(&[], &bytes, &[]);
    }
}

pub fn run(bytes: &[u8]) {
    match bytes {
        [kind, tokens @ ..] if kind % 2 == 1 => check_tokens(tokens),
        [_, low, high, rest @ ..] => {
            let base_len = u16::from_le_bytes([*low, *high]);
            let (base, frame) = rest.split_at(rest.len().min(base_len.into()));
            check_frame(base, frame);
        }
        _ => {}
    }
}

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| run(bytes));
