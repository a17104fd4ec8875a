//! Derives the state of the arbiter from the reports of its two voters. Performs no I/O.
//!
//! Each voter reads the object on its own schedule, so the report with the higher counter tells who
//! holds it.

use std::collections::BTreeSet;

use crate::health::inputs::StatusInputs;
use crate::health::types::{ArbiterReport, ArbiterState, Region};
use crate::model::conditions::{Condition, codes};
use crate::model::proto::peer::v1 as pb;
use crate::model::topology::{NodeId, Role};

impl StatusInputs {
    /// Returns what the node `id` reports about the arbiter.
    pub(super) fn arbiter_of(&self, id: NodeId) -> Option<&pb::ArbiterStatus> {
        self.statuses.get(&id)?.arbiter.as_ref()
    }

    /// Returns whether the node `id` responds, and has the setting `arbiter.store`.
    pub(super) fn has_arbiter_setting(&self, id: NodeId) -> bool {
        self.arbiter_of(id)
            .is_some_and(|report| !report.location.is_empty())
    }

    fn arbiter_reports(&self) -> impl Iterator<Item = &pb::ArbiterStatus> {
        let voters = self.raft.voters.iter();
        voters.filter_map(|id| self.arbiter_of(*id))
    }

    /// Returns whether the cluster has two voters, and has an arbiter or should get one.
    pub(super) fn uses_arbiter(&self) -> bool {
        self.raft.voters.len() == 2
            && (self.raft.has_arbiter || self.arbiter_reports().next().is_some())
    }

    /// Returns the only voter that may take over, according to the newest record.
    pub(super) fn arbiter_holder(&self) -> Option<NodeId> {
        let newest = self.arbiter_reports().max_by_key(|report| report.counter)?;
        (self.raft.has_arbiter && newest.holder != 0).then_some(NodeId(newest.holder))
    }

    /// Returns the region of the voter that cannot take over, because the other one holds the arbiter.
    pub(super) fn region_without_arbiter(&self) -> Option<String> {
        let holder = self.arbiter_holder()?;
        let other = self.raft.voters.iter().find(|id| **id != holder)?;
        Some(self.name_of(*other))
    }

    /// Returns whether `region` may have continued alone, with writes that this node has not seen.
    pub fn may_have_unseen_writes(&self, region: &str) -> bool {
        // Without a recent read of the object, the arbiter may have changed hands.
        let is_confirmed = |holder: &NodeId| self.arbiter_votes_for(*holder);
        let holder = self.arbiter_holder().filter(is_confirmed);
        let may_hold = |id: &NodeId| {
            *id != self.local_id
                && self.name_of(*id) == region
                && holder.is_none_or(|holder| holder == *id)
        };
        self.raft.has_arbiter
            && (self.is_stale || !self.has_quorum())
            && self.raft.voters.iter().any(may_hold)
    }

    /// Returns whether a change of the voters will end with two, of which at least one has the setting.
    fn will_enroll_arbiter(&self) -> bool {
        let staying = self.nodes.iter().filter(|node| node.removing == 0);
        let voters = Vec::from_iter(staying.filter(|node| node.target_role().votes()));
        voters.len() == 2 && voters.iter().any(|node| self.has_arbiter_setting(node.id))
    }

    /// Returns whether a standby is replacing a voter. The new pair needs a new object, and the
    /// standby stores no blobs at first.
    fn is_replacing_voter(&self) -> bool {
        self.nodes.iter().any(|node| {
            self.raft.voters.contains(&node.id)
                && (node.target_role() == Role::Standby || self.is_taking_over(node.id))
        })
    }

    /// Returns whether the arbiter would let the voter `id` continue without the other one.
    pub(super) fn arbiter_votes_for(&self, id: NodeId) -> bool {
        let Some(own) = self.arbiter_of(id) else {
            return false;
        };
        let is_settled = |report: &pb::ArbiterStatus| {
            report.object == own.object && report.enrollment_problem.is_empty()
        };
        let holder = self.arbiter_holder();
        self.raft.has_arbiter
            && self.raft.voters.contains(&id)
            && own.object != 0
            && own.state() == pb::ArbiterState::Usable
            && self.arbiter_reports().all(is_settled)
            && holder.map_or(own.is_boot_applied, |holder| holder == id)
    }

    /// Returns the state of the arbiter, or `None` if the cluster has none and no node has the setting.
    pub fn arbiter_state(&self) -> Option<ArbiterState> {
        if !self.uses_arbiter() {
            // A standby's takeover passes through three voters.
            if self.will_enroll_arbiter() {
                return Some(ArbiterState::Pending);
            }
            let mut statuses = self.statuses.values();
            let has_setting = statuses.any(|status| status.arbiter.is_some());
            return has_setting.then_some(ArbiterState::Unused);
        }
        let can_fail = |id: &NodeId| self.has_quorum_without(&BTreeSet::from([*id]));
        let is_ready = self.raft.voters.iter().all(can_fail) && !self.is_replacing_voter();
        Some(if is_ready {
            ArbiterState::Ready
        } else if !self.arbiter_problems().is_empty() {
            ArbiterState::Unusable
        } else if self.arbiter_holder().is_some() {
            ArbiterState::Held
        } else {
            ArbiterState::Pending
        })
    }

