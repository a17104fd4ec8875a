//! Records the result of a delta transfer in the log and the metrics of the node that started it.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use prometheus_client::metrics::counter::Counter;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::topology::RegionName;
use crate::util::telemetry::Metrics;

/// The result of a transfer so far. Dropping it counts the transfer.
pub(crate) struct Outcome {
    pub base: Digest,
    repository: RepositoryName,
    /// The sending and the receiving region.
    regions: [RegionName; 2],
    metrics: Metrics,
    saved_bytes: Counter,
    has_saved: AtomicBool,
    has_failed: AtomicBool,
}

impl Outcome {
    /// `kind` is the label of the traffic metrics.
    pub fn new(
        base: Digest,
        repository: &RepositoryName,
        [from, to]: [&RegionName; 2],
        kind: &str,
        metrics: &Metrics,
    ) -> Arc<Outcome> {
        Arc::new(Outcome {
            base,
            repository: repository.clone(),
            regions: [from.clone(), to.clone()],
            metrics: metrics.clone(),
            saved_bytes: metrics.saved_between(from, to, kind),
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
            let ([from, to], repository, base) = (&self.regions, &self.repository, &self.base);
            tracing::info!(%from, %to, %repository, %base, %error, "failed to transfer a delta; the rest of the blob is sent in full");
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
