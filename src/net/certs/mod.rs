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

pub use authority::{Authority, SubjectNames, key_hash, lifetime, new_key, signing_request};
pub use files::{CertFiles, FileError, PeerFiles, certificates, certified, write_private};
pub(crate) use join_secret::join_secret_material;
pub use join_token::{JoinToken, TokenInvalid};
pub use leaf::{NodeBinding, PeerCertificate, Report};
pub use listener_tls::ListenerTls;
pub use material::Material;
pub(crate) use peer_tls::ClientHello;
pub use peer_tls::{PeerTls, Wire};
pub use probe::{probe_certificate, read_server_name};
pub use store::{Store, certificate_pem};
pub use tls::{host, parse_host};
pub use verify::rejection_reason;
