//! Failover between several addresses of one registry. Each address is used until it fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::net::remote::Remote;

/// One client (`Remote`) for each address of a registry, used in round-robin order.
pub(super) struct Addresses {
    remotes: Vec<Arc<Remote>>,
    /// The number of failovers so far, which selects the current address.
    generation: AtomicUsize,
}

impl Addresses {
    /// Creates the list. `remotes` must not be empty.
    pub fn new(remotes: Vec<Remote>) -> Addresses {
        let generation = AtomicUsize::new(0);
        Addresses {
            remotes: remotes.into_iter().map(Arc::new).collect(),
            generation,
        }
    }

    /// Returns the client for the current address.
    pub fn current(&self) -> &Remote {
        self.shared()
    }

    /// Like [`Self::current`], for a stream that outlives the call.
    pub fn shared(&self) -> &Arc<Remote> {
        &self.remotes[self.generation() % self.remotes.len()]
    }

    pub fn generation(&self) -> usize {
        self.generation.load(Ordering::Relaxed)
    }

    /// Switches to the next address after a request failed in `generation`. Concurrent failures in
    /// the same generation cause only one switch.
    pub fn fail_over(&self, generation: usize) {
        self.generation.fetch_max(generation + 1, Ordering::Relaxed);
    }
}
