//! The loops of a node with a key file. One reloads the file. The other erases the log entries and
//! snapshots from before the secrets were encrypted with their current key.
//!
//! The index needs no erasure, because such a node never writes a secret to it in plain text
//! (`open.rs`).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::consensus::error::Error;
use crate::consensus::node::{RaftNode, progress};
use crate::consensus::snapshot::backup::wait_for_snapshot;
use crate::consensus::snapshot::{file, receive};
use crate::db::set_aside;
use crate::util::disk_io::may_block;
use crate::util::tasks::blocking;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(1800);
/// The leader retains the entries of a member that has responded within this time.
const LIVENESS_WINDOW: Duration = Duration::from_secs(5);

pub(super) async fn reload_keys(node: Arc<RaftNode>) {
    let mut was_usable = true;
    while !node.sleep_or_stop(POLL_INTERVAL).await {
        let keyring = node.keyring.clone();
        let reloaded = blocking(move || Ok(keyring.reload()?)).await;
        let reloaded = reloaded.and_then(|()| match node.view().encryption()? {
            Some(record) if !node.keyring.ids().contains(&record.key_id) => Err(io::Error::other(
                format!("the file lacks key {}", record.key_id),
            )),
            _ => Ok(()),
        });
        node.metrics
            .secrets_key_missing
            .set(reloaded.is_err().into());
        if let (Err(error), true) = (&reloaded, was_usable) {
            tracing::error!(%error, "secrets.key_file is unusable; this node cannot restart until it is fixed");
        }
        was_usable = reloaded.is_ok();
    }
}

pub(super) async fn erase_plain_text(node: Arc<RaftNode>) {
    while !node.sleep_or_stop(POLL_INTERVAL).await {
        if let Err(error) = erase_step(&node).await
            && !node.stop.is_cancelled()
        {
            tracing::warn!(%error, "failed to erase earlier copies of the secrets; will retry");
            node.sleep_or_stop(RETRY_INTERVAL).await;
        }
    }
}

async fn erase_step(node: &RaftNode) -> Result<(), Error> {
    let index = node.view().encryption()?.unwrap_or_default().erase_up_to;
    if index <= node.erased_up_to.load(Ordering::Acquire) {
        return Ok(());
    }
    // Only whole files are deleted, so the purge must reach the end of the one with that entry.
    let file_end = node.log.end_file_of(index);
    wait_for_snapshot(
        node,
        file_end.unwrap_or(0).max(index),
        Instant::now() + SNAPSHOT_TIMEOUT,
    )
    .await?;
    if let Some(end) = file_end {
        // Otherwise a member that is slightly behind would need the whole snapshot.
        let is_needed = progress(&node.raft_metrics())
            .into_iter()
            .any(|(_, matching, silence)| {
                matching < end && silence.is_some_and(|silence| silence < LIVENESS_WINDOW)
            });
        if !is_needed {
            let _ = node.raft.trigger().purge_log(end).await;
        }
        return Ok(());
    }
    let (applied, _) = node.state.store().current().ok_or(Error::Stopping)?;
    let is_erased = may_block(|| {
        receive::sweep(&node.snapshot_dir, &applied)?;
        node.kv.directory().map_or(Ok(()), set_aside::clear)?;
        // The previous snapshot is deleted just after the new one becomes current.
        file::list(&node.snapshot_dir).map(|files| files.len() == 1)
    })?;
    if is_erased {
        tracing::info!(
            index,
            "erased the log entries and snapshots from before the secrets were encrypted"
        );
        node.erased_up_to.store(index, Ordering::Release);
    }
    Ok(())
}
