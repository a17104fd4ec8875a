//! Completes cached images, so that they can be pulled while their upstream is down.
//!
//! Clients skip the layers that they already have and rarely list referrers, so pulls alone leave
//! images that depend on the upstream. A background worker fetches those parts, but no platform
//! that nobody requested. Pushes, and tags that an operator has pinned in the cache, complete an
//! image on demand. A region first claims a manifest, so that only one region fetches its blobs.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use crate::model::oci::{Digest, Manifest, Reference, RepositoryName, attached_tags};
use crate::net::remote::RemoteError;
use crate::registry::error::Error;
use crate::registry::push::late_blobs::{parsed_manifest, unlinked_blobs};
use crate::registry::push::receipts::Ack;
use crate::registry::upstream::backlog::{Job, Schedule};
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, upstream_error};
use crate::registry::upstream::store::{MAX_CONCURRENT_FETCHES, MAX_MANIFESTS, child_manifests};
use crate::registry::upstream::updates::Progress;
use crate::util::budget::REQUEST_BUDGET;

const MAX_RUNNING_JOBS: usize = 4;
const JOB_TIMEOUT: Duration = Duration::from_secs(1800);
/// Other regions leave a manifest to the region that claimed it for this long.
const CLAIM_TTL: Duration = Duration::from_secs(30);
/// The maximum number of artifacts to fetch per manifest, including artifacts of artifacts.
const MAX_ARTIFACTS: usize = 100;

/// Selects the children of an index that are completed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Platforms {
    All,
    Present,
    /// The platforms that are present, or all of them if none is.
    PresentOrAll,
}

impl UpstreamCache {
    /// Fetches the absent parts of an image. Does nothing if the repository has no upstream.
    ///
    /// If the caller stops waiting, the background worker finishes the downloads.
    pub async fn complete_image(
        self: &Arc<Self>,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), Error> {
        let Some(origin) = self.origin_of(repository)? else {
            return Ok(());
        };
        let roots = vec![digest.clone()];
        let manifests = self.fetch_manifests(&origin, roots, Platforms::PresentOrAll);
        for manifest in manifests.await? {
            self.complete_manifest(&origin, &manifest).await?;
        }
        Ok(())
    }

    /// Fetches every platform of an image that is being copied, and the manifests of their
    /// attachments. Returns a warning if attachments may be missing.
    pub async fn fetch_for_copy(
        self: &Arc<Self>,
        origin: &Origin,
        digest: &Digest,
    ) -> Result<Option<String>, Error> {
        let roots = vec![digest.clone()];
        let manifests = self.fetch_manifests(origin, roots, Platforms::All).await?;
        for manifest in &manifests {
            self.complete_manifest(origin, manifest).await?;
        }
        let mut fetches = Vec::new();
        for manifest in &manifests {
            fetches.push(self.fetch_artifacts(origin, manifest));
        }
        let fetch_all = async {
            let mut results = stream::iter(fetches).buffer_unordered(MAX_CONCURRENT_FETCHES);
            let mut result: Result<(), Error> = Ok(());
            while let Some(next) = results.next().await {
                result = result.and(next);
            }
            result
        };
        let reason = match tokio::time::timeout(REQUEST_BUDGET, fetch_all).await {
            Ok(Ok(())) => return Ok(None),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the request timed out".to_owned(),
        };
        Ok(Some(format!(
            "signatures and SBOMs may be missing, because fetching them from {} failed: {reason}; \
             copy the image again later",
            origin.upstream.settings.host
        )))
    }

    /// Caches `roots` and their selected descendants, and returns the manifests that exist.
    async fn fetch_manifests(
        self: &Arc<Self>,
        origin: &Origin,
        roots: Vec<Digest>,
        platforms: Platforms,
    ) -> Result<Vec<Digest>, Error> {
        let name = &origin.repository;
        let (mut level, mut seen, mut present) = (roots, BTreeSet::new(), Vec::new());
        while !level.is_empty() {
            level.retain(|digest| seen.insert(digest.clone()));
            if seen.len() > MAX_MANIFESTS {
                return Err(Error::ManifestInvalid(format!(
                    "the image has more than {MAX_MANIFESTS} manifests"
                )));
            }
            if platforms != Platforms::Present {
                stream::iter(level.clone())
                    .map(Ok)
                    .try_for_each_concurrent(MAX_CONCURRENT_FETCHES, |digest| {
                        self.fetch_child(origin, digest)
                    })
                    .await?;
            }
            let view = self.node.view();
            for digest in std::mem::take(&mut level) {
                let Some(manifest) = parsed_manifest(&self.node.view(), name, &digest)? else {
                    continue;
                };
                let mut has_platform = false;
                for child in view.platform_manifests(name, &digest)? {
                    has_platform |= view.has_manifest(name, &child)?;
                }
                let wants_all = platforms == Platforms::All || !has_platform;
                for child in child_manifests(&manifest) {
                    if wants_all || view.has_manifest(name, &child)? {
                        level.push(child);
                    }
                }
                present.push(digest);
            }
        }
        Ok(present)
    }

