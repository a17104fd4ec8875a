//! Adds the arbiter to a membership of two voters, replaces an unusable object, and removes the
//! arbiter when neither voter has the setting any more.
//!
//! An object is never repaired or reused. The leader creates one with a random ID, and enrolls it only
//! after the other voter has read it, which proves that both use the same store. It removes the old
//! one first, in an entry that needs both voters. A new object can therefore begin without a holder.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use openraft::ChangeMembers;

use crate::consensus::arbiter::member;
use crate::consensus::arbiter::member::{enrolled_object, partner};
use crate::consensus::arbiter::voter::Arbiter;
use crate::consensus::raft::types::StoredMembership;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::ArbiterState;
use crate::model::topology::{Node, NodeId};
use crate::state::machine::version::VERSION_WITH_ARBITER;
use crate::util::backoff::Backoff;
use crate::util::locks::Locked;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Backoff = Backoff::new(POLL_INTERVAL, Duration::from_secs(30));
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than the other voter's request to the store.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Enrolls a new object, in place of the present one if there is any.
    Enroll,
    Remove,
}

/// Returns the next step, from the reports of the leader and of the other voter.
fn next_step(reports: [ArbiterState; 2], is_enrolled: bool, is_superseded: bool) -> Option<Step> {
    use ArbiterState::{Damaged, Missing, NotConfigured, Retired, Usable};
    let is_lost = |state: &ArbiterState| matches!(state, Missing | Damaged | Retired);
    let has_store = |state: &ArbiterState| *state == Usable || is_lost(state);
    if reports == [NotConfigured; 2] {
        return is_enrolled.then_some(Step::Remove);
    }
    let needs_object = !is_enrolled || is_superseded || reports.iter().any(is_lost);
    (needs_object && reports.iter().all(has_store)).then_some(Step::Enroll)
}

