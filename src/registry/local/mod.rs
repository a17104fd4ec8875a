//! The lowest layer of the registry: this node's role, its blobs and its view of other replicas.

pub(super) mod blobs;
mod last_read;
pub(super) mod missing;
pub(super) mod node;
pub(super) mod replicas;
