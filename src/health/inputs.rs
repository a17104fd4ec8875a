//! The inputs of the status: a snapshot of the replicated state, the Raft status and the nodes'
//! reports. Also answers the basic questions about them, such as which nodes work. Performs no I/O.
//!
//! Each region has one active node, and may have standbys that can take over from it. A draining
//! region is about to leave the cluster and accepts no new replicas.

use std::collections::{BTreeMap, BTreeSet};

use crate::consensus::{Profile, RaftStatus};
use crate::health::drills::DrillHistory;
use crate::health::round_trips::RoundTrips;
use crate::health::statuses::{NodeStatuses, serving};
use crate::health::tolerance::LiveNode;
use crate::health::types::{PendingJoin, Region, StateHash};
use crate::health::{object_storage, replicas, volumes};
use crate::model::conditions::{Code, Condition};
use crate::model::consumer::Consumer;
use crate::model::expiry::Expiry;
use crate::model::policy::{CopyRules, Prefix, ReplicaTarget};
use crate::model::proto::state::v1::{Aside, EncryptionRecord, MaintenanceRecord};
use crate::model::rollout::{Rollout, turn_revision};
use crate::model::service::ServiceReport;
use crate::model::topology::{NodeId, RegionName};
use crate::state::machine::placement::placements;
use crate::state::machine::version::COMMAND_VERSION;
use crate::state::query::{
    AckPolicy, Cluster, GcPause, LastBackups, NodeInfo, Placement, RegionShare, Serving,
};

/// All inputs of the cluster status, as seen from one node.
pub struct StatusInputs {
    pub local_id: NodeId,
    pub cluster: Option<Cluster>,
    pub state_hash: StateHash,
    pub raft: RaftStatus,
    pub nodes: Vec<NodeInfo>,
    /// Placeholders for the regions that await their replacement, or have yet to rejoin after a recovery.
    pub awaited: Vec<NodeInfo>,
    /// The names of the latter.
    pub survivors: BTreeSet<String>,
    /// The address of a node in each region that asks to join, and why it must wait.
    pub waiting_nodes: BTreeMap<RegionName, (String, String)>,
    /// The status reports of the nodes that responded.
    pub statuses: NodeStatuses,
    /// The bucket or storage account of each node that reported one.
    pub stores: BTreeMap<NodeId, String>,
    /// The conditions that the nodes report about themselves.
    pub reported: BTreeMap<NodeId, Vec<Condition>>,
    pub rollouts: Vec<Rollout>,
    pub reports: BTreeMap<NodeId, ServiceReport>,
    /// The expiries that follow from the replicated state.
    pub expiries: Vec<Expiry>,
    /// Blob counts and sizes, grouped by the nodes that have a replica (`holders`) and by the
    /// replication requirements (`wanted`).
    pub placements: Vec<Placement>,
    /// The blobs that each data region stores and awaits.
    pub(crate) shares: BTreeMap<RegionName, RegionShare>,
    /// The number of lost blobs that only deleted images reference.
    pub given_up_blobs: u64,
    /// The number of under-replicated blobs.
    pub under_replicated: u64,
    /// The number of blobs that images need and no member has.
    pub lost_blobs: usize,
    /// The number of such blobs that are not lost, because one of the `returning` regions may have them.
    pub awaited_blobs: usize,
    pub returning: BTreeSet<String>,
    /// The cluster-wide rules that determine which regions may store a blob.
    pub placement_rules: CopyRules,
    /// The number of pushed manifests that are stored in fewer regions than required.
    pub under_replicated_pushes: u64,
    /// The requirements of pushes, starting with the cluster-wide ones.
    pub policies: Vec<AckPolicy>,
    /// Whether a changed policy has not been applied to all existing blobs yet.
    pub is_recounting: bool,
    /// The addresses of members at which some node rejects this node's calls.
    pub rejecting_addresses: Vec<String>,
    pub has_upstreams: bool,
    pub pending_joins: Vec<PendingJoin>,
    /// The number of replication rules and repeating commands whose last run failed or is overdue.
    pub failing_transfers: usize,
    /// The number of overdue reports of images in use.
    pub overdue_reports: usize,
    pub denied_reports: usize,
    /// A warning for each signer whose patterns would be refused today.
    pub weak_signers: Vec<String>,
    pub frozen: Vec<String>,
    pub has_safe_defaults: bool,
    /// Whether the cluster version allows an arbiter.
    pub supports_arbiter: bool,
    /// The conditions that follow from the replicated state alone.
    pub stored_conditions: Vec<Condition>,
    /// The prefixes that are close to a quota, with their utilization in percent.
    pub nearly_full_quotas: Vec<(String, u64)>,
    /// The running images that an upstream should cache, but has not.
    pub unfetched_images: usize,
    /// The hosts without an upstream that a cluster pulls through this registry, with that cluster.
    pub missing_upstreams: Vec<(String, String)>,
    pub consumers: Vec<Consumer>,
    /// The regions that reports ask to store the images in use.
    pub warm_regions: BTreeSet<String>,
    /// The prefixes that set `tag-reads=linearizable`.
    pub linearizable_prefixes: BTreeSet<String>,
    /// Whether no leader has recently confirmed that this node is up to date.
    pub is_stale: bool,
    pub now_ms: u64,
    /// The time of the Raft log, by which the grace period of a drain ends.
    pub log_time_ms: u64,
    /// The sources and destinations of the routes that have been missing so briefly that a restart
    /// or the end of a drill explains it.
    pub reconnecting: BTreeSet<(NodeId, NodeId)>,
    pub round_trips: RoundTrips,
    pub profile: Profile,
    pub preferred_leader: Option<String>,
    pub gc_pause: Option<GcPause>,
    pub(crate) last_backups: LastBackups,
    pub drills: DrillHistory,
    pub maintenance: Option<MaintenanceRecord>,
    pub encryption: Option<EncryptionRecord>,
    pub lost_credentials: Vec<String>,
    /// Each node's offset from the median clock, in milliseconds.
    pub clock_offsets_ms: BTreeMap<NodeId, i64>,
    /// The advertised peer address of this node.
    pub peer_address: String,
    /// Whether the status may name directories on the nodes, and the prefixes of policies.
    pub is_for_admin: bool,
}

