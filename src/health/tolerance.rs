//! Computes how many more regions can fail before pushes stop. Performs no I/O.

use std::collections::BTreeSet;

use crate::model::topology::NodeId;

/// The active node of a region that responds and has no stalled volume.
#[derive(Clone, Copy)]
pub(super) struct LiveNode {
    pub id: NodeId,
    pub votes: bool,
    /// Whether the arbiter would let this voter continue without the other one.
    pub has_arbiter_vote: bool,
    pub accepts_replicas: bool,
}

/// Returns how many more regions can fail while the cluster keeps a quorum and one data region.
/// `live_data_regions` excludes regions that are draining.
pub fn failure_tolerance(voters: usize, live_voters: usize, live_data_regions: usize) -> usize {
    let quorum = voters / 2 + 1;
    let spare_voters = live_voters.saturating_sub(quorum);
    spare_voters.min(live_data_regions.saturating_sub(1))
}

/// Like [`failure_tolerance`], and also considers that the loss of a relay separates the nodes at
/// the ends of a broken link. `broken` has each such pair in both orders.
pub(super) fn with_links(
    voters: usize,
    live: &[LiveNode],
    broken: &BTreeSet<(NodeId, NodeId)>,
) -> usize {
    let live_voters = live.iter().filter(|node| node.votes).count();
    let data_regions = live.iter().filter(|node| node.accepts_replicas).count();
    let has_arbiter = live.iter().any(|node| node.has_arbiter_vote);
    let arbiters = usize::from(has_arbiter);
    let limit = failure_tolerance(voters + arbiters, live_voters + arbiters, data_regions);
    // An arbiter may vote for only one of the two, so it matters which node fails.
    if broken.is_empty() && !has_arbiter {
        return limit;
    }
    let works = |nodes: &[LiveNode]| accepts_pushes(voters, nodes, broken);
    let tolerated = (1..=limit).take_while(|failures| survives(live, 0, *failures, &works));
    tolerated.count()
}

/// Returns whether a connected group of `nodes` has a data region, and a majority of the `voters`
/// or the vote of the arbiter.
pub(super) fn accepts_pushes(
    voters: usize,
    nodes: &[LiveNode],
    broken: &BTreeSet<(NodeId, NodeId)>,
) -> bool {
    connected_groups(nodes.iter().map(|node| node.id), broken)
        .iter()
        .any(|ids| {
            let mut group = nodes.iter().filter(|node| ids.contains(&node.id));
            let has_majority = group.clone().filter(|node| node.votes).count() > voters / 2;
            (has_majority || group.clone().any(|node| node.has_arbiter_vote))
                && group.any(|node| node.accepts_replicas)
        })
}

/// Returns whether `works` holds after the loss of any `failures` of `nodes[first..]`.
fn survives(
    nodes: &[LiveNode],
    first: usize,
    failures: usize,
    works: &impl Fn(&[LiveNode]) -> bool,
) -> bool {
    if failures == 0 {
        return works(nodes);
    }
    (first..nodes.len()).all(|lost| {
        let mut remaining = nodes.to_vec();
        remaining.remove(lost);
        survives(&remaining, lost, failures - 1, works)
    })
}

/// Splits `nodes` into the groups whose members reach each other, directly or through relays.
pub(super) fn connected_groups(
    nodes: impl IntoIterator<Item = NodeId>,
    broken: &BTreeSet<(NodeId, NodeId)>,
) -> Vec<Vec<NodeId>> {
    let mut groups: Vec<Vec<NodeId>> = Vec::new();
    for node in nodes {
        let is_linked = |other: &NodeId| !broken.contains(&(node, *other));
        let linked = groups.extract_if(.., |group| group.iter().any(is_linked));
        let merged = linked.flatten().chain([node]).collect();
        groups.push(merged);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tolerance(voters: u64, broken: &[(u64, u64)]) -> usize {
        let node = |id| LiveNode {
            id: NodeId(id),
            votes: true,
            has_arbiter_vote: false,
            accepts_replicas: true,
        };
        let live: Vec<LiveNode> = (1..=voters).map(node).collect();
        let both_orders = broken.iter().flat_map(|&(a, b)| [(a, b), (b, a)]);
        let broken = both_orders.map(|(a, b)| (NodeId(a), NodeId(b))).collect();
        with_links(live.len(), &live, &broken)
    }

    #[test]
    fn loss_of_relay_counts_against_tolerance() {
        assert_eq!(tolerance(3, &[]), 1);
        assert_eq!(tolerance(3, &[(1, 3)]), 0);
        // Any three of the five are still connected.
        assert_eq!(tolerance(5, &[(1, 3)]), 2);
        assert_eq!(tolerance(5, &[(1, 3), (2, 4)]), 2);
        // Without 4 and 5, node 1 is cut off from 2 and 3.
        assert_eq!(tolerance(5, &[(1, 2), (1, 3)]), 1);
        // Node 5 is the only connection between two pairs.
        assert_eq!(tolerance(5, &[(1, 3), (1, 4), (2, 3), (2, 4)]), 0);
    }
}
