//! The model's data: log entries, the replicated state, each node's local state, and the [`World`]
//! that combines them.
//!
//! The model has one blob and up to three nodes. One blob is enough because the rules treat blobs
//! independently: a receipt message or a removal covers many, but applies the same check to each.
//!
//! A [`World`] is the complete state. Equal worlds have the same future, so the search can skip
//! those that it has visited.

use std::fmt;
use std::hash::{Hash, Hasher};

use crate::setup::{Budgets, Setup};

pub const MAX_NODES: usize = 3;

/// Log time in ticks, relative to the slowest node.
pub type Time = i8;
/// A deadline that is unset or has passed.
pub const NEVER: Time = -1;

/// A set of nodes, as a bit mask.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct NodeSet(pub u8);

impl NodeSet {
    pub fn first(count: usize) -> NodeSet {
        NodeSet((1 << count) - 1)
    }

    pub fn contains(self, node: usize) -> bool {
        self.0 >> node & 1 == 1
    }

    pub fn set(&mut self, node: usize, is_member: bool) {
        self.0 = self.0 & !(1 << node) | u8::from(is_member) << node;
    }

    pub fn without(self, node: usize) -> NodeSet {
        NodeSet(self.0 & !(1 << node))
    }

    pub fn intersection(self, other: NodeSet) -> NodeSet {
        NodeSet(self.0 & other.0)
    }

    pub fn difference(self, other: NodeSet) -> NodeSet {
        NodeSet(self.0 & !other.0)
    }

    pub fn len(self) -> u8 {
        self.0.count_ones() as u8
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl fmt::Debug for NodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set()
            .entries((0..MAX_NODES).filter(|&node| self.contains(node)))
            .finish()
    }
}

/// A node's promise that it has synced the file and keeps it through `until`. Boot 0 means none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Receipt {
    pub until: Time,
    pub boot: u8,
}

pub const NO_RECEIPT: Receipt = Receipt { until: 0, boot: 0 };

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            NO_RECEIPT => write!(f, "none"),
            Receipt { until, boot } => write!(f, "until {until} of boot {boot}"),
        }
    }
}

/// A Raft log entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub enum Entry {
    #[default]
    Tick,
    Push {
        manifest: u8,
        receipts: [Receipt; MAX_NODES],
    },
    /// A push of an existing manifest, with only the receipt of its proposer `node`.
    Retag {
        manifest: u8,
        node: u8,
        receipt: Receipt,
    },
    Delete {
        manifest: u8,
    },
    Hold {
        node: u8,
        receipt: Receipt,
    },
    Lost {
        node: u8,
    },
    /// `reached` is empty unless the `LivenessIsLocal` fault is injected.
    Release {
        node: u8,
        reached: NodeSet,
    },
    Drain {
        node: u8,
    },
    /// If `decided` is set, apply accepts the removal without checking it.
    Remove {
        node: u8,
        decided: bool,
    },
    Boot {
        node: u8,
        boot: u8,
    },
    /// The node has completed an inventory. The flag models a `Lost` report just before it.
    Listed {
        node: u8,
        boot: u8,
        is_missing: bool,
    },
    Gone {
        node: u8,
    },
    Back {
        node: u8,
    },
}

/// A `Copy` vector with inline storage for at most `N` values.
#[derive(Clone, Copy)]
pub struct InlineVec<T, const N: usize> {
    items: [T; N],
    len: u8,
}

impl<T: Copy + Default, const N: usize> InlineVec<T, N> {
    pub fn new() -> InlineVec<T, N> {
        InlineVec {
            items: [T::default(); N],
            len: 0,
        }
    }

    pub fn push(&mut self, item: T) {
        assert!((self.len as usize) < N, "the model keeps at most {N} here");
        self.items[self.len as usize] = item;
        self.len += 1;
    }

    pub fn remove(&mut self, index: usize) -> T {
        let item = self.items[index];
        self.items.copy_within(index + 1..self.len as usize, index);
        self.len -= 1;
        item
    }
}

impl<T, const N: usize> std::ops::Deref for InlineVec<T, N> {
    type Target = [T];
    fn deref(&self) -> &[T] {
        &self.items[..self.len as usize]
    }
}

impl<T, const N: usize> std::ops::DerefMut for InlineVec<T, N> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.items[..self.len as usize]
    }
}

impl<T: Hash, const N: usize> Hash for InlineVec<T, N> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

/// The replicated state at one log index.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Replicated {
    pub now: Time,
    /// The manifests that exist, one bit each.
    pub manifests: u8,
    /// The manifests that have ever been accepted, one bit each.
    pub accepted: u8,
    pub holders: NodeSet,
    pub draining: NodeSet,
    pub removed: NodeSet,
    pub gone: NodeSet,
    /// The nodes that have completed an inventory since their last boot.
    pub listed: NodeSet,
    pub boots: [u8; MAX_NODES],
    /// The end of the grace period that began when the blob became unreferenced.
    pub grace_until: Time,
    /// No replica is released until this time, after a `Gone` or `Back`.
    pub release_blocked_until: Time,
    /// The expiry of the link that a deleted manifest left.
    pub linked_until: Time,
    /// The time until which clients may rely on the draining node's confirmations.
    pub drained_until: Time,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Status {
    Up,
    Down,
    /// The node was removed from the cluster.
    Removed,
}

