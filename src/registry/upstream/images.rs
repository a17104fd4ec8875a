//! Fetches manifests from an upstream, and revalidates cached tags.
//!
//! Concurrent requests for one reference share a background update. A region first takes a claim,
//! a temporary right to the fetch, so that other regions do not repeat it. A cached tag moves only
//! after the blobs of its new image are stored.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::model::oci::{
    Digest, ImageName, Manifest, Reference, RepositoryName, Tag, children_for_present_platforms,
    children_of, subject_of_tag,
};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::net::remote::{FetchedManifest, RemoteError};
use crate::registry::error::Error;
use crate::registry::upstream::backlog::Job;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, not_recorded, parse, upstream_error};
use crate::registry::upstream::store::child_manifests;
use crate::registry::upstream::updates::{Progress, shared_error};
use crate::state::query::StoredManifest;
use crate::state::{Provenance, View};
use crate::util::budget::Budget;

/// How long other regions wait for the region that claimed a fetch, before they fetch too.
const CLAIM_TTL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const DAY_MS: u64 = 24 * 3600 * 1000;

impl UpstreamCache {
    /// Starts fetching or revalidating a reference in the background, or joins the running update.
    pub(super) fn start_update(
        self: &Arc<Self>,
        origin: &Origin,
        reference: &Reference,
    ) -> watch::Receiver<Progress> {
        let image = format!("{} {reference}", origin.repository);
        let updates = &self.updates;
        let (receiver, progress) = updates.begin(&image);
        let Some(progress) = progress else {
            return receiver;
        };
        if let Some(failure) = updates.recent_result(&image) {
            updates.end(&image);
            progress.send_replace(Progress::Finished(failure));
            return receiver;
        }
        let (cache, origin, reference) = (self.clone(), origin.clone(), reference.clone());
        self.node.tasks.spawn(async move {
            let before = cache.artifact_subject(&origin, &reference);
            let mut updated = cache.claim_and_fetch(&origin, &reference, &progress).await;
            let is_fetched = matches!(*progress.borrow(), Progress::Fetched(_));
            let repository = origin.repository.clone();
            if is_fetched && let Err(error @ (Error::Unavailable(_) | Error::DiskFull)) = &updated {
                tracing::info!(image, %error, "failed to record an upstream manifest; will retry");
                cache.enqueue(Job::Manifest(ImageName { repository, reference })).await;
                return cache.updates.end(&image);
            }
            if updated.is_err() && origin.remote.is_limited() {
                updated = cache.fetch_via_peers(&origin, &reference).await;
            }
            let after = cache.artifact_subject(&origin, &reference);
            if after != before && let Some((digest, _)) = after {
                cache.enqueue(Job::Artifacts(repository, digest)).await;
            }
            let failure = updated.err().map(Arc::new);
            match failure.as_deref() {
                None => {}
                Some(Error::ManifestUnknown | Error::Denied(_)) => {
                    cache.updates.remember_result(&image, failure.clone());
                }
                Some(error) => {
                    let upstream = origin.upstream.name.as_str();
                    cache.node.metrics.record_upstream_failure(upstream);
                    tracing::info!(image, upstream, %error, "failed to fetch an image from the upstream");
                }
            }
            cache.report_rate_limit(&origin);
            cache.updates.end(&image);
            progress.send_replace(Progress::Finished(failure));
        });
        receiver
    }

    /// Returns the manifest behind a reference and the day of its last revalidation. Its artifacts
    /// are fetched whenever either changes, which also picks up signatures that were added later.
    fn artifact_subject(&self, origin: &Origin, reference: &Reference) -> Option<(Digest, u64)> {
        let (view, name) = (self.node.view(), &origin.repository);
        match reference {
            Reference::Digest(digest) => view
                .has_manifest(name, digest)
                .ok()?
                .then(|| (digest.clone(), 0)),
            Reference::Tag(tag) if subject_of_tag(tag.as_str()).is_some() => None,
            Reference::Tag(tag) => {
                let record = view.tag_record(name, tag).ok()??;
                Some((record.digest.parse().ok()?, record.checked_at_ms / DAY_MS))
            }
        }
    }

