//! Round-trip times between nodes, and a check that the Raft timing profile suits the longest one
//! between two voters.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::consensus::Profile;
use crate::health::statuses::NodeStatuses;
use crate::model::topology::NodeId;
use crate::state::query::NodeInfo;

/// Round-trip times by source and destination node, as measured by the source.
pub struct RoundTrips(BTreeMap<(NodeId, NodeId), Duration>);

impl RoundTrips {
    pub fn from_statuses(statuses: &NodeStatuses) -> RoundTrips {
        let mut times = BTreeMap::new();
        for (from, status) in statuses {
            for to in &status.round_trips {
                let time = Duration::from_micros(to.microseconds);
                times.insert((*from, NodeId(to.node)), time);
            }
        }
        RoundTrips(times)
    }

    pub fn between(&self, from: NodeId, to: NodeId) -> Option<Duration> {
        self.0.get(&(from, to)).copied()
    }

    /// Returns the times in milliseconds from `region` to each other region, by region name.
    pub fn by_destination(&self, region: &str, nodes: &[NodeInfo]) -> BTreeMap<String, f64> {
        let name_of = |id: NodeId| nodes.iter().find(|node| node.id == id).map(|n| &n.region);
        let from_region = self.0.iter().filter_map(|((from, to), round_trip)| {
            let (from, to) = (name_of(*from)?, name_of(*to)?);
            (from.as_str() == region && from != to)
                .then(|| (to.to_string(), rounded_ms(*round_trip)))
        });
        from_region.collect()
    }

    /// Returns a warning if the longest round trip between two voters is too long for `profile`.
    pub fn warning(
        &self,
        profile: Profile,
        voters: &[NodeId],
        name: impl Fn(NodeId) -> String,
    ) -> Option<String> {
        let between_voters = self
            .0
            .iter()
            .filter(|((from, to), _)| voters.contains(from) && voters.contains(to));
        let ((from, to), longest) = between_voters.max_by_key(|(_, round_trip)| **round_trip)?;
        let advice = profile.advice(*longest)?;
        let (from, to) = (name(*from), name(*to));
        let (a, b) = (from.clone().min(to.clone()), from.max(to));
        Some(format!(
            "the round-trip time between {a} and {b} is {:.0} ms: {advice}",
            rounded_ms(*longest)
        ))
    }
}

/// Converts to milliseconds, rounded to one decimal place.
pub fn rounded_ms(round_trip: Duration) -> f64 {
    (round_trip.as_secs_f64() * 10_000.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::proto::peer::v1::{NodeStatusResponse, RoundTrip};

    fn measured(table: &[(u64, &[(u64, u64)])]) -> RoundTrips {
        let round_trip = |&(node, ms): &(u64, u64)| RoundTrip {
            node,
            microseconds: ms * 1000,
        };
        let status = |to: &[(u64, u64)]| NodeStatusResponse {
            round_trips: to.iter().map(round_trip).collect(),
            ..NodeStatusResponse::default()
        };
        let statuses = table.iter().map(|(from, to)| (NodeId(*from), status(to)));
        RoundTrips::from_statuses(&statuses.collect())
    }

    #[test]
    fn regions_on_one_machine_get_no_advice() {
        let mut inputs = crate::health::tests::three_regions(&[1, 2, 3]);
        inputs.round_trips = measured(&[(1, &[(2, 300)])]);
        for (case, address, warnings) in [
            ("one machine", "127.0.0.1:7000", 0),
            ("separate machines", "192.0.2.1:7000", 1),
        ] {
            inputs.peer_address = address.to_owned();
            assert_eq!(inputs.evaluate().warnings.len(), warnings, "{case}");
        }
    }

    #[test]
    fn warns_if_voters_are_too_distant_for_profile() {
        let round_trips = measured(&[
            (1, &[(2, 20), (3, 90)]),
            (2, &[(1, 20), (3, 151)]),
            (3, &[]),
        ]);
        let name = |id: NodeId| format!("r{}", id.0);
        let voters = [NodeId(1), NodeId(2), NodeId(3)];
        let check = |profile, voters: &[NodeId]| round_trips.warning(profile, voters, name);
        let warning = check(Profile::Continental, &voters).unwrap();
        assert!(
            warning.starts_with("the round-trip time between r2 and r3 is 151 ms"),
            "{warning}"
        );
        assert!(warning.contains("raft.profile to global"), "{warning}");
        assert_eq!(check(Profile::Global, &voters), None);
        // The distance to a learner does not matter.
        assert_eq!(check(Profile::Local, &voters[..2]), None);
    }
}
