//! Chooses the nodes that receive the replicas of a push.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;

use crate::model::oci::RepositoryName;
use crate::model::topology::{NodeId, RegionName};
use crate::registry::push::replicator::Replicator;

/// Round trips that differ by this, plus a quarter, count as equal.
const SAME_DISTANCE: Duration = Duration::from_millis(5);
/// The sketches of unrelated layers share fewer hashes than this, such as those of `usr/` and `etc/`.
const REBUILD_OVERLAP: usize = 16;

impl Replicator {
    /// Returns whether a node, which may be this one, may be reachable and has working storage.
    pub(super) fn can_receive(&self, node: NodeId) -> bool {
        let peers = &self.node.peers;
        (node == self.node.id() || peers.may_be_reachable(node))
            && peers.can_store(node)
            && !peers.is_taking_over(node)
    }

    /// Returns whether two of the `eligible` regions share a store.
    pub(super) fn shares_store(&self, eligible: &BTreeMap<NodeId, RegionName>) -> bool {
        let stores = self.node.view().shared_stores().unwrap_or_default();
        eligible.values().any(|first| {
            let mut others = eligible.values().filter(|other| *other != first);
            others.any(|other| stores.are_shared(first, other))
        })
    }

    /// Returns the `eligible` peers that can receive a replica, best first: responsive peers before
    /// others, other stores before this region's, direct links before relayed ones, fast links
    /// before slow ones, and then the nearest.
    /// Those that are about equally near have the order in which repair chooses them for `repository`.
    pub(super) fn receivers<'a>(
        &self,
        repository: &RepositoryName,
        eligible: &'a BTreeMap<NodeId, RegionName>,
    ) -> Vec<(NodeId, &'a RegionName)> {
        let peers = &self.node.peers;
        let mut receivers: Vec<_> = (peers.by_distance().into_iter())
            .filter(|node| self.can_receive(*node))
            .filter_map(|node| Some((node, eligible.get(&node)?)))
            .collect();
        let round_trip = |node| peers.min_round_trip(node).unwrap_or(Duration::MAX);
        let nearest = receivers
            .first()
            .map_or(Duration::ZERO, |(node, _)| round_trip(*node));
        let limit = nearest.saturating_add(nearest / 4 + SAME_DISTANCE);
        let stores = self.node.view().shared_stores().unwrap_or_default();
        receivers.sort_by_cached_key(|&(node, region)| {
            let rank = (round_trip(node) <= limit).then(|| region.rank_for(repository.as_str()));
            let slowness = self.transfers.pacer(node).slowness();
            (
                !peers.is_responsive(node),
                stores.are_shared(self.node.region(), region),
                peers.relays(node).len(),
                slowness,
                rank.is_none(),
                rank,
            )
        });
        receivers
    }

    /// Returns the receiver that shares the most possible delta bases with this node, among those
    /// that are about as good as the first of `receivers`. A link that has never been measured is
    /// tried before a slow one, unless the upload's `head` resembles a base behind the slow one.
    pub(super) async fn prefer_bases(
        &self,
        repository: &RepositoryName,
        receivers: &[NodeId],
        head: impl Future<Output = Option<Bytes>>,
    ) -> Option<NodeId> {
        let (peers, first) = (&self.node.peers, *receivers.first()?);
        let rate = |node: NodeId| {
            let link = self.transfers.pacer(node);
            let rate = link.measured_rate().filter(|_| link.has_been_saturated());
            rate.unwrap_or(u64::MAX)
        };
        let (mut best, mut most_bases) = (first, 0);
        let is_unmeasured = self.transfers.pacer(first).measured_rate().is_none();
        let head = head.shared();
        for &node in receivers.iter().take_while(|_| receivers.len() > 1) {
            let link = [self.transfers.pacer(node)];
            let is_fast_enough = rate(node) >= rate(first) / 2;
            if let Some(conditions) = self.deltas.for_client(&link, Duration::ZERO)
                && peers.is_responsive(node)
                && peers.relays(node).len() <= peers.relays(first).len()
                && (is_fast_enough || is_unmeasured)
            {
                let bases = self
                    .deltas
                    .candidates(repository, None, node, conditions)
                    .await;
                let similar = async {
                    let (head, rate) = (head.clone().await?, conditions.min_rate);
                    let similar = self.deltas.choose(head, &bases, rate, REBUILD_OVERLAP);
                    similar.await?.pop_front()
                };
                if bases.len() > most_bases && (is_fast_enough || similar.await.is_some()) {
                    (best, most_bases) = (node, bases.len());
                }
            }
        }
        Some(best)
    }
}
