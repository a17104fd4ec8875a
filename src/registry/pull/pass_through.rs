//! Proxies a blob from another region without storing it, because the disk is full, stalled or
//! failing, or a policy forbids storing it here.
//!
//! Each reader has its own transfer from a holder, a node that stores the blob. If that fails or
//! falls silent, the transfer resumes from the next holder. If the transfer budget has no room for a
//! whole *stream*, readers take turns: each requests one *segment*, and then releases its connection.
//!
//! Invariant (P8): when a whole blob is read, its last 64 KiB are sent only after its digest is
//! verified. A smaller blob is always verified in full first. A range of a larger blob relies on
//! the holder's block checksums. So does the rest of a read from a holder, if the disk fails after
//! its first part was sent. A range from an upstream cannot be verified here at all.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};

use crate::blobs::ByteStream;
use crate::flow::transfer_budget::{Reservation, SMALL_BYTES, TRANSFERS};
use crate::model::oci::{Digest, Hasher};
use crate::model::topology::NodeId;
use crate::registry::error::Error;
use crate::registry::pull::fetch::Scope;
use crate::registry::pull::fetcher::{
    BlobFetcher, Fetch, HELD_BACK_BYTES, RETRY_INTERVAL, holders_unreachable,
};
use crate::registry::types::Source;
use crate::registry::upstream::origin::Origin;
use crate::util::budget::Budget;

/// The buffers of a connection whose reader may be slower than its sender.
const STREAM_BYTES: u64 = 1 << 20;
/// The buffers of a connection that delivers one segment.
const CONNECTION_BYTES: u64 = 256 << 10;
/// Small, so that every response of a rollout starts within its client's timeout.
const FIRST_SEGMENT_BYTES: u64 = 4 << 10;
/// Divided by the number of downloads, this is the size of a segment.
const ALL_SEGMENTS_BYTES: u64 = 64 << 20;
/// How long a response that has started waits for its next turn.
const MAX_TURN_WAIT: Duration = Duration::from_secs(300);

/// The state of one proxied read.
struct PassThrough {
    fetcher: Arc<BlobFetcher>,
    digest: Digest,
    size: u64,
    range: Range<u64>,
    /// The offset of the next byte to receive.
    offset: u64,
    /// The offset at which receiving stops.
    end: u64,
    /// The hash of all bytes received so far, if the whole blob is being verified.
    hasher: Option<Hasher>,
    /// The tail of the blob, which is withheld until the digest is verified.
    held_back: BytesMut,
    bytes: Option<ByteStream>,
    source: Option<Source>,
    /// The upstream to try if no region delivers the blob.
    origin: Option<Origin>,
    /// The nodes that have sent data.
    sources: Vec<NodeId>,
    /// The nodes that have not been tried in this round.
    holders: VecDeque<NodeId>,
    /// The nearest holders of this round, until other sources have been listed.
    nearest: Option<Vec<NodeId>>,
    /// Whether data arrived since the holders were last listed. Initially `true`.
    made_progress: bool,
    /// The upstream is tried once after each round of holders.
    may_try_origin: bool,
    failover_log: Once,
    account: Arc<str>,
    /// The read's share of the transfer budget. `None` between two segments.
    reservation: Option<Reservation>,
    /// The end of the current segment, or `None` for a stream.
    segment_end: Option<u64>,
    /// The holder that has delivered the previous segment.
    resumes_from: Option<NodeId>,
}

impl PassThrough {
    /// Prepares a read of `range`. `prefix_hash` is the hash of the bytes before the range, if the
    /// reader is resuming a read of the entire blob.
    fn new(
        fetcher: &Arc<BlobFetcher>,
        digest: &Digest,
        range: Range<u64>,
        size: u64,
        prefix_hash: Option<Hasher>,
        scope: Scope<'_>,
    ) -> PassThrough {
        let reads_entire_blob = range == (0..size) || size <= HELD_BACK_BYTES;
        let (offset, end, hasher) = match prefix_hash {
            Some(hasher) => (range.start, size, Some(hasher)),
            None if reads_entire_blob => (0, size, Some(Hasher::new(digest.algorithm()))),
            None => (range.start, range.end, None),
        };
        PassThrough {
            fetcher: fetcher.clone(),
            digest: digest.clone(),
            size,
            range,
            offset,
            end,
            hasher,
            held_back: BytesMut::new(),
            bytes: None,
            source: None,
            origin: scope.origin.cloned(),
            account: scope.account.into(),
            reservation: None,
            segment_end: None,
            resumes_from: None,
            sources: Vec::new(),
            holders: VecDeque::new(),
            nearest: None,
            made_progress: true,
            may_try_origin: false,
            failover_log: Once::new(),
        }
    }

