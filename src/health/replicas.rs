//! Status details and warnings about each region's storage and availability: replica repair,
//! migration, lost blobs, full disks, unreachable nodes and maintenance.

use crate::health::statuses::NodeStatuses;
use crate::health::types::{MovingBlobs, Region, Repair, ScrubState, State};
use crate::model::lineage::RESTORE_ACTOR;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::peer::v1::{RepairProgress, ScrubStatus};
use crate::model::proto::state::v1::MaintenanceRecord;
use crate::model::rollout::turn_revision;
use crate::model::space::ADVICE;
use crate::state::query::GcPause;
use crate::util::durability::{is_too_full_for_blobs, is_too_full_for_manifests};

/// This much free space is enough for metadata, however large the volume is.
const AMPLE_METADATA_BYTES: u64 = 10 << 30;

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

/// Warns about blobs that have no intact replica and must be restored from outside the cluster.
pub fn lost_warning(region: &Region) -> Option<String> {
    let lost = region.scrub.as_ref().map_or(0, |scrub| scrub.lost);
    let blobs = match lost {
        0 => return None,
        1 => "1 blob".to_owned(),
        n => format!("{n} blobs"),
    };
    let name = &region.name;
    Some(format!(
        "region {name} found {blobs} corrupt or missing, and no region has an intact replica; \
         list the affected images with `roadstead scrub report`"
    ))
}

/// Warns about the unreachable nodes of a region that its other nodes keep available.
pub fn unreachable_node_warnings(region: &Region) -> impl Iterator<Item = String> {
    let is_available = region.state != State::Unreachable;
    let nodes = region.nodes.iter();
    let unreachable = nodes.filter(move |node| is_available && node.state == State::Unreachable);
    unreachable.map(|node| {
        let (id, peer, name) = (&node.id, &node.peer, &region.name);
        format!(
            "node {id} of region {name} is unreachable at {peer}, but the region is still \
             available; restart the node, or remove it permanently: `roadstead region remove-node \
             {name} {id}`"
        )
    })
}

/// Reports a full blob disk. The region still serves the blobs that it stores.
pub fn full_disk_reason(region: &Region) -> Option<String> {
    let (total, free) = (region.disk_total?, region.disk_free?);
    is_too_full_for_blobs(total, free).then(|| {
        let name = &region.name;
        format!(
            "the disk of region {name} is full, so the region accepts no pushes or new replicas; \
             {ADVICE}"
        )
    })
}

/// Reports a full metadata volume, unless it is the blob volume too.
pub fn full_metadata_reason(region: &Region) -> Option<String> {
    let (total, free) = (region.metadata_disk_total?, region.metadata_disk_free?);
    let is_reported = region.disk_total == Some(total) && full_disk_reason(region).is_some();
    (is_too_full_for_manifests(total, free) && !is_reported).then(|| {
        format!(
            "the metadata volume of region {} is full, so the region accepts no pushes; expand \
             the volume, or delete images and empty the recycle bin",
            region.name
        )
    })
}

pub fn is_full_of_blobs(status: &peer::NodeStatusResponse) -> bool {
    status.disk_total > 0 && is_too_full_for_blobs(status.disk_total, status.disk_free)
}

/// Warns about low metadata space before pushes are rejected.
pub fn metadata_volume_warning(region: &Region) -> Option<String> {
    let (total, free) = (region.metadata_disk_total?, region.metadata_disk_free?);
    (free < (total / 5).min(AMPLE_METADATA_BYTES)).then(|| {
        let (name, free) = (&region.name, free >> 20);
        format!(
            "the metadata volume of region {name} has only {free} MiB free, apart from the space \
             for its next snapshot; expand the volume"
        )
    })
}

/// Warns about a drill or maintenance, because a forgotten one keeps clients away from the region.
pub fn out_of_service_warning(maintenance: &MaintenanceRecord) -> String {
    let (region, kind, actor) = (&maintenance.region, &maintenance.what, &maintenance.actor);
    let hint = match kind.as_str() {
        _ if turn_revision(&maintenance.id, region).is_some() => {
            "; this is its turn in a rollout, which ends by itself"
        }
        "maintenance" => "; return it to service with `roadstead maintenance end`",
        _ => "; if its command is no longer running, end it with `roadstead drill abort`",
    };
    // A drill on a link leaves the region in service.
    let is_link_drill = kind.contains("-link");
    let state = if is_link_drill {
        "in a drill"
    } else {
        "out of service"
    };
    format!("region {region} is {state} ({kind}, started by {actor}){hint}")
}

/// Warns that garbage collection is paused, because a forgotten pause fills the disks.
pub fn pause_warning(pause: &GcPause) -> String {
    let actor = &pause.actor;
    let review = if actor == RESTORE_ACTOR {
        "revoke again the secrets that were revoked after the backup, then "
    } else {
        ""
    };
    format!(
        "garbage collection was paused in all regions by {actor}; {review}resume it with `roadstead gc resume`"
    )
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
