//! Confirms this node's leadership for a read in one round trip.
//!
//! openraft has at most one heartbeat in flight per follower, and on a long link there nearly always
//! is one. Its quorum round then takes up to two round trips. The rounds here send their own
//! heartbeats immediately, and prove the same: a quorum accepted this leader after the read began.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::RaftState;
use openraft::async_runtime::Instant as _;
use tokio::sync::Semaphore;

use crate::consensus::node::RaftNode;
use crate::consensus::raft::core_state::{inspect, is_quorum};
use crate::consensus::raft::types::{
    LogId, StoredMembership, TypeConfig, Vote, log_id_to_pb, vote_to_pb,
};
use crate::model::fault::Fault;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::peer::v1::append_response::Result as Answer;
use crate::model::topology::NodeId;
use crate::net::peers::Channel;

/// If all links are faster than this, a round would save too little to justify its messages.
const MIN_ROUND_TRIP: Duration = Duration::from_millis(10);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_HEARTBEATS_IN_FLIGHT: usize = 64;

/// Runs quorum rounds beside those of openraft.
pub(super) struct ReadRounds {
    node: Arc<RaftNode>,
    in_flight: Arc<Semaphore>,
}

impl ReadRounds {
    pub fn new(node: Arc<RaftNode>) -> ReadRounds {
        let in_flight = Arc::new(Semaphore::new(MAX_HEARTBEATS_IN_FLIGHT));
        ReadRounds { node, in_flight }
    }

    /// Returns the commit index once a quorum has confirmed that this node leads `term`. Returns
    /// `None` if the round fails or is skipped, which leaves the decision to openraft's round.
    pub async fn confirm(&self, term: u64) -> Option<u64> {
        let round_trips = self.node.peers.round_trips();
        let is_near = round_trips.iter().all(|(_, time)| *time < MIN_ROUND_TRIP);
        if is_near || !self.has_recent_quorum() {
            return None;
        }
        let read = |state: &RaftState<TypeConfig>| Round {
            vote: *state.vote_ref(),
            committed: state.local_committed().copied(),
            membership: state.membership_state.effective().clone(),
        };
        let round = inspect(&self.node.raft, read).await?;
        let reachable: Vec<NodeId> = round_trips.into_iter().map(|(node, _)| node).collect();
        let send = |to: NodeId, heartbeat: peer::AppendRequest| self.send(to, heartbeat);
        round.run(self.node.id(), term, reachable, send).await
    }

    /// Returns whether a quorum has responded within an election timeout. Heartbeats reset election
    /// timers, so a leader that can send but not receive must stop sending them.
    fn has_recent_quorum(&self) -> bool {
        let timeout = Duration::from_millis(self.node.raft.config().election_timeout_max);
        let responded_at = self.node.raft_metrics().last_quorum_acked;
        responded_at.is_some_and(|at| at.elapsed() < timeout)
    }

    /// Sends a heartbeat unless too many are in flight, and returns the response if there is one.
    ///
    /// The call outlives its round, because HTTP/2 servers close a connection on which many requests
    /// are canceled.
    async fn send(&self, to: NodeId, heartbeat: peer::AppendRequest) -> Option<Answer> {
        let permit = self.in_flight.clone().try_acquire_owned().ok()?;
        let peers = self.node.peers.clone();
        let task = self.node.tasks.spawn(async move {
            let call = peers.append(to, Channel::Votes, heartbeat, HEARTBEAT_TIMEOUT);
            let response = call.await;
            drop(permit);
            response.ok()?.result
        });
        task.await.ok()?
    }
}

/// One quorum round, with this node's Raft state from after the read began.
struct Round {
    vote: Vote,
    committed: Option<LogId>,
    membership: Arc<StoredMembership>,
}

