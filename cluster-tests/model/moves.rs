//! Generates the successors of a state. Node transitions are here, and those of clients, operators
//! and the leader are in `requests.rs`.
//!
//! Every step is either allowed by the rules or unavoidable, such as a crash or a lost disk. Steps
//! are generated in a fixed order, so a path can be stored as a list of indexes.

use std::mem::{self, Discriminant};

use crate::invariants::{self, Violation};
use crate::node;
use crate::setup::{Action, Fault, Setup};
use crate::state::{Entry, MAX_NODES, NEVER, Node, NodeSet, Replicated, Status, World};

/// The state of a node's disk after a crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disk {
    Kept,
    Destroyed,
    /// The disk reverts to an earlier state, so a deleted file reappears.
    Reverted,
}

/// A transition. Nodes and manifests are numbered from 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    Apply(usize),
    InstallSnapshot(usize),
    /// The log is compacted past a node that is down. The node will receive a snapshot, or learn
    /// that it was removed.
    FallBehindCompaction(usize),
    Crash {
        node: usize,
        disk: Disk,
        /// Whether the node also loses its most recently applied entries.
        loses_entries: bool,
    },
    Start(usize),
    Inventory(usize),
    Upload(usize),
    Fetch(usize),
    /// Garbage collection deletes the file.
    Sweep(usize),
    Evict(usize),
    ProposeRelease(usize),
    /// The node proposes `Hold`, to turn its cached copy into a replica.
    ProposeHold(usize),
    /// The file is lost while the node is running.
    LoseFile(usize),
    Head(usize),
    Mount(usize),
    Push {
        manifest: u8,
        issuers: NodeSet,
    },
    /// The node proposes a push of an existing manifest, with its own receipt.
    Retag(usize),
    /// The node issues a receipt for the pending retag.
    ConfirmRetag(usize),
    AcknowledgeRetag,
    Commit(Entry),
    ProposeRemoval {
        node: usize,
        proposer: usize,
    },
}

impl Step {
    /// Returns the kind of step, regardless of the node that it affects.
    pub fn kind(&self) -> (Discriminant<Step>, Option<Discriminant<Entry>>) {
        let entry = match self {
            Step::Commit(entry) => Some(mem::discriminant(entry)),
            _ => None,
        };
        (mem::discriminant(self), entry)
    }
}

/// A step, the resulting state, and any invariant that the step itself violates.
pub struct Successor {
    pub step: Step,
    pub world: World,
    pub violation: Option<Violation>,
}

/// Collects the successors of one state.
pub struct Moves<'a> {
    pub setup: &'a Setup,
    pub world: &'a World,
    /// The committed state.
    pub head: Replicated,
    /// The state that each node has applied.
    pub replicas: [Replicated; MAX_NODES],
    next: Vec<Successor>,
}

/// Returns all successors of `world`, in normal form.
pub fn next(world: &World, setup: &Setup) -> Vec<Successor> {
    let mut replicas = [world.base; MAX_NODES];
    for (id, replica) in replicas.iter_mut().enumerate() {
        *replica = world.replica_of(id, setup);
    }
    let mut moves = Moves {
        setup,
        world,
        head: world.head(setup),
        replicas,
        next: Vec::with_capacity(16),
    };
    for (id, node) in world.nodes[..setup.nodes].iter().enumerate() {
        match node.status {
            Status::Removed => {}
            Status::Down => moves.add_stopped_node_steps(id),
            Status::Up => moves.add_running_node_steps(id),
        }
    }
    if setup.links {
        moves.add_blob_checks();
    }
    moves.add_pushes();
    moves.add_retag_steps();
    if world.log.len() < setup.unapplied {
        moves.add_leader_steps();
        moves.add_operator_steps();
    }
    moves.next
}

