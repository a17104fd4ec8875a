//! Bounds a cache whose entries expire.

use std::collections::HashMap;

/// Returns whether `cache` can take another entry. If it is full, first drops the expired ones.
pub(crate) fn make_room<K, V>(
    cache: &mut HashMap<K, V>,
    capacity: usize,
    is_live: impl Fn(&V) -> bool,
) -> bool {
    if cache.len() >= capacity {
        cache.retain(|_, value| is_live(value));
    }
    cache.len() < capacity
}
