//! The listeners for clients and other nodes: connections, and HTTP on them.
//!
//! What must stay true: no client decides how long it is waited for or how much is kept for it,
//! and none is blamed for what this node itself takes (min_rate.rs).

pub mod admin_socket;
mod body;
mod clients;
mod connection;
mod framing;
mod listener;
mod min_rate;
mod routes;
mod serve;
mod socket;
#[cfg(test)]
mod tests;

pub use admin_socket as local;
pub use clients::Limits;
pub use connection::Connection;
pub use listener::ListenError;
pub use listener::Server;
pub use listener::bind;
pub use routes::Routes;

/// What the fuzz targets reach, and nobody else may.
#[cfg(any(fuzzing, test))]
pub mod fuzzing {
    pub use super::framing::Framing;
}
