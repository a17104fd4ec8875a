//! Queries for manifests, tags and the records that are derived from them.

mod blocks;
pub(super) mod completeness;
pub(super) mod contents;
pub(crate) mod copies;
mod digest_start;
mod important;
pub(super) mod manifests;
mod omitted;
pub(super) mod referrers;
pub(super) mod search;
pub(super) mod search_scope;
pub(super) mod sync_ledger;
mod untagged_usage;
pub(super) mod usage;
