//! The shared view of every node's storage and links.
//!
//! Each node measures its own health and includes it in every ping response, so a report is about
//! one ping interval old. A response omits a report that the caller already has.
//! Reports of unreachable nodes are ignored.

use prost::Message;
use sha2::{Digest, Sha256};

use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;
use crate::util::locks::RwLocked;

/// Returns a text that identifies the content of a report.
pub(crate) fn fingerprint(health: &pb::Health) -> String {
    hex::encode(&Sha256::digest(health.encode_to_vec())[..8])
}

impl Peers {
    /// Sets the function that reports this node's storage health. It runs for every ping, so it
    /// must not block. Only the first call has an effect.
    pub(crate) fn set_storage_check(
        &self,
        check: impl Fn() -> pb::StorageHealth + Send + Sync + 'static,
    ) {
        self.inner.storage_check.get_or_init(|| Box::new(check));
    }

    /// Returns this node's storage health and its route to each reachable peer.
    pub(crate) fn own_health(&self) -> pb::Health {
        let storage = Some(self.storage_health(self.identity().node()));
        let links = self.inner.links.read_locked();
        let reachable = links.iter().filter(|(_, link)| link.is_reachable());
        let routes = reachable.map(|(node, link)| pb::PeerRoute {
            node: node.0,
            relays: link.route.relays.iter().map(|relay| relay.0).collect(),
        });
        pb::Health {
            storage,
            routes: routes.collect(),
            rivals: self.rivals(),
        }
    }

    /// Returns the health of any node, including this one. Returns `None` if the node is
    /// unreachable or runs a release that does not report its health.
    pub fn health(&self, node: NodeId) -> Option<pb::Health> {
        if node == self.identity().node() {
            return Some(self.own_health());
        }
        self.link(node, |link| link.reported_health().cloned())?
    }

    /// Returns a value that changes when the peer restarts, or when its health or its conditions
    /// change. Returns `None` if the peer is unreachable or does not report its health.
    pub(crate) fn health_stamp(&self, node: NodeId) -> Option<String> {
        self.link(node, |link| {
            let health = fingerprint(link.reported_health()?);
            Some(format!("{} {} {health}", link.boot, link.digest))
        })?
    }

    /// Returns `false` if `node`, which may be this node, reports a stalled volume or a failing
    /// bucket. Returns `true` for a node without a report.
    pub fn can_store(&self, node: NodeId) -> bool {
        let storage = self.storage_health(node);
        storage.stalled_blob_volume.is_empty()
            && storage.stalled_metadata_volume.is_empty()
            && !storage.bucket_failing
    }

    /// Returns whether `node` is a promoted standby that does not store blobs yet.
    pub(crate) fn is_taking_over(&self, node: NodeId) -> bool {
        self.storage_health(node).is_taking_over
    }

    /// Returns whether `node` reports that writes to its metadata volume hang.
    pub(crate) fn has_stalled_metadata(&self, node: NodeId) -> bool {
        !self.storage_health(node).stalled_metadata_volume.is_empty()
    }

    /// Returns the nodes that relay connections to `node`, in order. The list is empty if the link
    /// is direct or the node is unreachable.
    pub fn relays(&self, node: NodeId) -> Vec<NodeId> {
        let relays = self.link(node, |link| {
            link.is_reachable().then(|| link.route.relays.clone())
        });
        relays.flatten().unwrap_or_default()
    }

    /// Returns the storage health of `node`. Without a report, the result lists no fault.
    fn storage_health(&self, node: NodeId) -> pb::StorageHealth {
        let storage = if node == self.identity().node() {
            self.inner.storage_check.get().map(|check| check())
        } else {
            self.link(node, |link| link.reported_health()?.storage.clone())
                .flatten()
        };
        storage.unwrap_or_default()
    }
}
