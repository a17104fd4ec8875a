//! Keeps pinned upstream images completely cached and up to date, even if no client pulls them.
//!
//! A pin is an operator's request to keep a tag of an upstream registry, with chosen platforms, in
//! the pull-through cache. A claim is one node's temporary right to fetch an image for all regions.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use crate::model::oci::{Digest, Reference, children_of};
use crate::model::upstream::Pinned;
use crate::registry::error::Error;
use crate::registry::push::late_blobs::parsed_manifest;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::Origin;
use crate::registry::upstream::store::Absence;
use crate::util::loops::Loop;

/// The time limit for one image. The next round continues an unfinished one.
pub(super) const REFRESH_TIMEOUT: Duration = Duration::from_secs(1800);

impl UpstreamCache {
    /// Refreshes all pinned images periodically. One region claims and fetches each image, which is
    /// then replicated to the others.
    pub fn start_refreshing_pins(self: &Arc<Self>, pins: Loop) {
        let interval = self.node.metadata.tuning().pin_refresh_interval;
        pins.every(interval, self.clone(), |cache| cache.refresh_pins().boxed());
    }

    /// Refreshes each pinned image, also after the failure of another one.
    async fn refresh_pins(self: &Arc<Self>) -> anyhow::Result<()> {
        let interval = self.node.metadata.tuning().pin_refresh_interval;
        let upstreams = self.node.view().upstreams()?;
        for pinned in upstreams.iter().flat_map(|upstream| upstream.pins()) {
            let image = format!("{}:{}", pinned.repository, pinned.tag);
            let refreshed =
                tokio::time::timeout(REFRESH_TIMEOUT, self.refresh(&pinned, &image, interval));
            match refreshed.await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::info!(image, %error, "failed to refresh a pinned image"),
                Err(_) => tracing::info!(image, "timed out refreshing a pinned image; will retry"),
            }
        }
        Ok(())
    }

    /// Caches the manifest of a pinned tag. Does not contact the upstream if the tag is already
    /// here.
    pub async fn cache_pinned_tag(self: &Arc<Self>, pinned: &Pinned) -> Result<(), Error> {
        let (name, tag) = (&pinned.repository, &pinned.tag);
        if self.node.view().tag_record(name, tag)?.is_some() {
            return Ok(());
        }
        let origin = self.origin_of(name)?;
        let Some(origin) = origin.filter(|origin| origin.upstream.allows(&origin.remote_name))
        else {
            return Err(Error::Denied(format!(
                "the upstream's `--allow` patterns exclude {name}"
            )));
        };
        self.cache_manifest(&origin, &Reference::Tag(tag.clone()))
            .await
    }

    /// Revalidates a pinned tag if that is due, and fetches its pinned platforms.
    async fn refresh(
        self: &Arc<Self>,
        pinned: &Pinned,
        image: &str,
        interval: Duration,
    ) -> Result<(), Error> {
        let (name, tag) = (&pinned.repository, &pinned.tag);
        let Some(origin) = self.origin_of(name)? else {
            return Ok(());
        };
        origin.check_allowed()?;
        let claim_key = format!("{image} is pinned");
        if !self.node.accepts_blobs_of(name)?
            || self.claims.claim(claim_key, interval, None).await != self.node.id()
        {
            return Ok(());
        }
        let record = self.node.view().tag_record(name, tag)?;
        let max_age_ms =
            u64::try_from(origin.upstream.tag_ttl(tag).as_millis()).unwrap_or(u64::MAX);
        let is_fresh =
            |checked_ms: u64| checked_ms.saturating_add(max_age_ms) > self.node.metadata.wall_ms();
        if !record.is_some_and(|record| is_fresh(record.checked_at_ms)) {
            let revalidated = self
                .cache_manifest(&origin, &Reference::Tag(tag.clone()))
                .await;
            if let Err(error) = revalidated {
                tracing::info!(image, %error, "failed to revalidate a pinned image");
            }
        }
        let Some(manifest) = self.node.view().manifest_by_tag(name, tag)? else {
            return Ok(());
        };
        let platforms = children_of(&manifest.bytes, &pinned.platforms);
        let images = self
            .cache_manifests(&origin, platforms, Absence::Fails)
            .await?;
        for image in images.iter().chain([&manifest.digest]) {
            self.complete_manifest(&origin, image).await?;
            self.refetch_absent_blobs(&origin, image).await?;
        }
        Ok(())
    }

    /// Fetches the blobs of a cached manifest again if no member has them any more.
    async fn refetch_absent_blobs(&self, origin: &Origin, manifest: &Digest) -> Result<(), Error> {
        let manifest = parsed_manifest(&self.node.view(), &origin.repository, manifest)?;
        for blob in manifest.map(|it| it.blobs).unwrap_or_default() {
            if self.node.view().blob_absence(&blob.digest)?.is_some()
                && !self
                    .fetcher
                    .fetch_from_upstream(origin, &blob.digest)
                    .await?
            {
                return Err(Error::ReferencesUnknown(vec![blob.digest]));
            }
        }
        Ok(())
    }
}
