//! Moves a cached tag to the new image that its upstream has.
//!
//! Invariants: the tag moves only after its new image is completely stored, and only if the upstream
//! still has that image under the tag. Under `min-age`, the tag may instead move to an earlier image,
//! if the upstream's tag has not changed during the update.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::model::oci::{Digest, Manifest, Reference, children_for_present_platforms, children_of};
use crate::model::proto::state::v1 as pb;
use crate::net::remote::FetchedManifest;
use crate::registry::error::Error;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{parse, stored};
use crate::registry::upstream::store::{Absence, child_manifests};
use crate::registry::upstream::tag_source::{Current, TagSource};
use crate::registry::upstream::updates::{Outcome, Progress, TagProgress, update_tag_progress};
use crate::util::locks::Locked;

/// The size up to which the manifest of a failed update stays in memory.
const MAX_PENDING_BYTES: usize = 64 << 10;
/// A new image whose download takes longer is served like a cache miss, while its layers arrive.
const STREAM_AFTER: Duration = Duration::from_secs(10);
const MAX_CONCURRENT_PLATFORMS: usize = 8;

/// How a check or an update ended, if it did not fail.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// The cached tag has the image that it should have.
    Settled,
    /// The upstream's tag has changed again, and the cached tag was left as it is.
    Abandoned,
}

/// One attempt to move a cached tag.
pub(super) struct TagUpdate<'a> {
    pub cache: &'a Arc<UpstreamCache>,
    pub source: TagSource<'a>,
    /// The tag's record when the check started.
    pub record: &'a pb::TagRecord,
    /// The image that the upstream has under the tag. `min-age` may select an earlier one.
    pub newest: Digest,
    pub progress: &'a watch::Sender<Progress>,
    /// From the request to the response of the check that found the new image.
    pub checked: Range<Instant>,
    /// The error of an earlier update to the same image.
    pub earlier_failure: Outcome,
}

