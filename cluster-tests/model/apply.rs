//! The model's state machine: the effect of each log entry on the replicated state.
//!
//! Apply depends only on the entry and the state, never on files, reachability or clocks. The
//! `LivenessIsLocal` fault violates this on purpose.

use crate::setup::{Fault, Setup};
use crate::state::{Entry, NodeSet, Receipt, Replicated};

impl Replicated {
    pub fn is_referenced(&self) -> bool {
        self.manifests != 0
    }

    /// Returns the number of members that are not draining.
    pub fn data_regions(&self, setup: &Setup) -> u8 {
        NodeSet::first(setup.nodes)
            .difference(self.removed)
            .difference(self.draining)
            .len()
    }

    /// Returns the number of regions from which a push needs receipts (A16).
    pub fn required_receipts(&self, setup: &Setup) -> u8 {
        setup.ack.min(self.data_regions(setup)).max(1)
    }

    /// Returns the members that have completed an inventory and are not draining or gone (A6).
    pub fn live(&self) -> NodeSet {
        self.listed
            .difference(self.removed)
            .difference(self.draining)
            .difference(self.gone)
    }

    /// Returns whether `receipt` is unexpired and from the current boot of an active member (I4).
    pub fn is_valid_receipt(&self, node: usize, receipt: Receipt, setup: &Setup) -> bool {
        let has_fault = |fault| setup.has_fault(fault);
        receipt.boot != 0
            && (receipt.until > self.now || has_fault(Fault::ReceiptsNeverExpire))
            && (receipt.boot == self.boots[node] || has_fault(Fault::NoBoots))
            && !self.removed.contains(node)
            && (!self.draining.contains(node) || has_fault(Fault::DrainingCounts))
    }

    /// Applies `entry` and returns whether it took effect. A rejected entry changes nothing.
    pub fn apply(&mut self, entry: Entry, setup: &Setup) -> bool {
        match entry {
            Entry::Tick => {
                self.now += 1;
                true
            }
            Entry::Push { manifest, receipts } => {
                if self.accepted >> manifest & 1 == 1 {
                    return false;
                }
                let mut issuers = NodeSet::default();
                for (node, &receipt) in receipts.iter().enumerate() {
                    issuers.set(node, self.is_valid_receipt(node, receipt, setup));
                }
                if issuers.len() < self.required_receipts(setup) {
                    return false;
                }
                self.accepted |= 1 << manifest;
                self.manifests |= 1 << manifest;
                self.holders.0 |= issuers.0;
                true
            }
            Entry::Retag {
                manifest,
                node,
                receipt,
            } => self.retag(manifest, node as usize, receipt, setup),
            Entry::Delete { manifest } => {
                let existed = self.manifests >> manifest & 1 == 1;
                self.manifests &= !(1 << manifest);
                if existed && !self.is_referenced() {
                    self.grace_until = self.now + setup.grace;
                    if !setup.has_fault(Fault::HoldersOutliveReferences) {
                        self.holders = NodeSet::default();
                    }
                    if setup.links_after_delete {
                        self.linked_until = self.now + setup.link_ttl;
                    }
                }
                existed
            }
            Entry::Hold { node, receipt } => {
                let node = node as usize;
                let holds = if setup.has_fault(Fault::HoldIsUnchecked) {
                    !self.removed.contains(node)
                } else {
                    self.is_referenced() && self.is_valid_receipt(node, receipt, setup)
                };
                if holds {
                    self.holders.set(node, true);
                }
                holds
            }
            Entry::Lost { node } => self.remove_holder(node as usize, setup),
            Entry::Release { node, reached } => self.release(node as usize, reached, setup),
            Entry::Drain { node } => {
                self.draining.set(node as usize, true);
                self.drained_until = self.now + setup.grace;
                true
            }
            Entry::Remove { node, decided } => {
                let node = node as usize;
                let leaves = decided || self.may_leave(node, setup);
                if leaves {
                    for set in [&mut self.draining, &mut self.gone, &mut self.listed] {
                        set.set(node, false);
                    }
                    self.holders.set(node, false);
                    self.removed.set(node, true);
                }
                leaves
            }
            Entry::Boot { node, boot } => {
                let current_boot = &mut self.boots[node as usize];
                let is_new = boot > *current_boot;
                if is_new {
                    *current_boot = boot;
                    self.listed.set(node as usize, false);
                }
                is_new
            }
            Entry::Listed {
                node,
                boot,
                is_missing: lacks,
            } => {
                let node = node as usize;
                if boot != self.boots[node] || self.removed.contains(node) {
                    return false;
                }
                self.listed.set(node, true);
                if lacks {
                    self.remove_holder(node, setup);
                }
                true
            }
            Entry::Gone { node } => self.set_gone(node as usize, true, setup),
            Entry::Back { node } => self.set_gone(node as usize, false, setup),
        }
    }

