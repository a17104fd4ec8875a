//! Computes how much of the registry each region stores, and how far behind it is. Performs no I/O.

use crate::health::inputs::StatusInputs;
use crate::health::types::Share;
use crate::state::query::{NodeInfo, RegionShare};

/// The highest ratio of a region that lacks a blob, however small. No display rounds it up to 100%.
const MAX_INCOMPLETE_RATIO: f64 = 0.9999;

impl StatusInputs {
    /// Returns the share of the region whose active node is `node`, if the metadata shows it.
    pub(super) fn share(&self, node: &NodeInfo) -> Option<Share> {
        // A stale node does not know the registry's size, and the records of a node that has not
        // finished its inventory may list files that are gone.
        if self.is_stale || !node.listed && !node.gone {
            return None;
        }
        let counts = self.shares.get(&node.region)?;
        let total_blobs = counts.total_blobs.saturating_sub(self.given_up_blobs);
        Some(Share {
            ratio: ratio(counts, total_blobs),
            stored_blobs: counts.stored_blobs,
            total_blobs,
            pending_blobs: counts.wanted_blobs,
            pending_bytes: counts.wanted_bytes,
            behind_seconds: self.behind_seconds(node, counts),
        })
    }

    fn behind_seconds(&self, node: &NodeInfo, counts: &RegionShare) -> Option<u64> {
        if counts.wanted_blobs == 0 {
            // A region that is cut off can have every blob, and still serve old tags.
            let is_confirmed = self.statuses.contains_key(&node.id)
                && !node.gone
                && !self.reports_staleness(node.id)
                && !self.is_halted(node.id);
            return is_confirmed.then_some(0);
        }
        let reports = self.reports.values();
        let watermarks =
            reports.filter_map(|report| report.complete_as_of_ms.get(node.region.as_str()));
        let age_ms = self.now_ms.saturating_sub(*watermarks.max()?);
        // 0 is reserved for a region that lacks nothing.
        Some((age_ms / 1000).max(1))
    }
}

fn ratio(counts: &RegionShare, total_blobs: u64) -> f64 {
    if counts.stored_blobs >= total_blobs {
        return 1.0;
    }
    let ratio = counts.stored_bytes as f64 / counts.total_bytes.max(1) as f64;
    ratio.min(MAX_INCOMPLETE_RATIO)
}
