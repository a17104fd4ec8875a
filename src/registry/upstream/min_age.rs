//! The `min-age` policy, which delays the images of an upstream.
//!
//! An image is old enough once the cluster has known it under a tag or digest for the whole period.
//! One that replaces no cached image may instead have a plausible creation date that is old enough.
//! A tag gets the newest of its images that is old enough, so frequent rebuilds do not freeze it.

use crate::model::oci::{Digest, Reference, Tag, made_ms};
use crate::model::policy::Prefix;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::units::approximate_duration;
use crate::net::remote::FetchedManifest;
use crate::registry::error::Error;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, parse, upstream_error};
use crate::util::budget::Budget;

const HOUR_MS: u64 = 3_600_000;
/// The start of 2013, before the first container image. Reproducible builds use fixed dates such as
/// 1970, 1980 and 2010.
const EARLIEST_PLAUSIBLE_MS: u64 = 1_356_998_400_000;
/// How long a sighting is kept after its image is old enough.
const SIGHTING_RETENTION_MS: u64 = 90 * 24 * HOUR_MS;

fn duration(milliseconds: u64) -> String {
    approximate_duration(milliseconds / 1000)
}

impl UpstreamCache {
    /// Returns the minimum age, or 0, and the prefix that sets it.
    fn min_age_ms(&self, origin: &Origin) -> Result<(u64, String), Error> {
        let policy = self.node.view().policy(&Prefix::from(&origin.repository))?;
        let hours = policy.min_age_hours;
        Ok((
            u64::from(hours.value) * HOUR_MS,
            hours.from.unwrap_or_default(),
        ))
    }

    fn sightings(
        &self,
        origin: &Origin,
        reference: &Reference,
    ) -> Result<Vec<pb::Sighting>, Error> {
        let view = self.node.view();
        Ok(view.pending_sightings(&origin.repository, reference)?)
    }

    fn time_since_ms(&self, at_ms: u64) -> u64 {
        self.node.metadata.wall_ms().saturating_sub(at_ms)
    }

    /// Returns for how long `digest` has been known under `reference`.
    fn known_for_ms(
        &self,
        origin: &Origin,
        reference: &Reference,
        digest: &Digest,
    ) -> Result<u64, Error> {
        let digest = digest.to_string();
        let sightings = self.sightings(origin, reference)?;
        let sighting = sightings.iter().find(|it| it.digest == digest);
        Ok(sighting.map_or(0, |it| self.time_since_ms(it.at_ms)))
    }

    /// Records that the upstream has `digest` under `reference` now. A failure only delays the image.
    async fn record_sighting(
        &self,
        origin: &Origin,
        reference: &Reference,
        digest: &Digest,
    ) -> Result<(), Error> {
        let digest = digest.to_string();
        let sightings = self.sightings(origin, reference)?;
        if sightings.last().is_some_and(|last| last.digest == digest)
            || !self.node.view().has_safe_defaults()?
            || !self.node.metadata.has_recent_quorum()
        {
            return Ok(());
        }
        let at_ms = self.node.metadata.wall_ms();
        let sighting = pb::NoteSighting {
            repository: origin.repository.to_string(),
            reference: reference.to_string(),
            digest,
            at_ms,
            expires_at_ms: at_ms + self.min_age_ms(origin)?.0 + SIGHTING_RETENTION_MS,
        };
        let commit = self
            .node
            .commit(Body::NoteSighting(sighting), Budget::default());
        if let Err(error) = Box::pin(commit).await {
            tracing::info!(%reference, %error, "failed to record the sighting of an upstream image");
        }
        Ok(())
    }

    /// Returns the newest image of `reference` that has been known for long enough and is not blocked.
    fn newest_old_enough(
        &self,
        origin: &Origin,
        reference: &Reference,
    ) -> Result<Option<Digest>, Error> {
        let (min_age_ms, _) = self.min_age_ms(origin)?;
        for sighting in self.sightings(origin, reference)?.iter().rev() {
            if self.time_since_ms(sighting.at_ms) >= min_age_ms
                && let Ok(digest) = sighting.digest.parse()
                && self.node.view().image_block(&digest)?.is_none()
            {
                return Ok(Some(digest));
            }
        }
        Ok(None)
    }

    /// Returns whether a cached tag may not move to `next` yet. The age counts from when this cluster
    /// first saw the change, because an image can misstate its creation time.
    pub(super) fn is_held_back(
        &self,
        origin: &Origin,
        tag: &Tag,
        record: &pb::TagRecord,
        next: &Digest,
    ) -> Result<bool, Error> {
        let mut age_ms = self.known_for_ms(origin, &Reference::Tag(tag.clone()), next)?;
        // Before cluster version 19, only the tag's record has a sighting.
        if record.next == next.to_string() {
            age_ms = age_ms.max(self.time_since_ms(record.next_since_ms));
        }
        Ok(age_ms < self.min_age_ms(origin)?.0)
    }

