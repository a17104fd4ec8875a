//! Prevents several regions from fetching the same item from an upstream at once.
//!
//! A claim is one node's temporary right to fetch an item. One node, normally the leader, acts as
//! arbiter and grants each claim to the first node that asks. Claims exist only in memory, because
//! losing one merely causes a duplicate fetch.
//!
//! In a `ClaimRequest`, `what` is the item's key, `but` is a node that failed to fetch it (0 for
//! none), and `lasts_ms` is the claim's lifetime.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::proto::peer::v1::ClaimRequest;
use crate::model::topology::NodeId;
use crate::registry::local::node::LocalNode;
use crate::util::locks::Locked;

const MAX_CLAIMS: usize = 20_000;
const MAX_CLAIM_TTL: Duration = Duration::from_secs(3600);

/// The holder and expiry time of each claim, by item.
#[derive(Default)]
pub(crate) struct ClaimTable(Mutex<HashMap<String, (NodeId, Instant)>>);

impl ClaimTable {
    /// Returns the current holder of a claim. If there is none, or the requester reports that the
    /// holder failed, grants the claim to `to`.
    pub fn grant(&self, to: NodeId, claim: &ClaimRequest) -> NodeId {
        let mut claims = self.0.locked();
        let now = Instant::now();
        if let Some((node, expires_at)) = claims.get(&claim.what)
            && *expires_at > now
            && node.0 != claim.but
        {
            return *node;
        }
        if claims.len() >= MAX_CLAIMS {
            claims.retain(|_, (_, expires_at)| *expires_at > now);
        }
        if claims.len() < MAX_CLAIMS {
            let ttl = Duration::from_millis(claim.lasts_ms).min(MAX_CLAIM_TTL);
            claims.insert(claim.what.clone(), (to, now + ttl));
        }
        to
    }
}

/// Decides which node fetches an item from an upstream.
pub(crate) struct Claims {
    node: Arc<LocalNode>,
    /// Used only while this node is the arbiter.
    table: ClaimTable,
}

impl Claims {
    pub fn new(node: &Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self {
            node: node.clone(),
            table: ClaimTable::default(),
        })
    }

    /// Answers a claim request as the arbiter, and returns the node that should fetch the item.
    pub fn grant(&self, to: NodeId, claim: &ClaimRequest) -> NodeId {
        self.table.grant(to, claim)
    }

    /// Claims the item `key` for `ttl`, and returns the node that should fetch it. That is this
    /// node if the arbiter is unreachable. `failed_node` is an earlier claimant that did not
    /// deliver.
    pub async fn claim(&self, key: String, ttl: Duration, failed_node: Option<NodeId>) -> NodeId {
        let own_id = self.node.id();
        let claim = ClaimRequest {
            what: key,
            but: failed_node.map_or(0, |node| node.0),
            lasts_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
        };
        match self.arbiter() {
            Ok(Some(other)) if other != own_id => {
                let timeout = self.node.metadata.tuning().claim_timeout;
                let response = self.node.peers.claim(other, claim, timeout).await;
                response.map_or(own_id, |response| NodeId(response.node))
            }
            _ => self.grant(own_id, &claim),
        }
    }

    /// Returns the leader if it stores blobs, and otherwise the reachable data node with the lowest
    /// ID.
    fn arbiter(&self) -> io::Result<Option<NodeId>> {
        let own_id = self.node.id();
        let nodes = self.node.view().nodes()?.into_iter();
        let data_nodes: Vec<NodeId> = nodes
            .filter(|node| node.keeps_blobs() && !node.gone)
            .map(|node| node.id)
            .collect();
        let leader = self.node.metadata.leader();
        let leader = leader.filter(|leader| data_nodes.contains(leader));
        let is_reachable =
            |node: &NodeId| *node == own_id || self.node.peers.may_be_reachable(*node);
        Ok(leader.or_else(|| data_nodes.into_iter().filter(is_reachable).min()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn first_claimant_wins_until_failure_or_expiry() {
        let claims = ClaimTable::default();
        let claim = |failed_node| ClaimRequest {
            what: "x".to_owned(),
            but: failed_node,
            lasts_ms: 1000,
        };
        assert_eq!(claims.grant(NodeId(1), &claim(0)), NodeId(1));
        assert_eq!(claims.grant(NodeId(2), &claim(0)), NodeId(1));
        assert_eq!(claims.grant(NodeId(3), &claim(1)), NodeId(3));
        assert_eq!(claims.grant(NodeId(2), &claim(1)), NodeId(3), "reassigned");
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(claims.grant(NodeId(2), &claim(0)), NodeId(2));
    }
}
