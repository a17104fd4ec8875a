//! Commands that store manifests and tags, and the records that are derived from them.

pub(crate) mod blocks;
pub(crate) mod freezes;
pub(super) mod indexes;
pub(super) mod links;
pub(super) mod manifests;
pub(crate) mod provenance;
pub(super) mod relations;
pub(super) mod repositories;
pub(super) mod sync_ledger;
pub(super) mod tags;
pub(crate) mod usage;
