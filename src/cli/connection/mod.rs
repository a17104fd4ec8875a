//! How CLI commands connect and authenticate to a cluster or a remote registry.

mod default_cluster;
pub mod docker_config;
mod membership;
mod options;
mod password;
mod remote_registry;

pub use default_cluster::DefaultCluster;
pub(crate) use membership::{Refresh, with_addresses, with_refresh};
pub use options::{Connection, normalize_server_url};
pub(crate) use options::{DEV_DIR, is_loopback};
pub use password::{optional_secret, password_from_stdin, prompt_password};
pub use remote_registry::RemoteRegistryArgs;
