//! Access to metadata without a running node, for backup verification, restore and recovery.

pub mod backup;
pub mod lineage;
mod remains;
pub(crate) mod salvage;
pub mod store;