    /// Accepts a retag if the manifest exists, the proposer has a valid receipt, and enough live
    /// holders are recorded (A36).
    fn retag(&mut self, manifest: u8, node: usize, receipt: Receipt, setup: &Setup) -> bool {
        let has_receipt = self.is_valid_receipt(node, receipt, setup);
        let mut holders = self.holders;
        if has_receipt {
            holders.set(node, true);
        }
        let is_accepted = self.manifests >> manifest & 1 == 1
            && (has_receipt || setup.has_fault(Fault::RetagNeedsNoReceipt))
            && holders.intersection(self.live()).len() >= self.required_receipts(setup);
        if is_accepted {
            self.holders = holders;
        }
        is_accepted
    }

    fn remove_holder(&mut self, node: usize, setup: &Setup) -> bool {
        let is_accepted = !setup.has_fault(Fault::LostIsRefused);
        if is_accepted {
            self.holders.set(node, false);
        }
        is_accepted
    }

    fn set_gone(&mut self, node: usize, is_gone: bool, setup: &Setup) -> bool {
        if self.removed.contains(node) {
            return false;
        }
        self.gone.set(node, is_gone);
        self.release_blocked_until = self.now + setup.release_delay;
        true
    }

    /// Releases the replica on `node` if enough other live holders remain (G5).
    fn release(&mut self, node: usize, reached: NodeSet, setup: &Setup) -> bool {
        let others = self.holders.without(node);
        let live = if setup.has_fault(Fault::LivenessIsLocal) {
            reached.difference(self.removed).difference(self.draining)
        } else {
            self.live()
        };
        let is_stable =
            self.now > self.release_blocked_until || setup.has_fault(Fault::NoReleaseDelay);
        let is_accepted = self.is_referenced()
            && self.holders.contains(node)
            && others.intersection(live).len() >= self.required_receipts(setup)
            && is_stable;
        if is_accepted {
            self.holders.set(node, false);
        }
        is_accepted
    }

    /// Returns whether `node` may be removed (A4). If it holds the blob, `copies` replicas must
    /// exist elsewhere. Otherwise `ack` replicas are enough.
    pub fn may_leave(&self, node: usize, setup: &Setup) -> bool {
        let has_fault = |fault| setup.has_fault(fault);
        let remaining_regions = self.data_regions(setup);
        let is_holder = self.holders.contains(node);
        let required = if is_holder { setup.copies } else { setup.ack };
        let others = if has_fault(Fault::RemoveCountsDeadHolders) {
            self.holders
                .difference(self.removed)
                .difference(self.draining)
        } else {
            self.live().intersection(self.holders)
        };
        let needs_replica_check =
            self.is_referenced() && (is_holder || !has_fault(Fault::RemoveChecksOnlyOwnBlobs));
        self.draining.contains(node)
            && remaining_regions > 0
            && (!needs_replica_check
                || others.without(node).len() >= required.min(remaining_regions))
            && (self.now > self.drained_until || has_fault(Fault::DrainingNodeConfirms))
    }
}
