//! `roadstead backup` and `roadstead recover`: backup, restore and recovery from quorum loss.
//!
//! Only `backup create` needs a running cluster. The other commands work on a backup location or
//! on the data directory of a stopped node.

mod command;
mod create;
mod download;
mod list;
mod location;
pub mod recover;
mod report;
mod restore;
mod salvage;
mod verify;

pub use command::{Command, run};
