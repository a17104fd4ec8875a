//! Computes the cluster status from a snapshot of the replicated state, the Raft status and the
//! nodes' status reports. Performs no I/O.
//!
//! Each region has one active node, and may have standbys that can take over from it. A draining
//! region is about to leave the cluster and accepts no new replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::consensus::{Profile, RaftStatus};
use crate::health::round_trips::RoundTrips;
use crate::health::statuses::{NodeStatuses, serving};
use crate::health::tolerance::LiveNode;
use crate::health::types::{
    CANNOT_FOLLOW_LEADER, PendingJoin, Region, State, StateHash, Status, TAG_READS_FAIL, VolumeKind,
};
use crate::health::{
    clocks, jobs, links, logs, object_storage, replicas, rivals, secrets, tolerance, traffic,
    volumes,
};
use crate::model::consumer::Consumer;
use crate::model::expiry::Expiry;
use crate::model::policy::{CopyRules, Prefix};
use crate::model::proto::state::v1::{Aside, EncryptionRecord, MaintenanceRecord};
use crate::model::rollout::{Rollout, turn_revision};
use crate::model::service::{Availability, ServiceReport};
use crate::model::topology::{NodeId, RegionName, Role};
use crate::state::query::{AckPolicy, Cluster, GcPause, LastBackups, NodeInfo, Placement, Serving};

