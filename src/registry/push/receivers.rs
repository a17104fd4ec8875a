//! Chooses the nodes that receive the replicas of a push.

use std::collections::BTreeMap;

use crate::model::topology::{NodeId, RegionName};
use crate::registry::push::replicator::Replicator;

impl Replicator {
    /// Returns whether a node, which may be this one, may be reachable and has working storage.
    pub(super) fn can_receive(&self, node: NodeId) -> bool {
        let peers = &self.node.peers;
        (node == self.node.id() || peers.may_be_reachable(node)) && peers.can_store(node)
    }

    /// Returns the `eligible` peers that can receive a replica, best first: responsive peers before
    /// others, direct links before relayed ones, fast links before slow ones, and then the nearest.
    pub(super) fn receivers<'a>(
        &self,
        eligible: &'a BTreeMap<NodeId, RegionName>,
    ) -> Vec<(NodeId, &'a RegionName)> {
        let peers = &self.node.peers;
        let mut receivers: Vec<_> = (peers.by_distance().into_iter())
            .filter(|node| self.can_receive(*node))
            .filter_map(|node| Some((node, eligible.get(&node)?)))
            .collect();
        receivers.sort_by_cached_key(|&(node, _)| {
            let slowness = self.transfers.pacer(node).slowness();
            (
                !peers.is_responsive(node),
                peers.relays(node).len(),
                slowness,
            )
        });
        receivers
    }
}
