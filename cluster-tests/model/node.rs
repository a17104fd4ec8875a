//! The decisions that a node makes from its own applied state, files, pins and links.
//!
//! A node never sees entries that it has not applied, or the files of another node, except where a
//! rule says that it queries them.

use crate::setup::{Fault, Setup};
use crate::state::{
    Entry, NEVER, NO_RECEIPT, Node, NodeSet, Receipt, Replicated, RetagRequest, Status, World,
};

/// Returns whether the node has applied its own `Boot` entry. Until then, it issues no receipts and
/// deletes no files (A5).
pub fn is_announced(replica: &Replicated, node: usize, local: &Node, setup: &Setup) -> bool {
    replica.boots[node] == local.boot || setup.has_fault(Fault::NoBoots)
}

fn has_valid_link(replica: &Replicated, local: &Node) -> bool {
    local.linked_until >= replica.now || replica.linked_until >= replica.now
}

/// Returns whether garbage collection may delete the file: the blob is unreferenced and past its
/// grace period, and no pin or link protects it (G4, A8).
pub fn may_sweep(replica: &Replicated, node: usize, local: &Node, setup: &Setup) -> bool {
    may_sweep_early(replica, node, local, setup)
        && replica.now > replica.grace_until.max(local.grace_until)
        && !(setup.links && has_valid_link(replica, local))
}

/// Like [`may_sweep`], without the grace and link periods. Disk pressure deletes a subset of these files.
pub fn may_sweep_early(replica: &Replicated, node: usize, local: &Node, setup: &Setup) -> bool {
    let is_pinned = replica.now <= local.pinned_until && !setup.has_fault(Fault::SweepIgnoresPins);
    local.has_file
        && is_announced(replica, node, local, setup)
        && !replica.is_referenced()
        && !is_pinned
}

/// Returns whether the node's state is recent enough that a blob which was deleted since then
/// cannot be garbage collected before a promise to a client expires (A8).
pub fn is_recent(replica: &Replicated, head: &Replicated, setup: &Setup) -> bool {
    head.now - replica.now <= setup.max_lag()
}

/// Returns whether the node may evict its cached copy. Enough live holders must be reachable and
/// confirm that they have the file (A1).
pub fn may_evict(
    world: &World,
    replica: &Replicated,
    head: &Replicated,
    node: usize,
    setup: &Setup,
) -> bool {
    let local = &world.nodes[node];
    let has_fault = |fault| setup.has_fault(fault);
    let is_cached_copy = local.has_file
        && (is_recent(replica, head, setup) || has_fault(Fault::LaggingNodeEvicts))
        && is_announced(replica, node, local, setup)
        && replica.is_referenced()
        && !replica.holders.contains(node);
    if !is_cached_copy
        || (replica.now <= local.pinned_until && !has_fault(Fault::EvictionIgnoresPins))
    {
        return false;
    }
    let mut others = replica.holders.without(node);
    if !has_fault(Fault::EvictionTrustsRecords) {
        others = others.intersection(replica.live());
        for (id, other) in world.nodes.iter().enumerate() {
            let confirms = other.is_up() && other.has_file;
            if !confirms && !has_fault(Fault::EvictionSkipsQuery) {
                others.set(id, false);
            }
        }
    }
    others.len() >= setup.copies.min(replica.data_regions(setup)).max(1)
}

/// Issues a receipt, and pins the file for as long as the receipt is valid (G3).
pub fn issue_receipt(local: &mut Node, replica: &Replicated, setup: &Setup) -> Receipt {
    let until = replica.now + setup.receipt_ttl;
    local.pinned_until = local.pinned_until.max(until);
    Receipt {
        until,
        boot: local.boot,
    }
}

/// Returns whether the proposer may acknowledge a retag: it has applied the entry, and enough live
/// holders have issued valid receipts (A36). Otherwise, it commits its receipts like a push.
pub fn may_acknowledge(request: &RetagRequest, replica: &Replicated, setup: &Setup) -> bool {
    let mut issuers = NodeSet::default();
    for (node, &receipt) in request.receipts.iter().enumerate() {
        issuers.set(node, replica.is_valid_receipt(node, receipt, setup));
    }
    let holders = replica.holders.intersection(replica.live());
    let is_confirmed = issuers.intersection(holders).len() >= replica.required_receipts(setup);
    request.is_applied && (is_confirmed || setup.has_fault(Fault::RetagSkipsConfirmation))
}

/// Returns whether the node is up to date enough to confirm any blob to a client (A8).
pub fn may_confirm(
    replica: &Replicated,
    head: &Replicated,
    node: usize,
    local: &Node,
    setup: &Setup,
) -> bool {
    local.is_up()
        && (setup.has_fault(Fault::LaggingNodeConfirms)
            || (is_recent(replica, head, setup) && is_announced(replica, node, local, setup)))
}

/// Returns whether the node answers a HEAD request for the blob with success (A8).
pub fn confirms_blob(replica: &Replicated, node: usize, local: &Node, setup: &Setup) -> bool {
    if setup.has_fault(Fault::FileAloneConfirms) {
        return replica.is_referenced() || local.has_file;
    }
    let required_until = if setup.has_fault(Fault::LaggingNodeConfirms) {
        replica.now + setup.promise_ttl
    } else {
        replica.now + setup.promise_ttl + setup.max_lag()
    };
    let link = local.linked_until.max(replica.linked_until);
    let is_held = !replica.holders.intersection(replica.live()).is_empty();
    (replica.is_referenced() && is_held)
        || (link >= required_until && may_link(replica, node, local, setup))
}

