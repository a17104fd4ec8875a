//! The audit log of a node: its events, and the rotated files that store them.

mod log;
mod reverse_lines;
mod rotated_log;

pub(crate) use log::*;
