//! Answers the leader's appends to the arbiter, and records what real followers have confirmed.
//!
//! A leader is *alone* after a confirmed write that names it as the holder. Only then does the
//! arbiter acknowledge anything, so otherwise every commit needs both voters. Being alone is never
//! stored, and lapses unless another such write renews it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::consensus::raft::types::{LeaderId, LogId};
use crate::model::fault::Fault;
use crate::model::topology::NodeId;
use crate::util::clock::Clock;

/// How long a leader is alone after it sent its last confirmed write. `roadstead recover` relies on
/// this to tell a destroyed holder from one that is cut off.
pub(super) const MAX_TIME_ALONE: Duration = Duration::from_secs(30);
/// The age of that write at which the leader repeats it.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// How long a call waits for this node to be alone. A waiting append blocks log purges, and a call
/// that failed at once would be retried in a busy loop.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// One leader's use of one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tenure {
    pub leader: LeaderId,
    pub object: u64,
}

/// What a follower has confirmed to one leader.
#[derive(Clone, Copy)]
struct Confirmed {
    leader: LeaderId,
    /// When the latest answered request was sent.
    sent_at: Instant,
    matched: Option<LogId>,
}

/// The arbiter's part in log replication.
pub(crate) struct Acknowledgments {
    clock: Clock,
    /// The last entry that this node has synced.
    synced: watch::Receiver<Option<LogId>>,
    /// The tenure in which this node is alone, and when it sent the write that made it so.
    alone: watch::Sender<Option<(Tenure, Duration)>>,
    confirmed: watch::Sender<BTreeMap<NodeId, Confirmed>>,
}

impl Acknowledgments {
    pub fn new(clock: Clock, synced: watch::Receiver<Option<LogId>>) -> Acknowledgments {
        Acknowledgments {
            clock,
            synced,
            alone: watch::Sender::default(),
            confirmed: watch::Sender::default(),
        }
    }

    pub(super) fn synced(&self) -> Option<LogId> {
        *self.synced.borrow()
    }

    fn is_younger(
        &self,
        alone: Option<(Tenure, Duration)>,
        tenure: Tenure,
        max_age: Duration,
    ) -> bool {
        alone.is_some_and(|(held, sent_at)| held == tenure && self.clock.now() < sent_at + max_age)
    }

    pub(super) fn is_alone(&self, tenure: Tenure) -> bool {
        self.is_younger(*self.alone.borrow(), tenure, MAX_TIME_ALONE)
    }

    /// Returns whether this node is alone, and need not renew that yet.
    pub(super) fn is_renewed(&self, tenure: Tenure) -> bool {
        self.is_younger(*self.alone.borrow(), tenure, RENEWAL_INTERVAL)
    }

    /// Records a confirmed write that names this node as the holder, and was sent after `sent_at`.
    pub(super) fn begin_alone(&self, tenure: Tenure, sent_at: Duration) {
        self.alone.send_replace(Some((tenure, sent_at)));
    }

    pub(super) fn end_alone(&self) {
        self.alone.send_replace(None);
    }

    /// Returns whether the arbiter acknowledges an append, heartbeat or snapshot that ends with
    /// `last`. A refusal must become an error, because openraft takes any response as proof of leadership.
    pub async fn acknowledge(&self, tenure: Tenure, last: Option<LogId>) -> bool {
        let last = last.filter(|_| !Fault::ArbiterAcknowledgesUnsynced.is_injected());
        let (mut synced, mut alone) = (self.synced.clone(), self.alone.subscribe());
        let ready = async {
            // Otherwise the follower and the arbiter could commit an entry that the holder still loses.
            let is_synced = synced.wait_for(|synced| *synced >= last).await.is_ok();
            let is_alone = |alone: &Option<_>| self.is_younger(*alone, tenure, MAX_TIME_ALONE);
            is_synced && alone.wait_for(is_alone).await.is_ok()
        };
        tokio::time::timeout(MAX_WAIT, ready).await == Ok(true)
    }

    /// Records that a follower accepted an append or heartbeat, which was sent after `sent_at`.
    pub fn record_reply(
        &self,
        leader: LeaderId,
        follower: NodeId,
        sent_at: Instant,
        matched: Option<LogId>,
    ) {
        let reply = Confirmed {
            leader,
            sent_at,
            matched,
        };
        self.confirmed.send_modify(|all| {
            let known = all.entry(follower).or_insert(reply);
            if known.leader == leader {
                known.sent_at = known.sent_at.max(sent_at);
                known.matched = known.matched.max(matched);
            } else if known.leader < leader {
                *known = reply;
            }
        });
    }

