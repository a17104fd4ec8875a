//! Takes a halted node out of Raft, and decides whether the cluster is stuck or continues without
//! it.
//!
//! A node *halts* at a committed log entry that it cannot apply. All nodes run the same code, so
//! they may all halt at the same entry, and stopping them would stop pulls in every region. A
//! halted node therefore serves its earlier state, like an isolated node, and stops only if a
//! quorum continues without it.
//!
//! A node that has not halted watches its peers too, so that its writes fail with the reason.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::consensus::arbiter::member::ARBITER;
use crate::consensus::node::{LogState, RaftNode};
use crate::consensus::raft::core_state::is_quorum;
use crate::consensus::raft::types::{entry_to_pb, vote_to_pb};
use crate::consensus::raft::watch::{publish_leader, update_peer_addresses};
use crate::consensus::read::ReadPath;
use crate::consensus::state_machine::guard::record_halt;
use crate::model::halt::{HALT_REMEDY, Halt};
use crate::model::proto::peer::v1::AppendRequest;
use crate::model::proto::state::v1::Vote;
use crate::model::service::ServiceReport;
use crate::model::topology::NodeId;
use crate::net::peers::Channel;
use crate::util::disk_io::may_block;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_APPEND_BYTES: usize = 1 << 20;
/// The time that a halted leader keeps replicating, so that its followers apply every earlier entry.
const SHUTDOWN_DELAY: Duration = Duration::from_millis(500);
/// If serving peers hold read leases for this long, a leader with a quorum must be renewing them.
const QUORUM_PROOF: Duration = Duration::from_secs(10);

/// The status of another member.
struct PeerState {
    id: u64,
    /// The index of the last log entry that the peer has applied.
    applied: u64,
    report: ServiceReport,
}

/// Watches the peers until this node halts, and then leaves Raft. Returns once a quorum continues
/// without this node.
pub(super) async fn watch_halts(node: Arc<RaftNode>, reads: Arc<ReadPath>) {
    let mut halts = node.state.halt();
    let own = async { halts.wait_for(Option::is_some).await.ok()?.clone() };
    let halt = tokio::select! {
        biased;
        Some(halt) = own => halt,
        () = watch_peers(&node, &reads) => return,
    };
    // This node can apply no further entry, so it must neither become the leader nor serve reads as
    // fresh. It gives up the lease permanently, because a renewal may still be in flight.
    node.raft.runtime_config().elect(false);
    publish_leader(&node);
    reads.lease().release();
    node.metrics
        .halted_log_index
        .get_or_create(&[("kind", halt.kind.clone())])
        .set(halt.index.cast_signed());
    tracing::error!(
        "{halt}; this node serves its earlier state unless the others continue; {HALT_REMEDY}"
    );
    let leave_raft = async {
        record(&node, Some(&halt));
        if let Err(error) = node.log.sync_committed().await {
            tracing::warn!(%error, "failed to record the commit index");
        }
        sleep(SHUTDOWN_DELAY).await;
        let _ = node.raft.shutdown().await;
    };
    tokio::join!(biased; leave_raft, wait_until_left_behind(&node, &halt));
}

/// Stores or clears the halt in the data directory, where `recover` reads it.
fn record(node: &RaftNode, halt: Option<&Halt>) {
    if let Some(Err(error)) = node
        .kv
        .directory()
        .map(|dir| may_block(|| record_halt(dir, halt)))
    {
        tracing::warn!(%error, "failed to record whether the log is halted");
    }
}

/// Returns the state of each other member that responds.
async fn survey(node: &RaftNode) -> Vec<PeerState> {
    let others = node.members().into_iter().filter(|id| *id != node.id());
    let requests = others.map(|id| async move {
        let (status, extras) = node
            .peers
            .status_and_extras(id, STATUS_TIMEOUT)
            .await
            .ok()?;
        Some(PeerState {
            id: id.0,
            applied: status.applied,
            report: extras.service,
        })
    });
    join_all(requests).await.into_iter().flatten().collect()
}

/// Returns whether the nodes that have not halted form a quorum. A peer counts only if it has
/// applied `index`, so an index of 0 includes every peer that has not halted.
fn has_quorum(node: &RaftNode, peers: &[PeerState], index: u64) -> bool {
    let running = peers
        .iter()
        .filter(|peer| peer.applied >= index && peer.report.halt.is_none());
    let mut ids = BTreeSet::from_iter(running.map(|peer| peer.id));
    ids.extend((!node.state.is_halted()).then_some(node.id().0));
    // One of two voters can continue with their arbiter.
    ids.insert(ARBITER);
    is_quorum(node.raft_metrics().membership_config.membership(), &ids)
}

