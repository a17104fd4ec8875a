//! The queue of registered replicas whose file a request did not find. The inventory checks each of
//! them before it reports a loss.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};

use tokio::sync::Notify;

use crate::model::oci::Digest;
use crate::util::locks::Locked;

/// Further replicas are queued by a later request, or found by the next inventory.
const MAX_QUEUED: usize = 500;

/// A bounded set of replicas that may have lost their file.
#[derive(Default)]
pub(crate) struct MissingFiles {
    queued: Mutex<BTreeSet<Digest>>,
    added: Notify,
}

impl MissingFiles {
    fn queued(&self) -> MutexGuard<'_, BTreeSet<Digest>> {
        self.queued.locked()
    }

    pub fn add(&self, digest: &Digest) {
        let mut queued = self.queued();
        if queued.len() < MAX_QUEUED && queued.insert(digest.clone()) {
            self.added.notify_one();
        }
    }

    /// Waits for an addition, and then empties the queue. The result can be empty.
    pub async fn take(&self) -> BTreeSet<Digest> {
        self.added.notified().await;
        std::mem::take(&mut *self.queued())
    }
}
