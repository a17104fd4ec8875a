//! Measures how long each node has been reporting a stalled disk.
//!
//! Such a node still responds to pings, so the time since its last response does not reveal it. A
//! failing bucket does not count, because it affects all nodes of a region alike.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::model::topology::NodeId;
use crate::net::peers::Peers;
use crate::state::query::NodeInfo;

/// Returns whether `node`, which may be this node, reports that writes to its blob or metadata
/// volume hang.
pub(super) fn has_stalled_disk(peers: &Peers, node: NodeId) -> bool {
    let storage = peers.health(node).and_then(|health| health.storage);
    storage.is_some_and(|storage| {
        !storage.stalled_blob_volume.is_empty() || !storage.stalled_metadata_volume.is_empty()
    })
}

/// The time at which each current stall was first observed.
#[derive(Default)]
pub(super) struct Stalls(HashMap<NodeId, Instant>);

impl Stalls {
    /// Records the current health of `nodes`, and forgets all other nodes.
    pub fn observe(&mut self, peers: &Peers, nodes: &[NodeInfo]) {
        let this_node = peers.identity().node();
        self.record(nodes.iter().map(|node| {
            let is_reachable = node.id == this_node || peers.is_reachable(node.id);
            (
                node.id,
                is_reachable.then(|| has_stalled_disk(peers, node.id)),
            )
        }));
    }

    /// Records whether each node is stalled. `None` stands for an unreachable node, whose stall
    /// continues, so that lost pings do not postpone the reaction to it.
    fn record(&mut self, reports: impl IntoIterator<Item = (NodeId, Option<bool>)>) {
        let stalls = reports.into_iter().filter_map(|(node, is_stalled)| {
            let since = self.0.get(&node).copied();
            match is_stalled {
                Some(true) => Some((node, since.unwrap_or_else(Instant::now))),
                Some(false) => None,
                None => Some((node, since?)),
            }
        });
        self.0 = stalls.collect();
    }

    /// Returns how long the disk of `node` has been stalled, or zero if it is not.
    pub fn stalled_for(&self, node: NodeId) -> Duration {
        self.0.get(&node).map_or(Duration::ZERO, Instant::elapsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_healthy_report_ends_a_stall() {
        let (mut stalls, node) = (Stalls::default(), NodeId(1));
        let (stalled, healthy, unreachable) = (Some(true), Some(false), None);
        for (report, seconds) in [
            (unreachable, 0),
            (stalled, 1),
            (unreachable, 2),
            (stalled, 3),
            (healthy, 0),
            (stalled, 1),
        ] {
            stalls.record([(node, report)]);
            tokio::time::advance(Duration::from_secs(1)).await;
            assert_eq!(stalls.stalled_for(node).as_secs(), seconds);
        }
        stalls.record([]);
        assert_eq!(stalls.stalled_for(node), Duration::ZERO);
    }
}
