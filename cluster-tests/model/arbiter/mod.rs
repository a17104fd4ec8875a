//! A separate model of two Raft voters and their arbiter (A31 to A35). It follows
//! `src/consensus/arbiter/`, which `docs/development/architecture/arbiter.md` describes.
//!
//! Suggested reading order:
//! - `log.rs`, `state.rs`, `setup.rs`: the state, and the parameters of a search.
//! - `raft.rs`: elections, replication, voter changes, leases and restarts.
//! - `protocol.rs`: the arbiter's rules, and its store.
//! - `old_copy.rs`: a start from an old copy of a disk.
//! - `search.rs`: the search.
//! - `exhaustive.rs`, `injected_faults.rs`, `old_copy_limits.rs`: the tests.
//!
//! A node may claim, release or campaign at any moment, so the model covers every decision of the
//! supervisor, of pre-votes and of timeouts. It also omits the checks for lost log entries (A18),
//! which do not always notice an old copy. Being alone lapses only during a recovery, because an
//! earlier lapse only takes options away.
//!
//! Not modeled:
//! - Delayed requests between nodes. Each takes effect immediately or never.
//! - Durations and clock drift. The model has only the order in which timers end. A test in
//!   `src/consensus/lease/votes.rs` searches the timings of a vote for a wait that ends too soon.
//! - Leadership transfers, after which the new leader waits for a whole lease.
//! - A store that ignores conditions or returns an earlier version. An unreachable, missing or
//!   damaged object is one that receives no more requests.
//! - An old copy of a disk together with a voter change or a lease, and more than one old copy.
//! - Availability.

mod exhaustive;
mod injected_faults;
mod log;
mod old_copy;
mod old_copy_limits;
mod protocol;
mod raft;
mod search;
mod setup;
mod state;
