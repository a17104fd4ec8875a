//! [`RaftNode`], the base that all consensus components build on: the running openraft instance,
//! its storage, and queries about its state. It depends on no other component.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::alias::LogIdOf;
use openraft::async_runtime::{Instant as _, WatchReceiver};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::consensus::arbiter::member::{ARBITER, partner};
use crate::consensus::error::Error;
use crate::consensus::raft::log_store::LogStore;
use crate::consensus::raft::types::{StoredMembership, TypeConfig};
use crate::consensus::snapshot::free_space;
use crate::consensus::state_machine::handle::StateHandle;
use crate::consensus::state_machine::machine::StateMachine;
use crate::db::kv::store::Kv;
use crate::model::halt::Halt;
use crate::model::topology::{Node, NodeId};
use crate::net::peers::{Identity, Peers};
use crate::state::keyring::Keyring;
use crate::state::query::view::View;
use crate::util::clock::Clock;
use crate::util::durability::WriteKind;
use crate::util::locks::Locked;
use crate::util::shared::Shared;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;
use crate::util::tuning::Tuning;
use crate::util::volume::Volume;

pub type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A node that is missing at most this many entries can become a voter without delaying writes.
pub const MAX_CATCH_UP_LAG: u64 = 100;

/// How long a write waits for a quorum's first response to a new leader.
const FIRST_QUORUM_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason that a node with a stalled metadata volume gives for rejecting a request.
pub const STALLED: &str = "the metadata volume of this node is stalled; use another region";

/// The leader and term that this node currently knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KnownLeader {
    pub node: Option<NodeId>,
    pub term: u64,
}

/// Whether a log entry that cannot be applied affects this node.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LogState {
    Running,
    /// This node has started halted, and has not asked its peers yet.
    Undecided,
    /// No quorum is known to get past the entry, whether or not this node does.
    Stuck(Halt),
    /// Like `Stuck`, but a halted peer serves newer state than this node has.
    Lagging(Halt),
    /// A quorum continues without this node.
    LeftBehind(Halt),
}

/// This node's Raft instance, with the storage, network and clock that it runs on.
pub(crate) struct RaftNode {
    pub raft: Shared<Raft>,
    pub kv: Kv,
    /// The volume that holds `kv`, the log and the snapshots.
    pub volume: Volume,
    pub state: StateHandle,
    pub log: LogStore,
    pub snapshot_dir: PathBuf,
    pub identity: Identity,
    pub peers: Peers,
    /// The monotonic clock that times read leases. It includes time spent suspended.
    pub clock: Clock,
    pub tuning: Arc<Tuning>,
    pub keyring: Keyring,
    /// The files of this node have no log entry or snapshot up to this index. See `erase.rs`.
    pub erased_up_to: AtomicU64,
    pub metrics: Metrics,
    pub tasks: Tasks,
    /// Stops Raft and its loops. Canceled by `shutdown`, or when all of the node's tasks stop.
    pub stop: CancellationToken,
    /// Published by `raft/watch.rs` from openraft's metrics.
    pub leader: watch::Sender<KnownLeader>,
    /// Published by `halt.rs`.
    pub log_state: watch::Sender<LogState>,
    /// Published by `arbiter/access.rs`. Why the arbiter does not vote for this node, if that is known.
    pub arbiter_refusal: Mutex<Option<&'static str>>,
    /// Published by `raft/campaign.rs`. Whether the leader's heartbeats have recently been late.
    pub heartbeats_were_late: AtomicBool,
}

impl RaftNode {
    /// Returns a view of the locally applied state, which may be stale.
    pub fn view(&self) -> View {
        View::with_keyring(self.state.current(), self.keyring.clone())
    }

    pub fn id(&self) -> NodeId {
        self.identity.node()
    }

