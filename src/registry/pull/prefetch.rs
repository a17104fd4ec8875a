//! Starts fetching the missing blobs of an image when a client reads its manifest, so that the
//! client's blob requests join running fetches.
//!
//! A request only queues the manifest. Many tools read manifests without pulling, so the bytes that
//! were prefetched and never read are limited per hour, and are the first to be evicted.
//!
//! Invariants: a prefetch never contacts an upstream registry, and stores a blob only if the
//! repository's policy allows this region (A20).

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

use crate::model::oci::{Digest, RepositoryName};
use crate::registry::placement::queue::SizedBlob;
use crate::registry::pull::fetcher::BlobFetcher;
use crate::util::locks::Locked;
use crate::util::loops::{Loop, Source};
use crate::util::telemetry::FetchResult;

const MAX_QUEUED_MANIFESTS: usize = 64;
/// The pause after each manifest, which limits the cost of a client that reads many.
const MANIFEST_INTERVAL: Duration = Duration::from_millis(10);
/// How long further reads of a queued manifest are ignored.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
const MAX_RECENT_MANIFESTS: usize = 4096;
const MAX_CONCURRENT_BLOBS: usize = 8;
/// The period for which an unread blob counts toward `MAX_UNREAD_BYTES` and `MAX_UNREAD_BLOBS`.
const UNREAD_PERIOD: Duration = Duration::from_secs(3600);
const MAX_UNREAD_BYTES: u64 = 2 << 30;
const MAX_UNREAD_BLOBS: usize = 1024;
/// Unread blobs also use at most the cache limit, and the free space, divided by this.
const SPACE_DIVISOR: u64 = 10;

/// A manifest that was read, and its repository.
type ManifestRead = (RepositoryName, Digest);

/// The latest prefetched blobs that no client has read, with the start of each prefetch.
#[derive(Default)]
struct Unread(VecDeque<(SizedBlob, Instant)>);

impl Unread {
    /// Adds a blob, unless the blobs of the current period would then exceed `max_bytes`.
    fn try_add(&mut self, blob: &SizedBlob, max_bytes: u64) -> bool {
        let (mut blobs, mut bytes) = (1, blob.1);
        for ((_, size), started_at) in &self.0 {
            if started_at.elapsed() < UNREAD_PERIOD {
                blobs += 1;
                bytes = bytes.saturating_add(*size);
            }
        }
        if blobs > MAX_UNREAD_BLOBS || bytes > max_bytes {
            return false;
        }
        if self.0.len() == MAX_UNREAD_BLOBS {
            self.0.pop_front();
        }
        self.0.push_back((blob.clone(), Instant::now()));
        true
    }
}

/// Fetches the blobs of the manifests that clients read.
pub(crate) struct Prefetcher {
    fetcher: Arc<BlobFetcher>,
    cache_bytes: Option<u64>,
    queue: mpsc::Sender<ManifestRead>,
    /// When each manifest was last queued.
    recent: Mutex<HashMap<Digest, Instant>>,
    unread: Mutex<Unread>,
}

impl Prefetcher {
    /// Creates the prefetcher, and starts its task if `is_enabled`.
    pub fn start(
        fetcher: &Arc<BlobFetcher>,
        is_enabled: bool,
        cache_bytes: Option<u64>,
    ) -> Arc<Self> {
        let (queue, manifests) = mpsc::channel(MAX_QUEUED_MANIFESTS);
        let prefetcher = Arc::new(Self {
            fetcher: fetcher.clone(),
            cache_bytes,
            queue,
            recent: Mutex::default(),
            unread: Mutex::default(),
        });
        if is_enabled {
            let prefetch = Loop::restarting(&fetcher.node.tasks, "prefetch");
            prefetch.consume(prefetcher.clone(), manifests, Self::run);
        }
        prefetcher
    }

    /// Queues a manifest that a client was allowed to read, unless the queue is full. Does no I/O.
    pub fn offer(&self, repository: &RepositoryName, manifest: &Digest) {
        if self.queue.is_closed() || self.queue.capacity() == 0 {
            return;
        }
        let mut recent = self.recent.locked();
        let queued_at = recent.get(manifest);
        if queued_at.is_some_and(|at| at.elapsed() < RECHECK_INTERVAL) {
            return;
        }
        if recent.len() >= MAX_RECENT_MANIFESTS {
            recent.clear();
        }
        let read = (repository.clone(), manifest.clone());
        if self.queue.try_send(read).is_ok() {
            recent.insert(manifest.clone(), Instant::now());
        }
    }

