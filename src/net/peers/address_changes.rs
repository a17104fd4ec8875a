//! Discovers peers whose address has changed.
//!
//! Every call carries the caller's advertised address. When a peer stops responding, this node
//! probes the address that the peer last advertised and shares the result in ping responses. The
//! leader then records the new address in the membership.
//!
//! A new address is used only after the peer has responded there, so a node that advertises a wrong
//! address remains reachable at its old one.
//!
//! A `Link` is this node's state for one peer. An address change is called a move, and is sent as
//! a `NodePlace`. Its boot number counts the peer's starts, so the newest address wins.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;
use crate::net::peers::connect;
use crate::net::peers::identity::AdvertisedAddress;
use crate::util::locks::RwLocked;

impl Peers {
    /// Stores the address that `node` advertised as a candidate to probe.
    pub(crate) fn record_advertised_address(&self, node: NodeId, advertised: AdvertisedAddress) {
        // This runs on every call and rarely finds a change, so check under the read lock first.
        if self.link(node, |link| link.is_new_candidate(&advertised)) == Some(true) {
            self.update_link(node, |link| link.set_candidate(advertised));
        }
    }

    /// Processes the address changes that a peer reported in its ping response.
    pub(super) fn record_reported_moves(&self, moved: Vec<pb::NodePlace>) {
        for change in moved {
            let (node, boot, address) = (change.node, change.boot, change.address);
            let identity = self.identity();
            if node != identity.node().0 {
                self.record_advertised_address(NodeId(node), AdvertisedAddress { boot, address });
            } else if address == identity.peer_address() {
                self.inner
                    .new_address_confirmed
                    .store(true, Ordering::Release);
            }
        }
    }

    /// Probes the candidate address of a node that has stopped responding.
    pub(super) async fn probe_candidate(&self, node: NodeId) {
        if let Some(advertised) = self.link(node, |link| link.candidate().cloned()).flatten() {
            self.probe_address(&advertised.address).await;
        }
    }

    /// Probes `address` and, if a known peer responds, switches that peer to it.
    pub(crate) async fn probe_address(&self, address: &str) {
        if self.inner.isolation.is_active() {
            return;
        }
        let Ok(hello) = self.hello(address, connect::CONNECT_TIMEOUT).await else {
            return;
        };
        let node = NodeId(hello.node);
        let mut links = self.inner.links.write_locked();
        if let Some(link) = links.get_mut(&node)
            && link.address() != address
        {
            tracing::info!(%node, region = %link.region, from = link.address(), to = address, "peer address changed");
            link.confirm(AdvertisedAddress {
                boot: hello.boot,
                address: address.to_owned(),
            });
        }
    }

    /// Returns the confirmed address changes that the membership does not have yet.
    pub fn moves(&self) -> Vec<pb::NodePlace> {
        let links = self.inner.links.read_locked();
        let moved = links.iter().filter_map(|(node, link)| {
            let AdvertisedAddress { boot, address } = link.moved()?.clone();
            Some(pb::NodePlace {
                node: node.0,
                boot,
                address,
            })
        });
        moved.collect()
    }

    /// Returns the addresses that the membership should record. Includes this node's own once a
    /// peer has confirmed it.
    pub(crate) fn new_addresses(&self) -> BTreeMap<NodeId, String> {
        let moves = self.moves().into_iter();
        let moves = moves.map(|moved| (NodeId(moved.node), moved.address));
        let mut addresses: BTreeMap<_, _> = moves.collect();
        let identity = self.identity();
        if self.inner.new_address_confirmed.load(Ordering::Acquire) {
            addresses.insert(identity.node(), identity.peer_address().to_owned());
        }
        addresses
    }
}
