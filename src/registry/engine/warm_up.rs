//! Keeps a few connections to the nearest storing peers open, so that the first requests of a transfer need
//! no TCP and TLS handshake.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::model::topology::NodeId;
use crate::registry::local::node::LocalNode;
use crate::util::loops::Loop;

/// Enough for a push to send its first two ranges and request its receipt.
const WARM_CONNECTIONS: usize = 3;
const MAX_WARM_PEERS: usize = 8;
/// Half of the time after which an idle connection is closed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(45);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the connections when a peer becomes reachable, and uses them periodically.
pub(crate) fn start(warm_up: Loop, node: &Arc<LocalNode>) {
    let state = (node.clone(), BTreeMap::new());
    warm_up.every(CHECK_INTERVAL, state, |(node, warmed_at)| {
        warm_connections(node, warmed_at).map(Ok).boxed()
    });
}

/// Uses the connections to the nearest peers that `warmed_at` has no recent time for.
async fn warm_connections(node: &LocalNode, warmed_at: &mut BTreeMap<NodeId, Instant>) {
    let peers = &node.peers;
    warmed_at.retain(|peer, at| peers.is_reachable(*peer) && at.elapsed() < REFRESH_INTERVAL);
    let (members, mut requests) = (node.view().nodes().unwrap_or_default(), Vec::new());
    let nearest = peers.by_distance();
    for peer in members {
        if peer.keeps_blobs()
            && nearest
                .iter()
                .take(MAX_WARM_PEERS)
                .any(|node| *node == peer.id)
            && peers.is_reachable(peer.id)
            && !warmed_at.contains_key(&peer.id)
        {
            warmed_at.insert(peer.id, Instant::now());
            for _ in 0..WARM_CONNECTIONS {
                requests.push(peers.warm_up(peer.id));
            }
        }
    }
    join_all(requests).await;
}
