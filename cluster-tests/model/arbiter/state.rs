//! The state of the model, its steps and its invariants.

use super::log::{Ballot, Log, LogId};

/// Nodes 0 and 1 are the first voters. Node 2 is a learner until a voter change promotes it.
pub const NODES: usize = 3;
/// The arbiter's position in a set of voters.
pub const ARBITER: usize = NODES;

/// A set of nodes, and possibly the arbiter, with one bit for each.
pub type Set = u8;

pub const fn only(member: usize) -> Set {
    1 << member
}

/// The content of an object. `World::overwrite` stands for its counter.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Record {
    pub vote: Ballot,
    pub is_held: bool,
    pub last_entry: LogId,
    pub is_retired: bool,
}

impl Record {
    pub fn holder(self) -> Option<usize> {
        self.is_held.then_some(self.vote.node())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Write {
    pub expected: Record,
    pub new: Record,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Object {
    pub record: Record,
    /// A write that nobody awaits, and that may still take effect.
    pub stray_write: Option<Write>,
}

/// One leader's use of one object.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Tenure {
    pub leader: Ballot,
    pub object: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Purpose {
    Vote,
    Claim,
    Release,
}

/// The progress of a node's change of an object.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The node has checked its own state, which may change before the read returns.
    Reading {
        last_entry: LogId,
        is_boot_applied: bool,
    },
    /// A release waits for a reply of the follower.
    Confirming {
        write: Write,
        partner: u8,
        last_index: u8,
    },
    Writing(Write),
    /// The write has taken effect, and the response is in flight.
    Written {
        has_lapsed: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Change {
    pub purpose: Purpose,
    pub tenure: Tenure,
    pub phase: Phase,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Role {
    #[default]
    Follower,
    Candidate {
        votes: Set,
    },
    Leader {
        /// The number of entries that each other voter has acknowledged.
        matched: [u8; NODES + 1],
    },
    /// The node is the survivor of a recovery.
    Stopped,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Boot {
    #[default]
    Applied,
    Unannounced,
    Proposed(LogId),
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Node {
    pub vote: Ballot,
    /// Whether the node knows that `vote` has won. It then refuses to grant that vote again.
    pub is_vote_committed: bool,
    pub log: Log,
    /// The number of entries at the end of the log that a power failure would lose.
    pub unsynced: u8,
    pub role: Role,
    pub boot: Boot,
    /// The object with which this node is alone, for its present vote.
    pub alone: Option<u8>,
    pub change: Option<Change>,
    /// Whether its vote hold lasts until the learner's lease has expired. Holds and leases are
    /// equally long, so a hold that began before the lease may already have ended.
    pub withholds_vote: bool,
}

impl Node {
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    pub fn synced(&self) -> Log {
        self.log.prefix(self.log.len() - self.unsynced)
    }
}

/// The progress of `roadstead recover` in retiring object 0.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Recovery {
    #[default]
    NotStarted,
    Watching,
    Retiring,
    /// The object has changed, or is retired.
    Ended,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum OldCopy {
    #[default]
    NotTaken,
    Taken {
        node: u8,
        vote: Ballot,
        log: Log,
    },
    Restored,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct World {
    pub nodes: [Node; NODES],
    pub objects: [Object; 2],
    /// The grantor of a valid lease. Its holder is a learner that receives no entries.
    pub lease: Option<Ballot>,
    pub recovery: Recovery,
    pub old_copy: OldCopy,
    /// The entries that any node has committed. No node can see this.
    pub committed: Log,
    /// The highest ballot that has won an election. No node can see this.
    pub elected: Ballot,
    pub violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Violation {
    /// A leader lacks an entry that was committed before its ballot.
    LostEntry,
    /// Two different entries are committed at one index.
    ConflictingCommits,
    /// Two different entries have the same ID, so Raft cannot tell the logs apart.
    ReusedLogId,
    /// A leader confirms a read or a lease after a later one was elected.
    StaleRead,
    /// A leader may acknowledge writes while it does not know of a valid lease (A9).
    OverlappingLease,
    /// A leader is alone after the retirement.
    AloneAfterRetirement,
}

impl World {
    pub fn find_violation(&self) -> Option<Violation> {
        let lacks_entry = |node: &Node| {
            node.is_leader()
                && node.vote >= self.committed.last_id().leader
                && !node.log.contains(self.committed)
        };
        if self.nodes.iter().any(lacks_entry) {
            return Some(Violation::LostEntry);
        }
        let [first, second] = [self.nodes[0].log, self.nodes[1].log];
        let index = first.common_len(second) + 1;
        if index <= first.len().min(second.len()) && first.id_at(index) == second.id_at(index) {
            return Some(Violation::ReusedLogId);
        }
        let is_alone = |node: &Node| node.alone == Some(0);
        if self.objects[0].record.is_retired && self.nodes.iter().any(is_alone) {
            return Some(Violation::AloneAfterRetirement);
        }
        self.violation
    }
}

/// An event. The first number is the node that acts, unless the comment names something else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Campaign(usize),
    /// The second node votes for the first, which leads as soon as it has a quorum.
    GetVote(usize, usize),
    Append(usize),
    ChangeVoters(usize),
    Sync(usize),
    /// The second node accepts the leader's log up to an index. That may be a mere heartbeat.
    Replicate(usize, usize, u8),
    /// As `Replicate`, but the reply is lost.
    ReplicateUnanswered(usize, usize, u8),
    /// A quorum confirms the leader, which then grants a lease if the search has leases.
    ConfirmRead(usize, Set),
    LeaseExpires,
    Restart(usize),
    /// The second node appends the `Boot` entry of the first.
    ProposeBoot(usize, usize),
    ApplyBoot(usize),
    /// The node begins a change, and its read is slow.
    Begin(usize, Purpose),
    /// The node reads the object for a vote or a claim, and its write is confirmed immediately.
    Hold(usize, Purpose),
    /// As `Hold`, but the write stays in flight.
    SendHold(usize, Purpose),
    /// The node reads the object for a release. A later `Replicate` sends the write.
    PrepareRelease(usize),
    WriteTakesEffect(usize),
    ReceiveResponse(usize),
    /// The node abandons its change. A write that it has sent stays in flight.
    TimeOut(usize),
    /// The number is that of the object.
    StrayWriteTakesEffect(usize),
    ArbiterAcknowledges(usize),
    RecreateObject,
    /// The node is stopped, and `roadstead recover` reads the object.
    BeginRecovery(usize),
    WatchEnds,
    Retire,
    CopyDisk(usize),
    RestoreDisk(usize),
}

/// Collects the successors of one state.
pub struct Successors<'a> {
    pub world: &'a World,
    pub found: &'a mut Vec<(Step, World)>,
}

impl Successors<'_> {
    pub fn add(&mut self, step: Step, change: impl FnOnce(&mut World)) {
        let mut successor = *self.world;
        change(&mut successor);
        if successor != *self.world {
            self.found.push((step, successor));
        }
    }
}
