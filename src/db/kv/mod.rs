//! The ordered key-value store that holds a node's metadata.
//!
//! Two engines provide the same semantics: sled on disk, and an in-memory engine with which the
//! simulation injects power failures.
//!
//! sled is only an index and can be discarded at any time. Node-local data is written to a separate
//! journal, and is durable once a sync completes. The replicated state is a layered tree over a
//! snapshot file, and its other layers can be rebuilt from the Raft log.

mod backing;
pub(crate) mod batch;
mod engine;
pub(crate) mod error;
mod gaps;
mod journal;
pub(crate) mod layered;
mod memory;
pub(crate) mod paging;
mod replay;
mod scan;
mod sled;
pub(crate) mod store;
mod summary;
pub(crate) mod tree;
mod unloaded;
mod write_behind;

pub use batch::Batch;
pub(crate) use error::OpenError;
pub(crate) use journal::{exists as journal_exists, salvage as salvage_from_journal};
pub(crate) use memory::STATE_TREE_PREFIX;
pub(crate) use sled::Store as Index;
pub use store::Kv;
pub use tree::Tree;

#[cfg(test)]
mod tests;