/// Returns whether the node may use, create or renew a link: it has the file and is not draining.
pub fn may_link(replica: &Replicated, node: usize, local: &Node, setup: &Setup) -> bool {
    (local.has_file || setup.has_fault(Fault::LinkAloneConfirms))
        && (!replica.draining.contains(node) || setup.has_fault(Fault::DrainingNodeConfirms))
}

impl World {
    /// Applies the next committed entry on `node`, and performs its local side effects.
    pub fn apply_next(&mut self, node: usize, setup: &Setup) {
        let before = self.replica_of(node, setup);
        let local = self.nodes[node];
        let entry = self.with_local_liveness(self.log[local.applied as usize], setup);
        let mut after = before;
        let took_effect = after.apply(entry, setup);
        self.nodes[node].applied += 1;
        if after.removed.contains(node) {
            self.nodes[node] = Node::REMOVED;
            return;
        }
        // Links do not age through ticks that the node applies while catching up.
        let is_behind = self.head(setup).now > after.now;
        if entry == Entry::Tick && is_behind && !setup.has_fault(Fault::LinksAgeWhileBehind) {
            self.extend_link(node, &before, 1);
        }
        self.on_announced(node, &before, &after, setup);
        if let Some(request) = &mut self.retag
            && request.node as usize == node
            && matches!(entry, Entry::Retag { .. })
        {
            request.is_applied = took_effect;
        }
        let local = &mut self.nodes[node];
        let is_own_release = matches!(entry, Entry::Release { node: n, .. } if n as usize == node);
        if is_own_release
            && took_effect
            && is_announced(&after, node, local, setup)
            && after.now > local.pinned_until
        {
            local.unlink();
        }
        if !before.holders.contains(node) {
            self.report_if_missing(node, &after, setup);
        }
    }

    /// Advances `node` to the committed state, without the side effects of individual entries.
    pub fn install_snapshot(&mut self, node: usize, setup: &Setup) {
        let before = self.replica_of(node, setup);
        let after = self.head(setup);
        self.nodes[node].applied = self.log.len() as u8;
        if after.removed.contains(node) {
            self.nodes[node] = Node::REMOVED;
            return;
        }
        if !setup.has_fault(Fault::LinksAgeWhileBehind) {
            self.extend_link(node, &before, after.now - before.now);
        }
        self.on_announced(node, &before, &after, setup);
        if !setup.has_fault(Fault::SnapshotIsNotCompared) {
            self.report_if_missing(node, &after, setup);
        }
    }

    fn extend_link(&mut self, node: usize, before: &Replicated, ticks: i8) {
        let local = &mut self.nodes[node];
        if local.linked_until >= before.now {
            local.linked_until += ticks;
        }
    }

    /// Pins the file once a boot is announced, because earlier receipts have been forgotten (G6).
    fn on_announced(
        &mut self,
        node: usize,
        before: &Replicated,
        after: &Replicated,
        setup: &Setup,
    ) {
        let local = &mut self.nodes[node];
        let is_new =
            !is_announced(before, node, local, setup) && is_announced(after, node, local, setup);
        if is_new && local.has_file && !setup.has_fault(Fault::NoPinAtBoot) {
            local.pinned_until = local.pinned_until.max(after.now + setup.receipt_ttl);
        }
    }

    /// Proposes `Lost` if the node is a recorded holder but lacks the file (A3).
    fn report_if_missing(&mut self, node: usize, replica: &Replicated, setup: &Setup) {
        let local = &self.nodes[node];
        let lacks_file = !local.has_file
            && replica.holders.contains(node)
            && is_announced(replica, node, local, setup);
        if lacks_file {
            self.propose_lost(node);
        }
    }

    pub fn propose_lost(&mut self, node: usize) {
        let lost = Entry::Lost { node: node as u8 };
        if !self.is_in_flight(node, |entry| *entry == lost) {
            self.propose(lost);
        }
    }

    /// Returns `entry` unchanged, except that under `LivenessIsLocal` a `Release` is given the set
    /// of nodes that are reachable right now.
    pub fn with_local_liveness(&self, entry: Entry, setup: &Setup) -> Entry {
        match entry {
            Entry::Release { node, .. } if setup.has_fault(Fault::LivenessIsLocal) => {
                let mut reached = NodeSet::default();
                for (id, node) in self.nodes.iter().enumerate() {
                    reached.set(id, node.is_up());
                }
                Entry::Release { node, reached }
            }
            entry => entry,
        }
    }

    /// Restarts `node`, which loses its in-memory pins and proposes a new boot.
    pub fn start(&mut self, node: usize, setup: &Setup) {
        let replica = self.replica_of(node, setup);
        let local = &mut self.nodes[node];
        local.status = Status::Up;
        local.pinned_until = NEVER;
        if setup.has_fault(Fault::NoBoots) {
            if local.has_file {
                local.pinned_until = replica.now + setup.receipt_ttl;
            }
            return;
        }
        local.boot += 1;
        let boot = local.boot;
        let node = node as u8;
        self.propose(Entry::Boot { node, boot });
    }

    /// Collects receipts from the given nodes at one instant. A real push collects them over time,
    /// and a lagging node's receipt models the older ones.
    pub fn receipts(&mut self, issuers: NodeSet, setup: &Setup) -> [Receipt; 3] {
        let mut receipts = [NO_RECEIPT; 3];
        for (node, receipt) in receipts.iter_mut().enumerate() {
            if issuers.contains(node) {
                let replica = self.replica_of(node, setup);
                *receipt = issue_receipt(&mut self.nodes[node], &replica, setup);
            }
        }
        receipts
    }
}
