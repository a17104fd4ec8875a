//! Queries for upstreams, webhooks, scanners and replication rules.

pub(super) mod replication_rules;
pub(super) mod scans;
pub(super) mod upstreams;
pub(super) mod webhooks;
