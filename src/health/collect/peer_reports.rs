//! Requests the status of the other nodes, and reuses the responses that are still true.
//!
//! Every ping response shows whether the peer has restarted, and whether its health or its
//! conditions have changed. While none of that happens, a periodic evaluation needs no request.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::model::proto::peer::v1::NodeStatusResponse;
use crate::model::topology::NodeId;
use crate::net::peers::Peers;
use crate::net::peers::reports::StatusExtras;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds the age of the figures that no condition covers, such as round trips.
const MAX_AGE: Duration = Duration::from_secs(600);

pub(super) struct PeerReport {
    pub status: NodeStatusResponse,
    pub extras: StatusExtras,
    /// The peer's health stamp before the request.
    stamp: Option<String>,
    received_at: Instant,
}

/// The last response of each peer. The default has none, so every peer is queried.
#[derive(Default)]
pub(crate) struct PeerReports(BTreeMap<NodeId, PeerReport>);

impl PeerReports {
    /// Makes the next evaluation query every peer. A failure must not rest on an old response.
    pub fn forget(&mut self) {
        self.0.clear();
    }

    /// Returns the reports of the `nodes` that respond, or that have not changed since they did.
    pub(super) async fn update(
        &mut self,
        peers: &Peers,
        nodes: &[NodeId],
    ) -> &BTreeMap<NodeId, PeerReport> {
        self.0.retain(|node, report| {
            report.stamp.is_some()
                && nodes.contains(node)
                && report.stamp == peers.health_stamp(*node)
                && report.received_at.elapsed() < MAX_AGE
        });
        let local_id = peers.identity().node();
        let missing = nodes
            .iter()
            .filter(|id| **id != local_id && !self.0.contains_key(id));
        let requests = missing.map(|&id| async move {
            let stamp = peers.health_stamp(id);
            let (status, extras) = peers
                .status_and_extras(id, STATUS_TIMEOUT)
                .await
                .inspect_err(|error| tracing::debug!(%error, "failed to get a node's status"))
                .ok()?;
            let report = PeerReport {
                status,
                extras,
                stamp,
                received_at: Instant::now(),
            };
            Some((id, report))
        });
        let responses = join_all(Vec::from_iter(requests)).await;
        self.0.extend(responses.into_iter().flatten());
        &self.0
    }
}
