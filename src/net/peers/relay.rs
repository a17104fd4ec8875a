//! The relay's side of a tunnel: forwards bytes between two members that cannot reach each other.
//!
//! A relay connects only to a member's address, and only directly. It holds the bytes in a small
//! buffer and never stores them.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;
use crate::net::peers::connect::{CONNECT_TIMEOUT, DEAD_PEER_TIMEOUT, Io};
use crate::util::locks::Locked;

/// Maximum concurrent tunnels through one node.
pub const MAX_TUNNELS: usize = 1024;
/// The buffer size for each direction of a tunnel.
const BUFFER_SIZE: usize = 64 << 10;
/// A tunnel between live nodes is closed after this long without data. A connection is silent while
/// the receiver writes a large blob to its bucket.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The reason why a tunnel was not opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TunnelError {
    #[error("node {0} may not open a tunnel because it is not a member of this cluster")]
    UnknownCaller(NodeId),
    #[error("node {0} is not a peer of this node")]
    UnknownTarget(NodeId),
    #[error("this node already relays {MAX_TUNNELS} connections")]
    TooManyTunnels,
    #[error("failed to connect to node {0}: {1}")]
    Connect(NodeId, io::Error),
}

impl Peers {
    /// Connects to `target`, and starts a task that forwards data between it and `incoming`, the
    /// connection from `caller`. The task ends when this node stops or a drill isolates it.
    pub(crate) async fn open_tunnel<S: Io + 'static>(
        &self,
        caller: NodeId,
        target: NodeId,
        incoming: impl Future<Output = io::Result<S>> + Send + 'static,
    ) -> Result<(), TunnelError> {
        self.address(caller)
            .ok_or(TunnelError::UnknownCaller(caller))?;
        let (_, address) = self
            .address(target)
            .ok_or(TunnelError::UnknownTarget(target))?;
        let permit = self.inner.tunnels.clone().try_acquire_owned();
        let permit = permit.map_err(|_| TunnelError::TooManyTunnels)?;
        let connect = self.inner.dialer.connect(target, &address);
        let outgoing = tokio::time::timeout(CONNECT_TIMEOUT, connect)
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            .map_err(|error| TunnelError::Connect(target, error))?;
        let peers = self.clone();
        self.inner.tasks.spawn_until_stop(async move {
            let active_at = Mutex::new(Instant::now());
            let forward_both = async {
                let (from_caller, to_caller) = tokio::io::split(incoming.await?);
                let (from_target, to_target) = tokio::io::split(outgoing);
                // Peers never half-close, so the end of either direction ends the tunnel.
                tokio::select! {
                    result = forward(from_caller, to_target, &active_at) => result,
                    result = forward(from_target, to_caller, &active_at) => result,
                }
            };
            tokio::select! {
                result = forward_both => {
                    let result: io::Result<()> = result;
                    tracing::debug!(%caller, %target, ?result, "tunnel closed");
                }
                () = peers.wait_until_abandoned([caller, target], &active_at) => {}
                () = peers.isolation().wait_until_isolated() => {}
            }
            drop(permit);
        });
        Ok(())
    }

    /// Waits until a tunnel has been idle for too long, or one of its `ends` has been removed.
    async fn wait_until_abandoned(&self, ends: [NodeId; 2], active_at: &Mutex<Instant>) {
        while ends.iter().all(|node| self.address(*node).is_some()) {
            let is_dead = |node: &NodeId| self.silent_for(*node) >= DEAD_PEER_TIMEOUT;
            let timeout = if ends.iter().any(is_dead) {
                DEAD_PEER_TIMEOUT
            } else {
                IDLE_TIMEOUT
            };
            if active_at.locked().elapsed() >= timeout {
                return;
            }
            tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        }
    }
}

/// Copies data until `from` ends, and records the time of each transfer in `active_at`.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    active_at: &Mutex<Instant>,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_SIZE);
    while from.read_buf(&mut buffer).await? > 0 {
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
        *active_at.locked() = Instant::now();
    }
    to.shutdown().await
}
