//! What this node knows about one peer's log and responsiveness, shared by all Raft connections to
//! that peer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;

use crate::consensus::raft::log_matching::SyncedLog;
use crate::consensus::raft::types::{LogId, Vote};
use crate::util::locks::Locked;

/// How long to wait for an outstanding vote response if the round-trip time is unknown.
pub const DEFAULT_VOTE_WAIT: Duration = Duration::from_millis(100);

/// The known log position and responsiveness of one peer. Cheap to clone.
#[derive(Clone, Default)]
pub struct FollowerState(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Set when an append gets no response, and cleared by any later append or heartbeat response.
    is_unresponsive: watch::Sender<bool>,
    /// The highest committed index that the peer acknowledged. Committed entries are never
    /// truncated, so this stays valid across terms, and a shorter log means lost entries (A18).
    acknowledged: AtomicU64,
    /// The last synced entry that the peer reported.
    synced: Mutex<Option<SyncedLog>>,
    /// The number of vote requests that the peer has not answered yet.
    pending_votes: watch::Sender<usize>,
}

/// Counts a vote request as outstanding until it is dropped.
pub struct PendingVote<'a>(&'a watch::Sender<usize>);

impl Drop for PendingVote<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|pending| *pending -= 1);
    }
}

impl FollowerState {
    pub fn acknowledged(&self) -> u64 {
        self.0.acknowledged.load(Ordering::Acquire)
    }

    /// Records that the peer's log matches up to `matching`, capped at the commit index.
    pub fn record_acknowledged(&self, matching: Option<LogId>, committed: Option<LogId>) {
        if let (Some(matching), Some(committed)) = (matching, committed) {
            let index = matching.index.min(committed.index);
            self.0.acknowledged.fetch_max(index, Ordering::AcqRel);
        }
    }

    /// Records the last synced entry that the peer reported after accepting `vote`.
    ///
    /// Responses to heartbeats, appends and votes can arrive out of order. An older report is
    /// ignored, or the leader would conclude that the peer lacks an entry that it has.
    pub fn record_synced(&self, vote: &Vote, last: Option<LogId>) {
        let Some(last) = last else {
            return;
        };
        let mut synced = self.0.synced.locked();
        let is_older = |known: &SyncedLog| {
            let (known_term, term) = (known.vote.leader_id.term, vote.leader_id.term);
            known_term > term || (known_term == term && known.last >= last)
        };
        if !synced.as_ref().is_some_and(is_older) {
            *synced = Some(SyncedLog { vote: *vote, last });
        }
    }

    pub fn synced(&self) -> Option<SyncedLog> {
        *self.0.synced.locked()
    }

    pub fn begin_vote_request(&self) -> PendingVote<'_> {
        self.0.pending_votes.send_modify(|pending| *pending += 1);
        PendingVote(&self.0.pending_votes)
    }

    /// Waits until the peer has answered all outstanding vote requests, or `timeout` elapses.
    pub async fn wait_for_votes(&self, timeout: Duration) {
        let mut pending = self.0.pending_votes.subscribe();
        let answered = pending.wait_for(|pending| *pending == 0);
        let _ = tokio::time::timeout(timeout, answered).await;
    }

    /// Records whether the peer has left an append unanswered, and not responded since.
    pub fn set_unresponsive(&self, is_unresponsive: bool) {
        self.0.is_unresponsive.send_if_modified(|current| {
            std::mem::replace(current, is_unresponsive) != is_unresponsive
        });
    }

    /// Waits until the peer has responded to anything since its last unanswered append. Returns
    /// `false` if `timeout` elapses first.
    pub async fn wait_until_responsive(&self, timeout: Duration) -> bool {
        let mut changes = self.0.is_unresponsive.subscribe();
        let cleared = changes.wait_for(|is_unresponsive| !is_unresponsive);
        tokio::time::timeout(timeout, cleared).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::consensus::raft::types::{log_id_from_pb, vote_from_pb};
    use crate::model::proto::state::v1 as state;

    const LONG_TIMEOUT: Duration = Duration::from_secs(5);

    #[test]
    fn ignores_delayed_log_reports() {
        let vote = |term, committed| {
            let node = 1;
            vote_from_pb(&state::Vote {
                term,
                node,
                committed,
            })
        };
        let id = |term, index| {
            let node = 1;
            log_id_from_pb(&state::LogId { term, node, index })
        };
        let follower = FollowerState::default();
        let record = |vote, last| {
            follower.record_synced(&vote, Some(last));
            follower.synced().unwrap().last
        };
        assert_eq!(record(vote(54, false), id(53, 1880)), id(53, 1880));
        // The log was truncated.
        assert_eq!(record(vote(54, true), id(54, 1877)), id(54, 1877));
        // A delayed heartbeat response from before the append.
        assert_eq!(record(vote(54, true), id(53, 1876)), id(54, 1877));
        assert_eq!(record(vote(53, true), id(53, 1900)), id(54, 1877));
        assert_eq!(record(vote(55, false), id(53, 1876)), id(53, 1876));
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_pending_votes_until_timeout() {
        let follower = FollowerState::default();
        let started_at = Instant::now();
        follower.wait_for_votes(LONG_TIMEOUT).await;
        assert!(started_at.elapsed().is_zero(), "no vote was requested");

        let (first, second) = (follower.begin_vote_request(), follower.begin_vote_request());
        follower.wait_for_votes(DEFAULT_VOTE_WAIT).await;
        assert_eq!(started_at.elapsed(), DEFAULT_VOTE_WAIT, "timed out");

        let votes = async {
            drop(first);
            tokio::time::sleep(DEFAULT_VOTE_WAIT).await;
            drop(second);
        };
        tokio::join!(follower.wait_for_votes(LONG_TIMEOUT), votes);
        let elapsed = started_at.elapsed();
        assert_eq!(elapsed, DEFAULT_VOTE_WAIT * 2, "both votes arrived");
    }
}
