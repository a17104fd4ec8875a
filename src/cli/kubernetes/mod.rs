//! Commands for the Kubernetes clusters that pull from the registry.

mod api_server;
pub mod in_use;
mod listing;
