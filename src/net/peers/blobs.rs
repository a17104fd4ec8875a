//! Client side of blob transfers between nodes.
//!
//! Blob data uses plain HTTP on the peer listener instead of gRPC, which provides ranges,
//! resumption and streaming. Each request has a pooled HTTP/1.1 connection to itself.

use std::collections::VecDeque;
use std::io;
use std::num::NonZero;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use reqwest::Method;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1::Receipt;
use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;
use crate::net::peers::connect::CONNECT_TIMEOUT;
use crate::net::peers::error::PeerError;
use crate::net::peers::http::{PeerRequest, decode, response_error};
use crate::net::peers::link::Link;
use crate::util::http_client::describe_chain;

/// Time for a peer to sync a blob that it has received, or to verify a stored blob.
const FINISH_TIMEOUT: Duration = Duration::from_secs(120);
/// The slowest rate, in bytes per second, at which a receiver may write a blob to its bucket.
const MIN_STORE_RATE: u64 = 256 << 10;
/// The deadline of a request that carries data. Its caller monitors progress instead.
const DATA_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long a node that misses pings may send nothing before a read moves to another node.
const FAILOVER_SILENCE: Duration = Duration::from_secs(1);
/// The longest line in a progress response that is accepted.
const MAX_PROGRESS_LINE_BYTES: usize = 64 << 10;
/// Response header with the total size of the blob, also when only a range is returned.
pub const SIZE_HEADER: &str = "roadstead-blob-size";
/// Response header with the digest of the blob that delta frames refer to.
pub(crate) const BASE_HEADER: &str = "roadstead-delta-base";

/// The target of a request that sends one range of a transfer.
pub(crate) struct CopyRange<'a> {
    pub id: &'a str,
    pub offset: u64,
    /// Whether the receiver has already confirmed data of this transfer.
    pub exists: bool,
    /// If set, the body is a delta frame against this blob.
    pub base: Option<&'a Digest>,
}

impl Peers {
    /// Reads a blob from `offset` on. Returns the blob's total size and the streaming response.
    #[cfg(test)]
    pub(crate) async fn read_blob(
        &self,
        from: NodeId,
        digest: &Digest,
        offset: u64,
    ) -> Result<(u64, reqwest::Response), PeerError> {
        self.request_blob(from, digest, offset, "").await
    }

    /// Reads a range of a blob. Returns the blob's total size and a stream that never exceeds the
    /// range.
    pub(crate) async fn read_range(
        &self,
        from: NodeId,
        digest: &Digest,
        range: Range<u64>,
    ) -> Result<(u64, BoxStream<'static, io::Result<Bytes>>), PeerError> {
        // The peer protocol has the end in the query, and not in the header.
        let query = format!("?end={}", range.end);
        let request = self.request_blob(from, digest, range.start, &query);
        let (size, response) = tokio::select! {
            response = request => response?,
            () = self.wait_until_silent(from) => {
                return Err(PeerError::Unclear(from, "its link is silent".to_owned()));
            }
        };
        Ok((size, truncated(response, range.end - range.start)))
    }

