//! This node's leadership: its state for the current term, the read leases that it grants, and how
//! far each follower has applied the log.
//!
//! A *read lease* lets a node serve consistent reads without asking the leader, and a node that
//! holds one is *fresh*. In return, no write is acknowledged until every such node has applied it
//! or its lease has expired (invariant A9).
//!
//! Each grant names the log index that the node must apply first. The grant is recorded before that
//! index is determined, so that no write can overlook it. The index comes from a quorum round that
//! starts after the request arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::{RaftMetrics, ReadPolicy};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use crate::consensus::leader::read_round::ReadRounds;
use crate::consensus::lease::coverage::Coverage;
use crate::consensus::lease::grantor::{GrantId, Grants};
use crate::consensus::lease::inherited::{InheritedLeases, VOTES_HELD_SINCE};
use crate::consensus::lease::votes::ReceivedVotes;
use crate::consensus::node::RaftNode;
use crate::consensus::raft::early_commit::Offers;
use crate::consensus::raft::pacing;
use crate::consensus::raft::types::TypeConfig;
use crate::model::fault::Fault;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::peer::v1::commit_index_response::Result as Answer;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::NodeId;
use crate::util::backoff::Backoff;
use crate::util::locks::Locked;
use crate::util::loops::Loop;

/// How long the leader waits for a quorum before it fails a commit index request.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a follower holds the leader's long poll for its applied index.
pub const APPLIED_POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// A quorum round sends a heartbeat to every member. In a large cluster, lease requests therefore
/// wait for the next multiple of this time, and share one round.
const SHARED_ROUND_MS: u64 = 200;
const MIN_MEMBERS_FOR_SHARED_ROUNDS: usize = 8;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// Grants read leases and tracks the followers whenever this node is the leader.
pub(crate) struct Leader {
    node: Arc<RaftNode>,
    /// The state of the latest term that this node has led.
    leadership: Mutex<Option<Arc<Leadership>>>,
    inherited: Mutex<InheritedLeases>,
    votes: Arc<ReceivedVotes>,
    offers: Arc<Offers>,
    read_rounds: ReadRounds,
}

impl Leader {
    pub fn new(node: Arc<RaftNode>, offers: Arc<Offers>, votes: Arc<ReceivedVotes>) -> Leader {
        Leader {
            leadership: Mutex::new(None),
            inherited: Mutex::new(InheritedLeases::new(node.clock.now())),
            votes,
            offers,
            read_rounds: ReadRounds::new(node.clone()),
            node,
        }
    }

