//! Sends a snapshot to another node. A transfer is resumable and rate-limited, and slows down when
//! it congests the link (A13).
//!
//! It resumes only if the receiver's partial file has the same digest and length. It is aborted
//! when it stalls, but never for taking long: openraft sets no deadline, and its
//! `install_snapshot_timeout` is not used.

use std::collections::HashMap;
use std::io;
use std::io::SeekFrom;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio::time::Instant;

use crate::consensus::snapshot::file;
use crate::consensus::snapshot::file::SnapshotFile;
use crate::flow::rate_limit::RateLimit;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::snapshot_piece::Piece;
use crate::model::topology::NodeId;
use crate::net::peers::{PeerError, Peers};
use crate::util::locks::Locked;
use crate::util::telemetry::Metrics;

const CHUNK_BYTES: usize = 256 << 10;
/// A transfer is aborted if the receiver accepts no chunk for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the receiver may take to verify and load the snapshot. Keepalive pings detect a dead
/// receiver much sooner.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(3600);
/// The timeout for querying the resume offset. The receiver may have to stop an older stream first.
const RESUME_QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// A transfer counts as active for this long after its last chunk, which covers a retry.
const ACTIVITY_WINDOW: Duration = Duration::from_secs(60);

/// The delay per chunk while the round-trip time is doubled. It limits the transfer to 1 MiB/s.
const CONGESTION_DELAY: Duration = Duration::from_millis(250);
/// The normal variation of the round-trip time on an idle link.
const JITTER: Duration = Duration::from_millis(20);
/// After this long, the current round-trip time becomes the new baseline.
const BASELINE_LIFETIME: Duration = Duration::from_secs(60);

/// The progress of one file across all attempts to send it.
#[derive(Default)]
struct Transfer {
    length: u64,
    /// The farthest offset that has been sent.
    reached: u64,
    advanced_at: Option<Instant>,
}

/// Sends snapshots, with one bandwidth limit for all receivers.
pub struct SnapshotSender {
    rate: RateLimit,
    /// The latest transfer to each node.
    transfers: Mutex<HashMap<NodeId, Transfer>>,
    was_rejected: AtomicBool,
    metrics: Metrics,
}

#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error("failed to read the snapshot")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the snapshot transfer stalled")]
    Stalled,
}

impl SnapshotSender {
    /// A `bytes_per_second` of 0 means no limit.
    pub fn new(bytes_per_second: u64, metrics: Metrics) -> SnapshotSender {
        SnapshotSender {
            rate: RateLimit::new(bytes_per_second),
            transfers: Mutex::default(),
            was_rejected: AtomicBool::new(false),
            metrics,
        }
    }

    /// Returns whether a transfer has recently made progress. An attempt to reach a node is none.
    pub fn is_active(&self) -> bool {
        self.transfers().values().any(|transfer| {
            transfer
                .advanced_at
                .is_some_and(|at| at.elapsed() < ACTIVITY_WINDOW)
        })
    }

