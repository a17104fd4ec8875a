//! Chooses the node that runs a job. Each node decides from its own state, without coordination.
//!
//! The leader runs every job. If it is a witness, which stores no blobs and can lead indefinitely, a
//! job that needs a registry runs on the first reachable data node, ordered by region name.

use crate::consensus::Metadata;
use crate::model::topology::NodeId;
use crate::state::query::NodeInfo;

/// The assignment of a job to this node.
#[derive(Clone, Copy)]
pub(super) struct Assignment {
    /// A new Raft term restarts the job, because another node may have run it in between.
    pub term: u64,
    /// Whether this node has applied every acknowledged write.
    pub is_fresh: bool,
}

/// Returns the assignment if this node must run the job now, and `None` otherwise.
pub(super) fn current(metadata: &Metadata, needs_registry: bool) -> Option<Assignment> {
    let (leader, term) = metadata.leader_and_term()?;
    let this_node = metadata.identity().node();
    let assignee = if needs_registry {
        let view = metadata.view();
        let is_reachable = |node| node == this_node || metadata.peers().is_reachable(node);
        // If the state is unreadable, the leader runs the job and reports the error.
        match view.nodes() {
            Ok(nodes) => data_node(&nodes, leader, is_reachable)?,
            Err(_) => leader,
        }
    } else {
        leader
    };
    // A partitioned leader does not learn that it was replaced.
    (assignee == this_node && metadata.has_recent_quorum()).then(|| Assignment {
        term,
        is_fresh: metadata.is_fresh(),
    })
}

/// Returns `preferred` if it stores blobs, or else the first live and reachable node that does.
pub(super) fn data_node(
    nodes: &[NodeInfo],
    preferred: NodeId,
    is_reachable: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let is_preferred = |node: &NodeInfo| node.id == preferred && node.keeps_blobs();
    if nodes.iter().any(is_preferred) {
        return Some(preferred);
    }
    let available = |node: &&NodeInfo| node.is_live() && is_reachable(node.id);
    let candidates = nodes.iter().filter(available);
    let first = candidates.min_by_key(|node| (&node.region, node.id));
    first.map(|node| node.id)
}
