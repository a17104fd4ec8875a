//! Reads the reports of the images that Kubernetes clusters use, and plans their updates.

use std::collections::{BTreeMap, HashSet};
use std::io;

use crate::db::decode::invalid;
use crate::model::oci::{Digest, ImageName, Reference, RepositoryName, Tag, subject_of_tag};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::deletion::in_use::{Clusters, MAX_CHANGES_PER_ENTRY, parse_clusters};
use crate::state::query::images::contents::Image;
use crate::state::query::view::View;

const PAGE_SIZE: usize = 1000;
/// The maximum number of tags, and of related manifests, that are read for one image.
const MAX_RELATED: usize = 2000;
/// The maximum number of manifests and blobs that are read for one image.
const MAX_IMAGE_PARTS: usize = 100_000;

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
    pub images: HashSet<ImageName>,
}

impl StoredReport {
    /// Returns the commands that replace the report, or delete it if there is no `record`. Each one
    /// after the first needs the log index of the one before as its revision.
    ///
    /// Additions come first and the new record last, so an interrupted update loses no protection
    /// and does not count as a report.
    pub fn update(
        &self,
        images: &HashSet<ImageName>,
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
        let (added, removed) = (sorted(images, &self.images), sorted(&self.images, images));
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
        self.records(keys::IN_USE_REPORTS, "report")
    }

    pub(crate) fn overdue_reports(&self, now_ms: u64) -> io::Result<usize> {
        let reports = self.in_use_reports()?;
        Ok(reports
            .iter()
            .filter(|(_, record)| is_overdue(record, now_ms))
            .count())
    }

    /// Reads a report. Its revision is read first, so an update based on a torn read is refused.
    pub(crate) fn stored_report(&self, name: &str) -> io::Result<StoredReport> {
        let record = self
            .message(&keys::in_use_report(name))?
            .unwrap_or_default();
        let prefix = keys::reported_by(name);
        let pairs = self.tree.all(&prefix)?;
        let images = pairs
            .iter()
            .map(|(key, _)| parse_image(&key[prefix.len()..]));
        Ok(StoredReport {
            name: name.to_owned(),
            record,
            images: images.collect::<io::Result<_>>()?,
        })
    }

    /// Returns a page of the references that any report lists, ordered by repository. An empty
    /// page is the last one.
    pub(crate) fn reported_images(
        &self,
        after: Option<&ImageName>,
    ) -> io::Result<Vec<(ImageName, Clusters)>> {
        let after = after.map(|image| keys::in_use(image.repository.as_str(), &image.reference));
        let page = self
            .tree
            .prefix_page(keys::IN_USE_IMAGES, after.as_deref(), PAGE_SIZE)?;
        let pairs = page
            .iter()
            .map(|(key, value)| Ok((parse_image(&key[1..])?, parse_clusters(value))));
        pairs.collect()
    }

    /// Returns the manifest that `image` names, if the repository has it.
    pub(crate) fn resolve_image(&self, image: &ImageName) -> io::Result<Option<Digest>> {
        match &image.reference {
            Reference::Tag(tag) => self.tag(&image.repository, tag),
            Reference::Digest(digest) => Ok(self
                .has_manifest(&image.repository, digest)?
                .then(|| digest.clone())),
        }
    }

    /// Returns an image with the blobs of the artifacts that are attached to it or to an index
    /// above it. A pull policy may need them.
    pub(crate) fn image_with_signatures(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<Image> {
        let mut remaining = MAX_IMAGE_PARTS;
        let mut image = self
            .image(repository, digest, &mut remaining)?
            .unwrap_or_default();
        let indexes = self.indexes_listing(repository, digest, MAX_RELATED)?;
        for subject in image.manifests.keys().chain(&indexes) {
            let children = self.manifest_record(subject)?.unwrap_or_default().children;
            for dependent in self.dependents(repository, subject)? {
                if !children.contains(&dependent.to_string()) {
                    let attached = self.image(repository, &dependent, &mut remaining)?;
                    image.blobs.extend(attached.unwrap_or_default().blobs);
                }
            }
        }
        Ok(image)
    }

    /// Returns the blobs that a pull of the manifest may read.
    pub(crate) fn blobs_for_pull(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<Vec<Digest>> {
        let image = if self.policy(&repository.into())?.checks_pulls() {
            self.image_with_signatures(repository, digest)?
        } else {
            let mut remaining = MAX_IMAGE_PARTS;
            self.image(repository, digest, &mut remaining)?
                .unwrap_or_default()
        };
        Ok(image.blobs.into_keys().collect())
    }

    /// Returns the digest of a tag, or the last one that it had if it is deleted.
    pub(crate) fn last_target(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> io::Result<Option<Digest>> {
        self.dry_run(|apply| apply.last_target(repository.as_str(), tag.as_str()))
    }

    /// Returns the reports that list exactly this tag or digest.
    fn reports_listing(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> io::Result<Clusters> {
        let value = self
            .tree
            .get(&keys::in_use(repository.as_str(), reference))?;
        Ok(parse_clusters(&value.unwrap_or_default()))
    }

    /// Returns the reports that list a manifest, an index above it or one of its platforms, by
    /// digest or by tag.
    pub(crate) fn clusters_using(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<Clusters> {
        let mut clusters = Clusters::new();
        let prefix = keys::in_use_of(repository.as_str());
        if !self.tree.has_prefix(&prefix)? {
            return Ok(clusters);
        }
        for child in self.children_of(digest)? {
            clusters.extend(self.reports_listing(repository, &Reference::Digest(child))?);
        }
        let (mut pending, mut seen) = (vec![digest.clone()], HashSet::new());
        while let Some(digest) = pending.pop().filter(|_| seen.len() < MAX_RELATED) {
            if seen.insert(digest.clone()) {
                pending.extend(self.indexes_listing(repository, &digest, MAX_RELATED)?);
                let tags = self.manifest_tags(repository, &digest, MAX_RELATED)?;
                for reference in tags
                    .into_iter()
                    .map(Reference::Tag)
                    .chain([Reference::Digest(digest)])
                {
                    clusters.extend(self.reports_listing(repository, &reference)?);
                }
            }
        }
        Ok(clusters)
    }

    /// Returns the clusters whose pulls can fail if this tag or manifest is deleted.
    pub(crate) fn clusters_affected(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> io::Result<Clusters> {
        let (mut clusters, mut next) = (
            self.reports_listing(repository, reference)?,
            match reference {
                Reference::Tag(tag) => subject_of_tag(tag.as_str()),
                Reference::Digest(digest) => Some(digest.clone()),
            },
        );
        // A signature matters to the clusters that use its image.
        for _ in 0..2 {
            let Some(digest) = next else { break };
            clusters.extend(self.clusters_using(repository, &digest)?);
            next = self
                .manifest_record(&digest)?
                .and_then(|record| record.subject.parse().ok());
        }
        Ok(clusters)
    }

    /// Returns those `manifests` that are a reported image, or its platform or attached artifact,
    /// with the reports. They may be in the recycle bin.
    pub(crate) fn reported_among(
        &self,
        repository: &RepositoryName,
        manifests: &[Digest],
    ) -> io::Result<BTreeMap<Digest, Clusters>> {
        if manifests.is_empty() {
            return Ok(BTreeMap::new());
        }
        self.dry_run(|apply| apply.reported_among(repository.as_str(), manifests))
    }
}
