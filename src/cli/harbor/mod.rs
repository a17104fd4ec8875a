//! `roadstead harbor`: migrates accounts, permissions and policies from Harbor through its API, and
//! runs Harbor's replication policies.

mod client;
mod command;
mod replicate;
mod replication;
mod secrets;

pub use command::{Args, run};
