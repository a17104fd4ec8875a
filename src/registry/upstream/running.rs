//! Caches the images that Kubernetes clusters run from an upstream, without waiting for a pull.
//!
//! One region claims an upstream, and fetches one image at a time, under the same rules as a pull.
//!
//! Invariant: a cached tag is never moved. A tag is fetched only if a container has run it, or if
//! it points to the digest that a container runs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;

use crate::model::consumer::MAX_TEXT_CHARS;
use crate::model::oci::{ImageName, Reference};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::running::{FetchFailure, RunningRecord};
use crate::model::upstream::Upstream;
use crate::model::wire::Wire;
use crate::net::remote::Remote;
use crate::registry::error::Error;
use crate::registry::upstream::backlog::Job;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, upstream_error};
use crate::registry::upstream::pins::REFRESH_TIMEOUT;
use crate::registry::upstream::store::MAX_MANIFESTS;
use crate::util::backoff::Backoff;
use crate::util::budget::Budget;
use crate::util::loops::Loop;
use crate::util::tasks::blocking;

const MAX_RETRY_DELAY: Duration = Duration::from_secs(3600);
const MAX_IMAGES_PER_ROUND: usize = 60;

/// Returns whether more than a quarter of the upstream's rate limit is left. The rest is for clients.
/// `waiting` has the repository and reference of the images of this round.
async fn has_spare_requests(remote: &Remote, waiting: &[(String, String)]) -> bool {
    let is_low = || {
        remote
            .rate_limit_quota()
            .is_some_and(|quota| quota.left <= quota.most / 4)
    };
    if is_low() {
        remote.update_rate_limit_quota(waiting).await;
    }
    !is_low() && !remote.is_limited()
}

impl UpstreamCache {
    /// Periodically fetches the images that clusters run, from each upstream that caches them.
    pub fn start_caching_running_images(self: &Arc<Self>, caching: Loop) {
        let interval = self.node.metadata.tuning().pin_refresh_interval;
        caching.every(interval, self.clone(), |cache| {
            cache.cache_running_images().boxed()
        });
    }

    /// Runs one round for each upstream concurrently, and returns the first failure.
    async fn cache_running_images(self: &Arc<Self>) -> anyhow::Result<()> {
        let interval = self.node.metadata.tuning().pin_refresh_interval;
        let upstreams = self.node.view().upstreams()?.into_iter();
        let rounds = upstreams.map(|upstream| self.fetch_round(upstream, interval));
        for round in join_all(rounds).await {
            round?;
        }
        Ok(())
    }

    /// Fetches some of the images that the cache of `upstream` lacks, and retries failed ones last.
    /// A round is short, so that it does not work from an outdated list.
    async fn fetch_round(
        self: &Arc<Self>,
        upstream: Upstream,
        interval: Duration,
    ) -> Result<(), Error> {
        let (view, metadata, name) = (self.node.view(), &self.node.metadata, upstream.name.clone());
        let (settings, now_ms) = (view.running_cache(&name)?, metadata.wall_ms());
        let platforms = settings.clone().effective_platforms();
        let wanted = platforms.clone();
        let mut due = blocking(move || {
            let mut due = view.running_from(&upstream, now_ms)?;
            due.retain(|(_, record)| match &record.failure {
                Some(failure) => failure.retry_at_ms <= now_ms,
                None => !record
                    .names()
                    .iter()
                    .all(|name| view.is_stored_for(name, &wanted).unwrap_or(false)),
            });
            Ok(due)
        })
        .await?;
        due.sort_by_key(|(_, record)| record.failure.as_ref().map(|it| it.retry_at_ms));
        due.truncate(MAX_IMAGES_PER_ROUND);
        let mut waiting = Vec::new();
        for (_, record) in &due {
            if let Some(image) = record.name()
                && let Some(origin) = self.origin_of(&image.repository)?
                && origin.upstream.allows(&origin.remote_name)
            {
                let repository: &str = &origin.remote_name;
                waiting.push((repository.to_owned(), image.reference.to_string()));
            }
        }
        for (report, record) in due {
            let Some(image) = record.name() else { continue };
            let Some(origin) = self
                .origin_of(&image.repository)?
                .filter(|it| it.upstream.allows(&it.remote_name))
            else {
                continue;
            };
            // A round takes a while, so these conditions are checked again before each image.
            if !metadata.has_recent_quorum()
                || self.node.view().running_cache(&name)? != settings
                || self
                    .claims
                    .claim(format!("running images of {name}"), interval * 2, None)
                    .await
                    != self.node.id()
                || !has_spare_requests(&origin.remote, &waiting).await
            {
                break;
            }
            let mut result = Ok(());
            for image in record.names() {
                let fetched = tokio::time::timeout(
                    REFRESH_TIMEOUT,
                    self.fetch_running(&origin, &image, &record, &platforms),
                )
                .await;
                result =
                    result
                        .and(fetched.unwrap_or_else(|elapsed| {
                            Err(Error::Unavailable(elapsed.to_string()))
                        }));
            }
            let attempts = record
                .failure
                .as_ref()
                .map_or(1, |it| it.attempts.saturating_add(1));
            let retry_at_ms = metadata.wall_ms()
                + Backoff::new(interval, MAX_RETRY_DELAY)
                    .delay(attempts)
                    .as_millis() as u64;
            let failure = result.err().map(|error| FetchFailure {
                error: error.to_string().chars().take(MAX_TEXT_CHARS).collect(),
                attempts,
                retry_at_ms,
            });
            if failure != record.failure {
                let command = Body::RecordFetch(pb::RecordFetch {
                    name: report,
                    id: record.image.id(),
                    failure: failure.to_wire(),
                });
                self.node.commit(command, Budget::default()).await?;
            }
            tokio::time::sleep(interval / MAX_IMAGES_PER_ROUND as u32).await;
        }
        Ok(())
    }

