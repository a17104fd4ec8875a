//! The Raft state machine: applies committed entries, builds snapshots concurrently, and installs
//! the snapshots of other nodes.

mod build;
pub(super) mod changes;
pub(super) mod entries;
pub(super) mod guard;
pub(crate) mod handle;
pub(super) mod hashes;
pub(super) mod legacy;
pub(crate) mod machine;
mod new_blobs;
pub(super) mod recent_manifests;
pub(crate) mod size;
pub(crate) mod store;

#[cfg(test)]
mod tests;