    /// Records that a cached tag is held back from `newest`, and returns an earlier image to which it
    /// can advance.
    pub(super) async fn hold_back(
        &self,
        origin: &Origin,
        tag: &Tag,
        newest: &Digest,
    ) -> Result<Option<Digest>, Error> {
        let reference = Reference::Tag(tag.clone());
        self.record_sighting(origin, &reference, newest).await?;
        // Without that record, the earlier images may be ones that the upstream has withdrawn.
        let last = self.sightings(origin, &reference)?.pop();
        if last.is_none_or(|last| last.digest != newest.to_string()) {
            return Ok(None);
        }
        self.newest_old_enough(origin, &reference)
    }

    /// Forgets the waiting images of a tag whose upstream has returned to the `cached` one.
    pub(super) async fn forget_withdrawn(
        &self,
        origin: &Origin,
        tag: &Tag,
        cached: &Digest,
    ) -> Result<(), Error> {
        let reference = Reference::Tag(tag.clone());
        if self.sightings(origin, &reference)?.is_empty() {
            return Ok(());
        }
        self.record_sighting(origin, &reference, cached).await
    }

    /// Returns the warning for clients if a cached tag is held back.
    pub(super) fn held_back_warning(
        &self,
        origin: &Origin,
        tag: &Tag,
    ) -> Result<Option<String>, Error> {
        let sightings = self.sightings(origin, &Reference::Tag(tag.clone()))?;
        let record = self.node.view().tag_record(&origin.repository, tag)?;
        let record = record.filter(|record| !record.next.is_empty());
        let since_ms = sightings.first().map(|oldest| oldest.at_ms);
        let Some(since_ms) = since_ms.or(record.map(|record| record.next_since_ms)) else {
            return Ok(None);
        };
        let (min_age_ms, prefix) = self.min_age_ms(origin)?;
        Ok((min_age_ms > 0).then(|| {
            format!(
                "this tag is held back: {} has had a newer image for {}, which must be {} old (policy min-age for {prefix})",
                origin.upstream.settings.host,
                duration(self.time_since_ms(since_ms)),
                duration(min_age_ms),
            )
        }))
    }

    /// Returns the manifest to cache under a reference that is not cached: `fetched`, or else an
    /// earlier image of the tag. Fails with `Denied` if none is old enough.
    pub(super) async fn old_enough_manifest(
        &self,
        origin: &Origin,
        reference: &Reference,
        fetched: FetchedManifest,
    ) -> Result<FetchedManifest, Error> {
        let (min_age_ms, prefix) = self.min_age_ms(origin)?;
        if min_age_ms == 0 || self.is_exempt(origin, &fetched).await? {
            return Ok(fetched);
        }
        let known_ms = self.known_for_ms(origin, reference, &fetched.digest)?;
        if known_ms >= min_age_ms {
            return Ok(fetched);
        }
        let view = self.node.view();
        let created_ms = self.upstream_created_ms(origin, &fetched).await?;
        let age_ms = self.time_since_ms(created_ms);
        let plausible_dates = EARLIEST_PLAUSIBLE_MS..self.node.metadata.wall_ms() + HOUR_MS;
        let fact = if plausible_dates.contains(&created_ms) || !view.has_safe_defaults()? {
            if age_ms >= min_age_ms {
                return Ok(fetched);
            }
            format!("was created {} ago", duration(age_ms))
        } else if view.has_manifest(&origin.repository, &fetched.digest)? {
            // The image can already be pulled by its digest.
            return Ok(fetched);
        } else {
            format!(
                "has no plausible creation date, was first seen {} ago",
                duration(known_ms)
            )
        };
        self.record_sighting(origin, reference, &fetched.digest)
            .await?;
        if let Some(earlier) = self.newest_old_enough(origin, reference)? {
            match origin.manifest(&earlier.to_string()).await {
                Err(Error::ManifestUnknown) => {}
                earlier => return earlier,
            }
        }
        Err(Error::Denied(format!(
            "{} from {} {fact} and must be at least {} old (policy min-age for {prefix})",
            origin.remote_name,
            origin.upstream.settings.host,
            duration(min_age_ms)
        )))
    }

    /// Returns the creation time in the config of an image, or of an index's first child. Returns 0
    /// if there is none.
    async fn upstream_created_ms(
        &self,
        origin: &Origin,
        fetched: &FetchedManifest,
    ) -> Result<u64, Error> {
        let mut manifest = parse(origin, fetched)?;
        if manifest.is_index {
            let Some(first) = manifest.children.iter().find(|child| child.is_manifest()) else {
                return Ok(0);
            };
            manifest = parse(origin, &origin.manifest(&first.digest.to_string()).await?)?;
        }
        let is_config = |media_type: &str| {
            media_type.contains("config") || media_type.contains("image.v1+json")
        };
        let mut blobs = manifest.blobs.iter();
        let Some(config) = blobs.find(|blob| is_config(&blob.media_type)) else {
            return Ok(0);
        };
        let config = origin
            .remote
            .small_blob(&origin.remote_name, &config.digest)
            .await;
        Ok(made_ms(&config.map_err(upstream_error)?))
    }
}
