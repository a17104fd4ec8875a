//! Whether the cluster can commit writes, and whether each node receives them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::health::inputs::{StatusInputs, about_node};
use crate::health::types::VolumeKind;
use crate::health::{rivals, volumes};
use crate::model::conditions::{Condition, RESTORE_QUORUM, codes};
use crate::model::halt::HALT_REMEDY;
use crate::model::service::Availability::{Degraded, No, Yes};
use crate::model::topology::NodeId;
use crate::state::query::NodeInfo;

/// How long two responding nodes may lack a route after a restart or a drill.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);

impl StatusInputs {
    /// Updates when each missing route from or to the leader was `first_seen`, and sets `reconnecting`.
    pub(in crate::health) fn note_missing_routes(
        &mut self,
        first_seen: &mut BTreeMap<(NodeId, NodeId), Instant>,
        now: Instant,
    ) {
        let mut missing = BTreeMap::new();
        if let Some(leader) = self.raft.leader.filter(|id| self.statuses.contains_key(id)) {
            let routes = self
                .statuses
                .keys()
                .flat_map(|id| [(leader, *id), (*id, leader)]);
            for route in routes.filter(|(from, to)| self.lacks_route(*from, *to)) {
                missing.insert(route, first_seen.get(&route).copied().unwrap_or(now));
            }
        }
        let recent = missing
            .iter()
            .filter(|(_, since)| now.saturating_duration_since(**since) < RECONNECT_TIMEOUT);
        self.reconnecting = recent.map(|(route, _)| *route).collect();
        *first_seen = missing;
    }

    /// Ends the message about a missing `route` with the `remedy`, unless the route may return by itself.
    fn advise(&self, mut condition: Condition, route: (NodeId, NodeId), remedy: &str) -> Condition {
        let advice = if self.reconnecting.contains(&route) {
            "Wait a few seconds for the nodes to reconnect.".clone_into(&mut condition.next_step);
            "this is normal for a few seconds after a restart or a drill"
        } else {
            remedy
        };
        condition.message = format!("{}; {advice}", condition.message);
        condition
    }

    pub(super) fn check_quorum(&self, all: &mut Vec<Condition>) {
        let has_quorum = self.has_quorum();
        let needs_quorum_for_tags = !self.linearizable_prefixes.is_empty();
        let pulls = if needs_quorum_for_tags { Degraded } else { Yes };
        let lost_quorum = (!has_quorum).then(|| self.lost_quorum());
        let without_writes = [self.halted_log(), lost_quorum, self.stalled_writes()];
        let without_writes = without_writes.into_iter().flatten();
        all.extend(without_writes.map(|it| it.with_effect(pulls, No)));
        if !has_quorum && needs_quorum_for_tags {
            all.push(
                codes::TAG_READS_FAIL
                    .of_cluster("pulls by tag fail where the policy is tag-reads=linearizable"),
            );
        }
        for (code, message) in [
            (codes::OTHER_CLUSTER, rivals::describe(&self.statuses, true)),
            (
                codes::OTHER_LINEAGE_RUNNING,
                rivals::describe(&self.statuses, false),
            ),
            (
                codes::EXCLUDED_NODE_RETURNED,
                rivals::describe_excluded(&self.statuses),
            ),
        ] {
            all.extend(message.map(|it| code.of_cluster(it)));
        }
        self.check_freshness(all);
    }

    /// Returns the leader's report that it commits nothing, unless another condition gives the cause.
    fn stalled_writes(&self) -> Option<Condition> {
        let leader = self.raft.leader?;
        let mut reported = self.reported.get(&leader)?.iter();
        let stall = reported.find(|it| codes::WRITES_STALLED.matches(it))?;
        (self.has_quorum() && !self.is_halted(leader))
            .then(|| codes::WRITES_STALLED.of_cluster(stall.message.clone()))
    }

    fn halted_log(&self) -> Option<Condition> {
        let halts = self.reports.values().filter_map(|it| it.halt.as_ref());
        let halt = halts.max_by_key(|it| it.index)?;
        let halted = self.nodes.iter().filter(|it| self.is_halted(it.id));
        let regions = BTreeSet::from_iter(halted.clone().map(|it| it.region.as_str()));
        let regions = Vec::from_iter(regions).join(", ");
        let lagging = self
            .statuses
            .iter()
            .filter(|(_, it)| it.applied + 1 < halt.index);
        let lagging = String::from_iter(lagging.map(|(id, _)| {
            format!(
                "; {} lacks earlier changes, which may include revocations",
                self.name_of(*id)
            )
        }));
        let message =
            format!("the log has halted in {regions}, because {halt}{lagging}; {HALT_REMEDY}");
        Some(if self.has_quorum() {
            codes::LOG_HALTED.of_region(regions, halted.map(|it| it.id), message)
        } else {
            codes::LOG_HALTED.of_cluster(message)
        })
    }

