//! Estimates the size of the next snapshot, without reading the state.
//!
//! Every write counts as growth, so the estimate is an upper bound. A measurement corrects it after
//! deletions.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// The size of a state at some earlier time, and the bytes written since.
pub(super) struct SizeEstimate {
    /// The estimate is this plus `changed`.
    offset: AtomicI64,
    /// The bytes written since the last freeze, which resets the counter.
    changed: Arc<AtomicU64>,
    /// The bytes that the running build has written.
    built: AtomicU64,
}

impl SizeEstimate {
    pub fn new(snapshot_bytes: u64, changed: Arc<AtomicU64>) -> SizeEstimate {
        SizeEstimate {
            offset: snapshot_bytes.cast_signed().into(),
            changed,
            built: AtomicU64::new(0),
        }
    }

    pub fn changed(&self) -> u64 {
        self.changed.load(Ordering::Relaxed)
    }

    pub fn get(&self) -> u64 {
        self.changed()
            .saturating_add_signed(self.offset.load(Ordering::Relaxed))
    }

    /// Returns the bytes that the next snapshot has yet to write.
    pub fn unwritten(&self) -> u64 {
        self.get()
            .saturating_sub(self.built.load(Ordering::Relaxed))
    }

    /// Records that the state had `bytes` when the counter of changes was at `changed`.
    pub fn set(&self, bytes: u64, changed: u64) {
        self.offset.store(
            bytes.cast_signed() - changed.cast_signed(),
            Ordering::Relaxed,
        );
    }

    pub fn set_built(&self, bytes: u64) {
        self.built.store(bytes, Ordering::Relaxed);
    }
}
