//! Per-node configuration, such as paths, listen addresses and the region.
//!
//! Settings come from the file, the environment (`ROADSTEAD_<SECTION>__<KEY>`) and the command
//! line, in increasing order of precedence. All errors are reported together, each with its
//! location and, for an unknown key, the closest valid one.
//!
//! Cluster-wide settings are stored in the replicated state instead.

mod check;
mod draft;
mod effective;
mod keys;
mod mistakes;
mod node;
mod reference;
mod sources;
#[cfg(test)]
mod tests;
pub(crate) mod unsafe_settings;
mod values;

pub(crate) use draft::{Draft, Problem};
pub(crate) use effective::Setting;
pub(crate) use mistakes::likely_mistakes;
pub use node::JoinMode;
pub(crate) use node::{Config, JoinTokenSource, ListedNode, holds_state, startup_problems};
pub(crate) use reference::sample;
pub(crate) use values::{local_path, peer_address};

pub use crate::consensus::Profile;
