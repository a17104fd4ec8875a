//! The logic that runs in the Kubernetes clusters that pull from the registry: it lists their images,
//! and routes the pulls of their nodes. The commands are in `cli/kubernetes/`.

pub mod api_server;
pub mod failover;
pub mod host;
pub mod hosts_file;
pub mod lease;
pub mod listing;
pub mod listing_file;
pub mod node_files;
pub mod observation;
pub mod paths;
pub mod running;
pub mod survey;
