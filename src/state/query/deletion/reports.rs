//! Reads the reports of the images that Kubernetes clusters use, and plans their updates.

use std::collections::{HashMap, HashSet};
use std::io;

use crate::db::decode::invalid;
use crate::model::oci::{ImageName, Reference, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::keys;
use crate::state::machine::deletion::in_use::{Clusters, MAX_CHANGES_PER_ENTRY};
use crate::state::query::view::View;

const PAGE_SIZE: usize = 1000;

/// Returns whether a report is late. The first report of a name is late until it is complete.
pub(crate) fn is_overdue(record: &pb::InUseRecord, now_ms: u64) -> bool {
    now_ms.saturating_sub(record.reported_at_ms) > record.overdue_after_ms
}

/// The stored form of one report.
#[derive(Default)]
pub(crate) struct StoredReport {
    pub name: String,
    /// Its revision is 0 if the report does not exist.
    pub record: pb::InUseRecord,
    /// The images that the cluster lists.
    pub images: HashSet<ImageName>,
    /// The images in their grace period, each with the log time at which it ends.
    pub unlisted: HashMap<ImageName, u64>,
}

impl StoredReport {
    pub fn protected(&self) -> impl Iterator<Item = &ImageName> {
        self.images.iter().chain(self.unlisted.keys())
    }

    /// Returns the images that stay protected although `listed` lacks them. A partial listing ends no period.
    pub fn in_grace(
        &self,
        view: &View,
        listed: &HashSet<ImageName>,
        is_partial: bool,
    ) -> io::Result<HashSet<ImageName>> {
        let (now_ms, mut kept) = (view.log_time_ms()?, HashSet::new());
        for image in self.protected().filter(|image| !listed.contains(image)) {
            // Only stored images remain, which bounds the size of a report.
            let exists = match &image.reference {
                Reference::Tag(tag) => view.last_target(&image.repository, tag)?.is_some(),
                Reference::Digest(digest) => {
                    view.has_manifest(&image.repository, digest)?
                        || view.is_binned(&image.repository, digest)?
                }
            };
            if exists
                && self
                    .unlisted
                    .get(image)
                    .is_none_or(|end| is_partial || now_ms <= *end)
            {
                kept.insert(image.clone());
            }
        }
        Ok(kept)
    }

    /// Returns the commands that start the grace periods. They follow those of [`Self::update`].
    pub fn start_grace(&self, in_grace: &HashSet<ImageName>, grace_ms: u64) -> Vec<Body> {
        let new = Vec::from_iter(
            in_grace
                .intersection(&self.images)
                .map(ImageName::to_string),
        );
        let mark = |batch: &[String]| {
            Body::MarkUnlisted(pb::MarkUnlisted {
                name: self.name.clone(),
                images: batch.to_vec(),
                grace_ms,
            })
        };
        new.chunks(MAX_CHANGES_PER_ENTRY).map(mark).collect()
    }

    /// Returns the commands that replace the report, or delete it if there is no `record`. Each one
    /// after the first needs the log index of the one before as its revision.
    ///
    /// Additions come first and the new record last, so an interrupted update loses no protection
    /// and does not count as a report.
    pub fn update(
        &self,
        images: &HashSet<ImageName>,
        in_grace: &HashSet<ImageName>,
        record: Option<pb::InUseRecord>,
    ) -> Vec<pb::UpdateInUse> {
        let sorted = |one: &HashSet<ImageName>, other: &HashSet<ImageName>| {
            let mut names = Vec::from_iter(one.difference(other).map(ImageName::to_string));
            names.sort_unstable();
            names
        };
        let mut interim = self.record.clone();
        if let Some(record) = &record {
            interim.reporter.clone_from(&record.reporter);
        }
        let command = |added: &[String], removed: &[String]| pb::UpdateInUse {
            name: self.name.clone(),
            revision: self.record.revision,
            added: added.to_vec(),
            removed: removed.to_vec(),
            record: Some(interim.clone()),
        };
        let ended = self
            .protected()
            .filter(|image| !in_grace.contains(image))
            .cloned()
            .collect();
        let (added, removed) = (sorted(images, &self.images), sorted(&ended, images));
        let additions = added
            .chunks(MAX_CHANGES_PER_ENTRY)
            .map(|batch| command(batch, &[]));
        let removals = removed
            .chunks(MAX_CHANGES_PER_ENTRY)
            .map(|batch| command(&[], batch));
        let mut commands = Vec::from_iter(additions.chain(removals));
        let last = commands.pop().unwrap_or_else(|| command(&[], &[]));
        commands.push(pb::UpdateInUse { record, ..last });
        commands
    }
}

fn parse_image(path: &[u8]) -> io::Result<ImageName> {
    keys::take_image(path).ok_or_else(|| invalid("invalid report key"))
}

impl View {
    /// Returns all reports, in name order.
    pub(crate) fn in_use_reports(&self) -> io::Result<Vec<(String, pb::InUseRecord)>> {
        self.records(keys::IN_USE_REPORTS)
    }

    pub(crate) fn overdue_reports(&self, now_ms: u64) -> io::Result<usize> {
        let reports = self.in_use_reports()?;
        Ok(reports
            .iter()
            .filter(|(_, record)| is_overdue(record, now_ms))
            .count())
    }

    /// Returns the time of the oldest overdue report that could list images of `repository`. Its
    /// cluster may use anything newer, so automatic deletions must skip that.
    pub(crate) fn unreported_since_ms(
        &self,
        repository: &RepositoryName,
        now_ms: u64,
    ) -> io::Result<Option<u64>> {
        let mut times = Vec::new();
        for (name, record) in self.in_use_reports()? {
            if !is_overdue(&record, now_ms) {
                continue;
            }
            // The report may be overdue because its account has expired or was removed.
            let listed = keys::reported_in(&name, repository.as_str());
            if self.has_any(&listed)?
                || !self.is_reporter_denied(&record.reporter, repository, now_ms)?
            {
                times.push(record.reported_at_ms);
            }
        }
        Ok(times.into_iter().min())
    }

    /// Returns the number of reports that list images which their reporter may not protect.
    pub(crate) fn denied_reports(&self) -> io::Result<usize> {
        Ok(self
            .in_use_reports()?
            .iter()
            .filter(|(_, record)| record.denied > 0)
            .count())
    }

    /// Reads a report. Its revision is read first, so an update based on a torn read is refused.
    pub(crate) fn stored_report(&self, name: &str) -> io::Result<StoredReport> {
        let record = self.get(keys::in_use_report(name))?.unwrap_or_default();
        let prefix = keys::reported_by(name);
        let mut report = StoredReport {
            name: name.to_owned(),
            record,
            ..StoredReport::default()
        };
        for (key, value) in self.all(&prefix)? {
            let image = parse_image(&key[prefix.len()..])?;
            if let Some(end) = value.decode()? {
                report.unlisted.insert(image, end);
            } else {
                report.images.insert(image);
            }
        }
        Ok(report)
    }

    /// Returns a page of the references that any report lists, ordered by repository. An empty
    /// page is the last one. A report in whose grace period an image is does not count.
    pub(crate) fn reported_images(
        &self,
        after: Option<&ImageName>,
    ) -> io::Result<Vec<(ImageName, Clusters)>> {
        let after = after.map(|image| keys::in_use(image.repository.as_str(), &image.reference));
        let page = self.page(keys::IN_USE_IMAGES, after.as_deref(), PAGE_SIZE)?;
        let mut images = Vec::new();
        for (key, value) in page {
            let (image, mut clusters) = (parse_image(&key[1..])?, Clusters::new());
            for name in value.decode()? {
                let end = self.get(keys::report_entry(&name, &image))?;
                clusters.extend(end.filter(Option::is_none).map(|_| name));
            }
            images.push((image, clusters));
        }
        Ok(images)
    }
}