/// Publishes whether halted peers keep this node from having a quorum. Never returns.
async fn watch_peers(node: &RaftNode, reads: &ReadPath) {
    record(node, None);
    loop {
        sleep(POLL_INTERVAL).await;
        let mut state = LogState::Running;
        if !reads.is_current() && node.is_member(node.id()) {
            let peers = survey(node).await;
            // The survey takes time, in which a leader may have confirmed this node again.
            if !has_quorum(node, &peers, 0) && !reads.is_current() {
                let own = *node.applied().borrow();
                let halted = peers.into_iter().filter_map(|peer| {
                    let is_ahead = peer.report.serves_pulls && peer.applied > own;
                    Some((is_ahead, peer.report.halt?))
                });
                // If a halted peer serves newer state, this node fails its health checks until it
                // has caught up. It could otherwise serve a blocked image or a revoked account.
                state = match halted.max_by_key(|(is_ahead, _)| *is_ahead) {
                    Some((true, halt)) => LogState::Lagging(halt),
                    Some((false, halt)) => LogState::Stuck(halt),
                    None => LogState::Running,
                };
            }
        }
        node.log_state.send_replace(state);
    }
}

/// Waits until a quorum continues without this halted node. Meanwhile, sends the committed entries
/// before the halt to the peers that lack them, because no leader is left to do so.
async fn wait_until_left_behind(node: &RaftNode, halt: &Halt) {
    // openraft publishes the members just after it starts.
    let _ = node
        .raft
        .wait(Some(STATUS_TIMEOUT))
        .metrics(|it| it.membership_config.log_id().is_some(), "members")
        .await;
    update_peer_addresses(node, &node.raft_metrics());
    let started_at = Instant::now();
    let mut stuck_at = started_at;
    loop {
        let peers = survey(node).await;
        // This node must not stop before another node is fresh and serves pulls.
        let is_replaced = peers
            .iter()
            .any(|peer| peer.report.has_lease && peer.report.serves_pulls);
        if !is_replaced {
            stuck_at = Instant::now();
        }
        // This node's membership may be outdated, and it may not reach every member. Leases that
        // last for `QUORUM_PROOF` prove a quorum in those cases too.
        if is_replaced && has_quorum(node, &peers, halt.index) || stuck_at.elapsed() >= QUORUM_PROOF
        {
            record(node, None);
            node.log_state
                .send_replace(LogState::LeftBehind(halt.clone()));
            return;
        }
        // A node that has started halted has no clients to keep. It enters service only once the others
        // are known to be stuck too, because they can be busy or in an election during one survey.
        let is_in_doubt = node.members().len() > 1
            && !peers.iter().any(|peer| peer.report.is_stuck)
            && started_at.elapsed() < QUORUM_PROOF;
        if !is_in_doubt || *node.log_state.borrow() != LogState::Undecided {
            node.log_state.send_replace(LogState::Stuck(halt.clone()));
        }
        for PeerState {
            id,
            applied,
            report,
        } in peers
        {
            if report.is_stuck
                && report.halt.is_none()
                && let Some(append) = may_block(|| missed_entries(node, id, applied, halt))
            {
                // The next survey shows the result.
                let _ = node
                    .peers
                    .append(NodeId(id), Channel::Append, append, APPEND_TIMEOUT)
                    .await;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Builds an append request with the entries after `applied` and before the halt, for the peer
/// `to`. Returns `None` if there are none, if they are purged, or if the request would name `to` as
/// its leader.
///
/// The request is built outside Raft, in the name of a former leader. That is safe, because that
/// leader could have sent the same request, and Raft tolerates delayed messages:
/// - This node has applied the entries, so they are committed and can never be replaced.
/// - The vote is that of an elected leader whose log contains them: the last leader that this node
///   knows, or else the one that appended the failed entry.
/// - The peer checks the request as usual, and rejects it if it has seen a higher vote.
///
/// The request ends before the failed entry, so it cannot make the peer halt.
fn missed_entries(node: &RaftNode, to: u64, applied: u64, halt: &Halt) -> Option<AppendRequest> {
    let id_at = |index: u64| entry_to_pb(node.log.read(index, index + 1, 0).ok()?.first()?).id;
    let failed = id_at(halt.index).filter(|it| applied + 1 < it.index)?;
    let author = Vote {
        term: failed.term,
        node: failed.node,
        committed: true,
    };
    // An uncommitted vote belongs to a candidate, which may never have been elected.
    let vote = Some(vote_to_pb(&node.raft_metrics().vote))
        .filter(|it| it.committed)
        .unwrap_or(author);
    let previous = id_at(applied).filter(|_| vote.node != to)?;
    let entries = Vec::from_iter(
        node.log
            .read(applied + 1, halt.index, MAX_APPEND_BYTES)
            .ok()?
            .iter()
            .map(entry_to_pb),
    );
    Some(AppendRequest {
        vote: Some(vote),
        previous: Some(previous),
        committed: entries.last()?.id,
        entries,
        ..Default::default()
    })
}
