//! Answers which blobs a region stores, and which it will receive under the policies.
//!
//! The totals come from the placement records, so their cost does not depend on the number of blobs.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::model::policy::{CopyRules, ReplicaRequirements};
use crate::model::topology::{NodeId, RegionName, Role};
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::placement::placements::Placement;
use crate::state::query::placement::blobs::Blob;
use crate::state::query::view::View;

/// Whether a region has a replica of a blob, or will get one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaOutlook {
    Stored,
    /// The policies cannot be met without a replica in the region.
    Expected,
    /// The blob is under-replicated, and repair chooses between this region and others.
    Possible,
    /// No policy puts a replica in the region, or the blob has no replica to copy from.
    Never,
}

impl ReplicaOutlook {
    /// Returns the outlook in `region` of a referenced blob that has replicas on `holders`.
    pub(crate) fn of(
        region: &RegionName,
        holders: &[NodeId],
        wanted: &ReplicaRequirements,
        rules: &CopyRules,
        nodes: &[NodeInfo],
    ) -> ReplicaOutlook {
        let own_nodes = || nodes.iter().filter(|node| node.region == *region);
        if own_nodes().any(|node| holders.contains(&node.id)) {
            return ReplicaOutlook::Stored;
        }
        let takes_replicas = |node: &NodeInfo| node.keeps_blobs() && !node.draining;
        if holders.is_empty() || !own_nodes().any(takes_replicas) {
            return ReplicaOutlook::Never;
        }
        if rules.is_backfilled_in(wanted, region) {
            return ReplicaOutlook::Expected;
        }
        // The rules omit a region whose node has yet to start.
        let mut rules = Cow::Borrowed(rules);
        if !rules.data_regions.contains(region) {
            rules.to_mut().data_regions.insert(region.clone());
        }
        let is_candidate = |has_replica: &dyn Fn(&NodeInfo) -> bool| {
            let covered: BTreeSet<RegionName> = nodes
                .iter()
                .filter(|node| takes_replicas(node) && !node.gone && has_replica(node))
                .map(|node| node.region.clone())
                .collect();
            let candidates = rules.repair_candidates(wanted, &covered);
            candidates.is_some_and(|candidates| candidates.contains(region))
        };
        if !is_candidate(&|node| holders.contains(&node.id)) {
            ReplicaOutlook::Never
        } else if is_candidate(&|node| node.region != *region) {
            ReplicaOutlook::Expected
        } else {
            ReplicaOutlook::Possible
        }
    }
}

/// One region's part of the registry's referenced blobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RegionShare {
    /// All referenced blobs of the registry.
    pub total_blobs: u64,
    pub total_bytes: u64,
    /// The blobs of which the region has a replica.
    pub stored_blobs: u64,
    pub stored_bytes: u64,
    /// The blobs that the region lacks and will receive.
    pub wanted_blobs: u64,
    pub wanted_bytes: u64,
}

impl RegionShare {
    pub(crate) fn of(
        region: &RegionName,
        placements: &[Placement],
        rules: &CopyRules,
        nodes: &[NodeInfo],
    ) -> RegionShare {
        let mut share = RegionShare::default();
        for placement in placements {
            share.total_blobs += placement.blobs;
            share.total_bytes = share.total_bytes.saturating_add(placement.bytes);
            match ReplicaOutlook::of(region, &placement.holders, &placement.wanted, rules, nodes) {
                ReplicaOutlook::Stored => {
                    share.stored_blobs += placement.blobs;
                    share.stored_bytes = share.stored_bytes.saturating_add(placement.bytes);
                }
                ReplicaOutlook::Expected => {
                    share.wanted_blobs += placement.blobs;
                    share.wanted_bytes = share.wanted_bytes.saturating_add(placement.bytes);
                }
                ReplicaOutlook::Possible | ReplicaOutlook::Never => {}
            }
        }
        share
    }
}

impl View {
    pub(crate) fn replica_outlook(
        &self,
        blob: &Blob,
        region: &RegionName,
    ) -> io::Result<ReplicaOutlook> {
        let holders = blob.replica_holders();
        let rules = self.copy_rules()?;
        let nodes = self.nodes()?;
        Ok(ReplicaOutlook::of(
            region,
            &holders,
            &blob.wanted,
            &rules,
            &nodes,
        ))
    }

    /// Returns the share of each region that stores blobs. A draining or remote one wants none.
    pub(crate) fn region_shares(&self) -> io::Result<BTreeMap<RegionName, RegionShare>> {
        let rules = self.copy_rules()?;
        let nodes = self.nodes()?;
        let placements = self.placements()?;
        let share_of = |node: &NodeInfo| {
            let share = RegionShare::of(&node.region, &placements, &rules, &nodes);
            (node.region.clone(), share)
        };
        let storing = nodes.iter().filter(|node| node.keeps_blobs());
        Ok(storing.map(share_of).collect())
    }

    /// Returns the bytes that `region` would receive if it joined as an empty data region, and the
    /// bytes of the whole registry.
    pub(crate) fn bytes_for_new_region(&self, region: &RegionName) -> io::Result<(u64, u64)> {
        let rules = self.copy_rules()?;
        let mut nodes = self.nodes()?;
        nodes.retain(|node| node.region != *region);
        let joining = NodeInfo::new(NodeId(0), region.clone(), "", Role::Voter);
        nodes.push(joining);
        let share = RegionShare::of(region, &self.placements()?, &rules, &nodes);
        Ok((share.wanted_bytes, share.total_bytes))
    }
}
