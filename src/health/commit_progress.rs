//! Detects a leader that commits nothing although a quorum answers its heartbeats.
//!
//! Heartbeats are small and have their own connection. A path that drops large packets passes them,
//! but blocks the log at its first large entry.

use std::time::{Duration, Instant};

use crate::consensus::RaftStatus;
use crate::consensus::findings::CommitWait;
use crate::model::topology::NodeId;

/// Shorter than the time for which a push waits, and longer than the deadline of an append.
const MAX_COMMIT_WAIT: Duration = Duration::from_secs(10);

/// Records the state of the node `local` in `wait`, and returns whether its writes have stalled.
pub(super) fn observe(
    wait: &mut Option<CommitWait>,
    raft: &RaftStatus,
    local: NodeId,
    now: Instant,
) -> bool {
    if raft.leader != Some(local) || !raft.writable || raft.last_log <= raft.applied {
        *wait = None;
        return false;
    }
    wait.take_if(|wait| (wait.term, wait.applied) != (raft.term, raft.applied));
    let wait = wait.get_or_insert(CommitWait {
        term: raft.term,
        applied: raft.applied,
        since: now,
    });
    now.saturating_duration_since(wait.since) >= MAX_COMMIT_WAIT
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: NodeId = NodeId(1);

    fn waiting_leader() -> RaftStatus {
        RaftStatus {
            leader: Some(LOCAL),
            term: 2,
            applied: 7,
            last_log: 9,
            voters: Vec::new(),
            has_arbiter: false,
            members: Vec::new(),
            writable: true,
            progress: Vec::new(),
        }
    }

    #[test]
    fn only_an_uninterrupted_wait_with_a_quorum_is_a_stall() {
        type Change = fn(&mut RaftStatus);
        let changes: [(&str, Change, bool); 7] = [
            ("none", |_| (), true),
            ("more entries", |raft| raft.last_log = 12, true),
            ("progress", |raft| raft.applied = 8, false),
            ("nothing to commit", |raft| raft.last_log = 7, false),
            ("a new term", |raft| raft.term = 3, false),
            ("no quorum", |raft| raft.writable = false, false),
            ("a follower", |raft| raft.leader = Some(NodeId(2)), false),
        ];
        for (case, change, is_stalled) in changes {
            let (mut wait, start) = (None, Instant::now());
            let mut changed = waiting_leader();
            change(&mut changed);
            assert!(!observe(&mut wait, &waiting_leader(), LOCAL, start));
            assert!(!observe(
                &mut wait,
                &changed,
                LOCAL,
                start + MAX_COMMIT_WAIT / 2
            ));
            let found = observe(&mut wait, &waiting_leader(), LOCAL, start + MAX_COMMIT_WAIT);
            assert_eq!(found, is_stalled, "{case}");
        }
    }
}
