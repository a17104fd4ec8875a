//! Finds the conditions in the inputs of the status, with one file for each subject. Performs no I/O.
//!
//! A broken guarantee is a failure. A condition that is expected to clear by itself, or that will
//! break a guarantee only later, is a warning.

mod arbiter;
mod behind;
mod buckets;
mod certificates;
mod declared;
mod disks;
mod first_fill;
mod learners;
mod list;
mod members;
mod network;
mod quorum;
mod replication;
mod server_errors;
mod settings;

pub(crate) use disks::STALLED_DISK_DRILL;
