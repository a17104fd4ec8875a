//! Fetches a blob from other regions or an upstream registry, and stores it on this node.
//!
//! One background task runs per digest. If a source fails, the next one resumes at the same offset.
//!
//! Holders, the nodes that are recorded as storing the blob, are tried before the upstream. So that
//! the upstream sends a blob only once, one node claims that download and the others read from it.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::blobs::{ByteStream, Upload};
use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::registry::error::Error;
use crate::registry::pull::fetcher::{
    BlobFetcher, Fetch, FetchStatus, MAX_UPSTREAM_ATTEMPTS, RETRY_INTERVAL, not_cached,
};
use crate::registry::types::Source;
use crate::registry::upstream::origin::Origin;

/// How long received data may stay buffered before it is flushed for readers.
const FLUSH_INTERVAL: Duration = Duration::from_millis(5);
/// How long other regions read a blob from the node that claimed its upstream fetch.
const CLAIM_TTL: Duration = Duration::from_secs(600);

/// The reason for a fetch, which determines its priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A client is waiting. The blob becomes a cached copy.
    Read,
    /// A background repair, which is throttled. The blob becomes a replica.
    Repair,
}

/// The state in which the caller found this node's copy of a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocalCopy {
    /// There was no copy. One that has arrived since makes a fetch unnecessary.
    Missing,
    /// The copy could not be read, so the blob is fetched even if its file exists.
    Unreadable,
}

/// How a fetched blob was stored.
enum StoredAs {
    /// As a cached copy of a blob that other regions hold.
    Cached,
    /// With a local link (a temporary permission for the repository to read the blob), like an
    /// upload, because the replicated state has no such link yet.
    Linked,
}

impl BlobFetcher {
    /// Joins the running fetch of `digest`, or starts one. Returns `None` if the blob was missing
    /// and has been stored since.
    pub(super) async fn start_or_join(
        self: &Arc<Self>,
        digest: &Digest,
        size: u64,
        purpose: Purpose,
        origin: Option<&Origin>,
        local_copy: LocalCopy,
    ) -> io::Result<Option<Arc<Fetch>>> {
        let _starting = self.fetches.start_locks.lock(digest).await;
        if let Some(fetch) = self.fetches.get(digest) {
            if purpose == Purpose::Read {
                fetch.has_reader.store(true, Ordering::Relaxed);
            }
            return Ok(Some(fetch));
        }
        // A fetch stores its blob before it unregisters, so one of these two checks finds it.
        if local_copy == LocalCopy::Missing && self.node.blobs.stat(digest).await?.is_some() {
            return Ok(None);
        }
        let staging = self.node.blobs.staging();
        staging.make_space_for(size).await?;
        let upload = staging.create(digest.algorithm()).await?;
        let (source, source_rx) = watch::channel(None);
        let (status, status_rx) = watch::channel(FetchStatus::Running);
        let fetch = Arc::new(Fetch {
            growing: upload.follow(),
            has_reader: AtomicBool::new(purpose == Purpose::Read),
            size,
            origin: origin.cloned(),
            source: source_rx,
            status: status_rx,
            failure: OnceLock::new(),
        });
        self.fetches.add(digest, fetch.clone());
        let (fetcher, digest, running) = (self.clone(), digest.clone(), fetch.clone());
        self.node.tasks.spawn(async move {
            let result = fetcher
                .transfer(upload, &digest, purpose, &running, &source)
                .await;
            fetcher.fetches.remove(&digest);
            fetcher.count_fetch(match &result {
                Ok(_) => "ok",
                Err(Error::DigestMismatch(_)) => "bad_digest",
                Err(_) => "failed",
            });
            if let Err(error) = &result {
                tracing::info!(%digest, %error, "failed to fetch a blob");
                running.failure.get_or_init(|| error.to_string());
            }
            status.send_replace(match &result {
                Ok(_) => FetchStatus::Stored,
                Err(Error::DiskFull) => FetchStatus::DiskFull,
                Err(_) if fetcher.node.blobs.volume().is_stalled() => FetchStatus::Stalled,
                Err(_) => FetchStatus::Failed,
            });
            if purpose == Purpose::Read && matches!(result, Ok(StoredAs::Cached)) {
                fetcher.repairs.register_cached(&digest);
            }
        });
        Ok(Some(fetch))
    }

