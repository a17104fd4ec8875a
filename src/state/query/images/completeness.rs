//! Image completeness. An image is complete if it can be pulled while its upstream is down: all
//! blobs of its manifests are in the repository, and every index has at least one of its platforms.
//! A pushed index needs all of them, unless `sparse=allow` is set.
//!
//! The *upstream* is the registry from which a cached image was `fetched`. The policy
//! `sparse=allow` lets clients push manifests without all of their parts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::db::decode::invalid;
use crate::db::kv::batch::prefix_end;
use crate::model::fault::Fault;
use crate::model::oci::{Digest, RepositoryName, children_for_present_platforms};
use crate::model::topology::RegionName;
use crate::model::upstream::owner;
use crate::state::keys;
use crate::state::machine::images::provenance::Provenance;
use crate::state::query::images::contents::Image;
use crate::state::query::view::View;

const PAGE_SIZE: usize = 500;
/// The maximum number of manifests and blobs to check in one image.
const MAX_IMAGE_PARTS: usize = 100_000;

/// The missing blobs and manifests of an image. The list is empty if it was too large to check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incomplete {
    pub missing: Vec<Digest>,
}

/// The parts of an image that its repository lacks, and that therefore no region has.
#[derive(Debug, Default)]
pub(crate) struct Absent {
    /// The absent blobs, with the sizes that the manifests declare.
    pub blobs: BTreeMap<Digest, u64>,
    /// The platforms that its indexes need and lack.
    pub manifests: BTreeSet<Digest>,
}

impl Absent {
    pub fn is_empty(&self) -> bool {
        self.blobs.is_empty() && self.manifests.is_empty()
    }
}

impl View {
    /// Returns whether the repository has the image and all parts that a pull needs.
    pub fn is_complete(&self, repository: &RepositoryName, digest: &Digest) -> io::Result<bool> {
        Ok(self.has_manifest(repository, digest)?
            && self
                .missing_parts(repository, digest, &mut |_, _| Ok(true))?
                .is_none())
    }

    /// Returns the regions that can serve the image on their own.
    pub(crate) fn complete_in(
        &self,
        repository: &RepositoryName,
        image: &Image,
    ) -> io::Result<Vec<RegionName>> {
        if !self.absent_parts(repository, image)?.is_empty() {
            return Ok(Vec::new());
        }
        Ok(self.regions_storing(&[image])?.pop().unwrap_or_default())
    }

    /// Returns the parts that `image` lacks, except blobs that a push omitted under `sparse=allow`.
    pub(crate) fn absent_parts(
        &self,
        repository: &RepositoryName,
        image: &Image,
    ) -> io::Result<Absent> {
        // Compare with `image`, because the state may have gained parts since it was read.
        let has =
            |part: &Digest| image.blobs.contains_key(part) || image.manifests.contains_key(part);
        let mut absent = Absent::default();
        if !image.has_gaps || Fault::ReportsHollowImagesAsComplete.is_injected() {
            return Ok(absent);
        }
        for digest in image.manifests.keys() {
            let record = self.manifest_record(digest)?.unwrap_or_default();
            let blobs = record.blob_digests()?.into_iter();
            let blobs: Vec<(Digest, u64)> = blobs.filter(|(blob, _)| !has(blob)).collect();
            if !blobs.is_empty() {
                let repo_manifest = self.held_manifest(repository, digest)?.unwrap_or_default();
                if repo_manifest.fetched || !self.policy(&repository.into())?.sparse.value {
                    absent.blobs.extend(blobs);
                }
            }
            if record.child_digests()?.iter().any(|child| !has(child)) {
                let platforms = self.platform_manifests(repository, digest)?;
                // Only the cache and imports select platforms.
                let repo_manifest = self.held_manifest(repository, digest)?.unwrap_or_default();
                let needs_all = Provenance::of_manifest(&repo_manifest) == Provenance::Pushed
                    && !self.policy(&repository.into())?.sparse.value;
                if needs_all || !platforms.iter().any(has) {
                    absent
                        .manifests
                        .extend(platforms.into_iter().filter(|child| !has(child)));
                }
            }
        }
        absent
            .manifests
            .retain(|child| !absent.blobs.contains_key(child));
        Ok(absent)
    }

