//! Keeps the staging files of fetches that an outage has interrupted, so that the next fetch of the
//! blob continues from them. They are lost when the node restarts.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::blobs::Assembly;
use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::util::locks::Locked;

const TTL: Duration = Duration::from_secs(3600);
const MAX_FILES: usize = 64;
const MAX_BYTES: u64 = 32 << 30;

pub(super) struct Partial {
    digest: Digest,
    size: u64,
    pub assembly: Arc<Assembly>,
    /// The peers that sent the data, which are suspects if the digest does not match.
    pub senders: BTreeSet<NodeId>,
    bytes: u64,
    failed_at: Instant,
}

/// The interrupted fetches, oldest first.
#[derive(Default)]
pub(crate) struct Partials(Mutex<VecDeque<Partial>>);

impl Partials {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Partial>> {
        self.0.locked()
    }

    /// Keeps the file of a failed fetch if it has some, but not all, of the blob's `size`.
    pub(super) fn keep(
        &self,
        digest: &Digest,
        size: u64,
        assembly: &Arc<Assembly>,
        senders: Vec<NodeId>,
    ) {
        let bytes = assembly.bytes();
        if (1..size).contains(&bytes) {
            self.lock().push_back(Partial {
                digest: digest.clone(),
                size,
                assembly: assembly.clone(),
                senders: senders.into_iter().collect(),
                bytes,
                failed_at: Instant::now(),
            });
            self.sweep(MAX_BYTES);
        }
    }

    pub(super) fn take(&self, digest: &Digest, size: u64) -> Option<Partial> {
        let mut partials = self.lock();
        let position = partials
            .iter()
            .position(|partial| partial.digest == *digest)?;
        partials
            .remove(position)
            .filter(|partial| partial.size == size)
    }

    /// Deletes the oldest files until the rest are within the limits, and no larger than `free_bytes`.
    pub fn sweep(&self, free_bytes: u64) {
        let mut partials = self.lock();
        let mut bytes: u64 = partials.iter().map(|partial| partial.bytes).sum();
        while let Some(oldest) = partials.front()
            && (bytes > free_bytes.min(MAX_BYTES)
                || partials.len() > MAX_FILES
                || oldest.failed_at.elapsed() > TTL)
        {
            bytes -= oldest.bytes;
            partials.pop_front();
        }
    }

    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }
}
