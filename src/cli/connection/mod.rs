//! How CLI commands connect and authenticate to a cluster or a remote registry.

mod client;
mod credential;
mod default_cluster;
pub mod docker_config;
mod options;
mod remote_registry;

pub use client::{Client, FILE_SCAN_TIMEOUT, no_response, retry_transient};
pub use credential::{Credential, optional_secret, password_from_stdin, prompt_password};
pub use default_cluster::DefaultCluster;
pub use options::{Connection, normalize_server_url};
pub(crate) use options::{DEV_DIR, is_loopback};
pub use remote_registry::RemoteRegistryArgs;