    /// Returns the unread blobs, after dropping those that have been read since the last call.
    fn unread(&self) -> MutexGuard<'_, Unread> {
        let last_read = &self.fetcher.local.last_read;
        let mut unread = self.unread.locked();
        unread
            .0
            .retain(|(blob, _)| last_read.get(&blob.0).is_none());
        unread
    }

    /// Returns the latest prefetched blobs that no client has read.
    pub fn unread_blobs(&self) -> HashSet<Digest> {
        let unread = self.unread();
        unread.0.iter().map(|(blob, _)| blob.0.clone()).collect()
    }

    async fn run(self: Arc<Self>, mut manifests: Source<mpsc::Receiver<ManifestRead>>) {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_BLOBS));
        while let Some((repository, manifest)) = manifests.recv().await {
            if let Err(error) = self.prefetch(&repository, &manifest, &permits).await {
                tracing::debug!(%repository, %manifest, %error, "failed to prefetch an image");
            }
            tokio::time::sleep(MANIFEST_INTERVAL).await;
        }
    }

    async fn prefetch(
        &self,
        repository: &RepositoryName,
        manifest: &Digest,
        permits: &Arc<Semaphore>,
    ) -> io::Result<()> {
        let node = &self.fetcher.node;
        for blob in self.remote_blobs(repository, manifest)? {
            let permit = permits.clone().acquire_owned().await;
            let is_leaving = node.drain_record()?.is_some_and(|own| own.is_leaving());
            if is_leaving || !node.stores_blobs_of(repository)? || !node.peers.can_store(node.id())
            {
                break;
            }
            let is_stored = node.blobs.stat(&blob.0).await?.is_some();
            if is_stored || self.fetcher.in_flight(&blob.0).is_some() {
                continue;
            }
            if !self.admit(&blob) {
                self.count("over_budget");
                continue;
            }
            self.count("started");
            let (fetcher, repository) = (self.fetcher.clone(), repository.clone());
            node.tasks.spawn_until_stop(async move {
                // A client's own request retries, and reports a failure.
                let _ = fetcher.prefetch_blob(&repository, &blob.0, blob.1).await;
                drop(permit);
            });
        }
        Ok(())
    }

    /// Increments the prefetch metric with the given `result` label.
    fn count(&self, result: &str) {
        let result = result.to_owned();
        let prefetches = &self.fetcher.node.metrics.blob_prefetches;
        prefetches.get_or_create(&FetchResult { result }).inc();
    }

    /// Returns the manifest's blobs that the repository links and that only other nodes hold. This
    /// excludes foreign layers and absent blobs.
    fn remote_blobs(
        &self,
        repository: &RepositoryName,
        manifest: &Digest,
    ) -> io::Result<Vec<SizedBlob>> {
        let (node, mut blobs) = (&self.fetcher.node, Vec::new());
        if node.peers.round_trips().is_empty() {
            return Ok(blobs);
        }
        let view = node.view();
        // A client that joined the prefetch could not continue from the upstream if holders fail.
        if view.upstream_of(repository)?.is_some() {
            return Ok(blobs);
        }
        for blob in view.manifest_record(manifest)?.unwrap_or_default().blobs {
            let Ok(digest) = blob.digest.parse::<Digest>() else {
                continue;
            };
            let Some(blob) = view.blob(&digest)? else {
                continue;
            };
            let holders = &blob.holders;
            if holders.iter().all(|holder| holder.node != node.id())
                && holders
                    .iter()
                    .any(|holder| node.peers.is_reachable(holder.node))
                && view.is_blob_linked(repository, &digest)?
            {
                blobs.push((digest, blob.size));
            }
        }
        Ok(blobs)
    }

    /// Counts a missing blob as unread, or returns `false` if that would exceed a limit.
    fn admit(&self, blob: &SizedBlob) -> bool {
        let space = self.fetcher.node.blobs.volume().space();
        let limits = space
            .map(|(_, free)| free)
            .into_iter()
            .chain(self.cache_bytes);
        let max_bytes = limits.fold(MAX_UNREAD_BYTES, |max, limit| {
            max.min(limit / SPACE_DIVISOR)
        });
        // A read of an earlier copy says nothing about this one.
        self.fetcher.local.last_read.forget(&blob.0);
        self.unread().try_add(blob, max_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;

    #[tokio::test(start_paused = true)]
    async fn unread_blobs_are_limited_per_period() {
        let blob = |size: u64| (Digest::of(Algorithm::Sha256, b"blob"), size);
        let mut unread = Unread::default();
        for _period in 0..3 {
            assert!(unread.try_add(&blob(60), 100));
            assert!(!unread.try_add(&blob(41), 100));
            assert!(unread.try_add(&blob(40), 100));
            for _ in 2..MAX_UNREAD_BLOBS {
                assert!(unread.try_add(&blob(0), 100));
            }
            assert!(!unread.try_add(&blob(0), 100));
            assert_eq!(unread.0.len(), MAX_UNREAD_BLOBS);
            tokio::time::advance(UNREAD_PERIOD).await;
        }
    }
}