    pub(super) async fn fetch_child(
        self: &Arc<Self>,
        origin: &Origin,
        digest: Digest,
    ) -> Result<(), Error> {
        if self.node.view().has_manifest(&origin.repository, &digest)? {
            return Ok(());
        }
        let reference = Reference::Digest(digest);
        match self.cache_manifest(origin, &reference).await {
            // An index may list platforms that its registry never had.
            Err(Error::ManifestUnknown) => Ok(()),
            result => result,
        }
    }

    /// Fetches and replicates the children and blobs of a manifest that is being pushed to a cached
    /// repository.
    pub async fn fetch_for_push(
        self: &Arc<Self>,
        origin: &Origin,
        digest: &Digest,
        manifest: Manifest,
        platforms: Platforms,
    ) -> Result<(), Error> {
        let name = &origin.repository;
        let children = child_manifests(&manifest);
        for child in self.fetch_manifests(origin, children, platforms).await? {
            let record = self.node.view().held_manifest(name, &child)?;
            let is_cached = record.is_some_and(|record| record.fetched);
            match self.complete_manifest(origin, &child).await {
                // It was pushed under `sparse=allow`, the policy that permits absent blobs.
                Err(Error::ReferencesUnknown(_)) if !is_cached => {}
                result => result?,
            }
            if is_cached {
                // Cached blobs may be in one region only, and a push must reach as many regions as
                // the `ack` policy requires (D3).
                self.manifests.recommit(name, &child, Ack::Policy).await?;
            }
        }
        let fetched = if self.node.accepts_blobs_of(name)? {
            self.fetch_blobs(origin, manifest.blobs).await
        } else {
            self.complete_manifest(origin, digest).await
        };
        match fetched {
            // The push applies the `sparse` policy to these.
            Err(Error::ReferencesUnknown(_)) => Ok(()),
            result => result,
        }
    }

