//! Records the result of a delta transfer in the log and the metrics of the node that started it.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use prometheus_client::metrics::counter::Counter;

use crate::model::oci::Digest;
use crate::util::telemetry::Metrics;

/// The result of a transfer so far. Dropping it counts the transfer.
pub(crate) struct Outcome {
    pub base: Digest,
    metrics: Metrics,
    saved_bytes: Counter,
    has_saved: AtomicBool,
    has_failed: AtomicBool,
}

impl Outcome {
    pub fn new(base: Digest, metrics: &Metrics, saved_bytes: Counter) -> Arc<Outcome> {
        Arc::new(Outcome {
            base,
            metrics: metrics.clone(),
            saved_bytes,
            has_saved: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
        })
    }

    /// Records that the receiver has decoded a frame that was `bytes` shorter than its segment.
    pub fn save(&self, bytes: usize) {
        self.has_saved.store(true, Ordering::Relaxed);
        self.saved_bytes.inc_by(bytes as u64);
    }

    /// Records that either node could not read the base or process a frame.
    pub fn fail(&self, error: &dyn Display) {
        if !self.has_failed.swap(true, Ordering::Relaxed) {
            tracing::info!(base = %self.base, %error, "failed to transfer a delta; the rest of the blob is sent in full");
        }
    }

    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

impl Drop for Outcome {
    fn drop(&mut self) {
        let result = match (*self.has_failed.get_mut(), *self.has_saved.get_mut()) {
            (true, _) => "failed",
            (false, true) => "ok",
            (false, false) => "no_gain",
        };
        self.metrics.record_delta(result);
    }
}
