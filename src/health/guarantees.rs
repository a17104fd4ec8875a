//! Checks whether the cluster currently meets its guarantees, and will keep meeting them. Performs
//! no I/O.
//!
//! A broken guarantee is a failure. A condition that is expected to clear by itself, or that will
//! break a guarantee only later, is a warning.

use crate::health::inputs::StatusInputs;
use crate::health::types::{LOSS_REMEDY, POLICY_IS_BEING_APPLIED, WITHOUT_REPLICA};
use crate::model::policy::Prefix;
use crate::model::topology::{RegionName, Role};
use crate::state::query::{AckPolicy, NodeInfo};

/// Reporters choose these names, so their number in the status is limited.
const MAX_COLD_REGIONS: usize = 5;

/// The lines that the checks add to the status.
#[derive(Default)]
pub(super) struct Findings {
    pub failures: Vec<String>,
    pub warnings: Vec<String>,
}

impl Findings {
    fn add(&mut self, is_failure: bool, line: String) {
        let lines = if is_failure {
            &mut self.failures
        } else {
            &mut self.warnings
        };
        lines.push(line);
    }
}

impl StatusInputs {
    /// Returns the prefix of a policy, or a placeholder if the caller may not see other teams' names.
    pub fn prefix_name<'a>(&self, policy: &'a AckPolicy) -> &'a str {
        if self.is_for_admin || policy.prefix == Prefix::All {
            policy.prefix.as_str()
        } else {
            "PREFIX"
        }
    }

    /// Returns the warning for a region that stops storing replicas, if a report needs them there.
    pub fn warm_warning(&self, region: &str) -> Option<String> {
        self.warm_regions.contains(region).then(|| {
            format!(
                "without replicas in {region}, the images in use lose a warm region; \
                 name another one in the reports that `roadstead in-use list` shows"
            )
        })
    }

    fn awaits(&self, region: &str) -> bool {
        self.awaited.iter().any(|it| it.region.as_str() == region)
    }

    pub(super) fn check_guarantees(&self) -> Findings {
        let mut findings = Findings::default();
        self.check_freshness(&mut findings);
        self.check_replicas(&mut findings);
        self.check_policies(&mut findings);
        self.check_service(&mut findings);
        for node in self.nodes.iter().filter(|node| self.is_stopping(node.id)) {
            let line = format!("region {} (node {}) is shutting down", node.region, node.id);
            findings.add(node.id == self.local_id || node.role.votes(), line);
        }
        for NodeInfo { region, role, .. } in &self.awaited {
            let line = format!(
                "region {region} awaits its replacement; start its new node, renew an expired approval with `roadstead region replace {region}`, \
                 or give up with `roadstead region cancel-add {region}`"
            );
            findings.add(*role != Role::Learner, line);
        }
        for join in self
            .pending_joins
            .iter()
            .filter(|it| !self.awaits(&it.region))
        {
            let (region, progress) = (&join.region, join.progress());
            findings.warnings.push(format!(
                "region {region} has not joined yet ({progress}); check its node's log, or run \
                 `roadstead region cancel-add {region}`"
            ));
        }
        for address in &self.rejecting_addresses {
            findings.warnings.push(format!(
                "the node at {address} rejects the calls to the member with that address; check \
                 its certificate, and whether a restore or recovery has made it a second cluster"
            ));
        }
        for (store, regions) in self.shared_stores() {
            let store = if self.is_for_admin {
                store
            } else {
                "one store"
            };
            findings.warnings.push(format!(
                "regions {} share {store}, so their replicas fail together unless that store is \
                 geo-replicated; see `roadstead risk`",
                regions.join(", ")
            ));
        }
        if self.overdue_reports > 0 {
            findings.warnings.push(format!(
                "{} report(s) of images in use are overdue; see `roadstead in-use list`",
                self.overdue_reports
            ));
        }
        if self.unfetched_images > 0 {
            findings.warnings.push(format!(
                "{} running image(s) could not be cached; see `roadstead in-use list`",
                self.unfetched_images
            ));
        }
        if !self.frozen.is_empty() {
            let names = if self.is_for_admin {
                self.frozen.join(", ")
            } else {
                format!("{} prefix(es)", self.frozen.len())
            };
            findings.warnings.push(format!(
                "frozen, so pushes and deletions are refused: {names:.300}; see \
                 `roadstead policy show`"
            ));
        }
        findings.warnings.extend_from_slice(&self.weak_signers);
        if self.denied_reports > 0 {
            findings.warnings.push(format!(
                "{} report(s) list images that their reporter may not protect; \
                 see `roadstead in-use list`",
                self.denied_reports
            ));
        }
        if self.failing_rules > 0 {
            findings.warnings.push(format!(
                "{} replication rule(s) failed or are overdue; see `roadstead transfers`",
                self.failing_rules
            ));
        }
        findings
    }

    /// Reports the nodes that respond but receive no Raft log.
    fn check_freshness(&self, findings: &mut Findings) {
        let Some(leader) = self.raft.leader.filter(|id| self.statuses.contains_key(id)) else {
            return;
        };
        let routes = self.statuses[&leader]
            .health
            .as_ref()
            .map(|health| &health.routes);
        let responding = self
            .nodes
            .iter()
            .filter(|node| self.statuses.contains_key(&node.id));
        for node in responding.filter(|node| node.id != leader) {
            let is_local = node.id == self.local_id;
            if routes.is_some_and(|routes| routes.iter().all(|route| route.node != node.id.0)) {
                let line = format!(
                    "region {} receives no updates, because the leader cannot connect to its peer address {}; check the firewall and `peer.advertise`",
                    node.region, node.peer
                );
                findings.add(is_local || node.role.votes(), line);
            } else if is_local && self.is_stale {
                let line = "this node is stale: no leader has confirmed that it is up to date";
                findings.failures.push(line.to_owned());
            }
        }
    }

    /// Reports blobs that are less durable than an acknowledged push, and missing replicas.
    fn check_replicas(&self, findings: &mut Findings) {
        let leader = self
            .raft
            .leader
            .and_then(|leader| self.statuses.get(&leader));
        let is_stalled = leader.and_then(|status| status.is_repair_stalled);
        let blobs = |count: u64| match count {
            1 => "1 blob is".to_owned(),
            count => format!("{count} blobs are"),
        };
        let unserved = self.serving().unserved_blobs(&self.placements);
        if unserved > 0 {
            findings.failures.push(format!(
                "{} {WITHOUT_REPLICA}; `roadstead risk` lists the images that cannot be pulled",
                blobs(unserved)
            ));
        }
        if self.lost_blobs > 0 {
            findings.failures.push(format!(
                "{} lost, so `roadstead risk` lists incomplete images; {LOSS_REMEDY}",
                blobs(self.lost_blobs as u64)
            ));
        }
        if self.under_replicated > 0 {
            let progress = match is_stalled {
                Some(false) if unserved >= self.under_replicated => "",
                Some(false) => "; replication is in progress",
                Some(true) => ", and replication has stopped progressing",
                None => "",
            };
            let line = format!(
                "{} under-replicated{progress}",
                blobs(self.under_replicated)
            );
            findings.add(is_stalled != Some(false), line);
        }
        // A placement does not record its `ack`. The pull-through cache acknowledges one replica.
        let lowest_ack = self.policies.iter().map(|policy| policy.ack).min();
        let floor = lowest_ack.filter(|_| !self.has_upstreams).unwrap_or(1);
        let (serving, rules) = (self.serving(), &self.placement_rules);
        let exposed = self.placements.iter().filter(|placement| {
            serving.replicas(placement) < floor.min(rules.target_replica_count(&placement.wanted))
        });
        let exposed: u64 = exposed.map(|placement| placement.blobs).sum();
        if exposed > 0 {
            findings.failures.push(format!(
                "{} available in fewer regions than `ack` requires; see `roadstead risk`",
                blobs(exposed)
            ));
        }
    }

    /// Warns about settings that name a region that is not a member, or are not in effect yet.
    fn check_policies(&self, findings: &mut Findings) {
        let is_member = |name: &str| {
            self.awaits(name) || self.nodes.iter().any(|node| node.region.as_str() == name)
        };
        let cold = self.warm_regions.iter().filter(|name| {
            !self
                .nodes
                .iter()
                .any(|node| node.region.as_str() == *name && node.keeps_blobs() && !node.draining)
        });
        findings.warnings.extend(
            cold.take(MAX_COLD_REGIONS)
                .filter_map(|name| self.warm_warning(name)),
        );
        if self.is_recounting {
            findings.warnings.push(POLICY_IS_BEING_APPLIED.to_owned());
        }
        if let Some(name) = self
            .preferred_leader
            .as_ref()
            .filter(|name| !is_member(name))
        {
            findings.warnings.push(format!(
                "the preferred leader {name} is not a member; choose another with \
                 `roadstead region prefer`"
            ));
        }
        for policy in self.policies.iter().filter(|policy| policy.sets_regions) {
            let named = policy.regions.named().into_iter().flatten();
            let (members, missing): (Vec<_>, Vec<_>) =
                named.partition(|name| is_member(name.as_str()));
            if missing.is_empty() {
                continue;
            }
            let missing: Vec<&str> = missing.into_iter().map(RegionName::as_str).collect();
            let prefix = self.prefix_name(policy);
            findings.warnings.push(format!(
                "the policy of {prefix} names {}, which is not a member, so its images can be \
                 stored in only {} region(s) (ack={}); add the region, or run \
                 `roadstead policy set '{prefix}' regions=…`",
                missing.join(","),
                members.len(),
                policy.ack
            ));
        }
    }
}
