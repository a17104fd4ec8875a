//! Admits a joining node on the leader: adds it as a learner, waits for it to catch up, and then
//! promotes it to a voter if its role votes.
//!
//! A region has one active node. Any further node joins as a *standby*: it shares the region's
//! object storage bucket, and takes over if the active node fails.
//!
//! Each step checks the current membership, so a repeated request resumes where the last one
//! stopped. Membership changes run one at a time. A step runs to completion even if the caller
//! disconnects, because an unfinished joint consensus would need two quorums.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::{ChangeMembers, RaftMetrics};

use crate::consensus::arbiter::member::{voter_nodes, with_removal};
use crate::consensus::leader::leadership::{Leader, not_leader};
use crate::consensus::node::{MAX_CATCH_UP_LAG, RaftNode, member_nodes};
use crate::consensus::raft::types::{TypeConfig, node_from_pb};
use crate::consensus::write::WritePath;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::state::v1 as pb_state;
use crate::model::proto::state::v1::Blank;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::{Node, NodeId, Role};
use crate::state::machine::members::node_info::NodeInfo;
use crate::util::budget::Budget;

/// How long the leader waits for a learner to catch up before the learner must retry the join.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(45);
/// How long the leader tries to reach the joining node at its advertised address.
const REACHABILITY_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_VOTERS: usize = 7;
/// The reason that a join did not complete.
enum JoinError {
    NotLeader,
    /// A permanent refusal. The message tells the operator what to change.
    Refused(String),
    /// A permanent refusal of a node that cannot decrypt the cluster's secrets.
    MissingKey(String),
    /// A temporary failure. The node will retry.
    Failed(String),
}

impl JoinError {
    fn failed(error: impl std::fmt::Display) -> JoinError {
        JoinError::Failed(error.to_string())
    }
}

impl From<io::Error> for JoinError {
    fn from(error: io::Error) -> JoinError {
        JoinError::failed(error)
    }
}

