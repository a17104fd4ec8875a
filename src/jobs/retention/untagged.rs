//! The `untagged-expiry` job: deletes manifests that no tag or index has referenced, and no client
//! has pulled, for the period of the `untagged` policy.
//!
//! The job marks a manifest when it first finds it, which starts the period. It deletes nothing until
//! every node has reported its pulls. The state machine checks the mark and the references again.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::audit::{Audit, Event, Outcome};
use crate::cluster::scheduler::{Failures, Job, JobError, Jobs, LONG_RUN_TIME, submit};
use crate::consensus::Metadata;
use crate::jobs::retention::delay::RuleDelay;
use crate::jobs::retention::protection_delay::ProtectionDelay;
use crate::jobs::retention::untagged_period::{Clock, UntaggedPeriod};
use crate::model::oci::{RepositoryName, Tag};
use crate::model::policy::{Prefix, PullCoverage};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::View;
use crate::state::machine::MAX_UNTAGGED_PER_ENTRY;
use crate::state::query::Untagged;
use crate::util::clock::milliseconds;
use crate::util::tasks::Tasks;
use crate::util::worklist::Worklist;

/// The actor of these deletions in the audit log.
const ACTOR: &str = "roadstead";

/// Starts the `untagged-expiry` job.
pub fn start(metadata: &Metadata, audit: &Audit, tasks: &Tasks) {
    let job = UntaggedExpiry {
        delay: RuleDelay::start(metadata, tasks, |settings| settings.untagged_days),
        protection_delay: ProtectionDelay::start(
            metadata,
            tasks,
            metadata.tuning().retention_interval,
        ),
        metadata: metadata.clone(),
        audit: audit.clone(),
        tasks: tasks.clone(),
        repositories: metadata
            .worklist(&[&metadata.changes().additions, &metadata.changes().removals]),
    };
    Jobs::new(metadata, tasks).spawn(move || job.clone());
}

#[derive(Clone)]
struct UntaggedExpiry {
    metadata: Metadata,
    audit: Audit,
    tasks: Tasks,
    repositories: Worklist<RepositoryName>,
    /// Suspends deletions for an hour after the policy changes, so that a mistake can be corrected.
    delay: Arc<RuleDelay<u32>>,
    protection_delay: Arc<ProtectionDelay>,
}

impl Job for UntaggedExpiry {
    const NAME: &'static str = "untagged-expiry";
    const MAX_RUN_TIME: Duration = LONG_RUN_TIME;

    fn interval(&self) -> Duration {
        self.metadata.tuning().retention_interval
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let mut failures = Failures::default();
        let view = self.metadata.view();
        if view
            .policies()?
            .iter()
            .all(|(_, settings)| settings.untagged_days <= Some(0))
        {
            return Ok(());
        }
        let names = match self.repositories.begin() {
            Some(changed) => Vec::from_iter(changed),
            None => view.repositories_under(&Prefix::All)?,
        };
        // The period for which every node has reported its pulls. Collected at most once per pass.
        let mut coverage = None;
        for name in names {
            if view.collection_pause()?.is_some() {
                return failures.into_result();
            }
            let expired = self.expire(&view, &name, &mut coverage).await;
            failures.record(
                &name,
                expired.inspect_err(|_| self.repositories.revisit(name.clone())),
            );
        }
        self.repositories.finish();
        failures.into_result()
    }
}

impl UntaggedExpiry {
    /// Deletes the expired untagged manifests, and starts the period of newly found ones.
    async fn expire(
        &self,
        view: &View,
        repository: &RepositoryName,
        coverage: &mut Option<Option<PullCoverage>>,
    ) -> io::Result<()> {
        let days = view.policy(&repository.into())?.untagged_days.value;
        if days == 0 {
            return Ok(());
        }
        if !self.delay.has_elapsed(view, repository)?
            || !self.protection_delay.has_elapsed(view, repository)?
        {
            self.repositories.revisit(repository.clone());
            return Ok(());
        }
        let mut due = self.find_due(repository, self.metadata.wall_ms()).await?;
        if due.iter().any(|untagged| untagged.since_ms > 0) {
            if coverage.is_none() {
                *coverage = Some(self.metadata.collect_pulls().await);
            }
            match coverage.flatten() {
                Some(coverage) => due = self.find_due(repository, coverage.until_ms).await?,
                None => due.retain(|untagged| untagged.since_ms == 0),
            }
        }
        let (job, name) = (self.clone(), repository.clone());
        let expiry = async move {
            let due = Vec::from_iter(&due);
            let audit = |event: Event| job.audit.write(event);
            expire(&job.metadata, &name, days, &due, ACTOR, audit).await
        };
        // A failover must not separate a deletion from its audit event.
        self.tasks.run_to_completion(expiry).await.map(drop)
    }

