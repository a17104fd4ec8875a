//! Transitions caused by clients, operators and the Raft leader.
//!
//! A request may arrive at any time, and the leader may commit pending proposals in any order, or
//! never.

use crate::moves::{Moves, Step};
use crate::node;
use crate::setup::{Action, Fault};
use crate::state::{Entry, MAX_NODES, NO_RECEIPT, NodeSet, RetagRequest};

impl Moves<'_> {
    /// Adds the HEAD and mount requests that some node would answer with success.
    pub fn add_blob_checks(&mut self) {
        let setup = self.setup;
        for id in 0..setup.nodes {
            let (replica, local) = (self.replicas[id], self.world.nodes[id]);
            if !node::may_confirm(&replica, &self.head, id, &local, setup)
                || !node::confirms_blob(&replica, id, &local, setup)
            {
                continue;
            }
            let promised = self.head.now + setup.promise_ttl;
            let may_link = node::may_link(&replica, id, &local, setup);
            let is_linked = local.linked_until >= replica.now && may_link;
            self.add(Step::Head(id), Some(Action::Heads), |world| {
                world.promised_until = world.promised_until.max(promised);
                if is_linked {
                    world.nodes[id].linked_until = replica.now + setup.link_ttl;
                }
            });
            if may_link {
                self.add(Step::Mount(id), Some(Action::Mounts), |world| {
                    world.promised_until = world.promised_until.max(promised);
                    world.nodes[id].linked_until = replica.now + setup.link_ttl;
                });
            }
        }
    }

    fn can_issue_receipt(&self, id: usize) -> bool {
        let (replica, local) = (&self.replicas[id], &self.world.nodes[id]);
        local.is_up() && local.has_file && node::is_announced(replica, id, local, self.setup)
    }

    /// Adds a push of the next manifest for each sufficient set of receipts.
    pub fn add_pushes(&mut self) {
        let (setup, head) = (self.setup, self.head);
        let is_in_flight = |manifest| {
            let mut proposals = self.world.proposals.iter();
            proposals
                .any(|entry| matches!(entry, Entry::Push { manifest: m, .. } if *m == manifest))
        };
        let is_free = |m: &u8| head.accepted >> m & 1 == 0 && !is_in_flight(*m);
        let Some(manifest) = (0..setup.manifests).find(is_free) else {
            return;
        };
        if !self.may_propose() {
            return;
        }
        let mut eligible = NodeSet::default();
        for id in 0..setup.nodes {
            eligible.set(id, self.can_issue_receipt(id));
        }
        for bits in 1..1u8 << setup.nodes {
            let issuers = NodeSet(bits);
            if !issuers.difference(eligible).is_empty()
                || issuers.len() < head.required_receipts(setup)
            {
                continue;
            }
            let step = Step::Push { manifest, issuers };
            self.add(step, None, |world| {
                let receipts = world.receipts(issuers, setup);
                world.propose(Entry::Push { manifest, receipts });
            });
        }
    }

    /// Adds the start of a retag at each node or, while one is pending, its receipts and its
    /// acknowledgment. Receipts can be issued before or after the commit.
    pub fn add_retag_steps(&mut self) {
        let setup = self.setup;
        let Some(request) = self.world.retag else {
            if self.world.budgets.allows(Action::Retags) && self.may_propose() {
                (0..setup.nodes).for_each(|id| self.add_retag(id));
            }
            return;
        };
        for id in 0..setup.nodes {
            if request.receipts[id] == NO_RECEIPT && self.can_issue_receipt(id) {
                let replica = self.replicas[id];
                self.add(Step::ConfirmRetag(id), None, |world| {
                    let mut request = request;
                    request.receipts[id] =
                        node::issue_receipt(&mut world.nodes[id], &replica, setup);
                    world.retag = Some(request);
                });
            }
        }
        let proposer = request.node as usize;
        if self.world.nodes[proposer].is_up()
            && node::may_acknowledge(&request, &self.replicas[proposer], setup)
        {
            self.add(Step::AcknowledgeRetag, None, |world| world.retag = None);
        }
    }

    fn add_retag(&mut self, id: usize) {
        let (setup, replica) = (self.setup, self.replicas[id]);
        let Some(manifest) = (0..8).find(|m| replica.manifests >> m & 1 == 1) else {
            return;
        };
        let can_issue = self.can_issue_receipt(id);
        let skips_receipt =
            setup.has_fault(Fault::RetagNeedsNoReceipt) && self.world.nodes[id].is_up();
        if !can_issue && !skips_receipt {
            return;
        }
        self.add(Step::Retag(id), Some(Action::Retags), |world| {
            let mut receipts = [NO_RECEIPT; MAX_NODES];
            if can_issue {
                receipts[id] = node::issue_receipt(&mut world.nodes[id], &replica, setup);
            }
            world.propose(Entry::Retag {
                manifest,
                node: id as u8,
                receipt: receipts[id],
            });
            world.retag = Some(RetagRequest {
                node: id as u8,
                is_applied: false,
                receipts,
                destroyed_budget: world.budgets.remaining(Action::Destroyed),
            });
        });
    }

    /// Adds the commit of each pending proposal, a tick, and `Gone` and `Back` entries.
    pub fn add_leader_steps(&mut self) {
        for index in 0..self.world.proposals.len() {
            let proposed = self.world.proposals[index];
            if index > 0 && proposed == self.world.proposals[index - 1] {
                continue;
            }
            let entry = self.world.with_local_liveness(proposed, self.setup);
            self.add(Step::Commit(entry), None, |world| {
                world.proposals.remove(index);
                world.log.push(entry);
            });
        }
        self.commit(Entry::Tick, None);
        for node in 0..self.setup.nodes as u8 {
            let id = node as usize;
            if self.head.removed.contains(id) {
                continue;
            }
            if !self.head.gone.contains(id) {
                self.commit(Entry::Gone { node }, Some(Action::Gone));
            } else if self.world.nodes[id].is_up() && self.head.listed.contains(id) {
                self.commit(Entry::Back { node }, None);
            }
        }
    }

    fn commit(&mut self, entry: Entry, action: Option<Action>) {
        self.add(Step::Commit(entry), action, |world| world.log.push(entry));
    }

    /// Adds manifest deletions, drains and removals.
    pub fn add_operator_steps(&mut self) {
        if let Some(manifest) = (0..8).find(|m| self.head.manifests >> m & 1 == 1) {
            self.commit(Entry::Delete { manifest }, None);
        }
        for node in 0..self.setup.nodes as u8 {
            let id = node as usize;
            let is_drained = self.head.draining.contains(id);
            if !is_drained
                && !self.head.removed.contains(id)
                && self.head.data_regions(self.setup) > 1
            {
                self.commit(Entry::Drain { node }, Some(Action::Drains));
            }
            if self.setup.has_fault(Fault::RemoveIsDecidedBefore) {
                self.add_unchecked_removal(node);
            } else if self.head.may_leave(id, self.setup) {
                let decided = false;
                self.commit(Entry::Remove { node, decided }, None);
            }
        }
    }

    /// Models `RemoveIsDecidedBefore`: another node checks a removal against its own, possibly
    /// stale state, and apply does not check it again.
    fn add_unchecked_removal(&mut self, node: u8) {
        let of = node as usize;
        let remove = Entry::Remove {
            node,
            decided: true,
        };
        let mut entries = self.world.log.iter().chain(self.world.proposals.iter());
        if entries.any(|entry| *entry == remove) || !self.may_propose() {
            return;
        }
        for at in 0..self.setup.nodes {
            let can_propose = at != of && self.world.nodes[at].is_up();
            if can_propose && self.replicas[at].may_leave(of, self.setup) {
                self.add(
                    Step::ProposeRemoval {
                        node: of,
                        proposer: at,
                    },
                    None,
                    |world| {
                        world.propose(remove);
                    },
                );
            }
        }
    }
}
