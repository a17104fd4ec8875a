//! Commits proposals on the leader, and advances *log time*: a replicated clock that moves only
//! through the leader's periodic `Tick` entries.
//!
//! A proposal is answered only after it is committed, applied on the leader, and visible on every
//! node whose read lease covers it (invariant A9). This includes a retry of a request that was
//! already applied. A push must also be in the logs of as many regions as must store its blobs
//! (invariant A15).

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use prost::Message;
use tokio::sync::Semaphore;

use crate::consensus::arbiter::member::{enrolled_object, voter_nodes};
use crate::consensus::leader::leadership::{Leader, not_leader};
use crate::consensus::leader::placement::LeaderPlacement;
use crate::consensus::leader::trial::Trials;
use crate::consensus::lease::coverage::{Coverage, UntaggedPush};
use crate::consensus::lease::grantor::PendingWrite;
use crate::consensus::node::{RaftNode, progress};
use crate::consensus::raft::types::Membership;
use crate::model::oci::RepositoryName;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::peer::v1::propose_response::Result as Proposal;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::outcome::Result as Outcome;
use crate::model::topology::NodeId;
use crate::state::machine::version;

/// The maximum total size of the proposals in flight, so that a slow link cannot build up an
/// unbounded queue (A13).
const MAX_IN_FLIGHT_KIB: u32 = 32 * 1024;

/// The upper bound on the timeout that a forwarding node may request.
const MAX_PROPOSAL_TIMEOUT: Duration = Duration::from_secs(120);

/// The result of a proposal on the node that was believed to be the leader.
pub enum Proposed {
    /// The command was applied or refused.
    Decided(pb::Outcome),
    /// Nothing was proposed. Contains the leader, if this node knows another one.
    NotLeader(Option<NodeId>),
    /// The command may have been proposed.
    Unknown,
}

/// Appends commands to the log while this node is the leader.
pub(crate) struct Proposer {
    pub trials: Trials,
    node: Arc<RaftNode>,
    leader: Arc<Leader>,
    placement: Arc<LeaderPlacement>,
    /// Bounds the proposals in flight. One permit is one KiB.
    in_flight: Arc<Semaphore>,
}

