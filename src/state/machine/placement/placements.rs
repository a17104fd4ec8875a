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

/// Returns the regions of the live nodes that have a replica of the placement's blobs and are
/// `included`.
fn live_regions(
    placement: &Placement,
    nodes: &[NodeInfo],
    included: impl Fn(NodeId) -> bool,
) -> BTreeSet<RegionName> {
    let live = nodes
        .iter()
        .filter(|node| node.is_live() && placement.holders.contains(&node.id) && included(node.id));
    live.map(|node| node.region.clone()).collect()
}

impl PlacementTable {
    /// Returns the totals of under-replicated blobs. Only live holders count.
    pub fn under_replicated(&self, nodes: &[NodeInfo]) -> UnderReplicated {
        let rules = self.rules_without(nodes, None);
        self.total(|placement| {
            let live = live_regions(placement, nodes, |_| true);
            rules.repair_candidates(&placement.wanted, &live).is_some()
        })
    }

    /// Returns the totals of blobs that block the removal of a node.
    ///
    /// Blobs that the node holds must be fully replicated elsewhere, except that `copies=all` needs
    /// `replicas_for_all`. That exception counts only the holders for which `is_serving` is true.
    /// Other blobs need only `ack` replicas, so that ongoing pushes do not prevent a region from
    /// leaving.
    pub fn under_replicated_without(
        &self,
        nodes: &[NodeInfo],
        without: NodeId,
        replicas_for_all: u32,
        is_serving: impl Fn(NodeId) -> bool,
    ) -> UnderReplicated {
        let rules = self.rules_without(nodes, Some(without));
        self.total(|placement| {
            let wanted = &placement.wanted;
            let live = live_regions(placement, nodes, |id| id != without);
            if !placement.holders.contains(&without) {
                let lacking = rules.repair_candidates_capped(wanted, &live, self.policy.ack.value);
                return lacking.is_some();
            }
            let counted = match rules.repair_candidates(wanted, &live) {
                None => live,
                Some(_) => live_regions(placement, nodes, |id| id != without && is_serving(id)),
            };
            let lacking = rules.repair_candidates_with_all_as(wanted, &counted, replicas_for_all);
            lacking.is_some()
        })
    }

    /// Returns the number of a node's blobs that its removal can leave under-replicated, and the
    /// regions that could store their missing replicas.
    pub(crate) fn left_under_replicated_by(
        &self,
        nodes: &[NodeInfo],
        leaving: NodeId,
        replicas_for_all: u32,
    ) -> (u64, BTreeSet<RegionName>) {
        let rules = self.rules_without(nodes, Some(leaving));
        let mut blobs = 0;
        let mut regions = BTreeSet::new();
        for placement in &self.placements {
            if !placement.holders.contains(&leaving) {
                continue;
            }
            let wanted = &placement.wanted;
            let live = live_regions(placement, nodes, |id| id != leaving);
            // The drain first adds the replicas for which the removal waits.
            let mut drained = live.clone();
            while let Some(region) = rules
                .repair_candidates_with_all_as(wanted, &drained, replicas_for_all)
                .and_then(|candidates| candidates.into_iter().next())
            {
                drained.insert(region);
            }
            if rules.repair_candidates(wanted, &drained).is_some() {
                blobs += placement.blobs;
                regions.extend(rules.repair_candidates(wanted, &live).unwrap_or_default());
            }
        }
        (blobs, regions)
    }

    fn rules_without(&self, nodes: &[NodeInfo], without: Option<NodeId>) -> CopyRules {
        let stores = self.stores.clone();
        rules(&self.policy, nodes, without, self.ignores_unbooted, stores)
    }

    /// Totals the blobs of the placements that are `included`.
    fn total(&self, included: impl Fn(&Placement) -> bool) -> UnderReplicated {
        let mut totals = UnderReplicated::default();
        for placement in &self.placements {
            if included(placement) {
                totals.blobs += placement.blobs;
                totals.bytes += placement.bytes;
            }
        }
        totals
    }
}
