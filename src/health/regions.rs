//! Describes each region and its nodes for the cluster status. Performs no I/O.

use std::collections::BTreeMap;

use crate::health::catching_up::catching_up;
use crate::health::inputs::StatusInputs;
use crate::health::locations::region_location;
use crate::health::round_trips::rounded_ms;
use crate::health::types::{FirstFill, Node, Region, State};
use crate::health::{object_storage, replicas, volumes};
use crate::model::topology::{NodeId, Role};
use crate::state::query::{NodeInfo, Placement};

/// The replica counts of one region.
#[derive(Default)]
struct ReplicaCounts {
    blobs: u64,
    bytes: u64,
    /// Under-replicated blobs whose next replica the region could store.
    missing: u64,
    /// Blobs whose only replicas are in the region.
    sole: u64,
}

impl StatusInputs {
    pub(super) fn regions(&self) -> Vec<Region> {
        let mut by_region: BTreeMap<&str, Vec<&NodeInfo>> = BTreeMap::new();
        for node in &self.nodes {
            let region = node.region.as_str();
            by_region.entry(region).or_default().push(node);
        }
        let regions = by_region.into_iter().map(|(name, mut nodes)| {
            // Put the active node first, so that its report describes the region if it responds.
            nodes.sort_by_key(|node| node.target_role() == Role::Standby);
            self.region(name, &nodes)
        });
        regions.collect()
    }

    fn region(&self, name: &str, infos: &[&NodeInfo]) -> Region {
        let most_recent = self.statuses.values().max_by_key(|status| status.applied);
        let max_applied = most_recent.map_or(0, |status| status.applied);
        let cluster_rate = most_recent.map_or(0, |status| status.entries_per_second);
        let nodes: Vec<Node> = infos.iter().map(|info| self.node(info)).collect();
        let healthiest = nodes.iter().min_by_key(|node| node.state);
        let applied_index = healthiest.map_or(0, |node| node.applied_index);
        let replica_counts = self.replica_counts(infos);
        let status = infos.iter().find_map(|info| self.statuses.get(&info.id));
        let active = self.statuses.get(&infos[0].id);
        let state = match healthiest.map_or(State::Unreachable, |node| node.state) {
            // A drain marks only the active node, but applies to its standbys too.
            State::Up if infos[0].is_leaving() => State::Draining,
            state => state,
        };
        let disk = status.filter(|status| status.disk_total > 0);
        let metadata_disk = status.filter(|status| status.meta_total > 0);
        let round_trip = infos
            .iter()
            .filter(|info| info.id != self.local_id && self.statuses.contains_key(&info.id))
            .find_map(|info| self.round_trips.between(self.local_id, info.id));
        Region {
            name: name.to_owned(),
            role: infos[0].role,
            state,
            // The options of a link drill follow the name of its scenario.
            out_of_service: self
                .maintenance_of(name)
                .and_then(|maintenance| maintenance.what.split(' ').next())
                .map(str::to_owned),
            place: region_location(name, infos.iter().find_map(|info| info.place)),
            catching_up: status
                .and_then(|status| catching_up(state, status, max_applied, cluster_rate)),
            applied_index,
            lag: max_applied.saturating_sub(applied_index),
            round_trip_ms: round_trip.map(rounded_ms),
            round_trips_ms: self.round_trips.by_destination(name, &self.nodes),
            blobs_held: replica_counts.blobs,
            blobs_missing: replica_counts.missing,
            bytes_held: replica_counts.bytes,
            sole_copies: replica_counts.sole,
            share: self.share(infos[0]),
            first_fill: active
                .and_then(|status| status.first_fill.as_ref())
                .map(|fill| FirstFill {
                    done_images: fill.done_images,
                    total_images: fill.total_images,
                }),
            disk_total: disk.map(|status| status.disk_total),
            disk_free: disk.map(|status| status.disk_free),
            metadata_disk_total: metadata_disk.map(|status| status.meta_total),
            metadata_disk_free: metadata_disk.map(|status| status.meta_free),
            scrub: status
                .and_then(|status| status.scrub)
                .map(replicas::scrub_state),
            blobs_on_disk: active.and_then(|status| status.blobs_on_disk),
            moving: active
                .and_then(|status| status.moving.clone())
                .map(replicas::describe_migration),
            object_storage: status.and_then(object_storage::bucket_health),
            in_bucket: status.is_some_and(|status| status.store > 0),
            version: status
                .map_or(&infos[0].version, |status| &status.version)
                .clone(),
            nodes,
        }
    }

    /// Counts the replicas that the metadata records for the nodes of one region.
    fn replica_counts(&self, infos: &[&NodeInfo]) -> ReplicaCounts {
        let is_in_region = |node: &NodeId| infos.iter().any(|info| info.id == *node);
        let is_needed_here = |placement: &Placement| {
            let holders = self
                .nodes
                .iter()
                .filter(|node| placement.holders.contains(&node.id));
            let counted = holders.filter(|node| !node.gone && !node.draining);
            let counted = counted.map(|node| node.region.clone()).collect();
            let candidates = self
                .placement_rules
                .repair_candidates(&placement.wanted, &counted);
            candidates.is_some_and(|candidates| candidates.contains(&infos[0].region))
        };
        let mut replica_counts = ReplicaCounts::default();
        for placement in &self.placements {
            if placement.holders.iter().any(is_in_region) {
                replica_counts.blobs += placement.blobs;
                replica_counts.bytes += placement.bytes;
                if placement.holders.iter().all(is_in_region) {
                    replica_counts.sole += placement.blobs;
                }
            } else if is_needed_here(placement) {
                replica_counts.missing += placement.blobs;
            }
        }
        replica_counts
    }

    fn node(&self, info: &NodeInfo) -> Node {
        let status = self.statuses.get(&info.id);
        let applied = status.map(|status| status.applied).or_else(|| {
            let (_, matched, _) = self.raft.progress.iter().find(|(id, ..)| *id == info.id)?;
            Some(*matched)
        });
        // `boot` is 0 until the node has announced its first start.
        let has_assumed_role =
            info.boot > 0 && (!info.role.votes() || self.raft.voters.contains(&info.id));
        // Maintenance, drills and membership changes must not rely on a node that is about to exit.
        let state = if status.is_none_or(|status| status.is_stopping) {
            State::Unreachable
        } else if !has_assumed_role {
            State::Joining
        } else if info.is_leaving() {
            State::Draining
        } else {
            State::Up
        };
        let mut stalled_volumes = status.map(volumes::stalled).unwrap_or_default();
        for volume in &mut stalled_volumes {
            volume.directory.take_if(|_| !self.is_for_admin);
        }
        Node {
            id: info.id.to_string(),
            role: info.role,
            state,
            applied_index: applied.unwrap_or(0),
            peer: info.peer.clone(),
            stalled_volumes,
        }
    }
}