    /// Reserves memory from the transfer budget, and decides how much to request. With spare
    /// memory, the rest of the blob is one *stream*. Otherwise it is read in *segments*, each with
    /// its own reservation, so that a slow client does not hold a connection's buffers.
    async fn take_turn(&mut self, max_wait: Duration) -> Result<(), Error> {
        let (remaining, is_first) = (self.end - self.offset, self.source.is_none());
        (self.reservation, self.segment_end) =
            (TRANSFERS.remote.try_reserve_spare(STREAM_BYTES), None);
        if self.reservation.is_some() {
            return Ok(());
        }
        let lane = if is_first {
            &TRANSFERS.small
        } else {
            &TRANSFERS.remote
        };
        let segment = match self.source {
            // An upstream limits the rate of requests, so its blobs are not split into segments.
            Some(Source::Upstream(_)) => None,
            None if remaining > SMALL_BYTES => Some(FIRST_SEGMENT_BYTES),
            None => Some(remaining),
            Some(_) => Some(segment_bytes(self.offset, TRANSFERS.downloads()).min(remaining)),
        };
        self.segment_end = segment.map(|len| self.offset + len);
        let bytes = segment.map_or(STREAM_BYTES, |len| len + CONNECTION_BYTES);
        let reserved = lane.reserve(&self.account, bytes, max_wait).await;
        self.reservation = Some(reserved.ok_or_else(|| {
            Error::Unavailable(
"this node is overloaded with blobs that it cannot store, because of a full or failing \
                 disk or the `regions` policy; try again, or pull from another region".to_owned())
        })?);
        Ok(())
    }

    /// Connects to the next responsive source at the current offset. Starts another round of
    /// holders if the last round delivered any data.
    async fn open(&mut self) -> Result<(), Error> {
        let peers = &self.fetcher.node.peers;
        loop {
            let Some(node) = self.holders.pop_front() else {
                if let Some(tried) = self.nearest.take() {
                    let others = self.fetcher.other_sources(&self.digest, &tried).await?;
                    self.holders = others.into();
                    continue;
                }
                if std::mem::take(&mut self.made_progress) {
                    let nearest = self.fetcher.nearest_holders(&self.digest)?;
                    self.holders = nearest.clone().into();
                    self.nearest = Some(nearest);
                    self.may_try_origin = true;
                    continue;
                }
                let may_try = std::mem::take(&mut self.may_try_origin);
                let origin = self.origin.as_ref().filter(|_| may_try);
                let origin = origin.ok_or_else(|| holders_unreachable(&self.digest))?;
                let metrics = &self.fetcher.node.metrics;
                self.bytes = Some(origin.read_blob(&self.digest, self.offset, metrics).await?);
                self.source = Some(Source::Upstream(origin.upstream.name.clone()));
                return Ok(());
            };
            let rest = self.offset..self.segment_end.unwrap_or(self.end);
            let response = tokio::select! {
                response = peers.read_range(node, &self.digest, rest) => response,
                () = peers.wait_for_failover(Some(node), &self.holders) => {
                    self.log_failover(node);
                    continue;
                }
            };
            let Ok((size, mut bytes)) = response else {
                continue;
            };
            if size != self.size {
                continue;
            }
            // The next segment from the same holder is not a failover.
            if self.resumes_from.take() == Some(node) {
                self.sources.pop();
            } else if let Some(previous) = self.sources.last().copied() {
                self.fetcher.count_fetch("next_holder");
                if previous != node {
                    self.log_failover(previous);
                }
            }
            let region = peers.address(node).map(|(region, _)| region);
            self.sources.push(node);
            if let Some(from) = &region {
                bytes = self.fetcher.node.count_received(bytes, from, "fetch");
            }
            self.source = region.map(Source::Peer);
            self.bytes = Some(bytes);
            return Ok(());
        }
    }

    fn log_failover(&self, failed: NodeId) {
        self.fetcher
            .log_failover(&self.failover_log, &self.digest, Some(failed));
    }

