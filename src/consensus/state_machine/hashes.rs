//! Recent hashes of the replicated state, which nodes compare to detect that one has diverged.
//!
//! Every node records a hash after each `Tick`, an entry that the leader appends periodically, so
//! that all nodes have hashes for the same log indexes.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use crate::model::proto::peer::v1::StateHashAt;
use crate::util::locks::Locked;

/// The number of hashes to retain. A node that lags further is compared once it has caught up.
const MAX_HASHES: usize = 32;

/// A bounded list of state hashes, oldest first. Cheap to clone.
#[derive(Clone, Default)]
pub struct RecentHashes(Arc<Mutex<VecDeque<StateHashAt>>>);

impl RecentHashes {
    /// Records the state hash after the entry at `index`, and evicts the oldest one if necessary.
    pub fn note(&self, index: u64, hash: Bytes) {
        let mut hashes = self.lock();
        if hashes.len() == MAX_HASHES {
            hashes.pop_front();
        }
        hashes.push_back(StateHashAt { index, hash });
    }

    /// Discards all hashes, after a snapshot has replaced the state that they describe.
    pub fn clear(&self) {
        self.lock().clear();
    }

    pub fn all(&self) -> Vec<StateHashAt> {
        self.lock().iter().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<StateHashAt>> {
        self.0.locked()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retains_latest_hashes() {
        let hashes = RecentHashes::default();
        for index in 0..MAX_HASHES as u64 + 3 {
            hashes.note(index, Bytes::new());
        }
        let all = hashes.all();
        assert_eq!((all.len(), all[0].index), (MAX_HASHES, 3));
        hashes.clear();
        assert!(hashes.all().is_empty());
    }
}
