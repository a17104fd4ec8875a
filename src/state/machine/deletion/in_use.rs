//! Stores *reports*, which list the tags and digests that one Kubernetes cluster uses, and finds
//! the images that they protect from automatic deletion.
//!
//! A report changes in several log entries. Each names the revision that it follows, so two
//! concurrent updates cannot remove each other's references.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::db::decode::invalid;
use crate::model::consumer::PathRecord;
use crate::model::fault::Fault;
use crate::model::oci::{Digest, ImageName, Reference, RepositoryName, referrers_tag};
use crate::model::proto::state::v1 as pb;
use crate::model::running::{FetchFailure, RunningRecord};
use crate::model::validation::check_report_name;
use crate::model::wire::Wire;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal;
use crate::state::machine::version::VERSION_WITH_LASTING_REPORTS;

/// The maximum number of references that one log entry adds and removes, so that it applies quickly.
pub(crate) const MAX_CHANGES_PER_ENTRY: usize = 500;
const MAX_REPORTS: usize = 1000;
/// How many subjects lie at most between an artifact and its image, as for the signature of an SBOM.
const MAX_SUBJECT_DEPTH: usize = 8;

/// The number of repositories, and of platforms, that are searched for the copies of a manifest.
const MAX_COPIES: usize = 1000;

/// The names of reports.
pub(crate) type Clusters = BTreeSet<String>;

fn parse_images(texts: &[String]) -> Option<Vec<ImageName>> {
    texts.iter().map(|text| text.parse().ok()).collect()
}

