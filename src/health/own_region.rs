//! The part of the status that concerns one region, by which its rollouts are judged.

use crate::health::inputs::StatusInputs;
use crate::health::types::{Region, State};
use crate::health::verdict::Verdict;
use crate::model::conditions::{Code, codes};
use crate::model::rollout::Check;

impl StatusInputs {
    /// Returns each check of this node's `region`, with the reason if it fails.
    pub(crate) fn check_own_region(
        &self,
        Verdict { status, conditions }: &Verdict,
        region: &Region,
    ) -> Vec<(Check, Option<String>)> {
        let (name, nodes) = (&region.name, self.outage_of(&region.name).nodes);
        // The warnings about a standby's volumes do not count, because the region keeps working.
        let find = |codes: &[Code]| {
            let found = self.visible(conditions).find(|it| {
                codes
                    .iter()
                    .any(|code| code.matches(it) && code.severity == it.severity)
                    && nodes.iter().any(|node| it.concerns(*node))
            });
            found.map(|it| it.message.clone())
        };
        let follows = self.has_quorum() && region.catching_up.is_none();
        let quorum = (!follows)
            .then(|| format!("region {name} has no contact with a quorum, or has not caught up"));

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
        let inventory = find(&[codes::ACTIVE_NODE_UNREACHABLE, codes::INVENTORY_UNFINISHED]);
        let blobs = find(&[codes::BUCKET_FAILING, codes::BUCKET_CONFLICT])
            .or(unproven)
            .or(inventory.filter(|_| follows));

        let volumes = [
            codes::VOLUME_STALLED,
            codes::DISK_FULL,
            codes::METADATA_VOLUME_FULL,
        ];
        vec![
            (Check::Quorum, quorum),
            (Check::Links, find(&[codes::LINK_BROKEN]).or(separated)),
            (Check::Blobs, blobs),
            (Check::Volumes, find(&volumes)),
        ]
    }
}
