//! Takes this node out of Raft while writes to its metadata volume hang.
//!
//! A stalled node cannot sync entries or votes, so it acts like a partitioned one: it knows no
//! leader, rejects Raft RPCs and writes, and serves reads from its local state. It neither campaigns
//! nor sends heartbeats. openraft's core may be waiting for the disk, so none of this depends on it.

use std::sync::Arc;
use std::time::Duration;

use crate::consensus::leader::placement::LeaderPlacement;
use crate::consensus::node::RaftNode;
use crate::consensus::raft::watch::publish_leader;

/// How often the index is flushed. See `Kv::flush_index`.
const INDEX_FLUSH_INTERVAL: Duration = Duration::from_millis(250);

/// Suspends and resumes this node's part in Raft as its volume stalls and recovers. Never returns.
pub(crate) async fn withdraw_while_stalled(node: Arc<RaftNode>, placement: Arc<LeaderPlacement>) {
    let config = node.raft.runtime_config();
    loop {
        node.volume.wait_until_stalled().await;
        config.elect(false);
        publish_leader(&node);
        // If the transfer fails, the missing heartbeats cause an election.
        placement
            .resign("this node's metadata volume is stalled")
            .await;
        config.heartbeat(false);
        node.volume.wait_until_writable().await;
        config.heartbeat(true);
        config.elect(true);
        publish_leader(&node);
    }
}

/// Flushes the index periodically, so that reads do not depend on the disk accepting writes.
pub(crate) async fn keep_index_flushed(node: Arc<RaftNode>) {
    while !node.sleep_or_stop(INDEX_FLUSH_INTERVAL).await {
        if let Err(error) = node.kv.flush_index().await {
            // The error is permanent, and the next write reports it too.
            tracing::warn!(%error, "failed to flush the metadata index");
            return;
        }
    }
}
