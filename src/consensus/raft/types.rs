//! openraft's type configuration, and conversions between its types and Roadstead's protobuf.
//!
//! Only protobuf is stored or sent, so upgrading openraft cannot change the disk or wire format.
//! Decoding never panics: malformed input is an `InvalidData` error.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

use openraft::entry::RaftEntry;

use crate::consensus::arbiter::member::{ARBITER, enrolled_object, to_member};
use crate::consensus::snapshot::file::SnapshotFile;
use crate::db::decode::invalid;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{Node, Role};

openraft::declare_raft_types!(
    pub TypeConfig:
        D = pb::Command,
        R = pb::Outcome,
        NodeId = u64,
        Node = Node
);
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotOf = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub type Membership = openraft::Membership<u64, Node>;
/// The last entry that a follower accepted, or its reason for rejecting the append.
pub(in crate::consensus) type AppendOutcome = openraft::raft::StreamAppendResult<TypeConfig>;
pub type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;

impl fmt::Display for pb::Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.request {
            Some(id) => write!(f, "command {:016x}/{}/{}", id.node, id.boot, id.seq),
            None => f.write_str("command"),
        }
    }
}

pub fn log_id_to_pb(id: &LogId) -> pb::LogId {
    let leader = id.committed_leader_id();
    pb::LogId {
        term: leader.term,
        node: leader.node_id,
        index: id.index(),
    }
}

pub fn log_id_from_pb(id: &pb::LogId) -> LogId {
    let (term, node_id) = (id.term, id.node);
    LogId::new(LeaderId { term, node_id }, id.index)
}

