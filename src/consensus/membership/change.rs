//! Reconciles the Raft membership with the replicated state. The leader removes nodes, changes
//! their roles and updates their peer addresses, one change at a time.
//!
//! Operators request a change through a node's record in the state: `wanted_role` is a pending
//! role, and a nonzero `removing` is the log index at which its removal started.
//!
//! Each step is derived from the current state and membership, so a new leader resumes where the
//! previous one stopped. A node leaves the membership only after the records of its blob replicas
//! have been deleted, and its lease for serving reads without the leader has expired.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use openraft::ChangeMembers;

use crate::consensus::arbiter::member::{voter_nodes, with_removal};
use crate::consensus::leader::leadership::{Leader, Leadership};
use crate::consensus::leader::placement::LeaderPlacement;
use crate::consensus::node::RaftNode;
use crate::consensus::raft::types::Membership;
use crate::consensus::write::WritePath;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::outcome::Result as Outcome;
use crate::model::topology::{Node, NodeId, Role};
use crate::state::machine::members::node_info::NodeInfo;
use crate::util::budget::Budget;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delay after a failed step, which also limits how often the failure is logged.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The time budget of one `Forget` command, which deletes a batch of a node's replica records.
const FORGET_TIMEOUT: Duration = Duration::from_secs(10);

/// The next membership change to make.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Completes a joint consensus that an earlier leader started.
    CompleteJointConsensus,
    Remove(NodeId),
    ChangeRole(NodeId, Role),
    ChangeAddress(NodeId, String),
}

/// Returns the next change, if any. `new_addresses` are the peer addresses at which nodes were
/// last found. Among changes of equal priority, the lowest node ID goes first.
fn next_step(
    members: &Membership,
    nodes: &[NodeInfo],
    new_addresses: BTreeMap<NodeId, String>,
) -> Option<Step> {
    if members.get_joint_config().len() > 1 {
        return Some(Step::CompleteJointConsensus);
    }
    let is_new = |(id, address): &(NodeId, String)| {
        let member = members.get_node(&id.0);
        member.is_some_and(|member| member.peer != *address)
    };
    // Addresses go first, because nodes that join or restart rely on the recorded ones.
    if let Some((id, address)) = new_addresses.into_iter().find(is_new) {
        return Some(Step::ChangeAddress(id, address));
    }
    let is_member = |node: &&NodeInfo| members.get_node(&node.id.0).is_some();
    let awaits_vote = |node: &&NodeInfo| {
        node.wanted_role.is_some_and(|role| role.votes())
            && node.removing == 0
            && !members.voter_ids().any(|voter| voter == node.id.0)
    };
    let promoted: Vec<&NodeInfo> = nodes.iter().filter(is_member).filter(awaits_vote).collect();
    let mut nodes = nodes.iter().filter(is_member);
    nodes.find_map(|node| match node.wanted_role {
        _ if node.removing > 0 => Some(Step::Remove(node.id)),
        // In a failover, a node keeps its vote until its successor has one. It may be the only
        // voter, or still be needed for a quorum if only its blob volume is stalled.
        Some(Role::Standby) if promoted.iter().any(|new| new.region == node.region) => None,
        Some(role) => Some(Step::ChangeRole(node.id, role)),
        None => None,
    })
}

