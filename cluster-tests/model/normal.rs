//! Normalizes and fingerprints states, so that the search visits equivalent states only once.
//!
//! Only states with the same future may be merged. There are three reductions:
//! - Entries that every node has applied are folded into the base state.
//! - Log time is relative to the base state, and all expired deadlines are equal.
//! - Node numbers are interchangeable.

use std::hash::{Hash, Hasher};

use crate::setup::{Fault, Setup};
use crate::state::{
    Entry, MAX_NODES, NEVER, NO_RECEIPT, NodeSet, Receipt, Replicated, Status, World,
};

/// Moves a deadline one tick closer, stopping at `NEVER`.
fn age_one_tick(time: &mut i8) {
    if *time > NEVER {
        *time -= 1;
    }
}

impl Receipt {
    /// Ages the receipt by one tick. An expired receipt becomes `NO_RECEIPT`.
    fn age_one_tick(&mut self, setup: &Setup) {
        self.until = (self.until - 1).max(0);
        if self.until == 0 && !setup.has_fault(Fault::ReceiptsNeverExpire) {
            *self = NO_RECEIPT;
        }
    }
}

impl Entry {
    fn age_one_tick(&mut self, setup: &Setup) {
        match self {
            Entry::Push { receipts, .. } => {
                for receipt in receipts {
                    receipt.age_one_tick(setup);
                }
            }
            Entry::Hold { receipt, .. } | Entry::Retag { receipt, .. } => {
                receipt.age_one_tick(setup)
            }
            _ => {}
        }
    }
}

impl World {
    /// Folds the entries that every node has applied into the base state.
    pub fn fold(&mut self, setup: &Setup) {
        while !self.log.is_empty()
            && self.nodes.iter().any(|node| node.status != Status::Removed)
            && self
                .nodes
                .iter()
                .all(|node| node.status == Status::Removed || node.applied > 0)
        {
            let entry = self.log.remove(0);
            self.base.apply(entry, setup);
            for node in &mut self.nodes {
                node.applied = node.applied.saturating_sub(1);
            }
            if entry == Entry::Tick {
                self.age_one_tick(setup);
            }
        }
    }

    fn age_one_tick(&mut self, setup: &Setup) {
        let base = &mut self.base;
        base.now = 0;
        for time in [
            &mut base.grace_until,
            &mut base.release_blocked_until,
            &mut base.linked_until,
            &mut base.drained_until,
            &mut self.promised_until,
        ] {
            age_one_tick(time);
        }
        for node in &mut self.nodes {
            age_one_tick(&mut node.pinned_until);
            age_one_tick(&mut node.grace_until);
            age_one_tick(&mut node.linked_until);
        }
        for entry in self.log.iter_mut().chain(self.proposals.iter_mut()) {
            entry.age_one_tick(setup);
        }
        if let Some(request) = &mut self.retag {
            for receipt in &mut request.receipts {
                receipt.age_one_tick(setup);
            }
        }
        self.proposals.sort_unstable();
    }
}

/// The new number of each node.
type Permutation = [u8; MAX_NODES];

/// Returns all permutations of the first `nodes` nodes, starting with the identity.
pub fn permutations(nodes: usize) -> &'static [Permutation] {
    const ALL: [Permutation; 6] = [
        [0, 1, 2],
        [1, 0, 2],
        [0, 2, 1],
        [2, 1, 0],
        [1, 2, 0],
        [2, 0, 1],
    ];
    match nodes {
        1 => &ALL[..1],
        2 => &ALL[..2],
        _ => &ALL,
    }
}

fn permute<T: Copy>(items: &[T; MAX_NODES], permutation: &Permutation) -> [T; MAX_NODES] {
    let mut out = *items;
    for (item, &target) in items.iter().zip(permutation) {
        out[target as usize] = *item;
    }
    out
}

impl NodeSet {
    fn permuted(self, permutation: &Permutation) -> NodeSet {
        let mut out = NodeSet::default();
        for (node, &target) in permutation.iter().enumerate() {
            out.set(target as usize, self.contains(node));
        }
        out
    }
}

impl Entry {
    fn permuted(self, permutation: &Permutation) -> Entry {
        let mut entry = self;
        match &mut entry {
            Entry::Tick | Entry::Delete { .. } => {}
            Entry::Push { receipts, .. } => *receipts = permute(receipts, permutation),
            Entry::Release { node, reached } => {
                *node = permutation[*node as usize];
                *reached = reached.permuted(permutation);
            }
            Entry::Hold { node, .. }
            | Entry::Retag { node, .. }
            | Entry::Lost { node }
            | Entry::Drain { node }
            | Entry::Remove { node, .. }
            | Entry::Boot { node, .. }
            | Entry::Listed { node, .. }
            | Entry::Gone { node }
            | Entry::Back { node } => *node = permutation[*node as usize],
        }
        entry
    }
}

impl Replicated {
    fn permuted(&self, permutation: &Permutation) -> Replicated {
        Replicated {
            holders: self.holders.permuted(permutation),
            draining: self.draining.permuted(permutation),
            removed: self.removed.permuted(permutation),
            gone: self.gone.permuted(permutation),
            listed: self.listed.permuted(permutation),
            boots: permute(&self.boots, permutation),
            ..*self
        }
    }
}

impl World {
    fn permuted(&self, permutation: &Permutation) -> World {
        let mut world = *self;
        world.base = self.base.permuted(permutation);
        world.nodes = permute(&self.nodes, permutation);
        if let Some(request) = &mut world.retag {
            request.node = permutation[request.node as usize];
            request.receipts = permute(&request.receipts, permutation);
        }
        for entry in world.log.iter_mut().chain(world.proposals.iter_mut()) {
            *entry = entry.permuted(permutation);
        }
        world.proposals.sort_unstable();
        world
    }

    /// Returns a hash that is the same under every renumbering of the nodes. Among 20 million
    /// states, the chance of a collision, which would skip a state, is about 1 in 100,000.
    pub fn fingerprint(&self, setup: &Setup) -> u64 {
        let permutations = permutations(setup.nodes);
        let hash_of = |world: &World| {
            let mut hasher = FastHasher(0);
            world.hash(&mut hasher);
            hasher.finish()
        };
        let others = permutations[1..]
            .iter()
            .map(|permutation| hash_of(&self.permuted(permutation)));
        others.fold(hash_of(self), u64::min)
    }
}

/// A fast hasher whose output is mixed well enough to index a hash table directly.
struct FastHasher(u64);

impl FastHasher {
    #[inline]
    fn add(&mut self, value: u64) {
        let mixed = (self.0 ^ value).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.0 = mixed ^ (mixed >> 29);
    }
}

impl Hasher for FastHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.add(u64::from_le_bytes(word));
        }
    }

    #[inline]
    fn write_u8(&mut self, value: u8) {
        self.add(value.into());
    }

    #[inline]
    fn write_usize(&mut self, value: usize) {
        self.add(value as u64);
    }

    #[inline]
    fn finish(&self) -> u64 {
        let mut hash = self.0;
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xFF51_AFD7_ED55_8CCD);
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xC4CE_B9FE_1A85_EC53);
        hash ^ (hash >> 33)
    }
}