    /// Reads the first `len` bytes of a blob for a drill, which changes nothing on the peer.
    pub(crate) async fn peek_blob(
        &self,
        from: NodeId,
        digest: &Digest,
        len: u64,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, PeerError> {
        let query = format!("?end={len}&peek=true");
        let (_, response) = self.request_blob(from, digest, 0, &query).await?;
        Ok(truncated(response, len))
    }

    /// Requests a blob as delta frames against one of `bases`. Returns the base that the holder has
    /// chosen and its response, or `None` if it offers no delta. The holder gives up if it encodes
    /// fewer than `min_rate` bytes per second.
    ///
    /// The request body reports how much of the response has arrived, in 8 big-endian bytes.
    pub(crate) async fn read_frames(
        &self,
        from: NodeId,
        digest: &Digest,
        bases: &[Digest],
        min_rate: Option<NonZero<u64>>,
        is_repair: bool,
    ) -> Result<Option<(Digest, BoxStream<'static, io::Result<Bytes>>)>, PeerError> {
        let names: Vec<String> = bases.iter().map(Digest::to_string).collect();
        let (names, rate) = (names.join(","), min_rate.map_or(0, NonZero::get));
        let path = format!("/blobs/{digest}/frames?bases={names}&rate={rate}&repair={is_repair}");
        let (counter, received) = watch::channel(0_u64);
        let reports = WatchStream::from_changes(received)
            .map(|len| io::Result::Ok(len.to_be_bytes().to_vec()));
        let request = self.http_request(from, Method::POST, &path)?;
        let response = send_data(from, request, reqwest::Body::wrap_stream(reports)).await?;
        let chosen = response.headers().get(BASE_HEADER);
        let is_chosen = |base: &&Digest| chosen.is_some_and(|chosen| *chosen == base.to_string());
        let Some(base) = bases.iter().find(is_chosen).cloned() else {
            return Ok(None);
        };
        let count = move |chunk: &Bytes| counter.send_modify(|len| *len += chunk.len() as u64);
        Ok(Some((
            base,
            Box::pin(truncated(response, u64::MAX).inspect_ok(count)),
        )))
    }

    /// Waits until neither pings nor other data arrive from `node`. A request on a pooled connection
    /// then fails as quickly as a new connection would.
    async fn wait_until_silent(&self, node: NodeId) {
        let is_alive =
            |link: &Link| link.may_be_reachable() || link.route.received_within(CONNECT_TIMEOUT);
        tokio::time::sleep(CONNECT_TIMEOUT).await;
        while self.link(node, is_alive).unwrap_or(false) {
            tokio::time::sleep(CONNECT_TIMEOUT / 4).await;
        }
    }

    /// Waits until `node` misses pings and sends nothing, while one of `others` answers pings.
    /// Never returns without a `node`.
    pub(crate) async fn wait_for_failover(&self, node: Option<NodeId>, others: &VecDeque<NodeId>) {
        let Some(node) = node else {
            return std::future::pending().await;
        };
        let is_alive =
            |link: &Link| link.is_responsive() || link.route.received_within(FAILOVER_SILENCE);
        let has_other = || others.iter().any(|other| self.is_responsive(*other));
        tokio::time::sleep(FAILOVER_SILENCE).await;
        while self.link(node, is_alive).unwrap_or(false) || !has_other() {
            tokio::time::sleep(FAILOVER_SILENCE / 4).await;
        }
    }

    async fn request_blob(
        &self,
        from: NodeId,
        digest: &Digest,
        offset: u64,
        query: &str,
    ) -> Result<(u64, reqwest::Response), PeerError> {
        let build = || {
            let request = self.http_request(from, Method::GET, &format!("/blobs/{digest}{query}"));
            request.map(|request| request.header("range", format!("bytes={offset}-")))
        };
        let request = build()?;
        let dead_pool = self.detect_dead_pool(&request);
        // The first request continues, because its holder may only be slow.
        let repeated = async {
            dead_pool.await;
            build()?.send().await
        };
        let response = tokio::select! {
            response = request.send() => response?,
            Ok(response) = Box::pin(repeated) => response,
        };
        match response.status().as_u16() {
            200 | 206 => {}
            404 => return Err(PeerError::NotThere(from, digest.clone())),
            _ => return Err(response_error(from, response).await),
        }
        let size = response.headers().get(SIZE_HEADER);
        let size = size.and_then(|size| size.to_str().ok()?.parse().ok());
        let no_size = || format!("the response has no {SIZE_HEADER} header");
        let size = size.ok_or_else(|| PeerError::Refused(from, no_size()))?;
        Ok((size, response))
    }

    /// Asks the node `holder` to verify its copy of a blob against the digest. Returns `false` if
    /// it does not have the blob, or no longer has it after the check.
    pub(crate) async fn check_blob(
        &self,
        holder: NodeId,
        digest: &Digest,
    ) -> Result<bool, PeerError> {
        let path = format!("/blobs/{digest}/check");
        let request = self.http_request(holder, Method::POST, &path)?;
        let response = request.timeout(FINISH_TIMEOUT).send().await?;
        match response.status().as_u16() {
            204 => Ok(true),
            404 => Ok(false),
            _ => Err(response_error(holder, response).await),
        }
    }

    /// Sends one range of a transfer, and waits until the receiver has written it. Calls `confirm`
    /// with the bytes of `body` that have arrived, whenever the receiver reports them.
    pub(crate) async fn send_range(
        &self,
        to: NodeId,
        range: CopyRange<'_>,
        body: reqwest::Body,
        mut confirm: impl FnMut(u64),
    ) -> Result<(), PeerError> {
        let CopyRange {
            id,
            offset,
            exists,
            base,
        } = range;
        let frame = base
            .map(|base| format!("/frames/{base}"))
            .unwrap_or_default();
        let path = format!("/copies/{id}{frame}?offset={offset}&exists={exists}");
        let request = self.http_request(to, Method::PUT, &path)?;
        let dead_pool = self.detect_dead_pool(&request);
        let mut response = tokio::select! {
            response = send_data(to, request, body) => response?,
            // A frame is not repeated, so a slow start must not fail it.
            () = dead_pool, if base.is_none() => return Err(PeerError::Unclear(to, "its idle connections are dead".to_owned())),
        };
        let broken = |error: reqwest::Error| PeerError::Unclear(to, describe_chain(&error));
        let mut pending = Vec::new();
        while let Some(bytes) = response.chunk().await.map_err(broken)? {
            pending.extend_from_slice(&bytes);
            let received = take_progress(&mut pending);
            if let Some(received) = received.map_err(|reason| PeerError::Refused(to, reason))? {
                confirm(received);
            }
        }
        Ok(())
    }

    /// Leaves an open connection to `to` in the pool. No release has a handler for the request.
    pub(crate) async fn warm_up(&self, to: NodeId) {
        if let Ok(request) = self.http_request(to, Method::OPTIONS, "/copies/none") {
            let _ = request.timeout(CONNECT_TIMEOUT * 2).send().await;
        }
    }

    /// Completes the transfer `id`: the receiver checks the digest and size, syncs the blob and
    /// returns a receipt, its promise to keep the blob for a limited time. `index` is the Raft log
    /// index as of which `repository` may read the blob.
    pub(crate) async fn finish_copy(
        &self,
        to: NodeId,
        id: &str,
        digest: &Digest,
        size: u64,
        repository: &RepositoryName,
        index: u64,
    ) -> Result<Receipt, PeerError> {
        let request = self.http_request(to, Method::POST, &format!("/copies/{id}/finish"))?;
        let query = [
            ("digest", digest.to_string()),
            ("size", size.to_string()),
            ("repository", repository.to_string()),
            ("index", index.to_string()),
        ];
        let timeout = FINISH_TIMEOUT + Duration::from_secs(size / MIN_STORE_RATE);
        let response = request.query(&query).timeout(timeout).send().await?;
        decode(to, response, "receipt").await
    }

    /// Cancels the transfer `id`. Errors are ignored because the receiver expires idle transfers.
    pub(crate) async fn cancel_copy(&self, to: NodeId, id: &str) {
        if let Ok(request) = self.http_request(to, Method::DELETE, &format!("/copies/{id}")) {
            let _ = request.timeout(Duration::from_secs(2)).send().await;
        }
    }
}

/// Sends a request that carries blob data, and returns its response if that is a success.
async fn send_data(
    to: NodeId,
    request: PeerRequest,
    body: reqwest::Body,
) -> Result<reqwest::Response, PeerError> {
    let response = request.timeout(DATA_TIMEOUT).body(body).send().await?;
    if response.status().is_success() {
        Ok(response)
    } else {
        Err(response_error(to, response).await)
    }
}

/// Returns the first `len` bytes of a response. It reads once more after them, because only a
/// response that has ended returns its connection to the pool.
fn truncated(response: reqwest::Response, len: u64) -> BoxStream<'static, io::Result<Bytes>> {
    let start = (response, len);
    Box::pin(stream::try_unfold(
        start,
        |(mut response, left)| async move {
            let chunk = response.chunk().await.map_err(io::Error::other)?;
            let Some(mut chunk) = chunk.filter(|_| left > 0) else {
                return Ok::<_, io::Error>(None);
            };
            chunk.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            let left = left - chunk.len() as u64;
            Ok(Some((chunk, (response, left))))
        },
    ))
}

/// Removes the complete lines of a progress response from `pending`, and returns the last byte
/// count. A line that is not a number is the reason why the receiver failed.
fn take_progress(pending: &mut Vec<u8>) -> Result<Option<u64>, String> {
    let mut received = None;
    while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
        let line = String::from_utf8_lossy(&pending[..end]).into_owned();
        received = Some(line.parse().map_err(|_| format!("{line:.200}"))?);
        pending.drain(..=end);
    }
    if pending.len() > MAX_PROGRESS_LINE_BYTES {
        return Err("a line of its progress response is too long".to_owned());
    }
    Ok(received)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_lines_may_be_split_and_may_report_a_failure() {
        let mut pending = b"10\n20\n3".to_vec();
        assert_eq!(take_progress(&mut pending), Ok(Some(20)));
        assert_eq!(take_progress(&mut pending), Ok(None));
        pending.extend(b"0\n");
        assert_eq!(take_progress(&mut pending), Ok(Some(30)));
        pending.extend(b"40\ndisk full\n");
        assert_eq!(take_progress(&mut pending), Err("disk full".to_owned()));
        assert!(take_progress(&mut vec![b'1'; MAX_PROGRESS_LINE_BYTES + 1]).is_err());
    }
}