    fn transfers(&self) -> MutexGuard<'_, HashMap<NodeId, Transfer>> {
        self.transfers.locked()
    }

    /// Returns whether a receiver has rejected a snapshot since the last call, which suggests that
    /// the file is corrupt.
    pub(super) fn take_rejection(&self) -> bool {
        self.was_rejected.swap(false, Ordering::Relaxed)
    }

    /// Records that all but the `rest` of a file has been sent. Sending bytes again is no progress.
    fn record_sent(&self, to: NodeId, rest: &Range<u64>) {
        let mut transfers = self.transfers();
        let transfer = transfers.entry(to).or_default();
        if transfer.length != rest.end || transfer.reached < rest.start {
            *transfer = Transfer {
                length: rest.end,
                reached: rest.start,
                advanced_at: Some(Instant::now()),
            };
        }
    }

    /// Streams `file` from `offset` to a member that has asked for it.
    pub(crate) async fn stream(
        self: Arc<Self>,
        peers: Peers,
        to: NodeId,
        file: std::fs::File,
        offset: u64,
    ) -> io::Result<impl Stream<Item = bytes::Bytes> + Send + use<>> {
        let mut file = tokio::fs::File::from_std(file);
        file.seek(SeekFrom::Start(offset)).await?;
        // The member may be asking again because the file is corrupt.
        self.was_rejected.fetch_or(offset == 0, Ordering::Relaxed);
        let source = ChunkSource {
            rest: offset..file.metadata().await?.len(),
            file,
            peers,
            to,
            sender: self,
            progress: Arc::default(),
            congestion: Congestion::default(),
        };
        Ok(stream::unfold(source, |mut source| async move {
            Some((source.next_chunk().await?, source))
        }))
    }

    /// Sends the part of `file` that node `to` is missing, and returns its response.
    pub async fn send(
        self: Arc<Self>,
        peers: &Peers,
        to: NodeId,
        mut start: pb::SnapshotStart,
        file: SnapshotFile,
    ) -> Result<pb::SnapshotResponse, SendError> {
        // Open it now, because a newer snapshot may replace it during the transfer.
        let mut opened = tokio::fs::File::open(&file.path).await?;
        let identify = tokio::task::spawn_blocking(move || file::identify(&file));
        let id = identify.await.map_err(io::Error::other)??;
        let request = pb::SnapshotHeldRequest {
            applied: start.applied.clone(),
            file: Some(id.clone()),
        };
        // Ask how many bytes of this snapshot the receiver already has.
        let held = peers
            .snapshot_held(to, request.clone(), RESUME_QUERY_TIMEOUT)
            .await?;
        let offset = held.map_or(0, |response| response.held.min(id.length));
        opened.seek(SeekFrom::Start(offset)).await?;
        tracing::info!(%to, bytes = id.length, offset, "sending a snapshot");
        let rest = offset..id.length;
        start.file = Some(id);
        start.offset = offset;
        let progress = Arc::new(Progress::default());
        let congestion = Congestion::default();
        let source = ChunkSource {
            rest,
            file: opened,
            peers: peers.clone(),
            to,
            sender: self.clone(),
            progress: progress.clone(),
            congestion,
        };
        let response = tokio::select! {
            response = peers.snapshot(to, chunk_stream(start, source)) => response,
            () = wait_for_stall(&progress) => return Err(SendError::Stalled),
        };
        if let Err(PeerError::Refused(_, reason)) = &response {
            tracing::warn!(%to, reason, "a node rejected the snapshot; verifying the local file");
            self.was_rejected.store(true, Ordering::Relaxed);
        }
        // A node that responds, but has kept nothing, is not catching up.
        if response.is_err()
            && let Ok(Some(now)) = peers.snapshot_held(to, request, RESUME_QUERY_TIMEOUT).await
            && now.held <= offset
            && let Some(transfer) = self.transfers().get_mut(&to)
        {
            transfer.advanced_at = None;
        }
        Ok(response?)
    }
}

/// Reads the chunks of one transfer at a throttled pace.
struct ChunkSource {
    /// The bytes of the file that have not been sent.
    rest: Range<u64>,
    file: tokio::fs::File,
    peers: Peers,
    to: NodeId,
    sender: Arc<SnapshotSender>,
    progress: Arc<Progress>,
    congestion: Congestion,
}

/// Streams the start message, then the file from its current position. A read error ends the stream
/// early, and the receiver rejects the incomplete snapshot.
fn chunk_stream(
    start: pb::SnapshotStart,
    source: ChunkSource,
) -> impl Stream<Item = pb::SnapshotPiece> + Send + 'static {
    let wrap = |piece| pb::SnapshotPiece { piece: Some(piece) };
    let first = wrap(Piece::Start(start));
    let rest = stream::unfold(source, move |mut source| async move {
        let data = source.next_chunk().await?;
        Some((wrap(Piece::Data(data)), source))
    });
    stream::iter([first]).chain(rest)
}

