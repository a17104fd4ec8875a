//! Whether every region and node is present and in service, and whether the voters can lose one.

use std::collections::BTreeSet;

use crate::health::inputs::{StatusInputs, about_node};
use crate::health::types::{Region, State};
use crate::model::conditions::{Condition, codes};
use crate::model::proto::peer::v1::NodeStatusResponse;
use crate::model::proto::state::v1::MaintenanceRecord;
use crate::model::rollout::turn_revision;
use crate::model::topology::Role;
use crate::state::machine::version::MIN_SERVING_VERSION;
use crate::state::query::NodeInfo;

/// The fewest voters that keep a quorum when one of them fails.
const MIN_TOLERANT_VOTERS: usize = 3;

impl StatusInputs {
    pub(super) fn check_members(&self, regions: &[Region], all: &mut Vec<Condition>) {
        for region in regions {
            all.extend(self.region_state(region));
            all.extend(self.active_node_problem(region));
            all.extend(self.unreachable_nodes(region));
            let maintenance = self.maintenance_of(&region.name).map(describe_maintenance);
            all.extend(
                maintenance.map(|it| self.about_region(codes::MAINTENANCE, &region.name, it)),
            );
        }
        // The leader marks a node as `gone` after a long outage. The mark stays for a while after
        // the node becomes reachable again.
        for node in self
            .nodes
            .iter()
            .filter(|it| it.gone && it.role != Role::Learner)
        {
            let message = format!(
                "region {} was unreachable for too long, so its replicas no longer count and are \
                 being recreated in other regions",
                node.region
            );
            all.push(about_node(codes::REGION_GONE, node, message));
        }
        self.check_newcomers(all);
        all.extend(self.lacking_tolerance());
        for rollout in &self.rollouts {
            let region = &rollout.region;
            if let Some(failure) = rollout.failure() {
                all.push(self.about_region(codes::ROLLOUT_FAILED, region, failure));
            } else if let Some(regression) = rollout.regressions.first() {
                let message = format!("region {region} is verifying its rollout: {regression}");
                all.push(self.about_region(codes::ROLLOUT_VERIFYING, region, message));
            }
        }
    }

    /// Reports a node that is shutting down, obeys test overrides, or fails to reach an upstream.
    pub(super) fn check_process(
        &self,
        node: &NodeInfo,
        status: &NodeStatusResponse,
        all: &mut Vec<Condition>,
    ) {
        let (region, id) = (&node.region, node.id);
        if status.is_stopping {
            let message = format!("region {region} (node {id}) is shutting down");
            let condition = about_node(codes::NODE_STOPPING, node, message);
            all.push(condition.failing_if(id == self.local_id || node.role.votes()));
        }
        if (1..MIN_SERVING_VERSION).contains(&status.command_version) {
            let message = format!(
                "region {region} (node {id}) runs release {}, which is too old to receive the \
                 changes of a migrated cluster; start the current release there",
                status.version
            );
            all.push(about_node(codes::RELEASE_TOO_OLD, node, message));
        }
        if !status.test_overrides.is_empty() {
            let message = format!(
                "region {region} (node {id}) obeys test overrides, which are unsafe in \
                 production: {}; unset the variables and restart the node",
                status.test_overrides.join(", ")
            );
            all.push(about_node(codes::TEST_OVERRIDES, node, message));
        }
        for reason in &status.upstream_troubles {
            let message = format!("{region}: {reason}; cached images are still served");
            all.push(about_node(codes::UPSTREAM_FAILING, node, message));
        }
    }

    fn region_state(&self, region: &Region) -> Option<Condition> {
        let (name, state) = (&region.name, region.state);
        let code = match state {
            State::Up => return None,
            State::Draining => return Some(self.drain(name)),
            State::Joining => codes::REGION_JOINING,
            State::Unreachable => codes::REGION_UNREACHABLE,
        };
        // The checks of policies and replicas report an offline learner if a guarantee depends on it.
        let is_optional = region.role == Role::Learner && state == State::Unreachable;
        let role = if is_optional { "learner " } else { "" };
        let condition = self.about_region(code, name, format!("{role}region {name} is {state}"));
        // A node that is shutting down still serves pulls, and has a condition of its own.
        let is_silent = !self.statuses.keys().any(|id| condition.concerns(*id));
        Some(condition.failing_if(!is_optional).effective_if(is_silent))
    }

    /// Reports a draining region, which still accepts pushes during the grace period.
    fn drain(&self, region: &str) -> Condition {
        let has_drained = self
            .nodes
            .iter()
            .any(|node| node.region.as_str() == region && node.has_drained(self.log_time_ms));
        let effect = if has_drained {
            ", and refuses pushes on purpose; push to another region"
        } else {
            ""
        };
        let message = format!("region {region} is draining{effect}");
        self.about_region(codes::REGION_DRAINING, region, message)
            .effective_if(has_drained)
    }

    fn active_node_problem(&self, region: &Region) -> Option<Condition> {
        let lacks_inventory = |node: &NodeInfo| {
            // Until a start is in the log, the record shows the inventory of the previous start.
            let status = self.statuses.get(&node.id);
            let is_listed = node.listed && status.is_none_or(|status| status.boot <= node.boot);
            node.region.as_str() == region.name && node.keeps_blobs() && !is_listed
        };
        let has_halted = self.reports.values().any(|it| it.halt.is_some());
        let (code, problem) = match region.active_node_state() {
            _ if region.state != State::Up => return None,
            State::Unreachable => (
                codes::ACTIVE_NODE_UNREACHABLE,
                "is unreachable, and no standby has taken over",
            ),
            _ if self.nodes.iter().any(lacks_inventory) && !has_halted => (
                codes::INVENTORY_UNFINISHED,
                "has not finished its blob inventory",
            ),
            _ => return None,
        };
        let message = format!("the active node of region {} {problem}", region.name);
        Some(self.about_region(code, &region.name, message))
    }

