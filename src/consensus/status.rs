//! The status queries of [`Metadata`]: leadership, read leases and replication progress, for
//! readiness checks, background jobs and `roadstead status`.
//!
//! A *read lease* is the leader's short-lived promise not to acknowledge a write before a node has
//! applied it. A node that holds one is *fresh*.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use crate::consensus::arbiter::member::{enrolled_object, voter_nodes};
use crate::consensus::error::Error;
use crate::consensus::handle::Metadata;
use crate::consensus::node::{LogState, member_nodes, progress};
use crate::consensus::write::DISPLACED;
use crate::model::conditions::codes;
use crate::model::halt::Halt;
use crate::model::proto::peer::v1 as peer;
use crate::model::topology::{Node, NodeId};
use crate::state::machine::version::COMMAND_VERSION;
use crate::util::budget::Budget;
use crate::util::durability;

/// The cluster counts as writable if the leader confirmed its quorum within this time.
const WRITABLE_WINDOW: Duration = Duration::from_secs(3);

/// Longer than an election takes, and shorter than the time for which a write is retried.
const ELECTION_WINDOW: Duration = Duration::from_secs(10);

/// The state of the Raft group, as seen by one node.
#[derive(Clone, Debug)]
pub struct RaftStatus {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The index of the last entry in the log.
    pub last_log: u64,
    /// The nodes that vote.
    pub voters: Vec<NodeId>,
    /// Whether an arbiter has a third vote, beside two voters.
    pub has_arbiter: bool,
    pub members: Vec<(NodeId, Node)>,
    /// Whether a leader is known and has recently confirmed that it has a quorum.
    pub writable: bool,
    /// For each member, its last matching log index and the time since it last responded. Empty
    /// unless this node is the leader.
    pub progress: Vec<(NodeId, u64, Option<Duration>)>,
}

impl Metadata {
    /// Returns the state of the Raft group, as seen by this node.
    pub fn status(&self) -> RaftStatus {
        let metrics = self.inner.node.raft_metrics();
        let membership = &metrics.membership_config;
        // Raft stops updating its metrics while it waits for a stalled volume.
        let current = (!self.inner.node.is_withdrawn()).then_some(&metrics);
        let leader = current.and_then(|metrics| metrics.current_leader.map(NodeId));
        let has_quorum = self.leader_responded_within(WRITABLE_WINDOW);
        RaftStatus {
            leader,
            term: metrics.current_term,
            applied: *self.applied().borrow(),
            last_log: metrics.last_log_index.unwrap_or(0),
            voters: voter_nodes(membership.membership()).collect(),
            has_arbiter: enrolled_object(membership.membership()).is_some(),
            members: member_nodes(&metrics),
            writable: leader.is_some() && has_quorum,
            progress: current.map(progress).unwrap_or_default(),
        }
    }

    /// Returns whether a quorum responded so recently that any outage may be just an election,
    /// which writes wait out.
    pub(crate) fn has_recent_quorum(&self) -> bool {
        self.leader_responded_within(ELECTION_WINDOW)
    }

    fn leader_responded_within(&self, window: Duration) -> bool {
        let lease = self.inner.reads.lease();
        lease.leader_responded_within(window, self.inner.node.clock.now())
    }

    /// Returns whether a leader with a quorum has responded recently. If none has, waits up to
    /// `timeout` for a leader to be known and to respond.
    pub(crate) async fn probe_leader(&self, timeout: Duration) -> bool {
        let budget = Budget::new(timeout);
        let mut leader = self.inner.node.leader_changes();
        let leader_known = async { leader.wait_for(|l| l.node.is_some()).await.is_ok() };
        let leader_known = tokio::time::timeout_at(budget.deadline(), leader_known).await;
        let reads = &self.inner.reads;
        leader_known == Ok(true)
            && (self.status().writable || reads.confirm_once("status", budget.remaining()).await)
    }

