//! A model checker for the replication rules: receipts, garbage collection, eviction, drains,
//! removals, boots and snapshots.
//!
//! It covers the D and G invariants, A1 to A6, A8 and A36 of
//! `docs/development/architecture/invariants.md`. A search explores every ordering of events. Each
//! rule is also disabled once, to show that the search detects the resulting harm.
//!
//! The model describes the rules and must change with them. It shares no code with the registry,
//! so other tests must show that the implementation follows the rules.
//!
//! Suggested reading order:
//! - `state.rs`, `setup.rs`: the state, and the parameters of a search.
//! - `apply.rs`, `node.rs`: the effect of log entries, and the local decisions of a node.
//! - `moves.rs`, `requests.rs`: the transitions.
//! - `invariants.rs`, `convergence.rs`: the checks.
//! - `normal.rs`, `search.rs`: state deduplication and the search.
//! - `exhaustive.rs`, `injected_faults.rs`, `walks.rs`: the tests.
//! - `bucket.rs`: a separate model of failover on a shared bucket.
//! - `leases.rs`: a separate model of full and partial read leases (A9).
//! - `arbiter/`: a separate model of Raft with two voters and an arbiter (A31 to A35).
//!
//! Not modeled:
//! - Raft. There is a single log. Terms, elections and lost entries are left to openraft.
//! - Residency policies (A20), roles and canceled drains. Each changes the required number of
//!   replicas in a single entry.
//! - Regions that share a store. Each node of the model is a store of its own. A test in
//!   `src/model/policy/shared_stores.rs` checks the counting rule for every layout of four regions.
//! - Forced removals, which accept data loss, and cloned machines, which stop (A5).
//! - Multiple blobs (see `state.rs`), and chunked uploads, since staging is not garbage collected.
//! - Real time. The model reads a node's lag from the committed log, whereas the implementation
//!   uses the age of the last tick (A8).

mod apply;
mod arbiter;
mod bucket;
mod convergence;
mod exhaustive;
mod injected_faults;
mod invariants;
mod leases;
mod moves;
mod node;
mod normal;
mod requests;
mod search;
mod setup;
mod state;
mod walks;
