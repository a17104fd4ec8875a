//! A Bloom filter of the keys in a change layer. Most lookups are for other keys, and a miss in the
//! storage engine costs more than the read from the base that follows it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The filter has 2^25 bits, or 4 MiB. With three million keys, 1.3% of the misses pass it.
const INDEX_BITS: u32 = 25;
const MULTIPLIERS: [u64; 3] = [
    0x9e37_79b9_7f4a_7c15,
    0xc2b2_ae3d_27d4_eb4f,
    0xd6e8_feb8_6659_fd93,
];

/// Uses no memory until its first key.
#[derive(Default)]
pub struct KeyFilter(OnceLock<Box<[AtomicU64]>>);

/// Returns the word and the mask of each bit for `key`.
fn bits(key: &[u8]) -> [(usize, u64); 3] {
    let hash = u64::from(crc32fast::hash(key));
    MULTIPLIERS.map(|multiplier| {
        let index = hash.wrapping_mul(multiplier) >> (u64::BITS - INDEX_BITS);
        ((index / 64) as usize, 1 << (index % 64))
    })
}

impl KeyFilter {
    pub fn insert(&self, key: &[u8]) {
        let words = self.0.get_or_init(|| {
            (0..(1 << INDEX_BITS) / 64)
                .map(|_| AtomicU64::new(0))
                .collect()
        });
        for (word, mask) in bits(key) {
            words[word].fetch_or(mask, Ordering::Release);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.get().is_none()
    }

    pub fn may_contain(&self, key: &[u8]) -> bool {
        self.0.get().is_some_and(|words| {
            bits(key)
                .iter()
                .all(|(word, mask)| words[*word].load(Ordering::Acquire) & mask != 0)
        })
    }
}

#[test]
fn finds_every_key_and_few_others() {
    let (filter, key) = (KeyFilter::default(), |n: u32| {
        format!("tag/v{n}").into_bytes()
    });
    assert!(!filter.may_contain(&key(0)));
    (0..50_000).for_each(|n| filter.insert(&key(n)));
    assert!((0..50_000).all(|n| filter.may_contain(&key(n))));
    assert!(
        (50_000..100_000)
            .filter(|n| filter.may_contain(&key(*n)))
            .count()
            < 10
    );
}