/// A node's local state. Its replicated state is the log up to `applied`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Node {
    pub status: Status,
    /// The number of entries of `World::log` that the node has applied.
    pub applied: u8,
    pub boot: u8,
    pub has_file: bool,
    /// Whether the file can reappear if the disk reverts to an earlier state.
    pub had_file: bool,
    /// Pins are held in memory, so a crash clears this.
    pub pinned_until: Time,
    /// The end of the new file's grace period.
    pub grace_until: Time,
    /// The expiry of the local link.
    pub linked_until: Time,
}

impl Node {
    pub const REMOVED: Node = Node {
        status: Status::Removed,
        applied: 0,
        boot: 0,
        has_file: false,
        had_file: false,
        pinned_until: NEVER,
        grace_until: NEVER,
        linked_until: NEVER,
    };

    pub fn is_up(&self) -> bool {
        self.status == Status::Up
    }

    /// Deletes the file and its local link (A8).
    pub fn unlink(&mut self) {
        self.has_file = false;
        self.grace_until = NEVER;
        self.linked_until = NEVER;
    }
}

/// A push of an existing manifest that is not yet acknowledged (A36).
#[derive(Clone, Copy, Hash)]
pub struct RetagRequest {
    /// The node that has proposed the `Retag` entry.
    pub node: u8,
    /// Whether that node has applied the entry, and the entry took effect.
    pub is_applied: bool,
    pub receipts: [Receipt; MAX_NODES],
    /// The remaining `Destroyed` budget when the request arrived. Only the invariants read it.
    pub destroyed_budget: u8,
}

/// The complete state of the cluster and its clients.
#[derive(Clone, Copy, Hash)]
pub struct World {
    /// The state that every node has applied.
    pub base: Replicated,
    /// Committed entries that some node has not applied.
    pub log: InlineVec<Entry, 6>,
    /// Pending proposals, each of which may be committed next, or never. There can be more than
    /// `Setup::proposals`, because boot and inventory reports are exempt from that limit.
    pub proposals: InlineVec<Entry, 16>,
    pub nodes: [Node; MAX_NODES],
    pub budgets: Budgets,
    /// The time until which a client relies on a confirmation that the blob exists.
    pub promised_until: Time,
    pub retag: Option<RetagRequest>,
}

impl World {
    pub fn new(setup: &Setup) -> World {
        let mut boots = [0; MAX_NODES];
        let mut nodes = [Node::REMOVED; MAX_NODES];
        for (node, boot) in nodes.iter_mut().zip(&mut boots).take(setup.nodes) {
            node.status = Status::Up;
            node.boot = 1;
            *boot = 1;
        }
        let mut holders = NodeSet::default();
        if setup.begins_pushed {
            holders = NodeSet::first(setup.ack as usize);
        }
        for (id, node) in nodes.iter_mut().enumerate() {
            node.has_file = holders.contains(id);
        }
        World {
            base: Replicated {
                now: 0,
                manifests: setup.begins_pushed.into(),
                accepted: setup.begins_pushed.into(),
                holders,
                draining: NodeSet::default(),
                removed: NodeSet::default(),
                gone: NodeSet::default(),
                listed: NodeSet::first(setup.nodes),
                boots,
                grace_until: NEVER,
                release_blocked_until: NEVER,
                linked_until: NEVER,
                drained_until: NEVER,
            },
            log: InlineVec::new(),
            proposals: InlineVec::new(),
            nodes,
            budgets: setup.budgets,
            promised_until: NEVER,
            retag: None,
        }
    }

    /// Returns the state after the first `applied` entries of the log.
    pub fn replica(&self, applied: usize, setup: &Setup) -> Replicated {
        let mut replica = self.base;
        for &entry in &self.log[..applied] {
            replica.apply(entry, setup);
        }
        replica
    }

    pub fn replica_of(&self, node: usize, setup: &Setup) -> Replicated {
        self.replica(self.nodes[node].applied as usize, setup)
    }

    /// Returns the committed state, which every node eventually reaches.
    pub fn head(&self, setup: &Setup) -> Replicated {
        self.replica(self.log.len(), setup)
    }

    /// Adds a proposal. Proposals are sorted so that their order does not distinguish states.
    pub fn propose(&mut self, entry: Entry) {
        self.proposals.push(entry);
        self.proposals.sort_unstable();
    }

    /// Returns whether a matching entry is pending, or committed but not yet applied by `node`.
    pub fn is_in_flight(&self, node: usize, predicate: impl Fn(&Entry) -> bool) -> bool {
        let unapplied = &self.log[self.nodes[node].applied as usize..];
        self.proposals.iter().chain(unapplied).any(predicate)
    }

    /// Returns the members that really have the file, including those that are down.
    pub fn files(&self, head: &Replicated) -> NodeSet {
        let mut files = NodeSet::default();
        for (id, node) in self.nodes.iter().enumerate() {
            files.set(id, node.has_file && !head.removed.contains(id));
        }
        files
    }
}
