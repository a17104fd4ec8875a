//! Compares a cached tag with the upstream, and moves it to a new image.
//!
//! Invariants: a cached tag moves only after its new image is completely stored. An unchanged tag
//! needs no quorum.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::model::oci::{
    Digest, Manifest, Reference, Tag, children_for_present_platforms, children_of, subject_of_tag,
};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::net::remote::FetchedManifest;
use crate::registry::error::Error;
use crate::registry::upstream::backlog::Job;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, not_recorded, parse, stored, upstream_error};
use crate::registry::upstream::store::{Absence, child_manifests};
use crate::registry::upstream::tag_checks::{GET_INTERVAL, TagCheck};
use crate::registry::upstream::updates::{
    Progress, RESULT_TTL, into_result, shared_error, to_outcome,
};
use crate::util::budget::Budget;
use crate::util::locks::Locked;

/// How often the log records that a tag is unchanged, unless `--tag-age` sets an interval.
const RECORD_INTERVAL_MS: u64 = DAY_MS;
const DAY_MS: u64 = 24 * 3600 * 1000;
/// Other regions leave the record of a check to the region that claimed it for this long.
const RECORD_CLAIM_TTL: Duration = Duration::from_secs(5);
/// The size up to which the manifest of a failed update stays in memory.
const MAX_PENDING_BYTES: usize = 64 << 10;
/// A new image whose download takes longer is served like a cache miss, while its layers arrive.
const STREAM_AFTER: Duration = Duration::from_secs(10);

/// The image that the upstream has under a tag.
struct Current {
    digest: Digest,
    /// Set if the check needed a GET request.
    manifest: Option<FetchedManifest>,
}

/// One revalidation of a cached tag.
pub(super) struct Revalidation<'a> {
    pub cache: &'a Arc<UpstreamCache>,
    pub origin: &'a Origin,
    pub tag: &'a Tag,
    /// The tag's record when the revalidation started.
    pub record: &'a pb::TagRecord,
    pub progress: &'a watch::Sender<Progress>,
}