impl Moves<'_> {
    /// Adds the successor that `change` produces, unless the budget for the action is used up.
    pub fn add(&mut self, step: Step, action: Option<Action>, change: impl FnOnce(&mut World)) {
        if action.is_some_and(|action| !self.world.budgets.allows(action)) {
            return;
        }
        let mut world = *self.world;
        if let Some(action) = action {
            world.budgets.spend(action);
        }
        change(&mut world);
        let violation = invariants::check_step(step, self.world, &self.head, &world, self.setup);
        world.fold(self.setup);
        self.next.push(Successor {
            step,
            world,
            violation,
        });
    }

    pub fn may_propose(&self) -> bool {
        self.world.proposals.len() < self.setup.proposals
    }

    fn add_stopped_node_steps(&mut self, id: usize) {
        let setup = self.setup;
        self.add(Step::Start(id), None, |world| world.start(id, setup));
        let log = self.world.log.len();
        if log >= setup.unapplied && (self.world.nodes[id].applied as usize) < log {
            let is_removed = self.head.removed.contains(id);
            self.add(Step::FallBehindCompaction(id), None, |world| {
                if is_removed {
                    world.nodes[id] = Node::REMOVED;
                } else {
                    world.nodes[id].applied = log as u8;
                }
            });
        }
    }

    fn add_running_node_steps(&mut self, id: usize) {
        let (setup, head) = (self.setup, self.head);
        let (replica, local) = (self.replicas[id], self.world.nodes[id]);
        let unapplied = self.world.log.len() - local.applied as usize;
        if unapplied > 0 {
            self.add(Step::Apply(id), None, |world| world.apply_next(id, setup));
        }
        if unapplied > 1 {
            self.add(
                Step::InstallSnapshot(id),
                Some(Action::Snapshots),
                |world| {
                    world.install_snapshot(id, setup);
                },
            );
        }
        self.add_crashes(id);
        if !local.has_file {
            self.add(Step::Upload(id), Some(Action::Uploads), |world| {
                upload(world, id, &replica, &head, setup);
            });
        }
        let mut others = self.world.nodes.iter().enumerate();
        let has_source = others.any(|(other, n)| other != id && n.is_up() && n.has_file);
        if !local.has_file && replica.is_referenced() && has_source {
            self.add(Step::Fetch(id), Some(Action::Fetches), |world| {
                store_file(world, id, &replica, setup);
            });
        }
        if node::may_sweep(&replica, id, &local, setup) {
            self.add(Step::Sweep(id), None, |world| world.nodes[id].unlink());
        } else if node::may_sweep_early(&replica, id, &local, setup) {
            self.add(Step::Sweep(id), Some(Action::EarlySweeps), |world| {
                world.nodes[id].unlink();
                // The exception to I12: an unfinished push may have to upload the blob again.
                world.promised_until = NEVER;
            });
        }
        if node::may_evict(self.world, &replica, &head, id, setup) {
            self.add(Step::Evict(id), Some(Action::Evictions), |world| {
                world.nodes[id].unlink();
            });
        }
        if node::is_announced(&replica, id, &local, setup) {
            self.add_announced_node_steps(id);
        }
    }

    fn add_crashes(&mut self, id: usize) {
        let local = self.world.nodes[id];
        let budgets = &self.world.budgets;
        let mut disks = vec![Disk::Kept];
        if local.has_file && budgets.allows(Action::Destroyed) {
            disks.push(Disk::Destroyed);
        }
        if !local.has_file && local.had_file && budgets.allows(Action::DiskReverts) {
            disks.push(Disk::Reverted);
        }
        let may_lose_entries = local.applied > 0 && budgets.allows(Action::EntryLosses);
        for disk in disks {
            for loses_entries in [false, true] {
                if loses_entries && !may_lose_entries {
                    continue;
                }
                let step = Step::Crash {
                    node: id,
                    disk,
                    loses_entries,
                };
                self.add(step, Some(Action::Crashes), |world| {
                    crash(world, id, disk, loses_entries);
                });
            }
        }
    }

    fn add_announced_node_steps(&mut self, id: usize) {
        let (setup, replica, local) = (self.setup, self.replicas[id], self.world.nodes[id]);
        let node = id as u8;
        let is_holder = replica.holders.contains(id);
        let is_pinned = replica.now <= local.pinned_until;
        let is_in_flight = |proposer_of: fn(&Entry) -> Option<u8>| {
            self.world
                .is_in_flight(id, |entry| proposer_of(entry) == Some(node))
        };
        let is_listing = is_in_flight(|entry| match entry {
            Entry::Listed { node, .. } => Some(*node),
            _ => None,
        });
        let is_releasing = is_in_flight(|entry| match entry {
            Entry::Release { node, .. } => Some(*node),
            _ => None,
        });
        let is_claiming = is_in_flight(|entry| match entry {
            Entry::Hold { node, .. } => Some(*node),
            _ => None,
        });
        if !replica.listed.contains(id) && !is_listing && !setup.has_fault(Fault::NoBoots) {
            let listed = Entry::Listed {
                node,
                boot: local.boot,
                is_missing: !local.has_file && is_holder,
            };
            self.add(Step::Inventory(id), None, |world| world.propose(listed));
        }
        if self.may_propose() && local.has_file {
            if replica.is_referenced() && is_holder && !is_pinned && !is_releasing {
                let reached = NodeSet::default();
                self.add(Step::ProposeRelease(id), Some(Action::Releases), |world| {
                    world.propose(Entry::Release { node, reached })
                });
            }
            let may_claim = replica.is_referenced() || setup.has_fault(Fault::HoldIsUnchecked);
            if may_claim && !is_holder && !is_claiming {
                self.add(Step::ProposeHold(id), Some(Action::Holds), |world| {
                    let receipt = node::issue_receipt(&mut world.nodes[id], &replica, setup);
                    world.propose(Entry::Hold { node, receipt });
                });
            }
        }
        if local.has_file && self.world.budgets.allows(Action::Destroyed) {
            self.add(Step::LoseFile(id), Some(Action::FileLosses), |world| {
                world.budgets.spend(Action::Destroyed);
                world.nodes[id].unlink();
                if is_holder {
                    world.propose_lost(id);
                }
            });
        }
    }
}

