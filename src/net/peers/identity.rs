//! The identity that this node presents in every call to a peer.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use crate::model::lineage::Decisions;
use crate::model::topology::{NodeId, RegionName, Role};
use crate::util::locks::{Locked, RwLocked};

/// This node's ID, region, role, boot number, address and cluster. Cheap to clone.
#[derive(Clone)]
pub struct Identity {
    inner: Arc<IdentityInner>,
}

struct IdentityInner {
    node: NodeId,
    region: RegionName,
    role: Role,
    /// Increases with each start of this node.
    boot: u64,
    peer_address: String,
    cluster: RwLock<Option<ClusterIdentity>>,
    bucket_owner: std::sync::OnceLock<NodeId>,
    decisions: Mutex<Decisions>,
    is_listed: AtomicBool,
}

/// Identifies a cluster. The lineage changes when the cluster is restored or recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterIdentity {
    pub cluster_id: String,
    pub lineage: String,
}

/// The address that a node advertised. `boot` increases with each start of the node, so newer
/// addresses sort higher.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AdvertisedAddress {
    pub boot: u64,
    pub address: String,
}

impl Identity {
    /// Creates an identity. `peer_address` is the `host:port` that the node advertises to peers.
    pub fn new(
        node: NodeId,
        region: RegionName,
        role: Role,
        boot: u64,
        peer_address: String,
        cluster: Option<ClusterIdentity>,
    ) -> Identity {
        let cluster = RwLock::new(cluster);
        Identity {
            inner: Arc::new(IdentityInner {
                node,
                region,
                role,
                boot,
                peer_address,
                cluster,
                bucket_owner: Default::default(),
                decisions: Mutex::default(),
                is_listed: AtomicBool::default(),
            }),
        }
    }

    /// Returns the node that owned this node's object storage prefix at startup, according to the
    /// ownership marker stored there. `None` if no marker was read.
    pub(crate) fn bucket_owner(&self) -> Option<NodeId> {
        self.inner.bucket_owner.get().copied()
    }

    pub(crate) fn set_bucket_owner(&self, store: NodeId) {
        self.inner.bucket_owner.get_or_init(|| store);
    }

    pub(crate) fn decisions(&self) -> MutexGuard<'_, Decisions> {
        self.inner.decisions.locked()
    }

    /// Returns whether the node is configured with `cluster.regions`.
    pub(crate) fn is_listed(&self) -> bool {
        self.inner.is_listed.load(Ordering::Relaxed)
    }

    pub(crate) fn set_listed(&self) {
        self.inner.is_listed.store(true, Ordering::Relaxed);
    }

    pub fn node(&self) -> NodeId {
        self.inner.node
    }

    pub fn region(&self) -> &RegionName {
        &self.inner.region
    }

    pub fn role(&self) -> Role {
        self.inner.role
    }

    pub fn boot(&self) -> u64 {
        self.inner.boot
    }

    pub fn peer_address(&self) -> &str {
        &self.inner.peer_address
    }

    /// Returns the node's cluster, or `None` until it has bootstrapped or joined one.
    pub fn cluster(&self) -> Option<ClusterIdentity> {
        let cluster = self.inner.cluster.read_locked();
        cluster.clone()
    }

    pub(crate) fn set_cluster(&self, cluster: ClusterIdentity) {
        *self.inner.cluster.write_locked() = Some(cluster);
    }
}
