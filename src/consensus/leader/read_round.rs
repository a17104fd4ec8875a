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
use tokio::task::JoinHandle;

use crate::consensus::node::RaftNode;
use crate::consensus::raft::core_state::{inspect, is_quorum};
use crate::consensus::raft::types::{TypeConfig, log_id_to_pb, vote_to_pb};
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
        let read = |state: &RaftState<TypeConfig>| {
            let membership = state.membership_state.effective().clone();
            let committed = state.local_committed().copied();
            (*state.vote_ref(), committed, membership)
        };
        let (vote, committed, membership) = inspect(&self.node.raft, read).await?;
        let own_id = self.node.id().0;
        if !vote.committed || (vote.leader_id.term, vote.leader_id.node_id) != (term, own_id) {
            return None;
        }
        // Until it has committed an entry of its own, a leader does not know the commit index.
        let committed = committed.filter(|entry| entry.leader_id == vote.leader_id)?;
        let heartbeat = peer::AppendRequest {
            vote: Some(vote_to_pb(&vote)),
            committed: Some(log_id_to_pb(&committed)),
            ..peer::AppendRequest::default()
        };
        let mut responses = FuturesUnordered::new();
        for (to, _) in round_trips {
            if membership.voter_ids().any(|voter| voter == to.0) {
                responses.extend(self.send(to, heartbeat.clone()));
            }
        }
        let mut confirmed = BTreeSet::from([own_id]);
        while !is_quorum(membership.membership(), &confirmed) {
            if let Ok(Some(voter)) = responses.next().await? {
                confirmed.insert(voter.0);
            }
        }
        Some(committed.index)
    }

    /// Returns whether a quorum has responded within an election timeout. Heartbeats reset election
    /// timers, so a leader that can send but not receive must stop sending them.
    fn has_recent_quorum(&self) -> bool {
        let timeout = Duration::from_millis(self.node.raft.config().election_timeout_max);
        let responded_at = self.node.raft_metrics().last_quorum_acked;
        responded_at.is_some_and(|at| at.elapsed() < timeout)
    }

    /// Sends a heartbeat unless too many are in flight. The task returns `to` if that node accepts.
    ///
    /// The call outlives its round, because HTTP/2 servers close a connection on which many requests
    /// are canceled.
    fn send(
        &self,
        to: NodeId,
        heartbeat: peer::AppendRequest,
    ) -> Option<JoinHandle<Option<NodeId>>> {
        let permit = self.in_flight.clone().try_acquire_owned().ok()?;
        let peers = self.node.peers.clone();
        Some(self.node.tasks.spawn(async move {
            let call = peers.append(to, Channel::Votes, heartbeat, HEARTBEAT_TIMEOUT);
            let response = call.await;
            drop(permit);
            matches!(response.ok()?.result, Some(Answer::Success(_))).then_some(to)
        }))
    }
}