pub fn vote_to_pb(vote: &Vote) -> pb::Vote {
    pb::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

pub fn vote_from_pb(vote: &pb::Vote) -> Vote {
    Vote {
        leader_id: LeaderId {
            term: vote.term,
            node_id: vote.node,
        },
        committed: vote.committed,
    }
}

/// Converts a message's vote. A missing vote is an error, because no default would be safe.
pub fn required_vote(vote: Option<&pb::Vote>) -> io::Result<Vote> {
    vote.map(vote_from_pb)
        .ok_or_else(|| invalid("the Raft message contains no vote"))
}

pub fn node_to_pb(node: &Node) -> pb::Node {
    pb::Node {
        region: node.region.to_string(),
        peer: node.peer.clone(),
        role: pb::Role::from(node.role).into(),
    }
}

pub fn node_from_pb(node: &pb::Node) -> io::Result<Node> {
    let role = pb::Role::try_from(node.role).unwrap_or(pb::Role::Unspecified);
    let region = node.region.parse().map_err(invalid)?;
    Ok(Node {
        region,
        peer: node.peer.clone(),
        role: Role::from(role),
    })
}

/// The arbiter is a member only in openraft's form. In the result, it is a field of its voter set.
pub fn membership_to_pb(membership: &Membership) -> pb::Membership {
    let arbiter = enrolled_object(membership);
    pb::Membership {
        configs: membership
            .get_joint_config()
            .iter()
            .map(|voters| pb::VoterSet {
                nodes: voters.iter().copied().filter(|id| *id != ARBITER).collect(),
                arbiter: arbiter.filter(|_| voters.contains(&ARBITER)).unwrap_or(0),
            })
            .collect(),
        nodes: membership
            .nodes()
            .filter(|(id, _)| **id != ARBITER)
            .map(|(id, node)| (*id, node_to_pb(node)))
            .collect(),
    }
}

pub fn membership_from_pb(membership: &pb::Membership) -> io::Result<Membership> {
    let mut configs = Vec::new();
    let mut nodes = BTreeMap::new();
    for set in &membership.configs {
        let mut voters = BTreeSet::from_iter(set.nodes.iter().copied());
        if set.arbiter != 0 {
            voters.insert(ARBITER);
            nodes.insert(ARBITER, to_member(set.arbiter));
        }
        configs.push(voters);
    }
    for (id, node) in &membership.nodes {
        nodes.insert(*id, node_from_pb(node)?);
    }
    Membership::new(configs, nodes).map_err(invalid)
}

pub fn stored_membership_to_pb(stored: &StoredMembership) -> pb::StoredMembership {
    pb::StoredMembership {
        id: stored.log_id().as_ref().map(log_id_to_pb),
        membership: Some(membership_to_pb(stored.membership())),
    }
}

pub fn stored_membership_from_pb(stored: &pb::StoredMembership) -> io::Result<StoredMembership> {
    match &stored.membership {
        Some(membership) if !(membership.configs.is_empty() && membership.nodes.is_empty()) => {
            let membership = membership_from_pb(membership)?;
            Ok(StoredMembership::new(
                stored.id.as_ref().map(log_id_from_pb),
                membership,
            ))
        }
        _ => Ok(StoredMembership::default()),
    }
}

pub fn entry_to_pb(entry: &Entry) -> pb::Entry {
    use pb::entry::Payload;
    let payload = match &entry.payload {
        openraft::EntryPayload::Blank => Payload::Blank(pb::Blank {}),
        openraft::EntryPayload::Normal(command) => Payload::Command(command.clone()),
        openraft::EntryPayload::Membership(membership) => {
            Payload::Membership(membership_to_pb(membership))
        }
    };
    pb::Entry {
        id: Some(log_id_to_pb(&entry.log_id())),
        payload: Some(payload),
    }
}

pub fn entry_from_pb(entry: pb::Entry) -> io::Result<Entry> {
    use pb::entry::Payload;
    let id = entry.id.ok_or_else(|| invalid("the log entry has no ID"))?;
    let payload = match entry.payload {
        Some(Payload::Blank(_)) => openraft::EntryPayload::Blank,
        Some(Payload::Command(command)) => openraft::EntryPayload::Normal(command),
        Some(Payload::Membership(membership)) => {
            openraft::EntryPayload::Membership(membership_from_pb(&membership)?)
        }
        None => {
            let index = id.index;
            return Err(invalid(format!(
                "log entry {index} has a type that this release does not support"
            )));
        }
    };
    Ok(Entry::new(log_id_from_pb(&id), payload))
}

/// Builds the record of the last applied entry and the membership at that point.
pub fn applied_to_pb(last: Option<&LogId>, membership: &StoredMembership) -> pb::Applied {
    pb::Applied {
        last: last.map(log_id_to_pb),
        membership: Some(stored_membership_to_pb(membership)),
    }
}

pub fn applied_from_pb(applied: &pb::Applied) -> io::Result<(Option<LogId>, StoredMembership)> {
    let membership = match &applied.membership {
        Some(stored) => stored_membership_from_pb(stored)?,
        None => StoredMembership::default(),
    };
    Ok((applied.last.as_ref().map(log_id_from_pb), membership))
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn the_arbiter_survives_protobuf_without_becoming_a_node() {
        let mut nodes = BTreeMap::from_iter((1..=3).map(|id| (id, Node::default())));
        nodes.insert(ARBITER, to_member(u64::MAX));
        let sets = vec![BTreeSet::from([ARBITER, 1, 2]), BTreeSet::from([1, 2, 3])];
        let membership = Membership::new(sets, nodes).unwrap();

        let encoded = membership_to_pb(&membership).encode_to_vec();
        let stored = pb::Membership::decode(encoded.as_slice()).unwrap();
        let voters = |nodes, arbiter| pb::VoterSet { nodes, arbiter };
        let expected = [voters(vec![1, 2], u64::MAX), voters(vec![1, 2, 3], 0)];
        assert_eq!(stored.configs, expected);
        assert!(!stored.nodes.contains_key(&ARBITER));
        assert_eq!(membership_from_pb(&stored).unwrap(), membership);
    }
}
