//! The `cache-eviction` job: evicts cached upstream images that are idle or exceed their upstream's
//! size limit.
//!
//! An *upstream* is a remote registry that this one caches. Its `keep_ms` is the idle limit and its
//! `most_bytes` the size limit; 0 disables either. The job evicts whole images, least recently
//! pulled first, and never deletes a pushed image.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::audit::{Audit, Event, Outcome};
use crate::cluster::scheduler::{Failures, Job, JobError, Jobs, LONG_RUN_TIME};
use crate::consensus::Metadata;
use crate::jobs::retention::protection_delay::ProtectionDelay;
use crate::model::policy::PullCoverage;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::UpstreamRecord;
use crate::model::units::approximate_duration;
use crate::model::upstream::Upstream;
use crate::state::query::CachedImage;
use crate::state::{Scope, View};
use crate::util::tasks::Tasks;

/// The limit per upstream and run, so that evictions do not crowd pushes out of the Raft log.
const MAX_EVICTIONS_PER_RUN: usize = 1000;
/// The actor of evictions in the audit log.
const ACTOR: &str = "roadstead";

/// Starts the `cache-eviction` job.
pub fn start(metadata: &Metadata, audit: &Audit, tasks: &Tasks) {
    let job = CacheEviction {
        delay: ProtectionDelay::start(metadata, tasks, metadata.tuning().image_eviction_interval),
        metadata: metadata.clone(),
        audit: audit.clone(),
        tasks: tasks.clone(),
    };
    Jobs::new(metadata, tasks).spawn(move || job.clone());
}

#[derive(Clone)]
struct CacheEviction {
    metadata: Metadata,
    audit: Audit,
    tasks: Tasks,
    delay: Arc<ProtectionDelay>,
}

impl Job for CacheEviction {
    const NAME: &'static str = "cache-eviction";
    const MAX_RUN_TIME: Duration = LONG_RUN_TIME;

    fn interval(&self) -> Duration {
        self.metadata.tuning().image_eviction_interval
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let mut failures = Failures::default();
        for upstream in self.metadata.view().upstreams()? {
            let name = format!("upstream {}", upstream.name);
            let evicted = self.evict(upstream, &mut failures).await;
            failures.record(name, evicted);
        }
        failures.into_result()
    }
}

impl CacheEviction {
    /// Evicts the images of one upstream that exceed its limits.
    async fn evict(&self, upstream: Upstream, failures: &mut Failures) -> io::Result<()> {
        let (metadata, tasks) = (&self.metadata, &self.tasks);
        let limits = upstream.settings.clone();
        let is_limited = limits.keep_ms > 0 || limits.most_bytes > 0;
        if !is_limited || metadata.view().collection_pause()?.is_some() {
            return Ok(());
        }
        let coverage = if limits.keep_ms > 0 {
            metadata.collect_pulls().await
        } else {
            None
        };
        let (view, now_ms) = (metadata.view(), metadata.wall_ms());
        let images = tasks
            .spawn_blocking(move || candidates(&view, &upstream, now_ms))
            .await;
        let evictions = select_evictions(images.map_err(io::Error::other)??, &limits, coverage);
        for image in evictions.into_iter().take(MAX_EVICTIONS_PER_RUN) {
            let (job, repository) = (self.clone(), image.repository.clone());
            if !self.delay.has_elapsed(&metadata.view(), &repository)? {
                continue;
            }
            let eviction = async move { evict_image(&job.metadata, &job.audit, &image).await };
            // A failover must not separate a deletion from its audit event.
            failures.record(repository, tasks.run_to_completion(eviction).await);
        }
        Ok(())
    }
}

/// Returns the upstream's unprotected images, except for those that were cached or pulled after an
/// overdue report of images in use.
pub(super) fn candidates(
    view: &View,
    upstream: &Upstream,
    now_ms: u64,
) -> io::Result<Vec<CachedImage>> {
    let mut images = view.evictable_images(upstream)?;
    let mut unreported = HashMap::new();
    for image in &images {
        if let Entry::Vacant(entry) = unreported.entry(image.repository.clone()) {
            entry.insert(view.unreported_since_ms(&image.repository, now_ms)?);
        }
    }
    images.retain(|image| {
        unreported[&image.repository].is_none_or(|since_ms| image.used_ms <= since_ms)
    });
    Ok(images)
}

