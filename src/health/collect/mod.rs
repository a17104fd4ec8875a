//! Collects the inputs of the status, and exports its verdicts as metrics. No other part of `health`
//! performs I/O.

mod address_checks;
mod connections;
pub(super) mod evaluation;
mod expiries;
pub(super) mod gather;
mod lifetimes;
mod metrics;
mod own_conditions;
pub(super) mod peer_reports;
mod scan;
pub(super) mod sources;
mod watermarks;
