//! Verifies the snapshot in the background, and repairs it from its parity or writes it again.
//!
//! Most of the state is rarely read, so corruption could otherwise accumulate until it is beyond
//! repair. The same loop notices log files that were deleted or truncated.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::consensus::node::RaftNode;
use crate::consensus::snapshot::send::SnapshotSender;
use crate::db::kv::layered::sidecar::Checked;
use crate::util::disk_io::may_block;
use crate::util::tasks::blocking;

const PASS_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The delay before each group of 4 MiB, which limits a pass to 40 MiB/s.
const GROUP_INTERVAL: Duration = Duration::from_millis(100);
/// How often the corruption that reads have found is repaired between passes.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a pass after the start, periodically, and after a node has rejected the snapshot. Returns
/// when the node stops.
pub(crate) async fn scrub_snapshot(node: Arc<RaftNode>, sender: Arc<SnapshotSender>) {
    let (mut next_group, mut due_at, mut has_failed) = (0, Instant::now(), false);
    let mut was_lost = false;
    loop {
        if sender.take_rejection() {
            due_at = Instant::now();
        }
        let group = (Instant::now() >= due_at).then_some(next_group);
        let delay = group.map_or(REPAIR_INTERVAL, |_| GROUP_INTERVAL);
        if node.sleep_or_stop(delay).await {
            return;
        }
        may_block(|| node.log.check_files());
        let store = node.state.store().clone();
        if may_block(|| store.is_snapshot_lost()) {
            if !std::mem::replace(&mut was_lost, true) {
                tracing::warn!("the metadata snapshot was deleted or truncated; writing a new one");
            }
            let _ = node.raft.trigger().snapshot().await;
        } else {
            was_lost = false;
        }
        match blocking(move || store.scrub(group)).await {
            Ok(Some(Checked::Intact)) => next_group += 1,
            Ok(Some(Checked::End)) if group.is_some() => {
                if !has_failed {
                    tracing::info!("verified the metadata snapshot");
                }
                (next_group, due_at, has_failed) = (0, Instant::now() + PASS_INTERVAL, false);
            }
            Ok(Some(Checked::End) | None) => {}
            Ok(Some(Checked::CorruptParity)) => {
                tracing::warn!(
                    "the parity of the metadata snapshot is corrupt; writing a new snapshot"
                );
                let _ = node.raft.trigger().snapshot().await;
                next_group += 1;
            }
            // If the snapshot is beyond repair, the store reports that and the node restarts.
            Err(error) => {
                tracing::warn!(%error, "failed to verify the metadata snapshot; check the disk");
                if group.is_some() {
                    (next_group, has_failed) = (next_group + 1, true);
                }
            }
        }
    }
}