/// All inputs of the cluster status, as seen from one node.
pub struct StatusInputs {
    pub local_id: NodeId,
    pub cluster: Option<Cluster>,
    pub state_hash: StateHash,
    pub raft: RaftStatus,
    pub nodes: Vec<NodeInfo>,
    /// Placeholders for the regions that await their replacement.
    pub awaited: Vec<NodeInfo>,
    /// The status reports of the nodes that responded.
    pub statuses: NodeStatuses,
    /// The bucket or storage account of each node that reported one.
    pub stores: BTreeMap<NodeId, String>,
    /// The warnings that the nodes report about themselves.
    pub notices: BTreeSet<String>,
    pub rollouts: Vec<Rollout>,
    pub reports: BTreeMap<NodeId, ServiceReport>,
    /// The expiries that follow from the replicated state.
    pub expiries: Vec<Expiry>,
    /// Blob counts and sizes, grouped by the nodes that have a replica (`holders`) and by the
    /// replication requirements (`wanted`).
    pub placements: Vec<Placement>,
    /// The number of under-replicated blobs.
    pub under_replicated: u64,
    /// The number of blobs that images need and no member has.
    pub lost_blobs: usize,
    /// The cluster-wide rules that determine which regions may store a blob.
    pub placement_rules: CopyRules,
    /// The number of pushes that are stored in fewer regions than required.
    pub under_replicated_pushes: u64,
    /// The requirements of pushes, starting with the cluster-wide ones.
    pub policies: Vec<AckPolicy>,
    /// Whether a changed policy has not been applied to all existing blobs yet.
    pub is_recounting: bool,
    /// The addresses of members at which some node rejects this node's calls.
    pub rejecting_addresses: Vec<String>,
    pub has_upstreams: bool,
    pub pending_joins: Vec<PendingJoin>,
    /// The number of replication rules whose last run failed or is overdue.
    pub failing_rules: usize,
    /// The number of overdue reports of images in use.
    pub overdue_reports: usize,
    pub denied_reports: usize,
    /// A warning for each signer whose patterns would be refused today.
    pub weak_signers: Vec<String>,
    pub frozen: Vec<String>,
    /// The running images that an upstream should cache, but has not.
    pub unfetched_images: i64,
    pub consumers: Vec<Consumer>,
    /// The regions that reports ask to store the images in use.
    pub warm_regions: BTreeSet<String>,
    /// The prefixes that set `tag-reads=linearizable`.
    pub linearizable_prefixes: BTreeSet<String>,
    /// Whether no leader has recently confirmed that this node is up to date.
    pub is_stale: bool,
    pub now_ms: u64,
    pub round_trips: RoundTrips,
    pub profile: Profile,
    pub preferred_leader: Option<String>,
    pub gc_pause: Option<GcPause>,
    pub(crate) last_backups: LastBackups,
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

/// An offline learner is only a warning. The checks of policies and replicas report it if a guarantee
/// depends on it.
fn is_offline_learner(region: &Region) -> bool {
    region.role == Role::Learner && region.state == State::Unreachable
}

/// Returns how many of the `working` regions the policy allows, if a push needs more.
pub(crate) fn shortfall(policy: &AckPolicy, working: &BTreeSet<&RegionName>) -> Option<usize> {
    let available = working
        .iter()
        .filter(|region| policy.regions.has(region))
        .count();
    // If any one region suffices, a push depends only on the region that receives it.
    let depends_on_others = policy.required > 1 || policy.regions.named().is_some();
    (depends_on_others && available < policy.required).then_some(available)
}

impl StatusInputs {
    /// Computes the cluster status.
    pub fn evaluate(&self) -> Status {
        let regions = self.regions();
        let leader = self.leader();
        let writable = leader.is_some() && self.raft.writable;
        let mut reasons = self.reasons(&regions, leader, writable);
        let findings = self.check_guarantees();
        reasons.extend(findings.failures);
        reasons.extend(BTreeSet::from_iter(
            self.rollouts.iter().filter_map(Rollout::failure),
        ));
        let secrets = secrets::describe(self.encryption.as_ref(), &self.nodes, &self.statuses);
        reasons.extend(secrets::failures(&secrets));
        let working = self.storing_regions(&regions);
        let unmet = self.policies.iter().filter(|_| writable);
        reasons.extend(
            unmet.filter_map(|it| Some(self.unmet_ack_reason(it, shortfall(it, &working)?))),
        );
        reasons.splice(..0, rivals::describe(&self.statuses, true));
        let writable = self.service(&regions, self.local_id).pushes != Availability::No;
        let broken_links = links::broken(&self.statuses, |id| self.name_of(id));
        let cluster = self.cluster.as_ref();
        let (mut warnings, mut unhealthy_jobs) = (self.warnings(&regions), Vec::new());
        warnings.extend(broken_links.iter().map(links::warning));
        warnings.extend(findings.warnings);
        warnings.extend(secrets::warning(&secrets));
        let lost = self.lost_credentials.iter().filter(|_| self.is_for_admin);
        warnings.extend(lost.map(|lost| {
            format!("a restore without the key discarded a credential; enter again: {lost}")
        }));
        warnings.extend(self.learner_warnings());
        warnings.extend(self.fallback_warnings());
        warnings.extend(self.notices.iter().cloned());
        let verifying = self.rollouts.iter().filter(|it| it.failure().is_none());
        warnings.extend(verifying.filter_map(|it| {
            Some(format!(
                "region {} is verifying its rollout: {}",
                it.region,
                it.regressions.first()?
            ))
        }));
        warnings.extend(
            logs::of_nodes(&self.nodes, &self.statuses)
                .iter()
                .filter_map(logs::warning),
        );
        for job in jobs::merge_jobs(&self.nodes, &self.statuses, leader).jobs {
            if let Some(warning) = jobs::warning(&job) {
                warnings.push(warning);
                unhealthy_jobs.push(job.name);
            }
        }
        Status {
            cluster_id: cluster.map_or_else(String::new, |cluster| cluster.cluster_id.clone()),
            lineage: cluster.map_or_else(String::new, |cluster| cluster.lineage.clone()),
            healthy: reasons.is_empty(),
            writable,
            reasons,
            warnings,
            unhealthy_jobs,
            failure_tolerance: self.failure_tolerance(&regions),
            leader: leader.and_then(|id| self.region_of(id)),
            term: self.raft.term,
            under_replicated_blobs: self.under_replicated,
            unmet_pushes: self.under_replicated_pushes,
            repair: replicas::progress(&self.statuses),
            state_hash: self.state_hash.clone(),
            regions,
            broken_links,
            preferred_leader: self.preferred_leader.clone(),
            traffic: traffic::between_regions(&self.nodes, &self.statuses),
            last_backup_ms: self.last_backups.full_ms,
            last_metadata_backup_ms: self.last_backups.metadata_ms,
        }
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
        let leads_minority = leader == Some(self.local_id) && reachable < needed;
        leader.filter(|_| !leads_minority)
    }

