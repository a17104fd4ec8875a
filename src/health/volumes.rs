//! Stalled volumes in the cluster status. A volume is stalled while writes to it hang, or while it
//! is not mounted.

use crate::health::statuses::NodeStatuses;
use crate::health::types::{Node, Region, StalledVolume, VolumeKind};
use crate::model::proto::peer::v1::NodeStatusResponse;

/// The name of the drill scenario that stalls a blob volume.
pub(crate) const STALLED_DISK_DRILL: &str = "stalled-disk";

/// Returns the volumes that a node reports as stalled.
pub(super) fn stalled(status: &NodeStatusResponse) -> Vec<StalledVolume> {
    let health = status.health.as_ref();
    let Some(storage) = health.and_then(|health| health.storage.as_ref()) else {
        return Vec::new();
    };
    let directories = [
        (VolumeKind::Blobs, &storage.stalled_blob_volume),
        (VolumeKind::Metadata, &storage.stalled_metadata_volume),
    ];
    let stalled = directories.into_iter().filter(|(_, dir)| !dir.is_empty());
    let volume = |(kind, directory): (VolumeKind, &String)| StalledVolume {
        kind,
        directory: Some(directory.clone()),
    };
    stalled.map(volume).collect()
}

/// Describes each stalled volume of `node`, which belongs to `region`.
fn describe(region: &Region, node: &Node, statuses: &NodeStatuses) -> Vec<String> {
    let status = node.id.parse().ok().and_then(|id| statuses.get(&id));
    let is_unmounted = status.is_some_and(|status| status.is_blob_volume_absent);
    let describe = |volume: &StalledVolume| {
        let kind = match volume.kind {
            VolumeKind::Blobs => "blob",
            VolumeKind::Metadata => "metadata",
        };
        let directory = volume.directory.as_ref();
        let directory = directory.map_or(String::new(), |path| format!(", directory {path}"));
        if is_unmounted && volume.kind == VolumeKind::Blobs {
            return format!(
                "the blob volume of region {} is not mounted (node {}{directory}), so the node accepts no pushes; mount it again",
                region.name, node.id
            );
        }
        let is_drill = region.out_of_service.as_deref() == Some(STALLED_DISK_DRILL);
        let advice = match volume.kind {
            VolumeKind::Blobs if is_drill => "a drill simulates the stall",
            _ => "check the disk, or replace the node",
        };
        format!(
            "the {kind} volume of region {} is stalled (node {}{directory}): writes to it hang, \
             so the node accepts no pushes; {advice}",
            region.name, node.id
        )
    };
    node.stalled_volumes.iter().map(describe).collect()
}

/// Reports the stalled volumes of the region's active node, which make the cluster unhealthy.
pub(super) fn reasons(region: &Region, statuses: &NodeStatuses) -> impl Iterator<Item = String> {
    let active = region.nodes.iter().take(1);
    active.flat_map(|node| describe(region, node, statuses))
}

/// Warns about the stalled volumes of the region's standbys.
pub(super) fn warnings(region: &Region, statuses: &NodeStatuses) -> impl Iterator<Item = String> {
    let standbys = region.nodes.iter().skip(1);
    standbys.flat_map(|node| describe(region, node, statuses))
}
