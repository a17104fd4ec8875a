//! Detects that another lineage of this cluster lists this node's address, as happens when one
//! failed server is restored from a backup while the others keep running.
//!
//! A member whose pings are rejected sends a *claim* to that address, which states whether the
//! member has a quorum. To the receiver, the sender is a *rival*. Rivals are shared in ping
//! responses, so a rival with a quorum *displaces* every node of the receiver's cluster.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;

/// How long a running rival needs to notice this node and to send its first claim.
const FIRST_CLAIM_DELAY: Duration = Duration::from_secs(3);
const MAX_RIVALS: usize = 64;

impl Peers {
    /// Returns the addresses of the members whose last ping was rejected.
    pub(crate) fn rejecting_addresses(&self) -> Vec<String> {
        let address = |node: NodeId| {
            self.link(node, |link| {
                link.is_rejecting.then(|| link.address().to_owned())
            })?
        };
        self.by_distance().into_iter().filter_map(address).collect()
    }

    /// Sends a claim to each address that rejects this node.
    pub(crate) async fn claim_addresses(&self, has_quorum: bool) {
        let addresses = self.rejecting_addresses();
        if !self.isolation().is_active() && !*self.removed().borrow() {
            join_all(
                addresses
                    .iter()
                    .map(|address| self.send_claim(address, has_quorum)),
            )
            .await;
        }
    }

    pub(crate) fn record_claim(&self, node: NodeId, rival: pb::Rival) {
        let mut claims = self.inner.claims.current();
        let previous = claims.get(&node).map(|(_, previous)| previous);
        if previous.map_or(claims.len() >= MAX_RIVALS, |previous| previous.is_excluded) {
            return;
        }
        if previous != Some(&rival) {
            tracing::warn!(
                address = rival.address,
                has_quorum = rival.has_quorum,
                "a node of another lineage lists this node's address; see `roadstead status`"
            );
        }
        claims.insert(node, (Instant::now(), rival));
    }

    /// Returns the nodes that claim this node's address.
    pub(super) fn rivals(&self) -> Vec<pb::Rival> {
        let claims = self.inner.claims.current();
        claims.values().map(|(_, rival)| rival.clone()).collect()
    }

    /// Returns whether a rival with a quorum claims the address of this node or of a peer.
    pub(crate) fn is_displaced(&self) -> bool {
        let has_quorum = |rivals: &[pb::Rival]| rivals.iter().any(|rival| rival.has_quorum);
        let links = self.inner.links.read().expect("no panic while held");
        let mut reports = links.values().filter_map(|link| link.reported_health());
        reports.any(|health| has_quorum(&health.rivals)) || has_quorum(&self.rivals())
    }

    /// Starts the period in which a rival that is already running sends its first claim.
    pub(crate) fn expect_claims(&self) {
        let due_at = &self.inner.claims.first_due_at;
        due_at.get_or_init(|| Instant::now() + FIRST_CLAIM_DELAY);
    }

    /// Returns the end of that period, unless it is over.
    pub(crate) fn claims_due_at(&self) -> Option<Instant> {
        let due_at = self.inner.claims.first_due_at.get().copied();
        due_at.filter(|due_at| *due_at > Instant::now())
    }
}
