//! The common settings of bounded in-memory caches.
//!
//! Any entry can be evicted, so a table that enforces a security limit must not be a [`Cache`].
//! Entries do not expire. A caller that needs an expiry stores the time in the value.

use std::hash::Hash;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};

use quick_cache::sync::DefaultLifecycle;
use quick_cache::{DefaultHashBuilder, OptionsBuilder, UnitWeighter};

const DEFAULT_CAPACITY: usize = 20_000;
/// The share of a cache for entries that were used repeatedly. With the library's default of 97%,
/// expired entries could occupy nearly all of it, and new ones would be evicted before their first use.
const HOT_SHARE: f64 = 0.5;

/// The test override that makes every cache fill sooner.
static MAX_CAPACITY: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Limits the caches that are created from now on.
pub(super) fn limit_capacity(entries: usize) {
    MAX_CAPACITY.store(entries, Ordering::Relaxed);
}

/// A concurrent cache of at most `CAPACITY` entries.
pub(crate) struct Cache<K, V, const CAPACITY: usize = DEFAULT_CAPACITY>(
    quick_cache::sync::Cache<K, V>,
);

impl<K: Eq + Hash, V: Clone, const CAPACITY: usize> Default for Cache<K, V, CAPACITY> {
    fn default() -> Self {
        let options = OptionsBuilder::new()
            .weight_capacity(CAPACITY.min(MAX_CAPACITY.load(Ordering::Relaxed)) as u64)
            .hot_allocation(HOT_SHARE)
            // The default depends on the number of cores, so a simulation would differ between machines.
            .shards(1)
            .build()
            .expect("the capacity is set");
        Cache(quick_cache::sync::Cache::with_options(
            options,
            UnitWeighter,
            DefaultHashBuilder::default(),
            DefaultLifecycle::default(),
        ))
    }
}

impl<K, V, const CAPACITY: usize> Deref for Cache<K, V, CAPACITY> {
    type Target = quick_cache::sync::Cache<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_is_bounded_and_retains_new_entries_and_those_in_use() {
        let cache = Cache::<usize, usize, 1000>::default();
        for key in 0..3000 {
            cache.insert(key, key);
            assert_eq!(cache.get(&0), Some(0));
        }
        assert_eq!(cache.len(), 1000);
        assert!((2600..3000).all(|key| cache.contains_key(&key)));
    }
}
