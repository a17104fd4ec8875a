//! The read path: serves reads from local state, and reports whether they may be stale.
//!
//! A *read lease* is the leader's short-lived promise not to acknowledge a write before this node
//! has applied it (invariant A9). The node renews it continuously. A distant node's lease is
//! *partial*, and makes no such promise for untagged pushes.
//!
//! A read is consistent if the node holds a read lease, or if the leader confirms the node's state.
//! In the first case, the read takes the lease deadline before it opens its view of the state. In
//! the second, it opens the view after the leader has answered a request that was sent after the
//! read began.
//!
//! Concurrent reads share a request only if they began before it was sent. A response counts only
//! once its index has been applied on this node.
//!
//! A read that needs the leader waits while an election may be in progress (P5). It fails
//! immediately on a node that is isolated from a majority, or that cannot apply log entries.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::consensus::arbiter::member::ARBITER;
use crate::consensus::error::Error;
use crate::consensus::leader::leadership::Leader;
use crate::consensus::lease::coverage::Coverage;
use crate::consensus::lease::downtime;
use crate::consensus::lease::holder::HeldLease;
use crate::consensus::node::{LogState, RaftNode};
use crate::db::kv::tree::Tree;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::peer::v1::commit_index_response::Result as Answer;
use crate::model::topology::NodeId;
use crate::state::query::view::View;
use crate::util::backoff::Backoff;
use crate::util::budget::Budget;
use crate::util::locks::Locked;
use crate::util::loops::Source;
use crate::util::telemetry::LeaderQueryKind;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// How long a read waits for one confirmation from the leader before it retries.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a node requests a lease.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// A response that takes longer than this could hardly be applied before the lease expires.
const RENEW_TIMEOUT: Duration = Duration::from_millis(1500);

/// Replaces the timeouts of a confirmation on a remote learner, which may be seconds away.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(4);
/// The time that a node needs to notice a broken link and to connect through a relay.
const RELAY_SETUP_TIME: Duration = Duration::from_secs(5);

const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a stopping node tries to tell the leader that it has released its lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of concurrent read index requests. Reads that arrive meanwhile are batched.
const MAX_CONCURRENT_REQUESTS: usize = 4;

/// The maximum number of reads waiting for a read index. Further reads are marked as stale.
const MAX_QUEUED_READS: usize = 4096;

/// A read that is waiting for the leader's confirmation.
pub struct ReadIndexRequest {
    /// The label of the request in metrics.
    kind: &'static str,
    timeout: Duration,
    reply: oneshot::Sender<Option<ReadIndex>>,
}

/// A node that has applied `index` has every write that was acknowledged before `sent_at`.
#[derive(Clone, Copy)]
struct ReadIndex {
    index: u64,
    sent_at: Duration,
    /// The coverage of the lease, if one was requested.
    coverage: Coverage,
}

/// The result of a read, and whether it may be stale.
#[derive(Debug)]
pub struct Read<T> {
    pub value: T,
    /// `None` if the value reflects every write that was acknowledged before the read began. Otherwise,
    /// the time since this node was last known to be up to date. A read under a partial lease can
    /// lack untagged pushes in either case.
    pub staleness: Option<Duration>,
    /// The value reflects at least the log entries up to this index.
    pub applied_index: u64,
}

/// Tracks for how long the leader has failed to confirm this node's state.
///
/// The age of the last confirmation would not do: after the process was paused, that age is high
/// although the node has not tried to reach the leader yet.
#[derive(Default)]
struct Confirmations {
    has_succeeded: bool,
    failing_since: Option<Duration>,
    /// Since when every failed renewal has also found an obstacle to a failover.
    obstructed_since: Option<Duration>,
}

impl Confirmations {
    fn record_success(&mut self) {
        (self.has_succeeded, self.failing_since) = (true, None);
        self.obstructed_since = None;
    }

    /// Records whether a failed lease renewal has found an obstacle to a failover.
    fn record_obstacle(&mut self, has_obstacle: bool, now: Duration) {
        self.obstructed_since = has_obstacle.then_some(self.obstructed_since.unwrap_or(now));
    }

