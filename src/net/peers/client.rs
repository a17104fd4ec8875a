//! The [`Peers`] client and its table of peer addresses and connections.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use tokio::sync::{Semaphore, watch};

use crate::model::proto::peer::v1 as pb;
use crate::model::topology::{NodeId, RegionName};
use crate::net::certs::PeerTls;
use crate::net::peers::addresses::AddressChecks;
use crate::net::peers::claims::Claims;
use crate::net::peers::dial::{Dialer, Path};
use crate::net::peers::error::PeerError;
use crate::net::peers::identity::Identity;
use crate::net::peers::isolation::Isolation;
use crate::net::peers::link::{Link, Links};
use crate::net::peers::link_faults::LinkFaults;
use crate::net::peers::route::Route;
use crate::util::locks::RwLocked;
use crate::util::shared::Shared;
use crate::util::tasks::Tasks;

/// The client for all calls to other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    pub(super) inner: Shared<Inner>,
}

pub(super) struct Inner {
    pub dialer: Dialer,
    /// Builds HTTP requests, but never sends them.
    pub request_factory: reqwest::Client,
    /// The address, route, reachability and round-trip time of each peer.
    pub links: Links,
    /// Reports the health of this node's storage.
    pub storage_check: OnceLock<Box<dyn Fn() -> pb::StorageHealth + Send + Sync>>,
    /// One permit for each tunnel that this node relays.
    pub tunnels: Arc<Semaphore>,
    pub tasks: Tasks,
    /// Signals that a peer was added to `links`, so that it is pinged immediately.
    pub link_added: watch::Sender<()>,
    /// Set when a member reports that this node was removed from the cluster.
    pub removed: watch::Sender<bool>,
    /// Whether a failure drill (a simulated outage) currently blocks all calls to peers.
    pub isolation: Isolation,
    /// Set when a peer has reached this node at its advertised address, and that address differs
    /// from the one in the membership.
    pub new_address_confirmed: AtomicBool,
    pub claims: Claims,
    pub address_checks: AddressChecks,
    /// Set once the cluster version excludes nodes of the previous release.
    pub is_upgraded: AtomicBool,
}

impl Peers {
    pub fn identity(&self) -> &Identity {
        &self.inner.dialer.identity
    }

    pub fn isolation(&self) -> &Isolation {
        &self.inner.isolation
    }

    pub(crate) fn address_checks(&self) -> &AddressChecks {
        &self.inner.address_checks
    }

    /// Returns the link faults that a drill simulates on this node.
    pub(crate) fn link_faults(&self) -> &LinkFaults {
        &self.inner.dialer.faults
    }

    /// Returns the current route to a node.
    pub(super) fn route(&self, to: NodeId) -> Result<Arc<Route>, PeerError> {
        let route = self.link(to, |link| link.route.clone());
        route.ok_or_else(|| PeerError::Unreachable(to, "its address is unknown".to_owned()))
    }

    /// Returns the hops of `route`. Fails if one of them is unknown or this node is isolated.
    pub(super) fn path(&self, to: NodeId, route: &Route) -> Result<Path, PeerError> {
        let unreachable = |reason: &str| PeerError::Unreachable(to, reason.to_owned());
        if self.inner.isolation.is_active() {
            return Err(unreachable("this node is isolated by a drill"));
        }
        let links = self.inner.links.read_locked();
        let first = links.get(route.relays.first().unwrap_or(&to));
        let nodes = route.relays.iter().chain([&to]);
        let hops = nodes.map(|node| Some((*node, links.get(node)?.region.clone())));
        let (Some(first), Some(hops)) = (first, hops.collect::<Option<Vec<_>>>()) else {
            return Err(unreachable("a node on its route is not a member"));
        };
        let address = first.address().to_owned();
        Ok(Path { address, hops })
    }

    /// Returns a receiver that becomes `true` when a member reports that this node was removed.
    pub fn removed(&self) -> watch::Receiver<bool> {
        self.inner.removed.subscribe()
    }

    /// Drops the addresses and connections of all nodes that are not in `members`.
    pub(crate) fn retain_members(&self, members: &BTreeSet<NodeId>) {
        let mut links = self.inner.links.write_locked();
        links.retain(|node, _| members.contains(node));
    }

    /// Returns whether the DER certificate `ca` is among this node's trusted CAs.
    pub(crate) fn trusts(&self, ca: &[u8]) -> bool {
        let tls = self.inner.dialer.tls.as_ref();
        tls.is_some_and(|tls| tls.material().ca().iter().any(|trusted| **trusted == *ca))
    }

    pub(crate) fn tls(&self) -> Option<&PeerTls> {
        self.inner.dialer.tls.as_ref()
    }

    /// Records a peer's address from the membership. A changed address gets new connections.
    pub fn set_address(&self, node: NodeId, region: &RegionName, address: &str) {
        if node == self.identity().node() {
            return;
        }
        let mut links = self.inner.links.write_locked();
        let link = links.entry(node);
        link.and_modify(|link| link.set_recorded_address(region, address))
            .or_insert_with(|| {
                self.inner.link_added.send_replace(());
                Link::new(region.clone(), address.to_owned())
            });
    }

    pub fn address(&self, node: NodeId) -> Option<(RegionName, String)> {
        self.link(node, |link| {
            (link.region.clone(), link.address().to_owned())
        })
    }

    /// Calls `read` on the link to `node`. Returns `None` if the node is unknown.
    pub(super) fn link<T>(&self, node: NodeId, read: impl FnOnce(&Link) -> T) -> Option<T> {
        let links = self.inner.links.read_locked();
        links.get(&node).map(read)
    }

    /// Replaces all connections to peers. A peer knows this node only by the certificate that it
    /// presented when the connection was opened.
    pub(crate) fn reconnect(&self) {
        let mut links = self.inner.links.write_locked();
        links.values_mut().for_each(Link::reconnect);
    }

    /// Calls `update` on the link to `node`. Returns `None` if the node is unknown.
    pub(super) fn update_link<T>(
        &self,
        node: NodeId,
        update: impl FnOnce(&mut Link) -> T,
    ) -> Option<T> {
        let mut links = self.inner.links.write_locked();
        links.get_mut(&node).map(update)
    }
}
