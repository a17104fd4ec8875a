//! Computes the cluster status as one node sees it.
//!
//! The inputs are the local state and one concurrent request to every other node, with a timeout of
//! one second. The status is therefore available during an outage, when it is needed most.

mod catching_up;
mod clocks;
mod collect;
mod guarantees;
mod inputs;
mod jobs;
mod learners;
mod links;
pub(crate) mod locations;
mod logs;
mod object_storage;
mod outage;
mod own_region;
mod regions;
mod replicas;
mod rivals;
mod round_trips;
pub(crate) mod secrets;
mod service;
mod statuses;
#[cfg(test)]
pub mod tests;
mod tolerance;
mod traffic;
pub(crate) mod types;
mod volumes;

pub(crate) use collect::gather::{gather, report};
pub(crate) use collect::metrics::export_service;
pub(crate) use collect::sources::Sources;
pub(crate) use inputs::{StatusInputs, shortfall};
pub use jobs::merge_jobs;
pub(crate) use outage::Outage;
pub use statuses::NodeStatuses;
pub(crate) use volumes::STALLED_DISK_DRILL;
