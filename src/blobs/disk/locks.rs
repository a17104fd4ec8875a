//! One async lock per digest. Digests share no locks, so a writer that hangs on a stalled volume
//! blocks only the users of its own blob.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use tokio::sync::OwnedMutexGuard;

use crate::model::oci::Digest;
use crate::util::locks::Locked;

type Lock = tokio::sync::Mutex<()>;

/// The locks that are held or awaited.
#[derive(Default)]
pub(crate) struct DigestLocks(Mutex<HashMap<Digest, Weak<Lock>>>);

impl DigestLocks {
    fn locks(&self) -> MutexGuard<'_, HashMap<Digest, Weak<Lock>>> {
        self.0.locked()
    }

    fn get(&self, digest: &Digest) -> Arc<Lock> {
        let mut locks = self.locks();
        if let Some(lock) = locks.get(digest).and_then(Weak::upgrade) {
            return lock;
        }
        if locks.len() == locks.capacity() {
            locks.retain(|_, lock| lock.strong_count() > 0);
        }
        let lock = Arc::default();
        locks.insert(digest.clone(), Arc::downgrade(&lock));
        lock
    }

    pub async fn lock(&self, digest: &Digest) -> OwnedMutexGuard<()> {
        self.get(digest).lock_owned().await
    }

    /// Waits until every lock that is held now has been released.
    pub async fn wait_for_holders(&self) {
        let held: Vec<_> = self.locks().values().filter_map(Weak::upgrade).collect();
        for lock in held {
            drop(lock.lock().await);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::model::oci::Algorithm;

    #[test]
    fn held_lock_blocks_only_its_digest_and_released_locks_are_forgotten() {
        let locks = DigestLocks::default();
        let digest = |n: u32| Digest::of(Algorithm::Sha256, &n.to_be_bytes());
        let try_lock = |n| locks.lock(&digest(n)).now_or_never();
        let held = try_lock(0).unwrap();
        assert!((1..5000).all(|n| try_lock(n).is_some()));
        assert!(locks.locks().len() < 100);
        assert!(try_lock(0).is_none());
        assert!(locks.wait_for_holders().now_or_never().is_none());
        drop(held);
        assert!(locks.wait_for_holders().now_or_never().is_some());
    }
}
