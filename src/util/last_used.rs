//! Tracks when keys, such as accounts or repositories, were last used. The times are kept in
//! memory, so that recording a use never delays a request.
//!
//! The times are reported to the cluster periodically. Unreported times are lost on exit.

use std::collections::HashMap;
use std::hash::Hash;
use std::io;
use std::sync::Mutex;

use crate::util::locks::Locked;

/// How long an unused key stays in memory.
const RETENTION_MS: u64 = 24 * 3600 * 1000;
const MAX_BATCH_SIZE: usize = 500;

/// The last-use time of each key, in milliseconds since the Unix epoch.
pub struct LastUsed<K> {
    at_ms: Mutex<HashMap<K, u64>>,
}

impl<K> Default for LastUsed<K> {
    fn default() -> LastUsed<K> {
        let at_ms = Mutex::default();
        LastUsed { at_ms }
    }
}

impl<K: Clone + Eq + Hash> LastUsed<K> {
    /// Records that `key` was used at `at_ms`.
    pub fn record(&self, key: &K, at_ms: u64) {
        let mut times = self.at_ms.locked();
        match times.get_mut(key) {
            Some(previous) => *previous = at_ms,
            None => drop(times.insert(key.clone(), at_ms)),
        }
    }

    /// Returns the last use of `key` that this process remembers.
    pub fn get(&self, key: &K) -> Option<u64> {
        let times = self.at_ms.locked();
        times.get(key).copied()
    }

    /// Returns the next batch of times to report, and drops keys that have been unused for a day.
    ///
    /// A time is included if it is more than `resolution_ms` later than the one that `reported`
    /// returns for its key.
    pub fn unreported(
        &self,
        now_ms: u64,
        resolution_ms: u64,
        reported: impl Fn(&K) -> io::Result<u64>,
    ) -> io::Result<Vec<(K, u64)>> {
        let cutoff_ms = now_ms.saturating_sub(RETENTION_MS);
        let recorded: Vec<(K, u64)> = {
            let mut times = self.at_ms.locked();
            times.retain(|_, at| *at > cutoff_ms);
            times.iter().map(|(key, at)| (key.clone(), *at)).collect()
        };
        let mut batch = Vec::new();
        for (key, at_ms) in recorded {
            if at_ms > reported(&key)?.saturating_add(resolution_ms) {
                batch.push((key, at_ms));
            }
            if batch.len() == MAX_BATCH_SIZE {
                break;
            }
        }
        Ok(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_newer_times_and_drops_old_keys() {
        let last_used = LastUsed::default();
        let now_ms = 2 * RETENTION_MS;
        for (key, at_ms) in [("new", now_ms), ("told", now_ms), ("old", 1)] {
            last_used.record(&key, at_ms);
        }
        let reported = |key: &&str| Ok(if *key == "told" { now_ms - 10 } else { 0 });
        let unreported = last_used.unreported(now_ms, 10, reported).unwrap();
        assert_eq!(unreported, [("new", now_ms)]);
        assert_eq!(last_used.get(&"old"), None);
    }
}
