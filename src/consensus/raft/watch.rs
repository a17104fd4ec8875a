//! Watches openraft's metrics: publishes the leader and keeps peer addresses current. When a
//! snapshot is installed, invalidates this node's read lease, so that reads must ask the leader.
//! Exits the process if Raft stops unexpectedly, since the node could no longer operate safely.

use std::path::Path;
use std::sync::Arc;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;

use crate::consensus::error::replacement_steps;
use crate::consensus::node::{KnownLeader, RaftNode, member_nodes};
use crate::consensus::raft::types::TypeConfig;
use crate::consensus::read::ReadPath;
use crate::model::topology::NodeId;
use crate::net::peers::previous_release;
use crate::state::machine::version::VERSION_WITH_PROTOBUF_COMMANDS;
use crate::util::log_writer;

/// Reacts to each change of the Raft metrics, until the node stops.
pub(crate) async fn watch_raft(node: Arc<RaftNode>, reads: Arc<ReadPath>) {
    let mut updates = node.raft.metrics();
    let mut installed = node.state.installed();
    let mut membership = None;
    loop {
        let metrics = node.raft_metrics();
        exit_if_raft_failed(&node, &metrics);
        publish_leader(&node);
        if previous_release::may_run(&node.peers)
            && matches!(
                node.view().supports(VERSION_WITH_PROTOBUF_COMMANDS),
                Ok(true)
            )
        {
            previous_release::retire(&node.peers);
        }
        if installed.has_changed().unwrap_or(false) {
            installed.mark_unchanged();
            reads.lease().invalidate();
        }
        // A node that is being removed still gets RPCs until the removal is committed.
        let current = (
            metrics.membership_config.clone(),
            metrics.committed_membership_config.clone(),
        );
        if membership.as_ref() != Some(&current) {
            update_peer_addresses(&node, &metrics);
            membership = Some(current);
        }
        tokio::select! {
            () = node.stop.cancelled() => return,
            changed = updates.changed() => if changed.is_err() {
                exit_if_raft_failed(&node, &node.raft_metrics());
                return;
            }
        }
    }
}

/// Publishes the current leader. A stalled or halted node cannot follow elections, and so
/// knows no leader.
pub(crate) fn publish_leader(node: &RaftNode) {
    // The metrics are read under the lock, so that concurrent calls cannot publish an older leader.
    node.leader.send_if_modified(|known| {
        let metrics = node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|_| !node.is_withdrawn());
        let current = KnownLeader {
            node: leader.map(NodeId),
            term: metrics.current_term,
        };
        if let Some(leader) = current.node.filter(|_| current.node != known.node) {
            node.metrics.leader_changes.inc();
            tracing::info!(%leader, term = current.term, "leader changed");
        }
        std::mem::replace(known, current) != current
    });
}

/// Gives the peer client the addresses of the current members, and drops all others.
pub(crate) fn update_peer_addresses(node: &RaftNode, metrics: &RaftMetrics<TypeConfig>) {
    let own_id = node.id();
    let members = node.members().into_iter().collect();
    node.peers.retain_members(&members);
    for (id, member) in member_nodes(metrics) {
        if id != own_id {
            node.peers.set_address(id, &member.region, &member.peer);
        }
    }
}

/// Exits the process if Raft has stopped although the node is not shutting down.
fn exit_if_raft_failed(node: &RaftNode, metrics: &RaftMetrics<TypeConfig>) {
    if let Err(error) = &metrics.running_state
        && !node.stop.is_cancelled()
        && !node.state.is_halted()
    {
        // `Metadata::until_damaged` then shuts the node down, which saves the state for the repair.
        if node.kv.corruption().is_some() {
            return;
        }
        tracing::error!(
            error = error as &dyn std::error::Error,
            "exiting because Raft stopped; fix the reported error, then restart this node"
        );
        log_writer::exit(1);
    }
}

/// Exits because acknowledged entries were lost. This node's vote could undo a commit (A18).
pub(crate) fn exit_with_lost_log(node: &RaftNode, reason: &str) -> ! {
    let data_dir = node
        .kv
        .directory()
        .and_then(Path::parent)
        .unwrap_or(Path::new("."));
    tracing::error!(
        node = %node.id(),
        what = %reason,
        "this node's metadata store is corrupt: acknowledged entries were lost; {}",
        replacement_steps(node.identity.region().as_str(), data_dir) );
    log_writer::exit(log_writer::NEEDS_OPERATOR);
}