    /// Caches the manifests and blobs that `platforms` need to run `image`.
    async fn fetch_running(
        self: &Arc<Self>,
        origin: &Origin,
        image: &ImageName,
        record: &RunningRecord,
        platforms: &[String],
    ) -> Result<(), Error> {
        let view = self.node.view();
        if view.resolve_image(image)?.is_none() {
            self.cache_running_manifest(origin, &image.reference, record)
                .await?;
        }
        // A nested index reveals further manifests once it is cached.
        let mut fetched = BTreeSet::new();
        while let Some(manifests) = view.manifests_to_run(image, platforms)?
            && let Some(manifest) = manifests.into_iter().find(|it| !fetched.contains(it))
            && fetched.len() < MAX_MANIFESTS
        {
            if let Some(reason) = view.manifest_block(&manifest)? {
                return Err(Error::Denied(reason));
            }
            self.fetch_child(origin, manifest.clone()).await?;
            self.complete_manifest(origin, &manifest).await?;
            fetched.insert(manifest);
        }
        if !view.is_stored_for(image, platforms)? {
            return Err(Error::Unavailable(format!(
                "the upstream lacks the image for {}",
                platforms.join(" or ")
            )));
        }
        Ok(())
    }

    /// Caches the top manifest of `reference`. If the upstream has deleted the tag, the tag is
    /// cached with the digest that the container runs.
    async fn cache_running_manifest(
        self: &Arc<Self>,
        origin: &Origin,
        reference: &Reference,
        record: &RunningRecord,
    ) -> Result<(), Error> {
        let (Reference::Tag(tag), Some(running)) = (reference, record.digest()) else {
            return self.cache_manifest(origin, reference).await;
        };
        // The Pod's author may have changed the tag after the container started. The tag is
        // accepted only if it points to the running digest.
        if !record.image.has_run {
            let current = match origin.check_reference(tag.as_str()).await {
                Ok(Some(digest)) => digest,
                Err(error) if !error.may_be_specific_to_head() => {
                    return Err(upstream_error(error));
                }
                _ => origin.manifest(tag.as_str()).await?.digest,
            };
            if current != running {
                return Err(Error::Denied(
                    "the container may have started from another tag; restart its Pod".to_owned(),
                ));
            }
        }
        match self.cache_manifest(origin, reference).await {
            // Ask the upstream for the tag itself, because the miss may be a cached one, or concern
            // only a signature or a platform.
            Err(Error::ManifestUnknown)
                if matches!(
                    origin.manifest(tag.as_str()).await,
                    Err(Error::ManifestUnknown)
                ) =>
            {
                let fetched = origin.manifest(&running.to_string()).await?;
                let by_digest = Reference::Digest(running.clone());
                let fetched = self.admit_new(origin, &by_digest, fetched).await?;
                self.commit_manifest(origin, reference, None, fetched)
                    .await?;
                self.enqueue(Job::Artifacts(origin.repository.clone(), running))
                    .await;
                Ok(())
            }
            result => result,
        }
    }
}