    /// Reports the unreachable nodes of a region that its other nodes keep available.
    fn unreachable_nodes(&self, region: &Region) -> impl Iterator<Item = Condition> {
        let is_available = region.state != State::Unreachable;
        let nodes = region.nodes.iter();
        let unreachable = nodes.filter(move |it| is_available && it.state == State::Unreachable);
        unreachable.map(|node| {
            let (id, peer, name) = (&node.id, &node.peer, &region.name);
            let message = format!(
                "node {id} of region {name} is unreachable at {peer}, but the region is still \
                 available; restart the node, or remove it permanently: `roadstead region \
                 remove-node {name} {id}`"
            );
            self.about_region(codes::NODE_UNREACHABLE, name, message)
        })
    }

    /// Reports the regions that are expected, but have no node yet.
    fn check_newcomers(&self, all: &mut Vec<Condition>) {
        for NodeInfo { region, role, .. } in &self.awaited {
            let waiting = self.waiting_nodes.get(region);
            let waiting =
                waiting.map(|(address, why)| format!("its node at {address} waits: {why}"));
            let condition = if self.survivors.contains(region.as_str()) {
                let next_step = waiting.unwrap_or_else(|| {
                    format!(
                        "apply the plan on its node, and start it; only if its disk is destroyed, \
                         start a new node, or give up with `roadstead region cancel-add {region}`"
                    )
                });
                let message = format!(
                    "region {region} survived the recovery, and has not rejoined yet; {next_step}"
                );
                codes::SURVIVOR_AWAITED.of_region(region, [], message)
            } else {
                let next_step = waiting.unwrap_or_else(|| {
                    format!(
                        "start its new node, or renew an expired approval with `roadstead region \
                         replace {region}`; only if its blobs are destroyed too, give up with \
                         `roadstead region cancel-add {region}`"
                    )
                });
                let message = format!("region {region} awaits its replacement; {next_step}");
                codes::REPLACEMENT_AWAITED.of_region(region, [], message)
            };
            all.push(condition.failing_if(*role != Role::Learner));
        }
        for join in self
            .pending_joins
            .iter()
            .filter(|it| !self.awaits(&it.region))
        {
            let (region, progress) = (&join.region, join.progress());
            let message = format!(
                "region {region} has not joined yet ({progress}); check its node's log, or run \
                 `roadstead region cancel-add {region}`"
            );
            all.push(codes::JOIN_PENDING.of_region(region, [], message));
        }
    }

    /// Returns a learner, other than the region `except`, that could be promoted now.
    pub fn ready_learner(&self, except: &str) -> Option<&str> {
        let ready = self.nodes.iter().filter(|it| {
            it.target_role() == Role::Learner
                && it.region.as_str() != except
                && !it.draining
                && self.statuses.contains_key(&it.id)
        });
        ready.map(|it| it.region.as_str()).min()
    }

    /// Reports a cluster that has enough regions to survive the loss of a voter, but too few voters.
    /// A voter that is down, joining or awaited counts, because it has a condition of its own.
    fn lacking_tolerance(&self) -> Option<Condition> {
        let members = self.nodes.iter().chain(&self.awaited);
        let staying = members.filter(|it| it.removing == 0 && it.target_role() != Role::Standby);
        let names = |votes: bool| {
            let selected = staying
                .clone()
                .filter(|it| it.target_role().votes() == votes);
            BTreeSet::from_iter(selected.map(|it| it.region.as_str()))
        };
        let (voters, learners) = (names(true), names(false));
        let regions = voters.union(&learners).count();
        // An arbiter that does not work has a condition of its own.
        let votes = voters.len() + usize::from(self.uses_arbiter());
        if regions < MIN_TOLERANT_VOTERS || votes >= MIN_TOLERANT_VOTERS {
            return None;
        }
        let remedy = match self.ready_learner("") {
            Some(name) => format!("run `roadstead region promote {name}`, or add a witness"),
            None => "add a voter or a witness".to_owned(),
        };
        Some(codes::NO_TOLERANCE.of_cluster(format!(
            "the cluster has {regions} regions, but only {} voter(s), so the loss of any voter \
             stops all pushes; it needs {MIN_TOLERANT_VOTERS} voters: {remedy}",
            voters.len()
        )))
    }
}

/// Describes a drill or maintenance, because a forgotten one keeps clients away from the region.
fn describe_maintenance(maintenance: &MaintenanceRecord) -> String {
    let (region, kind, actor) = (&maintenance.region, &maintenance.what, &maintenance.actor);
    let hint = match kind.as_str() {
        _ if turn_revision(&maintenance.id, region).is_some() => {
            "; this is its turn in a rollout, which ends by itself"
        }
        "maintenance" => "; return it to service with `roadstead maintenance end`",
        _ => "; if its command is no longer running, end it with `roadstead drill abort`",
    };
    // A drill on a link leaves the region in service.
    let is_link_drill = kind.contains("-link");
    let state = if is_link_drill {
        "in a drill"
    } else {
        "out of service"
    };
    format!("region {region} is {state} ({kind}, started by {actor}){hint}")
}
