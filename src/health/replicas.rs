//! Status details about each region's blobs: repair, migration and integrity checks.

use crate::health::statuses::NodeStatuses;
use crate::health::types::{MovingBlobs, Repair, ScrubState};
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::peer::v1::{RepairProgress, ScrubStatus};
use crate::util::durability::is_too_full_for_blobs;

/// Below this rate, in bytes per second, an estimate would be meaningless: either repair has just
/// started, or the blobs are so small that their size does not determine the time.
const MIN_RATE_FOR_ETA: u64 = 64 << 10;

/// Returns the progress of replica repair. Only the leader runs repair and reports it.
pub fn progress(statuses: &NodeStatuses) -> Option<Repair> {
    let progress = statuses.values().find_map(|status| status.repair);
    progress.map(describe_repair)
}

fn describe_repair(progress: RepairProgress) -> Repair {
    let rate = progress.bytes_per_second;
    Repair {
        blobs_left: progress.blobs_left,
        bytes_left: progress.bytes_left,
        bytes_per_second: rate,
        eta_seconds: (rate >= MIN_RATE_FOR_ETA).then(|| progress.bytes_left / rate),
    }
}

/// Describes a move of a region's blobs between disk and bucket. `obstacle` is the blocking error.
pub fn describe_migration(migration: peer::MovingBlobs) -> MovingBlobs {
    MovingBlobs {
        to_disk: migration.to_disk,
        blobs_left: migration.blobs_left,
        bytes_left: migration.bytes_left,
        obstacle: Some(migration.obstacle).filter(|reason| !reason.is_empty()),
    }
}

/// Summarizes a region's blob integrity checks (scrubs).
pub fn scrub_state(scrub: ScrubStatus) -> ScrubState {
    ScrubState {
        percent: scrub.runs.then_some(scrub.percent),
        last_complete_ms: Some(scrub.last_ended_ms).filter(|at| *at > 0),
        waiting: scrub.waiting,
        lost: scrub.lost,
    }
}

pub fn is_full_of_blobs(status: &peer::NodeStatusResponse) -> bool {
    status.disk_total > 0 && is_too_full_for_blobs(status.disk_total, status.disk_free)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omits_eta_at_low_rates() {
        let progress = |bytes_per_second| RepairProgress {
            blobs_left: 4,
            bytes_left: 10 << 20,
            bytes_per_second,
        };
        assert_eq!(describe_repair(progress(1 << 20)).eta_seconds, Some(10));
        assert_eq!(describe_repair(progress(0)).eta_seconds, None);
        // One small blob in ten seconds would give an estimate of two days.
        assert_eq!(describe_repair(progress(61)).eta_seconds, None);
    }
}
