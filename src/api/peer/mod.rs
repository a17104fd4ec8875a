//! The peer listener: gRPC services, HTTP blob transfers and tunnels for other nodes.
//!
//! Every call is authenticated before its body is decoded. This layer only translates messages and
//! delegates to the registry, the cluster logic and the replicated state.

mod blobs;
mod connection;
mod gate;
mod previous_release;
mod revocation;
mod router;
mod services;
mod snapshots;
#[cfg(test)]
mod tests;
mod tunnels;
mod uploads;

pub use connection::serve_connection;
pub(crate) use router::router;
