//! The [`Scrubber`] type, its status reports, and the cleanup of the quarantine.
//!
//! The scrubber rereads this node's blobs in passes, and moves corrupt files to the quarantine
//! directory. Its reports count the bad copies that await repair (`waiting`), and those of which no
//! other node has a copy (`lost`).
//!
//! A quarantined file is kept for 30 days for diagnosis, and beyond that while it is all that
//! remains of a referenced blob. A wrong system clock can therefore delete only unneeded files.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use crate::blobs::Quarantined;
use crate::model::oci::Digest;
use crate::model::proto::peer::v1 as peer;
use crate::registry::error::Error;
use crate::registry::local::node::LocalNode;
use crate::registry::placement::inventory::Inventory;
use crate::registry::placement::queue::RepairQueue;
use crate::registry::pull::fetcher::BlobFetcher;
use crate::registry::scrub::progress::{PassRequest, percent};
use crate::registry::scrub::state::ScrubState;
use crate::util::clock::wall_ms;
use crate::util::loops::Loop;

/// Limits the lost blobs that a report lists.
const MAX_LISTED_BLOBS: usize = 20;
const MAX_TAGS_PER_BLOB: usize = 5;
/// Limits the state keys that are scanned to find the tags of one lost blob.
const MAX_SCANNED_KEYS: usize = 2000;
const MAX_CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);
const MIN_CLEANUP_INTERVAL: Duration = Duration::from_millis(500);

/// Verifies this node's blobs, and tracks corrupt or missing ones until they are repaired.
pub(crate) struct Scrubber {
    pub(in crate::registry) node: Arc<LocalNode>,
    pub(in crate::registry) fetcher: Arc<BlobFetcher>,
    pub(in crate::registry) inventory: Arc<Inventory>,
    pub(in crate::registry) repairs: Arc<RepairQueue>,
    pub(in crate::registry) scrub_state: Arc<ScrubState>,
    /// Held while the findings are evaluated.
    pub(in crate::registry) resolving: tokio::sync::Mutex<()>,
}

impl Scrubber {
    /// Returns the full report of this node. If the request sets `start`, first requests a new
    /// pass, which replaces any running one.
    pub async fn report(&self, request: peer::ScrubRequest) -> Result<peer::ScrubResponse, Error> {
        let state = &self.scrub_state;
        if request.start {
            let bytes_per_second = request.bytes_per_second;
            state.update(|progress| progress.request = Some(PassRequest { bytes_per_second }));
        }
        let progress = state.progress();
        let (waiting, lost) = state.findings.counts();
        let (quarantine_files, quarantine_bytes) = self.quarantine_size().await?;
        let due_ms = progress.record.due_ms;
        Ok(peer::ScrubResponse {
            awaited: progress.awaited(),
            due_in_ms: due_ms.saturating_sub(self.node.view().log_time_ms()?),
            pass: progress.record.pass,
            last: progress.record.last,
            waiting,
            lost,
            first_lost: self.lost_blobs().await?,
            quarantine_files,
            quarantine_bytes,
        })
    }

    /// Returns the summary for this node's status.
    pub fn status(&self) -> peer::ScrubStatus {
        let state = &self.scrub_state;
        let (waiting, lost) = state.findings.counts();
        let progress = state.progress();
        let (pass, last) = (&progress.record.pass, &progress.record.last);
        peer::ScrubStatus {
            runs: pass.is_some(),
            percent: pass.as_ref().map_or(0, percent),
            last_ended_ms: last.as_ref().map_or(0, |last| last.ended_ms),
            waiting,
            lost,
        }
    }

    async fn lost_blobs(&self) -> io::Result<Vec<peer::LostBlob>> {
        let lost = self.scrub_state.findings.lost(MAX_LISTED_BLOBS);
        if lost.is_empty() {
            return Ok(Vec::new());
        }
        let quarantined = self.node.blobs.quarantined().await?;
        let mut blobs = Vec::new();
        for digest in lost {
            let is_quarantined = quarantined.iter().any(|entry| entry.digest == digest);
            blobs.push(self.lost_blob(&digest, is_quarantined)?);
            tokio::task::yield_now().await;
        }
        Ok(blobs)
    }

