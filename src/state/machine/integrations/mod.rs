//! Commands for upstreams, webhooks, scanners and replication rules.

pub(crate) mod replication_rules;
pub(super) mod scan_results;
mod sightings;
mod signers;
pub(super) mod transfers;
pub(super) mod upstreams;
pub(super) mod webhooks;
