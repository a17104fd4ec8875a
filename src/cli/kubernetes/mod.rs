//! Commands for the Kubernetes clusters that pull from the registry.

mod api_server;
pub mod credential_provider;
mod host;
pub mod in_use;
mod install;
mod listing;
mod setup;
