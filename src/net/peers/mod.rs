//! The client for calls to other nodes.
//!
//! [`Peers`] tracks peer addresses, keeps connections open and measures round-trip times. Every
//! call is bounded in time, and its [`PeerError`] shows whether it may have taken effect. If the
//! direct link to a peer fails, connections are relayed through other nodes, unnoticed by callers.

mod address_changes;
pub(crate) mod addresses;
mod blobs;
mod calls;
mod claims;
mod client;
mod clocks;
mod connect;
mod dial;
pub mod envelope;
mod error;
mod health;
mod http;
mod identity;
pub(crate) mod introduction;
mod isolation;
mod latency;
pub(crate) mod link;
mod link_faults;
mod member_calls;
pub(crate) mod messages;
pub(crate) mod new_connections;
mod ping;
pub(crate) mod previous_release;
mod relay;
pub(crate) mod reports;
mod reroute;
mod rivals;
mod route;
mod route_selection;
pub(crate) mod snapshots;
#[cfg(test)]
mod tests;
mod uploads;

pub(crate) use blobs::SIZE_HEADER;
pub(crate) use blobs::{BASE_HEADER, CopyRange};
pub use client::Peers;
pub use connect::{Connector, Io};
pub(crate) use dial::{TUNNEL_PATH, TUNNEL_PROTOCOL};
pub(crate) use error::PeerError;
pub(crate) use health::fingerprint;
pub use identity::{ClusterIdentity, Identity};
pub(crate) use link_faults::LinkFault;
pub(crate) use relay::TunnelError;
pub(crate) use route::Channel;
pub(crate) use uploads::{UploadCall, UploadVerb};
