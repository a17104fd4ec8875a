//! Queries for deletions, retention and restores, and for the rules that protect images.

pub(crate) mod attestations;
pub(super) mod deletions;
pub(super) mod gc;
pub(super) mod history;
pub(crate) mod in_use;
pub(crate) mod latest;
pub(super) mod pulls;
pub(super) mod recycle_bin;
pub(crate) mod reports;
pub(super) mod restore;
pub(super) mod untagged;