impl Proposer {
    pub fn new(node: Arc<RaftNode>, leader: Arc<Leader>, placement: Arc<LeaderPlacement>) -> Self {
        Proposer {
            trials: Trials::default(),
            node,
            leader,
            placement,
            in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT_KIB as usize)),
        }
    }

    /// Handles a proposal that node `from` forwarded to this node.
    pub async fn serve_propose(
        &self,
        from: NodeId,
        request: peer::ProposeRequest,
    ) -> peer::ProposeResponse {
        let Some(command) = request.command.filter(|c| is_from(c, from)) else {
            let message = "a proposal must carry a request ID of the sending node".to_owned();
            let result = Some(Proposal::Outcome(refusal(pb::Reason::Invalid, message)));
            return peer::ProposeResponse { result };
        };
        let timeout = Duration::from_millis(request.deadline_ms).min(MAX_PROPOSAL_TIMEOUT);
        let proposed = tokio::time::timeout(timeout, self.propose_as_leader(command)).await;
        let result = match proposed.unwrap_or(Proposed::Unknown) {
            Proposed::Decided(outcome) => Some(Proposal::Outcome(outcome)),
            Proposed::NotLeader(leader) => Some(Proposal::NotLeader(not_leader(leader))),
            // An empty result means that the outcome is unknown.
            Proposed::Unknown => None,
        };
        peer::ProposeResponse { result }
    }

    /// Proposes a command as the leader, and waits until every node whose lease covers the outcome
    /// can see it.
    pub async fn propose_as_leader(&self, command: pb::Command) -> Proposed {
        if self.leader.leadership().is_none() {
            return Proposed::NotLeader(self.node.other_leader());
        }
        self.node.wait_for_first_quorum().await;
        let (pushed_repository, untagged) = match &command.body {
            Some(Body::PutManifest(put)) => (Some(put.repository.clone()), UntaggedPush::of(put)),
            _ => (None, None),
        };
        if pushed_repository.is_some()
            && let Err(error) = self.node.check_free_space()
        {
            let message = format!("the leader's metadata volume is full: {error}");
            // After `NotLeader`, the sender retries and finds the next leader.
            return if self.placement.will_transfer_when_full() {
                Proposed::NotLeader(None)
            } else {
                Proposed::Decided(refusal(pb::Reason::DiskFull, message))
            };
        }
        let outcome = match self.append(command).await {
            Proposed::Decided(outcome) => outcome,
            other => return other,
        };
        // The proposer must first renew its receipts, the nodes' promises to keep the blobs. That
        // outcome changes no state, so there is nothing for readers to miss.
        if matches!(outcome.result, Some(Outcome::NeedReceipts(_))) {
            return Proposed::Decided(outcome);
        }
        let logged = match pushed_repository.and_then(|name| name.parse().ok()) {
            Some(repository) => self.wait_logged(outcome.index, &repository).await,
            None => true,
        };
        let skips_partial_leases = matches!(outcome.result, Some(Outcome::Done(_)))
            && untagged.is_some_and(|push| {
                matches!(push.affects_local_reads(&self.node.view()), Ok(false))
            });
        let min_coverage = if skips_partial_leases {
            Coverage::Full
        } else {
            Coverage::Partial
        };
        if logged && self.wait_visible(outcome.index, min_coverage).await {
            Proposed::Decided(outcome)
        } else {
            Proposed::Unknown
        }
    }

    /// Waits until the entry is in the logs of as many regions as must store the blobs of
    /// `repository` (A15). Returns `false` if leadership is lost or the policy cannot be read.
    async fn wait_logged(&self, index: u64, repository: &RepositoryName) -> bool {
        let mut updates = self.node.raft.metrics();
        loop {
            let Ok(needed) = self.node.view().ack_needed(repository) else {
                return false;
            };
            if self.is_logged(index, needed) {
                return true;
            }
            if matches!(self.is_logged_where_reachable(index, repository), Ok(true)) {
                return true;
            }
            if self.leader.leadership().is_none() || updates.changed().await.is_err() {
                return false;
            }
        }
    }

    /// Returns whether `repository` has `on-unmet=accept`, and the committed entry is in the logs of as
    /// many regions as are reachable. A node whose metadata volume is stalled counts as unreachable.
    fn is_logged_where_reachable(
        &self,
        index: u64,
        repository: &RepositoryName,
    ) -> io::Result<bool> {
        let view = self.node.view();
        if !view.policy(&repository.into())?.accept_unmet.value {
            return Ok(false);
        }
        let mut nodes = view.nodes()?;
        nodes.retain(|node| node.id == self.node.id() || self.node.peers.may_be_reachable(node.id));
        nodes.retain(|node| !self.node.peers.has_stalled_metadata(node.id));
        let regions = BTreeSet::from_iter(nodes.iter().map(|node| &node.region));
        Ok(self.is_logged(index, regions.len()))
    }

    /// Appends a command to the Raft log and waits until it is applied. The append runs to
    /// completion in its own task, so it holds its permits even if the caller stops waiting.
    async fn append(&self, command: pb::Command) -> Proposed {
        if let Some(message) = self.trials.refusal(&self.node, &command) {
            return Proposed::Decided(refusal(pb::Reason::Invalid, message));
        }
        let kib = u32::try_from(command.encoded_len() / 1024 + 1).unwrap_or(MAX_IN_FLIGHT_KIB);
        let in_flight = self.in_flight.clone();
        let Ok(permits) = in_flight
            .acquire_many_owned(kib.min(MAX_IN_FLIGHT_KIB))
            .await
        else {
            return Proposed::NotLeader(None);
        };
        let raft = self.node.raft.clone();
        let write = self.node.tasks.run_to_completion(async move {
            let result = raft.client_write(command).await;
            drop(permits);
            result
        });
        match write.await {
            Ok(response) => {
                let mut outcome = response.data;
                if outcome.index == 0 {
                    outcome.index = response.log_id.index;
                }
                Proposed::Decided(outcome)
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Proposed::NotLeader(forward.leader_id.map(NodeId))
            }
            Err(_) => Proposed::Unknown,
        }
    }

    /// Waits until every node that may hold a read lease with at least `min_coverage` has applied
    /// `index`, or that lease has expired. Returns `false` if this node loses leadership first. The
    /// next leader waits again.
    pub(in crate::consensus) async fn wait_visible(
        &self,
        index: u64,
        min_coverage: Coverage,
    ) -> bool {
        // The wait is tied to a term, and restarts if this node is re-elected.
        let mut wait = (0, PendingWrite::new(index, min_coverage));
        loop {
            let Some(leadership) = self.leader.leadership() else {
                return false;
            };
            if wait.0 != leadership.term {
                wait = (leadership.term, PendingWrite::new(index, min_coverage));
            }
            let mut applied_changes = leadership.applied_changes.subscribe();
            let mut leader = self.node.leader_changes();
            leadership.record_applied(self.node.id(), *self.node.applied().borrow());
            let members = self.node.members();
            let now = self.node.clock.now();
            let visible = leadership
                .grants()
                .check_visible(&mut wait.1, &members, now);
            let Err(recheck_at) = visible else {
                for node in wait.1.late() {
                    let message = "writes were delayed until a region's read lease expired, because the region \
                        did not confirm that it had applied them";
                    tracing::info!(%node, index, "{message}");
                }
                return true;
            };
            tokio::select! {
                () = tokio::time::sleep(recheck_at.saturating_sub(now)) => {}
                _ = applied_changes.changed() => {}
                _ = leader.changed() => {}
            }
        }
    }

    /// Returns whether the committed entry at `index` is in the logs of at least `regions` regions.
    /// Only the leader knows the logs of other nodes.
    fn is_logged(&self, index: u64, regions: usize) -> bool {
        let metrics = self.node.raft_metrics();
        let membership = &metrics.membership_config;
        // While the arbiter is being removed, the entry may still have been committed with it.
        let committed = metrics.committed_membership_config.membership();
        if enrolled_object(committed).is_none()
            && min_majority_regions(membership.membership()) >= regions
        {
            return true;
        }
        // This includes the leader, which can commit an entry that it has not synced itself.
        let synced = progress(&metrics);
        let has_entry = |id: u64| {
            let mut synced = synced.iter();
            synced.any(|(node, matching, _)| node.0 == id && *matching >= index)
        };
        let holders = membership.nodes().filter(|(id, _)| has_entry(**id));
        let logged_in: BTreeSet<_> = holders.map(|(_, node)| &node.region).collect();
        logged_in.len() >= regions
    }

    /// Advances log time: if this node is the leader, appends a `Tick` with the time since its
    /// election, measured on its own clock.
    pub async fn advance_log_time(&self) {
        let Some(leadership) = self.leader.leadership() else {
            return;
        };
        let elapsed = self.node.clock.now().saturating_sub(leadership.elected_at);
        let tick = pb::Tick {
            term: leadership.term,
            elapsed_ms: u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
            acknowledged: self.acknowledged(),
        };
        let command = pb::Command {
            version: version::min_command_version(
                self.node.view().cluster_version().ok().flatten(),
            ),
            body: Some(Body::Tick(tick)),
            ..pb::Command::default()
        };
        // Ticks are cumulative, so the next one makes up for a lost one.
        let _ = tokio::time::timeout(self.node.tuning.tick_interval, self.append(command)).await;
    }

    /// Returns each member's matching log index, capped at this node's applied index. The next tick
    /// records them, so that a member can detect lost log entries (A18).
    fn acknowledged(&self) -> Vec<pb::Acknowledged> {
        let applied = *self.node.applied().borrow();
        let convert = |(node, matching, _): (NodeId, u64, _)| pb::Acknowledged {
            node: node.0,
            index: matching.min(applied),
        };
        let followers = progress(&self.node.raft_metrics());
        followers.into_iter().map(convert).collect()
    }
}

