//! Relates images to the reports of the Kubernetes clusters that use them.

use std::collections::{BTreeMap, HashSet};
use std::io;

use crate::model::oci::{Digest, ImageName, Reference, RepositoryName, Tag, subject_of_tag};
use crate::state::keys;
use crate::state::machine::deletion::in_use::Clusters;
use crate::state::query::images::contents::Image;
use crate::state::query::view::View;

/// The maximum number of manifests that one config digest stands for.
const MAX_PER_CONFIG: usize = 100;
/// The maximum number of tags, and of related manifests, that are read for one image.
const MAX_RELATED: usize = 2000;
/// The maximum number of manifests and blobs that are read for one image.
const MAX_IMAGE_PARTS: usize = 100_000;

impl View {
    /// Returns the manifest that `image` names, if the repository has it.
    pub(crate) fn resolve_image(&self, image: &ImageName) -> io::Result<Option<Digest>> {
        match &image.reference {
            Reference::Tag(tag) => self.tag(&image.repository, tag),
            Reference::Digest(digest) => Ok(self
                .has_manifest(&image.repository, digest)?
                .then(|| digest.clone())),
        }
    }

    pub(crate) fn config_digest(&self, manifest: &Digest) -> io::Result<Option<Digest>> {
        let bytes = self
            .get(keys::manifest_bytes(manifest))?
            .unwrap_or_default();
        let json: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
        Ok(json["config"]["digest"]
            .as_str()
            .and_then(|text| text.parse().ok()))
    }

    /// Returns every stored image whose manifest or config has this digest.
    pub(crate) fn images_with_id(&self, id: &Digest) -> io::Result<Vec<ImageName>> {
        self.dry_run(|apply| {
            let (mut manifests, mut images) = (vec![id.clone()], Vec::new());
            for manifest in apply.digests_under(&keys::manifests_with(id), MAX_PER_CONFIG)? {
                manifests.extend(
                    self.config_digest(&manifest)?
                        .filter(|config| config == id)
                        .map(|_| manifest),
                );
            }
            for digest in manifests {
                images.extend(
                    apply
                        .repositories_of(&digest)?
                        .into_iter()
                        .map(|repository| ImageName {
                            repository,
                            reference: Reference::Digest(digest.clone()),
                        }),
                );
            }
            Ok(images)
        })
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
        let image = if self.checks_pulls(repository)? {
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
        Ok(self
            .get(keys::in_use(repository.as_str(), reference))?
            .unwrap_or_default())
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
        if !self.has_any(&prefix)? {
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
