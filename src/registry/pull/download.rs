//! The receiving side of one fetch: requests ranges from peers and writes them to the staging file.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Once};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::watch;

use crate::blobs::{Assembly, ByteStream, CopyError};
use crate::model::oci::Digest;
use crate::model::topology::{NodeId, RegionName};
use crate::registry::error::Error;
use crate::registry::pull::fetcher::{BlobFetcher, Fetch};
use crate::registry::types::Source;
use crate::util::locks::Locked;

/// The state that the requests of one fetch share.
pub(super) struct Download {
    pub fetcher: Arc<BlobFetcher>,
    pub digest: Digest,
    /// The offset from which a delta is expected to deliver the blob, or else the blob's size.
    pub delta_start: AtomicU64,
    pub fetch: Arc<Fetch>,
    pub assembly: Arc<Assembly>,
    pub source: watch::Sender<Option<Source>>,
    /// The `kind` label of the traffic metrics.
    pub kind: &'static str,
    /// The peers that have responded with data.
    pub senders: Mutex<BTreeSet<NodeId>>,
    pub failover_log: Once,
}

impl Download {
    /// Returns whether every byte has arrived. An empty blob is complete once a source responds.
    pub fn is_complete(&self) -> bool {
        self.assembly.prefix_len() == self.fetch.size && self.source.borrow().is_some()
    }

    pub fn senders(&self) -> Vec<NodeId> {
        let senders = self.senders.locked();
        senders.iter().copied().collect()
    }

    /// Logs the first switch to another holder. `failed` is the previous holder, if it is known.
    pub fn log_failover(&self, failed: Option<NodeId>) {
        self.fetcher
            .log_failover(&self.failover_log, &self.digest, failed);
    }

    /// Requests a range from a peer. Returns `None` if the peer does not deliver this blob.
    pub async fn open(&self, from: NodeId, range: Range<u64>) -> Option<ByteStream> {
        let node = &self.fetcher.node;
        let response = node.peers.read_range(from, &self.digest, range).await;
        let (size, bytes) = response.ok()?;
        let (region, _) = node.peers.address(from)?;
        (size == self.fetch.size).then(|| self.accept(from, region, bytes))
    }

    /// Records that node `from` has responded with `bytes`, and counts them as they arrive.
    pub fn accept(&self, from: NodeId, region: RegionName, bytes: ByteStream) -> ByteStream {
        let node = &self.fetcher.node;
        let mut senders = self.senders.locked();
        senders.insert(from);
        let bytes = node.count_received(bytes, &region, self.kind);
        self.source.send_replace(Some(Source::Peer(region)));
        bytes
    }

    /// Writes `bytes` as the content of `range`, until the stream ends, fails or exceeds the range.
    /// Returns whether the whole range has arrived. Fails only if the disk does.
    pub async fn write(&self, range: Range<u64>, bytes: ByteStream) -> Result<bool, Error> {
        let bytes = bounded(bytes, range.end - range.start);
        match self.assembly.write_stream(range.start, bytes).await {
            Ok(end) => Ok(end == range.end),
            Err(CopyError::Source(_)) => Ok(false),
            Err(CopyError::Disk(error)) => Err(error.into()),
        }
    }

    /// Returns the range from the first missing byte to the end of the blob.
    pub fn rest(&self) -> Range<u64> {
        self.assembly.prefix_len()..self.fetch.size
    }

    /// Requests the rest of the blob from one peer, in a single response.
    pub async fn read_sequentially(&self, from: NodeId) -> Result<(), Error> {
        let (rest, is_first) = (self.rest(), self.senders().is_empty());
        let Some(bytes) = self.open(from, rest.clone()).await else {
            return Ok(());
        };
        if !is_first && rest.start > 0 {
            self.fetcher.count_fetch("next_holder");
            self.log_failover(None);
        }
        let bytes = self.throttled(bytes, from);
        self.write(rest, bytes).await.map(drop)
    }

    /// Throttles a stream from node `from` until the fetch has a reader.
    fn throttled(&self, bytes: ByteStream, from: NodeId) -> ByteStream {
        let start = (bytes, self.fetcher.clone(), self.fetch.clone());
        Box::pin(stream::unfold(
            start,
            move |(mut bytes, fetcher, fetch)| async move {
                let chunk = bytes.next().await?;
                if fetch.is_background() {
                    let len = chunk.as_ref().map_or(0, Bytes::len);
                    fetcher.throttle(from, len as u64).await;
                }
                Some((chunk, (bytes, fetcher, fetch)))
            },
        ))
    }
}

/// Fails at the first chunk that exceeds a total of `left` bytes.
fn bounded(bytes: ByteStream, mut left: u64) -> ByteStream {
    Box::pin(bytes.map(move |chunk| -> io::Result<Bytes> {
        let chunk = chunk?;
        let rest = left.checked_sub(chunk.len() as u64);
        left = rest.ok_or(io::ErrorKind::InvalidData)?;
        Ok(chunk)
    }))
}
