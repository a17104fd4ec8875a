//! Computes under-replication from placement records, without scanning the blobs.
//!
//! One placement record aggregates all blobs with the same holders and requirements, so there are
//! few of them. These pure functions are shared by command handlers and queries.
//!
//! A *holder* is a node that stores a replica of a blob. It is *live* if it is reachable, has
//! checked its files since it started, and is not *draining* (being prepared for removal). `ack` is
//! the number of regions that must store a blob before a push succeeds.

use std::collections::BTreeSet;
use std::io;

use crate::db::decode::invalid;
use crate::model::policy::{
    CopyRules, Effective, Regions, ReplicaRequirements, ReplicaTarget, SharedStores,
};
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, RegionName};
use crate::state::keys::{self, Proto, Stored};
use crate::state::machine::members::node_info::{NodeInfo, store_owner};
use crate::state::machine::version::{VERSION_WITH_DRAINS, VERSION_WITH_SAFE_DRAINS};

/// The totals of all referenced blobs with the same holders and replication requirements.
#[derive(Clone, Debug)]
pub struct Placement {
    /// The nodes that currently serve the replicas.
    pub holders: Vec<NodeId>,
    /// The number of replicas and the regions that the blobs' policies require.
    pub wanted: ReplicaRequirements,
    pub blobs: u64,
    pub bytes: u64,
}

/// All placement records, with the cluster-wide settings needed to evaluate them.
pub struct PlacementTable {
    pub placements: Vec<Placement>,
    /// The policy of the whole registry.
    pub policy: Effective,
    /// Whether the cluster version is 5 or later; see [`data_regions`] for the effect.
    pub ignores_unbooted: bool,
    pub stores: SharedStores,
}

/// The totals of referenced blobs with fewer live replicas than required.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnderReplicated {
    pub blobs: u64,
    pub bytes: u64,
}

/// Decodes placement records, and resolves their store IDs to the nodes that now serve them.
pub fn read<K: AsRef<[u8]>>(
    rows: &[(K, Stored<Proto<pb::PlacementRecord>>)],
    nodes: &[NodeInfo],
) -> io::Result<Vec<Placement>> {
    let decode_row = |(key, value): &(K, Stored<Proto<pb::PlacementRecord>>)| {
        let record = value.decode()?;
        let (holders, wanted) =
            keys::take_placement(key.as_ref()).ok_or_else(|| invalid("invalid placement key"))?;
        let owners = holders.into_iter().map(|store| store_owner(store, nodes));
        Ok(Placement {
            holders: owners.collect(),
            wanted,
            blobs: record.blobs,
            bytes: record.bytes,
        })
    };
    rows.iter().map(decode_row).collect()
}

/// Returns the regions that store blobs and are not draining, ignoring the node `without`.
///
/// A node that has never started cannot confirm that it stores a blob, so pushes must not wait for
/// it. It is excluded only from cluster version 5 on, because older releases count it.
pub fn data_regions(
    nodes: &[NodeInfo],
    without: Option<NodeId>,
    ignores_unbooted: bool,
) -> BTreeSet<RegionName> {
    let active = nodes
        .iter()
        .filter(|node| node.keeps_blobs() && !node.draining && Some(node.id) != without)
        .filter(|node| node.boot > 0 || !ignores_unbooted);
    active.map(|node| node.region.clone()).collect()
}

/// Returns how many regions must hold a blob before a push is acknowledged: `ack`, capped at the
/// number of data regions in `within`, and at least one.
///
/// From cluster version 8 on, a draining region raises that cap until its removal starts, although
/// its replicas do not count. A drain therefore never makes a push less durable.
pub(crate) fn ack_target(
    nodes: &[NodeInfo],
    stores: &SharedStores,
    ack: usize,
    within: &Regions,
    version: u32,
) -> ReplicaTarget {
    let mut regions = data_regions(nodes, None, version >= VERSION_WITH_DRAINS);
    if version >= VERSION_WITH_SAFE_DRAINS {
        let draining = nodes.iter().filter(|node| node.is_leaving());
        let draining = draining.filter(|node| node.removing == 0 && node.boot > 0);
        let draining = draining.filter(|node| node.keeps_blobs());
        regions.extend(draining.map(|node| node.region.clone()));
    }
    regions.retain(|region| within.has(region));
    stores.target(&regions, regions.len().min(ack).max(1))
}

/// Returns the replication rules for the registry-wide `policy`, ignoring the node `without`.
pub fn rules(
    policy: &Effective,
    nodes: &[NodeInfo],
    without: Option<NodeId>,
    ignores_unbooted: bool,
    stores: SharedStores,
) -> CopyRules {
    CopyRules {
        copies: policy.copies.value,
        regions: policy.regions.value.clone(),
        data_regions: data_regions(nodes, without, ignores_unbooted),
        stores,
    }
}

impl PlacementTable {
    /// Returns the totals of under-replicated blobs. Only live holders count.
    pub fn under_replicated(&self, nodes: &[NodeInfo]) -> UnderReplicated {
        self.count(nodes, None, |_| u32::MAX)
    }

    /// Returns the totals of blobs that would be under-replicated without a node.
    ///
    /// Blobs that the node holds must be fully replicated elsewhere. Other blobs need only `ack`
    /// replicas, so that ongoing pushes do not prevent a region from leaving.
    pub fn under_replicated_without(&self, nodes: &[NodeInfo], without: NodeId) -> UnderReplicated {
        let ack = self.policy.ack.value;
        self.count(nodes, Some(without), |holders| {
            if holders.contains(&without) {
                u32::MAX
            } else {
                ack
            }
        })
    }

    /// Totals the under-replicated blobs. `max_required` caps the number of replicas required of a
    /// blob with the given holders.
    fn count(
        &self,
        nodes: &[NodeInfo],
        without: Option<NodeId>,
        max_required: impl Fn(&[NodeId]) -> u32,
    ) -> UnderReplicated {
        let rules = rules(
            &self.policy,
            nodes,
            without,
            self.ignores_unbooted,
            self.stores.clone(),
        );
        let mut totals = UnderReplicated::default();
        for placement in &self.placements {
            let holders = &placement.holders;
            let live = nodes.iter().filter(|node| {
                node.is_live() && Some(node.id) != without && holders.contains(&node.id)
            });
            let live = live.map(|node| node.region.clone()).collect();
            let shortfall =
                rules.repair_candidates_capped(&placement.wanted, &live, max_required(holders));
            if shortfall.is_some() {
                totals.blobs += placement.blobs;
                totals.bytes += placement.bytes;
            }
        }
        totals
    }
}
