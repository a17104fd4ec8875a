//! Streams a blob to readers while it is being fetched. Each reader follows the staging file at its
//! own pace, from any offset, and its range is fetched first.
//!
//! Invariant (P8): a response that could complete a client's copy of a blob withholds the last 64
//! KiB until the digest is verified. Other ranges rely on the holder's block checksums. A small range of
//! an upstream's blob is forwarded unverified, and never stored.
//!
//! A blob that cannot be stored here because of a policy, or a full, stalled or failing disk, is
//! passed through instead: proxied without being stored. A `Budget` is the total time that one
//! request may spend waiting.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures_util::{FutureExt, StreamExt, stream};

use crate::blobs::{ByteStream, Progress};
use crate::flow::transfer_budget::Pace;
use crate::model::oci::Digest;
use crate::registry::error::Error;
use crate::registry::pull::fetch::{LocalCopy, Purpose, Scope};
use crate::registry::pull::fetcher::{
    BlobFetcher, Fetch, FetchStatus, HELD_BACK_BYTES, RETRY_INTERVAL,
};
use crate::registry::types::Source;
use crate::registry::upstream::origin::{Origin, upstream_error};
use crate::util::budget::Budget;
use crate::util::volume::{Stalled, is_unusable};

/// The largest range that is read from an upstream ahead of the fetch.
const MAX_FORWARDED_BYTES: u64 = 4 << 20;

/// One response that is served from a fetch.
struct Reader {
    fetch: Arc<Fetch>,
    range: Arc<Range<u64>>,
    withholds_tail: bool,
}

