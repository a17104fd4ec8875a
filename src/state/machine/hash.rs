//! The state hash, which nodes compare to detect divergence.
//!
//! It is the 256-bit sum of the SHA-256 of every key-value pair, so the cost of an update depends
//! only on the pairs that changed. It excludes the applied record and the stored hash itself.

use std::io;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::db::decode::invalid;
use crate::state::keys;

/// A wrapping 256-bit sum, in little-endian limbs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateHash([u64; 4]);

impl StateHash {
    /// Decodes a stored hash. `None` yields the hash of an empty state.
    pub fn read(stored: Option<Bytes>) -> io::Result<StateHash> {
        let Some(bytes) = stored else {
            return Ok(StateHash::default());
        };
        let Ok(bytes) = bytes[..].try_into() else {
            return Err(invalid("invalid state hash length"));
        };
        Ok(StateHash(to_limbs(bytes)))
    }

    pub fn as_bytes(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(self.0.map(u64::to_le_bytes).as_flattened());
        bytes
    }

    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        if let Some(limbs) = hash_pair(key, value) {
            let mut carry = false;
            for (sum, limb) in self.0.iter_mut().zip(limbs) {
                let (a, c1) = sum.overflowing_add(limb);
                let (b, c2) = a.overflowing_add(u64::from(carry));
                *sum = b;
                carry = c1 || c2;
            }
        }
    }

    pub fn remove(&mut self, key: &[u8], value: &[u8]) {
        if let Some(limbs) = hash_pair(key, value) {
            let mut borrow = false;
            for (sum, limb) in self.0.iter_mut().zip(limbs) {
                let (a, c1) = sum.overflowing_sub(limb);
                let (b, c2) = a.overflowing_sub(u64::from(borrow));
                *sum = b;
                borrow = c1 || c2;
            }
        }
    }
}

/// Returns the hash of one key-value pair, or `None` if the key is excluded from the state hash.
fn hash_pair(key: &[u8], value: &[u8]) -> Option<[u64; 4]> {
    if key == keys::APPLIED.prefix() || key == keys::HASH.prefix() {
        return None;
    }
    let mut hasher = Sha256::new();
    hasher.update((key.len() as u64).to_be_bytes());
    hasher.update(key);
    hasher.update(value);
    Some(to_limbs(hasher.finalize().into()))
}

/// Splits a little-endian 256-bit number, with the least significant limb first.
fn to_limbs(bytes: [u8; 32]) -> [u64; 4] {
    let (parts, _) = bytes.as_chunks();
    std::array::from_fn(|index| u64::from_le_bytes(parts[index]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    proptest! {
        #[test]
        fn hash_is_order_independent_and_reversible(pairs in proptest::collection::vec((any::<[u8; 3]>(), any::<[u8; 2]>()), 0..20)) {
            let (mut forward, mut backward) = (StateHash::default(), StateHash::default());
            pairs.iter().for_each(|(key, value)| forward.add(key, value));
            pairs.iter().rev().for_each(|(key, value)| backward.add(key, value));
            assert_eq!(forward, backward);
            assert_eq!(StateHash::read(Some(Bytes::copy_from_slice(&forward.as_bytes()))).unwrap(), forward);
            pairs.iter().for_each(|(key, value)| forward.remove(key, value));
            assert_eq!(forward, StateHash::default());
        }
    }
}
