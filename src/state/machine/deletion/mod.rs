//! Commands that delete, expire and restore images, and the rules that protect them.

pub(super) mod attestations;
pub(super) mod deletes;
pub(crate) mod deletion_plan;
pub(crate) mod expired_tags;
pub(crate) mod gc;
pub(crate) mod guard;
pub(super) mod holds;
pub(crate) mod in_use;
pub(super) mod pull_coverage;
pub(super) mod recycle_bin;
pub(super) mod removal;
pub(super) mod untagged;
