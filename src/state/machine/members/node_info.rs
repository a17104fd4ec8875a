//! The replicated state of a cluster member, shared by command handlers and queries.
//!
//! A node's *replicas* are the blobs that it is recorded as storing durably. They count toward
//! replication only while the node is live; see `NodeInfo::is_live`.

use std::io;

use crate::db::decode::invalid;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, RegionName, Role};

/// The grace period of a *remote* learner, whose drain never ends: it accepts pushes and caches
/// blobs, but its copies do not count as replicas.
pub(crate) const REMOTE_GRACE_MS: u64 = u64::MAX;

/// A cluster member, decoded from its node record.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    pub id: NodeId,
    pub region: RegionName,
    /// The address of the node's peer listener.
    pub peer: String,
    pub role: Role,
    /// The number of the node's latest start (boot) that the log records, or 0 if there is none.
    pub boot: u64,
    /// Whether the node has completed its inventory since that boot, which compares its blob files
    /// with the replicated records.
    pub listed: bool,
    /// Whether the leader has declared the node unreachable.
    pub gone: bool,
    /// Whether the node's replicas no longer count, because it is remote or being prepared for removal.
    pub draining: bool,
    /// The log time at which the drain started.
    pub drained_at_ms: u64,
    /// How long after the start of the drain the node still accepts pushes.
    pub grace_ms: u64,
    /// The index of the entry that started the node's removal, or 0.
    pub removing: u64,
    /// Whether the removal has deleted all records of the blobs that the node stores.
    pub forgotten: bool,
    /// The target of a role change that is in progress.
    pub wanted_role: Option<Role>,
    /// The release that the node runs.
    pub version: String,
    /// The geographic location that an operator set.
    pub place: Option<pb::Place>,
    /// The ID under which the node's replicas are recorded. It is the node's own ID unless the node
    /// took over another node's bucket in a failover.
    pub store: NodeId,
    /// The log time of the node's last failover, or 0.
    pub took_over_ms: u64,
}

impl NodeInfo {
    /// Creates a member that is in the Raft membership but has not announced a boot yet.
    pub fn new(id: NodeId, region: RegionName, peer: &str, role: Role) -> NodeInfo {
        NodeInfo {
            id,
            region,
            peer: peer.to_owned(),
            role,
            boot: 0,
            listed: false,
            gone: false,
            draining: false,
            drained_at_ms: 0,
            grace_ms: 0,
            removing: 0,
            forgotten: false,
            wanted_role: None,
            version: String::new(),
            place: None,
            store: id,
            took_over_ms: 0,
        }
    }

    /// Converts a stored node record. Fails if its region name is invalid.
    pub fn of(id: NodeId, record: pb::NodeRecord) -> io::Result<NodeInfo> {
        let node = record.node.clone().unwrap_or_default();
        let role = pb::Role::try_from(node.role).unwrap_or(pb::Role::Unspecified);
        Ok(NodeInfo {
            id,
            region: node.region.parse().map_err(invalid)?,
            peer: node.peer,
            role: Role::from(role),
            boot: record.boot,
            listed: record.listed,
            gone: record.gone,
            draining: record.draining,
            drained_at_ms: record.drained_at_ms,
            grace_ms: record.grace_ms,
            removing: record.removing,
            forgotten: record.forgotten,
            wanted_role: match record.wanted_role() {
                pb::Role::Unspecified => None,
                role => Some(Role::from(role)),
            },
            version: record.version,
            place: record.place,
            store: match record.store {
                0 => id,
                store => NodeId(store),
            },
            took_over_ms: record.took_over_ms,
        })
    }

    /// Returns the role that the node has once any pending role change completes.
    pub(crate) fn target_role(&self) -> Role {
        self.wanted_role.unwrap_or(self.role)
    }

    /// Returns whether the node stores blobs in its target role.
    pub fn keeps_blobs(&self) -> bool {
        self.target_role().stores_blobs()
    }

    pub(crate) fn is_remote(&self) -> bool {
        self.draining && self.grace_ms == REMOTE_GRACE_MS
    }

    /// Returns whether the node is draining to prepare its removal.
    pub(crate) fn is_leaving(&self) -> bool {
        self.draining && !self.is_remote()
    }

    /// Returns whether the node refuses pushes: it is draining, and its grace period has ended or
    /// its removal has begun.
    pub(crate) fn has_drained(&self, log_time_ms: u64) -> bool {
        let grace_end_ms = self.drained_at_ms.saturating_add(self.grace_ms);
        self.draining && (self.removing > 0 || log_time_ms >= grace_end_ms)
    }

    /// Returns whether the node's replicas count: it stores blobs, has completed its inventory, and
    /// is neither unreachable nor draining.
    pub(crate) fn is_live(&self) -> bool {
        self.keeps_blobs() && self.listed && !self.gone && !self.draining
    }
}

/// Returns the node that serves the replicas recorded under `store`, or `store` if there is none.
pub fn store_owner(store: NodeId, nodes: &[NodeInfo]) -> NodeId {
    let owner = nodes
        .iter()
        .find(|node| node.store == store && node.keeps_blobs());
    owner.map_or(store, |node| node.id)
}
