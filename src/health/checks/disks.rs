//! The volumes of a node: stalled, failing, full, too small or running low.
//!
//! The fault of a standby is only a warning, because its region keeps working.

use crate::health::inputs::{StatusInputs, about_node};
use crate::health::types::{StalledVolume, VolumeKind};
use crate::health::{logs, replicas, volumes};
use crate::model::conditions::{Condition, codes};
use crate::model::proto::peer::v1::NodeStatusResponse;
use crate::model::service::VolumeFault;
use crate::model::space::ADVICE;
use crate::model::topology::Role;
use crate::model::units::bytes;
use crate::state::query::{NodeInfo, RegionShare};
use crate::util::durability::{backfill_capacity, is_too_full_for_manifests};

/// The name of the drill scenario that stalls a blob volume.
pub(crate) const STALLED_DISK_DRILL: &str = "stalled-disk";
/// This much free space is enough for metadata, however large the volume is.
const AMPLE_METADATA_BYTES: u64 = 10 << 30;

impl StatusInputs {
    /// Adds to `all`, which has the conditions that the node reports itself.
    pub(super) fn check_disks(
        &self,
        node: &NodeInfo,
        status: &NodeStatusResponse,
        all: &mut Vec<Condition>,
    ) {
        let is_active = node.target_role() != Role::Standby;
        let is_nearly_full = all.iter().any(|it| codes::DISK_NEARLY_FULL.matches(it));
        // The failure says more than the warning that preceded it.
        all.retain(|it| !(is_nearly_full && codes::DISK_LOW.matches(it)));
        let mut add =
            |code, message| all.push(about_node(code, node, message).failing_if(is_active));
        for volume in volumes::stalled(status) {
            add(
                codes::VOLUME_STALLED,
                self.describe_stall(node, status, &volume),
            );
        }
        let (owner, refuser) = if is_active {
            (format!("region {}", node.region), "the region")
        } else {
            (
                format!("standby {} of region {}", node.id, node.region),
                "the standby",
            )
        };
        let is_full = replicas::is_full_of_blobs(status);
        if is_full {
            let message = format!(
                "the disk of {owner} is full, so {refuser} accepts no pushes or new replicas; \
                 {ADVICE}"
            );
            add(codes::DISK_FULL, message);
        }
        // One condition is enough for a volume that holds both blobs and metadata.
        let (total, free) = (status.meta_total, status.meta_free);
        let is_shared = status.disk_total == total;
        if total > 0 && is_too_full_for_manifests(total, free) {
            if !(is_shared && is_full) {
                let message = format!(
                    "the metadata volume of {owner} is full, so {refuser} accepts no pushes; \
                     expand the volume, or delete images and empty the recycle bin"
                );
                add(codes::METADATA_VOLUME_FULL, message);
            }
        } else if free < (total / 5).min(AMPLE_METADATA_BYTES)
            && !(is_shared && (is_full || is_nearly_full))
        {
            let message = format!(
                "the metadata volume of {owner} has only {} MiB free, apart from the space for its \
                 next snapshot; expand the volume",
                free >> 20
            );
            add(codes::METADATA_VOLUME_LOW, message);
        }
        if let Some(message) = logs::of_node(node, status).as_ref().and_then(logs::warning) {
            add(codes::SNAPSHOT_OVERDUE, message);
        }
        if !is_full {
            all.extend(self.too_small_disk(node, status));
        }
    }

    /// Warns if the blobs that the node's region has yet to receive do not fit on its disk.
    fn too_small_disk(&self, node: &NodeInfo, status: &NodeStatusResponse) -> Option<Condition> {
        let is_in_bucket = status.store > 0;
        if !node.keeps_blobs() || is_in_bucket || status.disk_total == 0 {
            return None;
        }
        let region = &node.region;
        let share = RegionShare::of(region, &self.placements, &self.placement_rules, &self.nodes);
        let capacity = backfill_capacity(status.disk_total, status.disk_free);
        (share.wanted_bytes > capacity).then(|| {
            let message = format!(
                "region {region} has yet to receive {}, but its disk has space for only {}; expand \
                 the volume, or limit the region's blobs with the `regions` or `copies` policy",
                bytes(share.wanted_bytes),
                bytes(capacity)
            );
            about_node(codes::DISK_TOO_SMALL, node, message)
        })
    }

    fn describe_stall(
        &self,
        node: &NodeInfo,
        status: &NodeStatusResponse,
        volume: &StalledVolume,
    ) -> String {
        let (region, id) = (&node.region, node.id);
        let show = |path: Option<&String>| {
            let path = path.filter(|_| self.is_for_admin);
            path.map_or(String::new(), |path| format!(", directory {path}"))
        };
        let directory = show(volume.directory.as_ref());
        if status.is_blob_volume_absent && volume.kind == VolumeKind::Blobs {
            return format!(
                "the blob volume of region {region} is not mounted (node {id}{directory}), so the \
                 node accepts no pushes; mount it again"
            );
        }
        let report = self.reports.get(&id);
        let (kind, fault) = match volume.kind {
            VolumeKind::Blobs => ("blob", report.and_then(|it| it.blob_volume_fault.as_ref())),
            VolumeKind::Metadata => (
                "metadata",
                report.and_then(|it| it.metadata_volume_fault.as_ref()),
            ),
        };
        if let Some(VolumeFault { directory, error }) = fault {
            return format!(
                "the {kind} volume of region {region} is failing (node {id}{}): {error}, so the \
                 node accepts no pushes; check the disk, its mount and its permissions",
                show(Some(directory))
            );
        }
        let maintenance = self.maintenance_of(region.as_str());
        let is_drill = maintenance.is_some_and(|it| it.what == STALLED_DISK_DRILL);
        let advice = if is_drill && volume.kind == VolumeKind::Blobs {
            "a drill simulates the stall"
        } else {
            "check the disk, or replace the node"
        };
        format!(
            "the {kind} volume of region {region} is stalled (node {id}{directory}): writes to it \
             hang, so the node accepts no pushes; {advice}"
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::health::tests::{placement, with_learner};
    use crate::model::conditions::codes;
    use crate::model::policy::ALL_COPIES;
    use crate::model::topology::NodeId;

    #[test]
    fn warns_if_the_missing_blobs_do_not_fit() {
        let warns = |copies: u32, free_gib: u64| {
            let mut inputs = with_learner(&[1, 2, 3, 4]);
            inputs.placement_rules.copies = copies;
            inputs.placements = vec![placement(&[1, 2, 3], 9, 50 << 30)];
            let status = inputs.statuses.get_mut(&NodeId(4)).unwrap();
            status.disk_total = 100 << 30;
            status.disk_free = free_gib << 30;
            let conditions = inputs.node_conditions(&inputs.nodes[3]);
            conditions
                .iter()
                .any(|condition| codes::DISK_TOO_SMALL.matches(condition))
        };
        assert!(
            warns(ALL_COPIES, 52),
            "the backfill leaves space for pushes"
        );
        assert!(!warns(ALL_COPIES, 60));
        assert!(!warns(3, 52), "the region receives nothing");
    }
}
