//! Takes a snapshot for a backup, or for a member that has lost its own.
//!
//! If a leader is reachable, the snapshot contains every write that was acknowledged before the
//! request. Otherwise, the result reports how stale it may be.

use std::fs::File;
use std::io;
use std::time::Duration;

use tokio::time::Instant;

use crate::consensus::error::Error;
use crate::consensus::lease::coverage::Coverage;
use crate::consensus::node::{RaftNode, STALLED};
use crate::consensus::read::ReadPath;
use crate::consensus::snapshot::free_space;
use crate::state::query::view::View;

/// How often a backup checks for its snapshot and triggers it again. A build that was already
/// running may cover too few entries.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the space for a snapshot may be missing. Just after a build, the previous snapshot and
/// its log still occupy it.
const SPACE_TIMEOUT: Duration = Duration::from_secs(5);

/// An open snapshot file, which stays readable even if a newer snapshot replaces it.
#[derive(Debug)]
pub struct OpenSnapshot {
    pub file: File,
    /// The size of the file in bytes.
    pub length: u64,
    /// The index of the last log entry that the snapshot covers.
    pub index: u64,
    /// `None` if the snapshot has every write that was acknowledged before it was requested.
    /// Otherwise, the time since this node was last known to be up to date.
    pub staleness: Option<Duration>,
}

/// Returns a snapshot of the current state for a backup, and builds one if necessary. It is
/// marked as stale if the leader cannot confirm that the state is up to date.
/// Fails as soon as the metadata volume is stalled.
pub(crate) async fn take_snapshot(
    node: &RaftNode,
    reads: &ReadPath,
    timeout: Duration,
) -> Result<OpenSnapshot, Error> {
    let deadline = Instant::now() + timeout;
    let take = async {
        let read = reads.read(Coverage::Full, View::applied_index).await?;
        let snapshot = wait_for_snapshot(node, read.value, deadline).await?;
        Ok(OpenSnapshot {
            staleness: read.staleness,
            ..snapshot
        })
    };
    let snapshot = node.volume.guard(take).await;
    snapshot.map_err(|_| Error::Unavailable(STALLED.to_owned()))?
}

/// Returns a snapshot that covers the entry `min_index`, and builds one if necessary.
pub(crate) async fn wait_for_snapshot(
    node: &RaftNode,
    min_index: u64,
    deadline: Instant,
) -> Result<OpenSnapshot, Error> {
    let mut had_space_at = Instant::now();
    loop {
        if let Some((file, index)) = open_snapshot(node, min_index).await? {
            return Ok(OpenSnapshot {
                length: file.metadata()?.len(),
                file,
                index,
                staleness: None,
            });
        }
        if Instant::now() >= deadline {
            let reason = "timed out waiting for a metadata snapshot".to_owned();
            return Err(Error::Unavailable(reason));
        }
        match free_space::check_free_space(node.state.store()) {
            Ok(()) => had_space_at = Instant::now(),
            Err(Error::NoRoom { .. }) if had_space_at.elapsed() < SPACE_TIMEOUT => {}
            Err(error) => return Err(error),
        }
        if *node.applied().borrow() >= min_index {
            let _ = node.raft.trigger().snapshot().await;
        }
        if node.sleep_or_stop(POLL_INTERVAL).await {
            return Err(Error::Stopping);
        }
    }
}

/// Opens the latest snapshot and returns it with its index, if it covers `min_index`.
async fn open_snapshot(node: &RaftNode, min_index: u64) -> io::Result<Option<(File, u64)>> {
    let Some((applied, current)) = node.state.store().current() else {
        return Ok(None);
    };
    let index = applied.last.unwrap_or_default().index;
    if index < min_index {
        return Ok(None);
    }
    let open = move || match File::open(&current.path) {
        Ok(file) => Ok(Some((file, index))),
        // A newer snapshot has just replaced it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    };
    let opened = node.tasks.spawn_blocking(open).await;
    opened.map_err(io::Error::other)?
}
