//! Reclaims disk space before a write is rejected.
//!
//! When the blob volume is short of space, these are deleted in order until enough is free:
//! 1. Cached copies, which other regions can send again.
//! 2. Idle uploads, and idle replica transfers from other regions.
//! 3. Blobs of abandoned pushes, which no manifest has referenced.
//!
//! Idle uploads and abandoned pushes are also deleted to keep each prefix with a quota within its
//! limit for unfinished pushes.
//!
//! Invariant: this module only nominates blobs. The evictor (A1) and the garbage collector (G4)
//! decide about each one, and delete it under the digest's lock.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::blobs::{HEADROOM_BYTES, SpaceRequest};
use crate::model::lineage::Origin;
use crate::model::policy::{ALL, is_under};
use crate::registry::error::Error;
use crate::registry::gc::decision::Periods;
use crate::registry::handle::Inner;
use crate::registry::placement::eviction::Evictor;
use crate::util::disk_io::may_block;
use crate::util::durability::blob_reserve;
use crate::util::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const MAX_WAITING_WRITES: usize = 4096;
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// To make scans rare, each frees an extra 1% of the volume, but at most this many extra bytes.
const MAX_EXTRA_BYTES: u64 = 1 << 30;
/// After a scan that freed too little, the next one waits this many times as long as the scan took.
const BACKOFF_FACTOR: u32 = 20;
/// A replica transfer that is idle for this long may be dropped. Its sender starts it again.
const IDLE_TRANSFER: Duration = Duration::from_secs(3);
/// The wait for the files of dropped transfers, which are deleted in the background.
const CLEANUP_DELAY: Duration = Duration::from_millis(200);

/// The repositories with recent push activity whose unfinished blobs are kept.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spare {
    AllActive,
    /// Only those outside the prefix, so that one prefix's excess cannot fail another's push.
    ActiveOutsidePrefix,
}

/// The task that reclaims space on this node.
#[derive(Clone)]
pub(in crate::registry) struct Reclaimer {
    pub parts: Shared<Inner>,
    pub evictor: Arc<Evictor>,
    /// The earliest time for the next scan for cached copies and abandoned pushes.
    pub next_scan: Instant,
}

impl Reclaimer {
    /// Serves the writes that wait for space, in batches. Also checks the space periodically,
    /// because pushes are directed away from a full region, so no write would trigger its recovery.
    pub async fn run(mut self) {
        let (sender, mut requests) = mpsc::channel::<SpaceRequest>(MAX_WAITING_WRITES);
        self.parts
            .node
            .blobs
            .staging()
            .space()
            .set_reclaimer(sender);
        let interval = CHECK_INTERVAL.min(self.parts.node.metadata.tuning().blob_eviction_interval);
        let mut next_check = Instant::now();
        loop {
            let mut waiting = Vec::new();
            let _ = timeout(
                interval,
                requests.recv_many(&mut waiting, MAX_WAITING_WRITES),
            )
            .await;
            self.parts.node.blobs.volume().wait_until_writable().await;
            let wanted = waiting.iter().map(SpaceRequest::volume_bytes).max();
            let mut result = self.relieve_volume(wanted).await;
            if waiting.iter().any(SpaceRequest::is_for_prefix) || Instant::now() >= next_check {
                result = result.and(self.limit_prefixes().await);
                next_check = Instant::now() + interval;
            }
            if let Err(error) = result {
                tracing::warn!(%error, "failed to reclaim disk space");
            }
        }
    }

    /// Returns how many bytes to free so that `wanted` more bytes fit, or 0 if they already fit.
    async fn shortage(&self, wanted: u64) -> Result<u64, Error> {
        let (total, free) = self.parts.node.blobs.measure_disk().await?;
        // A blob that is larger than the volume can never fit, so nothing is deleted for its sake.
        let wanted = if wanted > total {
            HEADROOM_BYTES
        } else {
            wanted
        };
        let missing = blob_reserve(total)
            .saturating_add(wanted)
            .saturating_sub(free);
        Ok(if missing == 0 {
            0
        } else {
            missing.saturating_add(MAX_EXTRA_BYTES.min(total / 100))
        })
    }

    /// Frees space on the volume, and measures it again after each step so that no later step
    /// deletes more than necessary. `request` is the largest size that a waiting write needs, or
    /// `None` in a periodic check.
    async fn relieve_volume(&mut self, request: Option<u64>) -> Result<(), Error> {
        let (wanted, started_at) = (request.unwrap_or(0).max(HEADROOM_BYTES), Instant::now());
        let shortage = self.shortage(wanted).await?;
        if shortage == 0 {
            return Ok(());
        }
        let blobs = &self.parts.node.blobs;
        // With a bucket, the volume only caches blobs, so deleting blobs is never necessary. A
        // waiting write has already evicted from that cache, in `SpaceManager::ensure`.
        let is_cache = blobs.location().is_in_bucket();
        let scans = !is_cache && started_at >= self.next_scan;
        if is_cache && request.is_none() {
            blobs.evict_if_needed().await?;
        } else if scans {
            self.evictor.evict_for(shortage).await?;
        }
        self.parts
            .uploads
            .end_idle(ALL, self.shortage(wanted).await?, request.is_some())
            .await?;
        if self.shortage(wanted).await? > 0
            && self.parts.replicator.incoming.drop_idle(IDLE_TRANSFER) > 0
        {
            sleep(CLEANUP_DELAY).await;
        }
        if scans
            && self
                .delete_unfinished(ALL, self.shortage(wanted).await?, Spare::AllActive)
                .await?
                > 0
        {
            // The scan freed too little, and an immediate repeat would find nothing more.
            self.next_scan = Instant::now() + started_at.elapsed() * BACKOFF_FACTOR;
        }
        Ok(())
    }

