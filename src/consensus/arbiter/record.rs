//! The content of the arbiter's object, and the rules for changing it. Performs no I/O.
//!
//! Invariant: the holder has every committed entry. Without a holder, both voters have.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::consensus::raft::types::{LeaderId, LogId};
use crate::model::fault::Fault;
use crate::model::topology::NodeId;

/// A leader or candidate. The order is openraft's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Ballot {
    term: u64,
    node: u64,
}

impl From<LeaderId> for Ballot {
    fn from(leader: LeaderId) -> Ballot {
        Ballot {
            term: leader.term,
            node: leader.node_id,
        }
    }
}

/// The ID of a log entry. The order is openraft's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Position {
    leader: Ballot,
    index: u64,
}

impl From<LogId> for Position {
    fn from(entry: LogId) -> Position {
        Position {
            leader: entry.leader_id.into(),
            index: entry.index,
        }
    }
}

/// The content of the object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The random ID that the membership has for this object.
    pub id: u64,
    /// Rises with each write. An ETag can be a hash of the content, so without the counter a
    /// delayed write could match again.
    pub counter: u64,
    /// The last writer.
    vote: Ballot,
    /// Whether the last writer may be ahead of the other voter.
    is_held: bool,
    /// An entry that every voter who may take over has synced. It reveals an old copy of a disk.
    last_entry: Option<Position>,
    /// Set by `roadstead recover`.
    pub is_retired: bool,
}

/// What a candidate knows about itself.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    pub id: LeaderId,
    pub last_entry: Option<LogId>,
    /// Whether it has applied its own `Boot` entry, which proves that its disk is not an old copy.
    pub is_boot_applied: bool,
}

impl Record {
    pub fn new(id: u64) -> Record {
        Record {
            id,
            counter: 0,
            vote: Ballot::default(),
            is_held: false,
            last_entry: None,
            is_retired: false,
        }
    }

    pub fn decode(content: &[u8]) -> serde_json::Result<Record> {
        serde_json::from_slice(content)
    }

    pub fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self).expect("a record has only numbers and booleans");
        json.into()
    }

    /// Returns the only voter that may take over, or `None` if either may.
    pub fn holder(&self) -> Option<NodeId> {
        self.is_held.then_some(NodeId(self.vote.node))
    }

    /// Returns whether `node` is known to have every committed entry, as far as the holder tells.
    pub fn is_current(&self, node: NodeId, is_boot_applied: bool) -> bool {
        let holder = self.holder();
        let holder = holder.filter(|_| !Fault::IgnoresArbiterHolder.is_injected());
        holder.map_or(is_boot_applied, |holder| holder == node)
    }

    /// Returns whether a later leader or candidate than `leader` has written the object.
    pub fn supersedes(&self, leader: LeaderId) -> bool {
        self.vote > Ballot::from(leader) && !Fault::IgnoresArbiterTerm.is_injected()
    }

    /// Returns whether the arbiter may vote for `candidate`.
    ///
    /// The term must be new even to the holder. An old copy of its disk could otherwise lead the same
    /// term twice, and give different entries the same ID.
    pub fn accepts(&self, candidate: Candidate) -> bool {
        self.vote.term < candidate.id.term
            && self.is_current(NodeId(candidate.id.node_id), candidate.is_boot_applied)
            && self.last_entry <= candidate.last_entry.map(Position::from)
    }

    /// Returns the next record, in which `leader` is the holder and has synced `synced`.
    pub fn held_by(&self, leader: LeaderId, synced: Option<LogId>) -> Record {
        Record {
            is_held: true,
            ..self.released_by(leader, synced)
        }
    }

    /// Returns the next record, in which either voter may take over. The follower has `confirmed`.
    pub fn released_by(&self, leader: LeaderId, confirmed: Option<LogId>) -> Record {
        let increment = u64::from(!Fault::OmitsArbiterCounter.is_injected());
        Record {
            counter: self.counter.saturating_add(increment),
            vote: leader.into(),
            is_held: false,
            last_entry: self.last_entry.max(confirmed.map(Position::from)),
            ..self.clone()
        }
    }

    /// Returns the next record, which grants nothing.
    pub fn retired(&self) -> Record {
        Record {
            counter: self.counter.saturating_add(1),
            is_retired: true,
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(term: u64, node_id: u64) -> LeaderId {
        LeaderId { term, node_id }
    }

    fn entry(index: u64) -> Option<LogId> {
        Some(LogId::new(leader(3, 1), index))
    }

    fn candidate(term: u64, node: u64, index: u64, is_boot_applied: bool) -> Candidate {
        Candidate {
            id: leader(term, node),
            last_entry: entry(index),
            is_boot_applied,
        }
    }

    #[test]
    fn only_the_holder_gets_the_vote_of_a_held_arbiter() {
        let record = Record::new(7).held_by(leader(3, 1), entry(10));
        assert!(record.accepts(candidate(4, 1, 10, false)));
        assert!(!record.accepts(candidate(4, 2, 10, true)));
        assert!(!record.accepts(candidate(3, 1, 10, true)), "the same term");
        assert!(!record.accepts(candidate(4, 1, 9, true)), "an old disk");
    }

    #[test]
    fn either_voter_gets_the_vote_of_a_released_arbiter_after_its_boot() {
        let record = Record::new(7).released_by(leader(3, 1), entry(10));
        for node in [1, 2] {
            assert!(record.accepts(candidate(4, node, 10, true)));
            assert!(!record.accepts(candidate(4, node, 10, false)));
            assert!(!record.accepts(candidate(4, node, 9, true)));
        }
    }

    #[test]
    fn a_later_writer_supersedes_a_leader() {
        let record = Record::new(7).held_by(leader(4, 2), None);
        assert!(record.supersedes(leader(3, 9)));
        assert!(record.supersedes(leader(4, 1)));
        assert!(!record.supersedes(leader(4, 2)));
        assert!(!record.supersedes(leader(5, 1)));
    }

    #[test]
    fn no_write_repeats_earlier_content() {
        let first = Record::new(7).released_by(leader(3, 1), entry(10));
        let held = first.held_by(leader(3, 1), entry(10));
        let second = held.released_by(leader(3, 1), entry(10));
        assert_ne!(first.encode(), second.encode());
    }

    #[test]
    fn the_format_is_stable() {
        let stored = r#"{"id":7,"counter":1,"vote":{"term":3,"node":1},"is_held":true,"last_entry":{"leader":{"term":3,"node":1},"index":10},"is_retired":false}"#;
        let record = Record::new(7).held_by(leader(3, 1), entry(10));
        assert_eq!(record.encode(), stored);
        assert_eq!(Record::decode(stored.as_bytes()).unwrap(), record);
    }
}
