//! Computes the cluster status as one node sees it.
//!
//! The inputs are the local state and one concurrent request to every other node, with a timeout of
//! one second. The status is therefore available during an outage, when it is needed most.

mod catching_up;
mod clocks;
mod expiries;
mod gather;
mod guarantees;
mod inputs;
mod jobs;
mod learners;
mod links;
mod logs;
mod metrics;
mod object_storage;
mod outage;
mod own_region;
mod own_service;
mod regions;
mod replicas;
mod rivals;
mod round_trips;
pub(super) mod secrets;
mod service;
#[cfg(test)]
pub mod tests;
mod tolerance;
mod traffic;
mod volumes;

pub(crate) use gather::{gather, report};
pub(crate) use inputs::{StatusInputs, shortfall};
pub use jobs::merge_jobs;
pub(crate) use metrics::export_service;
pub(crate) use outage::Outage;