    /// Returns the next chunk, and switches to another source if the current one fails or is silent.
    async fn receive_chunk(&mut self) -> Result<Bytes, Error> {
        loop {
            if let Some(bytes) = &mut self.bytes {
                let is_from_peer = matches!(self.source, Some(Source::Peer(_)));
                let holder = self.sources.last().copied().filter(|_| is_from_peer);
                let peers = &self.fetcher.node.peers;
                let next = tokio::select! {
                    biased;
                    next = bytes.next() => next,
                    () = peers.wait_for_failover(holder, &self.holders) => None,
                };
                if let Some(Ok(mut chunk)) = next {
                    let remaining = usize::try_from(self.end - self.offset).unwrap_or(usize::MAX);
                    chunk.truncate(remaining);
                    self.offset += chunk.len() as u64;
                    self.made_progress = true;
                    return Ok(chunk);
                }
                self.bytes = None;
            }
            self.open().await?;
        }
    }

    /// Returns the next chunk of a stream, or a whole segment.
    async fn receive(&mut self) -> Result<Bytes, Error> {
        if self.reservation.is_none() {
            self.take_turn(MAX_TURN_WAIT).await?;
            // A load that exhausts the budget can make connections to healthy holders time out, so
            // retry.
            let budget = Budget::default();
            while let Err(error) = self.open().await {
                if budget.is_spent() {
                    return Err(error);
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
                self.made_progress = true;
            }
        }
        let Some(end) = self.segment_end else {
            return self.receive_chunk().await;
        };
        let mut segment = BytesMut::with_capacity((end - self.offset) as usize);
        while self.offset < end {
            segment.extend_from_slice(&self.receive_chunk().await?);
        }
        if let (Some(mut bytes), Some(Source::Peer(_))) = (self.bytes.take(), &self.source) {
            // Only a response that has ended returns its connection to the pool.
            bytes.next().await;
            self.resumes_from = self.sources.last().copied().filter(|_| end < self.end);
            if let Some(node) = self.resumes_from {
                self.holders.push_front(node);
            }
        }
        self.reservation = None;
        Ok(segment.freeze())
    }

    /// Returns the next bytes that may be sent to the reader, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let tail_start = self.size.saturating_sub(HELD_BACK_BYTES);
        loop {
            if self.offset == self.end {
                let Some(hasher) = self.hasher.take() else {
                    return Ok(None);
                };
                if hasher.finish() == self.digest {
                    let tail_offset =
                        |offset: u64| usize::try_from(offset.saturating_sub(tail_start));
                    let from = tail_offset(self.range.start).map_err(Error::internal)?;
                    let to = tail_offset(self.range.end).map_err(Error::internal)?;
                    let last = self.held_back.split().freeze().slice(from..to);
                    return Ok((!last.is_empty()).then_some(last));
                }
                self.handle_mismatch()?;
            }
            let from = self.offset;
            let mut chunk = self.receive().await?;
            let Some(hasher) = &mut self.hasher else {
                return Ok(Some(chunk));
            };
            hasher.update(&chunk);
            let sendable = usize::try_from(tail_start.saturating_sub(from)).unwrap_or(usize::MAX);
            self.held_back
                .extend_from_slice(&chunk.split_off(sendable.min(chunk.len())));
            if !chunk.is_empty() {
                return Ok(Some(chunk));
            }
        }
    }

    /// Handles a digest mismatch. A small blob restarts with the remaining holders, because none of
    /// it was sent yet. A larger one fails.
    fn handle_mismatch(&mut self) -> Result<(), Error> {
        self.fetcher.count_fetch("bad_digest");
        let sources = std::mem::take(&mut self.sources);
        self.fetcher.mark_suspect(sources, &self.digest);
        if self.size > HELD_BACK_BYTES {
            let message = format!(
                "data received from another region does not match digest {}",
                self.digest
            );
            return Err(Error::DigestMismatch(message));
        }
        self.bytes = None;
        self.held_back.clear();
        self.hasher = Some(Hasher::new(self.digest.algorithm()));
        self.offset = 0;
        self.made_progress = false;
        Ok(())
    }
}

impl BlobFetcher {
    /// Starts proxying a range, and returns once its first bytes have arrived. Retries within the
    /// budget while no holder is reachable.
    pub async fn pass_through(
        self: &Arc<Self>,
        digest: &Digest,
        range: Range<u64>,
        size: u64,
        scope: Scope<'_>,
        budget: Budget,
    ) -> Result<(Source, ByteStream), Error> {
        self.begin_pass_through(digest, range, size, (None, scope), budget)
            .await
    }