impl ChunkSource {
    /// Returns the next chunk, or `None` at the end of the file or after a read error.
    async fn next_chunk(&mut self) -> Option<bytes::Bytes> {
        let mut chunk = bytes::BytesMut::with_capacity(CHUNK_BYTES);
        let (Ok(read @ 1..), sender) = (self.file.read_buf(&mut chunk).await, &self.sender) else {
            self.progress.is_finished.store(true, Ordering::Relaxed);
            return None;
        };
        let delay = self
            .congestion
            .delay(self.peers.round_trip(self.to), Instant::now());
        tokio::time::sleep(delay).await;
        sender.rate.take(read as u64).await;
        self.rest.start += read as u64;
        sender.record_sent(self.to, &self.rest);
        sender.metrics.snapshot_bytes_sent.inc_by(read as u64);
        self.progress.chunks_sent.fetch_add(1, Ordering::Relaxed);
        Some(chunk.freeze())
    }
}

#[derive(Default)]
struct Progress {
    chunks_sent: AtomicU64,
    is_finished: AtomicBool,
}

/// Completes when the transfer has stalled or the installation has timed out.
async fn wait_for_stall(progress: &Progress) {
    let mut previous = None;
    while !progress.is_finished.load(Ordering::Relaxed) {
        let current = progress.chunks_sent.load(Ordering::Relaxed);
        if previous == Some(current) {
            return;
        }
        previous = Some(current);
        tokio::time::sleep(STALL_TIMEOUT).await;
    }
    tokio::time::sleep(INSTALL_TIMEOUT).await;
}

/// Detects congestion from the round-trip times of the pings that share the link.
#[derive(Default)]
struct Congestion {
    /// The baseline round-trip time, and when it was measured.
    baseline: Option<(Duration, Instant)>,
}

impl Congestion {
    /// Updates the baseline, and returns how long to wait before sending the next chunk.
    fn delay(&mut self, round_trip: Option<Duration>, now: Instant) -> Duration {
        let Some(round_trip) = round_trip else {
            return Duration::ZERO;
        };
        match self.baseline {
            Some((baseline, since))
                if round_trip >= baseline && now.duration_since(since) < BASELINE_LIFETIME =>
            {
                if round_trip > baseline * 2 + JITTER {
                    CONGESTION_DELAY
                } else {
                    Duration::ZERO
                }
            }
            _ => {
                self.baseline = Some((round_trip, now));
                Duration::ZERO
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::topology::Role;
    use crate::net::peers::{Connector, Identity};
    use crate::util::tasks::Tasks;

    #[tokio::test]
    async fn attempt_to_reach_a_node_is_no_progress() {
        let (tasks, file) = (Tasks::new(), tempfile::NamedTempFile::new().unwrap());
        let identity = Identity::new(
            NodeId(1),
            "r1".parse().unwrap(),
            Role::Voter,
            1,
            String::new(),
            None,
        );
        let peers = Peers::new(identity, Connector::tcp(None), None, None, &tasks).unwrap();
        let sender = Arc::new(SnapshotSender::new(0, Metrics::new()));
        let file = SnapshotFile {
            path: file.path().to_owned(),
        };
        let sent = sender
            .clone()
            .send(&peers, NodeId(2), Default::default(), file)
            .await;
        assert!(matches!(sent, Err(SendError::Peer(_))));
        assert!(!sender.is_active());
    }

    #[test]
    fn throttles_until_doubled_round_trip_becomes_baseline() {
        let ms = Duration::from_millis;
        let start = Instant::now();
        let mut congestion = Congestion::default();
        let mut delay = |rt: u64, at: u64| congestion.delay(Some(ms(rt)), start + ms(at));
        assert_eq!(delay(80, 0), Duration::ZERO);
        assert_eq!(delay(170, 1000), Duration::ZERO);
        assert_eq!(delay(190, 2000), CONGESTION_DELAY);
        assert_eq!(delay(70, 3000), Duration::ZERO);
        assert_eq!(delay(170, 4000), CONGESTION_DELAY);
        assert_eq!(delay(170, 64_000), Duration::ZERO);
        assert_eq!(congestion.delay(None, start), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_bytes_are_no_progress() {
        let sender = SnapshotSender::new(0, Metrics::new());
        for (sent, is_progress) in [(10, true), (10, false), (5, false), (11, true)] {
            tokio::time::advance(ACTIVITY_WINDOW).await;
            sender.record_sent(NodeId(2), &(sent..100));
            assert_eq!(sender.is_active(), is_progress, "{sent}");
        }
    }
}
