//! `roadstead drill`: injects a failure into a region, link or disk, and measures the impact on clients.

mod baseline;
mod catch_up;
mod cleanup;
mod command;
mod evidence;
mod execute;
mod export;
mod failures;
mod guarantees;
mod image_probe;
mod limits;
mod partial;
mod plan;
mod preconditions;
mod probe;
mod real_image_results;
mod real_images;
mod report;
mod rotation;
mod run;
mod schedule;
mod servers;
mod shared_name;
mod streamed_push;

pub use command::{Command, run};
