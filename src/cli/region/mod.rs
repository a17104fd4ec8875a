//! `roadstead region`: lists, adds, drains and removes regions, and changes their role, blob
//! storage and location.

mod add;
mod command;
mod end_wait;
mod list;
mod location;
mod move_blobs;
mod prefer;
mod remove;
mod replace;
mod tolerance;

pub use command::{Command, run};