    fn lost_quorum(&self) -> Condition {
        let (voters, (reachable, needed)) = (&self.raft.voters, self.voter_counts());
        let local = self.statuses.get(&self.local_id);
        let stalled = local.map(volumes::stalled).unwrap_or_default();
        let effect = self.without_quorum();
        if self.leader().is_some() {
            let message = format!("this region has no contact with a quorum: {effect}");
            codes::NO_QUORUM.of_cluster(message)
        } else if stalled.iter().any(|it| it.kind == VolumeKind::Metadata) {
            codes::LEADER_UNKNOWN.of_cluster(
                "this node cannot follow the leader because its metadata volume is stalled; use \
                 another region for pushes and for the current status",
            )
        } else if voters.is_empty() {
            codes::NOT_JOINED.of_cluster(format!(
                "this node has not joined a cluster yet and is waiting to be contacted at {} \
                 (`peer.advertise`)",
                self.peer_address
            ))
        } else if self.raft.has_arbiter && reachable == 1 {
            // `check_arbiter` says why, unless the failover is still in progress.
            codes::NO_QUORUM.of_cluster(format!(
                "no leader: this node can reach 1 of 2 voters, and that voter does not have the \
                 arbiter's vote; {effect}"
            ))
        } else if reachable < needed {
            codes::NO_QUORUM.of_cluster(format!(
                "no leader: this node can reach {reachable} of {} voters, but a quorum requires \
                 {needed}; {effect}; {RESTORE_QUORUM}",
                voters.len()
            ))
        } else {
            codes::NO_QUORUM.of_cluster(format!("no leader: {effect}"))
        }
    }

    /// Describes the effect of a lost quorum on this node.
    fn without_quorum(&self) -> &'static str {
        let local = self.reports.get(&self.local_id);
        if self.own_service(self.local_id).pulls != Yes {
            "pushes are blocked"
        } else if local.is_some_and(|it| it.logins_need_quorum) {
            "pushes are blocked, and private pulls stop after registry.auth_max_stale"
        } else {
            "pulls continue, but pushes are blocked"
        }
    }

    /// Reports the nodes that respond, but receive no Raft log or cannot send writes to the leader.
    fn check_freshness(&self, all: &mut Vec<Condition>) {
        let Some(leader) = self.raft.leader.filter(|id| self.statuses.contains_key(id)) else {
            return;
        };
        let responding = self
            .nodes
            .iter()
            .filter(|node| self.statuses.contains_key(&node.id));
        for node in responding {
            let is_local = node.id == self.local_id;
            let is_stale = self.lacks_lease(node.id);
            // Without a quorum, another condition already stops all pushes.
            let stops_pushes = is_stale && self.has_quorum();
            if self.lacks_route(leader, node.id) {
                let message = format!(
                    "region {} receives no updates, because the leader cannot connect to its peer \
                     address {}",
                    node.region, node.peer
                );
                let condition = about_node(codes::NO_UPDATES, node, message);
                let remedy = "check the firewall and `peer.advertise`";
                let condition = self.advise(condition, (leader, node.id), remedy);
                let condition = condition.failing_if(is_local || node.role.votes());
                all.push(condition.effective_if(stops_pushes));
            } else if !is_local && stops_pushes && self.lacks_route(node.id, leader) {
                let message = format!(
                    "region {} cannot connect to the leader in {}, so it accepts no pushes",
                    node.region,
                    self.name_of(leader)
                );
                let condition = about_node(codes::NO_QUORUM, node, message);
                let remedy = "check the firewall in front of the leader, and the MTU of the path";
                let condition = self.advise(condition, (node.id, leader), remedy);
                all.push(condition.failing_if(node.role.votes()));
            } else if is_local && is_stale && (stops_pushes || node.id != leader) {
                let message = "this node is stale: no leader has confirmed that it is up to date";
                all.push(about_node(codes::STALE, node, message).effective_if(stops_pushes));
            } else if stops_pushes && self.is_stale_for_no_other_reason(node) {
                let message = format!(
                    "region {} is stale: it responds, but no leader has confirmed that it is up to date",
                    node.region
                );
                all.push(about_node(codes::STALE, node, message).failing_if(node.role.votes()));
            }
        }
    }

    /// Returns whether another node is stale, although no other condition says why. A remote
    /// learner never holds a lease, so its report may describe an outage that has ended.
    fn is_stale_for_no_other_reason(&self, node: &NodeInfo) -> bool {
        let is_explained = self.is_halted(node.id) || self.own_service(node.id).pushes == No;
        self.reports_staleness(node.id) && !node.is_remote() && !is_explained
    }
}
