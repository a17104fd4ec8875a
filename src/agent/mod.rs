//! The programs that run in Kubernetes clusters: the [`reporter`], the node [`installer`], the
//! [`credential_provider`], the refresher of [`pull_secrets`] and the [`rollout_hook`].
//!
//! `cli/kubernetes/` parses their arguments, and gives them a [`connector::Connector`].

pub mod connector;
pub mod containerd;
pub mod credential_provider;
pub mod failover;
pub mod host;
pub mod hosts_file;
pub mod installer;
pub mod kubernetes;
pub mod node_files;
pub mod observation;
pub mod paths;
pub mod pull_secrets;
pub mod reporter;
pub mod rollout_hook;
