//! Queries on openraft's current state, for safety decisions that cannot use its metrics, which lag.

use std::collections::BTreeSet;

use openraft::RaftState;
use tokio::sync::oneshot;

use crate::consensus::node::Raft;
use crate::consensus::raft::types::{Membership, TypeConfig};

/// Runs `read` on openraft's state. Returns `None` if Raft has stopped.
///
/// openraft's `with_raft_state` logs an error when its caller is canceled.
pub async fn inspect<T: Send + 'static>(
    raft: &Raft,
    read: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
) -> Option<T> {
    let (reply, result) = oneshot::channel();
    let request = move |state: &RaftState<TypeConfig>| {
        let _ = reply.send(read(state));
    };
    raft.external_request(request).await.ok()?;
    result.await.ok()
}

/// Returns whether `nodes` include a majority of each voter set. A membership has two sets while it
/// changes.
pub fn is_quorum(membership: &Membership, nodes: &BTreeSet<u64>) -> bool {
    let has_majority =
        |voters: &BTreeSet<u64>| voters.intersection(nodes).count() > voters.len() / 2;
    let voter_sets = membership.get_joint_config();
    !voter_sets.is_empty() && voter_sets.iter().all(has_majority)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::model::topology::Node;

    #[test]
    fn quorum_needs_majority_of_every_voter_set() {
        let check = |sets: &[&[u64]], nodes: &[u64]| {
            let set = |ids: &[u64]| -> BTreeSet<u64> { ids.iter().copied().collect() };
            let members: BTreeMap<u64, Node> = (1..=5).map(|id| (id, Node::default())).collect();
            let sets = sets.iter().copied().map(set).collect();
            is_quorum(&Membership::new(sets, members).unwrap(), &set(nodes))
        };
        assert!(check(&[&[1, 2, 3]], &[1, 3]));
        assert!(!check(&[&[1, 2, 3]], &[1, 4]), "a learner does not count");
        assert!(!check(&[&[1, 2, 3, 4]], &[1, 2]));
        assert!(!check(&[&[1, 2, 3], &[1, 4, 5]], &[1, 2]));
        assert!(check(&[&[1, 2, 3], &[1, 4, 5]], &[1, 2, 5]));
        assert!(!is_quorum(&Membership::default(), &BTreeSet::from([1])));
    }
}