impl Apply<'_> {
    pub(crate) fn update_in_use(&mut self, update: &pb::UpdateInUse) -> Decision {
        let name = &update.name;
        let is_valid = check_report_name(name).is_ok()
            && update.added.len() + update.removed.len() <= MAX_CHANGES_PER_ENTRY;
        let (true, Some(added), Some(removed)) = (
            is_valid,
            parse_images(&update.added),
            parse_images(&update.removed),
        ) else {
            return Err(refusal::bad_report().into());
        };
        let old = self.tx.get(keys::in_use_report(name))?.unwrap_or_default();
        if old.revision != update.revision {
            return Err(refusal::report_changed(name).into());
        }
        if old.revision == 0 {
            self.check_free_name(update)?;
        }
        self.atomically(|apply| {
            let mut references = old.references;
            for image in &added {
                references += u32::from(apply.set_listed(name, image, true)?);
            }
            for image in &removed {
                references -= u32::from(apply.set_listed(name, image, false)?);
            }
            match update.record.clone() {
                Some(record) => {
                    let is_changed = !added.is_empty() || record.warm_regions != old.warm_regions;
                    let record = pb::InUseRecord {
                        revision: apply.index,
                        changed: if is_changed { apply.index } else { old.changed },
                        references,
                        ..record
                    };
                    apply.tx.put(keys::in_use_report(name), &record);
                }
                None if references == 0 => {
                    apply.tx.delete(keys::in_use_report(name));
                    apply.tx.delete(keys::consumer_paths(name));
                    for (key, _) in apply.tx.scan(keys::running_image(name, ""))? {
                        apply.tx.delete(key);
                    }
                }
                None => return Err(refusal::report_not_empty().into()),
            }
            Ok(DONE)
        })
    }

    /// An account gets a new name only while it has fewer reports than there are free names.
    fn check_free_name(&self, update: &pb::UpdateInUse) -> Decision {
        let (reports, mut own) = (self.tx.scan(keys::IN_USE_REPORTS)?, 0);
        if reports.len() >= MAX_REPORTS {
            return Err(refusal::too_many_reports(MAX_REPORTS).into());
        }
        for (_, value) in &reports {
            let other = value.decode()?;
            own += usize::from(
                update
                    .record
                    .as_ref()
                    .is_some_and(|new| new.reporter == other.reporter),
            );
        }
        if own + reports.len() >= MAX_REPORTS && self.supports(VERSION_WITH_LASTING_REPORTS)? {
            return Err(refusal::too_many_own_reports(own).into());
        }
        Ok(DONE)
    }

    /// Needs no revision, because it ends no protection, and the next report corrects it.
    pub(crate) fn mark_unlisted(&mut self, mark: &pb::MarkUnlisted) -> Decision {
        let pb::MarkUnlisted {
            name,
            images,
            grace_ms,
        } = mark;
        let end = self.log_time_ms()?.saturating_add(*grace_ms);
        for image in parse_images(images).ok_or_else(refusal::bad_report)? {
            let key = keys::report_entry(name, &image);
            if self.tx.has(&key)? {
                self.tx.put(key, &Some(end));
            }
        }
        Ok(DONE)
    }

    /// Refuses the command if the report was deleted or changed its owner since the proposal.
    fn check_reporter(&self, name: &str, reporter: &str) -> Decision {
        let report = self.tx.get(keys::in_use_report(name))?;
        if report.is_none_or(|report| report.reporter != reporter) {
            return Err(refusal::report_changed(name).into());
        }
        Ok(DONE)
    }

    pub(crate) fn record_paths(&mut self, record: &pb::RecordPaths) -> Decision {
        let pb::RecordPaths {
            name,
            reporter,
            paths,
        } = record;
        self.check_reporter(name, reporter)?;
        let paths = PathRecord::from_wire(paths.clone());
        self.tx.put(keys::consumer_paths(name), &paths);
        Ok(DONE)
    }

    pub(crate) fn update_running(&mut self, update: &pb::UpdateRunning) -> Decision {
        let pb::UpdateRunning {
            name,
            reporter,
            added,
            removed,
        } = update;
        self.check_reporter(name, reporter)?;
        for id in removed {
            self.tx.delete(keys::running_image(name, id));
        }
        for record in added.iter().cloned().map(RunningRecord::from_wire) {
            self.tx
                .put(keys::running_image(name, &record.image.id()), &record);
        }
        Ok(DONE)
    }

    /// Stores or clears the last fetch failure of a running image, unless a later report has
    /// removed the image.
    pub(crate) fn record_fetch(&mut self, fetch: &pb::RecordFetch) -> Decision {
        let failure = fetch.failure.clone().map(FetchFailure::from_wire);
        let key = keys::running_image(&fetch.name, &fetch.id);
        if let Some(record) = self.tx.get(&key)? {
            self.tx.put(key, &RunningRecord { failure, ..record });
        }
        Ok(DONE)
    }

    /// Adds an image to the report `name` or removes it. Returns whether that changed the report.
    fn set_listed(&mut self, name: &str, image: &ImageName, is_listed: bool) -> io::Result<bool> {
        let own = keys::report_entry(name, image);
        let shared = keys::in_use(image.repository.as_str(), &image.reference);
        let mut clusters = self.tx.get(&shared)?.unwrap_or_default();
        let is_changed = if is_listed {
            self.tx.put(own, &None);
            clusters.insert(name.to_owned())
        } else {
            self.tx.delete(own);
            clusters.remove(name)
        };
        if clusters.is_empty() {
            self.tx.delete(shared);
        } else {
            self.tx.put(shared, &clusters);
        }
        Ok(is_changed)
    }

    /// Returns whether a report lists exactly this tag or digest.
    pub(super) fn is_reported(&self, repository: &str, reference: Reference) -> io::Result<bool> {
        Ok(self.tx.has(keys::in_use(repository, &reference))?
            && !Fault::ExpiresReportedImages.is_injected())
    }

    /// Returns the repositories that have a manifest.
    pub(crate) fn repositories_of(&self, digest: &Digest) -> io::Result<Vec<RepositoryName>> {
        // The name of a recycle bin does not parse.
        let names = self.repositories_and_bins_of(digest)?.into_iter();
        Ok(names.flat_map(|name| name.parse()).collect())
    }

    /// Returns whether it is certain that no other repository has this manifest of `repository`.
    pub(super) fn is_only_in(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<bool> {
        let count = self.manifest_record(digest)?.repositories as usize;
        if count == 1 {
            return Ok(true);
        }
        let names = self.repositories_and_bins_of(digest)?;
        let mut repositories = names.iter().flat_map(|name| name.parse::<RepositoryName>());
        Ok(names.len() >= count && repositories.all(|name| name == *repository))
    }

    /// Finds the repositories and recycle bins that have a manifest, by the links of its rarest blobs.
    fn repositories_and_bins_of(&self, digest: &Digest) -> io::Result<BTreeSet<String>> {
        let count = self.manifest_record(digest)?.repositories as usize;
        let (mut found, mut pending) = (BTreeSet::new(), vec![digest.clone()]);
        'search: for _ in 0..MAX_COPIES {
            let Some(part) = pending.pop() else { break };
            pending.extend(self.children(&part)?);
            let mut blobs = BTreeSet::new();
            for blob in self.manifest_record(&part)?.blobs {
                let blob: Digest = blob.digest.parse().map_err(invalid)?;
                let record = self.tx.get(keys::blob(&blob))?;
                blobs.extend(record.map(|record| (record.refs, keys::links(&blob))));
            }
            for (_, prefix) in blobs {
                for (key, _) in self.tx.first(&prefix, &prefix, MAX_COPIES)? {
                    let name = String::from_utf8_lossy(&key[prefix.len()..]).into_owned();
                    found.extend(self.has_manifest(&name, digest)?.then_some(name));
                }
                if found.len() >= count.min(MAX_COPIES) {
                    break 'search;
                }
            }
        }
        Ok(found)
    }

    /// Returns the digest of a tag, or the last one that it had if it is deleted.
    pub(crate) fn last_target(&self, repository: &str, tag: &str) -> io::Result<Option<Digest>> {
        let records = match self.tag_record(repository, tag)? {
            Some(current) => vec![current],
            None => self.history(repository, tag)?,
        };
        Ok(records
            .iter()
            .rev()
            .find_map(|record| record.digest.parse().ok()))
    }

    /// Returns the artifacts that tags such as `sha256-….sig` attach, or once attached, to `image`.
    fn attached_by_history(&self, repository: &str, image: &Digest) -> io::Result<Vec<Digest>> {
        let prefix = keys::tag_histories(repository).followed_by(referrers_tag(image).as_bytes());
        let mut artifacts = Vec::new();
        for (_, value) in self.tx.scan(&prefix)? {
            artifacts.extend(value.decode()?.digest.parse::<Digest>());
        }
        Ok(artifacts)
    }

    /// Returns the reported manifests of a repository. A deleted platform that runs by digest also
    /// needs its deleted indexes, which may carry its signature.
    fn reported_roots(&self, repository: &str) -> io::Result<Vec<(Digest, Clusters)>> {
        let (mut roots, mut deleted) = (Vec::new(), BTreeMap::new());
        for (key, value) in self.tx.scan(keys::in_use_of(repository))? {
            let image = keys::take_image(&key[1..]).ok_or_else(|| invalid("invalid report key"))?;
            let clusters = value.decode()?;
            let digest = match image.reference {
                Reference::Tag(tag) => self.last_target(repository, tag.as_str())?,
                Reference::Digest(digest) => {
                    if self.tx.has(keys::binned(repository, &digest))? {
                        deleted.insert(digest.clone(), clusters.clone());
                    }
                    Some(digest)
                }
            };
            roots.extend(digest.map(|digest| (digest, clusters)));
        }
        if !deleted.is_empty() {
            for (key, _) in self.tx.scan(keys::binned_of(repository))? {
                let (_, index) = keys::take_repository_manifest(&key)
                    .ok_or_else(|| invalid("invalid recycle bin key"))?;
                for child in self.children(&index)? {
                    roots.extend(
                        deleted
                            .get(&child)
                            .map(|users| (index.clone(), users.clone())),
                    );
                }
            }
        }
        Ok(roots)
    }

    /// Returns those `manifests` that belong to a reported image, with the reports. It also finds
    /// the parts of images in the recycle bin, which have no records of their parents, so its cost
    /// grows with the number of reported images in the repository.
    pub(crate) fn reported_among(
        &self,
        repository: &str,
        manifests: &[Digest],
    ) -> io::Result<BTreeMap<Digest, Clusters>> {
        let mut parts: BTreeMap<Digest, Clusters> = BTreeMap::new();
        for (image, clusters) in self.reported_roots(repository)? {
            let mut pending = vec![image];
            while let Some(digest) = pending.pop() {
                let known = parts.entry(digest.clone()).or_default();
                if !clusters.is_subset(known) {
                    known.extend(clusters.iter().cloned());
                    pending.extend(self.children(&digest)?);
                    if self.tx.has(keys::binned(repository, &digest))? {
                        pending.extend(self.attached_by_history(repository, &digest)?);
                    }
                }
            }
        }
        let mut found: BTreeMap<Digest, Clusters> = BTreeMap::new();
        for manifest in manifests.iter().filter(|_| !parts.is_empty()) {
            let mut next = Some(manifest.clone());
            for _ in 0..MAX_SUBJECT_DEPTH {
                let Some(digest) = next else { break };
                if let Some(clusters) = parts.get(&digest) {
                    found
                        .entry(manifest.clone())
                        .or_default()
                        .extend(clusters.iter().cloned());
                }
                next = self.manifest_record(&digest)?.subject.parse().ok();
            }
        }
        Ok(found)
    }
}
