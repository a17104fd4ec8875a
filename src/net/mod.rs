//! Networking: certificates, the HTTP listener, and clients for peer nodes and remote registries.

pub mod certs;
pub mod peers;
pub(crate) mod probe;
pub(crate) mod remote;
pub mod server;