/// Handles join requests.
pub(crate) struct Admission {
    pub(in crate::consensus) node: Arc<RaftNode>,
    pub(in crate::consensus) leader: Arc<Leader>,
    pub(in crate::consensus) writes: Arc<WritePath>,
    /// Serializes all membership changes.
    pub(in crate::consensus) change_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Admission {
    /// Handles a join request, which is safe to repeat at any point. A follower responds with
    /// `NotLeader`.
    pub async fn serve_join(self: &Arc<Self>, request: pb::JoinRequest) -> pb::JoinResponse {
        use pb::join_response::Result as Answer;
        let node = NodeId(request.node);
        let admitted = self.admit(request).await;
        let lacks_secrets_key = matches!(admitted, Err(JoinError::MissingKey(_)));
        let (result, reason) = match admitted {
            Ok(()) => (Answer::Joined(Blank {}), String::new()),
            Err(JoinError::NotLeader) => {
                let leader = not_leader(self.node.other_leader());
                (Answer::NotLeader(leader), String::new())
            }
            Err(JoinError::Refused(reason) | JoinError::MissingKey(reason)) => {
                (Answer::Refused(reason), String::new())
            }
            Err(JoinError::Failed(reason)) => {
                tracing::warn!(%node, why = %reason, "failed to admit a node; the node will retry");
                (Answer::NotLeader(not_leader(None)), reason)
            }
        };
        pb::JoinResponse {
            result: Some(result),
            why: reason,
            lacks_secrets_key,
        }
    }

    async fn admit(self: &Arc<Self>, request: pb::JoinRequest) -> Result<(), JoinError> {
        let id = NodeId(request.node);
        let Some(info) = request.info else {
            return Err(refused("the join request has no node information"));
        };
        let node = node_from_pb(&info).map_err(|error| refused(error.to_string()))?;
        if id.0 == 0 || node.peer.is_empty() {
            return Err(refused("the join request has no node ID or address"));
        }
        // A refusal stops the joining node, so only the leader may give one that depends on the
        // state. Another node's state may be stale or empty.
        if self.leader.leadership().is_none() {
            return Err(JoinError::NotLeader);
        }
        let Some(version) = self.node.view().cluster_version()? else {
            return Err(JoinError::failed("the cluster has not been created yet"));
        };
        let supported_version = request.command_version;
        if supported_version < version {
            return Err(refused(format!(
                "the cluster is at version {version}, but the joining node supports versions \
                 up to {supported_version}; start the node with the release that the cluster runs"
            )));
        }
        // An existing member keeps its recorded role, whatever role it was started with.
        let existing = self.node.view().node(id)?;
        if existing
            .as_ref()
            .is_some_and(|existing| existing.removing > 0)
        {
            return Err(refused(format!(
                "node {id} is being removed from this cluster"
            )));
        }
        let mut node = node;
        if existing.is_none()
            && node.role != Role::Standby
            && self.node.view().joined_by(id)?.is_none()
        {
            let approved = self.node.view().approved_role(
                node.region.as_str(),
                node.role,
                self.node.peers.wall_ms(),
            )?;
            node.role = approved.map_err(refused)?;
        }
        if existing.is_none() {
            let nodes = self.node.view().nodes()?;
            check_bucket(&node, request.bucket_owner, &nodes).map_err(refused)?;
            let permission = || {
                let (view, region) = (self.node.view(), node.region.as_str());
                io::Result::Ok((
                    view.has_join_token(id, region)?,
                    view.is_region_blocked(region)?,
                ))
            };
            let before = permission()?;
            self.check_reachable(id, &node.peer).await?;
            self.check_configuration(id, &node.peer).await?;
            // The caller was authorized before that wait, and is checked again when it retries.
            if permission()? != before {
                return Err(JoinError::failed(
                    "the join was canceled or approved meanwhile",
                ));
            }
            if node.role == Role::Standby {
                self.remove_replaced_standby(&node).await?;
            }
        }
        let votes = existing
            .map_or(node.role, |existing| existing.target_role())
            .votes();
        self.step(self.clone().add_learner(id, node)).await?;
        if votes {
            self.wait_until_caught_up(id).await?;
            self.step(self.clone().add_voter(id)).await?;
        }
        Ok(())
    }

    /// Removes a standby that is still registered at the address of `node`, and fails so that the
    /// join is retried afterward. A standby that lost its disk rejoins that way, under a new ID.
    async fn remove_replaced_standby(&self, node: &Node) -> Result<(), JoinError> {
        let nodes = self.node.view().nodes()?;
        let has_same_address =
            |other: &&NodeInfo| other.peer == node.peer && other.region == node.region;
        let Some(previous) = nodes.iter().find(has_same_address) else {
            return Ok(());
        };
        if previous.target_role() != Role::Standby {
            return Err(JoinError::Failed(format!(
                "node {} is still registered at {}; waiting for a standby to take over from it",
                previous.id, node.peer
            )));
        }
        let remove = Body::Remove(pb_state::Remove {
            node: previous.id.0,
            forced: false,
            // States that no client relies on an upload or blob link that only that node has.
            vouches_for_nothing: true,
        });
        let removed = self.writes.write(remove, Budget::default()).await;
        removed.map_err(JoinError::failed)?;
        Err(JoinError::Failed(format!(
            "removing node {}, which previously used the address {}",
            previous.id, node.peer
        )))
    }

    /// Checks that the leader can reach the joining node. An unreachable member would receive no
    /// log entries and reduce the cluster's fault tolerance.
    async fn check_reachable(&self, id: NodeId, address: &str) -> Result<(), JoinError> {
        let region = self.node.identity.region();
        let reason = match self.node.peers.hello(address, REACHABILITY_TIMEOUT).await {
            Ok(hello) if hello.node == id.0 => return Ok(()),
            Ok(_) => "a different node responds at that address".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(JoinError::Failed(format!(
            "the leader in region {region} cannot reach the joining node at {address} \
             (peer.advertise): {reason}"
        )))
    }

    /// Refuses a node that could not decrypt the secrets, or whose configuration is unsafe.
    async fn check_configuration(&self, id: NodeId, address: &str) -> Result<(), JoinError> {
        let encryption = self.node.view().encryption()?;
        let has_safe_defaults = self.node.view().has_safe_defaults()?;
        if encryption.is_none() && !has_safe_defaults {
            return Ok(());
        }
        let peers = &self.node.peers;
        let status = peers.status_at(id, address, REACHABILITY_TIMEOUT).await;
        let status = status.map_err(JoinError::failed)?;
        if let Some(pb_state::EncryptionRecord { key_id, .. }) = encryption
            && !status.secrets_keys.contains(&key_id)
        {
            return Err(JoinError::MissingKey(format!(
                "the cluster's secrets are encrypted with key {key_id}, which the joining node \
                 lacks; set secrets.key_file to a copy of the other nodes' key file, and start the \
                 node again"
            )));
        }
        if has_safe_defaults && !status.unsafe_configuration.is_empty() {
            return Err(refused(status.unsafe_configuration));
        }
        Ok(())
    }

    /// Runs `step` in its own task, so that it completes even if the caller is dropped.
    async fn step<F>(&self, step: F) -> Result<(), JoinError>
    where
        F: Future<Output = Result<(), JoinError>> + Send + 'static,
    {
        let task = self.node.tasks.spawn(step);
        task.await.map_err(JoinError::failed)?
    }

    async fn add_learner(self: Arc<Self>, id: NodeId, node: Node) -> Result<(), JoinError> {
        let _guard = self.change_lock.lock().await;
        if self.leader.leadership().is_none() {
            return Err(JoinError::NotLeader);
        }
        if self.node.view().is_removed(id)? {
            return Err(refused(format!(
                "node {id} was permanently removed from this cluster; start it with an empty \
                 data directory to get a new node ID"
            )));
        }
        let metrics = self.node.raft_metrics();
        let members = member_nodes(&metrics);
        let voters = voter_nodes(metrics.membership_config.membership()).count();
        check_conflicts(id, &node, &members, voters).map_err(JoinError::Refused)?;
        if !members.iter().any(|(member, _)| *member == id) {
            let region = node.region.clone();
            let added = self.node.raft.add_learner(id.0, node, false).await;
            added.map_err(JoinError::failed)?;
            tracing::info!(node = %id, %region, "added a node as a learner");
        }
        Ok(())
    }

    async fn wait_until_caught_up(&self, id: NodeId) -> Result<(), JoinError> {
        let is_done = |metrics: &RaftMetrics<TypeConfig>| match &metrics.replication {
            Some(matching) => {
                let matching_index = matching.get(&id.0).and_then(Option::as_ref);
                matching_index.is_some_and(|matching_index| {
                    matching_index.index + MAX_CATCH_UP_LAG >= metrics.last_log_index.unwrap_or(0)
                })
            }
            // This node is no longer the leader.
            None => true,
        };
        let wait = self.node.raft.wait(Some(CATCH_UP_TIMEOUT));
        let waited = wait.metrics(is_done, "learner catch-up").await;
        waited.map(drop).map_err(JoinError::failed)
    }

    async fn add_voter(self: Arc<Self>, id: NodeId) -> Result<(), JoinError> {
        let _guard = self.change_lock.lock().await;
        if self.leader.leadership().is_none() {
            return Err(JoinError::NotLeader);
        }
        let metrics = self.node.raft_metrics();
        let membership = metrics.membership_config.membership();
        let is_joint = membership.get_joint_config().len() > 1;
        if is_joint || !membership.voter_ids().any(|voter| voter == id.0) {
            let add = ChangeMembers::AddVoterIds(BTreeSet::from([id.0]));
            let add = with_removal(add);
            let changed = self.node.raft.change_membership(add, true).await;
            changed.map_err(JoinError::failed)?;
            tracing::info!(node = %id, "promoted a node to voter");
        }
        Ok(())
    }
}

fn refused(reason: impl Into<String>) -> JoinError {
    JoinError::Refused(reason.into())
}

/// Refuses a node whose bucket prefix belongs to another region. `owner` is the store ID in the
/// prefix's marker, or 0 if the node reported none.
fn check_bucket(node: &Node, owner: u64, members: &[NodeInfo]) -> Result<(), String> {
    let region = &node.region;
    for member in members.iter().filter(|member| member.keeps_blobs()) {
        let (is_owner, is_same_region) = (member.store.0 == owner, member.region == *region);
        if node.role == Role::Standby && is_same_region && owner != 0 && !is_owner {
            return Err(format!(
                "a standby must use its region's bucket, but blobs.store is not the prefix of \
                 region {region}; use the same [blobs] settings as the region's active node"
            ));
        }
        if node.role != Role::Standby && !is_same_region && is_owner {
            return Err(format!(
                "the prefix in blobs.store belongs to region {}, which is a member of this \
                 cluster; give region {region} its own prefix",
                member.region
            ));
        }
    }
    Ok(())
}

/// Checks the node's region, address and role against the existing `members`. The error describes
/// the conflict and how to resolve it.
fn check_conflicts(
    id: NodeId,
    node: &Node,
    members: &[(NodeId, Node)],
    voters: usize,
) -> Result<(), String> {
    // A member may share its region with a standby that has taken over without its knowledge.
    let is_member = members.iter().any(|(member, _)| *member == id);
    for (other, member) in members.iter().filter(|(other, _)| *other != id) {
        if member.region == node.region && node.role != Role::Standby && !is_member {
            return Err(format!(
                "region {} is already a member as node {other}; remove that node first, or \
                 start this node with a different region name",
                node.region
            ));
        }
        if member.peer == node.peer {
            return Err(format!(
                "{} is already the peer address of region {}; set peer.advertise to a \
                 different address",
                node.peer, member.region
            ));
        }
    }
    let has_region = |(_, member): &(NodeId, Node)| member.region == node.region;
    match members.iter().find(|(member, _)| *member == id) {
        None if node.role == Role::Standby && !members.iter().any(has_region) => Err(format!(
            "cannot join as a standby because region {} has no nodes; join as a voter instead",
            node.region
        )),
        Some((_, member)) if member.region != node.region => Err(format!(
            "node {id} is already a member as region {}; start it with that region name",
            member.region
        )),
        None if node.role.votes() && voters >= MAX_VOTERS => Err(format!(
            "the cluster already has the maximum of {voters} voters; join region {} as a \
             learner",
            node.region
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(region: &str) -> Node {
        let peer = format!("{region}:5010");
        Node {
            region: region.parse().unwrap(),
            peer,
            role: Role::Voter,
        }
    }

    #[test]
    fn rejects_duplicate_region_or_address() {
        let members = [(NodeId(1), node("r1")), (NodeId(2), node("r2"))];
        assert_eq!(check_conflicts(NodeId(3), &node("r3"), &members, 2), Ok(()));
        assert_eq!(check_conflicts(NodeId(2), &node("r2"), &members, 2), Ok(()));
        let reason = check_conflicts(NodeId(3), &node("r1"), &members, 2).unwrap_err();
        assert!(reason.contains("region r1"), "{reason}");
        assert!(reason.contains("remove"), "{reason}");
        let mut same_address = node("r4");
        same_address.peer = node("r1").peer;
        let reason = check_conflicts(NodeId(3), &same_address, &members, 2).unwrap_err();
        assert!(reason.contains("r1:5010"), "{reason}");
        let reason = check_conflicts(NodeId(1), &node("r9"), &members, 2).unwrap_err();
        assert!(reason.contains("as region r1"), "{reason}");
    }

    #[test]
    fn admits_member_after_failover_to_its_standby() {
        let mut standby = node("r1");
        standby.peer = "r1b:5010".to_owned();
        let members = [(NodeId(1), node("r1")), (NodeId(2), standby)];
        assert_eq!(check_conflicts(NodeId(1), &node("r1"), &members, 1), Ok(()));
    }

    #[test]
    fn rejects_bucket_prefix_of_other_region() {
        let member = |id, name: &str| NodeInfo::new(NodeId(id), node(name).region, "", Role::Voter);
        let members = [member(1, "r1"), member(2, "r2")];
        for (region, role, owner, is_admitted) in [
            ("r3", Role::Voter, 0, true),
            ("r3", Role::Voter, 9, true),
            ("r3", Role::Voter, 1, false),
            ("r2", Role::Standby, 0, true),
            ("r2", Role::Standby, 2, true),
            ("r2", Role::Standby, 1, false),
            ("r2", Role::Standby, 9, false),
        ] {
            let mut joining = node(region);
            joining.role = role;
            let result = check_bucket(&joining, owner, &members);
            assert_eq!(result.is_ok(), is_admitted, "{region} {role} {owner}");
        }
    }

    #[test]
    fn limits_voters_but_not_learners() {
        let reason = check_conflicts(NodeId(9), &node("r9"), &[], 7).unwrap_err();
        assert!(reason.contains("learner"), "{reason}");
        let mut learner = node("r9");
        learner.role = Role::Learner;
        assert_eq!(check_conflicts(NodeId(9), &learner, &[], 7), Ok(()));
    }
}
