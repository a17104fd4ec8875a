//! Determines whether a node's containerd would read the installed `hosts.toml` files.

mod config;
mod inspection;

pub use config::Release;
pub use inspection::{Inspection, RuntimeConfig};