    /// Downloads a blob from its holders and then from the upstream, if any, and stores it.
    async fn transfer(
        self: &Arc<Self>,
        mut upload: Upload,
        digest: &Digest,
        purpose: Purpose,
        fetch: &Fetch,
        source: &watch::Sender<Option<Source>>,
    ) -> Result<StoredAs, Error> {
        let (size, origin) = (fetch.size, fetch.origin.as_ref());
        let mut sources = Vec::new();
        let is_new = origin.is_some() && self.node.view().blob(digest)?.is_none();
        if !is_new {
            self.transfer_from_holders(&mut upload, digest, purpose, fetch, source, &mut sources)
                .await?;
        }
        let mut is_from_upstream = false;
        if let Some(origin) = origin.filter(|_| upload.len() < size) {
            let transfer =
                self.transfer_from_upstream(&mut upload, digest, (fetch, origin), source);
            is_from_upstream = transfer.await?;
        }
        if upload.len() < size {
            if let Some(origin) = origin.filter(|_| is_new) {
                return Err(not_cached(digest, origin));
            }
            return Err(Error::Unavailable(format!(
                "no reachable region has a complete replica of {digest}"
            )));
        }
        let stored = self.local.store(upload, digest).await.map(|_| ());
        if let Err(Error::DigestMismatch(_)) = &stored {
            self.mark_suspect(sources, digest);
        }
        stored?;
        // The blob may have come from holders that store it for another repository.
        let view = self.node.view();
        if let Some(Origin { repository, .. }) = origin
            && (is_from_upstream || !is_new && !view.is_blob_linked(repository, digest)?)
        {
            let index = view.applied_index()?;
            self.links.create(repository, digest, index).await?;
            return Ok(StoredAs::Linked);
        }
        Ok(StoredAs::Cached)
    }

    /// Appends data from each holder in turn until `upload` is complete. Adds the nodes that
    /// responded to `sources`.
    async fn transfer_from_holders(
        &self,
        upload: &mut Upload,
        digest: &Digest,
        purpose: Purpose,
        fetch: &Fetch,
        source: &watch::Sender<Option<Source>>,
        sources: &mut Vec<NodeId>,
    ) -> Result<(), Error> {
        let size = fetch.size;
        let holders = match purpose {
            Purpose::Read => self.read_sources(digest).await?,
            Purpose::Repair => self.repair_sources(digest).await?,
        };
        for (attempt, node) in holders.into_iter().enumerate() {
            let offset = upload.flush().await?;
            if offset == size && size > 0 {
                break;
            }
            let Ok((_, response)) = self.node.peers.read_blob(node, digest, offset).await else {
                continue;
            };
            if attempt > 0 && offset > 0 {
                self.count_fetch("next_holder");
            }
            let mut bytes: ByteStream = Box::pin(response.bytes_stream().map_err(io::Error::other));
            if let Some((region, _)) = self.node.peers.address(node) {
                let kind = match purpose {
                    Purpose::Read => "fetch",
                    Purpose::Repair => "repair",
                };
                bytes = self.node.count_received(bytes, &region, kind);
                source.send_replace(Some(Source::Peer(region)));
            }
            sources.push(node);
            let throttle = (fetch, node);
            self.receive(upload, bytes, size, Some(throttle)).await?;
            if upload.len() == size {
                break;
            }
        }
        Ok(())
    }

