//! Replica repair: the leader asks regions to create replicas of under-replicated blobs.
//!
//! The newest pushes are repaired first, then the blobs with the fewest replicas. Repair stores no
//! state of its own, because under-replication is derived from the replicated state (invariant D5).
//! A new leader starts over, and a duplicate request is harmless.
//!
//! Repair reads no blob records while everything is fully replicated. It examines changed blobs
//! first, and scans all records only when the state's replica totals show that there is more to do.
//!
//! With `copies=all`, repair creates three replicas. Each node fetches the further ones by itself
//! (`registry/placement/backfill.rs`), and the leader only includes them in its progress.

mod assignments;
mod candidates;
mod pending;
mod plan;
mod planner;
mod run;

pub use run::Repair;
