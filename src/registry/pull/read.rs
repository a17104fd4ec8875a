//! Streams a blob to readers while it is being fetched. Each reader follows the growing file at its
//! own pace, from any offset.
//!
//! Invariant (P8): the last 64 KiB of a blob are withheld until its digest is verified. A blob that
//! cannot be stored here because of a full or stalled disk or a policy is passed through instead:
//! proxied without being stored. A `Budget` is the total time that one request may spend waiting.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures_util::{StreamExt, stream};

use crate::blobs::{ByteStream, Progress};
use crate::model::oci::Digest;
use crate::registry::error::Error;
use crate::registry::pull::fetch::{LocalCopy, Purpose};
use crate::registry::pull::fetcher::{
    BlobFetcher, Fetch, FetchStatus, HELD_BACK_BYTES, RETRY_INTERVAL, holders_unreachable,
};
use crate::registry::types::Source;
use crate::registry::upstream::origin::{Origin, upstream_error};
use crate::util::budget::Budget;
use crate::util::durability;
use crate::util::volume::Stalled;

const MAX_CHUNK_BYTES: u64 = 256 << 10;

/// Returns whether a write failed because the disk is full or stalled.
fn is_unwritable(error: &io::Error) -> bool {
    durability::is_full(error) || Stalled::is(error)
}

impl BlobFetcher {
    /// Reads a range from another region or from the upstream `origin`, and caches the blob if
    /// `may_store` is set. Returns once a source responds, and retries within the budget until
    /// then.
    pub(super) async fn read_from_peer(
        self: &Arc<Self>,
        digest: &Digest,
        range: Range<u64>,
        size: u64,
        (may_store, origin): (bool, Option<&Origin>),
        mut local_copy: LocalCopy,
        budget: Budget,
    ) -> Result<(Source, ByteStream), Error> {
        if !may_store {
            return self.pass_through(digest, range, size, origin, budget).await;
        }
        let (mut waiting, mut failures) = (None, 0);
        loop {
            let fetch = self.start_or_join(digest, size, Purpose::Read, origin, local_copy);
            let fetch = match fetch.await {
                Ok(Some(fetch)) => fetch,
                Ok(None) => {
                    if let Ok(bytes) = self.open_local(digest, range.clone()).await {
                        return Ok((Source::Local, bytes));
                    }
                    local_copy = LocalCopy::Unreadable;
                    continue;
                }
                Err(error) if is_unwritable(&error) => {
                    return self.pass_through(digest, range, size, origin, budget).await;
                }
                Err(error) => return Err(error.into()),
            };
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
                    _ = status.wait_for(|status| !matches!(status, FetchStatus::Running | FetchStatus::Stored)) => None,
                    from = source.wait_for(Option::is_some) => from.ok().and_then(|from| from.clone()),
                }
            };
            if let Ok(Some(from)) = tokio::time::timeout_at(budget.deadline(), first_response).await
            {
                return Ok((from, self.follow(fetch, digest, range, size)));
            }
            // Fail at once if the upstream's circuit breaker is open.
            if let Some(error) = origin.and_then(|origin| origin.remote.suspended_by()) {
                return Err(upstream_error(error));
            }
            failures += 1;
            self.check_upstream_read(digest, origin, failures, budget)?;
            if budget.is_spent() {
                return Err(holders_unreachable(digest));
            }
            waiting.get_or_insert_with(|| self.node.metrics.hold());
            tokio::time::sleep(RETRY_INTERVAL.min(budget.remaining())).await;
        }
    }

    /// Streams `range` of a fetch as it arrives. If the disk fills up or stalls, passes the rest
    /// through.
    pub(super) fn follow(
        self: &Arc<Self>,
        fetch: Arc<Fetch>,
        digest: &Digest,
        range: Range<u64>,
        size: u64,
    ) -> ByteStream {
        let (fetcher, digest) = (self.clone(), digest.clone());
        let start = (range.start, None::<ByteStream>);
        Box::pin(stream::unfold(start, move |(offset, mut pass_through)| {
            let (fetcher, digest) = (fetcher.clone(), digest.clone());
            let (fetch, range) = (fetch.clone(), range.clone());
            async move {
                if let Some(rest) = &mut pass_through {
                    let chunk = rest.next().await?;
                    return Some((chunk, (offset, pass_through)));
                }
                if offset >= range.end {
                    return None;
                }
                match next_chunk(&fetch, offset, range.end, size).await {
                    Ok(chunk) => {
                        let next = offset + chunk.len() as u64;
                        Some((Ok(chunk), (next, None)))
                    }
                    Err(error) if is_unwritable(&error) => {
                        let rest = fetcher.pass_through_rest(&fetch, &digest, offset, range, size);
                        let mut rest = rest.await;
                        let chunk = rest.next().await?;
                        Some((chunk, (offset, Some(rest))))
                    }
                    Err(error) => Some((Err(error), (range.end, None))),
                }
            }
        }))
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
                        let (fallback, budget) = ((may_store, origin.as_ref()), Budget::default());
                        let read = fetcher.read_from_peer(
                            &digest,
                            offset..end,
                            size,
                            fallback,
                            LocalCopy::Unreadable,
                            budget,
                        );
                        chunk = match read.await {
                            Ok((_, rest)) => {
                                bytes = rest;
                                bytes.next().await?
                            }
                            Err(error) => Err(io::Error::other(error)),
                        };
                    }
                    let offset = offset + chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
                    Some((chunk, (bytes, offset, has_failed_over || fails_over)))
                }
            },
        ))
    }

    /// Returns a blob's size and content for a peer, from a local file or a running upstream fetch.
    pub async fn read_for_peer(
        self: &Arc<Self>,
        digest: &Digest,
        offset: u64,
    ) -> Result<(u64, ByteStream), Error> {
        match self.local.open(digest, offset).await {
            Err(Error::BlobUnknown) => {
                let fetch = self.fetches.get(digest);
                let Some(fetch) = fetch.filter(|fetch| fetch.origin.is_some()) else {
                    // A fetch may have stored the blob and ended since the first attempt.
                    return self.local.open(digest, offset).await;
                };
                let (size, offset) = (fetch.size, offset.min(fetch.size));
                Ok((size, self.follow(fetch, digest, offset..size, size)))
            }
            result => result,
        }
    }
}

/// Waits until data at `offset` may be sent, and reads one chunk of it.
async fn next_chunk(
    fetch: &Fetch,
    offset: u64,
    range_end: u64,
    size: u64,
) -> io::Result<bytes::Bytes> {
    let mut progress = fetch.growing.progress();
    loop {
        let readable = match *progress.borrow_and_update() {
            Progress::Growing { len } => len.min(size.saturating_sub(HELD_BACK_BYTES)),
            // The digest is verified, so the reader need not wait for the file to be stored.
            Progress::Done { len } => len,
            Progress::Failed => break,
        };
        let limit = readable.min(range_end);
        if offset < limit {
            let len =
                usize::try_from((limit - offset).min(MAX_CHUNK_BYTES)).map_err(io::Error::other)?;
            return fetch.growing.read_at(offset, len).await;
        }
        if progress.changed().await.is_err() {
            break;
        }
    }
    let mut status = fetch.status.clone();
    let ended = status
        .wait_for(|status| *status != FetchStatus::Running)
        .await;
    Err(match ended.map(|status| *status) {
        Ok(FetchStatus::DiskFull) => io::ErrorKind::StorageFull.into(),
        Ok(FetchStatus::Stalled) => Stalled.into(),
        _ => io::Error::other("the transfer from another region failed"),
    })
}
