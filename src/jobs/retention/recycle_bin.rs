//! The `bin-expiry` job: purges expired images from the recycle bin and prunes tag history.
//!
//! A deleted image (`Binned`) stays restorable for the `bin_days` of its repository's policy. The
//! state machine validates each purge (`EmptyBin`) again when it applies the command.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::scheduler::{Failures, Job, JobError, Jobs, LONG_RUN_TIME, submit};
use crate::consensus::Metadata;
use crate::jobs::retention::days;
use crate::jobs::retention::delay::RuleDelay;
use crate::jobs::retention::protection_delay::ProtectionDelay;
use crate::model::oci::RepositoryName;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::View;
use crate::state::machine::{MAX_FORGOTTEN_TAGS, MAX_RECYCLED_PER_ENTRY};
use crate::state::query::Binned;
use crate::util::tasks::Tasks;
use crate::util::worklist::Worklist;

const PAGE_SIZE: usize = 1000;

/// Starts the `bin-expiry` job.
pub fn start(metadata: &Metadata, tasks: &Tasks) {
    let job = RecycleBinExpiry {
        delay: RuleDelay::start(metadata, tasks, |settings| settings.bin_days),
        protection_delay: ProtectionDelay::start(
            metadata,
            tasks,
            metadata.tuning().retention_interval,
        ),
        metadata: metadata.clone(),
        tasks: tasks.clone(),
        histories: metadata.worklist(&[&metadata.changes().removals]),
    };
    Jobs::new(metadata, tasks).spawn(move || job.clone());
}

#[derive(Clone)]
struct RecycleBinExpiry {
    metadata: Metadata,
    tasks: Tasks,
    histories: Worklist<RepositoryName>,
    /// Suspends purges for an hour after `bin_days` changes, so that a mistake can be corrected.
    delay: Arc<RuleDelay<u32>>,
    protection_delay: Arc<ProtectionDelay>,
}

impl Job for RecycleBinExpiry {
    const NAME: &'static str = "bin-expiry";
    const MAX_RUN_TIME: Duration = LONG_RUN_TIME;

    fn interval(&self) -> Duration {
        self.metadata.tuning().retention_interval
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let mut failures = Failures::default();
        let purged = self.purge_all(&mut failures).await;
        failures.record("failed to read the recycle bin", purged);
        let pruned = self.prune_histories(&mut failures).await;
        failures.record("failed to read tag history", pruned);
        failures.into_result()
    }
}

impl RecycleBinExpiry {
    async fn purge_all(&self, failures: &mut Failures) -> io::Result<()> {
        let mut after: Option<Binned> = None;
        loop {
            let view = self.metadata.view();
            if view.collection_pause()?.is_some() {
                return Ok(());
            }
            let page = view.binned(after.as_ref(), PAGE_SIZE)?;
            for images in page.chunk_by(|entry, next| entry.repository == next.repository) {
                let purged = self.purge(&view, images).await;
                failures.record(&images[0].repository, purged);
            }
            match page.into_iter().nth(PAGE_SIZE - 1) {
                Some(last) => after = Some(last),
                None => return Ok(()),
            }
        }
    }

    /// Purges the expired entries among `images`, which belong to one repository.
    async fn purge(&self, view: &View, images: &[Binned]) -> io::Result<()> {
        let repository = &images[0].repository;
        if self.delay.may_have_missed_unset()
            || !self.delay.has_elapsed(view, repository)?
            || !self.protection_delay.has_elapsed(view, repository)?
        {
            return Ok(());
        }
        let days = view.policy(&repository.into())?.bin_days.value;
        let (now_ms, day_ms) = (view.log_time_ms()?, self.metadata.tuning().day_ms);
        let is_expired =
            |image: &&Binned| days::remaining_ms(image.record.at_ms, days, now_ms, day_ms) == 0;
        let expired = images.iter().filter(is_expired).collect();
        let expired = without_unreported(view, expired, self.metadata.wall_ms())?;
        // With 0, the purge would count as a user's and include reported images.
        purge_entries(&self.metadata, repository, &expired, days.max(1)).await
    }

    async fn prune_histories(&self, failures: &mut Failures) -> io::Result<()> {
        let view = self.metadata.view();
        if view.collection_pause()?.is_some() {
            return Ok(());
        }
        let (mut changed, mut after) = (self.histories.begin(), None);
        loop {
            let next = match &mut changed {
                Some(changed) => changed.pop_first(),
                None => view.next_with_history(after.as_ref())?,
            };
            let Some(repository) = next else {
                self.histories.finish();
                return Ok(());
            };
            let pruned = prune_history(&self.metadata, &self.tasks, &repository).await;
            if pruned.is_err() {
                self.histories.revisit(repository.clone());
            }
            failures.record(&repository, pruned);
            after = Some(repository);
        }
    }
}

/// Leaves out the entries of one repository that are newer than an overdue report of images in use.
pub(super) fn without_unreported<'a>(
    view: &View,
    entries: Vec<&'a Binned>,
    now_ms: u64,
) -> io::Result<Vec<&'a Binned>> {
    let Some(first) = entries.first() else {
        return Ok(entries);
    };
    let Some(since_ms) = view.unreported_since_ms(&first.repository, now_ms)? else {
        return Ok(entries);
    };
    let mut older = Vec::new();
    for entry in entries {
        if view.binned_push_time_ms(entry)? <= since_ms {
            older.push(entry);
        }
    }
    Ok(older)
}

/// Drops the history of the repository's deleted tags that can no longer be restored.
pub async fn prune_history(
    metadata: &Metadata,
    tasks: &Tasks,
    repository: &RepositoryName,
) -> io::Result<()> {
    let (view, name) = (metadata.view(), repository.clone());
    let obsolete = tasks.spawn_blocking(move || view.obsolete_histories(&name));
    let obsolete = obsolete.await.map_err(io::Error::other)??;
    for tags in obsolete.chunks(MAX_FORGOTTEN_TAGS) {
        let body = Body::ForgetHistory(pb::ForgetHistory {
            repository: repository.to_string(),
            tags: tags.to_vec(),
        });
        submit(metadata, body).await.map_err(io::Error::other)?;
    }
    Ok(())
}

/// Permanently deletes recycle bin entries. `days` is the policy's retention period, or 0 for a
/// purge that a user requested.
pub async fn purge_entries(
    metadata: &Metadata,
    repository: &RepositoryName,
    entries: &[&Binned],
    days: u32,
) -> io::Result<()> {
    for batch in entries.chunks(MAX_RECYCLED_PER_ENTRY) {
        let manifest = |entry: &&Binned| pb::Binned {
            digest: entry.digest.to_string(),
            index: entry.record.index,
        };
        let body = Body::EmptyBin(pb::EmptyBin {
            repository: repository.to_string(),
            manifests: batch.iter().map(manifest).collect(),
            days,
        });
        submit(metadata, body).await.map_err(io::Error::other)?;
    }
    Ok(())
}
