//! The arbiter's place in the Raft membership.
//!
//! Invariant: a voter set that has the arbiter has exactly two other voters, and always the same
//! two. Every change of the voters therefore removes the arbiter, and a new pair gets a new object.

use std::collections::{BTreeMap, BTreeSet};

use openraft::ChangeMembers;

use crate::model::topology::{Node, NodeId, Role};

/// openraft's ID of the arbiter. No node has this ID.
pub const ARBITER: u64 = 0;

type Membership = openraft::Membership<u64, Node>;
type Change = ChangeMembers<u64, Node>;

/// Returns the member that stands for the object with this ID.
pub fn to_member(object: u64) -> Node {
    Node {
        peer: object.to_string(),
        role: Role::Witness,
        ..Node::default()
    }
}

/// Returns the ID of the object that a member of [`to_member`] stands for.
pub fn object_of(member: &Node) -> Option<u64> {
    member.peer.parse().ok()
}

/// Returns the ID of the membership's arbiter, if it has one.
pub fn enrolled_object(membership: &Membership) -> Option<u64> {
    membership.get_node(&ARBITER).and_then(object_of)
}

/// Returns whether a change is still adding or removing the arbiter. A quorum then also needs a
/// majority of a voter set without it.
pub fn is_in_transition(membership: &Membership) -> bool {
    let sets = membership.get_joint_config();
    enrolled_object(membership).is_some() && sets.iter().any(|voters| !voters.contains(&ARBITER))
}

/// Returns the voters that are nodes.
pub fn voter_nodes(membership: &Membership) -> impl Iterator<Item = NodeId> {
    let ids = membership.voter_ids();
    ids.filter(|id| *id != ARBITER).map(NodeId)
}

/// Returns the other voter, if `own_id` is one of the two that have an arbiter, or that could get one.
pub fn partner(membership: &Membership, own_id: NodeId) -> Option<NodeId> {
    let voters = match membership.get_joint_config().as_slice() {
        [only] => only,
        joint => joint.iter().find(|voters| voters.contains(&ARBITER))?,
    };
    let is_other = |id: &&u64| **id != ARBITER && **id != own_id.0;
    match Vec::from_iter(voters.iter().filter(is_other))[..] {
        [other] if voters.contains(&own_id.0) => Some(NodeId(*other)),
        _ => None,
    }
}

pub fn add(object: u64) -> Change {
    ChangeMembers::AddVoters(BTreeMap::from([(ARBITER, to_member(object))]))
}

pub fn remove() -> Change {
    let ids = BTreeSet::from([ARBITER]);
    ChangeMembers::Batch(vec![
        ChangeMembers::RemoveVoters(ids.clone()),
        ChangeMembers::RemoveNodes(ids),
    ])
}

/// Extends a change of the voters, so that it also removes the arbiter. Every such change must pass
/// through here. Without an arbiter, the result has the same effect as `change`.
pub fn with_removal(change: Change) -> Change {
    ChangeMembers::Batch(vec![change, remove()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership(sets: &[&[u64]]) -> Membership {
        let mut nodes = BTreeMap::from_iter((1..=4).map(|id| (id, Node::default())));
        if sets.concat().contains(&ARBITER) {
            nodes.insert(ARBITER, to_member(77));
        }
        let sets = sets.iter().map(|ids| ids.iter().copied().collect());
        Membership::new(sets.collect(), nodes).unwrap()
    }

    #[test]
    fn only_two_voters_are_partners() {
        let partner_of_1 = |sets: &[&[u64]]| partner(&membership(sets), NodeId(1)).map(|id| id.0);
        assert_eq!(partner_of_1(&[&[1, 2]]), Some(2));
        assert_eq!(partner_of_1(&[&[ARBITER, 1, 2]]), Some(2));
        assert_eq!(partner_of_1(&[&[ARBITER, 1, 2], &[1, 2, 3]]), Some(2));
        assert_eq!(partner_of_1(&[&[1]]), None);
        assert_eq!(partner_of_1(&[&[2]]), None);
        assert_eq!(partner_of_1(&[&[1, 2, 3]]), None);
        assert_eq!(partner_of_1(&[&[ARBITER, 2, 3]]), None);
        assert_eq!(partner_of_1(&[&[1, 2, 3], &[1, 2]]), None);
    }

    #[test]
    fn the_arbiter_is_in_transition_until_every_voter_set_has_it() {
        assert!(is_in_transition(&membership(&[&[1, 2], &[ARBITER, 1, 2]])));
        assert!(is_in_transition(&membership(&[&[ARBITER, 1, 2], &[1, 2]])));
        assert!(!is_in_transition(&membership(&[&[ARBITER, 1, 2]])));
        assert!(!is_in_transition(&membership(&[&[1, 2]])));
    }

    #[test]
    fn the_arbiter_is_not_a_node() {
        let with_arbiter = membership(&[&[ARBITER, 1, 2]]);
        assert_eq!(enrolled_object(&with_arbiter), Some(77));
        assert!(voter_nodes(&with_arbiter).eq([NodeId(1), NodeId(2)]));
        assert_eq!(enrolled_object(&membership(&[&[1, 2]])), None);
    }
}
