//! The status of each vulnerability scanner, on the node that runs the scans.

use std::sync::{Arc, Mutex};

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::model::proto::peer::v1::ScannerStatus;
use crate::util::locks::Locked;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Labels {
    scanner: String,
}

/// Exports the statuses as metrics, and keeps them for the admin API. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScannerMetrics {
    statuses: Arc<Mutex<Vec<ScannerStatus>>>,
    up: Family<Labels, Gauge>,
    queued: Family<Labels, Gauge>,
    failed: Family<Labels, Gauge>,
}

impl ScannerMetrics {
    pub(super) fn register(registry: &mut Registry) -> ScannerMetrics {
        let metrics = ScannerMetrics::default();
        registry.register(
            "scanner_up",
            "Whether the vulnerability scanner is reachable (1) or not (0)",
            metrics.up.clone(),
        );
        registry.register(
            "scanner_queued_images",
            "Number of images that are waiting for a scan or being scanned",
            metrics.queued.clone(),
        );
        registry.register(
            "scanner_failed_images",
            "Number of images whose last scan failed and will be retried",
            metrics.failed.clone(),
        );
        metrics
    }

    pub fn statuses(&self) -> Vec<ScannerStatus> {
        self.statuses.locked().clone()
    }

    /// Replaces the statuses of all scanners.
    pub fn set(&self, new: Vec<ScannerStatus>) {
        let mut statuses = self.statuses.locked();
        let families = [&self.up, &self.queued, &self.failed];
        for old in statuses.drain(..) {
            if !new.iter().any(|status| status.name == old.name) {
                let labels = Labels { scanner: old.name };
                for family in families {
                    family.remove(&labels);
                }
            }
        }
        for status in &new {
            let scanner = status.name.clone();
            let labels = Labels { scanner };
            let values = [status.reachable.into(), status.queued, status.failed];
            for (family, value) in families.into_iter().zip(values) {
                let value = i64::try_from(value).unwrap_or(i64::MAX);
                family.get_or_create(&labels).set(value);
            }
        }
        *statuses = new;
    }
}
