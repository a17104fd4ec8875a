//! Calls the Kubernetes API, and reads the images and the nodes of a cluster from its objects.

pub mod api_server;
pub mod lease;
pub mod listing;
pub mod listing_file;
pub mod running;
pub mod survey;
