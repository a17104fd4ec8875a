//! Announces this start of the node, called a *boot*, to the cluster. Boots are numbered, and the
//! `Boot` log entry records the new number in the replicated state.
//!
//! Until that entry is applied and the cluster is migrated, the node proposes nothing else, deletes no blobs and issues no
//! receipts, which are its promises to keep a blob (invariants A5 and A10). If the state records a
//! later boot of this node, a clone of its data directory is running elsewhere, and this process
//! exits.

use std::sync::Arc;
use std::time::Duration;

use crate::consensus::membership::bootstrap::{create_cluster, encrypt_new_cluster};
use crate::consensus::membership::migration::Migration;
use crate::consensus::node::RaftNode;
use crate::consensus::raft::watch::exit_with_lost_log;
use crate::consensus::write::{PendingRequest, WritePath};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::util::budget::Budget;
use crate::util::log_writer;

/// Effectively unlimited, so that the announcement keeps one request ID through any outage.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// How often the state is checked for a later boot of this node.
const CLONE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Announces this boot once the node is a member, creates the cluster if it is new, and then
/// watches for clones until the node stops.
pub(crate) async fn announce_start(
    node: Arc<RaftNode>,
    writes: Arc<WritePath>,
    migration: Arc<Migration>,
) {
    let mut updates = node.applied();
    while !node.is_member(node.id()) {
        tokio::select! {
            () = node.stop.cancelled() => return,
            // A joining node can see its membership in the log before applying it.
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
            _ = updates.changed() => {}
        }
    }
    while !check_announced(&node) {
        let mut request = PendingRequest::new(&writes);
        let body = Body::Boot(pb::Boot {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            last_log: node.log_end(),
        });
        let budget = Budget::new(ANNOUNCE_TIMEOUT);
        let outcome = writes.propose(&mut request, body, budget).await;
        if let Ok(outcome) = &outcome
            && let Some(pb::outcome::Result::Refused(refused)) = &outcome.result
            && refused.reason() == pb::Reason::LogLost
            && has_lost_entries(&node)
        {
            exit_with_lost_log(&node, &refused.message);
        }
        if check_announced(&node) {
            break;
        }
        tracing::warn!(
            ?outcome,
            "failed to register this node's startup with the cluster; will retry"
        );
        if node.sleep_or_stop(Duration::from_secs(1)).await {
            return;
        }
    }
    if !migration.wait().await {
        return;
    }
    // First, so that no write can store a secret in plain text.
    while let Err(error) = encrypt_new_cluster(&node, &writes).await {
        tracing::warn!(%error, "failed to record the key that encrypts the secrets; will retry");
        if node.sleep_or_stop(Duration::from_secs(1)).await {
            return;
        }
    }
    writes.set_boot_applied();
    // A node that has just joined must find its own membership after a crash.
    if let Err(error) = node.log.flush_committed() {
        tracing::warn!(%error, "failed to record the commit index");
    }
    while let Err(error) = create_cluster(&node, &writes).await {
        tracing::warn!(%error, "failed to create the cluster; will retry");
        if node.sleep_or_stop(Duration::from_secs(1)).await {
            return;
        }
    }
    while !node.sleep_or_stop(CLONE_CHECK_INTERVAL).await {
        check_announced(&node);
    }
}

/// Returns whether the log is shorter than what this node is recorded to have acknowledged
/// (A18). The leader's refusal alone does not prove that: the node may have acknowledged more
/// entries while its announcement was in flight.
fn has_lost_entries(node: &RaftNode) -> bool {
    match node.view().acknowledged(node.id()) {
        Ok(acknowledged) => node.log_end() < acknowledged,
        Err(error) => {
            tracing::warn!(%error, "failed to read this node's last acknowledged log entry");
            false
        }
    }
}

/// Returns whether the state records this boot. Exits the process if it records a later one.
fn check_announced(node: &RaftNode) -> bool {
    let identity = &node.identity;
    let recorded = match node.view().node(identity.node()) {
        Ok(recorded) => recorded.map_or(0, |info| info.boot),
        Err(error) => {
            tracing::warn!(%error, "failed to read this node's record");
            return false;
        }
    };
    if recorded > identity.boot() {
        tracing::error!(
            node = %identity.node(),
            boot = identity.boot(),
            known = recorded,
            "the cluster has recorded a later startup of this node, so a copy of its data \
             directory is or was running elsewhere; stop one of the two and rejoin it \
             with an empty data directory"
        );
        log_writer::exit(log_writer::NEEDS_OPERATOR);
    }
    recorded == identity.boot()
}
