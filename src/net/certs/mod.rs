//! Certificates and TLS for the registry listener and for connections between nodes.
//!
//! Invariants:
//! - A peer's chain is verified against the CAs that this node currently trusts, and the names in
//!   its certificate against the node that was dialed.
//! - An invalid file never replaces a working certificate.
//! - Private keys are never logged or written where other users can read them.

mod authority;
pub(crate) mod chain;
mod files;
mod join_secret;
mod join_token;
mod leaf;
mod listener_tls;
mod material;
mod peer_tls;
mod probe;
mod store;
#[cfg(test)]
mod tests;
mod tls;
mod verify;

pub use authority::{Authority, SubjectNames};
pub(crate) use authority::{key_hash, signing_request};
pub(crate) use files::{CertFiles, FileError, PeerFiles, certificates, certified, write_private};
pub(crate) use join_secret::join_secret_material;
pub use join_token::JoinToken;
pub(crate) use join_token::TokenInvalid;
pub(crate) use leaf::{NodeBinding, PeerCertificate, Report};
pub(crate) use listener_tls::ListenerTls;
pub(crate) use material::Material;
pub(crate) use peer_tls::ClientHello;
pub(crate) use peer_tls::PeerTls;
pub use peer_tls::Wire;
pub(crate) use probe::{probe_certificate, read_server_name};
pub(crate) use store::Store;
pub use store::certificate_pem;
pub(crate) use verify::rejection_reason;
