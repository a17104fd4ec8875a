//! Reads the start of a blob for a drill, from this node or from another region.
//!
//! Invariant: neither node stores the blob, records a read, or reports a missing file, and no upstream
//! is contacted. A drill would otherwise repair what it should detect. The drill repeats a failed read,
//! so each source is tried once.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt;
use tokio::time::timeout;

use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::registry::error::Error;
use crate::registry::pull::fetcher::BlobFetcher;
use crate::registry::types::Source;

/// The most bytes that one peek returns. A policy check reads no more of a blob.
pub(crate) const MAX_PEEK_BYTES: u64 = 1 << 20;
/// How long this node's storage, and then each peer, may take.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

impl BlobFetcher {
    /// Returns the first `len` bytes of a blob, which must have that many.
    pub(crate) async fn peek(&self, digest: &Digest, len: u64) -> Result<(Source, Bytes), Error> {
        if let Ok(Ok(bytes)) = timeout(SOURCE_TIMEOUT, self.node.blobs.peek(digest, len)).await {
            return Ok((Source::Local, bytes));
        }
        let peers = &self.node.peers;
        let holders = self.nearest_holders(digest)?;
        let mut others = peers.by_distance();
        others.retain(|node| {
            !holders.contains(node)
                && peers.is_reachable(*node)
                && !self.node.view().is_witness(*node)
        });
        for node in holders.into_iter().chain(others) {
            let read = timeout(SOURCE_TIMEOUT, self.peek_at(node, digest, len)).await;
            if let Ok(Some(bytes)) = read
                && let Some((region, _)) = peers.address(node)
            {
                return Ok((Source::Peer(region), bytes));
            }
        }
        Err(Error::Unavailable(format!(
            "blob {digest} is unreadable in region {} and in every region that it reaches",
            self.node.region()
        )))
    }

    async fn peek_at(&self, node: NodeId, digest: &Digest, len: u64) -> Option<Bytes> {
        let chunks = self.node.peers.peek_blob(node, digest, len).await.ok()?;
        let bytes: BytesMut = chunks.try_collect().await.ok()?;
        (bytes.len() as u64 == len).then(|| bytes.freeze())
    }

    /// Returns the size of a blob on this node, and at most its first `len` bytes.
    pub(crate) async fn peek_for_peer(
        &self,
        digest: &Digest,
        len: u64,
    ) -> Result<(u64, Bytes), Error> {
        let size = self.node.view().blob_size(digest)?;
        let size = size.ok_or(Error::BlobUnknown)?;
        let len = len.min(size).min(MAX_PEEK_BYTES);
        let bytes = self.node.blobs.peek(digest, len).await;
        Ok((size, bytes.map_err(|_| Error::BlobUnknown)?))
    }
}