    /// Returns the leader, if this node knows one.
    pub fn leader(&self) -> Option<NodeId> {
        self.inner.node.leader()
    }

    /// Returns the known leader and its Raft term.
    pub(crate) fn leader_and_term(&self) -> Option<(NodeId, u64)> {
        let known = *self.inner.node.leader.borrow();
        Some((known.node?, known.term))
    }

    /// Returns whether this node believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.inner.node.id())
    }

    /// Returns whether node `id` has nearly the whole log. Always `false` on a follower.
    pub(crate) fn has_caught_up(&self, id: NodeId) -> bool {
        self.inner.node.has_caught_up(id)
    }

    /// Returns whether this node holds a valid read lease, which guarantees that its state contains
    /// every acknowledged write that the lease covers (A9).
    pub fn is_fresh(&self) -> bool {
        let lease = self.inner.reads.lease();
        lease.is_fresh(self.inner.node.clock.now())
    }

    /// Like [`Self::is_fresh`], but also `true` on a remote learner that is in contact with the leader.
    /// This suffices for deleting files there, because none of them is a replica.
    pub(crate) fn is_current(&self) -> bool {
        self.inner.reads.is_current()
    }

    /// Returns the time since this node was last known to have every acknowledged write, or `None`
    /// while it holds a read lease.
    pub fn staleness(&self) -> Option<Duration> {
        (!self.is_fresh()).then(|| self.inner.reads.age())
    }

    /// Waits briefly for the writes that this node missed while it was down, if it has just started.
    pub(crate) async fn catch_up_after_start(&self) {
        self.inner.reads.catch_up_after_start().await;
    }

    /// Fails with the reason if this node may lack acknowledged writes, and an election does not
    /// explain that. Unlike [`Self::is_fresh`], the result does not change during a failover.
    pub(crate) fn check_fresh(&self) -> Result<(), &'static str> {
        self.check_volume()?;
        self.check_not_halted()?;
        if self.inner.reads.is_stale() {
            return Err("this node is stale: no leader has confirmed that it is up to date");
        }
        Ok(())
    }

    /// Fails with the reason if another lineage with a quorum lists the address of a member, or if a
    /// halted log has left this node behind the others.
    pub(crate) fn check_not_displaced(&self) -> Result<(), &'static str> {
        if self.inner.node.peers.is_displaced() {
            return Err(DISPLACED);
        }
        match *self.inner.node.log_state.borrow() {
            LogState::Undecided | LogState::LeftBehind(_) => {
                Err("this node cannot apply a log entry")
            }
            LogState::Lagging(_) => Err("this node lacks changes from before the log halted"),
            LogState::Running | LogState::Stuck(_) => Ok(()),
        }
    }

    /// Fails with the reason while the data of an older release is not migrated (A29).
    pub(crate) fn check_migrated(&self) -> Result<(), String> {
        self.inner.migration.check()
    }

    /// Waits until [`Self::check_migrated`] succeeds. Returns `false` if Raft stops first.
    pub(crate) async fn wait_until_migrated(&self) -> bool {
        self.inner.migration.wait().await
    }

    /// Like [`Self::check_not_halted`], with an error that names the entry.
    pub(crate) fn check_writes(&self) -> Result<(), Error> {
        self.inner.node.check_not_halted()
    }

    /// Fails if the arbiter has refused this node for longer than a failover takes.
    pub(crate) fn check_failover(&self) -> Result<(), Error> {
        self.inner.writes.check_failover()
    }

    /// Returns the log entry that this node cannot apply.
    pub(crate) fn halt(&self) -> Option<Halt> {
        self.inner.node.state.halt().borrow().clone()
    }

    /// Fails if this node, or too many others for a quorum, cannot apply a log entry.
    pub(crate) fn check_not_halted(&self) -> Result<(), &'static str> {
        self.check_writes()
            .map_err(|_| "a log entry cannot be applied; see `roadstead status`")
    }

    /// Fails with the reason if writes to the metadata volume hang.
    pub(crate) fn check_volume(&self) -> Result<(), &'static str> {
        if self.metadata_volume().is_stalled() {
            return Err("the metadata volume is stalled");
        }
        Ok(())
    }

    /// Returns whether `node` may hold a read lease. Only the leader can rule that out, so this is
    /// always `true` on a follower.
    pub fn may_be_fresh(&self, node: NodeId) -> bool {
        self.inner.leader_role.may_be_fresh(node)
    }

    /// Subscribes to whether the `Boot` entry that announces this start has been applied. Until
    /// then, the node must not promise to keep a blob for a push (invariant A5).
    pub fn boot_applied(&self) -> watch::Receiver<bool> {
        self.inner.writes.boot_applied()
    }

    /// Returns what this node knows about the arbiter, or `None` if it has none and wants none.
    pub fn arbiter_status(&self) -> Option<peer::ArbiterStatus> {
        self.inner.arbiter.status()
    }

    /// Returns why this node cannot take over from the other of two voters, which is unreachable.
    pub(crate) fn failover_obstacle(&self) -> Option<&'static str> {
        self.inner.node.failover_obstacle()
    }

    /// Returns whether other regions can have a quorum without this node. If not, an error must not
    /// send the client there.
    pub(crate) fn others_can_have_quorum(&self) -> bool {
        self.inner.reads.others_can_have_quorum()
    }

    /// Returns the metadata part of this node's status report to its peers.
    pub fn node_status(&self) -> io::Result<peer::NodeStatusResponse> {
        let (state_hash_index, state_hash) = self.view().state_hash()?;
        let applied = *self.applied().borrow();
        let peers = &self.inner.node.peers;
        // How long a failure drill may cut this node off from its peers. Zero disables drills.
        let longest_drill = peers.isolation().max_duration().unwrap_or_default();
        let apply_rate = self.inner.compactor.apply_rate();
        let (meta_total, meta_free) = self.volume();
        let log = self.inner.node.metrics.log.status();
        let mut conditions = self.findings().conditions().into_iter();
        let unsafe_configuration = conditions.find(|it| codes::UNSAFE_CONFIGURATION.matches(it));
        Ok(peer::NodeStatusResponse {
            unsafe_configuration: unsafe_configuration
                .map(|it| it.message)
                .unwrap_or_default(),
            arbiter: self.arbiter_status(),
            meta_total,
            meta_free,
            applied,
            state_hash_index,
            state_hash: Bytes::copy_from_slice(&state_hash),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            command_version: COMMAND_VERSION,
            snapshot: self.inner.snapshot_server.progress(),
            round_trips: peers.encoded_round_trips(),
            drill_seconds: longest_drill.as_secs(),
            state_hashes: self.inner.node.state.hashes().all(),
            entries_per_second: apply_rate.per_second(tokio::time::Instant::now(), applied),
            health: Some(peers.own_health()),
            boot: peers.identity().boot(),
            log_bytes: log.map(|log| log.bytes),
            log_bytes_since_snapshot: log.map_or(0, |log| log.bytes_since_snapshot),
            snapshot_age_seconds: log.and_then(|log| log.snapshot_age_seconds),
            certificates: Vec::from_iter(peers.tls().and_then(|tls| tls.status())),
            is_stopping: self.inner.node.stop.is_cancelled(),
            secrets_keys: self.inner.node.keyring.ids(),
            secrets_erased_up_to: self.inner.node.erased_up_to.load(Ordering::Acquire),
            ..Default::default()
        })
    }

    /// Returns the total and free bytes of the metadata volume, or zeros if they cannot be read.
    pub fn volume(&self) -> (u64, u64) {
        // The call can hang as well, for example on a network file system.
        if self.metadata_volume().is_stalled() {
            return (0, 0);
        }
        durability::volume_space(&self.inner.node.snapshot_dir).unwrap_or_default()
    }
}
