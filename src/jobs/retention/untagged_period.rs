//! Decides when an untagged manifest expires. The job, manual runs and all previews use it.
//!
//! A manifest must have been both untagged and idle for the period of the `untagged` policy. The
//! first is measured in log time, the cluster's replicated clock. The second is measured on the wall
//! clock, like the `pulled=` rule, and only while every node has recorded its pulls.

use std::collections::HashMap;
use std::io;

use crate::jobs::retention::days;
use crate::model::oci::{Digest, RepositoryName};
use crate::state::query::Untagged;
use crate::state::{Cause, Deletion, View};

/// The maximum number of a platform's indexes that are searched for a tag.
const MAX_INDEXES: usize = 100_000;

/// The wall-clock time of an evaluation, and the length of a day, which tests can shorten.
#[derive(Clone, Copy)]
pub(crate) struct Clock {
    /// A deletion must pass the time until which every node has reported its pulls.
    pub now_ms: u64,
    pub day_ms: u64,
}

/// The `untagged` policy of one repository at one time.
pub(crate) struct UntaggedPeriod<'a> {
    view: &'a View,
    repository: &'a RepositoryName,
    /// 0 if untagged manifests never expire.
    pub days: u32,
    clock: Clock,
    log_time_ms: u64,
    pulls_known_since_ms: u64,
    /// The time of the oldest overdue report of images in use.
    unreported_since_ms: Option<u64>,
    /// Whether each platform has a tag or a tagged index. Thousands of indexes can share one.
    is_tagged: HashMap<Digest, bool>,
}

impl<'a> UntaggedPeriod<'a> {
    pub fn read(view: &'a View, repository: &'a RepositoryName, clock: Clock) -> io::Result<Self> {
        let coverage = view.pull_coverage_record()?;
        Ok(UntaggedPeriod {
            view,
            repository,
            days: view.policy(&repository.into())?.untagged_days.value,
            clock,
            log_time_ms: view.log_time_ms()?,
            pulls_known_since_ms: coverage.map_or(clock.now_ms, |record| record.since_ms),
            unreported_since_ms: view.unreported_since_ms(repository, clock.now_ms)?,
            is_tagged: HashMap::new(),
        })
    }

    /// Returns the time left of the manifest's period: 0 if it has ended, or `None` if there is no
    /// policy or the manifest is newer than an overdue report.
    pub fn remaining_ms(&mut self, untagged: &Untagged) -> io::Result<Option<u64>> {
        let is_unreported = self
            .unreported_since_ms
            .is_some_and(|since_ms| untagged.pushed_at_ms > since_ms);
        if self.days == 0 || is_unreported {
            return Ok(None);
        }
        let Clock { now_ms, day_ms } = self.clock;
        let marked_at_ms = match untagged.since_ms {
            0 => self.log_time_ms,
            since_ms => since_ms,
        };
        // Further pulls within a day of a recorded one are not recorded.
        let idle_since_ms = match self.last_pull_ms(&untagged.digest)? {
            0 => 0,
            pulled_at_ms => pulled_at_ms.saturating_add(day_ms),
        };
        let idle_since_ms = idle_since_ms.max(self.pulls_known_since_ms);
        let untagged_ms = days::remaining_ms(marked_at_ms, self.days, self.log_time_ms, day_ms);
        let idle_ms = days::remaining_ms(idle_since_ms, self.days, now_ms, day_ms);
        Ok(Some(untagged_ms.max(idle_ms)))
    }

    /// Like [`Self::remaining_ms`], and also `None` if the deletion guard protects the manifest.
    pub fn expires_in_ms(&mut self, untagged: &Untagged) -> io::Result<Option<u64>> {
        let Some(left_ms) = self.remaining_ms(untagged)? else {
            return Ok(None);
        };
        let deletion = Deletion::Manifest(&untagged.digest);
        let guard = self
            .view
            .check_delete(self.repository, deletion, Cause::Policy)?;
        Ok(guard.is_ok().then_some(left_ms))
    }

    /// Returns the last recorded pull of a manifest or of its platforms, or 0. A platform that runs
    /// by digest may need the signature of its index. The pulls of a platform that a tagged image
    /// shares do not count, because they would retain every earlier build.
    fn last_pull_ms(&mut self, digest: &Digest) -> io::Result<u64> {
        let (view, repository) = (self.view, self.repository);
        let pulled_at_ms = |digest: &Digest| {
            let record = view.held_manifest(repository, digest)?;
            io::Result::Ok(record.map_or(0, |record| record.pulled_at_ms))
        };
        let mut last_ms = pulled_at_ms(digest)?;
        for child in view
            .manifest_record(digest)?
            .unwrap_or_default()
            .child_digests()?
        {
            let child_ms = pulled_at_ms(&child)?;
            if child_ms > last_ms && !self.is_tagged(child)? {
                last_ms = child_ms;
            }
        }
        Ok(last_ms)
    }

    fn is_tagged(&mut self, platform: Digest) -> io::Result<bool> {
        if let Some(is_tagged) = self.is_tagged.get(&platform) {
            return Ok(*is_tagged);
        }
        let (view, repository, mut is_tagged) = (self.view, self.repository, false);
        let indexes = view.indexes_listing(repository, &platform, MAX_INDEXES)?;
        for image in indexes.iter().chain([&platform]) {
            is_tagged = is_tagged || !view.manifest_tags(repository, image, 1)?.is_empty();
        }
        self.is_tagged.insert(platform, is_tagged);
        Ok(is_tagged)
    }
}
