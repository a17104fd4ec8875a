//! Background jobs: periodic work that one node does for the whole cluster.
//!
//! `job` defines the interface, `assignment` chooses the node, and `runner` runs the job there.

mod assignment;
mod job;
mod runner;
#[cfg(test)]
mod tests;

pub(crate) use job::{Failures, Job, JobError, LONG_RUN_TIME, MAX_RETRY_DELAY, commit, submit};
pub use runner::Jobs;
