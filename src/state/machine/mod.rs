//! The state machine's logic: what each log command does to the replicated state.
//!
//! Start with `commands::apply`, which dispatches each command to a method of `context::Apply`.
//! The handlers are grouped by subject, and a helper is visible only as widely as it is needed.
//!
//! This code must be deterministic: the same state and entry produce byte-identical writes on
//! every node. It must not use clocks, randomness or unordered iteration. A refused command is an
//! ordinary outcome. Only a store failure or an entry from a newer release is an error, and then
//! the node stops or halts instead of skipping the entry.

pub(crate) mod access;
pub(crate) mod applied;
pub(crate) mod commands;
pub(crate) mod configuration;
pub(crate) mod context;
pub(crate) mod deletion;
pub(crate) mod hash;
pub(crate) mod images;
pub(crate) mod integrations;
pub(crate) mod json_commands;
pub(crate) mod members;
pub(crate) mod placement;
pub(crate) mod previous_release;
pub(crate) mod reads;
pub(crate) mod refusal;
mod requests;
pub(crate) mod salvage;
pub(crate) mod secrets;
pub(crate) mod transaction;
pub(crate) mod version;

pub(crate) use deletion::deletes::MAX_DELETE_STEPS;
pub(crate) use deletion::expired_tags::MAX_EXPIRED_PER_ENTRY;
pub(crate) use deletion::recycle_bin::MAX_RECYCLED_PER_ENTRY;
pub(crate) use deletion::untagged::MAX_UNTAGGED_PER_ENTRY;
pub use hash::StateHash;
pub(crate) use images::tags::immutable_tag_refusal;
pub(crate) use images::tags::{MAX_FORGOTTEN_TAGS, is_precondition_met};
pub(crate) use integrations::transfers::MAX_TRANSFER_NAME_BYTES;
pub(crate) use placement::retags::Retag;
pub use version::COMMAND_VERSION;

#[cfg(test)]
pub(crate) mod tests;
