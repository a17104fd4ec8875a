//! Opens the connections for gRPC calls and blob transfers, directly or through relays.
//!
//! A relayed connection nests one tunnel per relay. This node authenticates to every relay and to
//! the destination itself, so with TLS a relay can neither read nor alter the traffic.

use std::io;
use std::time::Duration;

use hyper_util::rt::TokioIo;

use crate::model::topology::{NodeId, RegionName};
use crate::net::certs::PeerTls;
use crate::net::peers::connect::{CONNECT_TIMEOUT, Connector, Io};
use crate::net::peers::envelope;
use crate::net::peers::identity::Identity;
use crate::net::peers::link_faults::LinkFaults;

/// A tunnel request is a GET of this path, followed by the ID of the node to connect to.
pub const TUNNEL_PATH: &str = "/tunnels/";
/// The value of the `Upgrade` header in a tunnel request.
pub const TUNNEL_PROTOCOL: &str = "roadstead-tunnel";

/// The nodes that a connection passes through.
#[derive(Clone)]
pub struct Path {
    /// The address of the first hop.
    pub address: String,
    /// The relays, followed by the destination. Empty if only the address is known, in which case
    /// any node of the cluster is accepted.
    pub hops: Vec<(NodeId, RegionName)>,
}

impl Path {
    /// Returns the time limit for establishing a connection, including all handshakes.
    pub fn connect_timeout(&self) -> Duration {
        CONNECT_TIMEOUT * self.hops.len().max(1) as u32
    }
}

/// Opens authenticated connections to peers. Cheap to clone.
#[derive(Clone)]
pub struct Dialer {
    pub identity: Identity,
    pub connector: Connector,
    /// `None` if nodes communicate in plaintext, on loopback or in a simulation.
    pub tls: Option<PeerTls>,
    pub faults: LinkFaults,
}

impl Dialer {
    /// Connects to the last node of `path`.
    pub async fn dial(&self, path: &Path) -> io::Result<Box<dyn Io>> {
        let connecting = async {
            let mut stream = match path.hops.first() {
                Some((node, _)) => self.connect(*node, &path.address).await?,
                None => (self.connector.0)(path.address.clone()).await?,
            };
            for (relay, (next, _)) in path.hops.iter().zip(path.hops.iter().skip(1)) {
                // Keep only the message, so that a relay's TLS error is not mistaken for a
                // rejection by the destination.
                let failed = |error: anyhow::Error| {
                    io::Error::other(format!("relay {}: {error:#}", relay.0))
                };
                stream = self.tunnel(stream, relay, *next).await.map_err(failed)?;
            }
            self.secure(stream, path.hops.last()).await
        };
        let connected = tokio::time::timeout(path.connect_timeout(), connecting).await;
        connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Opens a direct connection to `node`, without TLS or a time limit.
    pub async fn connect(&self, node: NodeId, address: &str) -> io::Result<Box<dyn Io>> {
        let connect = (self.connector.0)(address.to_owned());
        self.faults.apply(node, connect).await
    }

    async fn secure(
        &self,
        stream: Box<dyn Io>,
        peer: Option<&(NodeId, RegionName)>,
    ) -> io::Result<Box<dyn Io>> {
        match &self.tls {
            None => Ok(stream),
            Some(tls) => Ok(Box::new(tls.connect(stream, peer.cloned()).await?)),
        }
    }

    /// Asks `relay`, which is at the other end of `stream`, to extend the stream to `next`.
    async fn tunnel(
        &self,
        stream: Box<dyn Io>,
        relay: &(NodeId, RegionName),
        next: NodeId,
    ) -> anyhow::Result<Box<dyn Io>> {
        let stream = TokioIo::new(self.secure(stream, Some(relay)).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        let mut request = http::Request::get(format!("{TUNNEL_PATH}{next}"))
            .header(http::header::HOST, relay.0.to_string())
            .header(http::header::CONNECTION, "upgrade")
            .header(http::header::UPGRADE, TUNNEL_PROTOCOL)
            .body(String::new())?;
        let identity_headers = envelope::headers(&self.identity, Some(relay.0));
        request.headers_mut().extend(identity_headers);
        let upgrade = async {
            let response = sender.send_request(request).await?;
            let status = response.status();
            anyhow::ensure!(
                status == http::StatusCode::SWITCHING_PROTOCOLS,
                "failed to open a tunnel to {next}: {status}"
            );
            anyhow::Ok(hyper::upgrade::on(response).await?)
        };
        let drive = async { anyhow::Ok(connection.with_upgrades().await?) };
        let (upgraded, ()) = tokio::try_join!(upgrade, drive)?;
        Ok(Box::new(TokioIo::new(upgraded)))
    }
}
