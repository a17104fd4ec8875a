//! Collects the inputs of the status, and exports its verdicts as metrics. No other part of `health`
//! performs I/O.

mod expiries;
pub(super) mod gather;
pub(super) mod metrics;
mod own_service;
pub(super) mod sources;
