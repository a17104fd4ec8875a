//! Blob traffic between regions in the cluster status, summed from the counters of the nodes.
//!
//! Nothing is counted twice: only the node that starts a transfer counts the bytes sent and saved.

use std::collections::BTreeMap;

use crate::health::statuses::NodeStatuses;
use crate::health::types::Traffic;
use crate::state::query::NodeInfo;

/// Returns the bytes sent and saved for each pair of regions, sorted by source and destination.
pub(super) fn between_regions(nodes: &[NodeInfo], statuses: &NodeStatuses) -> Vec<Traffic> {
    let mut totals: BTreeMap<(&str, &str), (u64, u64)> = BTreeMap::new();
    for status in statuses.values() {
        for sent in &status.traffic {
            let regions = (sent.from.as_str(), sent.to.as_str());
            let (bytes, _) = totals.entry(regions).or_default();
            *bytes = bytes.saturating_add(sent.bytes);
        }
        for saved in status.savings.iter().flat_map(|savings| &savings.traffic) {
            let regions = (saved.from.as_str(), saved.to.as_str());
            let (_, bytes) = totals.entry(regions).or_default();
            *bytes = bytes.saturating_add(saved.bytes);
        }
    }
    let reports_savings = |node: &NodeInfo| {
        let status = statuses.get(&node.id);
        status.is_some_and(|status| status.savings.is_some())
    };
    let responded = |node: &NodeInfo| statuses.contains_key(&node.id);
    let is_complete = |region: &str| holds_for_region(nodes, region, responded);
    let has_savings = |region: &str| holds_for_region(nodes, region, reports_savings);
    let traffic = totals
        .into_iter()
        .map(|((from, to), (bytes, saved))| Traffic {
            from: from.to_owned(),
            to: to.to_owned(),
            bytes,
            incomplete: !(is_complete(from) && is_complete(to)),
            saved_bytes: (has_savings(from) && has_savings(to)).then_some(saved),
        });
    traffic.collect()
}

/// Returns whether `region` is still a member, and all of its nodes meet `condition`.
fn holds_for_region(
    nodes: &[NodeInfo],
    region: &str,
    condition: impl Fn(&NodeInfo) -> bool,
) -> bool {
    let members = nodes.iter().filter(|node| node.region.as_str() == region);
    let mut members = members.peekable();
    members.peek().is_some() && members.all(condition)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::health::tests::voters;
    use crate::model::proto::peer::v1 as pb;
    use crate::model::topology::NodeId;

    fn counted(from: &str, to: &str, bytes: u64) -> pb::Traffic {
        let (from, to) = (from.to_owned(), to.to_owned());
        pb::Traffic { from, to, bytes }
    }

    /// r1 has pushed 10 bytes to r2, which has also fetched 5 bytes from r1 and pushed 7 to it.
    fn statuses() -> NodeStatuses {
        let status = |traffic, saved| pb::NodeStatusResponse {
            traffic,
            savings: Some(pb::Savings { traffic: saved }),
            ..Default::default()
        };
        let r1 = status(vec![counted("r1", "r2", 10)], vec![counted("r1", "r2", 90)]);
        let r2 = status(vec![counted("r1", "r2", 5), counted("r2", "r1", 7)], vec![]);
        [(NodeId(1), r1), (NodeId(2), r2)].into_iter().collect()
    }

    fn rows(nodes: &[NodeInfo], statuses: &NodeStatuses) -> Value {
        let row = |it: Traffic| json!([it.from, it.to, it.bytes, it.incomplete, it.saved_bytes]);
        let traffic = between_regions(nodes, statuses);
        traffic.into_iter().map(row).collect()
    }

    #[test]
    fn sums_both_ends_for_each_direction() {
        assert_eq!(
            rows(&voters(3), &statuses()),
            json!([["r1", "r2", 15, false, 90], ["r2", "r1", 7, false, 0]])
        );
    }

    #[test]
    fn savings_of_earlier_release_are_unknown() {
        let mut statuses = statuses();
        statuses.get_mut(&NodeId(2)).unwrap().savings = None;
        assert_eq!(
            rows(&voters(2), &statuses),
            json!([["r1", "r2", 15, false, null], ["r2", "r1", 7, false, null]])
        );
    }

    #[test]
    fn counters_of_unreachable_or_removed_region_are_unknown() {
        let mut statuses = statuses();
        statuses.remove(&NodeId(1));
        let expected = json!([["r1", "r2", 5, true, null], ["r2", "r1", 7, true, null]]);
        assert_eq!(rows(&voters(2), &statuses), expected);
        assert_eq!(rows(&voters(2)[1..], &statuses), expected);
    }
}
