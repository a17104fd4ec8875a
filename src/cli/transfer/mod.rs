//! `roadstead import`, `export` and `transfers`: copy images between the cluster and other
//! registries, directories or archives, and show the status of those transfers. `roadstead
//! replication` manages the transfers that the cluster runs itself.

mod command;
mod export;
mod finish;
mod import;
mod job;
mod location;
mod options;
mod report;
pub mod rules;
mod schedule;
mod status;

pub use command::{Import, import};
pub use export::{Export, export};
pub use job::Job;
pub use report::{Report, render};
pub use status::{ListArgs, list};
