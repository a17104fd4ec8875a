//! Cluster maintenance: joining and enrolling nodes, detecting failures, failing over to standby
//! nodes, repairing under-replicated blobs, and scheduling background jobs.

pub mod enrollment;
mod failover;
pub mod gauges;
pub(crate) mod introductions;
pub(crate) mod join_audit;
pub mod latency;
mod liveness;
pub mod membership;
pub mod node_status;
mod region_cleanup;
pub mod repair;
pub(crate) mod replicated;
pub mod replication;
pub mod scheduler;
pub(crate) mod simulated_faults;
mod stalls;
#[cfg(test)]
mod tests;
pub mod under_replicated;