    /// Appends `bytes` to `upload` until the stream ends, fails or exceeds `size`. With `throttle`,
    /// the transfer from that node is throttled until the fetch has a reader.
    async fn receive(
        &self,
        upload: &mut Upload,
        mut bytes: ByteStream,
        size: u64,
        throttle: Option<(&Fetch, NodeId)>,
    ) -> Result<(), Error> {
        let mut flushed_at = Instant::now();
        loop {
            let chunk =
                match tokio::time::timeout_at(flushed_at + FLUSH_INTERVAL, bytes.next()).await {
                    Ok(chunk) => chunk,
                    Err(_) => {
                        // Let readers see the buffered data while the source is slow.
                        upload.flush().await?;
                        flushed_at = Instant::now();
                        bytes.next().await
                    }
                };
            match chunk {
                Some(Ok(chunk)) if upload.len() + chunk.len() as u64 <= size => {
                    if let Some((fetch, from)) = throttle
                        && !fetch.has_reader.load(Ordering::Relaxed)
                    {
                        self.throttle(from, chunk.len() as u64).await;
                    }
                    let is_first = upload.is_empty();
                    upload.append(chunk).await?;
                    // Otherwise a reader's first byte would wait for two write batches.
                    if is_first {
                        upload.flush().await?;
                    }
                }
                _ => break,
            }
        }
        upload.flush().await?;
        Ok(())
    }

    /// Fetches a blob at background priority, and waits until it is stored.
    pub async fn fetch_for_repair(
        self: &Arc<Self>,
        digest: &Digest,
        size: u64,
    ) -> Result<(), Error> {
        let fetch = self.start_or_join(digest, size, Purpose::Repair, None, LocalCopy::Missing);
        match fetch.await? {
            Some(fetch) => fetch.finished().await,
            None => Ok(()),
        }
    }

    /// Stores a blob on this node and links it to the cached repository. Returns false if the
    /// upstream lacks the blob.
    pub async fn fetch_from_upstream(
        self: &Arc<Self>,
        origin: &Origin,
        digest: &Digest,
    ) -> Result<bool, Error> {
        let index = self.node.view().applied_index()?;
        // The bytes may be here for a private repository, and naming a digest gives no right to
        // them (I2).
        let Some(size) = origin.blob_size(digest).await? else {
            return Ok(false);
        };
        let fetch = self.start_or_join(
            digest,
            size,
            Purpose::Read,
            Some(origin),
            LocalCopy::Missing,
        );
        if let Some(fetch) = fetch.await? {
            fetch.finished().await?;
        }
        self.links.create(&origin.repository, digest, index).await?;
        Ok(true)
    }

    /// Appends the rest of a blob from the upstream, or from the node that claimed its fetch.
    /// Returns whether this node completed it from the upstream itself.
    async fn transfer_from_upstream(
        &self,
        upload: &mut Upload,
        digest: &Digest,
        (fetch, origin): (&Fetch, &Origin),
        source: &watch::Sender<Option<Source>>,
    ) -> Result<bool, Error> {
        let size = fetch.size;
        let (own_id, mut failed_node, mut attempts) = (self.node.id(), None, 0);
        while upload.len() < size && attempts < MAX_UPSTREAM_ATTEMPTS {
            let offset = upload.len();
            let key = format!("{} {digest}", origin.repository);
            let node = self.claims.claim(key, CLAIM_TTL, failed_node).await;
            let (from, bytes) = if node == own_id {
                let bytes = origin.read_blob(digest, offset, &self.node.metrics).await?;
                (Source::Upstream(origin.upstream.name.clone()), bytes)
            } else if let Ok((_, response)) = self.node.peers.read_blob(node, digest, offset).await
            {
                let region = self.node.peers.address(node).map(|(region, _)| region);
                let region = region.unwrap_or_else(|| self.node.region().clone());
                let bytes = response.bytes_stream().map_err(io::Error::other);
                let bytes = self.node.count_received(Box::pin(bytes), &region, "fetch");
                (Source::Peer(region), bytes)
            } else {
                failed_node = Some(node);
                attempts += 1;
                continue;
            };
            source.send_replace(Some(from));
            fetch.has_reader.store(true, Ordering::Relaxed);
            self.receive(upload, bytes, size, None).await?;
            if upload.len() == offset {
                failed_node = (node != own_id).then_some(node);
                attempts += 1;
                tokio::time::sleep(RETRY_INTERVAL * attempts).await;
            } else {
                attempts = 0;
            }
            if upload.len() == size {
                return Ok(node == own_id);
            }
        }
        Ok(false)
    }
}
