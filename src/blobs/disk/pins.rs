//! Pins protect a blob from deletion while a receipt for it may still be valid (G3).
//!
//! A pin expires in log time, the cluster clock that advances through the Raft log. Pins are kept in
//! memory only.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::model::oci::Digest;
use crate::util::locks::Locked;
use crate::util::tuning::Tuning;

/// The log time until which each blob is pinned. Clones share their state.
#[derive(Clone)]
pub struct Pins {
    ttl_ms: u64,
    until: Arc<Mutex<HashMap<Digest, u64>>>,
}

impl Default for Pins {
    fn default() -> Self {
        Pins::new(Tuning::default().receipt_ttl_ms)
    }
}

impl Pins {
    pub(in crate::blobs) fn new(ttl_ms: u64) -> Pins {
        let until = Arc::default();
        Pins { ttl_ms, until }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Digest, u64>> {
        self.until.locked()
    }

    /// Returns how long a receipt is valid, in milliseconds of log time.
    pub(crate) fn ttl_ms(&self) -> u64 {
        self.ttl_ms
    }

    /// Pins `digest` until log time `until_ms`. Never shortens an existing pin.
    pub fn pin(&self, digest: &Digest, until_ms: u64) {
        let mut pins = self.lock();
        let pin = pins.entry(digest.clone()).or_default();
        *pin = until_ms.max(*pin);
    }

    pub fn pinned_until_ms(&self, digest: &Digest) -> Option<u64> {
        self.lock().get(digest).copied()
    }

    /// Removes the pins that expired before `log_time_ms`.
    pub(crate) fn expire(&self, log_time_ms: u64) {
        self.lock().retain(|_, until| *until >= log_time_ms);
    }
}