    /// Describes the arbiter for the status and the risk report.
    pub fn arbiter_report(&self, regions: &[Region]) -> Option<ArbiterReport> {
        let state = self.arbiter_state()?;
        let of_all_nodes = self.statuses.keys().filter_map(|id| self.arbiter_of(*id));
        let location = self
            .arbiter_reports()
            .chain(of_all_nodes)
            .map(|report| &report.location)
            .find(|location| !location.is_empty());
        let mut blocked_pushes = BTreeSet::new();
        if state == ArbiterState::Ready {
            for id in &self.raft.voters {
                let outage = self.outage_of(&self.name_of(*id));
                blocked_pushes.extend(self.blocked_pushes(regions, &outage));
            }
        }
        let problem = self.arbiter_problems().into_iter().next();
        Some(ArbiterReport {
            location: location.filter(|_| self.is_for_admin).cloned(),
            state,
            holder: self.arbiter_holder().map(|id| self.name_of(id)),
            other_region: self.region_without_arbiter(),
            problem: problem.map(|condition| condition.message),
            blocked_pushes,
        })
    }

    /// Returns the reasons that the arbiter does not work. A first check or an enrollment is none.
    pub(super) fn arbiter_problems(&self) -> Vec<Condition> {
        if !self.uses_arbiter() {
            return Vec::new();
        }
        let mut problems = Vec::from_iter(self.arbiter_mismatch());
        for id in &self.raft.voters {
            let Some(report) = self.arbiter_of(*id) else {
                continue;
            };
            let region = self.name_of(*id);
            if let Some(fault) = self.arbiter_fault(report) {
                let message = format!("region {region} cannot use the arbiter: {fault}");
                problems.push(codes::ARBITER_UNUSABLE.of_region(&region, [*id], message));
            }
            if !report.enrollment_problem.is_empty() {
                let mut message =
                    format!("the leader in {region} failed to add, replace or remove the arbiter");
                if self.is_for_admin {
                    message += &format!(": {}", report.enrollment_problem);
                }
                problems.push(codes::ARBITER_ENROLLMENT_FAILING.of_region(&region, [*id], message));
            }
        }
        if !self.supports_arbiter {
            problems.push(codes::ARBITER_AWAITS_FINALIZE.of_cluster(
                "the arbiter is not used until the upgrade is finalized; run `roadstead upgrade \
                 finalize`",
            ));
        }
        problems
    }

    /// Describes a fault of the store or the object. Only administrators get the store's error,
    /// which can name cloud accounts and roles.
    pub(super) fn arbiter_fault(&self, report: &pb::ArbiterStatus) -> Option<String> {
        use pb::ArbiterState as State;
        let (fault, has_details) = match report.state() {
            State::Unchecked | State::Usable | State::NotConfigured => return None,
            State::Unreachable => ("its store is unreachable or denies access", true),
            State::Missing => ("its object does not exist", false),
            State::Damaged => ("its object is damaged", true),
            State::Retired => ("`roadstead recover` has retired its object", false),
            State::IgnoresConditions => ("its store ignores conditional writes", false),
        };
        Some(if has_details && self.is_for_admin {
            format!("{fault} ({})", report.problem)
        } else {
            fault.to_owned()
        })
    }

    /// Reports responding voters whose settings do not agree.
    fn arbiter_mismatch(&self) -> Option<Condition> {
        let &[first, second] = self.raft.voters.as_slice() else {
            return None;
        };
        if !self.statuses.contains_key(&first) || !self.statuses.contains_key(&second) {
            return None;
        }
        let location = |id: NodeId| {
            let location = self.arbiter_of(id)?.location.as_str();
            (!location.is_empty()).then_some(location)
        };
        let only = |has: NodeId, lacks: NodeId| {
            format!(
                "region {} has the setting `arbiter.store`, but {} does not; set it in both \
                 regions, or in neither",
                self.name_of(has),
                self.name_of(lacks)
            )
        };
        // Two spellings name the same store if both voters find the object in it.
        let has_object = |report: &pb::ArbiterStatus| {
            report.object != 0 && report.state() == pb::ArbiterState::Usable
        };
        let message = match (location(first), location(second)) {
            (Some(_), None) => only(first, second),
            (None, Some(_)) => only(second, first),
            (Some(a), Some(b)) if a != b && !self.arbiter_reports().all(has_object) => {
                let locations = if self.is_for_admin {
                    format!(" ({a} and {b})")
                } else {
                    String::new()
                };
                format!(
                    "regions {} and {} have different values of `arbiter.store`{locations}; use \
                     the same one in both",
                    self.name_of(first),
                    self.name_of(second)
                )
            }
            _ => return None,
        };
        Some(codes::ARBITER_MISMATCH.of_cluster(message))
    }
}
