//! Derives every verdict from the list of conditions. Performs no I/O.
//!
//! The status, the risk report, the rollout checks, the metrics and the console show these results.
//! The health checks do not, because a cause that all regions share would take all of them out of
//! the load balancer.

use std::collections::BTreeMap;

use crate::health::inputs::StatusInputs;
use crate::health::outage::Outage;
use crate::health::types::{JobState, Region, Status};
use crate::health::{jobs, links, replicas, tolerance, traffic};
use crate::model::conditions::{Audience, Condition, codes};
use crate::model::service::Availability::{self, Degraded, No};
use crate::model::service::Service;
use crate::model::topology::NodeId;

/// The status, and the conditions from which it follows.
pub(crate) struct Verdict {
    pub status: Status,
    /// Includes the conditions that the caller may not see.
    pub conditions: Vec<Condition>,
}

impl StatusInputs {
    /// Computes the cluster status.
    pub fn evaluate(&self) -> Status {
        self.verdict().status
    }

    pub fn verdict(&self) -> Verdict {
        let (regions, leader) = (self.regions(), self.leader());
        let conditions = self.conditions(&regions);
        let messages = |is_failure: bool| {
            let selected = self
                .visible(&conditions)
                .filter(|it| it.is_failure() == is_failure);
            Vec::from_iter(selected.map(|it| it.message.clone()))
        };
        // Programs and alerts treat a region that is not writable as broken.
        let faults = conditions.iter().filter(|it| !codes::is_deliberate(it));
        let jobs = jobs::merge_jobs(&self.nodes, &self.statuses, leader)
            .jobs
            .into_iter();
        let jobs = jobs.filter(|it| matches!(it.state, JobState::Failing | JobState::Stalled));
        let cluster = self.cluster.as_ref();
        let status = Status {
            cluster_id: cluster.map_or_else(String::new, |cluster| cluster.cluster_id.clone()),
            lineage: cluster.map_or_else(String::new, |cluster| cluster.lineage.clone()),
            healthy: !conditions.iter().any(Condition::is_failure),
            writable: self.service(faults, self.local_id).pushes != No,
            reasons: messages(true),
            warnings: messages(false),
            unhealthy_jobs: jobs.map(|it| it.name).collect(),
            failure_tolerance: self
                .failure_tolerance(&regions)
                .min(self.spare_addresses(&conditions)),
            leader: leader.and_then(|id| self.region_of(id)),
            term: self.raft.term,
            under_replicated_blobs: self.under_replicated,
            unmet_pushes: self.under_replicated_pushes,
            repair: replicas::progress(&self.statuses),
            state_hash: self.state_hash.clone(),
            regions,
            broken_links: links::broken(&self.statuses, |id| self.name_of(id)),
            preferred_leader: self.preferred_leader.clone(),
            traffic: traffic::between_regions(&self.nodes, &self.statuses),
            last_backup_ms: self.last_backups.full_ms,
            last_metadata_backup_ms: self.last_backups.metadata_ms,
        };
        Verdict { status, conditions }
    }

    /// Selects the conditions that the caller may see.
    pub(super) fn visible<'a>(
        &self,
        conditions: &'a [Condition],
    ) -> impl Iterator<Item = &'a Condition> + use<'a> {
        let is_for_admin = self.is_for_admin;
        let all = conditions.iter();
        all.filter(move |it| is_for_admin || it.audience == Audience::Everyone)
    }

    /// Selects the conditions that this node exports as metrics. A node that responds exports its
    /// own, so that one fault does not raise an alert in every region.
    pub(super) fn exported<'a>(
        &'a self,
        conditions: &'a [Condition],
    ) -> impl Iterator<Item = &'a Condition> {
        conditions.iter().filter(|it| {
            it.concerns(self.local_id) || !self.statuses.keys().any(|id| it.concerns(*id))
        })
    }

    /// Returns the requests that work through the node `id`, given the `conditions`.
    pub(super) fn service<'a>(
        &self,
        conditions: impl IntoIterator<Item = &'a Condition>,
        id: NodeId,
    ) -> Service {
        let mut service = Service::default();
        for condition in conditions.into_iter().filter(|it| it.concerns(id)) {
            if let Some(cause) = &condition.cause {
                service.add(cause, (condition.pulls, condition.pushes));
            }
        }
        service
    }

    /// Returns the effects of the conditions that follow from the node's own report.
    pub(super) fn own_service(&self, id: NodeId) -> Service {
        let node = self.nodes.iter().find(|it| it.id == id);
        let own = node.map(|it| self.node_conditions(it)).unwrap_or_default();
        self.service(&own, id)
    }

    /// Returns the service of the worst responding node in each region that has a registry.
    pub(super) fn service_by_region(&self, conditions: &[Condition]) -> BTreeMap<String, Service> {
        let nodes = self.nodes.iter().filter(|it| {
            it.role.serves_registry()
                && self.statuses.contains_key(&it.id)
                && !self.is_stopping(it.id)
        });
        // A node that is partitioned from the leader uses the verdict that a peer with a lease reports.
        let service = |id: NodeId| {
            let is_better_informed = id != self.local_id && !self.has_quorum();
            let report = self
                .reports
                .get(&id)
                .filter(|it| is_better_informed && it.has_lease);
            let own = report.and_then(|it| it.verdict.clone());
            own.unwrap_or_else(|| self.service(conditions, id))
        };
        let mut all = Vec::from_iter(nodes.map(|it| (it.region.to_string(), service(it.id))));
        all.sort_by_key(|(_, it)| (it.pulls, it.pushes, it.causes.len()));
        all.into_iter().collect()
    }

    /// Returns whether pulls work in the regions that respond.
    pub(super) fn pulls(&self, conditions: &[Condition]) -> Availability {
        let all = self.service_by_region(conditions).into_values();
        all.map(|it| it.pulls)
            .reduce(|a, b| if a == b { a } else { Degraded })
            .unwrap_or(No)
    }

    /// Returns how many regions can fail while clients still reach one that serves pulls.
    fn spare_addresses(&self, conditions: &[Condition]) -> usize {
        let closed = conditions
            .iter()
            .filter(|it| codes::ADDRESS_UNREACHABLE.matches(it) && it.is_failure());
        let outage = Outage {
            nodes: closed
                .flat_map(|it| it.nodes.iter().flatten().copied())
                .collect(),
            ..Outage::default()
        };
        self.serving_regions(&outage).len().saturating_sub(1)
    }

    /// Returns how many regions can fail, if clients can reach every region that responds.
    pub fn failure_tolerance(&self, regions: &[Region]) -> usize {
        let Some(leader) = self.leader().filter(|_| self.has_quorum()) else {
            return 0;
        };
        // A node that responds, but is partitioned from the leader in either direction, has failed.
        let is_cut_off = |id: NodeId| {
            self.lacks_route(leader, id)
                || self.lacks_route(id, leader) && self.lacks_lease(id)
                || self.reports_staleness(id)
        };
        let mut live = self.live_nodes(regions, &self.raft.voters);
        live.retain(|node| !is_cut_off(node.id));
        // After a failure, the remaining nodes need new connections to each other.
        let mut broken = links::broken_pairs(&self.statuses);
        for node in &self.nodes {
            let peers = self.unconnectable(node.id).into_iter();
            broken.extend(peers.flat_map(|peer| [(node.id, peer), (peer, node.id)]));
        }
        let for_pushes = tolerance::with_links(self.raft.voters.len(), &live, &broken);
        let serving = self.serving_regions(&Default::default());
        for_pushes
            .min(serving.len().saturating_sub(1))
            .min(self.serving().spare_regions(&self.placements))
    }
}
