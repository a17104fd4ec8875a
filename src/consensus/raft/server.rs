//! Handles the Raft RPCs that peers send to this node: appends, votes, leadership transfers
//! and polls for the applied index.
//!
//! Requests are converted and validated before openraft sees them, because openraft treats some
//! errors as fatal.

use std::io;
use std::sync::Arc;

use openraft::raft::{AppendEntriesRequest, StreamAppendError, TransferLeaderRequest, VoteRequest};
use tonic::Status;

use crate::consensus::leader::leadership::{APPLIED_POLL_TIMEOUT, Leader};
use crate::consensus::node::RaftNode;
use crate::consensus::raft::append_order::AppendOrder;
use crate::consensus::raft::campaign::wait_for_expiring_lease;
use crate::consensus::raft::early_commit::commit_offered;
use crate::consensus::raft::log_matching;
use crate::consensus::raft::types::{
    AppendOutcome, TypeConfig, entry_from_pb, log_id_from_pb, log_id_to_pb, required_vote,
    vote_from_pb, vote_to_pb,
};
use crate::consensus::raft::watch::exit_with_lost_log;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::state::v1::{Blank, LogId as LogIdRecord};

pub fn invalid_argument(error: io::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

pub fn internal_error(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// Handles the Raft RPCs of other nodes.
pub(crate) struct RaftServer {
    pub(in crate::consensus) node: Arc<RaftNode>,
    /// Tracks when this node must withhold its vote.
    pub(in crate::consensus) leader: Arc<Leader>,
    pub(in crate::consensus) append_order: AppendOrder,
}

impl RaftServer {
    /// Handles an append or heartbeat. Exits the process if the leader's record shows that this
    /// node has lost entries that it acknowledged (A18).
    pub async fn serve_append(
        &self,
        request: pb::AppendRequest,
    ) -> Result<pb::AppendResponse, Status> {
        use pb::append_response::Result as Answer;
        self.node.ensure_running()?;
        let last = self.node.log_end();
        if last < request.acknowledged {
            let acknowledged = request.acknowledged;
            let reason = format!(
                "the log ends at entry {last}, but the leader recorded that this node \
                 acknowledged entry {acknowledged}"
            );
            exit_with_lost_log(&self.node, &reason);
        }
        let last_entry = request.entries.last().and_then(|entry| entry.id.as_ref());
        let offered = last_entry.filter(|_| request.is_synced).map(log_id_from_pb);
        let entries = request.entries.into_iter().map(entry_from_pb);
        let entries = entries
            .collect::<io::Result<_>>()
            .map_err(invalid_argument)?;
        let vote = required_vote(request.vote.as_ref()).map_err(invalid_argument)?;
        let is_new_leader =
            log_matching::is_new_leader(&vote, request.committed.as_ref().map(log_id_from_pb));
        let request = AppendEntriesRequest::<TypeConfig> {
            vote,
            prev_log_id: request.previous.as_ref().map(log_id_from_pb),
            entries,
            leader_commit: request.committed.as_ref().map(log_id_from_pb),
        };
        if let Some(previous) = request.prev_log_id
            && previous.index > last
            && previous.leader_id == vote.leader_id
        {
            self.append_order.wait_for(previous).await;
            self.node.ensure_running()?;
        }
        let end = request.last_log_id();
        let append = self.node.raft.append_entries(request);
        let outcome = self.append_order.submit(end, append).await;
        let outcome: AppendOutcome = outcome.map_err(internal_error)?.map_err(Into::into);
        if !matches!(outcome, Err(StreamAppendError::HigherVote(_))) {
            let mut inherited = self.leader.inherited_leases();
            inherited.record_support(self.node.clock.now());
        }
        // Raft may have begun to stop during the sync.
        if let Some(entry) = offered
            && outcome.is_ok()
            && self.node.ensure_running().is_ok()
        {
            commit_offered(&self.node, vote, entry).await;
        }
        let result = match outcome {
            // A follower accepts all entries of a request or none.
            Ok(_) => Answer::Success(Blank {}),
            Err(StreamAppendError::Conflict(_)) => Answer::Conflict(Blank {}),
            Err(StreamAppendError::HigherVote(vote)) => Answer::HigherVote(vote_to_pb(&vote)),
        };
        Ok(pb::AppendResponse {
            result: Some(result),
            synced: is_new_leader.then(|| self.last_synced()).flatten(),
        })
    }

    /// Returns the last synced entry, which lets a new leader skip its search for the match point.
    fn last_synced(&self) -> Option<LogIdRecord> {
        let synced = self.node.log.last_synced();
        let synced =
            synced.inspect_err(|error| tracing::warn!(%error, "failed to read the end of the log"));
        synced.ok().flatten().as_ref().map(log_id_to_pb)
    }

    /// Handles a vote or pre-vote request.
    pub async fn serve_vote(
        &self,
        request: pb::VoteRequest,
        is_pre_vote: bool,
    ) -> Result<pb::VoteResponse, Status> {
        self.node.ensure_running()?;
        let vote = required_vote(request.vote.as_ref()).map_err(invalid_argument)?;
        let last_log = request.last_log.as_ref().map(log_id_from_pb);
        let mut vote_request = VoteRequest::<TypeConfig>::new(vote, last_log);
        if request.leadership_transfer {
            let transfer_from = request.transfer_from.filter(|_| !is_pre_vote);
            vote_request.leadership_transfer_from = transfer_from.as_ref().map(vote_from_pb);
        } else if !self.wait_for_vote_hold().await {
            let metrics = self.node.raft_metrics();
            return Ok(pb::VoteResponse {
                vote: Some(vote_to_pb(&metrics.vote)),
                granted: false,
                last_log: None,
                synced: None,
            });
        }
        let response = if is_pre_vote {
            wait_for_expiring_lease(&self.node).await;
            self.node.raft.pre_vote(vote_request).await
        } else {
            self.node.raft.vote(vote_request).await
        };
        let response = response.map_err(internal_error)?;
        let is_granted = response.vote_granted && !is_pre_vote;
        Ok(pb::VoteResponse {
            vote: Some(vote_to_pb(&response.vote)),
            granted: response.vote_granted,
            last_log: response.last_log_id.as_ref().map(log_id_to_pb),
            synced: is_granted.then(|| self.last_synced()).flatten(),
        })
    }

    /// Waits out the period after its last contact with a leader in which this node withholds its
    /// vote. That leader's read leases, which let nodes serve reads locally, have then nearly
    /// expired. Returns `false` if the node was in contact with a leader again in the meantime.
    async fn wait_for_vote_hold(&self) -> bool {
        let (leader, clock) = (&self.leader, self.node.clock);
        let remaining_hold = || leader.inherited_leases().vote_delay(clock.now());
        let delay = remaining_hold();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        remaining_hold().is_zero()
    }

    /// Handles the leader's announcement of a leadership transfer.
    pub async fn serve_transfer_leader(
        &self,
        request: pb::TransferLeaderRequest,
    ) -> Result<pb::TransferLeaderResponse, Status> {
        use openraft::raft::TransferLeaderError;
        use pb::transfer_leader_response::Result as Answer;
        self.node.ensure_running()?;
        let from = required_vote(request.from.as_ref()).map_err(invalid_argument)?;
        let last_log = request.last_log.as_ref().map(log_id_from_pb);
        if request.to == self.node.id().0 {
            // Must be recorded before this node starts its election.
            let term = from.leader_id.term + 1;
            self.leader.inherited_leases().record_transfer(term);
        }
        let request = TransferLeaderRequest::<TypeConfig>::new(from, request.to, last_log);
        let handled = self.node.raft.handle_transfer_leader(request).await;
        let result = match handled.map_err(internal_error)? {
            Ok(()) => Answer::Accepted(Blank {}),
            Err(TransferLeaderError::VoteChanged { actual, .. }) => {
                Answer::OtherVote(vote_to_pb(&actual))
            }
            Err(TransferLeaderError::LogNotFlushed { actual, .. }) => Answer::Behind(pb::Partial {
                matching: actual.as_ref().map(log_id_to_pb),
            }),
        };
        Ok(pb::TransferLeaderResponse {
            result: Some(result),
        })
    }

    /// Handles the leader's long poll: responds with this node's applied index once it exceeds
    /// `request.above`, or when the poll times out.
    pub async fn serve_applied(&self, request: pb::AppliedRequest) -> pb::AppliedResponse {
        let deadline = tokio::time::Instant::now() + APPLIED_POLL_TIMEOUT;
        let next = request.above.saturating_add(1);
        self.node.wait_applied(next, deadline).await;
        pb::AppliedResponse {
            applied: *self.node.applied().borrow(),
            is_full: self.node.check_free_space().is_err(),
        }
    }
}
