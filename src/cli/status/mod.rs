//! `roadstead status`: shows the health of the cluster, or waits for it to become healthy.

mod command;
#[cfg(test)]
mod fixtures;
mod render;
mod wait;

pub use command::{Args, run};
pub use render::{role, state};
