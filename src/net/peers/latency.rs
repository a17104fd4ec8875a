//! Queries for the reachability and round-trip time of peers, as measured by periodic pings.

use std::time::Duration;

use tokio::time::Instant;

use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;
use crate::net::peers::link::Link;
use crate::util::locks::RwLocked;

const RESPONSE_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Peers {
    /// Returns the smoothed round-trip time, or `None` if the node is unknown or unreachable.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.link(node, |link| link.round_trip.filter(|_| link.is_reachable()))
            .flatten()
    }

    /// Returns the round-trip time without queueing, or `None` if it has not been measured on the
    /// current route.
    pub(crate) fn min_round_trip(&self, node: NodeId) -> Option<Duration> {
        self.link(node, Link::min_round_trip)?
    }

    /// Returns the smoothed round-trip time to every reachable node.
    pub fn round_trips(&self) -> Vec<(NodeId, Duration)> {
        let links = self.inner.links.read_locked();
        let reachable = links.iter().filter(|(_, link)| link.is_reachable());
        reachable
            .filter_map(|(node, link)| Some((*node, link.round_trip?)))
            .collect()
    }

    /// Returns [`Self::round_trips`] in the wire format of the node status.
    pub(crate) fn encoded_round_trips(&self) -> Vec<pb::RoundTrip> {
        let round_trips = self.round_trips().into_iter();
        round_trips
            .map(|(node, round_trip)| pb::RoundTrip {
                node: node.0,
                microseconds: u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX),
            })
            .collect()
    }

    /// Returns whether the node has responded to a recent ping.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.link(node, Link::is_reachable).unwrap_or(false)
    }

    /// Like [`Self::is_reachable`] with a shorter timeout, for requests that any node could serve.
    pub(crate) fn is_responsive(&self, node: NodeId) -> bool {
        self.link(node, Link::is_responsive).unwrap_or(false)
    }

    /// Returns whether the node is reachable, or was added too recently to have responded.
    pub(crate) fn may_be_reachable(&self, node: NodeId) -> bool {
        self.link(node, Link::may_be_reachable).unwrap_or(false)
    }

    /// Records that the node has called this one.
    pub(crate) fn record_call(&self, node: NodeId) {
        if !self.is_reachable(node) {
            self.update_link(node, Link::record_call);
        }
    }

    /// Records a failed transfer to or from the node. Returns `false` if another has failed since the
    /// node last responded, so that the caller logs an outage only once.
    pub(crate) fn record_failed_transfer(&self, node: NodeId) -> bool {
        self.update_link(node, Link::record_failed_transfer)
            .unwrap_or(true)
    }

    /// Returns whether the node has just resumed calling this one after an outage.
    pub(crate) fn is_returning(&self, node: NodeId) -> bool {
        self.link(node, Link::is_returning).unwrap_or(false)
    }

    /// Returns the time since the node last responded or, if it never has, since it was added.
    /// Returns `Duration::MAX` for an unknown node.
    pub(crate) fn silent_for(&self, node: NodeId) -> Duration {
        self.link(node, Link::silent_for).unwrap_or(Duration::MAX)
    }

    /// Waits until the node is no longer [responsive](Self::is_responsive).
    pub(crate) async fn wait_until_unresponsive(&self, node: NodeId) {
        while self.is_responsive(node) {
            tokio::time::sleep(RESPONSE_POLL_INTERVAL).await;
        }
    }

    /// Waits for the node's next response to a ping.
    pub(crate) async fn wait_for_ping_response(&self, node: NodeId) {
        let started_at = Instant::now();
        while self.silent_for(node) >= started_at.elapsed() {
            tokio::time::sleep(RESPONSE_POLL_INTERVAL).await;
        }
    }

    /// Returns whether the round-trip time has doubled. Background transfers then slow down so
    /// that they do not stall Raft replication (invariant A13).
    pub(crate) fn is_congested(&self, node: NodeId) -> bool {
        self.link(node, Link::is_congested).unwrap_or(false)
    }

    /// Returns all other nodes, nearest first, with unresponsive nodes last.
    pub(crate) fn by_distance(&self) -> Vec<NodeId> {
        let links = self.inner.links.read_locked();
        let mut nodes: Vec<NodeId> = links.keys().copied().collect();
        nodes.sort_by_cached_key(|node| {
            let link = &links[node];
            (
                !link.is_responsive(),
                link.round_trip.unwrap_or(Duration::MAX),
            )
        });
        nodes
    }
}
