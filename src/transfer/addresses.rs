//! Addresses that all lead to the same images: one is asked until it does not answer.

use crate::remote::Remote;
use std::sync::atomic::{AtomicUsize, Ordering};

pub(super) struct Addresses {
    all: Vec<Remote>,
    turn: AtomicUsize,
}

impl Addresses {
    /// At least one.
    pub fn new(all: Vec<Remote>) -> Addresses {
        let turn = AtomicUsize::new(0);
        Addresses { all, turn }
    }

    pub fn now(&self) -> &Remote {
        &self.all[self.turn() % self.all.len()]
    }

    pub fn turn(&self) -> usize {
        self.turn.load(Ordering::Relaxed)
    }

    /// The one of this turn did not answer. Somebody else may have left it already.
    pub fn leave(&self, turn: usize) {
        self.turn.fetch_max(turn + 1, Ordering::Relaxed);
    }
}