/// Returns a condition that concerns only `node`.
pub(super) fn about_node(code: Code, node: &NodeInfo, message: impl Into<String>) -> Condition {
    code.of_region(&node.region, [node.id], message)
}

impl StatusInputs {
    /// Returns a condition that concerns all nodes of `region`.
    pub(super) fn about_region(&self, code: Code, region: &str, message: String) -> Condition {
        let nodes = self.nodes.iter().filter(|it| it.region.as_str() == region);
        code.of_region(region, nodes.map(|it| it.id), message)
    }

    /// Returns the prefix of a policy, or a placeholder if the caller may not see other teams' names.
    pub fn prefix_name<'a>(&self, policy: &'a AckPolicy) -> &'a str {
        if self.is_for_admin || policy.prefix == Prefix::All {
            policy.prefix.as_str()
        } else {
            "PREFIX"
        }
    }

    /// Returns how many replicas the `working` regions provide under the policy, if a push needs more.
    pub(crate) fn shortfall(
        &self,
        policy: &AckPolicy,
        working: &BTreeSet<&RegionName>,
    ) -> Option<usize> {
        let target = self.ack_target(policy, &[&self.nodes[..], &self.awaited].concat());
        let allowed = working.iter().filter(|region| policy.regions.has(region));
        let available = target.count(allowed.copied());
        // If any one region suffices, a push depends only on the region that receives it.
        let depends_on_others = policy.required > 1 || policy.regions.named().is_some();
        (depends_on_others && available < policy.required).then_some(available)
    }

    /// Returns the replicas that a push needs under the policy in a cluster of `members`.
    pub(super) fn ack_target(&self, policy: &AckPolicy, members: &[NodeInfo]) -> ReplicaTarget {
        let stores = &self.placement_rules.stores;
        placements::ack_target(
            members,
            stores,
            policy.required,
            &policy.regions,
            COMMAND_VERSION,
        )
    }

    pub(super) fn awaits(&self, region: &str) -> bool {
        self.awaited.iter().any(|it| it.region.as_str() == region)
    }

    /// Returns whether this node is in contact with a leader that can commit writes.
    pub(super) fn has_quorum(&self) -> bool {
        self.leader().is_some() && self.raft.writable
    }

    /// Returns whether the working voters other than `lost` have a quorum, with the arbiter's vote if
    /// they would get it. Unlike [`Self::keeps_quorum`], this ignores links and storage.
    pub fn has_quorum_without(&self, lost: &BTreeSet<NodeId>) -> bool {
        let voters = self.raft.voters.iter().copied();
        let mut remaining = voters.filter(|id| self.is_working(*id) && !lost.contains(id));
        remaining.clone().count() > self.raft.voters.len() / 2
            || remaining.any(|id| self.arbiter_votes_for(id))
    }

    /// Returns whether the node `from` reports that it cannot reach `to`, even through a relay.
    pub(super) fn lacks_route(&self, from: NodeId, to: NodeId) -> bool {
        let health = self.statuses.get(&from).and_then(|it| it.health.as_ref());
        from != to && health.is_some_and(|it| it.routes.iter().all(|route| route.node != to.0))
    }

    /// Returns whether no leader has recently confirmed that the node is up to date.
    pub(super) fn lacks_lease(&self, id: NodeId) -> bool {
        if id == self.local_id {
            self.is_stale
        } else {
            self.reports.get(&id).is_some_and(|it| !it.has_lease)
        }
    }

    /// Returns whether another node has found itself stale, and still lacks a lease. Unlike a missing
    /// lease alone, this does not happen during a failover.
    pub(super) fn reports_staleness(&self, id: NodeId) -> bool {
        let verdict = self.reports.get(&id).and_then(|it| it.verdict.as_ref());
        let was_stale = verdict.is_some_and(|it| it.causes.iter().any(|cause| cause == "stale"));
        id != self.local_id && was_stale && self.lacks_lease(id)
    }

    pub(super) fn is_halted(&self, id: NodeId) -> bool {
        self.reports.get(&id).is_some_and(|it| it.halt.is_some())
    }

    /// Returns the leader, if it responds and has a majority.
    pub(super) fn leader(&self) -> Option<NodeId> {
        // A new cluster can elect its leader after the members were read.
        let is_live = |id: &NodeId| {
            self.statuses.contains_key(id) && self.region_of(*id).is_some() && !self.is_halted(*id)
        };
        let leader = self.raft.leader.filter(is_live);
        // Raft notices a lost quorum only some seconds after the leader's own requests fail.
        let (reachable, needed) = self.voter_counts();
        let arbiter = self.arbiter_of(self.local_id);
        let is_alone = arbiter.is_some_and(|report| report.is_alone);
        let leads_minority = leader == Some(self.local_id) && reachable < needed && !is_alone;
        leader.filter(|_| !leads_minority)
    }

    fn is_stalled(&self, id: NodeId) -> bool {
        let status = self.statuses.get(&id);
        status.is_some_and(|status| !volumes::stalled(status).is_empty())
    }

    pub(super) fn is_stopping(&self, id: NodeId) -> bool {
        let status = self.statuses.get(&id);
        status.is_some_and(|status| status.is_stopping)
    }

    fn is_working(&self, id: NodeId) -> bool {
        self.statuses.contains_key(&id)
            && !self.is_stalled(id)
            && !self.is_halted(id)
            && !self.is_stopping(id)
    }

    /// Returns whether the node is a promoted standby that does not store blobs yet.
    pub(super) fn is_taking_over(&self, id: NodeId) -> bool {
        let storage = || self.statuses.get(&id)?.health.as_ref()?.storage.as_ref();
        storage().is_some_and(|storage| storage.is_taking_over)
    }

    /// Returns the regions that can store the blobs of a push now.
    pub fn storing_regions(&self, regions: &[Region]) -> BTreeSet<&RegionName> {
        let can_store = |node: &&NodeInfo| {
            node.keeps_blobs()
                && !node.draining
                && self.is_working(node.id)
                && !self.is_taking_over(node.id)
                && !self
                    .statuses
                    .get(&node.id)
                    .is_some_and(replicas::is_full_of_blobs)
                && !object_storage::blocks_pushes(regions, node)
        };
        let storing = self.nodes.iter().filter(can_store);
        storing.map(|node| &node.region).collect()
    }

    /// Returns the working nodes that vote or accept replicas.
    pub(super) fn live_nodes(&self, regions: &[Region], voters: &[NodeId]) -> Vec<LiveNode> {
        // Every change of the voters removes the arbiter.
        let keeps_arbiter = BTreeSet::from_iter(voters) == BTreeSet::from_iter(&self.raft.voters);
        let is_live = |node: &&NodeInfo| self.is_working(node.id);
        let live = self.nodes.iter().filter(is_live).map(|node| LiveNode {
            id: node.id,
            votes: voters.contains(&node.id),
            has_arbiter_vote: keeps_arbiter && self.arbiter_votes_for(node.id),
            accepts_replicas: node.keeps_blobs()
                && !node.draining
                && !self.is_taking_over(node.id)
                && !object_storage::blocks_pushes(regions, node),
        });
        // A standby is lost with its region, so it does not count as another relay.
        live.filter(|node| node.votes || node.accepts_replicas)
            .collect()
    }

    pub fn serving(&self) -> Serving {
        serving(&self.nodes, &self.statuses)
    }

    pub(super) fn region_of(&self, id: NodeId) -> Option<String> {
        let node = self.nodes.iter().find(|node| node.id == id)?;
        Some(node.region.to_string())
    }

    /// Returns the node's region, or its ID if the node is unknown.
    pub(super) fn name_of(&self, id: NodeId) -> String {
        self.region_of(id).unwrap_or_else(|| id.to_string())
    }

    /// Returns the maintenance record if `region` is in maintenance.
    pub(super) fn maintenance_of(&self, region: &str) -> Option<&MaintenanceRecord> {
        let running = self.maintenance.as_ref();
        // A turn without a drain leaves the region in service.
        let is_serving = |it: &MaintenanceRecord| {
            it.aside() == Aside::Not && turn_revision(&it.id, region).is_some()
        };
        running.filter(|it| it.region == region && !is_serving(it))
    }

    /// Returns the number of voters that responded, and the number that a quorum requires without
    /// the arbiter.
    pub(super) fn voter_counts(&self) -> (usize, usize) {
        let voters = &self.raft.voters;
        let reachable = voters.iter().filter(|id| self.statuses.contains_key(id));
        (reachable.count(), voters.len() / 2 + 1)
    }
}
