//! Listeners for clients and peers: accept loops, HTTP serving and connection limits.
//!
//! A client can never make the node wait indefinitely or buffer without bound. Time that the node
//! itself spends on a request never counts against the client.

pub(crate) mod admin_socket;
mod body;
mod clients;
mod coalesce;
mod connection;
mod framing;
mod frontend;
mod listener;
mod min_rate;
mod paced;
mod routes;
mod serve;
mod socket;
#[cfg(test)]
mod tests;
mod window;

pub(crate) use clients::Limits;
pub(crate) use connection::Connection;
pub(crate) use frontend::Frontend;
pub(crate) use listener::{ListenError, Server, bind};
pub(crate) use paced::Paced;
pub(crate) use routes::Routes;

/// Internals exposed only to the fuzz targets.
#[cfg(any(fuzzing, test))]
pub mod fuzzing {
    pub use super::framing::Framing;
}
