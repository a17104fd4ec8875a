//! Commands for the cluster and its nodes: joining, leaving, failover and maintenance.

mod awaited;
pub(super) mod buckets;
pub(super) mod cluster;
pub(crate) mod drills;
pub(super) mod failover;
mod failure_domains;
pub(crate) mod joining;
pub(super) mod leaving;
pub(crate) mod lineage;
pub(crate) mod maintenance;
pub(crate) mod node_info;
pub(super) mod nodes;
pub(crate) mod region_settings;