    /// Returns whether, within `timeout`, `follower` has the log up to `last` and has accepted a
    /// request that was sent after now. That request starts its vote hold after every earlier lease.
    pub(super) async fn is_confirmed_by(
        &self,
        leader: LeaderId,
        follower: NodeId,
        last: Option<LogId>,
        timeout: Duration,
    ) -> bool {
        let now = Instant::now();
        let mut replies = self.confirmed.subscribe();
        let confirmed = replies.wait_for(|all| {
            all.get(&follower).is_some_and(|known| {
                let is_fresh = known.sent_at > now || Fault::CountsOldReplies.is_injected();
                let has_log = known.matched >= last || Fault::CountsLaggingReplies.is_injected();
                known.leader == leader && is_fresh && has_log
            })
        });
        matches!(tokio::time::timeout(timeout, confirmed).await, Ok(Ok(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: LeaderId = LeaderId {
        term: 3,
        node_id: 1,
    };
    const TENURE: Tenure = Tenure {
        leader: LEADER,
        object: 7,
    };
    const FOLLOWER: NodeId = NodeId(2);
    const STEP: Duration = Duration::from_millis(100);

    fn entry(index: u64) -> Option<LogId> {
        Some(LogId::new(LEADER, index))
    }

    /// Returns the state of a leader that has just become alone, and has synced entry 5.
    fn alone() -> (Acknowledgments, watch::Sender<Option<LogId>>) {
        let synced = watch::Sender::new(entry(5));
        let arbiter = Acknowledgments::new(Clock::simulated(), synced.subscribe());
        arbiter.begin_alone(TENURE, Duration::ZERO);
        (arbiter, synced)
    }

    #[tokio::test(start_paused = true)]
    async fn acknowledges_only_synced_entries() {
        let (arbiter, synced) = alone();
        assert!(arbiter.acknowledge(TENURE, entry(5)).await);
        assert!(!arbiter.acknowledge(TENURE, entry(6)).await);
        let sync = async {
            tokio::time::sleep(STEP).await;
            synced.send_replace(entry(6));
        };
        let (is_acknowledged, ()) = tokio::join!(arbiter.acknowledge(TENURE, entry(6)), sync);
        assert!(is_acknowledged);
    }

    #[tokio::test(start_paused = true)]
    async fn acknowledges_nothing_that_is_synced_after_the_leader_was_alone() {
        let (arbiter, synced) = alone();
        let sync = async {
            tokio::time::sleep(STEP).await;
            arbiter.end_alone();
            synced.send_replace(entry(6));
        };
        let (is_acknowledged, ()) = tokio::join!(arbiter.acknowledge(TENURE, entry(6)), sync);
        assert!(!is_acknowledged);
    }

    #[tokio::test(start_paused = true)]
    async fn being_alone_belongs_to_one_term_and_object() {
        let (arbiter, _synced) = alone();
        let leader = LeaderId { term: 4, ..LEADER };
        for other in [
            Tenure { leader, ..TENURE },
            Tenure {
                object: 8,
                ..TENURE
            },
        ] {
            assert!(!arbiter.acknowledge(other, None).await, "{other:?}");
        }
        assert!(arbiter.acknowledge(TENURE, None).await);
    }

    #[tokio::test(start_paused = true)]
    async fn being_alone_lapses_without_a_renewal() {
        let (arbiter, _synced) = alone();
        assert!(arbiter.is_renewed(TENURE));
        tokio::time::advance(MAX_TIME_ALONE - STEP).await;
        assert!(!arbiter.is_renewed(TENURE));
        assert!(arbiter.acknowledge(TENURE, None).await);
        tokio::time::advance(STEP).await;
        assert!(!arbiter.acknowledge(TENURE, None).await);
        // The time counts from the request, so a late response renews nothing.
        arbiter.begin_alone(TENURE, Duration::ZERO);
        assert!(!arbiter.is_alone(TENURE));
    }

    /// Returns whether one reply confirms entry 5. Its request is sent `delay` after the wait begins.
    async fn confirms(leader: LeaderId, follower: NodeId, delay: Duration, index: u64) -> bool {
        let (arbiter, _synced) = alone();
        let sent_at = Instant::now() + delay;
        let reply = async {
            tokio::time::sleep(STEP * 2).await;
            arbiter.record_reply(leader, follower, sent_at, entry(index));
        };
        let confirmed = arbiter.is_confirmed_by(LEADER, FOLLOWER, entry(5), STEP * 10);
        let (is_confirmed, ()) = tokio::join!(confirmed, reply);
        is_confirmed
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_fresh_reply_with_the_whole_log_confirms() {
        assert!(confirms(LEADER, FOLLOWER, STEP, 5).await);
        assert!(!confirms(LEADER, FOLLOWER, STEP, 4).await, "it lags");
        assert!(!confirms(LEADER, FOLLOWER, Duration::ZERO, 5).await, "old");
        assert!(!confirms(LEADER, NodeId(3), STEP, 5).await, "a learner");
        let earlier = LeaderId { term: 2, ..LEADER };
        assert!(!confirms(earlier, FOLLOWER, STEP, 5).await);
    }
}