    pub(super) fn is_stalled(&self, id: NodeId) -> bool {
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

    /// Returns the regions that can store the blobs of a push now.
    pub fn storing_regions(&self, regions: &[Region]) -> BTreeSet<&RegionName> {
        let can_store = |node: &&NodeInfo| {
            node.keeps_blobs()
                && !node.draining
                && self.is_working(node.id)
                && !self
                    .statuses
                    .get(&node.id)
                    .is_some_and(replicas::is_full_of_blobs)
                && !object_storage::blocks_pushes(regions, node)
        };
        let storing = self.nodes.iter().filter(can_store);
        storing.map(|node| &node.region).collect()
    }

    fn unmet_ack_reason(&self, policy: &AckPolicy, available: usize) -> String {
        let (prefix, required) = (self.prefix_name(policy), policy.required);
        let subject = match policy.prefix {
            Prefix::All => "pushes are blocked: the cluster-wide".to_owned(),
            Prefix::Under(_) => format!("pushes to {prefix} are blocked: its"),
        };
        let remedy = match available {
            0 => format!("allow other regions with `roadstead policy set '{prefix}' regions=…`"),
            _ => format!(
                "accept fewer replicas with `roadstead policy set '{prefix}' on-unmet=accept`"
            ),
        };
        format!(
            "{subject} `ack` policy requires {required} regions, but only {available} can store \
             blobs; restore a region, or {remedy}"
        )
    }

    /// Returns the working nodes that vote or accept replicas.
    pub(super) fn live_nodes(&self, regions: &[Region], voters: &[NodeId]) -> Vec<LiveNode> {
        let is_live = |node: &&NodeInfo| self.is_working(node.id);
        let live = self.nodes.iter().filter(is_live).map(|node| LiveNode {
            id: node.id,
            votes: voters.contains(&node.id),
            accepts_replicas: node.keeps_blobs()
                && !node.draining
                && !object_storage::blocks_pushes(regions, node),
        });
        // A standby is lost with its region, so it does not count as another relay.
        live.filter(|node| node.votes || node.accepts_replicas)
            .collect()
    }

    fn failure_tolerance(&self, regions: &[Region]) -> usize {
        let live = self.live_nodes(regions, &self.raft.voters);
        let broken = links::broken_pairs(&self.statuses);
        let for_pushes = tolerance::with_links(self.raft.voters.len(), &live, &broken);
        let for_pulls = self
            .serving_regions(&Default::default())
            .len()
            .saturating_sub(1);
        for_pushes
            .min(for_pulls)
            .min(self.serving().spare_regions(&self.placements))
    }

    pub fn serving(&self) -> Serving {
        serving(&self.nodes, &self.statuses)
    }

    fn region_of(&self, id: NodeId) -> Option<String> {
        let node = self.nodes.iter().find(|node| node.id == id)?;
        Some(node.region.to_string())
    }

    /// Returns the node's region, or its ID if the node is unknown.
    pub(super) fn name_of(&self, id: NodeId) -> String {
        self.region_of(id).unwrap_or_else(|| id.to_string())
    }

    /// Lists the reasons why the cluster is unhealthy.
    fn reasons(&self, regions: &[Region], leader: Option<NodeId>, writable: bool) -> Vec<String> {
        let mut reasons = Vec::from_iter(self.halt_reason());
        if leader.is_none() {
            reasons.push(self.no_leader_reason());
        } else if !writable {
            reasons.push(format!(
                "this region has no contact with a quorum: {}",
                self.without_quorum()
            ));
        }
        if !writable && !self.linearizable_prefixes.is_empty() {
            reasons.push(TAG_READS_FAIL.to_owned());
        }
        let is_failure =
            |region: &&Region| region.state != State::Up && !is_offline_learner(region);
        for region in regions.iter().filter(is_failure) {
            reasons.push(format!("region {} is {}", region.name, region.state));
        }
        reasons.extend(
            regions
                .iter()
                .flat_map(|region| volumes::reasons(region, &self.statuses)),
        );
        reasons.extend(regions.iter().filter_map(replicas::full_disk_reason));
        reasons.extend(regions.iter().filter_map(replicas::full_metadata_reason));
        reasons.extend(regions.iter().flat_map(object_storage::reasons));
        if self.under_replicated_pushes > 0 {
            let description = "push(es) stored in fewer regions than required";
            reasons.push(format!("{} {description}", self.under_replicated_pushes));
        }
        for region in regions {
            reasons.extend(self.active_node_problem(region));
        }
        // The leader marks a node as `gone` after a long outage. The mark stays for a while after
        // the node becomes reachable again.
        for node in self
            .nodes
            .iter()
            .filter(|node| node.gone && node.role != Role::Learner)
        {
            reasons.push(format!(
                "region {} was unreachable for too long, so its replicas no longer count and are \
                 being recreated in other regions",
                node.region
            ));
        }
        reasons
    }

    /// For a region that is up, reports an active node that is unreachable or is not `listed`: it
    /// has not finished the inventory that checks its blob files after each start.
    pub(super) fn active_node_problem(&self, region: &Region) -> Option<String> {
        let lacks_inventory = |node: &NodeInfo| {
            // Until a start is in the log, the record shows the inventory of the previous start.
            let status = self.statuses.get(&node.id);
            let is_listed = node.listed && status.is_none_or(|status| status.boot <= node.boot);
            node.region.as_str() == region.name && node.keeps_blobs() && !is_listed
        };
        let problem = match region.active_node_state() {
            _ if region.state != State::Up => return None,
            State::Unreachable => "is unreachable, and no standby has taken over",
            _ if self.nodes.iter().any(lacks_inventory) && self.halt_reason().is_none() => {
                "has not finished its blob inventory"
            }
            _ => return None,
        };
        Some(format!(
            "the active node of region {} {problem}",
            region.name
        ))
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

    /// Returns the number of voters that responded, and the number that a quorum requires.
    fn voter_counts(&self) -> (usize, usize) {
        let voters = &self.raft.voters;
        let reachable = voters.iter().filter(|id| self.statuses.contains_key(id));
        (reachable.count(), voters.len() / 2 + 1)
    }

    /// Describes the effect of a lost quorum on this node.
    fn without_quorum(&self) -> &'static str {
        if self.own_service(self.local_id).pulls != Availability::Yes {
            "pushes are blocked"
        } else if self
            .reports
            .get(&self.local_id)
            .is_some_and(|it| it.logins_need_quorum)
        {
            "pushes are blocked, and private pulls stop after registry.auth_max_stale"
        } else {
            "pulls continue, but pushes are blocked"
        }
    }

    fn no_leader_reason(&self) -> String {
        let (voters, (reachable, needed)) = (&self.raft.voters, self.voter_counts());
        let local = self.statuses.get(&self.local_id);
        let stalled = local.map(volumes::stalled).unwrap_or_default();
        if stalled
            .iter()
            .any(|volume| volume.kind == VolumeKind::Metadata)
        {
            CANNOT_FOLLOW_LEADER.to_owned()
        } else if voters.is_empty() {
            format!(
                "this node has not joined a cluster yet and is waiting to be contacted at {} (`peer.advertise`)",
                self.peer_address
            )
        } else if reachable < needed {
            format!(
                "no leader: this node can reach {reachable} of {} voters, but a quorum requires \
                 {needed}; {}; bring the other voters back \
                 online or, if they are permanently lost, see `roadstead recover --help`",
                voters.len(),
                self.without_quorum()
            )
        } else {
            format!("no leader: {}", self.without_quorum())
        }
    }

    /// Lists the conditions that need attention but do not make the cluster unhealthy.
    fn warnings(&self, regions: &[Region]) -> Vec<String> {
        let name = |id: NodeId| self.name_of(id);
        let voters = &self.raft.voters;
        let latency = self.round_trips.warning(self.profile, voters, name);
        // On one machine, a long round trip means busy cores, which no profile remedies.
        let address = self.peer_address.parse::<SocketAddr>();
        let latency = latency.filter(|_| !address.is_ok_and(|it| it.ip().is_loopback()));
        let pause = self.gc_pause.as_ref().map(replicas::pause_warning);
        let lost = regions.iter().filter_map(replicas::lost_warning);
        let full = regions.iter().filter_map(replicas::metadata_volume_warning);
        let unreachable = regions.iter().flat_map(replicas::unreachable_node_warnings);
        let maintenance = regions
            .iter()
            .find_map(|region| self.maintenance_of(&region.name));
        let maintenance = maintenance.map(replicas::out_of_service_warning);
        let upstreams = self.statuses.iter().flat_map(|(id, status)| {
            let region = name(*id);
            let warning =
                move |reason| format!("{region}: {reason}; cached images are still served");
            status.upstream_troubles.iter().map(warning)
        });
        let clocks = clocks::warnings(&self.clock_offsets_ms, name);
        let combined = latency.into_iter().chain(clocks).chain(lost).chain(full);
        let stores = object_storage::warnings(regions, &self.nodes, &self.statuses);
        let combined = combined.chain(stores).chain(unreachable).chain(upstreams);
        let combined = combined.chain(
            regions
                .iter()
                .flat_map(|region| volumes::warnings(region, &self.statuses)),
        );
        let learners = regions.iter().filter(|region| is_offline_learner(region));
        let learners =
            learners.map(|region| format!("learner region {} is unreachable", region.name));
        let combined = combined.chain(learners).chain(maintenance).chain(pause);
        let combined = combined.chain(rivals::describe(&self.statuses, false));
        let combined = combined.chain(rivals::describe_excluded(&self.statuses));
        combined.chain(self.test_override_warnings()).collect()
    }

    /// Warns about each node that obeys `ROADSTEAD_TEST__*` variables.
    fn test_override_warnings(&self) -> impl Iterator<Item = String> {
        self.nodes.iter().filter_map(|node| {
            let variables = self.statuses.get(&node.id)?.test_overrides.join(", ");
            (!variables.is_empty()).then(|| {
                format!(
                    "region {} (node {}) obeys test overrides, which are unsafe in production: \
                     {variables}; unset the variables and restart the node",
                    node.region, node.id
                )
            })
        })
    }
}
