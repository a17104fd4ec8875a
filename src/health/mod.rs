//! Computes the cluster status as one node sees it.
//!
//! `collect` gathers the inputs: the local state, and one concurrent request to every other node with
//! a timeout of one second. The status is therefore available during an outage, when it is needed
//! most. `checks` finds the conditions in those inputs, and `verdict` derives everything else from
//! that one list. `outage` computes what a further failure would stop.

mod addresses;
mod arbiter;
mod backlogs;
mod catching_up;
mod certificate_dates;
mod checks;
mod clocks;
mod collect;
mod commit_progress;
mod drill_report;
mod drills;
mod inputs;
mod jobs;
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
mod shares;
mod statuses;
mod stored;
#[cfg(test)]
pub mod tests;
mod tolerance;
mod traffic;
pub(crate) mod types;
mod verdict;
mod volumes;

pub(crate) use checks::STALLED_DISK_DRILL;
pub(crate) use collect::evaluation::start;
pub(crate) use collect::gather::{gather, gather_changes, report};
pub(crate) use collect::peer_reports::PeerReports;
pub(crate) use collect::sources::Sources;
pub(crate) use inputs::StatusInputs;
pub use jobs::merge_jobs;
pub(crate) use outage::Outage;
pub use statuses::NodeStatuses;