/// Deletes one cached image and writes its audit events. A refusal is only logged.
async fn evict_image(metadata: &Metadata, audit: &Audit, image: &CachedImage) -> io::Result<()> {
    let repository = &image.repository;
    let record = |step: &pb::DeleteStep, index: u64| {
        if step.tag.is_empty() {
            let target = format!("{repository}@{}", step.digest);
            let event = Event::new(ACTOR, "evict-image", target, Outcome::Done).at_index(index);
            let idle_ms = metadata.wall_ms().saturating_sub(image.used_ms);
            let idle = approximate_duration(idle_ms / 1000);
            audit.write(event.with_detail(format!("last pulled {idle} ago")));
        }
    };
    let scope = Scope::Eviction(image.digest.clone());
    let evicted = match metadata.view().plan_delete(repository, &scope)? {
        Ok(plan) => metadata
            .delete(&plan, ACTOR, record)
            .await
            .map_err(io::Error::other)?
            .map_err(|refused| refused.message),
        Err(protection) => Err(protection.to_string()),
    };
    if let Err(reason) = evicted {
        tracing::info!(%repository, digest = %image.digest, reason, "cache eviction was refused");
    }
    Ok(())
}

/// Returns the images to evict, least recently pulled first. `coverage` is the period for which all
/// pulls are known; without it, no image counts as idle.
pub(super) fn select_evictions(
    mut images: Vec<CachedImage>,
    limits: &UpstreamRecord,
    coverage: Option<PullCoverage>,
) -> Vec<CachedImage> {
    images.sort_by_key(|image| image.used_ms);
    // The size and reference count of each blob. A shared blob is freed with its last image.
    let mut blob_refs: HashMap<String, (u64, usize)> = HashMap::new();
    for blob in images.iter().flat_map(|image| &image.blobs) {
        let (_, refs) = blob_refs
            .entry(blob.digest.clone())
            .or_insert((blob.size, 0));
        *refs += 1;
    }
    let mut bytes: u64 = blob_refs.values().map(|(size, _)| size).sum();
    let mut evict_if_needed = |image: &CachedImage| {
        let idle_ms = coverage.map_or(0, |coverage| {
            coverage
                .until_ms
                .saturating_sub(coverage.idle_since_ms(image.used_ms))
        });
        let is_idle = limits.keep_ms > 0 && idle_ms >= limits.keep_ms;
        let is_over_limit = limits.most_bytes > 0 && bytes > limits.most_bytes;
        for blob in image.blobs.iter().filter(|_| is_idle || is_over_limit) {
            if let Some((size, refs)) = blob_refs.get_mut(&blob.digest) {
                *refs -= 1;
                bytes -= if *refs == 0 { *size } else { 0 };
            }
        }
        is_idle || is_over_limit
    };
    images
        .into_iter()
        .take_while(|image| evict_if_needed(image))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::{Algorithm, Digest};

    fn cached_image(used_ms: u64, blobs: &[(&str, u64)]) -> CachedImage {
        let blob = |(digest, size): &(&str, u64)| pb::BlobRef {
            digest: (*digest).to_owned(),
            size: *size,
        };
        CachedImage {
            repository: "hub/app".parse().unwrap(),
            digest: Digest::of(Algorithm::Sha256, &used_ms.to_be_bytes()),
            used_ms,
            blobs: blobs.iter().map(blob).collect(),
        }
    }

    fn evicted(keep_ms: u64, most_bytes: u64) -> Vec<u64> {
        let images = vec![
            cached_image(30, &[("base", 100), ("c", 10)]),
            cached_image(10, &[("base", 100), ("a", 10)]),
            cached_image(20, &[("b", 50)]),
        ];
        let limits = UpstreamRecord {
            keep_ms,
            most_bytes,
            ..UpstreamRecord::default()
        };
        let coverage = PullCoverage {
            since_ms: 0,
            until_ms: 100 + crate::model::policy::PULL_RESOLUTION_MS,
        };
        let evictions = select_evictions(images, &limits, Some(coverage));
        evictions.iter().map(|image| image.used_ms).collect()
    }

    #[test]
    fn evicts_least_recently_pulled_first() {
        assert_eq!(evicted(0, 0), [0; 0], "no limit");
        assert_eq!(evicted(80, 0), [10, 20]);
        assert_eq!(evicted(0, 170), [0; 0], "shared layers count once");
        assert_eq!(evicted(0, 165), [10]);
        assert_eq!(
            evicted(0, 159),
            [10, 20],
            "the remaining image still needs the base layer"
        );
        assert_eq!(evicted(0, 1), [10, 20, 30]);
    }
}
