//! Warns about learners that slow down the writes of other regions.

use std::time::Duration;

use crate::health::inputs::{StatusInputs, about_node};
use crate::model::conditions::{Condition, codes};
use crate::model::topology::Role;
use crate::state::query::NodeInfo;

/// A learner slows the cluster if its round trip exceeds twice that of the farthest voter by this.
const MIN_DELAY: Duration = Duration::from_millis(150);

impl StatusInputs {
    pub(super) fn learner_conditions(&self) -> impl Iterator<Item = Condition> {
        let learners = self.nodes.iter().filter(|node| node.role == Role::Learner);
        learners.filter_map(|node| {
            if node.is_remote() {
                Some(about_node(
                    codes::LEARNER_HANDOVER,
                    node,
                    self.handover(node)?,
                ))
            } else {
                Some(about_node(
                    codes::LEARNER_DISTANT,
                    node,
                    self.distance(node)?,
                ))
            }
        })
    }

    fn handover(&self, node: &NodeInfo) -> Option<String> {
        let held = self
            .placements
            .iter()
            .filter(|placement| placement.holders.contains(&node.id));
        let replicas: u64 = held.map(|placement| placement.blobs).sum();
        (replicas > 0).then(|| {
            format!(
                "remote region {} has yet to hand over {replicas} replica(s), and writes wait for it until then",
                node.region
            )
        })
    }

    fn distance(&self, node: &NodeInfo) -> Option<String> {
        let from_leader = |to| self.round_trips.between(self.raft.leader?, to);
        let voters = self
            .raft
            .voters
            .iter()
            .filter_map(|voter| from_leader(*voter));
        let (farthest, round_trip) = (voters.max().unwrap_or_default(), from_leader(node.id)?);
        (round_trip > farthest * 2 + MIN_DELAY && !node.draining).then(|| {
            format!(
                "learner {0} is {1} ms from the leader, and every write waits for it; to make it a \
                 cache that delays no other region, run `roadstead region remote {0}`",
                node.region,
                round_trip.as_millis()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::health::round_trips::RoundTrips;
    use crate::health::tests::{placement, with_learner};
    use crate::model::proto::peer::v1::RoundTrip;
    use crate::model::topology::NodeId;
    use crate::state::machine::members::node_info::REMOTE_GRACE_MS;

    #[test]
    fn suggests_the_setting_for_a_distant_learner_and_then_reports_the_handover() {
        let mut inputs = with_learner(&[1, 2, 3, 4]);
        for (learner_ms, expected) in [(300, 0), (600, 1)] {
            let times = [(2, 100), (4, learner_ms)].map(|(node, ms)| RoundTrip {
                node,
                microseconds: ms * 1000,
            });
            inputs.statuses.get_mut(&NodeId(1)).unwrap().round_trips = times.into();
            inputs.round_trips = RoundTrips::from_statuses(&inputs.statuses);
            assert_eq!(inputs.learner_conditions().count(), expected);
        }
        let learner = inputs.nodes.last_mut().unwrap();
        (learner.draining, learner.grace_ms) = (true, REMOTE_GRACE_MS);
        assert_eq!(inputs.learner_conditions().count(), 0);
        assert!(inputs.evaluate().healthy);
        inputs.placements.push(placement(&[1, 2, 4], 5, 500));
        let warnings = Vec::from_iter(inputs.learner_conditions());
        assert!(
            warnings[0].message.contains("hand over 5 replica(s)"),
            "{warnings:?}"
        );
    }
}
