//! Lets a follower commit entries without waiting a round trip for the leader's commit index.
//!
//! Raft commits an entry once a quorum has synced it in the term of the leader that created it. With
//! up to three voters, the leader and one follower are a quorum. The leader therefore *offers* the
//! entries of an append that it has synced, and the follower commits them after its own sync.
//!
//! A follower can then apply an entry before the leader knows that it is committed, so a read index
//! must cover every offered entry (invariant A28).

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::RaftState;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;

use crate::consensus::node::RaftNode;
use crate::consensus::raft::core_state::{inspect, is_quorum};
use crate::consensus::raft::types::{LogId, TypeConfig, Vote};
use crate::model::fault::Fault;
use crate::util::locks::Locked;

/// With more voters, two nodes are not a quorum.
const MAX_VOTERS: usize = 3;
/// On a faster link, waiting for the leader's sync would cost about as much as it saves.
const MIN_ROUND_TRIP: Duration = Duration::from_millis(10);
/// An append waits for the leader's sync for at most its round-trip time divided by this.
const SYNC_WAIT_DIVISOR: u32 = 4;

/// Decides which entries the leader offers, and remembers the last one.
pub struct Offers {
    /// The last entry that this node has synced.
    synced: watch::Receiver<Option<LogId>>,
    /// Only avoids useless offers. Followers check the membership themselves.
    is_enabled: AtomicBool,
    last: Mutex<Option<LogId>>,
}

impl Offers {
    pub fn new(synced: watch::Receiver<Option<LogId>>) -> Offers {
        Offers {
            synced,
            is_enabled: AtomicBool::new(false),
            last: Mutex::new(None),
        }
    }

    pub fn set_voter_count(&self, voters: usize) {
        self.is_enabled
            .store(voters <= MAX_VOTERS, Ordering::Relaxed);
    }

    /// Returns whether an append that ends with `entry` may offer it, and records the offer. On a
    /// link with a long `round_trip`, waits briefly for this node's sync.
    pub async fn offer(&self, entry: LogId, round_trip: Duration) -> bool {
        if !self.is_enabled.load(Ordering::Relaxed) {
            return false;
        }
        let mut synced = self.synced.clone();
        if round_trip >= MIN_ROUND_TRIP {
            let sync = synced.wait_for(|synced| *synced >= Some(entry));
            let _ = tokio::time::timeout(round_trip / SYNC_WAIT_DIVISOR, sync).await;
        }
        let is_synced = *synced.borrow() >= Some(entry);
        if is_synced {
            let mut last = self.last.locked();
            *last = (*last).max(Some(entry));
        }
        is_synced
    }

    /// Returns the index of the last entry of `term` that was offered, or 0 if there is none.
    pub fn last_index(&self, term: u64) -> u64 {
        let last = *self.last.locked();
        let last = last.filter(|entry| entry.leader_id.term == term);
        last.map_or(0, |entry| entry.index)
    }
}

/// Commits the log up to `entry` if this node and the leader are a quorum. The leader with `vote`
/// must have offered the entry, and this node must have accepted and synced it.
pub(crate) async fn commit_offered(node: &RaftNode, vote: Vote, entry: LogId) {
    // A later leader can replace an entry that a quorum synced only after the entry's term.
    if entry.leader_id != vote.leader_id {
        return;
    }
    let pair = BTreeSet::from([vote.leader_id.node_id, node.id().0]);
    let is_committed = move |state: &RaftState<TypeConfig>| {
        let membership = state.membership_state.effective();
        *state.vote_ref() == vote
            && membership.log_id() == state.membership_state.committed().log_id()
            && (is_quorum(membership.membership(), &pair)
                || Fault::CommitsWithoutQuorum.is_injected())
    };
    if inspect(&node.raft, is_committed).await == Some(true) {
        let notice = AppendEntriesRequest::<TypeConfig> {
            vote,
            prev_log_id: Some(entry),
            entries: Vec::new(),
            leader_commit: Some(entry),
        };
        // If this fails, the leader's commit index arrives later.
        let _ = node.raft.append_entries(notice).await;
    }
}