impl Revalidation<'_> {
    /// Checks the tag, and updates it if it has moved. Fails with `ManifestUnknown` if the upstream
    /// no longer has the tag.
    pub async fn run(&self) -> Result<(), Error> {
        let check = self.cache.tag_checks.entry(&self.origin.key(self.tag));
        let started_at = Instant::now();
        let result = self.check_and_update(&check).await;
        let mut check = check.locked();
        check.pending.take_if(|_| result.is_ok());
        // Only the waiters of this update get an unrecorded image, so later pulls need their own.
        if !matches!(*self.progress.borrow(), Progress::Fetched(_)) {
            check.record(started_at, to_outcome(&result));
        }
        result
    }

    async fn check_and_update(&self, check: &Mutex<TagCheck>) -> Result<(), Error> {
        let current = match self.resolve(check).await {
            Err(Error::ManifestUnknown) => {
                self.record_check(None, true);
                return Err(Error::ManifestUnknown);
            }
            current => current?,
        };
        let digest = current.digest.clone();
        if digest.to_string() == self.record.digest {
            self.record_check(None, false);
            return Ok(());
        }
        if self.cache.is_held_back(self.origin, self.record, &digest)? {
            self.record_check(Some(&digest), false);
            return Ok(());
        }
        self.check_may_move(&digest)?;
        // Evaluating the policies again would repeat the downloads of signatures.
        if let Some((at, rejected, outcome)) = &check.locked().rejected
            && *rejected == digest
            && at.elapsed() < RESULT_TTL
        {
            return into_result(outcome);
        }
        let result = self
            .update(current, check)
            .await
            .map_err(|error| match error {
                Error::ManifestUnknown => Error::Unavailable(format!(
                    "{} lacks a manifest of the tag's new image {digest}",
                    self.origin.upstream.settings.host
                )),
                error => error,
            });
        if let Err(Error::Denied(_)) = result {
            check.locked().rejected = Some((Instant::now(), digest, to_outcome(&result)));
        }
        result
    }

    /// Resolves the tag with HEAD, which does not count against the upstream's pull limit. If that
    /// yields no digest, uses GET, at most once per `GET_INTERVAL`.
    async fn resolve(&self, check: &Mutex<TagCheck>) -> Result<Current, Error> {
        let (origin, tag) = (self.origin, self.tag.as_str());
        let head_error = match origin.check_reference(tag).await {
            Ok(Some(digest)) => {
                return Ok(Current {
                    digest,
                    manifest: None,
                });
            }
            Ok(None) => None,
            Err(error) if error.may_be_specific_to_head() => Some(error),
            Err(error) => return Err(upstream_error(error)),
        };
        if let Some((at, outcome)) = &check.locked().last_get
            && at.elapsed() < GET_INTERVAL
        {
            let reason = head_error.map_or("it has no digest".to_owned(), |it| it.to_string());
            return Err(match outcome.as_deref() {
                Some(error @ (Error::ManifestUnknown | Error::Denied(_))) => shared_error(error),
                _ => Error::Unavailable(format!(
                    "the HEAD request failed, and the tag is checked with GET only once a minute: {reason}"
                )),
            });
        }
        let (sent_at, fetched) = (Instant::now(), origin.manifest(tag).await);
        check.locked().last_get = Some((sent_at, to_outcome(&fetched)));
        fetched.map(|fetched| Current {
            digest: fetched.digest.clone(),
            manifest: Some(fetched),
        })
    }

    /// Fails with `Denied` if a freeze, immutability or a block keeps the tag from moving to `new`.
    fn check_may_move(&self, new: &Digest) -> Result<(), Error> {
        let (view, name) = (self.cache.node.view(), &self.origin.repository);
        let mut reason = view.freeze_of(name)?;
        if let Ok(old) = self.record.digest.parse() {
            reason = reason.or(view.immutable_tag_error(name, self.tag, &old)?);
        }
        if view.has_manifest(name, new)? {
            reason = reason.or(view.image_block(new)?);
        }
        reason.map_or(Ok(()), |reason| Err(Error::Denied(reason)))
    }

    /// Fetches the tag's new image, and then moves the tag.
    async fn update(&self, current: Current, check: &Mutex<TagCheck>) -> Result<(), Error> {
        let (cache, origin) = (self.cache, self.origin);
        let reference = Reference::Tag(self.tag.clone());
        if !cache.node.accepts_blobs_of(&origin.repository)? {
            return cache.delegate(origin, &reference).await;
        }
        let known = cache
            .node
            .view()
            .manifest(&origin.repository, &current.digest)?;
        let known = known.map(|it| FetchedManifest {
            digest: it.digest,
            bytes: it.bytes,
        });
        let pending = check
            .locked()
            .pending
            .take()
            .filter(|it| it.digest == current.digest);
        let fetched = match current.manifest.or(known).or(pending) {
            Some(fetched) => fetched,
            None => match origin.manifest(self.tag.as_str()).await {
                // A fetch on behalf of a peer has no waiters, and is never passed on.
                Err(_) if origin.remote.is_limited() && self.progress.receiver_count() > 0 => {
                    return cache.fetch_via_peers(origin, &reference).await;
                }
                fetched => fetched?,
            },
        };
        if fetched.bytes.len() <= MAX_PENDING_BYTES {
            check.locked().pending = Some(fetched.clone());
        }
        // The tag may have moved again since the check.
        if fetched.digest.to_string() == self.record.digest
            || cache.is_held_back(origin, self.record, &fetched.digest)?
        {
            return Ok(());
        }
        cache.check_policies(origin, &fetched, false).await?;
        let manifest = parse(origin, &fetched)?;
        cache
            .check_blocks(origin, &fetched, &child_manifests(&manifest))
            .await?;
        self.check_pinned_platforms(&manifest, &fetched)?;
        if !cache.node.metadata.has_recent_quorum() {
            self.progress
                .send_replace(Progress::Fetched(stored(origin, &fetched)?));
            return Err(not_recorded(origin));
        }
        self.download(&manifest, &fetched).await?;
        self.check_may_move(&fetched.digest)?;
        let previous = self.record.digest.parse().ok();
        cache
            .commit_manifest(origin, &reference, previous, fetched)
            .await
    }

    /// Stores the platforms and layers of the new image. If that takes long, offers the image to the
    /// waiting pulls in the meantime.
    async fn download(&self, manifest: &Manifest, fetched: &FetchedManifest) -> Result<(), Error> {
        let (cache, origin) = (self.cache, self.origin);
        let stream_at = Instant::now() + STREAM_AFTER;
        let (platforms, absence) = self.platforms_to_fetch(manifest, fetched)?;
        let images = cache.cache_manifests(origin, platforms, absence).await?;
        let mut blobs = Box::pin(async {
            if !manifest.is_index {
                cache.fetch_blobs(origin, manifest.blobs.clone()).await?;
            }
            for image in &images {
                cache.complete_manifest(origin, image).await?;
            }
            Ok(())
        });
        let offer = async {
            tokio::time::sleep_until(stream_at).await;
            // Clients continue by digest, which needs the manifest without its tag.
            let by_digest = Reference::Digest(fetched.digest.clone());
            cache
                .commit_manifest(origin, &by_digest, None, fetched.clone())
                .await?;
            self.progress
                .send_replace(Progress::Streaming(stored(origin, fetched)?));
            Ok::<_, Error>(())
        };
        tokio::select! {
            result = &mut blobs => result,
            offered = Box::pin(offer) => offered.and(blobs.await),
        }
    }

    /// Returns the children of the new index for the platforms that were cached for the tag's
    /// previous image, or all children if none of them matches.
    fn platforms_to_fetch(
        &self,
        manifest: &Manifest,
        fetched: &FetchedManifest,
    ) -> Result<(Vec<Digest>, Absence), Error> {
        let (view, name) = (self.cache.node.view(), &self.origin.repository);
        let previous = view.manifest_by_tag(name, self.tag)?;
        let Some(previous) = previous.filter(|_| manifest.is_index) else {
            return Ok((Vec::new(), Absence::Fails));
        };
        let is_cached = |child: &Digest| view.has_manifest(name, child).unwrap_or(false);
        let children = children_for_present_platforms(&previous.bytes, &fetched.bytes, is_cached);
        let old_children = children_of(&previous.bytes, &[]);
        let was_pullable = old_children.is_empty() || old_children.iter().any(is_cached);
        if children.is_empty() && was_pullable {
            return Ok((child_manifests(manifest), Absence::IsTolerated));
        }
        Ok((children, Absence::Fails))
    }

    /// Refuses an update that would take a pinned platform away from the tag. An operator pins a tag
    /// to keep the chosen platforms of its image cached.
    fn check_pinned_platforms(
        &self,
        new: &Manifest,
        fetched: &FetchedManifest,
    ) -> Result<(), Error> {
        let (name, tag) = (&self.origin.repository, self.tag);
        let pins = self.origin.upstream.pins();
        let pins = pins.filter(|pin| new.is_index && pin.repository == *name && pin.tag == *tag);
        let mut platforms = pins.flat_map(|pin| pin.platforms);
        match platforms
            .find(|platform| children_of(&fetched.bytes, std::slice::from_ref(platform)).is_empty())
        {
            Some(platform) => Err(Error::Denied(format!(
                "the upstream's new image for {name}:{tag} lacks the pinned platform {platform}; unpin the tag to follow it"
            ))),
            None => Ok(()),
        }
    }

    /// Records a check that did not move the tag in the background, if its result is new or the last
    /// record is old. `next` is a new digest that `min-age` holds back, and `gone` is set if the
    /// upstream no longer has the tag.
    fn record_check(&self, next: Option<&Digest>, gone: bool) {
        let (cache, record) = (self.cache.clone(), self.record);
        let checked = pb::CheckedTag {
            repository: self.origin.repository.to_string(),
            tag: self.tag.to_string(),
            digest: record.digest.clone(),
            at_ms: cache.node.metadata.wall_ms(),
            gone,
            next: next.map_or_else(String::new, Digest::to_string),
        };
        let interval_ms = match self.origin.upstream.settings.tag_age_ms {
            0 => RECORD_INTERVAL_MS,
            tag_age_ms => tag_age_ms,
        };
        let is_known = (record.gone, &record.next) == (gone, &checked.next)
            && checked.at_ms.saturating_sub(record.checked_at_ms) < interval_ms;
        if is_known || !cache.node.metadata.has_recent_quorum() {
            return;
        }
        // Fetching the artifacts once a day picks up signatures that were added later.
        let is_new_day = checked.at_ms / DAY_MS != record.checked_at_ms / DAY_MS;
        let artifacts = record.digest.parse().ok();
        let artifacts = artifacts
            .filter(|_| is_new_day && subject_of_tag(&checked.tag).is_none())
            .map(|digest| Job::Artifacts(self.origin.repository.clone(), digest));
        let claim = format!(
            "{} {} checked {}",
            checked.repository, checked.tag, record.checked_at_ms
        );
        self.cache.node.tasks.spawn_until_stop(async move {
            if cache.claims.claim(claim, RECORD_CLAIM_TTL, None).await != cache.node.id() {
                return;
            }
            let committed = cache
                .node
                .commit(Body::CheckedTag(checked), Budget::default());
            match (committed.await, artifacts) {
                (Err(error), _) => tracing::debug!(%error, "failed to record the check of a tag"),
                (Ok(_), Some(job)) => cache.enqueue(job).await,
                (Ok(_), None) => {}
            }
        });
    }
}
