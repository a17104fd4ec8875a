//! Metrics for the health of a region's object storage bucket. All are 0 in a region that stores
//! blobs on disk.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::model::proto::peer::v1::{StoreOperationStatus, StoreStatus};
use crate::util::locks::Locked;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Operation {
    operation: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct LastError {
    operation: &'static str,
    code: String,
}

/// The bucket metrics of one node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoreMetrics {
    failing: Family<Operation, Gauge>,
    failures: Family<Operation, Counter>,
    last_error: Family<LastError, Gauge>,
    /// The labels of the current `last_error` series, one per operation.
    last_error_labels: Arc<Mutex<Vec<LastError>>>,
    ownership_conflict: Gauge,
}

fn operations(status: &StoreStatus) -> [(&'static str, StoreOperationStatus); 3] {
    [
        ("read", &status.read),
        ("write", &status.write),
        ("delete", &status.delete),
    ]
    .map(|(name, status)| (name, status.clone().unwrap_or_default()))
}

impl StoreMetrics {
    pub(super) fn register(registry: &mut Registry) -> StoreMetrics {
        let metrics = StoreMetrics::default();
        registry.register(
            "store_failing",
            "Whether the operation is failing on this region's bucket (1) or not (0)",
            metrics.failing.clone(),
        );
        registry.register(
            "store_failures",
            "Number of this node's requests to its bucket that failed after all retries",
            metrics.failures.clone(),
        );
        registry.register(
            "store_last_error_timestamp_seconds",
            "Unix time of the operation's last failure on this region's bucket, or 0 if there is none",
            metrics.last_error.clone(),
        );
        registry.register(
            "store_ownership_conflict",
            "Whether deletion is suspended because another node uses this region's prefix (1) or not (0)",
            metrics.ownership_conflict.clone(),
        );
        metrics.set(&StoreStatus::default(), &StoreStatus::default());
        metrics
    }

    /// Exports the state of the `region`, and the failure counts of this node's `own` requests.
    pub fn set(&self, region: &StoreStatus, own: &StoreStatus) {
        let mut current = Vec::new();
        for (operation, status) in operations(region) {
            let labels = Operation { operation };
            let failing = i64::from(status.failing);
            self.failing.get_or_create(&labels).set(failing);
            // The encoder does not escape label values, and this one may come from another node.
            let mut code = status.last_error_code;
            code.retain(|c| c.is_ascii_alphanumeric());
            let labels = LastError { operation, code };
            let seconds = (status.last_error_ms / 1000).cast_signed();
            self.last_error.get_or_create(&labels).set(seconds);
            current.push(labels);
        }
        let mut previous = self.last_error_labels.locked();
        for stale in previous.iter().filter(|labels| !current.contains(labels)) {
            self.last_error.remove(stale);
        }
        *previous = current;
        for (operation, status) in operations(own) {
            let failures = self.failures.get_or_create(&Operation { operation });
            failures.inner().store(status.failures, Ordering::Relaxed);
        }
        let has_conflict = !region.ownership_conflict.is_empty();
        self.ownership_conflict.set(has_conflict.into());
    }
}