    /// Returns the children of an index that have a platform, which excludes attestations. If no
    /// child has one, returns all children.
    pub(crate) fn platform_manifests(
        &self,
        repository: &RepositoryName,
        index: &Digest,
    ) -> io::Result<Vec<Digest>> {
        let bytes = self
            .manifest(repository, index)?
            .map(|index| index.bytes)
            .unwrap_or_default();
        let platforms = children_for_present_platforms(&bytes, &bytes, |_| true);
        if !platforms.is_empty() {
            return Ok(platforms);
        }
        self.children_of(index)
    }

    /// Returns the next page of manifests that lack blobs and whose repository has an upstream.
    /// Advances `cursor`, which wraps around after the last page.
    pub(crate) fn next_incomplete_cached(
        &self,
        cursor: &mut Option<Vec<u8>>,
    ) -> io::Result<BTreeSet<(RepositoryName, Digest)>> {
        let (upstreams, mut found) = (self.upstreams()?, BTreeSet::new());
        if upstreams.is_empty() {
            return Ok(found);
        }
        let page = self.page(keys::MISSING, cursor.as_deref(), PAGE_SIZE)?;
        for (key, _) in &page {
            let malformed = || invalid("invalid key for an absent blob");
            let (name, blob) = keys::take_repository_manifest(key).ok_or_else(malformed)?;
            let rest = &key[keys::missing(name, &blob).len()..];
            let (manifest, _) = keys::take_digest(rest).ok_or_else(malformed)?;
            match name
                .parse()
                .ok()
                .filter(|name| owner(&upstreams, name).is_some())
            {
                Some(repository) => {
                    found.insert((repository, manifest));
                    *cursor = Some(key.to_vec());
                }
                // A sparse repository or a recycle bin can have many such keys, so skip them all.
                None => *cursor = prefix_end(&keys::all_missing(name)),
            }
        }
        if page.len() < PAGE_SIZE {
            *cursor = None;
        }
        Ok(found)
    }

    /// Calls `visit` for every manifest outside the recycle bins, in order, with its tags and its
    /// missing parts (`None` if it is complete). `has_blob` reports whether a blob is available.
    pub(crate) fn visit_images(
        &self,
        mut has_blob: impl FnMut(&Digest, u64) -> io::Result<bool>,
        mut visit: impl FnMut(&RepositoryName, &Digest, &[String], Option<Incomplete>) -> io::Result<()>,
    ) -> io::Result<()> {
        for pair in self.scan(keys::REPOSITORY_MANIFESTS) {
            let (key, _) = &pair?;
            let (name, digest) = keys::valid(keys::take_repository_manifest(key))?;
            if keys::repository_of_bin(name).is_some() {
                continue;
            }
            let repository: RepositoryName = name.parse().map_err(invalid)?;
            let missing = self.missing_parts(&repository, &digest, &mut has_blob)?;
            let tags = self.names(keys::tags_of(name, &digest), None, usize::MAX)?;
            visit(&repository, &digest, &tags, missing)?;
        }
        Ok(())
    }

    /// Returns the parts that are absent or that `has_blob` rejects, or `None` if there are none.
    fn missing_parts(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        has_blob: &mut impl FnMut(&Digest, u64) -> io::Result<bool>,
    ) -> io::Result<Option<Incomplete>> {
        let mut budget = MAX_IMAGE_PARTS;
        let image = self.image(repository, digest, &mut budget)?;
        let Some(image) = image else {
            // An image that is too large to check must not be reported as complete.
            return Ok(Some(Incomplete {
                missing: Vec::new(),
            }));
        };
        let absent = self.absent_parts(repository, &image)?;
        let mut missing: Vec<Digest> = absent.blobs.into_keys().chain(absent.manifests).collect();
        for (blob, size) in image.blobs {
            if !has_blob(&blob, size)? {
                missing.push(blob);
            }
        }
        Ok((!missing.is_empty()).then_some(Incomplete { missing }))
    }
}
