//! Tracks the nodes of other lineages of this cluster, which are its *rivals*.
//!
//! A member whose pings are rejected sends a *claim* with its standing to that address. A rival with
//! a quorum *displaces* this cluster, unless this cluster outranks it. Rivals are shared in ping
//! responses, so that applies to every node. After a newer decision, it outlasts the rival's claims.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::model::lineage::Standing;
use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::net::peers::claims::Claim;
use crate::net::peers::client::Peers;
use crate::util::locks::RwLocked;

/// How long a running rival needs to notice this node and to send its first claim.
const FIRST_CLAIM_DELAY: Duration = Duration::from_secs(3);
const MAX_RIVALS: usize = 64;

impl Peers {
    /// Returns the addresses of the members whose last ping was rejected.
    pub(crate) fn rejecting_addresses(&self) -> Vec<String> {
        let address = |node: NodeId| {
            self.link(node, |link| {
                (link.is_rejecting && !link.has_date_error).then(|| link.address().to_owned())
            })?
        };
        self.by_distance().into_iter().filter_map(address).collect()
    }

    /// Returns whether a process at the address of `node` has rejected the last ping.
    pub(crate) fn is_rejected_by(&self, node: NodeId) -> bool {
        self.link(node, |link| link.is_rejecting) == Some(true)
    }

    /// Returns whether a member responds at `address`.
    pub(crate) fn reaches(&self, address: &str) -> bool {
        let links = self.inner.links.read_locked();
        links
            .values()
            .any(|link| link.address() == address && link.is_reachable() && !link.is_rejecting)
    }

    /// Sends a claim to each address that rejects this node, and to each rival that must yield.
    pub(crate) async fn claim_addresses(&self, own: &Standing) {
        let mut addresses = BTreeSet::from_iter(self.rejecting_addresses());
        addresses.extend(
            self.inner
                .claims
                .current()
                .values()
                .filter(|claim| claim.needs_reply)
                .map(|claim| claim.rival.address.clone()),
        );
        if !self.isolation().is_active() && !*self.removed().borrow() {
            join_all(
                addresses
                    .iter()
                    .map(|address| self.send_claim(address, own)),
            )
            .await;
        }
    }

    /// Records an authenticated node of another lineage. One of another cluster only causes a warning.
    pub(crate) fn record_rival(&self, own: &Standing, other: Standing, is_excluded: bool) {
        let competes = other.has_quorum && other.cluster_id == own.cluster_id && !is_excluded;
        let (node, must_yield) = (NodeId(other.node), competes && !own.outranks(&other));
        let rival = pb::Rival {
            address: other.address.clone(),
            has_quorum: must_yield,
            is_excluded,
        };
        if must_yield && own.by_decision(&other).is_lt() {
            self.identity().decisions().yielded_to.get_or_insert(other);
        }
        let mut claims = self.inner.claims.current();
        let previous = claims.get(&node).map(|claim| &claim.rival);
        if previous.map_or(claims.len() >= MAX_RIVALS, |previous| {
            previous.is_excluded && !must_yield
        }) {
            return;
        }
        if previous != Some(&rival) {
            tracing::warn!(
                address = rival.address,
                must_yield,
                "a node of another lineage is running; see `roadstead status`"
            );
        }
        claims.insert(
            node,
            Claim {
                at: Instant::now(),
                rival,
                needs_reply: competes && !must_yield,
            },
        );
    }

    pub(super) fn rivals(&self) -> Vec<pb::Rival> {
        let newer = self.identity().decisions().yielded_to.clone();
        let newer = newer.map(|rival| pb::Rival {
            address: rival.address,
            has_quorum: true,
            is_excluded: false,
        });
        let claims = self.inner.claims.current();
        claims
            .values()
            .map(|claim| claim.rival.clone())
            .chain(newer)
            .collect()
    }

    /// Returns whether this node or a peer must yield to a rival.
    pub(crate) fn is_displaced(&self) -> bool {
        let has_quorum = |rivals: &[pb::Rival]| rivals.iter().any(|rival| rival.has_quorum);
        let links = self.inner.links.read_locked();
        let mut reports = links.values().filter_map(|link| link.reported_health());
        reports.any(|health| has_quorum(&health.rivals)) || has_quorum(&self.rivals())
    }

    /// Returns whether this node's removal is its exclusion by a recovery.
    pub(crate) fn is_excluded(&self) -> bool {
        self.inner.claims.is_excluded.load(Ordering::SeqCst)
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
