//! The `untagged-expiry` job: deletes manifests that no tag or index has referenced for the period
//! of the `untagged` policy.
//!
//! The period is measured in log time, the cluster's replicated clock, from when the job first
//! finds the manifest. The state machine validates each deletion again when it applies the command.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::scheduler::{Failures, Job, JobError, Jobs, LONG_RUN_TIME, submit};
use crate::consensus::Metadata;
use crate::jobs::retention::days;
use crate::jobs::retention::delay::RuleDelay;
use crate::jobs::retention::protection_delay::ProtectionDelay;
use crate::model::oci::{RepositoryName, Tag};
use crate::model::policy::Prefix;
use crate::model::proto::state::v1::command::Body;
use crate::state::machine::MAX_UNTAGGED_PER_ENTRY;
use crate::state::machine::extension::Extension;
use crate::state::query::Untagged;
use crate::state::{Cause, Deletion, View};
use crate::util::audit::{Audit, Event, Outcome};
use crate::util::clock::milliseconds;
use crate::util::tasks::Tasks;
use crate::util::worklist::Worklist;

/// The actor of these deletions in the audit log.
const ACTOR: &str = "roadstead";

/// Returns the log time until the manifest expires: 0 if it is due, or `None` if `days` is 0 and it
/// never expires. A `since_ms` of 0 means that the period has not started yet.
pub(crate) fn remaining_ms(
    untagged: &Untagged,
    days: u32,
    now_ms: u64,
    day_ms: u64,
) -> Option<u64> {
    let since_ms = match untagged.since_ms {
        0 => now_ms,
        since_ms => since_ms,
    };
    (days > 0).then(|| days::remaining_ms(since_ms, days, now_ms, day_ms))
}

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
        for name in names {
            if view.collection_pause()?.is_some() {
                return failures.into_result();
            }
            let expired = self.expire(&view, &name).await;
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
    async fn expire(&self, view: &View, repository: &RepositoryName) -> io::Result<()> {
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
        let (job, name) = (self.clone(), repository.clone());
        let expiry = async move { job.delete_expired(&name, days).await };
        // A failover must not separate a deletion from its audit event.
        self.tasks.run_to_completion(expiry).await
    }

    /// Deletes the expired untagged manifests, and starts the period of newly found ones.
    async fn delete_expired(&self, repository: &RepositoryName, days: u32) -> io::Result<()> {
        let (metadata, audit, tasks) = (&self.metadata, &self.audit, &self.tasks);
        let (view, name) = (metadata.view(), repository.clone());
        let (now_ms, day_ms) = (view.log_time_ms()?, metadata.tuning().day_ms);
        let found = tasks.spawn_blocking(move || view.untagged(&name)).await;
        let found = found.map_err(io::Error::other)??;
        // A full pass finds the manifests that expire later.
        let horizon_ms = milliseconds(metadata.tuning().inventory_interval);
        if found
            .iter()
            .any(|untagged| remaining_ms(untagged, days, now_ms, day_ms) <= Some(horizon_ms))
        {
            self.repositories.revisit(repository.clone());
        }
        let is_due = |untagged: &&Untagged| {
            untagged.since_ms == 0 || remaining_ms(untagged, days, now_ms, day_ms) == Some(0)
        };
        let due: Vec<&Untagged> = found.iter().filter(is_due).collect();
        expire(metadata, repository, days, &due, ACTOR, |event| {
            audit.write(event)
        })
        .await
        .map(drop)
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
                "policy untagged={days}d: untagged and unreferenced for the retention period"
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
    let manifests = batch.iter().map(|it| (it.digest.to_string(), it.since_ms));
    Body::from(Extension::ExpireImages {
        repository: repository.to_string(),
        manifests: manifests.collect(),
        days,
        at_ms: metadata.wall_ms(),
    })
}

/// Returns the untagged manifests of a repository, each with the log time until it expires, if it ever does.
pub(crate) fn plan(
    view: &View,
    repository: &RepositoryName,
    day_ms: u64,
) -> io::Result<Vec<(Untagged, Option<u64>)>> {
    let (days, now_ms) = (
        view.policy(&repository.into())?.untagged_days.value,
        view.log_time_ms()?,
    );
    let mut planned = Vec::new();
    for manifest in view.untagged(repository)? {
        let left_ms = remaining_ms(&manifest, days, now_ms, day_ms);
        let expires = left_ms.is_some()
            && view
                .check_delete(
                    repository,
                    Deletion::Manifest(&manifest.digest),
                    Cause::Policy,
                )?
                .is_ok();
        planned.push((manifest, left_ms.filter(|_| expires)));
    }
    Ok(planned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::{Algorithm, Digest};

    const DAY_MS: u64 = 24 * 3600 * 1000;

    #[test]
    fn period_starts_when_manifest_is_found() {
        let found = |since_ms| Untagged {
            digest: Digest::of(Algorithm::Sha256, b""),
            since_ms,
            pushed_at_ms: 0,
            expired: false,
        };
        assert_eq!(
            remaining_ms(&found(1000), 0, u64::MAX, DAY_MS),
            None,
            "expiry is disabled"
        );
        assert_eq!(remaining_ms(&found(0), 2, 5000, DAY_MS), Some(2 * DAY_MS));
        assert_eq!(
            remaining_ms(&found(1000), 2, 5000, DAY_MS),
            Some(2 * DAY_MS - 4000)
        );
        assert_eq!(
            remaining_ms(&found(1000), 2, 999 + 2 * DAY_MS, DAY_MS),
            Some(1)
        );
        assert_eq!(
            remaining_ms(&found(1000), 2, 1000 + 2 * DAY_MS, DAY_MS),
            Some(0)
        );
    }
}