/// Stores a verified and synced file, received from a client or a peer.
fn store_file(world: &mut World, id: usize, replica: &Replicated, setup: &Setup) {
    let may_revert = world.budgets.allows(Action::DiskReverts);
    let local = &mut world.nodes[id];
    local.has_file = true;
    local.had_file = may_revert;
    local.grace_until = replica.now + setup.grace;
}

/// Stores an upload. The 201 response promises the client that the blob exists (A8), unless the
/// node lags too far to know that it is draining or removed. A removal waits only for promises
/// made before the drain.
fn upload(world: &mut World, id: usize, replica: &Replicated, head: &Replicated, setup: &Setup) {
    store_file(world, id, replica, setup);
    if setup.links {
        let local = &mut world.nodes[id];
        local.linked_until = replica.now + setup.link_ttl;
        let is_leaving = head.draining.contains(id) || head.removed.contains(id);
        let is_promise = node::is_recent(replica, head, setup) || !is_leaving;
        if is_promise && node::may_link(replica, id, local, setup) {
            world.promised_until = world.promised_until.max(head.now + setup.promise_ttl);
        }
    }
}

fn crash(world: &mut World, id: usize, disk: Disk, loses_entries: bool) {
    match disk {
        Disk::Kept => {}
        Disk::Destroyed => world.budgets.spend(Action::Destroyed),
        Disk::Reverted => world.budgets.spend(Action::DiskReverts),
    }
    if loses_entries {
        world.budgets.spend(Action::EntryLosses);
    }
    let local = &mut world.nodes[id];
    local.status = Status::Down;
    local.pinned_until = NEVER;
    match disk {
        Disk::Kept => {}
        Disk::Destroyed => local.unlink(),
        Disk::Reverted => local.has_file = true,
    }
    if loses_entries {
        local.applied = 0;
    }
}