    fn are_obstructed_for(&self, duration: Duration, now: Duration) -> bool {
        self.obstructed_since.is_some_and(|at| now >= at + duration)
    }

    /// Records a failed lease renewal that began at `started_at`.
    fn record_failure(&mut self, started_at: Duration, now: Duration) {
        // A renewal exceeds its timeout only if the process was paused.
        let since = started_at.max(now.saturating_sub(RENEW_TIMEOUT));
        self.failing_since.get_or_insert(since);
    }

    fn have_failed_for(&self, duration: Duration, now: Duration) -> bool {
        self.failing_since.is_some_and(|at| now >= at + duration)
    }
}

/// Serves reads, and holds and renews this node's read lease.
pub(crate) struct ReadPath {
    node: Arc<RaftNode>,
    /// Answers this node's own requests while it is the leader.
    leader: Arc<Leader>,
    lease: Mutex<HeldLease>,
    confirmations: Mutex<Confirmations>,
    /// The longest time without a confirmation that a failover explains.
    failover_time: Duration,
    started_at: Duration,
    /// How old the state already was at `started_at`.
    age_at_start: Duration,
    requests: mpsc::Sender<ReadIndexRequest>,
}

impl ReadPath {
    /// Creates the read path, and the queue to pass to [`Self::send_read_index_requests`].
    pub fn new(
        node: Arc<RaftNode>,
        leader: Arc<Leader>,
        age_at_start: Duration,
    ) -> (Arc<Self>, mpsc::Receiver<ReadIndexRequest>) {
        let started_at = node.clock.now();
        let (requests, queue) = mpsc::channel(MAX_QUEUED_READS);
        let election_timeout = Duration::from_millis(node.raft.config().election_timeout_max);
        let reads = ReadPath {
            confirmations: Mutex::default(),
            // A voter trusts its leader for one timeout, and repeats a failed campaign after another.
            failover_time: RELAY_SETUP_TIME + 2 * election_timeout,
            lease: Mutex::new(HeldLease::new(started_at)),
            started_at,
            age_at_start,
            node,
            leader,
            requests,
        };
        (Arc::new(reads), queue)
    }

