//! Fetches manifests from an upstream, and starts the revalidation of cached tags.
//!
//! Concurrent requests for one reference share a background update. For a new manifest, a region
//! first takes a claim, a temporary right to the fetch, so that other regions do not repeat it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::model::oci::{Digest, ImageName, Reference, RepositoryName, subject_of_tag};
use crate::registry::error::Error;
use crate::registry::upstream::backlog::Job;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, not_recorded, stored};
use crate::registry::upstream::revalidation::Revalidation;
use crate::registry::upstream::tag_update::Ending;
use crate::registry::upstream::updates::{Progress, Update, into_result};
use crate::state::Provenance;
use crate::util::locks::Locked;

/// How long other regions wait for the region that claimed a fetch, before they fetch too.
const CLAIM_TTL: Duration = Duration::from_secs(5);
/// How often in a row the upstream may move a tag during its update, before the update gives up.
const MAX_ABANDONED_UPDATES: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl UpstreamCache {
    /// Starts fetching or revalidating a reference in the background, or joins the running update.
    pub(super) fn start_update(self: &Arc<Self>, origin: &Origin, reference: &Reference) -> Update {
        let key = origin.key(reference);
        let (update, progress) = self.updates.begin(&key);
        let Some(progress) = progress else {
            return update;
        };
        let before = self.cached_digest(origin, reference);
        if let Some(failure) = self
            .updates
            .recent_result(&key)
            .filter(|_| before.is_none())
        {
            self.updates.end(&key);
            progress.send_replace(Progress::Finished(failure));
            return update;
        }
        let (cache, reference) = (self.clone(), reference.clone());
        let origin = origin.tracked_by(&update.activity);
        self.node.tasks.spawn(async move {
            let updated = match before {
                Some(_) => cache.watching(&origin, cache.fetch_manifest(&origin, &reference, &progress)).await,
                None => cache.fetch_new(&origin, &reference, &progress).await,
            };
            let is_fetched = matches!(*progress.borrow(), Progress::Fetched(_));
            let repository = origin.repository.clone();
            let image = format!("{repository} {reference}");
            if is_fetched && let Err(error) = &updated && (error.is_unavailable() || matches!(error, Error::DiskFull)) {
                tracing::info!(image, %error, "failed to record an upstream manifest; will retry");
                cache.enqueue(Job::Manifest(ImageName { repository, reference })).await;
                return cache.updates.end(&key);
            }
            let is_attachment = matches!(&reference, Reference::Tag(tag) if subject_of_tag(tag.as_str()).is_some());
            let after = cache.cached_digest(&origin, &reference);
            if after != before && !is_attachment && let Some(digest) = after {
                origin.activity.during(cache.enqueue(Job::Artifacts(repository, digest))).await;
            }
            let failure = updated.err().map(Arc::new);
            match failure.as_deref() {
                None => {}
                Some(Error::ManifestUnknown | Error::Denied(_)) if before.is_some() => {}
                Some(Error::ManifestUnknown | Error::Denied(_)) => {
                    cache.updates.remember_result(&key, failure.clone());
                }
                Some(error) => {
                    let upstream = origin.upstream.name.as_str();
                    cache.node.metrics.record_upstream_failure(upstream);
                    tracing::info!(image, upstream, %error, "failed to fetch an image from the upstream");
                }
            }
            cache.report_rate_limit(&origin);
            cache.updates.end(&key);
            progress.send_replace(Progress::Finished(failure));
        });
        update
    }

    /// Returns the manifest that the cache has under a reference.
    fn cached_digest(&self, origin: &Origin, reference: &Reference) -> Option<Digest> {
        let (view, name) = (self.node.view(), &origin.repository);
        match reference {
            Reference::Digest(digest) => view
                .has_manifest(name, digest)
                .ok()?
                .then(|| digest.clone()),
            Reference::Tag(tag) => view.tag(name, tag).ok()?,
        }
    }

    /// Fetches or revalidates a manifest, and waits until the result is recorded.
    pub(super) async fn cache_manifest(
        self: &Arc<Self>,
        origin: &Origin,
        reference: &Reference,
    ) -> Result<(), Error> {
        let mut progress = self.start_update(origin, reference).progress;
        let result = progress.wait_for(|progress| matches!(progress, Progress::Finished(_)));
        match result.await.as_deref() {
            Ok(Progress::Finished(outcome)) => into_result(outcome),
            _ => Err(not_recorded(origin)),
        }
    }

    /// Fetches a manifest that is not cached, unless another region has claimed the fetch and
    /// finishes it in time. A region that is rate limited fetches through another one.
    async fn fetch_new(
        self: &Arc<Self>,
        origin: &Origin,
        reference: &Reference,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), Error> {
        // Release 0.6.0 claims the same key.
        let claim_key = format!("{} {reference} 0", origin.repository);
        // Without a quorum, another region could not record the result.
        if self.node.metadata.has_recent_quorum()
            && self.claims.claim(claim_key, CLAIM_TTL, None).await != self.node.id()
        {
            let deadline = Instant::now() + CLAIM_TTL;
            while Instant::now() < deadline {
                if self.cached_digest(origin, reference).is_some() {
                    return Ok(());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        let result = self.fetch_manifest(origin, reference, progress).await;
        let is_fetched = matches!(*progress.borrow(), Progress::Fetched(_));
        match result {
            Err(error) if error.is_unavailable() && origin.remote.is_limited() && !is_fetched => {
                self.fetch_via_peers(origin, reference).await
            }
            result => result,
        }
    }

    /// Revalidates a cached tag, or caches a new manifest. The blobs of a new manifest are fetched
    /// later. `progress` has no receiver if the fetch is on behalf of a peer or a background job.
    pub(super) async fn fetch_manifest(
        self: &Arc<Self>,
        origin: &Origin,
        reference: &Reference,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), Error> {
        origin.check_allowed()?;
        let mut abandoned = 0;
        while let Reference::Tag(tag) = reference
            && let Some(record) = &self.node.view().tag_record(&origin.repository, tag)?
        {
            // A pushed tag takes precedence, even if it was pushed after this update started.
            if Provenance::of_tag(record) == Provenance::Pushed {
                return Ok(());
            }
            let revalidation = Revalidation {
                cache: self,
                origin,
                tag,
                record,
                progress,
            };
            if Box::pin(revalidation.run()).await? == Ending::Settled {
                return Ok(());
            }
            origin.activity.record();
            progress.send_replace(Progress::Requested);
            abandoned += 1;
            if abandoned == MAX_ABANDONED_UPDATES {
                return Err(Error::Unavailable(
                    "the upstream's tag moves faster than its images can be fetched".to_owned(),
                ));
            }
        }
        let sent_at = Instant::now();
        let fetched = origin.manifest(&reference.to_string()).await?;
        let fetched = self.admit_new(origin, reference, fetched).await?;
        progress.send_replace(Progress::Fetched(stored(origin, &fetched)?));
        if let Reference::Tag(tag) = reference {
            self.tag_checks
                .entry(&origin.key(tag))
                .locked()
                .record(sent_at, None);
        }
        self.commit_manifest(origin, reference, None, fetched).await
    }

    /// Fetches a manifest for a peer that is rate limited, or its blobs for a peer that may not
    /// store them.
    pub async fn fetch_for_peer(
        self: &Arc<Self>,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<(), Error> {
        let origin = self
            .origin_of(repository)?
            .ok_or(Error::RepositoryUnknown)?;
        // Never delegates further, so a request cannot travel in a circle.
        match (reference, self.node.accepts_blobs_of(repository)?) {
            (Reference::Digest(digest), true)
                if self.node.view().has_manifest(repository, digest)? =>
            {
                return self.complete_manifest(&origin, digest).await;
            }
            (Reference::Tag(tag), false) if self.node.view().tag(repository, tag)?.is_some() => {
                let region = self.node.region();
                return Err(Error::Unavailable(format!(
                    "region {region} may not store blobs of {repository}"
                )));
            }
            _ => {}
        }
        let progress = watch::Sender::new(Progress::Requested);
        let result = self.fetch_manifest(&origin, reference, &progress).await;
        self.report_rate_limit(&origin);
        result
    }
}
