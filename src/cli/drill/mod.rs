//! `roadstead drill`: injects a failure into a region, link or disk, and measures the impact on clients.

mod baseline;
mod cleanup;
mod command;
mod execute;
mod failures;
mod guarantees;
mod image_probe;
mod limits;
mod partial;
mod plan;
mod preconditions;
mod probe;
mod report;
mod servers;
mod shared_name;
mod streamed_push;

pub use command::{Command, run};
