//! Replaces a missing or corrupt snapshot with that of a peer, before Raft starts.
//!
//! A snapshot contains only committed entries, so that of any member will do if it covers the purged
//! part of the log. The node keeps its identity and its vote.
//!
//! The log is adapted to the snapshot before the file gets its name. A crash in between only causes
//! another download.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::io::AsyncWriteExt;

use crate::consensus::error::StartError;
use crate::consensus::membership::known_members;
use crate::consensus::raft::types::{log_id_from_pb, node_from_pb};
use crate::consensus::repair::MissingSnapshot;
use crate::consensus::snapshot::file::{PARTIAL_EXTENSION, SnapshotFile};
use crate::consensus::snapshot::{content, file};
use crate::db::decode::invalid;
use crate::db::kv::store::Kv;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::NodeId;
use crate::net::peers::Peers;
use crate::net::peers::snapshots::SnapshotQuery;
use crate::util::backoff::Backoff;
use crate::util::tasks::blocking;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));

/// Downloads a snapshot into `dir`, and waits for a peer as long as it takes. Fails if the node has
/// no peer or was removed.
pub(crate) async fn fetch(
    missing: MissingSnapshot,
    kv: &Kv,
    dir: &Path,
    peers: &Peers,
) -> Result<(), StartError> {
    let mut members = known_members::load(kv)?.nodes;
    members.remove(&peers.identity().node().0);
    for (id, member) in &members {
        let member = node_from_pb(member)?;
        peers.set_address(NodeId(*id), &member.region, &member.peer);
    }
    let part = SnapshotFile {
        path: dir.join("fetched").with_extension(PARTIAL_EXTENSION),
    };
    let mut query = SnapshotQuery {
        covers: missing.purged,
        ..Default::default()
    };
    tracing::warn!(
        "the metadata snapshot is corrupt or missing; fetching one from a peer; check the disk"
    );
    let mut failures = 0;
    let applied = 'rounds: loop {
        if members.is_empty() || *peers.removed().borrow() {
            return Err(missing.into_error());
        }
        // The peer of an interrupted download comes first, because only it can resume.
        let mut sources: Vec<NodeId> = members.keys().copied().map(NodeId).collect();
        sources.sort_by_key(|id| {
            (
                !query.file.starts_with(&id.to_string()),
                peers.round_trip(*id).unwrap_or(Duration::MAX),
            )
        });
        for from in sources {
            let region = &members[&from.0].region;
            let before = query.offset;
            match download(peers, from, &mut query, &part).await {
                Ok(applied) => break 'rounds applied,
                Err(error) => tracing::warn!(
                    region, %error,
                    "failed to fetch a snapshot; will retry; if all other nodes are permanently lost, stop this one and run `roadstead recover salvage`"
                ),
            }
            if query.offset > before {
                break;
            }
        }
        failures += 1;
        tokio::time::sleep(RETRY_BACKOFF.delay(failures)).await;
    };
    let mut log = missing.log.open()?;
    log.continue_after(log_id_from_pb(&applied.last.unwrap_or_default()))
        .await?;
    let dir = dir.to_owned();
    let install = move || {
        file::set_aside_newer(&dir, None)?;
        std::fs::rename(
            part.sidecar(),
            SnapshotFile::named(&dir, &file::name(&applied)).sidecar(),
        )?;
        file::adopt(&dir, &part, &applied)
    };
    blocking(install).await?;
    tracing::info!("replaced the metadata snapshot with that of a peer");
    Ok(())
}

/// Downloads and verifies a snapshot, and returns its last entry. Records its progress in `query`.
async fn download(
    peers: &Peers,
    from: NodeId,
    query: &mut SnapshotQuery,
    part: &SnapshotFile,
) -> io::Result<pb::Applied> {
    let (file, mut response) = peers
        .read_snapshot(from, query)
        .await
        .map_err(io::Error::other)?;
    if file != query.file {
        (query.file, query.offset) = (file, 0);
    }
    let mut out = tokio::fs::File::options()
        .create(true)
        .append(true)
        .open(&part.path)
        .await?;
    out.set_len(query.offset).await?;
    while let Some(chunk) = response.chunk().await.map_err(io::Error::other)? {
        out.write_all(&chunk).await?;
        out.flush().await?;
        query.offset += chunk.len() as u64;
    }
    (query.file, query.offset) = (String::new(), 0);
    let (part, covers) = (part.clone(), query.covers);
    let verify = move || {
        content::index(&part, &part.sidecar())?;
        out.try_into_std()
            .map_err(|_| invalid("a write is unfinished"))?
            .sync_all()?;
        let applied = file::Reader::open(&part)?.header.applied;
        let is_recent =
            |applied: &pb::Applied| applied.last.is_some_and(|last| last.index >= covers);
        applied
            .filter(is_recent)
            .ok_or_else(|| invalid("the snapshot is too old"))
    };
    blocking(verify).await
}
