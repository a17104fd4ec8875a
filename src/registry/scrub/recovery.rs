//! Polls for missing or quarantined blobs that are intact after all, so that they are served and
//! counted again: objects that have returned to the bucket, and files that match their digest.
//!
//! A finding is this node's record of a corrupt or missing blob. A quarantined blob is one whose
//! file was set aside as corrupt.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use crate::model::oci::Digest;
use crate::registry::scrub::scrubber::Scrubber;
use crate::util::backoff::Backoff;

/// The delay between rounds grows while they recover nothing, because bucket requests cost money.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(30));
const MAX_BLOBS_PER_ROUND: usize = 100;
const MAX_CONCURRENT_CHECKS: usize = 4;

impl Scrubber {
    /// Runs the polling loop until the node stops.
    pub async fn recover_objects(self: Arc<Self>) {
        let (mut after, mut idle_rounds) = (None, 0u32);
        loop {
            tokio::time::sleep(POLL_BACKOFF.delay(idle_rounds.saturating_add(1))).await;
            if !self.node.is_active() || self.node.blobs.volume().is_stalled() {
                continue;
            }
            let digests = self.recovery_candidates(after.as_ref()).await;
            let digests = digests.unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to list missing and quarantined blobs");
                Vec::new()
            });
            after = digests.get(MAX_BLOBS_PER_ROUND - 1).cloned();
            let mut is_idle = !digests.is_empty();
            let fetcher = &self.fetcher;
            let mut results = stream::iter(digests)
                .map(|digest| async move { fetcher.recover_object(&digest).await })
                .buffer_unordered(MAX_CONCURRENT_CHECKS);
            while let Some(is_recovered) = results.next().await {
                is_idle &= !is_recovered;
            }
            idle_rounds = if is_idle {
                idle_rounds.saturating_add(1)
            } else {
                0
            };
        }
    }

    /// Returns the next page of referenced blobs that have a finding or a quarantine entry, and no
    /// local file.
    async fn recovery_candidates(&self, after: Option<&Digest>) -> io::Result<Vec<Digest>> {
        let mut candidates: BTreeSet<Digest> =
            self.scrub_state.findings.open().keys().cloned().collect();
        let quarantined = self.node.blobs.quarantined().await?;
        candidates.extend(quarantined.into_iter().map(|entry| entry.digest));
        let mut page = Vec::new();
        for digest in candidates {
            if page.len() < MAX_BLOBS_PER_ROUND
                && after.is_none_or(|after| digest > *after)
                && self.node.is_referenced(&digest)?
                && self.node.blobs.last_used_ms(&digest).await?.is_none()
            {
                page.push(digest);
            }
        }
        Ok(page)
    }
}