    /// Returns the manifests whose period has not started, or has ended at `now_ms`.
    async fn find_due(
        &self,
        repository: &RepositoryName,
        now_ms: u64,
    ) -> io::Result<Vec<Untagged>> {
        let (view, name) = (self.metadata.view(), repository.clone());
        let day_ms = self.metadata.tuning().day_ms;
        let found = self.tasks.spawn_blocking(move || {
            let mut period = UntaggedPeriod::read(&view, &name, Clock { now_ms, day_ms })?;
            let untagged = view.untagged(&name)?.into_iter();
            untagged
                .map(|manifest| Ok((period.remaining_ms(&manifest)?, manifest)))
                .collect::<io::Result<Vec<_>>>()
        });
        let mut found = found.await.map_err(io::Error::other)??;
        // A full pass finds the manifests that expire later.
        let horizon_ms = milliseconds(self.metadata.tuning().inventory_interval);
        if found
            .iter()
            .any(|(left_ms, _)| left_ms.is_none_or(|ms| ms <= horizon_ms))
        {
            self.repositories.revisit(repository.clone());
        }
        found.retain(|(left_ms, manifest)| manifest.since_ms == 0 || *left_ms == Some(0));
        Ok(found.into_iter().map(|(_, manifest)| manifest).collect())
    }
}

/// Deletes the `due` manifests, or starts the period of those that have none. Returns the number of
/// deleted manifests, and the attached tags that were deleted with them.
pub(crate) async fn expire(
    metadata: &Metadata,
    repository: &RepositoryName,
    days: u32,
    due: &[&Untagged],
    actor: &str,
    audit: impl Fn(Event),
) -> io::Result<(usize, Vec<Tag>)> {
    let (mut manifests, mut tags) = (0, Vec::new());
    for batch in due.chunks(MAX_UNTAGGED_PER_ENTRY) {
        let (view, mut marked) = (metadata.view(), Vec::new());
        for untagged in batch.iter().filter(|untagged| untagged.since_ms > 0) {
            let digest = &untagged.digest;
            marked.push((digest, view.tags_expiring_with(repository, digest)?));
        }
        let body = command(metadata, repository, days, batch);
        let index = submit(metadata, body).await.map_err(io::Error::other)?;
        let view = metadata.view();
        for (digest, attached) in marked {
            if view.has_manifest(repository, digest)? {
                continue;
            }
            let mut detail = format!(
                "policy untagged={days}d: untagged, unreferenced and not pulled for the retention period"
            );
            for tag in attached {
                if view.tag_record(repository, &tag)?.is_none() {
                    detail += &format!("; also deleted {tag}");
                    tags.push(tag);
                }
            }
            manifests += 1;
            let target = format!("{repository}@{digest}");
            let event = Event::new(actor, "expire-untagged", target, Outcome::Done);
            audit(event.at_index(index).with_detail(detail));
        }
    }
    Ok((manifests, tags))
}

/// Returns the command that expires `batch` at the current cluster version.
fn command(
    metadata: &Metadata,
    repository: &RepositoryName,
    days: u32,
    batch: &[&Untagged],
) -> Body {
    let manifests = batch.iter().map(|manifest| pb::Untagged {
        digest: manifest.digest.to_string(),
        since_ms: manifest.since_ms,
    });
    Body::ExpireImages(pb::ExpireImages {
        repository: repository.to_string(),
        manifests: manifests.collect(),
        days,
        at_ms: metadata.wall_ms(),
    })
}

/// Returns the untagged manifests of a repository, each with the time until it expires, if it ever does.
pub(crate) fn plan(
    view: &View,
    repository: &RepositoryName,
    clock: Clock,
) -> io::Result<Vec<(Untagged, Option<u64>)>> {
    let mut period = UntaggedPeriod::read(view, repository, clock)?;
    let mut planned = Vec::new();
    for manifest in view.untagged(repository)? {
        let left_ms = period.expires_in_ms(&manifest)?;
        planned.push((manifest, left_ms));
    }
    Ok(planned)
}
