//! Commands that run in Kubernetes clusters. Their logic is in [`crate::agent`].

mod connector;
pub(super) mod coverage;
pub mod credential_provider;
pub mod in_use;
mod install;
mod paths;
pub mod pod_config;
mod setup;