    /// Describes a lost blob with the tags that need it or, if there are none, its repositories.
    fn lost_blob(&self, digest: &Digest, quarantined: bool) -> io::Result<peer::LostBlob> {
        let view = self.node.view();
        let (tags, more_tags) = view.tags_with(digest, MAX_TAGS_PER_BLOB, MAX_SCANNED_KEYS)?;
        let tags = if tags.is_empty() {
            view.repositories_with(digest, MAX_TAGS_PER_BLOB)?
        } else {
            tags.into_iter().collect()
        };
        Ok(peer::LostBlob {
            digest: digest.to_string(),
            size: view.blob_size(digest)?.unwrap_or(0),
            quarantined,
            tags,
            more_tags,
        })
    }

    /// Periodically deletes the quarantined files that have expired and are no longer needed.
    pub fn start_quarantine_cleanup(self: &Arc<Self>, cleanup: Loop) {
        let retention = self.node.metadata.tuning().quarantine_retention;
        let interval = (retention / 10).clamp(MIN_CLEANUP_INTERVAL, MAX_CLEANUP_INTERVAL);
        let state = (self.clone(), retention);
        cleanup
            .starting_now()
            .every(interval, state, |(scrubber, retention)| {
                async { Ok(scrubber.delete_expired(*retention).await?) }.boxed()
            });
    }

    async fn delete_expired(&self, retention: Duration) -> Result<(), Error> {
        let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        let quarantined = self.node.blobs.quarantined().await?;
        let is_expired =
            |entry: &&Quarantined| entry.since_ms.saturating_add(retention_ms) <= wall_ms();
        for Quarantined { digest, size, .. } in quarantined.iter().filter(is_expired) {
            if !self.is_repaired_or_unneeded(digest).await? {
                continue;
            }
            match self.node.blobs.discard(digest).await {
                Ok(()) => {
                    tracing::info!(%digest, size, "deleted a quarantined replica; the blob was repaired or is no longer needed")
                }
                Err(error) => {
                    tracing::warn!(%digest, %error, "failed to delete a quarantined replica; will retry")
                }
            }
        }
        self.quarantine_size().await?;
        Ok(())
    }

    /// Returns the number and total size of quarantined files, and updates their metrics.
    async fn quarantine_size(&self) -> io::Result<(u64, u64)> {
        let quarantined = self.node.blobs.quarantined().await?;
        let files = quarantined.len() as u64;
        let bytes: u64 = quarantined.iter().map(|entry| entry.size).sum();
        let metrics = &self.node.metrics;
        metrics.quarantine_files.set(files.cast_signed());
        metrics.quarantine_bytes.set(bytes.cast_signed());
        Ok((files, bytes))
    }

    /// Returns whether a fresh state shows that a blob is stored here again, has a replica on a
    /// live peer, or is unreferenced.
    async fn is_repaired_or_unneeded(&self, digest: &Digest) -> io::Result<bool> {
        if !self.node.metadata.is_current() {
            return Ok(false);
        }
        if self.node.blobs.stat(digest).await?.is_some() {
            return Ok(true);
        }
        let view = self.node.view();
        let Some(blob) = view.blob(digest)?.filter(|blob| blob.refs > 0) else {
            return Ok(true);
        };
        let own_id = self.node.id();
        let nodes = view.nodes()?;
        let is_live = |id| nodes.iter().any(|node| node.id == id && node.is_live());
        let mut others = blob.holders.iter();
        // A holder is a node that stores the blob. `counted` marks a replica, not a cached copy.
        Ok(others.any(|holder| holder.counted && holder.node != own_id && is_live(holder.node)))
    }
}
