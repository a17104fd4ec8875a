//! Metrics for the size of the Raft log and the age of the metadata snapshot.

use std::sync::{Arc, Mutex};

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::util::locks::Locked;

/// The size of a node's Raft log, and the age of its snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogStatus {
    pub bytes: u64,
    pub bytes_since_snapshot: u64,
    /// `None` if there is no snapshot.
    pub snapshot_age_seconds: Option<u64>,
}

/// The log metrics of one node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogMetrics {
    bytes: Gauge,
    bytes_since_snapshot: Gauge,
    snapshot_age_seconds: Gauge,
    latest: Arc<Mutex<Option<LogStatus>>>,
}

impl LogMetrics {
    pub(super) fn register(registry: &mut Registry) -> LogMetrics {
        let metrics = LogMetrics::default();
        for (name, help, gauge) in [
            (
                "metadata_log_bytes",
                "Size of the retained Raft log in bytes",
                &metrics.bytes,
            ),
            (
                "metadata_log_since_snapshot_bytes",
                "Bytes of the Raft log that no snapshot covers yet",
                &metrics.bytes_since_snapshot,
            ),
            (
                "metadata_snapshot_age_seconds",
                "Seconds since the metadata snapshot was written, or since the node started if there is none",
                &metrics.snapshot_age_seconds,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        metrics
    }

    pub fn set(&self, status: LogStatus, uptime_seconds: u64) {
        self.bytes.set(status.bytes.cast_signed());
        self.bytes_since_snapshot
            .set(status.bytes_since_snapshot.cast_signed());
        let age = status.snapshot_age_seconds.unwrap_or(uptime_seconds);
        self.snapshot_age_seconds.set(age.cast_signed());
        *self.latest.locked() = Some(status);
    }

    /// Returns the values that were last set.
    pub fn status(&self) -> Option<LogStatus> {
        *self.latest.locked()
    }
}