    /// Subscribes to the index of the last applied log entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.state.applied()
    }

    /// Waits until this node has applied `index`, so that every later read sees it. Returns `false`
    /// if `deadline` passes or the node stops first.
    pub async fn wait_applied(&self, index: u64, deadline: Instant) -> bool {
        let mut applied = self.applied();
        let reached = applied.wait_for(|applied| *applied >= index);
        tokio::select! {
            biased;
            reached = tokio::time::timeout_at(deadline, reached) => matches!(reached, Ok(Ok(_))),
            // No more entries will be applied.
            () = self.stop.cancelled() => false,
        }
    }

    /// Returns the index of the last entry that this node has, in its log or in its state.
    pub fn log_end(&self) -> u64 {
        // Just after a snapshot is installed, the state is ahead of the log.
        self.log.extent().last().max(*self.applied().borrow())
    }

    /// Fails if the metadata volume is down to its reserve and the space for the next snapshot.
    /// Pushes stop at that point, while writes that free space continue (A14).
    pub fn check_free_space(&self) -> io::Result<()> {
        free_space::check_space_for(self.state.store(), WriteKind::Manifests)
    }

    /// Sleeps for `duration`. Returns `true`, without finishing the sleep, if the node is stopping.
    pub async fn sleep_or_stop(&self, duration: Duration) -> bool {
        tokio::select! {
            () = self.stop.cancelled() => true,
            () = tokio::time::sleep(duration) => false,
        }
    }

    /// Fails once Raft is stopping. The peer listener outlives Raft, and openraft would report a
    /// call that arrives in between as an internal error. Also fails while the volume is stalled,
    /// because calls would pile up in openraft's queue.
    pub fn ensure_running(&self) -> Result<(), Status> {
        if self.stop.is_cancelled() {
            Err(Status::unavailable("this node is stopping"))
        } else if self.volume.is_stalled() {
            Err(Status::unavailable(STALLED))
        } else if self.state.is_halted() {
            Err(Status::unavailable("this node cannot apply a log entry"))
        } else {
            Ok(())
        }
    }

    /// Returns whether this node takes no part in Raft, whose metrics are then outdated.
    pub fn is_withdrawn(&self) -> bool {
        self.volume.is_stalled() || self.state.is_halted()
    }

    /// Fails if this node, or too many others for a quorum, cannot apply a log entry.
    pub fn check_not_halted(&self) -> Result<(), Error> {
        let halt = match &*self.log_state.borrow() {
            LogState::Stuck(halt) | LogState::Lagging(halt) => Some(halt.clone()),
            _ => self.state.halt().borrow().clone(),
        };
        halt.map_or(Ok(()), |halt| {
            Err(Error::Unavailable(format!(
                "writes have stopped, because {halt}; see `roadstead status`"
            )))
        })
    }

    /// Returns a copy of openraft's current metrics.
    pub fn raft_metrics(&self) -> RaftMetrics<TypeConfig> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Returns why this node cannot take over from the other of two voters, if that one is
    /// unreachable and the arbiter is known to refuse. Every client may read the reason.
    pub fn failover_obstacle(&self) -> Option<&'static str> {
        let refusal = (*self.arbiter_refusal.locked())?;
        let other = partner(self.membership().membership(), self.id())?;
        (!self.peers.may_be_reachable(other)).then_some(refusal)
    }

    /// Returns the latest membership. Its voters can include the arbiter.
    pub fn membership(&self) -> Arc<StoredMembership> {
        self.raft
            .metrics()
            .borrow_watched()
            .membership_config
            .clone()
    }

    /// Returns the leader, if this node knows one.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader.borrow().node
    }

    /// Returns the known leader, unless it is this node.
    pub fn other_leader(&self) -> Option<NodeId> {
        self.leader().filter(|leader| *leader != self.id())
    }

    /// Subscribes to changes of the known leader and term.
    pub fn leader_changes(&self) -> watch::Receiver<KnownLeader> {
        self.leader.subscribe()
    }

    /// Waits until this node knows a leader other than `leader`.
    pub async fn until_replaced(&self, leader: NodeId) {
        let is_other = |known: &KnownLeader| known.node.is_some_and(|node| node != leader);
        let mut changes = self.leader_changes();
        // Cannot fail, because `self` owns the sender.
        let _ = changes.wait_for(is_other).await;
    }

    /// If this node has just been elected, waits briefly for the first response of a quorum. openraft
    /// refuses writes until then, and their senders would back off for longer than that takes.
    pub async fn wait_for_first_quorum(&self) {
        let is_over = |metrics: &RaftMetrics<TypeConfig>| {
            let applied_term = metrics.last_applied.map(|entry| entry.leader_id.term);
            !metrics.state.is_leader()
                || metrics.last_quorum_acked.is_some()
                || applied_term == Some(metrics.current_term)
        };
        // Avoids a copy of the metrics for each write.
        if is_over(&self.raft.metrics().borrow_watched()) {
            return;
        }
        let wait = self.raft.wait(Some(FIRST_QUORUM_TIMEOUT));
        // After a timeout, openraft refuses the write and its sender retries.
        let _ = wait.metrics(is_over, "a response of a quorum").await;
    }

    /// Returns the nodes that are in either the latest or the last committed membership.
    pub fn members(&self) -> Vec<NodeId> {
        let metrics = self.raft_metrics();
        let latest = metrics.membership_config.nodes();
        let committed = metrics.committed_membership_config.nodes();
        let ids: BTreeSet<u64> = latest.chain(committed).map(|(id, _)| *id).collect();
        ids.into_iter()
            .filter(|id| *id != ARBITER)
            .map(NodeId)
            .collect()
    }

    /// Returns whether `node` is in both the latest and the last committed membership.
    pub fn is_member(&self, node: NodeId) -> bool {
        let metrics = self.raft_metrics();
        let latest = metrics.membership_config.membership();
        let committed = metrics.committed_membership_config.membership();
        node.0 != ARBITER
            && latest.get_node(&node.0).is_some()
            && committed.get_node(&node.0).is_some()
    }

    /// Returns whether node `id` has nearly the whole log and can append to it. Always `false` on a
    /// follower.
    pub fn has_caught_up(&self, id: NodeId) -> bool {
        if self.peers.has_stalled_metadata(id) {
            return false;
        }
        let metrics = self.raft_metrics();
        let last_log = metrics.last_log_index.unwrap_or(0);
        let mut progress = progress(&metrics).into_iter();
        progress.any(|(node, matching, _)| node == id && matching + MAX_CATCH_UP_LAG >= last_log)
    }
}

/// Returns each member's matching log index and the time since it last responded. Empty unless this
/// node is the leader.
pub fn progress(metrics: &RaftMetrics<TypeConfig>) -> Vec<(NodeId, u64, Option<Duration>)> {
    let Some(replication) = &metrics.replication else {
        return Vec::new();
    };
    let since_response = |id: &u64| {
        let responded_at = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
        Some(responded_at.elapsed())
    };
    let convert = |(id, matching): (&u64, &Option<LogIdOf<TypeConfig>>)| {
        let index = matching.as_ref().map_or(0, |matching| matching.index);
        (NodeId(*id), index, since_response(id))
    };
    let nodes = replication.iter().filter(|(id, _)| **id != ARBITER);
    nodes.map(convert).collect()
}

/// Returns the ID, region, address and role of each node in the latest membership.
pub fn member_nodes(metrics: &RaftMetrics<TypeConfig>) -> Vec<(NodeId, Node)> {
    let nodes = metrics
        .membership_config
        .nodes()
        .filter(|(id, _)| **id != ARBITER);
    let members = nodes.map(|(id, node)| (NodeId(*id), node.clone()));
    members.collect()
}