/// Returns a lower bound for the number of regions in a majority of the voters. A region has two
/// voters during a failover, and the arbiter is a voter without a region.
fn min_majority_regions(members: &Membership) -> usize {
    let voters = members.voter_ids().count();
    let nodes = voter_nodes(members).filter_map(|node| members.get_node(&node.0));
    let regions: BTreeSet<_> = nodes.map(|node| &node.region).collect();
    (voters / 2 + 1).saturating_sub(voters - regions.len())
}

/// Builds the outcome of a command that is refused before it reaches the log.
fn refusal(reason: pb::Reason, message: String) -> pb::Outcome {
    let reason = reason.into();
    let result = Some(Outcome::Refused(pb::Refused { reason, message }));
    pb::Outcome { index: 0, result }
}

/// Returns whether the command's request ID belongs to node `from`.
fn is_from(command: &pb::Command, from: NodeId) -> bool {
    matches!(&command.request, Some(request) if request.node == from.0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::consensus::arbiter::member::{ARBITER, to_member};
    use crate::model::topology::Node;

    #[test]
    fn two_voters_of_one_region_count_as_one_region() {
        let count = |regions: &[&str]| {
            let node = |region: &&str| Node {
                region: region.parse().unwrap(),
                ..Node::default()
            };
            let nodes: BTreeMap<u64, Node> = (1..).zip(regions.iter().map(node)).collect();
            let voters: BTreeSet<u64> = nodes.keys().copied().collect();
            min_majority_regions(&Membership::new(vec![voters], nodes).unwrap())
        };
        assert_eq!(count(&["r1", "r2", "r3"]), 2);
        assert_eq!(count(&["r1", "r2", "r2"]), 1);
        assert_eq!(count(&["r1", "r2", "r2", "r3"]), 2);
    }

    #[test]
    fn the_arbiter_is_not_a_region() {
        let node = |region: &str| Node {
            region: region.parse().unwrap(),
            ..Node::default()
        };
        let nodes = BTreeMap::from([(ARBITER, to_member(7)), (1, node("r1")), (2, node("r2"))]);
        let members = Membership::new(vec![nodes.keys().copied().collect()], nodes).unwrap();
        assert_eq!(min_majority_regions(&members), 1);
    }
}
