//! Queries for upstreams, webhooks, scanners and replication rules.

pub(super) mod replication_rules;
pub(super) mod scans;
mod sightings;
mod trust;
pub(super) mod upstreams;
pub(super) mod webhooks;
