//! Broken links in the cluster status. A link is broken if a node reaches a peer only through other
//! nodes, which relay its connections.

use std::collections::BTreeSet;

use crate::health::statuses::NodeStatuses;
use crate::health::types::BrokenLink;
use crate::model::topology::NodeId;

/// Returns the source, destination and relays of each relayed route that the nodes report.
fn relayed_routes(statuses: &NodeStatuses) -> impl Iterator<Item = (NodeId, NodeId, &[u64])> {
    statuses.iter().flat_map(|(from, status)| {
        let routes = status.health.iter().flat_map(|health| &health.routes);
        let relayed = routes.filter(|route| !route.relays.is_empty());
        relayed.map(|route| (*from, NodeId(route.node), route.relays.as_slice()))
    })
}

/// Returns the broken links by region, sorted by source and destination.
pub(super) fn broken(statuses: &NodeStatuses, name: impl Fn(NodeId) -> String) -> Vec<BrokenLink> {
    let links = relayed_routes(statuses).map(|(from, to, relays)| BrokenLink {
        from: name(from),
        to: name(to),
        relays: relays.iter().map(|relay| name(NodeId(*relay))).collect(),
    });
    links.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns each pair of nodes whose link is broken in either direction, in both orders.
pub(super) fn broken_pairs(statuses: &NodeStatuses) -> BTreeSet<(NodeId, NodeId)> {
    let pairs = relayed_routes(statuses).flat_map(|(from, to, _)| [(from, to), (to, from)]);
    pairs.collect()
}

pub(super) fn warning(link: &BrokenLink) -> String {
    let (from, to, relays) = (&link.from, &link.to, link.relays.join(", "));
    format!(
        "the link from {from} to {to} is broken or has only recently recovered; traffic is relayed \
         through {relays}; if this persists, check the network and firewalls between {from} and {to}"
    )
}