impl BlobFetcher {
    /// Reads a range from another region or from the upstream of `scope`, and caches the blob if
    /// `may_store` is set. Returns once a source responds, and retries within the budget until
    /// then.
    pub(super) async fn read_from_peer(
        self: &Arc<Self>,
        digest: &Digest,
        range: Range<u64>,
        size: u64,
        (may_store, scope): (bool, Scope<'_>),
        mut local_copy: LocalCopy,
        budget: Budget,
    ) -> Result<(Source, ByteStream), Error> {
        let origin = scope.origin;
        if !may_store {
            return self.pass_through(digest, range, size, scope, budget).await;
        }
        let (mut waiting, mut failures) = (None, 0);
        let shared_range = Arc::new(range.clone());
        // A small blob is needed in full before any range of it is sent.
        let wanted = if size <= HELD_BACK_BYTES {
            Arc::new(0..size)
        } else {
            shared_range.clone()
        };
        loop {
            let fetch = self.start_or_join(
                digest,
                size,
                Purpose::Read,
                scope,
                local_copy,
                Some(&wanted),
            );
            let fetch = match fetch.await {
                Ok(Some(fetch)) => fetch,
                Ok(None) => {
                    if let Ok(bytes) = self.open_local(digest, range.clone()).await {
                        return Ok((Source::Local, bytes));
                    }
                    local_copy = LocalCopy::Unreadable;
                    continue;
                }
                // Starting a fetch uses only the disk, which a pass-through does not need.
                Err(error) => {
                    tracing::debug!(%digest, %error, "failed to start a fetch; passing the blob through");
                    return self.pass_through(digest, range, size, scope, budget).await;
                }
            };
            // A client that resumes a download asks for everything after the data that has arrived,
            // or does so after a digest mismatch. A failed local read continues such a response.
            let prefix_len = fetch.written.borrow().next_missing(0);
            let withholds_tail = (range.start <= prefix_len && range.end == size)
                || local_copy == LocalCopy::Unreadable
                || self.fetches.has_suspect(digest);
            let mut source = fetch.source.clone();
            let mut status = fetch.status.clone();
            let first_response = async {
                if size <= HELD_BACK_BYTES {
                    // A small blob is sent only after verification, so a retry is still possible.
                    let mut progress = fetch.growing.progress();
                    let has_ended =
                        |progress: &Progress| !matches!(progress, Progress::Growing { .. });
                    let outcome = progress
                        .wait_for(has_ended)
                        .await
                        .ok()
                        .map(|progress| *progress);
                    return match outcome {
                        Some(Progress::Done { .. }) => source.borrow().clone(),
                        _ => None,
                    };
                }
                tokio::select! {
                    biased;
                    _ = status.wait_for(|status| !matches!(status, FetchStatus::Running | FetchStatus::Stored)) => {
                        // A verified blob can be sent even if it could not be stored.
                        fetch.source.borrow().clone().filter(|_| fetch.is_verified())
                    }
                    from = source.wait_for(Option::is_some) => from.ok().and_then(|from| from.clone()),
                }
            };
            if let Ok(Some(from)) = tokio::time::timeout_at(budget.deadline(), first_response).await
            {
                let reader = Reader {
                    fetch,
                    range: shared_range,
                    withholds_tail,
                };
                if let Some(origin) = origin
                    && self.node.view().blob(digest)?.is_none()
                    && let Some(bytes) = reader.forward(origin, digest, budget).boxed().await
                {
                    let name = origin.upstream.name.clone();
                    self.node
                        .metrics
                        .upstream_bytes_counter(&name)
                        .inc_by(bytes.len() as u64);
                    return Ok((Source::Upstream(name), Box::pin(stream::iter([Ok(bytes)]))));
                }
                return Ok((from, self.follow(reader, digest)));
            }
            if fetch.has_failed_locally(budget).await {
                return self.pass_through(digest, range, size, scope, budget).await;
            }
            // Fail at once if the upstream's circuit breaker is open.
            if let Some(error) = origin.and_then(|origin| origin.remote.suspended_by()) {
                return Err(upstream_error(error));
            }
            failures += 1;
            // The file may have been quarantined only because of its block checksums.
            if failures == 1
                && local_copy == LocalCopy::Unreadable
                && self.recover_object(digest).await
                && let Ok(bytes) = self.open_local(digest, range.clone()).await
            {
                return Ok((Source::Local, bytes));
            }
            self.check_upstream_read(digest, origin, failures, budget)?;
            if budget.is_spent() {
                return Err(self.read_timed_out(digest));
            }
            waiting.get_or_insert_with(|| self.node.metrics.hold());
            tokio::time::sleep(RETRY_INTERVAL.min(budget.remaining())).await;
        }
    }

    /// Streams a range of a fetch as it arrives. If the disk fills up, stalls or fails, passes the
    /// rest through.
    fn follow(self: &Arc<Self>, reader: Reader, digest: &Digest) -> ByteStream {
        let (fetcher, digest, reader) = (self.clone(), digest.clone(), Arc::new(reader));
        let start = (reader.range.start, Pace::default(), None::<ByteStream>);
        Box::pin(stream::unfold(
            start,
            move |(offset, mut pace, mut pass_through)| {
                let (fetcher, digest, reader) = (fetcher.clone(), digest.clone(), reader.clone());
                async move {
                    let (fetch, range) = (&reader.fetch, reader.range.start..reader.range.end);
                    if let Some(rest) = &mut pass_through {
                        let chunk = rest.next().await?;
                        return Some((chunk, (offset, pace, pass_through)));
                    }
                    if offset >= range.end {
                        return None;
                    }
                    match reader.next_chunk(offset, pace.chunk_bytes()).await {
                        Ok(chunk) => {
                            let next = offset + chunk.len() as u64;
                            pace.sent(chunk.len());
                            Some((Ok(chunk), (next, pace, None)))
                        }
                        Err(error) if is_unusable(&error) => {
                            pace.release();
                            let rest = fetcher
                                .pass_through_rest(fetch, &digest, offset, range, fetch.size);
                            let mut rest = rest.await;
                            let chunk = rest.next().await?;
                            Some((chunk, (offset, pace, Some(rest))))
                        }
                        Err(error) => Some((Err(error), (range.end, pace, None))),
                    }
                }
            },
        ))
    }

    /// Wraps a local read so that, if it fails, it resumes once from another region.
    pub(super) fn with_peer_fallback(
        self: &Arc<Self>,
        digest: &Digest,
        range: Range<u64>,
        size: u64,
        (may_store, origin): (bool, Option<&Origin>),
        bytes: ByteStream,
    ) -> ByteStream {
        let (fetcher, digest, origin) = (self.clone(), digest.clone(), origin.cloned());
        let start = (bytes, range.start, false);
        Box::pin(stream::unfold(
            start,
            move |(mut bytes, offset, has_failed_over)| {
                let (fetcher, digest, end) = (fetcher.clone(), digest.clone(), range.end);
                let origin = origin.clone();
                async move {
                    let mut chunk = bytes.next().await?;
                    let fails_over = chunk.is_err() && !has_failed_over;
                    if fails_over && let Err(error) = &chunk {
                        tracing::warn!(%digest, %error, "failed to read the local replica; continuing from another region");
                        let scope = Scope {
                            origin: origin.as_ref(),
                            ..Scope::default()
                        };
                        let (fallback, budget) = ((may_store, scope), Budget::default());
                        let read = fetcher.read_from_peer(
                            &digest,
                            offset..end,
                            size,
                            fallback,
                            LocalCopy::Unreadable,
                            budget,
                        );
                        chunk = match Box::pin(read).await {
                            Ok((_, rest)) => {
                                bytes = rest;
                                bytes.next().await?
                            }
                            // The type is dropped, because the failure began with this node's replica.
                            Err(error) => Err(io::Error::other(error.to_string())),
                        };
                    }
                    let offset = offset + chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
                    Some((chunk, (bytes, offset, has_failed_over || fails_over)))
                }
            },
        ))
    }

    /// Returns a blob's size and a range of it for a peer, from a local file or a running upstream
    /// fetch. The range may exceed the blob.
    pub async fn read_for_peer(
        self: &Arc<Self>,
        digest: &Digest,
        range: Range<u64>,
    ) -> Result<(u64, ByteStream), Error> {
        match self.local.open_range(digest, range.clone()).await {
            Err(Error::BlobUnknown) => {
                let fetch = self.fetches.get(digest);
                let Some(fetch) = fetch.filter(|fetch| fetch.origin.is_some()) else {
                    // A fetch may have stored the blob and ended since the first attempt.
                    return self.local.open_range(digest, range).await;
                };
                let (size, end) = (fetch.size, range.end.min(fetch.size));
                let reader = Reader {
                    fetch,
                    range: Arc::new(range.start.min(end)..end),
                    withholds_tail: true,
                };
                Ok((size, self.follow(reader, digest)))
            }
            result => result,
        }
    }
}

impl Reader {
    /// Reads a small range from the upstream, unless that fails or the fetch reaches it first. A resumed
    /// download lacks at least the withheld tail, and is left to the fetch, which verifies it.
    async fn forward(
        &self,
        origin: &Origin,
        digest: &Digest,
        budget: Budget,
    ) -> Option<bytes::Bytes> {
        let len = self.range.end - self.range.start;
        let limit = if self.range.end == self.fetch.size {
            HELD_BACK_BYTES - 1
        } else {
            MAX_FORWARDED_BYTES
        };
        let has_arrived = self.range.end
            <= self
                .fetch
                .written
                .borrow()
                .next_missing(0)
                .min(self.unverified_limit());
        if len > limit || self.range.start == 0 || self.fetch.size <= HELD_BACK_BYTES || has_arrived
        {
            return None;
        }
        let read = origin
            .remote
            .blob_range(&origin.remote_name, digest, &self.range);
        tokio::select! {
            Ok(_) = self.next_chunk(self.range.end - 1, 1) => None,
            read = tokio::time::timeout_at(budget.deadline(), read) => read.ok()?,
        }
    }

