//! The invariants that the model checks in every state and on every transition.
//!
//! Safety checks detect harm that a user would notice, such as lost data, a replica without a file
//! or a broken promise. They look only at the files that really exist. Rule checks (I4, I10, I11)
//! restate the preconditions of the protocol. They are off when a fault is injected, because they
//! would detect it trivially without showing that it causes harm.

use crate::moves::Step;
use crate::setup::{Action, Setup};
use crate::state::{Entry, NodeSet, Replicated, World};

/// A violated invariant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Violation {
    /// A referenced blob has fewer files than required, not counting destroyed files (I1).
    TooFewFiles,
    /// A recorded holder lacks the file, although no file was destroyed (I1).
    HolderWithoutFile,
    /// An eviction, release or removal left too few files, given the information available (I3).
    UnsafeDeletion,
    /// A client was told that the blob exists, but no node has it (A8, I12).
    PromiseNotKept,
    /// A retag took effect although the blob had no file when the request arrived (A36).
    TagWithoutFile,
    /// A retag was acknowledged although too few files remained when the request arrived (A36).
    UnconfirmedRetag,
    /// A node became a holder without a valid receipt (I4).
    ReceiptMiscounted,
    /// A node issued a receipt or deleted a file before its boot was announced (I10).
    ActedBeforeBootAnnounced,
    /// A removed node is a holder or is live (I11).
    RemovedNodeCounts,
    /// After convergence, a recorded holder still lacks the file (I1).
    PermanentHolderWithoutFile,
    /// After convergence, the blob is still under-replicated although repair is possible (I1).
    NeverRepaired,
    /// After convergence, an unneeded file remains (I9).
    LeakedFile,
}

impl Violation {
    /// Returns whether this violation is detected only after convergence.
    pub fn needs_convergence(self) -> bool {
        matches!(
            self,
            Violation::PermanentHolderWithoutFile
                | Violation::NeverRepaired
                | Violation::LeakedFile
        )
    }
}

fn destroyed(world: &World, setup: &Setup) -> u8 {
    setup.budgets.remaining(Action::Destroyed) - world.budgets.remaining(Action::Destroyed)
}

/// Returns the state invariant that `world` violates, if any.
pub fn check_state(world: &World, setup: &Setup) -> Option<Violation> {
    let head = world.head(setup);
    let files = world.files(&head);
    let destroyed = destroyed(world, setup);
    if head.is_referenced() && files.len() + destroyed < head.required_receipts(setup) {
        return Some(Violation::TooFewFiles);
    }
    let phantoms = head.holders.difference(files).difference(head.removed);
    if head.is_referenced() && destroyed == 0 && !phantoms.is_empty() {
        return Some(Violation::HolderWithoutFile);
    }
    if setup.links && world.promised_until >= head.now && destroyed == 0 && files.is_empty() {
        return Some(Violation::PromiseNotKept);
    }
    let removed = head.removed;
    let removed_counts = !removed.intersection(head.holders).is_empty()
        || !removed.intersection(head.live()).is_empty();
    (checks_rules(setup) && removed_counts).then_some(Violation::RemovedNodeCounts)
}

/// Returns the invariant that `step` violates, if any. `head` is the committed state before it.
pub fn check_step(
    step: Step,
    before: &World,
    head: &Replicated,
    after: &World,
    setup: &Setup,
) -> Option<Violation> {
    if is_unsafe_deletion(step, before, head, after, setup) {
        return Some(Violation::UnsafeDeletion);
    }
    if let Some(violation) = check_retag(step, before, head, setup) {
        return Some(violation);
    }
    if !checks_rules(setup) {
        return None;
    }
    match step {
        Step::Commit(entry) => {
            is_miscounted(entry, head, setup).then_some(Violation::ReceiptMiscounted)
        }
        Step::Push {
            issuers: receipts_of,
            ..
        } => check_announced(receipts_of, before, setup),
        Step::ProposeHold(node)
        | Step::Retag(node)
        | Step::ConfirmRetag(node)
        | Step::Sweep(node)
        | Step::Evict(node) => {
            let mut actor = NodeSet::default();
            actor.set(node, true);
            check_announced(actor, before, setup)
        }
        _ => None,
    }
}

fn checks_rules(setup: &Setup) -> bool {
    setup.without.is_empty()
}

/// Returns whether `step` leaves too few real files. Live holders with an unreported loss still
/// count for a release or removal, because apply cannot know about the loss. They do not count for
/// an eviction, which queries the holders.
fn is_unsafe_deletion(
    step: Step,
    before: &World,
    head: &Replicated,
    after: &World,
    setup: &Setup,
) -> bool {
    if !head.is_referenced() {
        return false;
    }
    let (node, applied, unreported) = match step {
        Step::Evict(node) => {
            let files = after.files(head);
            return !head.removed.contains(node) && files.len() < head.required_receipts(setup);
        }
        Step::Commit(entry @ (Entry::Release { node, .. } | Entry::Remove { node, .. })) => {
            let mut applied = *head;
            if !applied.apply(entry, setup) {
                return false;
            }
            let files = before.files(head);
            let unreported = head.holders.intersection(head.live()).difference(files);
            (node as usize, applied, unreported)
        }
        _ => return false,
    };
    let files = before.files(head);
    let remaining = files.without(node).len() + unreported.without(node).len();
    files.contains(node) && remaining < applied.required_receipts(setup)
}

/// Checks the commit and the acknowledgment of a retag against the real files. Unlike in I1, a file
/// that was destroyed before the request is no excuse, because the request must notice the loss.
fn check_retag(step: Step, world: &World, head: &Replicated, setup: &Setup) -> Option<Violation> {
    let request = world.retag?;
    let destroyed_since = request.destroyed_budget - world.budgets.remaining(Action::Destroyed);
    let files = world.files(head).len() + destroyed_since;
    match step {
        Step::Commit(entry @ Entry::Retag { .. }) => {
            let mut applied = *head;
            (applied.apply(entry, setup) && files == 0).then_some(Violation::TagWithoutFile)
        }
        Step::AcknowledgeRetag => {
            // A lagging proposer decides as of an earlier entry, which a deletion may have followed.
            let is_current = world.nodes[request.node as usize].applied as usize == world.log.len();
            let is_short = files < head.required_receipts(setup);
            (is_current && is_short).then_some(Violation::UnconfirmedRetag)
        }
        _ => None,
    }
}

/// Returns whether `entry` adds a holder without an unexpired receipt from its current boot (I4).
fn is_miscounted(entry: Entry, head: &Replicated, setup: &Setup) -> bool {
    let mut applied = *head;
    applied.apply(entry, setup);
    let new = applied.holders.difference(head.holders);
    (0..setup.nodes)
        .filter(|&node| new.contains(node))
        .any(|node| {
            let receipt = match entry {
                Entry::Push { receipts, .. } => receipts[node],
                Entry::Hold { receipt, .. } | Entry::Retag { receipt, .. } => receipt,
                _ => return true,
            };
            let is_valid = receipt.until > head.now && receipt.boot == head.boots[node];
            !is_valid || head.removed.contains(node) || head.draining.contains(node)
        })
}

/// Reports a violation if the current boot of one of `nodes` is not yet announced (I10).
fn check_announced(nodes: NodeSet, world: &World, setup: &Setup) -> Option<Violation> {
    let is_unannounced = |node: usize| {
        nodes.contains(node) && world.replica_of(node, setup).boots[node] != world.nodes[node].boot
    };
    (0..setup.nodes)
        .any(is_unannounced)
        .then_some(Violation::ActedBeforeBootAnnounced)
}
