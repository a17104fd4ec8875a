//! Tests of the state machine: the effect of each command, and that apply is deterministic.
//!
//! `replica` provides the fixture. `properties` applies random commands from the `any_body`
//! strategies of the other modules, and then runs their `check` functions.

mod account_properties;
pub mod accounts;
mod authority;
mod backups;
mod blocks;
mod buckets;
mod ci;
mod configuration;
mod delegation;
mod encryption;
mod exemptions;
mod extensions;
mod failover;
mod gc;
mod guard;
mod in_use;
mod indexes;
mod joining;
mod leaving;
mod maintenance;
mod manifests;
mod networks;
mod nodes;
mod operations;
mod placement_queries;
mod policies;
mod preferred_leader;
mod properties;
mod provenance;
mod providers;
mod recorded;
mod recycle_bin;
mod refusals;
pub mod replica;
mod replica_targets;
mod replicas;
mod replication_rules;
mod repositories;
mod requests;
mod residency;
mod salvage;
mod scan_results;
mod search;
mod secrets;
mod sparse;
mod sync_ledger;
mod transfers;
mod under_replicated;
mod untagged;
mod upstreams;
mod usage;
mod webhooks;
