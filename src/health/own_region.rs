//! The part of the status that concerns one region, by which its rollouts are judged.

use crate::health::inputs::StatusInputs;
use crate::health::types::{Region, State, Status};
use crate::health::{links, object_storage, replicas, volumes};
use crate::model::rollout::Check;

impl StatusInputs {
    /// Returns each check of this node's `region`, with the reason if it fails.
    pub(crate) fn check_own_region(
        &self,
        status: &Status,
        region: &Region,
    ) -> Vec<(Check, Option<String>)> {
        let name = &region.name;
        let follows = status.leader.is_some() && self.raft.writable && region.catching_up.is_none();
        let quorum = (!follows)
            .then(|| format!("region {name} has no contact with a quorum, or has not caught up"));

        let relayed = status
            .broken_links
            .iter()
            .find(|link| [&link.from, &link.to].contains(&name));
        let separated = status.regions.iter().find(|other| {
            other.name != *name
                && other.state == State::Up
                && !other.round_trips_ms.contains_key(name)
        });
        let separated = separated.map(|other| format!("region {} cannot reach {name}", other.name));

        let unproven = region
            .has_unproven_bucket()
            .then(|| format!("the bucket of region {name} has not responded yet"));
        // Only a write can complete the inventory.
        let inventory = self.active_node_problem(region).filter(|_| follows);
        let blobs = object_storage::reasons(region)
            .pop()
            .or(unproven)
            .or(inventory);

        let full = replicas::full_disk_reason(region).or(replicas::full_metadata_reason(region));
        vec![
            (Check::Quorum, quorum),
            (Check::Links, relayed.map(links::warning).or(separated)),
            (Check::Blobs, blobs),
            (
                Check::Volumes,
                volumes::reasons(region, &self.statuses).next().or(full),
            ),
        ]
    }
}
