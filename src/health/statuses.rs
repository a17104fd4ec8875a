//! The status reports of the nodes, and the replicas that they show to be available.

use std::collections::BTreeMap;

use crate::model::proto::peer::v1::NodeStatusResponse;
use crate::model::topology::NodeId;
use crate::state::query::{NodeInfo, Serving};

/// The status that each node reported. Nodes that did not respond in time are absent.
pub type NodeStatuses = BTreeMap<NodeId, NodeStatusResponse>;

/// Returns the nodes whose replicas can be pulled: those in a region where some node responds, is not
/// shutting down, and can read its storage. A standby serves the bucket of its region's active node.
pub(crate) fn serving(nodes: &[NodeInfo], statuses: &NodeStatuses) -> Serving {
    let can_read = |status: &NodeStatusResponse| {
        let storage = status
            .health
            .as_ref()
            .and_then(|health| health.storage.as_ref());
        let reads = status
            .object_storage
            .as_ref()
            .and_then(|bucket| bucket.read.as_ref());
        !status.is_stopping
            && storage.is_none_or(|storage| storage.stalled_blob_volume.is_empty())
            && reads.is_none_or(|reads| !reads.failing)
    };
    Serving::new(nodes, |region| {
        let mut in_region = nodes.iter().filter(|node| node.region == *region);
        in_region.any(|node| statuses.get(&node.id).is_some_and(can_read))
    })
}