    /// Brings each prefix with a quota back within its limit for unfinished pushes.
    async fn limit_prefixes(&self) -> Result<(), Error> {
        let (view, links, uploads) = (
            self.parts.node.view(),
            &self.parts.links,
            &self.parts.uploads,
        );
        // Prune the table first. Listing the active repositories forgets the inactive ones, and a
        // blob that has a record in the replicated state has been referenced by a manifest.
        links.active_repositories();
        may_block(|| {
            for (digest, _) in links.unfinished.oldest_first() {
                if view.blob_size(&digest)?.is_some() {
                    links.unfinished.remove(&digest);
                }
            }
            std::io::Result::Ok(())
        })?;
        for (prefix, settings) in view.policies()? {
            if let Some(quota) = settings
                .quota_bytes
                .filter(|quota| *quota > 0 && uploads.excess(&prefix, *quota) > 0)
            {
                uploads
                    .end_idle(&prefix, uploads.excess(&prefix, quota), true)
                    .await?;
                // Abandoned pushes are deleted first. If that is not enough, active repositories
                // under the prefix lose blobs too, because a pipeline that keeps failing never
                // becomes inactive.
                let left = self
                    .delete_unfinished(&prefix, uploads.excess(&prefix, quota), Spare::AllActive)
                    .await?;
                self.delete_unfinished(&prefix, left, Spare::ActiveOutsidePrefix)
                    .await?;
            }
        }
        Ok(())
    }

    /// Deletes never-referenced blobs that were pushed under `prefix`, oldest first, until `bytes`
    /// are freed. Returns how many of `bytes` remain to be freed.
    ///
    /// A blob is kept if it has a local link to a repository that `spare` selects. For the other
    /// blobs, the garbage collector waives only the grace and link periods. It still keeps a blob
    /// that has a valid receipt or is in use, so no acknowledged push loses a blob (G4). A push
    /// under `sparse=allow` keeps its blobs. Any other whose blob is deleted fails, and its retry uploads the blob again (I12).
    async fn delete_unfinished(
        &self,
        prefix: &str,
        mut bytes: u64,
        spare: Spare,
    ) -> Result<u64, Error> {
        let (gc, links) = (&self.parts.gc, &self.parts.links);
        if bytes == 0 || links.unfinished.bytes_under(prefix) == 0 || gc.obstacle()?.is_some() {
            return Ok(bytes);
        }
        // Without a response from every reachable node, a running push could look abandoned.
        let Some(mut spared) = self.active_repositories().await else {
            return Ok(bytes);
        };
        spared.retain(|name| spare == Spare::AllActive || !is_under(name, prefix));
        for (digest, blob) in links.unfinished.oldest_first() {
            if bytes > 0
                && is_under(blob.repository.as_str(), prefix)
                && !links
                    .locally_linked_to(&digest, usize::MAX)?
                    .iter()
                    .any(|it| spared.contains(it.as_str()))
            {
                let freed = gc.collect(&digest, Periods::IfOnceReferenced).await?;
                bytes = bytes.saturating_sub(freed.unwrap_or(0));
            }
        }
        Ok(bytes)
    }

    /// Returns the repositories with recent push activity on this node or a reachable one, because
    /// the requests of one push can arrive in several regions. Returns `None` if a reachable node
    /// does not respond.
    async fn active_repositories(&self) -> Option<HashSet<String>> {
        let peers = &self.parts.node.peers;
        let reachable = peers
            .by_distance()
            .into_iter()
            .filter(|node| peers.is_reachable(*node));
        let calls = Vec::from_iter(reachable.map(|node| peers.push_activity(node, PEER_TIMEOUT)));
        let mut active = HashSet::new();
        for response in join_all(calls).await {
            active.extend(response.ok()?);
        }
        active.extend(self.parts.links.active_repositories());
        Some(active)
    }
}

/// Rebuilds the table of unfinished pushes after a start, from the local links to blobs that have
/// no record in the replicated state.
///
/// Does nothing in a cluster that has ever been recovered, reinstated or restored. The blobs of the
/// images that it lost have no record either, and must keep their full grace period.
pub(in crate::registry) async fn restore_unfinished(parts: Shared<Inner>) {
    let restore = async {
        let (identity, view) = (parts.node.metadata.identity(), parts.node.view());
        let is_original = identity
            .cluster()
            .is_some_and(|it| Origin::of(&it.lineage) == Origin::default());
        let is_intact =
            is_original && identity.decisions().reinstated == 0 && !view.may_be_restored()?;
        // `None` ends the scan, and `Some(None)` requests the first page.
        let mut cursor = is_intact.then_some(None::<bytes::Bytes>);
        while let Some(after) = cursor {
            let (page, next) = may_block(|| parts.links.page(after.as_deref()))?;
            for (repository, digest) in page {
                if view.blob_size(&digest)?.is_none()
                    && let Some(stored_ms) = parts.local_blobs.stored_ms(&digest)?
                    && let Some(size) = parts.node.blobs.stat(&digest).await?
                {
                    parts
                        .links
                        .unfinished
                        .add(&repository, &digest, size, stored_ms);
                }
            }
            cursor = next.map(Some);
            tokio::task::yield_now().await;
        }
        std::io::Result::Ok(())
    };
    if let Err(error) = restore.await {
        tracing::warn!(%error, "failed to list the unfinished pushes; their blobs keep the full grace period");
    }
}