    /// Proxies the rest of `range` from `offset` on, for a reader whose fetch can no longer write
    /// to the disk.
    pub(super) async fn pass_through_rest(
        self: &Arc<Self>,
        fetch: &Fetch,
        digest: &Digest,
        offset: u64,
        range: Range<u64>,
        size: u64,
    ) -> ByteStream {
        let started = async {
            let mut origin = fetch.origin.as_ref();
            let prefix_hash = if range == (0..size) {
                let hash = fetch.growing.feed_prefix(
                    offset,
                    Hasher::new(digest.algorithm()),
                    Hasher::update,
                );
                let is_from_peer = matches!(*fetch.source.borrow(), Some(Source::Peer(_)));
                match hash.await {
                    Ok(hash) => Some(hash),
                    // Without the hash, only the block checksums of a holder verify the rest.
                    Err(_) if is_from_peer || fetch.is_verified() => {
                        origin = None;
                        None
                    }
                    Err(error) => return Err(error.into()),
                }
            } else {
                None
            };
            let budget = Budget::default();
            let from = (
                prefix_hash,
                Scope {
                    origin,
                    ..Scope::default()
                },
            );
            self.begin_pass_through(digest, offset..range.end, size, from, budget)
                .await
        };
        match started.await {
            Ok((_, rest)) => rest,
            Err(error) => Box::pin(stream::iter([Err(io::Error::other(error))])),
        }
    }

    async fn begin_pass_through(
        self: &Arc<Self>,
        digest: &Digest,
        range: Range<u64>,
        size: u64,
        (prefix_hash, scope): (Option<Hasher>, Scope<'_>),
        mut budget: Budget,
    ) -> Result<(Source, ByteStream), Error> {
        let queueing = budget;
        let (mut waiting, mut failures) = (None, 0);
        loop {
            let (range, prefix_hash) = (range.clone(), prefix_hash.clone());
            let mut blob = PassThrough::new(self, digest, range, size, prefix_hash, scope);
            // Time in this node's queue does not count against the holders.
            let remaining = budget.remaining();
            blob.take_turn(queueing.remaining()).await?;
            budget = Budget::new(remaining);
            let first_chunk = async {
                blob.open().await?;
                blob.next().await
            };
            match tokio::time::timeout_at(budget.deadline(), first_chunk).await {
                Ok(Ok(first)) => {
                    self.count_fetch("passed");
                    let source = blob.source.clone();
                    let source = source.ok_or_else(|| holders_unreachable(digest))?;
                    let first = stream::iter(first.map(Ok));
                    return Ok((source, Box::pin(first.chain(rest(blob)))));
                }
                Ok(Err(error)) if error.is_unavailable() => {}
                Ok(Err(Error::DigestMismatch(_))) | Err(_) => {}
                Ok(Err(error)) => return Err(error),
            }
            failures += 1;
            self.check_upstream_read(digest, scope.origin, failures, budget)?;
            if budget.is_spent() {
                return Err(self.read_timed_out(digest));
            }
            waiting.get_or_insert_with(|| self.node.metrics.hold());
            tokio::time::sleep(RETRY_INTERVAL.min(budget.remaining())).await;
        }
    }
}

/// Returns the size of the segment at `offset`, while this node sends `downloads` responses.
///
/// A segment stays in memory until its client has taken it, which is after its reservation has ended.
/// In a rollout, it must therefore fit the one small chunk for which its download was admitted. It ends
/// with a checksum block, so that the holder reads and verifies no block twice.
fn segment_bytes(offset: u64, downloads: usize) -> u64 {
    let share = (ALL_SEGMENTS_BYTES / downloads.max(1) as u64).clamp(SMALL_BYTES, STREAM_BYTES);
    share - (offset + share) % SMALL_BYTES
}

fn rest(blob: PassThrough) -> impl stream::Stream<Item = io::Result<Bytes>> + Send {
    stream::try_unfold(blob, |mut blob| async move {
        Ok(blob
            .next()
            .await
            .map_err(io::Error::other)?
            .map(|chunk| (chunk, blob)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_of_stalled_clients_fit_the_memory_of_their_downloads() {
        for downloads in [0, 1, 100, 512, 513, 2000, 6144, 100_000] {
            for offset in [0, FIRST_SEGMENT_BYTES, SMALL_BYTES - 1, 5 << 30] {
                let len = segment_bytes(offset, downloads);
                let budget = ALL_SEGMENTS_BYTES.max(downloads as u64 * SMALL_BYTES);
                assert!(len * downloads as u64 <= budget, "{downloads}: {len}");
                assert!(len > 0 && (offset + len).is_multiple_of(SMALL_BYTES));
            }
        }
        assert_eq!(segment_bytes(0, 1), STREAM_BYTES);
    }
}
