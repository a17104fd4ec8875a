//! The integration with openraft: type conversions, log storage and compaction, peer RPCs and
//! timing.

pub(super) mod append_limit;
pub(super) mod append_order;
pub(super) mod arbiter_link;
pub(super) mod campaign;
#[cfg(test)]
mod campaign_tests;
pub(super) mod committed;
pub(super) mod compaction;
pub(super) mod core_state;
pub(super) mod early_commit;
#[cfg(test)]
mod early_commit_tests;
pub(super) mod follower;
pub(super) mod log;
pub(super) mod log_matching;
pub(crate) mod log_store;
pub(crate) mod network;
pub(super) mod pacing;
mod pipeline;
#[cfg(test)]
mod pipeline_tests;
pub(super) mod server;
pub(super) mod timing;
pub(crate) mod types;
#[cfg(test)]
mod vote_tests;
pub(super) mod watch;
