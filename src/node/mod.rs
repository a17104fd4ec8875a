//! A node: wires all lower layers into a running server, and stops them in reverse order.
//!
//! Also contains the node's [`config`] and the offline [`backup`] and recovery operations.

mod adoption;
pub(crate) mod arbiter;
pub(crate) mod backup;
mod blob_volume;
mod bootstrap_guard;
pub mod certificates;
pub mod config;
mod declared;
mod directory;
mod drill_schedule;
mod error;
mod first_node;
mod handover;
pub(crate) mod lifecycle;
mod listeners;
pub mod member;
mod remedy;
mod rendezvous;
mod rivals;
mod rollout;
mod rollout_urls;
mod run;
mod safety;
mod secrets_key;
mod waiting;

pub(crate) use directory::lock_data_dir;
#[cfg(test)]
pub(crate) use error::NodeError;
pub(crate) use run::run;

pub(crate) use crate::state::keyring::Keyring;