impl Round {
    /// Sends a heartbeat to each `reachable` voter, and returns the commit index once a quorum has
    /// accepted `own_id` as the leader of `term`.
    async fn run<F: Future<Output = Option<Answer>>>(
        self,
        own_id: NodeId,
        term: u64,
        reachable: Vec<NodeId>,
        send: impl Fn(NodeId, peer::AppendRequest) -> F,
    ) -> Option<u64> {
        let leader = self.vote.leader_id;
        if !self.vote.committed || (leader.term, leader.node_id) != (term, own_id.0) {
            return None;
        }
        // Until it has committed an entry of its own, a leader does not know the commit index.
        let committed = self.committed.filter(|entry| entry.leader_id == leader)?;
        let heartbeat = peer::AppendRequest {
            vote: Some(vote_to_pb(&self.vote)),
            committed: Some(log_id_to_pb(&committed)),
            ..peer::AppendRequest::default()
        };
        let mut responses = FuturesUnordered::new();
        for to in reachable {
            if self.membership.voter_ids().any(|voter| voter == to.0) {
                let response = send(to, heartbeat.clone());
                responses.push(async move { (to, response.await) });
            }
        }
        let mut confirmed = BTreeSet::from([own_id.0]);
        while !is_quorum(self.membership.membership(), &confirmed) {
            let (voter, response) = responses.next().await?;
            if matches!(response, Some(Answer::Success(_)))
                || Fault::CountsRejectedHeartbeats.is_injected()
            {
                confirmed.insert(voter.0);
            }
        }
        Some(committed.index)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use futures_util::FutureExt;

    use super::*;
    use crate::consensus::raft::types::{Membership, log_id_from_pb, vote_from_pb};
    use crate::model::proto::state::v1 as pb;
    use crate::model::topology::Node;

    const TERM: u64 = 2;
    const COMMIT_INDEX: u64 = 7;

    #[derive(Clone, Copy)]
    enum Peer {
        Accepts,
        FollowsLaterLeader,
        Unreachable,
        Silent,
    }

    use Peer::{Accepts, FollowsLaterLeader, Silent, Unreachable};

    fn vote(term: u64, node: u64, committed: bool) -> pb::Vote {
        pb::Vote {
            term,
            node,
            committed,
        }
    }

    /// Returns a round among voters 1 to 5 and learner 6. `vote` created the last committed entry.
    fn round(vote: pb::Vote) -> Round {
        let nodes: BTreeMap<u64, Node> = (1..=6).map(|id| (id, Node::default())).collect();
        let voters: BTreeSet<u64> = (1..=5).collect();
        let membership = Membership::new(vec![voters], nodes).unwrap();
        let (term, node, index) = (vote.term, vote.node, COMMIT_INDEX);
        Round {
            vote: vote_from_pb(&vote),
            committed: Some(log_id_from_pb(&pb::LogId { term, node, index })),
            membership: Arc::new(StoredMembership::new(None, membership)),
        }
    }

    /// Runs `round` on node 1, with `peers` as nodes 2 to 6. Returns the index if the round confirms
    /// it without a silent peer.
    fn confirm(round: Round, peers: [Peer; 5]) -> Option<u64> {
        let send = |to: NodeId, heartbeat: peer::AppendRequest| async move {
            assert_eq!(heartbeat.vote, Some(vote(TERM, 1, true)));
            match peers[to.0 as usize - 2] {
                Accepts => Some(Answer::Success(pb::Blank {})),
                FollowsLaterLeader => Some(Answer::HigherVote(vote(TERM + 1, 2, true))),
                Unreachable => None,
                Silent => std::future::pending().await,
            }
        };
        let run = round.run(NodeId(1), TERM, (2..=6).map(NodeId).collect(), send);
        run.now_or_never().flatten()
    }

    #[test]
    fn confirms_only_with_quorum_of_voters() {
        let check = |peers| confirm(round(vote(TERM, 1, true)), peers);
        let quorum = [Silent, Accepts, Unreachable, Accepts, Silent];
        assert_eq!(check(quorum), Some(COMMIT_INDEX));
        for others in [Unreachable, Silent, FollowsLaterLeader] {
            assert_eq!(check([others; 5]), None);
            let with_learner = [Accepts, others, others, others, Accepts];
            assert_eq!(check(with_learner), None);
        }
    }

    #[test]
    fn confirms_only_for_established_leader_of_term() {
        let check = |round| confirm(round, [Accepts; 5]);
        assert_eq!(check(round(vote(TERM, 1, true))), Some(COMMIT_INDEX));
        assert_eq!(check(round(vote(TERM, 1, false))), None, "a candidate");
        assert_eq!(check(round(vote(TERM, 2, true))), None, "deposed");
        assert_eq!(check(round(vote(TERM + 1, 1, true))), None, "reelected");
        let new_leader = Round {
            vote: vote_from_pb(&vote(TERM, 1, true)),
            ..round(vote(TERM - 1, 2, true))
        };
        assert_eq!(check(new_leader), None, "no entry of its own is committed");
    }
}