    /// Finds and runs completion jobs until the node stops.
    pub async fn complete_cached_images(self: Arc<Self>) {
        let interval = self.node.metadata.tuning().completion_interval;
        let mut scans = tokio::time::interval(interval);
        scans.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut schedule, mut cursor) = (Schedule::default(), None);
        let mut running = FuturesUnordered::new();
        loop {
            // Without a quorum the results could not be recorded.
            while running.len() < MAX_RUNNING_JOBS
                && self.node.metadata.has_recent_quorum()
                && let Some(job) = schedule.start_next()
            {
                running.push(self.attempt_job(job));
            }
            tokio::select! {
                Some((job, is_done)) = running.next() => match is_done {
                    true => schedule.remove(&job),
                    false => schedule.retry(&job),
                },
                _ = scans.tick() => match self.find_jobs(&mut cursor) {
                    // Due at the next scan, which lets the client's own pull go first.
                    Ok(jobs) => jobs.into_iter().for_each(|job| schedule.add(job, interval / 2)),
                    Err(error) => tracing::warn!(%error, "failed to scan for incomplete cached images"),
                },
            }
            // A long run of jobs can finish without ever waiting.
            tokio::task::yield_now().await;
        }
    }

    fn find_jobs(&self, cursor: &mut Option<Vec<u8>>) -> Result<Vec<Job>, Error> {
        let mut jobs = self.journal().load(self.node.metadata.wall_ms())?;
        for (name, digest) in self.node.view().next_incomplete_cached(cursor)? {
            jobs.push(Job::Blobs(name, digest));
        }
        Ok(jobs)
    }

    /// Returns the job and whether it is done.
    async fn attempt_job(self: &Arc<Self>, job: Job) -> (Job, bool) {
        let result = tokio::time::timeout(JOB_TIMEOUT, self.run_job(&job)).await;
        let result = result.unwrap_or_else(|timeout| Err(Error::Unavailable(timeout.to_string())));
        if let Err(error) = &result {
            tracing::warn!(%job, %error, "failed to complete a cached image; will retry");
        }
        (job, result.unwrap_or(false))
    }

    /// Returns false if the job is left to another region for now.
    async fn run_job(self: &Arc<Self>, job: &Job) -> Result<bool, Error> {
        let origin = self.origin_of(job.repository())?;
        let origin = origin.filter(|origin| origin.upstream.allows(&origin.remote_name));
        match (job, origin) {
            (Job::Blobs(name, digest), _)
                if unlinked_blobs(&self.node.view(), name, digest)?.is_empty() =>
            {
                return Ok(true);
            }
            (Job::Blobs(..), None) => return Ok(false),
            (Job::Blobs(name, digest), Some(origin)) => {
                if !self.node.accepts_blobs_of(name)?
                    || self.claims.claim(job.to_string(), CLAIM_TTL, None).await != self.node.id()
                {
                    return Ok(false);
                }
                return self.complete_manifest(&origin, digest).await.map(|()| true);
            }
            (Job::Artifacts(_, digest), Some(origin)) => {
                self.fetch_artifacts(&origin, digest).await?
            }
            (Job::Manifest(image), Some(origin)) => {
                ignore_permanent(self.cache_manifest(&origin, &image.reference).await)?;
            }
            (Job::LoneBlob(_, blob, size), Some(origin)) => {
                ignore_permanent(self.keep_lone_blob(&origin, blob, *size).await)?
            }
            (_, None) => {}
        }
        self.journal().remove(job)?;
        Ok(true)
    }

    /// Caches the manifests that are attached to an image. `Job::Blobs` then fetches their blobs.
    async fn fetch_artifacts(
        self: &Arc<Self>,
        origin: &Origin,
        image: &Digest,
    ) -> Result<(), Error> {
        let (name, remote) = (&origin.repository, &origin.remote);
        let mut seen = BTreeSet::from([image.clone()]);
        let mut subjects = VecDeque::from([image.clone()]);
        // One artifact that cannot be fetched must not prevent the others from being cached.
        let mut result = Ok(());
        while let Some(subject) = subjects.pop_front() {
            let Some(manifest) = parsed_manifest(&self.node.view(), name, &subject)? else {
                continue;
            };
            for tag in attached_tags(&subject) {
                // HEAD requests do not count against pull limits, and most of these tags do not
                // exist.
                match remote.digest(&origin.remote_name, &tag).await {
                    // A registry that does not support HEAD rejects the request.
                    Ok(_) | Err(RemoteError::Refused(..)) => {
                        let tag = Reference::Tag(tag.parse().map_err(Error::internal)?);
                        result = result.and(self.fetch_artifact(origin, &tag).await);
                    }
                    Err(RemoteError::NotThere(_)) => {}
                    Err(error) => result = Err(upstream_error(error)),
                }
            }
            let mut artifacts = origin.referrers(&subject).await?;
            if subject != *image {
                artifacts.extend(child_manifests(&manifest));
            }
            artifacts.retain(|digest| seen.len() <= MAX_ARTIFACTS && seen.insert(digest.clone()));
            for digest in artifacts {
                if !self.node.view().has_manifest(name, &digest)? {
                    let reference = Reference::Digest(digest.clone());
                    result = result.and(self.fetch_artifact(origin, &reference).await);
                }
                subjects.push_back(digest);
            }
        }
        result
    }

    /// Caches one artifact. Unlike `cache_manifest`, it queues no further job, so an upstream
    /// cannot start an endless chain.
    async fn fetch_artifact(
        self: &Arc<Self>,
        origin: &Origin,
        reference: &Reference,
    ) -> Result<(), Error> {
        let progress = watch::Sender::new(Progress::Requested);
        ignore_permanent(self.fetch_manifest(origin, reference, &progress).await)
    }
}

/// Ignores the errors that a retry cannot fix: the manifest is deleted, or a policy rejects it.
fn ignore_permanent(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(Error::ManifestUnknown | Error::Denied(_)) => Ok(()),
        result => result,
    }
}