/// The loop that makes the membership's arbiter match the voters' settings.
#[derive(Clone)]
pub(crate) struct Enrollment {
    pub arbiter: Arc<Arbiter>,
    /// Serializes membership changes.
    pub change_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Enrollment {
    pub async fn run(self) {
        let node = &self.arbiter.node;
        let (mut failures, mut last_enrolled) = (0u32, None);
        while !node
            .sleep_or_stop(RETRY_BACKOFF.delay(failures.max(1)))
            .await
        {
            let round = async {
                self.delete_if_removed(&mut last_enrolled).await;
                self.take_next_step().await
            };
            let Some(result) = node.stop.run_until_cancelled(round).await else {
                return;
            };
            let problem = result.err().map(|error| format!("{error:#}"));
            failures = problem.as_ref().map_or(0, |_| failures.saturating_add(1));
            if let Some(problem) = &problem {
                tracing::info!(problem, "failed to change the arbiter; will retry");
            }
            *self.arbiter.enrollment_problem.locked() = problem;
        }
    }

    /// Returns the membership if it is committed, and this node leads it.
    fn settled_membership(&self) -> Option<Arc<StoredMembership>> {
        let node = &self.arbiter.node;
        if node.leader() != Some(node.id()) {
            return None;
        }
        let metrics = node.raft_metrics();
        let latest = metrics.membership_config;
        let is_settled = latest.log_id() == metrics.committed_membership_config.log_id()
            && latest.membership().get_joint_config().len() == 1;
        is_settled.then_some(latest)
    }

    /// Deletes the object that this leader last saw in the membership, once it has left it.
    async fn delete_if_removed(&self, last_enrolled: &mut Option<u64>) {
        let Some(members) = self.settled_membership() else {
            return;
        };
        let enrolled = enrolled_object(members.membership());
        let previous = std::mem::replace(last_enrolled, enrolled);
        if let Some(id) = previous.filter(|_| previous != enrolled) {
            self.arbiter.access.delete(id).await;
        }
    }

    async fn take_next_step(&self) -> anyhow::Result<()> {
        let (node, access) = (&self.arbiter.node, &self.arbiter.access);
        let (Some(own), Some(members)) = (self.arbiter.status(), self.settled_membership()) else {
            return Ok(());
        };
        let Some(other) = partner(members.membership(), node.id()) else {
            return Ok(());
        };
        let view = node.view();
        let nodes = view.nodes()?;
        let mut voters = nodes
            .iter()
            .filter(|it| [node.id(), other].contains(&it.id));
        // The next change of the voters would remove the arbiter again.
        if !view.supports(VERSION_WITH_ARBITER)?
            || voters.any(|voter| voter.removing > 0 || voter.wanted_role.is_some())
        {
            return Ok(());
        }
        let request = pb::NodeStatusRequest {};
        let Ok(status) = node.peers.node_status(other, request, STATUS_TIMEOUT).await else {
            return Ok(());
        };
        let enrolled = enrolled_object(members.membership());
        let other_state = match status.arbiter {
            Some(report) if report.object == enrolled.unwrap_or(0) => report.state(),
            _ => return Ok(()),
        };
        // Beside a follower that confirms this leader, that means that a disk was rolled back.
        let leader = node.raft_metrics().vote.leader_id;
        let record = enrolled.and_then(|id| access.last_observed(id).ok());
        let is_superseded = record.is_some_and(|record| record.supersedes(leader));
        let reports = [own.state(), other_state];
        match next_step(reports, enrolled.is_some(), is_superseded) {
            None => Ok(()),
            Some(Step::Remove) => self.change(&members, None).await,
            Some(Step::Enroll) => self.enroll(&members, other).await,
        }
    }

    async fn enroll(&self, members: &StoredMembership, other: NodeId) -> anyhow::Result<()> {
        let (node, access) = (&self.arbiter.node, &self.arbiter.access);
        let object = access.create().await;
        let object = object.context("the leader cannot create the object")?;
        let request = pb::VerifyArbiterRequest { object };
        let response = node.peers.verify_arbiter(other, request, VERIFY_TIMEOUT);
        let problem = match response.await {
            Ok(response) => response.problem,
            Err(error) => Some(error.to_string()),
        };
        if let Some(problem) = problem {
            access.delete(object).await;
            bail!(
                "the other voter cannot read the object that the leader created, so the two may \
                 not use the same store: {problem}"
            );
        }
        self.change(members, Some(object)).await
    }

    /// Removes the present arbiter, if any, and then adds `object`, if any.
    async fn change(&self, members: &StoredMembership, object: Option<u64>) -> anyhow::Result<()> {
        let _guard = self.change_lock.lock().await;
        let current = self.settled_membership();
        ensure!(
            current.is_some_and(|current| current.log_id() == members.log_id()),
            "the membership or the leader has changed meanwhile"
        );
        if enrolled_object(members.membership()).is_some() {
            // Without the follower, the entry could not be committed, and would block all writes.
            let standing = self.arbiter.leading().await;
            let standing = standing.context("this node is no longer the leader")?;
            let is_confirmed = self.arbiter.is_confirmed(standing, standing.last_entry);
            ensure!(is_confirmed.await, "the other voter has not caught up");
            self.apply(member::remove()).await?;
            tracing::info!("removed the arbiter");
        }
        if let Some(object) = object {
            self.apply(member::add(object)).await?;
            tracing::info!("added the arbiter; either voter can now fail");
        }
        Ok(())
    }

    async fn apply(&self, change: ChangeMembers<u64, Node>) -> anyhow::Result<()> {
        let node = &self.arbiter.node;
        let raft = node.raft.clone();
        let change = async move { raft.change_membership(change, false).await };
        node.tasks.run_to_completion(change).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ArbiterState::{
        Damaged, IgnoresConditions, Missing, NotConfigured, Unchecked, Unreachable, Usable,
    };

    use super::*;

    #[test]
    fn enrolls_only_if_both_voters_can_use_the_store() {
        assert_eq!(next_step([Usable; 2], false, false), Some(Step::Enroll));
        for state in [NotConfigured, Unchecked, Unreachable, IgnoresConditions] {
            assert_eq!(next_step([Usable, state], false, false), None);
            assert_eq!(next_step([state, Missing], true, false), None);
        }
    }

    #[test]
    fn replaces_a_lost_object_and_keeps_an_unreachable_one() {
        let step = |reports| next_step(reports, true, false);
        assert_eq!(step([Usable, Missing]), Some(Step::Enroll));
        assert_eq!(step([Damaged, Damaged]), Some(Step::Enroll));
        assert_eq!(step([Usable; 2]), None);
        assert_eq!(step([Unreachable; 2]), None);
        assert_eq!(next_step([Usable; 2], true, true), Some(Step::Enroll));
    }

    #[test]
    fn removes_the_arbiter_once_neither_voter_has_the_setting() {
        let step = |reports| next_step(reports, true, false);
        assert_eq!(step([NotConfigured; 2]), Some(Step::Remove));
        assert_eq!(step([NotConfigured, Usable]), None);
        assert_eq!(next_step([NotConfigured; 2], false, false), None);
    }
}
