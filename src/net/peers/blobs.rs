//! Client side of blob transfers between nodes.
//!
//! Blob data uses plain HTTP on the peer listener instead of gRPC, which provides ranges,
//! resumption and streaming.

use std::time::Duration;

use reqwest::Method;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1::Receipt;
use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;
use crate::net::peers::error::PeerError;
use crate::net::peers::http::{decode, response_error};
use crate::util::http_client::describe_chain;

/// Time for a peer to sync a blob that it has received, or to verify a stored blob.
const FINISH_TIMEOUT: Duration = Duration::from_secs(120);
/// The slowest rate, in bytes per second, at which a receiver may write a blob to its bucket.
const MIN_STORE_RATE: u64 = 256 << 10;
/// The longest line in a progress response that is accepted.
const MAX_PROGRESS_LINE_BYTES: usize = 64 << 10;
/// Response header with the total size of the blob, also when only a range is returned.
pub const SIZE_HEADER: &str = "roadstead-blob-size";

impl Peers {
    /// Reads a blob from `offset` on. Returns the blob's total size and the streaming response.
    pub async fn read_blob(
        &self,
        from: NodeId,
        digest: &Digest,
        offset: u64,
    ) -> Result<(u64, reqwest::Response), PeerError> {
        let request = self.http_request(from, Method::GET, &format!("/blobs/{digest}"))?;
        let request = request.header("range", format!("bytes={offset}-"));
        let response = request.send().await?;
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
    pub async fn check_blob(&self, holder: NodeId, digest: &Digest) -> Result<bool, PeerError> {
        let path = format!("/blobs/{digest}/check");
        let request = self.http_request(holder, Method::POST, &path)?;
        let response = request.timeout(FINISH_TIMEOUT).send().await?;
        match response.status().as_u16() {
            204 => Ok(true),
            404 => Ok(false),
            _ => Err(response_error(holder, response).await),
        }
    }

    /// Streams `body` into the transfer `id` at `offset`, and waits until the receiver has it all.
    pub async fn send_copy(
        &self,
        to: NodeId,
        id: &str,
        offset: u64,
        body: reqwest::Body,
    ) -> Result<(), PeerError> {
        self.post_copy(to, id, offset, false, body).await.map(drop)
    }

    /// Like [`Self::send_copy`] from offset 0. Calls `confirm` with the number of bytes that have
    /// arrived whenever the receiver reports it. An earlier release reports nothing.
    pub(crate) async fn send_copy_with_progress(
        &self,
        to: NodeId,
        id: &str,
        body: reqwest::Body,
        confirm: impl Fn(u64),
    ) -> Result<(), PeerError> {
        let mut response = self.post_copy(to, id, 0, true, body).await?;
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

    /// Starts the data request of a transfer, and returns its response if that is a success.
    async fn post_copy(
        &self,
        to: NodeId,
        id: &str,
        offset: u64,
        progress: bool,
        body: reqwest::Body,
    ) -> Result<reqwest::Response, PeerError> {
        let request = self.http_request(to, Method::POST, &format!("/copies/{id}"))?;
        // The response ends only after the body does, so the caller monitors progress instead.
        let request = request
            .query(&[("offset", offset)])
            .query(&[("progress", progress)])
            .timeout(Duration::from_secs(24 * 3600));
        let response = request.body(body).send().await?;
        if response.status().is_success() {
            Ok(response)
        } else {
            Err(response_error(to, response).await)
        }
    }

    /// Completes the transfer `id`: the receiver checks the digest and size, syncs the blob and
    /// returns a receipt, its promise to keep the blob for a limited time. `index` is the Raft log
    /// index as of which `repository` may read the blob.
    pub async fn finish_copy(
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
    pub async fn cancel_copy(&self, to: NodeId, id: &str) {
        if let Ok(request) = self.http_request(to, Method::DELETE, &format!("/copies/{id}")) {
            let _ = request.timeout(Duration::from_secs(2)).send().await;
        }
    }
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
