//! Settings shared by all TLS configurations, and the server names of nodes.
//!
//! A node's name is `NODE.REGION.roadstead.internal`. It is only checked against certificates, and
//! never resolved through DNS.

use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::CryptoProvider;

use crate::model::topology::{NodeId, RegionName};

/// Time limit for a TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the crypto provider. It is passed to each configuration, not installed process-wide.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// The suffix of every node name.
pub const DOMAIN: &str = "roadstead.internal";

/// Returns the TLS server name of a node.
pub fn host(node: NodeId, region: &RegionName) -> String {
    format!("{node}.{region}.{DOMAIN}")
}

/// Parses a name produced by [`host`].
pub fn parse_host(name: &str) -> Option<(NodeId, RegionName)> {
    let name = name.strip_suffix(DOMAIN)?.strip_suffix('.')?;
    let (node, region) = name.split_once('.')?;
    Some((node.parse().ok()?, region.parse().ok()?))
}