impl TagUpdate<'_> {
    /// Fails with `Denied` if a freeze, immutability or a block keeps the tag from moving to `new`.
    pub fn check_may_move(&self, new: &Digest) -> Result<(), Error> {
        let (view, name) = (self.cache.node.view(), &self.source.origin.repository);
        let mut reason = view.freeze_of(name)?;
        if let Ok(old) = self.record.digest.parse() {
            reason = reason.or(view.immutable_tag_error(name, self.source.tag, &old)?);
        }
        if view.has_manifest(name, new)? {
            reason = reason.or(view.image_block(new)?);
        }
        reason.map_or(Ok(()), |reason| Err(Error::Denied(reason)))
    }

    /// Fetches the tag's new image, and then moves the tag.
    pub async fn run(&self, current: Current) -> Result<Ending, Error> {
        let (cache, TagSource { origin, tag, check }) = (self.cache, self.source);
        let reference = Reference::Tag(tag.clone());
        let mut digests = vec![self.newest.clone()];
        let is_newest = current.digest == self.newest;
        let remote_reference = if is_newest {
            tag.to_string()
        } else {
            current.digest.to_string()
        };
        if !cache.node.accepts_blobs_of(&origin.repository)? {
            let delegated = cache.delegate(origin, &reference);
            return self.unless_moved(&digests, delegated).await;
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
            None => match origin.manifest(&remote_reference).await {
                // A fetch on behalf of a peer has no waiters, and is never passed on.
                Err(_) if origin.remote.is_limited() && self.progress.receiver_count() > 0 => {
                    let delegated = cache.fetch_via_peers(origin, &reference);
                    return self.unless_moved(&digests, delegated).await;
                }
                fetched => fetched?,
            },
        };
        if fetched.bytes.len() <= MAX_PENDING_BYTES {
            check.locked().pending = Some(fetched.clone());
        }
        // The tag may have moved again since the check.
        if fetched.digest.to_string() == self.record.digest
            || cache.is_held_back(origin, tag, self.record, &fetched.digest)?
        {
            return Ok(Ending::Settled);
        }
        // Behind a CDN, HEAD can keep reporting another digest than GET.
        digests.extend(is_newest.then(|| fetched.digest.clone()));
        if self.unless_moved(&digests, self.store(&fetched)).await? == Ending::Abandoned
            || !self.source.confirms(&digests).await?
        {
            return Ok(Ending::Abandoned);
        }
        self.check_may_move(&fetched.digest)?;
        let previous = self.record.digest.parse().ok();
        let committed = cache.commit_manifest(origin, &reference, previous, fetched);
        committed.await.map(|()| Ending::Settled)
    }

    /// Runs `work`, but cancels it if the upstream's tag no longer has one of `digests`.
    async fn unless_moved(
        &self,
        digests: &[Digest],
        work: impl Future<Output = Result<(), Error>>,
    ) -> Result<Ending, Error> {
        self.progress.send_replace(Progress::Updating(TagProgress {
            confirmed: self.checked.clone(),
            failed_check: None,
            retry: self.earlier_failure.clone().map(|it| (Instant::now(), it)),
            offer: None,
        }));
        tokio::select! {
            result = Box::pin(work) => result.map(|()| Ending::Settled),
            () = Box::pin(self.source.until_moved(digests, self.progress)) => Ok(Ending::Abandoned),
        }
    }

    /// Applies the policies to the new image, and downloads it.
    async fn store(&self, fetched: &FetchedManifest) -> Result<(), Error> {
        let (cache, origin) = (self.cache, self.source.origin);
        cache.check_signature(origin, fetched).await?;
        let manifest = parse(origin, fetched)?;
        let platforms = child_manifests(&manifest);
        cache.check_blocks(origin, fetched, &platforms).await?;
        self.check_pinned_platforms(&manifest, fetched)?;
        self.download(&manifest, fetched).await?;
        // The image ID of a platform is known only now.
        cache.check_blocks(origin, fetched, &platforms).await
    }

    /// Stores the platforms and layers of the new image. If that takes long, offers the image to the
    /// waiting pulls in the meantime, unless its download has failed before.
    async fn download(&self, manifest: &Manifest, fetched: &FetchedManifest) -> Result<(), Error> {
        let (cache, origin) = (self.cache, self.source.origin);
        let stream_at = Instant::now() + STREAM_AFTER;
        let (platforms, absence) = self.platforms_to_fetch(manifest, fetched)?;
        let images = cache.cache_manifests(origin, platforms, absence).await?;
        let mut blobs = Box::pin(async {
            if !manifest.is_index {
                cache.fetch_blobs(origin, manifest.blobs.clone()).await?;
            }
            // In sequence, a slow platform would hide the failure of the next from the update, while
            // the pulls of that platform fail.
            let complete =
                |image: Digest| async move { cache.complete_manifest(origin, &image).await };
            let images = stream::iter(images).map(Ok);
            images
                .try_for_each_concurrent(MAX_CONCURRENT_PLATFORMS, complete)
                .await
        });
        let offer = async {
            tokio::time::sleep_until(stream_at).await;
            // Clients continue by digest, which needs the manifest without its tag.
            let by_digest = Reference::Digest(fetched.digest.clone());
            cache
                .commit_manifest(origin, &by_digest, None, fetched.clone())
                .await?;
            let offer = stored(origin, fetched)?;
            update_tag_progress(self.progress, |it| it.offer = Some(offer));
            Ok::<_, Error>(())
        };
        tokio::select! {
            result = &mut blobs => result,
            offered = Box::pin(offer), if self.earlier_failure.is_none() => offered.and(blobs.await),
        }
    }

    /// Returns the children of the new index for the platforms that were cached for the tag's
    /// previous image, or all children if none of them matches.
    fn platforms_to_fetch(
        &self,
        manifest: &Manifest,
        fetched: &FetchedManifest,
    ) -> Result<(Vec<Digest>, Absence), Error> {
        let (view, name) = (self.cache.node.view(), &self.source.origin.repository);
        let previous = view.manifest_by_tag(name, self.source.tag)?;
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
        let (name, tag) = (&self.source.origin.repository, self.source.tag);
        let pins = self.source.origin.upstream.pins();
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
}