    /// Returns the offset up to which data may be sent before the digest is verified.
    fn unverified_limit(&self) -> u64 {
        // An upstream's data has no block checksums.
        let is_from_upstream = matches!(*self.fetch.source.borrow(), Some(Source::Upstream(_)));
        if self.withholds_tail || is_from_upstream {
            self.fetch.size.saturating_sub(HELD_BACK_BYTES)
        } else {
            self.fetch.size
        }
    }

    /// Waits until data at `offset` may be sent, and reads at most `max_len` bytes of it.
    async fn next_chunk(&self, offset: u64, max_len: u64) -> io::Result<bytes::Bytes> {
        let fetch = &self.fetch;
        let (mut progress, mut written) = (fetch.growing.progress(), fetch.written.clone());
        let mut status = fetch.status.clone();
        loop {
            let arrived = written.borrow_and_update().next_missing(offset);
            let state = *progress.borrow_and_update();
            let readable = match state {
                Progress::Growing { .. } => arrived.min(self.unverified_limit()),
                // The digest is verified, so the reader need not wait for the file to be stored.
                Progress::Done { len } => len,
                Progress::Failed => break,
            };
            let limit = readable.min(self.range.end);
            if offset < limit {
                let len = (limit - offset).min(max_len);
                let len = usize::try_from(len).map_err(io::Error::other)?;
                return fetch.growing.read_at(offset, len).await;
            }
            tokio::select! {
                changed = progress.changed() => if changed.is_err() { break },
                Ok(()) = written.changed() => {}
                // The file of an interrupted fetch is kept, so its progress reports no failure.
                true = status.wait_for(|status| *status == FetchStatus::Failed).map(|failed| failed.is_ok()) => break,
            }
        }
        let ended = status
            .wait_for(|status| *status != FetchStatus::Running)
            .await;
        Err(match ended.map(|status| *status) {
            Ok(FetchStatus::DiskFull) => io::ErrorKind::StorageFull.into(),
            Ok(FetchStatus::Stalled | FetchStatus::LocalError) => Stalled.into(),
            _ => io::Error::other(Error::WaitedForPeer(
                "the transfer from another region failed".to_owned(),
            )),
        })
    }
}
