//! Whether the arbiter would let either of two voters take over, and why it lets a survivor wait.

use crate::health::inputs::StatusInputs;
use crate::model::conditions::{Condition, codes};
use crate::model::proto::peer::v1::ArbiterState;
use crate::model::topology::{NodeId, Role};
use crate::state::query::NodeInfo;

impl StatusInputs {
    pub(super) fn check_arbiter(&self, all: &mut Vec<Condition>) {
        all.extend(self.arbiter_problems());
        let nodes = self.nodes.iter();
        all.extend(nodes.filter_map(|node| self.standby_without_setting(node)));
        if !self.has_quorum() {
            all.extend(self.refused_takeover());
        } else if let Some(holder) = self.arbiter_holder()
            && let Some(other) = self.region_without_arbiter()
        {
            let region = self.name_of(holder);
            all.push(codes::ARBITER_HELD.of_cluster(format!(
                "region {region} holds the arbiter, so {other} cannot take over until it has caught \
                 up; do not stop {region}"
            )));
        }
    }

    /// Reports `node` if it is the standby of a voter, and its takeover would leave no arbiter.
    fn standby_without_setting(&self, node: &NodeInfo) -> Option<Condition> {
        let (voters, region) = (&self.raft.voters, &node.region);
        // Once no voter has the setting, the arbiter is being removed.
        let is_wanted = voters.iter().any(|id| self.has_arbiter_setting(*id));
        let could_vote = node.target_role() == Role::Standby
            && node.removing == 0
            && voters.iter().any(|id| self.name_of(*id) == region.as_str());
        let lacks_setting =
            self.statuses.contains_key(&node.id) && !self.has_arbiter_setting(node.id);
        (self.raft.has_arbiter && is_wanted && could_vote && lacks_setting).then(|| {
            let message = format!(
                "standby {} of region {region} lacks the setting `arbiter.store`, so the cluster \
                 would lose its failover if that node took over; add the setting, and restart the node",
                node.id
            );
            codes::ARBITER_MISSING_ON_STANDBY.of_region(region, [node.id], message)
        })
    }

    /// Reports why the only responding voter cannot take over, if the arbiter is the reason.
    fn refused_takeover(&self) -> Option<Condition> {
        let responds = |id: &NodeId| self.statuses.contains_key(id);
        let voters = self.raft.voters.iter().copied();
        let survivor = voters.clone().find(responds)?;
        let lost = voters.clone().find(|id| !responds(id))?;
        let report = self
            .arbiter_of(survivor)
            .filter(|_| self.raft.has_arbiter)?;
        let (region, other) = (self.name_of(survivor), self.name_of(lost));
        let restore = format!("bring {other} back online");
        let (reason, remedy) = if report.state() == ArbiterState::NotConfigured {
            ("it lacks the setting `arbiter.store`".to_owned(), restore)
        } else if let Some(fault) = self.arbiter_fault(report) {
            let remedy = match report.state() {
                ArbiterState::Unreachable => format!("restore access to the store, or {restore}"),
                _ => restore,
            };
            (format!("it cannot use the arbiter: {fault}"), remedy)
        } else if self.arbiter_holder() == Some(lost) {
            let reason = format!("{other} holds the arbiter and may have newer writes");
            (
                reason,
                format!("push to {other} if it works, or bring it back online"),
            )
        } else if report.state() == ArbiterState::Usable
            && self.arbiter_holder().is_none()
            && !report.is_boot_applied
        {
            let reason = "it has restarted, and cannot know that it is current".to_owned();
            (reason, restore)
        } else {
            return None;
        };
        Some(codes::ARBITER_CANNOT_DECIDE.of_cluster(format!(
            "region {region} refuses writes, because {reason}; {remedy}; if {other} is permanently \
             lost, see `roadstead recover --help`"
        )))
    }
}