    /// Locks the record of when this node last accepted an append or granted a lease, which bounds
    /// how long the leases of earlier leaders can last.
    pub fn inherited_leases(&self) -> MutexGuard<'_, InheritedLeases> {
        self.inherited.locked()
    }

    /// Returns the state of the current term, or `None` if this node is not the leader. A leader
    /// whose volume is stalled may have been replaced without noticing, and does not count.
    ///
    /// The Raft metrics are read under the lock, so that terms are observed in order and each term
    /// gets exactly one [`Leadership`].
    pub fn leadership(&self) -> Option<Arc<Leadership>> {
        if self.node.is_withdrawn() {
            return None;
        }
        let mut current = self.leadership.locked();
        let term = {
            let metrics = self.node.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.state.is_leader().then_some(metrics.current_term)
        }?;
        if let Some(leadership) = current.as_ref().filter(|l| l.term == term) {
            return Some(leadership.clone());
        }
        let now = self.node.clock.now();
        // From cluster version 5 on, voters delay elections until old leases have nearly expired.
        // Before that, any node may have obtained a lease just now.
        let cluster_version = self.node.view().cluster_version().ok().flatten();
        let inherited_until = if cluster_version.is_some_and(|version| version >= VOTES_HELD_SINCE)
        {
            let holds_ended_at = self.votes.campaign().holds_ended_at(term);
            self.inherited_leases()
                .granted_until(term, now, holds_ended_at)
        } else {
            now
        };
        let leadership = Arc::new(Leadership::new(term, now, inherited_until));
        *current = Some(leadership.clone());
        Some(leadership)
    }

    /// Returns whether `node` may hold a read lease. Only the leader can rule that out, so this is
    /// always `true` on a follower.
    pub fn may_be_fresh(&self, node: NodeId) -> bool {
        let now = self.node.clock.now();
        let leadership = self.leadership();
        leadership.is_none_or(|leadership| now < leadership.grants().fresh_until(node))
    }

    /// Handles a request from node `from` to grant a lease, confirm a read or release a lease.
    /// Responds with the log index that the node must apply to be up to date.
    pub async fn serve_commit_index(
        &self,
        from: NodeId,
        request: peer::CommitIndexRequest,
    ) -> peer::CommitIndexResponse {
        // An earlier release would take a partial lease for a full one.
        let coverage = if request.accepts_partial {
            self.coverage_for(from)
        } else {
            Coverage::Full
        };
        peer::CommitIndexResponse {
            result: Some(self.commit_index(from, request, coverage).await),
            is_partial: coverage == Coverage::Partial,
        }
    }

    /// Returns the coverage that suits the current distance of `holder`. It is full for this node,
    /// and if the distance is unknown.
    fn coverage_for(&self, holder: NodeId) -> Coverage {
        let peers = &self.node.peers;
        let Some(round_trip) = peers
            .round_trip(holder)
            .filter(|_| holder != self.node.id())
        else {
            return Coverage::Full;
        };
        let membership = self.node.membership();
        let voters = || membership.voter_ids().map(NodeId);
        let others = voters().filter(|voter| *voter != self.node.id());
        let round_trips = others.filter_map(|voter| peers.round_trip(voter)).collect();
        Coverage::for_distance(round_trip, round_trips, voters().count() / 2)
    }

    async fn commit_index(
        &self,
        from: NodeId,
        request: peer::CommitIndexRequest,
        coverage: Coverage,
    ) -> Answer {
        if request.lease && self.node.members().len() >= MIN_MEMBERS_FOR_SHARED_ROUNDS {
            let phase = self.node.clock.now().as_millis() % u128::from(SHARED_ROUND_MS);
            tokio::time::sleep(Duration::from_millis(SHARED_ROUND_MS - phase as u64)).await;
        }
        let Some(leadership) = self.leadership() else {
            return Answer::NotLeader(not_leader(self.node.other_leader()));
        };
        if !self.node.is_member(from) {
            return Answer::NotLeader(not_leader(None));
        }
        // `leaving`: the node is shutting down and releases its lease.
        if request.leaving {
            leadership.record_released(from);
            return Answer::Index(0);
        }
        leadership.record_applied(from, request.applied);
        let index = if request.lease {
            let Some(grant) = self.begin_grant(&leadership, from, coverage) else {
                return Answer::Behind(pb::Blank {});
            };
            let index = self.quorum_index(leadership.term).await;
            leadership.grants().finish(from, grant, index);
            index
        } else {
            self.read_index(leadership.term).await
        };
        match index {
            Some(index) => Answer::Index(index),
            None => Answer::NotLeader(not_leader(self.node.other_leader())),
        }
    }

    /// Records a new grant. Returns `None` if the follower must catch up first or is being removed.
    fn begin_grant(
        &self,
        leadership: &Leadership,
        follower: NodeId,
        coverage: Coverage,
    ) -> Option<GrantId> {
        let (now, applied) = (self.node.clock.now(), *self.node.applied().borrow());
        let mut grants = leadership.grants();
        grants.record_own_applied(now, applied);
        grants.begin(follower, coverage, now)
    }

    /// Returns an index that covers every entry that any node has applied, including those that a
    /// follower committed before this node did (A28). Returns `None` if no quorum confirms it.
    async fn read_index(&self, term: u64) -> Option<u64> {
        let offered = self.offers.last_index(term);
        let committed = tokio::select! {
            // openraft refuses immediately during a leadership transfer. Polling it first then skips
            // heartbeats that would delay the election that follows a failed transfer.
            biased;
            index = self.quorum_index(term) => index?,
            Some(index) = self.read_rounds.confirm(term) => index,
        };
        if Fault::IgnoresOfferedEntries.is_injected() {
            return Some(committed);
        }
        Some(committed.max(offered))
    }

    /// Confirms leadership with a quorum and returns the commit index, or `None` on failure.
    ///
    /// The index is never below the first entry of `term`. The round starts only after that entry
    /// is committed, because until then `raft/log_matching.rs` answers some appends locally, and
    /// openraft would count those as responses from followers.
    async fn quorum_index(&self, term: u64) -> Option<u64> {
        let has_committed = |metrics: &RaftMetrics<TypeConfig>| {
            let applied = metrics.last_applied.as_ref();
            metrics.current_term != term
                || applied.is_some_and(|log_id| log_id.committed_leader_id().term == term)
        };
        let read = async {
            let raft = &self.node.raft;
            let wait = raft.wait(None);
            let committed = wait.metrics(has_committed, "an entry of this term");
            committed.await.ok()?;
            raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()
        };
        let linearizer = tokio::time::timeout(QUORUM_TIMEOUT, read).await.ok()??;
        let log_id = linearizer.read_log_id();
        let index = (log_id.committed_leader_id().term == term).then(|| log_id.index())?;
        let now = self.node.clock.now();
        self.inherited_leases().record_support(now);
        Some(index)
    }

    /// While this node is the leader, runs one task per follower that polls its applied index.
    pub async fn track_followers(self: Arc<Self>) {
        let mut updates = self.node.raft.metrics();
        let mut term = 0;
        let mut pollers: BTreeMap<NodeId, DropGuard> = BTreeMap::new();
        loop {
            match self.leadership() {
                Some(leadership) => {
                    if leadership.term != term {
                        pollers.clear();
                        term = leadership.term;
                    }
                    let membership = updates.borrow_watched().membership_config.clone();
                    self.offers.set_voter_count(membership.voter_ids().count());
                    let members = self.node.members();
                    pollers.retain(|node, _| members.contains(node));
                    for node in members.into_iter().filter(|node| *node != self.node.id()) {
                        let track = || self.track_follower(&leadership, node);
                        pollers.entry(node).or_insert_with(track);
                    }
                }
                None => pollers.clear(),
            }
            tokio::select! {
                () = self.node.stop.cancelled() => return,
                changed = updates.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Spawns a task that polls `node` until the returned guard is dropped.
    fn track_follower(self: &Arc<Self>, leadership: &Arc<Leadership>, node: NodeId) -> DropGuard {
        let (poller, guard) = Loop::restarting(&self.node.tasks, "follower-poll").with_guard();
        let state = (self.clone(), leadership.clone());
        poller.run(state, move |(leader, leadership)| async move {
            tokio::join!(
                leader.poll_applied(&leadership, node),
                leader.poll_new_entries(&leadership, node)
            );
        });
        guard
    }

    async fn poll_applied(&self, leadership: &Leadership, node: NodeId) {
        let mut failures = 0u32;
        loop {
            let above = leadership.grants().applied(node);
            failures = self.poll_once(leadership, node, above, failures).await;
        }
    }

    /// On a long link, sends another poll for each batch of new entries that writes may wait for.
    /// [`Self::poll_applied`] has no poll at the node for a round trip after each response, and
    /// would delay a write that overlaps another by up to that time.
    async fn poll_new_entries(&self, leadership: &Leadership, node: NodeId) {
        let peers = &self.node.peers;
        let round_trip = || peers.min_round_trip(node).unwrap_or_default();
        let mut synced = self.node.log.watch_synced();
        let mut polls = FuturesUnordered::new();
        let mut last_poll_at = Instant::now();
        loop {
            let pause = pacing::wait_to_call(round_trip(), polls.len(), last_poll_at);
            let new_entries = async {
                pause.await;
                synced.changed().await
            };
            tokio::select! {
                biased;
                Some(_) = polls.next() => continue,
                changed = new_entries => if changed.is_err() { return },
            }
            let last = *synced.borrow_and_update();
            if let Some(last) = last
                && pacing::is_long(round_trip())
                && peers.is_reachable(node)
                && self.may_be_fresh(node)
            {
                polls.push(self.poll_once(leadership, node, last.index.saturating_sub(1), 0));
                last_poll_at = Instant::now();
            }
        }
    }

    /// Waits until `node` has applied an entry after `above` or the poll times out, and records the
    /// response. Backs off after a failure. Returns the new number of consecutive `failures`.
    async fn poll_once(
        &self,
        leadership: &Leadership,
        node: NodeId,
        above: u64,
        failures: u32,
    ) -> u32 {
        let request = peer::AppliedRequest { above };
        let peers = &self.node.peers;
        match peers.applied(node, request, APPLIED_POLL_TIMEOUT * 3).await {
            Ok(response) => {
                leadership.record_applied(node, response.applied);
                leadership.set_full(node, response.is_full);
                0
            }
            Err(_) => {
                let failures = failures.saturating_add(1);
                tokio::time::sleep(RETRY_BACKOFF.delay(failures)).await;
                failures
            }
        }
    }
}

/// The leader's state for one term. It is replaced whenever this node is elected again.
pub struct Leadership {
    pub term: u64,
    /// When this node first noticed that it leads this term, on the lease clock.
    pub elected_at: Duration,
    grants: Mutex<Grants>,
    /// Nodes whose disks are too full for pushes. Leadership transfers avoid them.
    full_nodes: Mutex<BTreeSet<NodeId>>,
    /// Notifies waiting writes when a node has applied more entries or released its lease.
    pub applied_changes: watch::Sender<u64>,
}

impl Leadership {
    /// `inherited_until` is the latest time at which a lease may have been requested from an
    /// earlier leader.
    pub fn new(term: u64, elected_at: Duration, inherited_until: Duration) -> Leadership {
        Leadership {
            term,
            elected_at,
            grants: Mutex::new(Grants::new(inherited_until)),
            full_nodes: Mutex::default(),
            applied_changes: watch::Sender::new(0),
        }
    }

    pub fn grants(&self) -> MutexGuard<'_, Grants> {
        self.grants.locked()
    }

    /// Records that `node` has stopped serving reads, so that writes no longer wait for it.
    pub fn record_released(&self, node: NodeId) {
        self.grants().record_released(node);
        self.applied_changes.send_modify(|n| *n += 1);
    }

    /// Records how far `node` has applied the log, and wakes waiting writes if it advanced.
    pub fn record_applied(&self, node: NodeId, applied: u64) {
        if self.grants().record_applied(node, applied) {
            self.applied_changes.send_modify(|n| *n += 1);
        }
    }

    /// Records whether the disk of `node` is too full for pushes.
    pub fn set_full(&self, node: NodeId, is_full: bool) {
        let mut full_nodes = self.full_nodes.locked();
        if is_full {
            full_nodes.insert(node)
        } else {
            full_nodes.remove(&node)
        };
    }

    pub fn is_full(&self, node: NodeId) -> bool {
        let full_nodes = self.full_nodes.locked();
        full_nodes.contains(&node)
    }
}

/// Builds the response of a node that is not the leader. Node ID 0 means that no leader is known.
pub fn not_leader(leader: Option<NodeId>) -> peer::NotLeader {
    peer::NotLeader {
        leader: leader.map_or(0, |leader| leader.0),
    }
}