    pub fn lease(&self) -> MutexGuard<'_, HeldLease> {
        self.lease.locked()
    }

    fn confirmations(&self) -> MutexGuard<'_, Confirmations> {
        self.confirmations.locked()
    }

    fn has_outlasted_failover(&self) -> bool {
        let now = self.node.clock.now();
        self.confirmations()
            .have_failed_for(self.failover_time, now)
    }

    /// Returns whether this node has never been confirmed, or not for longer than a failover takes.
    pub fn is_stale(&self) -> bool {
        let has_succeeded = self.confirmations().has_succeeded;
        !has_succeeded || self.has_outlasted_failover()
    }

    /// Returns the time since this node was last known to have every acknowledged write.
    pub fn age(&self) -> Duration {
        let confirmed_at = self.lease().confirmed_at();
        let age = self.node.clock.now().saturating_sub(confirmed_at);
        if confirmed_at > self.started_at {
            age
        } else {
            age + self.age_at_start
        }
    }

    /// Periodically saves the time of the last confirmation, for use after a restart.
    pub async fn save_age(self: Arc<Self>, local: Tree) {
        let mut saved = None;
        loop {
            let confirmed_at = Some(self.lease().confirmed_at());
            if confirmed_at != saved {
                match downtime::save_age(&local, self.age()) {
                    Ok(()) => saved = confirmed_at,
                    Err(error) => tracing::debug!(%error, "failed to save the age of the state"),
                }
            }
            if self.node.sleep_or_stop(downtime::SAVE_INTERVAL).await {
                return;
            }
        }
    }

    /// Waits until a node that has just started has the writes that it missed. Returns without them
    /// if no quorum is reachable, or once a failover no longer explains the delay.
    pub async fn catch_up_after_start(&self) {
        while self.node.clock.now() < self.started_at + self.failover_time
            && !self.confirmations().has_succeeded
            && !matches!(*self.node.log_state.borrow(), LogState::Stuck(_))
            && self.may_reach_majority()
            && !self.node.sleep_or_stop(CATCH_UP_POLL_INTERVAL).await
        {}
    }

    /// Returns whether this node is a remote learner without replicas. It requests no lease, so no
    /// write waits for it.
    fn is_remote(&self) -> bool {
        matches!(
            self.node.view().remote_replicas(self.node.id()),
            Ok(Some(0))
        )
    }

    /// Returns whether this node is a witness that follows. It serves no pulls, so it requests no lease either.
    /// A leader's own lease delays no write, and its jobs need one.
    fn is_following_witness(&self) -> bool {
        self.node.view().is_witness(self.node.id()) && self.node.leader() != Some(self.node.id())
    }

    /// Returns whether this node holds a lease, or requests none and was confirmed moments ago.
    pub fn is_current(&self) -> bool {
        let (now, lease) = (self.node.clock.now(), self.lease());
        let (is_fresh, confirmed_at) = (lease.is_fresh(now), lease.confirmed_at());
        drop(lease);
        is_fresh
            || now < confirmed_at + REMOTE_TIMEOUT
                && !self.is_stale()
                && (self.is_remote() || self.is_following_witness())
    }

    /// Returns whether the voters that this node reaches could elect a leader, or soon may.
    fn may_reach_majority(&self) -> bool {
        let (metrics, peers) = (self.node.raft_metrics(), &self.node.peers);
        let voters = || metrics.membership_config.voter_ids().map(NodeId);
        let can_vote = |id: &NodeId| {
            if id.0 == ARBITER {
                return self.node.arbiter_refusal.locked().is_none();
            }
            (*id == self.node.id() || peers.may_be_reachable(*id))
                && !peers.has_stalled_metadata(*id)
        };
        // Other regions see the end of a partition before this node's pings do.
        voters().any(|id| peers.is_returning(id))
            || voters().filter(can_vote).count() > voters().count() / 2
    }

    /// Returns whether the voters other than this node, with any arbiter, are enough for a quorum.
    pub fn others_can_have_quorum(&self) -> bool {
        let metrics = self.node.raft_metrics();
        let voters = || metrics.membership_config.voter_ids().map(NodeId);
        voters().filter(|id| *id != self.node.id()).count() > voters().count() / 2
    }

    /// Returns why this node cannot take over from the other of two voters, if that has lasted longer
    /// than a failover takes, no leader has confirmed the node since, and the other is not returning.
    pub fn lasting_failover_obstacle(&self) -> Option<&'static str> {
        let now = self.node.clock.now();
        let is_lasting = self
            .confirmations()
            .are_obstructed_for(self.failover_time, now);
        if !is_lasting || self.may_reach_majority() {
            return None;
        }
        self.node.failover_obstacle()
    }

    /// Returns the reason why waiting for a confirmation is pointless, if it is, and the next step.
    /// Lease renewals continue meanwhile, and the first one that succeeds ends a partition.
    fn unconfirmable_reason(&self) -> Option<&'static str> {
        if self.node.volume.is_stalled() {
            Some("its metadata volume is stalled; use another region")
        } else if self.node.check_not_halted().is_err() {
            Some("a log entry cannot be applied; see `roadstead status`")
        } else if self.has_outlasted_failover() && !self.may_reach_majority() {
            Some(if let Some(obstacle) = self.node.failover_obstacle() {
                obstacle
            } else if self.others_can_have_quorum() {
                "it has no contact with a quorum; if only this region is cut off, use another one"
            } else {
                "it has no contact with a quorum; the other voter must come back online"
            })
        } else {
            None
        }
    }

    /// Returns whether this node holds a lease with at least the `needed` coverage.
    pub(super) fn has_lease(&self, needed: Coverage) -> bool {
        let deadline = self.lease().deadline(needed);
        self.node.clock.now() < deadline
    }

    /// Runs `f` on the local state, under a lease with at least the `needed` coverage or after the
    /// leader's confirmation. If neither is available, marks the result as stale. `f` may run twice.
    pub(super) async fn read<T>(
        &self,
        needed: Coverage,
        f: impl Fn(&View) -> io::Result<T>,
    ) -> Result<Read<T>, Error> {
        let clock = self.node.clock;
        let deadline = self.lease().deadline(needed);
        if clock.now() < deadline {
            let read = self.read_local(&f)?;
            if clock.now() < deadline {
                return Ok(read);
            }
        }
        if self.confirm_for_read().await {
            return Ok(self.read_local(&f)?);
        }
        let staleness = Some(self.age());
        let read = self.read_local(&f)?;
        self.node.metrics.marked_reads.inc();
        Ok(Read { staleness, ..read })
    }

    /// Retries until the leader confirms this node's state, and then runs `f` on it. `kind` labels
    /// the request in metrics. Gives up as soon as no confirmation can be expected.
    pub async fn read_confirmed<T>(
        &self,
        kind: &'static str,
        budget: Budget,
        f: impl Fn(&View) -> io::Result<T>,
    ) -> Result<Read<T>, Error> {
        // Boxed and not generic, so that the loop is compiled once.
        self.wait_for_confirmation(kind, budget).boxed().await?;
        Ok(self.read_local(&f)?)
    }

    async fn wait_for_confirmation(&self, kind: &'static str, budget: Budget) -> Result<(), Error> {
        let mut leader = self.node.leader_changes();
        let mut failures = 0;
        let mut held_request = None;
        loop {
            leader.mark_unchanged();
            self.node.check_not_halted()?;
            if let Some(reason) = self.unconfirmable_reason() {
                return Err(Error::Unavailable(format!(
                    "the leader cannot confirm this read for this node, because {reason}"
                )));
            }
            let timeout = budget
                .remaining()
                .min(CONFIRM_TIMEOUT.max(self.read_timeout()));
            if self.node.leader().is_some() && self.confirm_once(kind, timeout).await {
                return Ok(());
            }
            if budget.is_spent() {
                let mut reason = "timed out waiting for the leader to confirm this read".to_owned();
                if let Some(obstacle) = self.node.failover_obstacle() {
                    reason += &format!(": {obstacle}");
                }
                return Err(Error::Unavailable(reason));
            }
            // Counts this read in the `held_requests` gauge until the guard is dropped.
            held_request.get_or_insert_with(|| self.node.metrics.hold());
            failures += 1;
            let backoff = RETRY_BACKOFF.delay(failures);
            tokio::select! {
                () = self.node.stop.cancelled() => return Err(Error::Stopping),
                () = tokio::time::sleep(backoff.min(budget.remaining())) => {}
                _ = leader.changed() => {}
            }
        }
    }

    /// Runs `f` on a new view. The caller must already have taken the lease deadline or obtained a
    /// confirmation.
    fn read_local<T>(&self, f: impl Fn(&View) -> io::Result<T>) -> io::Result<Read<T>> {
        // Taken first, so that it is a lower bound for the view.
        let applied_index = *self.node.applied().borrow();
        Ok(Read {
            value: f(&self.node.view())?,
            staleness: None,
            applied_index,
        })
    }

    fn should_ask_leader(&self) -> bool {
        self.node.leader().is_some()
            && self.unconfirmable_reason().is_none()
            && self.lease().may_ask_leader(self.node.clock.now())
    }

    /// Makes one short attempt to confirm a read, unless the leader has just failed to respond.
    pub async fn confirm_for_read(&self) -> bool {
        self.should_ask_leader() && self.confirm_once("read", self.read_timeout()).boxed().await
    }

    /// Returns the timeout for confirming a read, based on the round-trip time to the leader.
    fn read_timeout(&self) -> Duration {
        let leader = self.node.other_leader();
        let round_trip = leader.and_then(|leader| self.node.peers.round_trip(leader));
        let estimate = round_trip.unwrap_or(Duration::from_millis(100)) * 4;
        let limit = if self.is_remote() {
            REMOTE_TIMEOUT
        } else {
            Duration::from_secs(1)
        };
        (estimate + Duration::from_millis(200)).min(limit)
    }

    /// Asks the leader for a read index, once. Returns `true` if this node has then applied every
    /// write that was acknowledged before the call.
    pub async fn confirm_once(&self, kind: &'static str, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let (reply, response) = oneshot::channel();
        let request = ReadIndexRequest {
            kind,
            timeout,
            reply,
        };
        if self.requests.try_send(request).is_err() {
            return false;
        }
        let Ok(Ok(Some(confirmed))) = tokio::time::timeout_at(deadline, response).await else {
            return false;
        };
        if !self.node.wait_applied(confirmed.index, deadline).await {
            return false;
        }
        self.lease().record_confirmed(confirmed.sent_at);
        self.confirmations().record_success();
        true
    }

    /// Renews the lease periodically, and after each leader change, until the node stops.
    pub async fn renew_lease(self: Arc<Self>) {
        let mut leader = self.node.leader_changes();
        loop {
            let (started, started_at) = (Instant::now(), self.node.clock.now());
            leader.mark_unchanged();
            let is_confirmed = if self.is_remote() {
                self.confirm_once("remote", REMOTE_TIMEOUT).await
            } else if self.is_following_witness() {
                self.confirm_once("remote", RENEW_TIMEOUT).await
            } else {
                self.renew_once(started + RENEW_TIMEOUT).await
            };
            if is_confirmed {
                self.confirmations().record_success();
            } else {
                let now = self.node.clock.now();
                let has_obstacle = self.node.failover_obstacle().is_some();
                let mut confirmations = self.confirmations();
                confirmations.record_failure(started_at, now);
                confirmations.record_obstacle(has_obstacle, now);
            }
            tokio::select! {
                () = self.node.stop.cancelled() => return,
                () = tokio::time::sleep_until(started + RENEW_INTERVAL) => {}
                _ = leader.changed() => {}
            }
        }
    }

    /// Requests a lease, and returns whether it was granted and applied by `deadline`.
    async fn renew_once(&self, deadline: Instant) -> bool {
        if self.lease().is_released() {
            return false;
        }
        let granted = self.request_read_index("lease", true, RENEW_TIMEOUT).await;
        let Some(ReadIndex {
            index,
            sent_at,
            coverage,
        }) = granted
        else {
            return false;
        };
        let is_applied = self.node.wait_applied(index, deadline).await;
        if is_applied {
            self.lease().renew(sent_at, coverage);
        }
        is_applied
    }

    /// Tells the leader that this node serves no more reads, so that writes do not wait for its
    /// lease to expire. Call [`HeldLease::release`] first: a later lease request would undo this.
    pub async fn release_lease(&self) {
        let Some(leader) = self.node.raft_metrics().current_leader.map(NodeId) else {
            return;
        };
        if leader != self.node.id() {
            let request = peer::CommitIndexRequest {
                leaving: true,
                ..peer::CommitIndexRequest::default()
            };
            let peers = &self.node.peers;
            // If the request is lost, writes wait for the lease to expire once.
            let _ = peers.commit_index(leader, request, RELEASE_TIMEOUT).await;
        }
    }

    /// Sends queued read index requests to the leader until the node stops. All reads that are
    /// waiting at the time share one request.
    pub async fn send_read_index_requests(
        self: Arc<Self>,
        mut requests: Source<mpsc::Receiver<ReadIndexRequest>>,
    ) {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
        loop {
            let first = tokio::select! {
                () = self.node.stop.cancelled() => None,
                first = requests.recv() => first,
            };
            let Some(first) = first else { return };
            let Ok(permit) = permits.clone().acquire_owned().await else {
                return;
            };
            let (kind, mut timeout) = (first.kind, first.timeout);
            let mut replies = vec![first.reply];
            while let Ok(request) = requests.try_recv() {
                timeout = timeout.max(request.timeout);
                replies.push(request.reply);
            }
            let this = self.clone();
            self.node.tasks.spawn(async move {
                let confirmed = this.request_read_index(kind, false, timeout).await;
                drop(permit);
                for reply in replies {
                    // The read may have timed out already.
                    let _ = reply.send(confirmed);
                }
            });
        }
    }

    /// Requests a read index, and a lease if `lease` is set. `kind` labels the request in metrics.
    /// Returns `None` if there is no leader, it does not respond, or it denies the lease.
    ///
    /// If the leader is replaced in the meantime, the request is sent to its successor.
    async fn request_read_index(
        &self,
        kind: &'static str,
        lease: bool,
        timeout: Duration,
    ) -> Option<ReadIndex> {
        let deadline = Instant::now() + timeout;
        loop {
            let leader = self.node.leader()?;
            let remaining = deadline.saturating_duration_since(Instant::now());
            tokio::select! {
                biased;
                index = self.ask_leader(leader, kind, lease, remaining) => return index,
                () = self.node.until_replaced(leader) => {}
            }
            // A stopping leader has released its lease, and must not get one from its successor.
            if lease && self.lease().is_released() {
                return None;
            }
        }
    }

    /// Sends one request of [`Self::request_read_index`] to `leader`.
    async fn ask_leader(
        &self,
        leader: NodeId,
        kind: &'static str,
        lease: bool,
        timeout: Duration,
    ) -> Option<ReadIndex> {
        let kind = kind.to_owned();
        let counters = &self.node.metrics.leader_questions;
        counters.get_or_create(&LeaderQueryKind { kind }).inc();
        let request = peer::CommitIndexRequest {
            lease,
            applied: *self.node.applied().borrow(),
            leaving: false,
            accepts_partial: lease,
        };
        let sent_at = self.node.clock.now();
        let response = if leader == self.node.id() {
            let response = self.leader.serve_commit_index(leader, request);
            tokio::time::timeout(timeout, response).await.ok()
        } else {
            let response = self.node.peers.commit_index(leader, request, timeout);
            response.await.ok()
        };
        let now = self.node.clock.now();
        let coverage = match &response {
            Some(response) if response.is_partial => Coverage::Partial,
            _ => Coverage::Full,
        };
        match response.and_then(|response| response.result) {
            Some(Answer::Index(index)) => {
                self.lease().record_response(now);
                Some(ReadIndex {
                    index,
                    sent_at,
                    coverage,
                })
            }
            Some(Answer::Behind(_)) => None,
            Some(Answer::NotLeader(_)) | None => {
                // A request that timed out while this process was paused failed long ago, and must
                // not stop the first reads after the pause from asking the leader.
                self.lease().record_failure(now.min(sent_at + timeout));
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILOVER_TIME: Duration = Duration::from_secs(8);

    fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn outage_runs_from_first_failure_to_next_success() {
        let mut confirmations = Confirmations::default();
        confirmations.record_failure(secs(10), secs(11));
        confirmations.record_failure(secs(16), secs(17));
        assert!(!confirmations.have_failed_for(FAILOVER_TIME, secs(17)));
        assert!(confirmations.have_failed_for(FAILOVER_TIME, secs(18)));
        confirmations.record_success();
        assert!(!confirmations.have_failed_for(FAILOVER_TIME, secs(60)));
    }

    #[test]
    fn pause_of_process_is_not_an_outage() {
        let mut confirmations = Confirmations::default();
        confirmations.record_success();
        confirmations.record_failure(secs(10), secs(100));
        assert!(!confirmations.have_failed_for(FAILOVER_TIME, secs(106)));
        assert!(confirmations.have_failed_for(FAILOVER_TIME, secs(107)));
    }

    #[test]
    fn only_an_uninterrupted_obstacle_outlasts_a_failover() {
        let mut confirmations = Confirmations::default();
        confirmations.record_obstacle(true, secs(10));
        confirmations.record_obstacle(false, secs(11));
        confirmations.record_obstacle(true, secs(12));
        confirmations.record_obstacle(true, secs(19));
        assert!(!confirmations.are_obstructed_for(FAILOVER_TIME, secs(19)));
        assert!(confirmations.are_obstructed_for(FAILOVER_TIME, secs(20)));
        confirmations.record_success();
        assert!(!confirmations.are_obstructed_for(FAILOVER_TIME, secs(60)));
    }
}