/// The loop that makes the Raft membership match the replicated state.
#[derive(Clone)]
pub(crate) struct Reconciler {
    pub node: Arc<RaftNode>,
    pub leader: Arc<Leader>,
    pub placement: Arc<LeaderPlacement>,
    pub writes: Arc<WritePath>,
    /// Serializes membership changes, including those of joining nodes.
    pub change_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Reconciler {
    /// Applies membership changes whenever this node is the leader, until it stops.
    pub async fn apply_member_changes(self) {
        let mut delay = POLL_INTERVAL;
        loop {
            if self.node.sleep_or_stop(delay).await {
                return;
            }
            delay = POLL_INTERVAL;
            let Some(leadership) = self.leader.leadership() else {
                continue;
            };
            if let Err(reason) = self.apply_next_change(&leadership).await {
                tracing::info!(
                    why = %reason,
                    "failed to apply a membership change; will retry"
                );
                delay = RETRY_DELAY;
            }
        }
    }

    /// Applies one change, if any is due. The error is a reason for the log.
    async fn apply_next_change(&self, leadership: &Leadership) -> anyhow::Result<()> {
        let _guard = self.change_lock.lock().await;
        let metrics = self.node.raft_metrics();
        let members = metrics.membership_config.membership();
        let nodes = self.node.view().nodes()?;
        match next_step(members, &nodes, self.node.peers.new_addresses()) {
            None => Ok(()),
            Some(Step::CompleteJointConsensus) => {
                let voters = members.get_joint_config().last().cloned();
                let voters = ChangeMembers::ReplaceAllVoters(voters.unwrap_or_default());
                self.change_members(with_removal(voters), true).await?;
                tracing::info!("completed an interrupted voter change");
                Ok(())
            }
            Some(Step::Remove(id)) => self.remove_member(leadership, members, id).await,
            Some(Step::ChangeRole(id, role)) => self.change_role(members, id, role).await,
            Some(Step::ChangeAddress(id, address)) => {
                self.change_address(members, id, address).await
            }
        }
    }

    async fn change_address(
        &self,
        members: &Membership,
        id: NodeId,
        address: String,
    ) -> anyhow::Result<()> {
        let Some(node) = members.get_node(&id.0) else {
            return Ok(());
        };
        let moved = Node {
            peer: address.clone(),
            ..node.clone()
        };
        let moved = ChangeMembers::SetNodes(BTreeMap::from([(id.0, moved)]));
        self.change_members(moved, true).await?;
        tracing::info!(node = %id, region = %node.region, from = node.peer, to = address, "updated a node's peer address");
        Ok(())
    }

    async fn remove_member(
        &self,
        leadership: &Leadership,
        members: &Membership,
        id: NodeId,
    ) -> anyhow::Result<()> {
        if id == self.node.id() {
            return self.step_down().await;
        }
        self.check_remaining_voters(members, id)?;
        while !self.is_forgotten(id)? {
            let step = Body::Forget(pb::Forget { node: id.0 });
            let step = self.writes.write(step, Budget::new(FORGET_TIMEOUT)).await;
            match step?.result {
                Some(Outcome::Done(_)) => {}
                Some(Outcome::Refused(refused)) => bail!(refused.message),
                _ => bail!("the replica records of node {id} were not deleted"),
            }
        }
        // The node's lease must have expired before the entry that removes it is written.
        loop {
            let now = self.node.clock.now();
            let lease_expiry = leadership.grants().revoke(id);
            if now >= lease_expiry {
                break;
            }
            tokio::time::sleep(lease_expiry.saturating_sub(now)).await;
        }
        let ids = BTreeSet::from([id.0]);
        let is_voter = members.voter_ids().any(|voter| voter == id.0);
        let change = if is_voter {
            with_removal(ChangeMembers::RemoveVoters(ids))
        } else {
            ChangeMembers::RemoveNodes(ids)
        };
        self.change_members(change, false).await?;
        tracing::info!(node = %id, "permanently removed a node from the cluster");
        Ok(())
    }

    /// Fails if stalled volumes would leave the voters without a quorum once `leaving` has no vote.
    /// The change could not be committed, and would block every later write.
    fn check_remaining_voters(&self, members: &Membership, leaving: NodeId) -> anyhow::Result<()> {
        let remaining = voter_nodes(members).filter(|id| *id != leaving);
        let (stalled, working): (Vec<_>, Vec<_>) =
            remaining.partition(|id| self.node.peers.has_stalled_metadata(*id));
        match stalled.first() {
            Some(id) if stalled.len() >= working.len() => bail!(
                "the remaining voters need node {id} for a quorum, but its metadata volume is stalled"
            ),
            _ => Ok(()),
        }
    }

    /// Returns whether all records of the node's replicas have been deleted.
    fn is_forgotten(&self, id: NodeId) -> io::Result<bool> {
        let node = self.node.view().node(id)?;
        Ok(node.is_none_or(|node| node.forgotten))
    }

    async fn change_role(
        &self,
        members: &Membership,
        id: NodeId,
        role: Role,
    ) -> anyhow::Result<()> {
        let Some(node) = members.get_node(&id.0) else {
            return Ok(());
        };
        let node = Node {
            role,
            ..node.clone()
        };
        let node = ChangeMembers::SetNodes(BTreeMap::from([(id.0, node)]));
        let ids = BTreeSet::from([id.0]);
        let is_voter = members.voter_ids().any(|voter| voter == id.0);
        let change = match (is_voter, role.votes()) {
            (false, true) if !self.node.has_caught_up(id) => {
                bail!("node {id} must catch up before it can become a voter");
            }
            (false, true) => vec![node, with_removal(ChangeMembers::AddVoterIds(ids))],
            (true, false) if id == self.node.id() => return self.step_down().await,
            (true, false) => {
                self.check_remaining_voters(members, id)?;
                vec![with_removal(ChangeMembers::RemoveVoters(ids)), node]
            }
            _ => vec![node],
        };
        self.change_members(ChangeMembers::Batch(change), true)
            .await?;
        tracing::info!(node = %id, %role, "changed a node's role");
        Ok(())
    }

    /// Transfers leadership, so that the next leader can remove or demote this node.
    async fn step_down(&self) -> anyhow::Result<()> {
        let to = self.placement.successor();
        let to = to.context("this node is the leader, and no other voter is ready to take over")?;
        let reason = "this node's membership is changing";
        self.placement.transfer_or_reelect(to, reason).await;
        Ok(())
    }

    /// Runs both phases of a joint consensus in a task that outlives the caller, since stopping
    /// halfway would leave the cluster needing two quorums. `retain` keeps removed voters as
    /// learners.
    async fn change_members(
        &self,
        change: ChangeMembers<u64, Node>,
        retain: bool,
    ) -> anyhow::Result<()> {
        let raft = self.node.raft.clone();
        let change = async move { raft.change_membership(change, retain).await };
        self.node.tasks.run_to_completion(change).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64) -> NodeInfo {
        let region = format!("r{id}").parse().unwrap();
        NodeInfo::new(NodeId(id), region, "a:1", Role::Voter)
    }

    fn members(configs: Vec<BTreeSet<u64>>) -> Membership {
        let nodes: BTreeMap<u64, Node> = (1..=3).map(|id| (id, Node::default())).collect();
        Membership::new(configs, nodes).unwrap()
    }

    #[test]
    fn updates_only_changed_addresses_of_members() {
        let membership = members(vec![BTreeSet::from([1, 2, 3])]);
        let step = |id, address: &str| {
            let found = BTreeMap::from([(NodeId(id), address.to_owned())]);
            next_step(&membership, &[], found)
        };
        let moved = Some(Step::ChangeAddress(NodeId(2), "new:1".to_owned()));
        assert_eq!(step(2, "new:1"), moved);
        assert_eq!(step(2, &Node::default().peer), None);
        assert_eq!(step(9, "new:1"), None);
    }

    #[test]
    fn promotes_a_standby_before_demoting_the_node_that_it_replaces() {
        let mut nodes = [node(1), node(2), node(3)];
        nodes[0].wanted_role = Some(Role::Standby);
        nodes[1].wanted_role = Some(Role::Voter);
        nodes[1].region = nodes[0].region.clone();
        let step = |voters: &[u64]| {
            let membership = members(vec![voters.iter().copied().collect()]);
            next_step(&membership, &nodes, BTreeMap::new())
        };
        let promotion = Some(Step::ChangeRole(NodeId(2), Role::Voter));
        assert_eq!(step(&[1]), promotion);
        assert_eq!(step(&[1, 3]), promotion);
        let demotion = Some(Step::ChangeRole(NodeId(1), Role::Standby));
        assert_eq!(step(&[1, 2, 3]), demotion);
    }

    #[test]
    fn orders_changes_with_joint_consensus_first() {
        let mut nodes = [node(1), node(2), node(3)];
        let membership = members(vec![BTreeSet::from([1, 2, 3])]);
        assert_eq!(next_step(&membership, &nodes, BTreeMap::new()), None);
        nodes[2].removing = 7;
        nodes[1].wanted_role = Some(Role::Learner);
        let step = next_step(&membership, &nodes, BTreeMap::new());
        assert_eq!(step, Some(Step::ChangeRole(NodeId(2), Role::Learner)));
        nodes[1].removing = 8;
        let step = next_step(&membership, &nodes, BTreeMap::new());
        assert_eq!(step, Some(Step::Remove(NodeId(2))));
        let joint = members(vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3])]);
        let step = next_step(&joint, &nodes, BTreeMap::new());
        assert_eq!(step, Some(Step::CompleteJointConsensus));
        let mut removed = node(9);
        removed.removing = 1;
        let step = next_step(&membership, &[removed], BTreeMap::new());
        assert_eq!(step, None, "already removed");
    }
}
