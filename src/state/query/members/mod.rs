//! Queries for the nodes of the cluster, their buckets, joining and maintenance.

pub(super) mod buckets;
pub(super) mod drills;
pub(super) mod join_tokens;
pub(super) mod maintenance;
pub(super) mod nodes;
pub(super) mod precautions;
