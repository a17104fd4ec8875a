//! How CLI commands connect and authenticate to a cluster or a remote registry.

mod client;
mod credential;
pub mod docker_config;
mod options;
mod remote_registry;

pub use client::{Client, FILE_SCAN_TIMEOUT, no_response, retry_transient};
pub use credential::{Credential, optional_secret, password_from_stdin, prompt_password};
pub(crate) use options::is_loopback;
pub use options::{Connection, normalize_server_url};
pub use remote_registry::RemoteRegistryArgs;
