//! The state machine's logic: what each log command does to the replicated state.
//!
//! Start with `commands::apply`, which dispatches each command to a method of `context::Apply`.
//!
//! This code must be deterministic: the same state and entry produce byte-identical writes on
//! every node. It must not use clocks, randomness or unordered iteration. A refused command is an
//! ordinary outcome. Only a store failure or an entry from a newer release is an error, and then
//! the node stops instead of skipping the entry.

mod accounts;
mod administrators;
pub(crate) mod applied;
pub(crate) mod authority;
mod backups;
mod buckets;
mod cluster;
pub(crate) mod commands;
mod configuration;
pub(crate) mod context;
mod delegation;
mod deletes;
pub(crate) mod deletion_plan;
mod expired_tags;
mod failover;
pub(crate) mod gc;
mod groups;
pub(crate) mod guard;
pub(crate) mod hash;
mod holds;
pub(crate) mod in_use;
mod indexes;
mod issuer_keys;
pub(crate) mod joining;
mod leaving;
pub(crate) mod lineage;
mod links;
pub(crate) mod maintenance;
mod manifests;
pub(crate) mod networks;
pub(crate) mod node_info;
mod nodes;
pub(crate) mod placements;
mod policies;
pub(crate) mod provenance;
mod providers;
mod pull_coverage;
pub(crate) mod reads;
mod recycle_bin;
mod relations;
mod removal;
mod replicas;
mod replication_rules;
mod repositories;
mod requests;
pub(crate) mod salvage;
mod scan_results;
pub(crate) mod secrets;
mod sync_ledger;
mod tags;
pub(crate) mod transaction;
mod transfers;
mod under_replicated;
mod untagged;
mod upstreams;
pub(crate) mod usage;
pub(crate) mod version;
mod webhooks;

pub use deletes::MAX_DELETE_STEPS;
pub use expired_tags::MAX_EXPIRED_PER_ENTRY;
pub use hash::StateHash;
pub use recycle_bin::MAX_RECYCLED_PER_ENTRY;
pub(crate) use tags::immutable_tag_refusal;
pub use tags::{MAX_FORGOTTEN_TAGS, is_precondition_met};
pub(crate) use transfers::{MAX_TRANSFER_NAME_BYTES, TRANSFERS_FULL};
pub use untagged::MAX_UNTAGGED_PER_ENTRY;
pub use version::COMMAND_VERSION;

#[cfg(test)]
pub(crate) mod tests;
