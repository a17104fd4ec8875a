//! Whether a region has been waiting for a replica for too long.

use crate::health::inputs::StatusInputs;
use crate::health::types::{Region, State};
use crate::model::conditions::{Condition, codes};

const MAX_MINUTES_BEHIND: u64 = 15;

impl StatusInputs {
    pub(super) fn check_behind(&self, regions: &[Region], all: &mut Vec<Condition>) {
        // If no node knows the age, the replica has been missing for as long as any has observed it.
        let reports = self.reports.values();
        let tracked_since_ms = reports.filter_map(|report| report.tracks_replicas_since_ms);
        let tracked_seconds = tracked_since_ms
            .min()
            .map(|since_ms| self.now_ms.saturating_sub(since_ms) / 1000);
        for region in regions {
            let lacking = region.share.as_ref();
            let Some(share) = lacking.filter(|share| share.pending_blobs > 0) else {
                continue;
            };
            let seconds = share.behind_seconds.or(tracked_seconds);
            // An unreachable region has its own condition.
            if seconds > Some(MAX_MINUTES_BEHIND * 60) && region.state != State::Unreachable {
                // A message that changed with the age would make peers request this status again.
                let message = format!(
                    "region {} is more than {MAX_MINUTES_BEHIND} minutes behind, so it needs other \
                     regions to serve some images; check its disk and its links",
                    region.name
                );
                all.push(self.about_region(codes::REGION_BEHIND, &region.name, message));
            }
        }
    }
}