    /// Fetches or revalidates a manifest, and waits until the result is recorded.
    pub(super) async fn cache_manifest(
        self: &Arc<Self>,
        origin: &Origin,
        reference: &Reference,
    ) -> Result<(), Error> {
        let mut progress = self.start_update(origin, reference);
        let result = progress.wait_for(|progress| matches!(progress, Progress::Finished(_)));
        match result.await.as_deref() {
            Ok(Progress::Finished(None)) => Ok(()),
            Ok(Progress::Finished(Some(error))) => Err(shared_error(error)),
            _ => Err(not_recorded(origin)),
        }
    }

    /// Fetches a manifest, unless another region has claimed the fetch and finishes it in time.
    async fn claim_and_fetch(
        &self,
        origin: &Origin,
        reference: &Reference,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), Error> {
        let last_checked = |view: &View| match reference {
            Reference::Tag(tag) => {
                let record = view.tag_record(&origin.repository, tag)?;
                Ok::<_, io::Error>(record.map(|record| record.checked_at_ms))
            }
            Reference::Digest(digest) => {
                let is_cached = view.has_manifest(&origin.repository, digest)?;
                Ok(is_cached.then_some(0))
            }
        };
        let before = last_checked(&self.node.view())?;
        let version = before.unwrap_or_default();
        let claim_key = format!("{} {reference} {version}", origin.repository);
        // Without a quorum, another region could not record the result.
        if self.node.metadata.has_recent_quorum()
            && self.claims.claim(claim_key, CLAIM_TTL, None).await != self.node.id()
        {
            let deadline = tokio::time::Instant::now() + CLAIM_TTL;
            while tokio::time::Instant::now() < deadline {
                if last_checked(&self.node.view())? != before {
                    return Ok(());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        self.fetch_manifest(origin, reference, progress).await
    }

    /// Revalidates a cached tag, or caches a new manifest. The blobs of a new manifest are fetched
    /// later.
    pub(super) async fn fetch_manifest(
        &self,
        origin: &Origin,
        reference: &Reference,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), Error> {
        if let Reference::Tag(tag) = reference
            && let Some(tag_record) = self.node.view().tag_record(&origin.repository, tag)?
        {
            // A pushed tag takes precedence, even if it was pushed after this update started.
            if Provenance::of_tag(&tag_record) == Provenance::Pushed {
                return Ok(());
            }
            return self
                .revalidate_tag(origin, tag, &tag_record, progress)
                .await;
        }
        let fetched = origin.manifest(&reference.to_string()).await?;
        self.check_policies(origin, &fetched, true).await?;
        self.check_blocks(origin, &fetched, &[]).await?;
        progress.send_replace(Progress::Fetched(StoredManifest {
            digest: fetched.digest.clone(),
            media_type: parse(origin, &fetched)?.media_type,
            bytes: fetched.bytes.clone(),
        }));
        self.commit_manifest(origin, reference, None, fetched).await
    }

    /// Compares a cached tag with the upstream. If it has moved, fetches the new image and then
    /// updates the tag.
    async fn revalidate_tag(
        &self,
        origin: &Origin,
        tag: &Tag,
        tag_record: &pb::TagRecord,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), Error> {
        let cached_digest = tag_record.digest.parse::<Digest>().ok();
        let record = |next: Option<Digest>, gone| {
            let next = next.filter(|next| cached_digest.as_ref() != Some(next));
            self.record_check(origin, tag, &tag_record.digest, next, gone)
        };
        let is_held_back = |next: &Digest| self.is_held_back(origin, tag_record, next);
        // A HEAD request does not count against the upstream's pull limit.
        match origin
            .remote
            .digest(&origin.remote_name, tag.as_str())
            .await
        {
            Ok(Some(digest))
                if cached_digest.as_ref() == Some(&digest) || is_held_back(&digest)? =>
            {
                return record(Some(digest), false).await;
            }
            Err(RemoteError::NotThere(_)) => return record(None, true).await,
            Ok(Some(digest)) if self.node.view().has_manifest(&origin.repository, &digest)? => {
                if let Some(reason) = self.node.view().image_block(&digest)? {
                    return Err(Error::Denied(reason));
                }
            }
            Ok(_) => {}
            Err(error) => return Err(upstream_error(error)),
        }
        if !self.node.accepts_blobs_of(&origin.repository)? {
            progress.send_replace(Progress::Downloading);
            return self.delegate(origin, &Reference::Tag(tag.clone())).await;
        }
        let fetched = origin.manifest(tag.as_str()).await?;
        if cached_digest.as_ref() == Some(&fetched.digest) || is_held_back(&fetched.digest)? {
            return record(Some(fetched.digest), false).await;
        }
        progress.send_replace(Progress::Downloading);
        self.check_policies(origin, &fetched, false).await?;
        let manifest = parse(origin, &fetched)?;
        self.check_blocks(origin, &fetched, &child_manifests(&manifest))
            .await?;
        check_pinned_platforms(origin, tag, &manifest, &fetched)?;
        self.fetch_tag_update(origin, &manifest, &fetched, cached_digest.as_ref())
            .await?;
        let reference = Reference::Tag(tag.clone());
        self.commit_manifest(origin, &reference, cached_digest, fetched)
            .await
    }

    /// Records a revalidation that did not move the tag. `next` is a new digest that `min-age`
    /// holds back, and `gone` is set if the upstream no longer has the tag.
    async fn record_check(
        &self,
        origin: &Origin,
        tag: &Tag,
        digest: &str,
        next: Option<Digest>,
        gone: bool,
    ) -> Result<(), Error> {
        let checked = pb::CheckedTag {
            repository: origin.repository.to_string(),
            tag: tag.to_string(),
            digest: digest.to_owned(),
            at_ms: self.node.metadata.wall_ms(),
            gone,
            next: next.map_or_else(String::new, |next| next.to_string()),
        };
        let committed = self
            .node
            .commit(Body::CheckedTag(checked), Budget::default());
        committed.await.map(drop)
    }

    /// Fetches the platforms that were cached for the tag's previous image, or all if none of them
    /// matches.
    async fn fetch_tag_update(
        &self,
        origin: &Origin,
        manifest: &Manifest,
        fetched: &FetchedManifest,
        previous: Option<&Digest>,
    ) -> Result<(), Error> {
        if !manifest.is_index {
            return self.fetch_blobs(origin, manifest.blobs.clone()).await;
        }
        let (view, name) = (self.node.view(), &origin.repository);
        let previous = previous.map(|previous| view.manifest(name, previous));
        let Some(previous) = previous.transpose()?.flatten() else {
            return Ok(());
        };
        let is_cached = |child: &Digest| view.has_manifest(name, child).unwrap_or(false);
        let mut children =
            children_for_present_platforms(&previous.bytes, &fetched.bytes, is_cached);
        let old_children = children_of(&previous.bytes, &[]);
        let was_pullable = old_children.is_empty() || old_children.iter().any(is_cached);
        if children.is_empty() && was_pullable {
            children = child_manifests(manifest);
        }
        self.fetch_images(origin, children).await
    }

    /// Fetches a manifest for a peer that is rate limited, or its blobs for a peer that may not
    /// store them.
    pub async fn fetch_for_peer(
        &self,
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
        let (progress, _receiver) = watch::channel(Progress::Requested);
        let result = self.fetch_manifest(&origin, reference, &progress).await;
        self.report_rate_limit(&origin);
        result
    }
}

/// Refuses an update that would take a pinned platform away from a tag. An operator pins a tag to
/// keep the chosen platforms of its image cached.
fn check_pinned_platforms(
    origin: &Origin,
    tag: &Tag,
    new: &Manifest,
    fetched: &FetchedManifest,
) -> Result<(), Error> {
    let pins = origin.upstream.pins();
    let pins =
        pins.filter(|pin| new.is_index && pin.repository == origin.repository && pin.tag == *tag);
    let mut platforms = pins.flat_map(|pin| pin.platforms);
    match platforms
        .find(|platform| children_of(&fetched.bytes, std::slice::from_ref(platform)).is_empty())
    {
        Some(platform) => Err(Error::Unavailable(format!(
            "the upstream's new image for {}:{tag} lacks the pinned platform {platform}; unpin the tag to follow it",
            origin.repository
        ))),
        None => Ok(()),
    }
}
