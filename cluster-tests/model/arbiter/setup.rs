//! The parameters of a search: its bounds, its kinds of events and the rule that it disables.

use super::log::Log;
use super::state::{ARBITER, NODES, Set, only};

#[derive(Clone, Copy)]
pub struct Voters {
    members: Set,
    object: Option<u8>,
}

pub const fn voters(mut nodes: &[usize], object: Option<u8>) -> Voters {
    let mut members = if object.is_some() { only(ARBITER) } else { 0 };
    while let [node, rest @ ..] = nodes {
        members |= only(*node);
        nodes = rest;
    }
    Voters { members, object }
}

pub const PAIR: Voters = voters(&[0, 1], Some(0));

/// The old and the new voters of a joint membership. Otherwise, both are the same.
#[derive(Clone, Copy)]
pub struct Membership([Voters; 2]);

impl Membership {
    pub fn is_quorum(self, set: Set) -> bool {
        self.0
            .iter()
            .all(|voters| 2 * (voters.members & set).count_ones() > voters.members.count_ones())
    }

    pub fn has_voter(self, node: usize) -> bool {
        self.0.iter().any(|voters| voters.members & only(node) != 0)
    }

    /// Returns the enrolled object and the other voter, if `node` is one of the object's two voters.
    pub fn arbiter_of(self, node: usize) -> Option<(u8, usize)> {
        self.0.iter().rev().find_map(|voters| {
            let is_voter = |id: usize| voters.members & only(id) != 0;
            let partner = (0..NODES).find(|id| *id != node && is_voter(*id))?;
            is_voter(node).then_some((voters.object?, partner))
        })
    }
}

/// A mistake, which disables one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    VoteIgnoresHolder,
    VoteIgnoresBoot,
    VoteIgnoresLastEntry,
    VoteAcceptsSameTerm,
    VoteIgnoresHold,
    /// As `VoteIgnoresHold`, and the new leader does not wait for the end of its own hold either.
    VoteAndLeaderIgnoreHold,
    RestartForgetsHold,
    LeaderIgnoresLaterWriter,
    AloneBeforeWriteIsConfirmed,
    AloneWithoutNewWrite,
    AloneOutlivesBallot,
    AcknowledgesUnsynced,
    OffersUnsynced,
    AnswersSnapshotWhenNotAlone,
    ReleasesWhileAlone,
    ReleasesBeforeCatchUp,
    ReleasesWithoutFreshReply,
    NoCounter,
    UnconditionalWrites,
    RecreatesObject,
    VotersUseDifferentStores,
    IgnoresRetirement,
    AloneNeverLapses,
    LapseCountsFromResponse,
    RetiresWithoutWatching,
    RetiresUnconditionally,
}

/// The node whose disk is replaced by an old copy, by what the object says at that moment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// Neither an object nor a write in flight names it as the holder.
    Other,
    /// It is the holder, and has not voted since it wrote the object.
    CurrentHolder,
    /// It is the holder, or a write in flight may make it the holder.
    AnyHolder,
}

/// A restore of an old copy, and the committed entries that the search expects to survive it.
#[derive(Clone, Copy)]
pub struct Restore {
    pub victim: Victim,
    /// Whether the other voter is down from then on.
    pub stops_other_voter: bool,
    /// Whether entries after the object's `last_entry` may be lost.
    pub may_lose_unrecorded: bool,
    /// Whether entries that the other voter lacks may be lost.
    pub may_lose_unreplicated: bool,
    /// Whether the search checks nothing afterward except that the remaining entries survive.
    pub checks_only_survival: bool,
}

#[derive(Clone, Copy)]
pub struct Setup {
    /// Node 0 begins as the leader of term 1.
    pub max_term: u8,
    /// The limit for one log, without membership entries.
    pub max_entries: u8,
    /// The voters at the start, and after each change.
    pub voters: &'static [Voters],
    /// Whether a node's own state can change while it reads the object.
    pub has_slow_reads: bool,
    pub has_unsynced_entries: bool,
    pub has_leases: bool,
    pub has_recovery: bool,
    pub restore: Option<Restore>,
    pub fault: Option<Fault>,
}

pub const BASIC: Setup = Setup {
    max_term: 3,
    max_entries: 2,
    voters: &[PAIR],
    has_slow_reads: false,
    has_unsynced_entries: false,
    has_leases: false,
    has_recovery: false,
    restore: None,
    fault: None,
};

pub const UNSYNCED: Setup = Setup {
    has_unsynced_entries: true,
    ..BASIC
};

pub const LEASES: Setup = Setup {
    has_leases: true,
    ..BASIC
};

pub const RECOVERY: Setup = Setup {
    has_recovery: true,
    ..BASIC
};

pub const NO_LOSS: Restore = Restore {
    victim: Victim::Other,
    stops_other_voter: false,
    may_lose_unrecorded: false,
    may_lose_unreplicated: false,
    checks_only_survival: false,
};

pub const OLD_COPY: Setup = Setup {
    restore: Some(NO_LOSS),
    ..BASIC
};

/// The holder starts from an old copy while the other voter is down.
pub const LONE_OLD_HOLDER: Setup = Setup {
    restore: Some(Restore {
        victim: Victim::CurrentHolder,
        stops_other_voter: true,
        may_lose_unrecorded: true,
        ..NO_LOSS
    }),
    ..BASIC
};

impl Setup {
    pub fn with(self, fault: Fault) -> Setup {
        Setup {
            fault: Some(fault),
            ..self
        }
    }

    pub fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    /// Returns the membership at the end of `log`. Each change takes a joint and a final entry.
    pub fn membership(&self, log: Log) -> Membership {
        let stage = usize::from(log.stage());
        Membership([self.voters[stage / 2], self.voters[stage.div_ceil(2)]])
    }

    /// Returns whether `node` votes in the membership of `log`, or will do so after a later change.
    pub fn is_member(&self, log: Log, node: usize) -> bool {
        let remaining = &self.voters[usize::from(log.stage() / 2)..];
        remaining.iter().any(|set| set.members & only(node) != 0)
    }

    /// Returns whether the leader `node` has a further membership entry to append to `log`. A
    /// leader never removes itself.
    pub fn has_next_stage(&self, log: Log, node: usize) -> bool {
        let next = self.voters.get(usize::from(log.stage() / 2) + 1);
        next.is_some_and(|set| set.members & only(node) != 0)
    }
}
