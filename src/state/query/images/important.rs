//! Selects the images that a new region fetches first: the running ones, and the most recently used.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet};
use std::io;

use crate::model::oci::{Digest, ImageName, Reference, RepositoryName, subject_of_tag};
use crate::model::topology::RegionName;
use crate::state::keys;
use crate::state::query::view::View;

/// The number of a manifest's tags among which one that attaches it to another image is looked for.
const MAX_CHECKED_TAGS: usize = 8;

fn by_digest(repository: RepositoryName, digest: Digest) -> ImageName {
    ImageName {
        repository,
        reference: Reference::Digest(digest),
    }
}

impl View {
    /// Returns the images that clusters report as running, and then the `max_recent` others that were
    /// last pulled or pushed, newest first. All are named by digest, and may be stored in `region`.
    ///
    /// Reads the record of every manifest.
    pub(crate) fn important_images(
        &self,
        region: &RegionName,
        max_recent: usize,
    ) -> io::Result<Vec<ImageName>> {
        let mut images = Vec::new();
        let mut running = HashSet::new();
        let mut page = self.reported_images(None)?;
        while let Some((last, _)) = page.last() {
            for (image, clusters) in &page {
                if !clusters.is_empty()
                    && self.regions(&image.repository)?.has(region)
                    && let Some(digest) = self.resolve_image(image)?
                {
                    let image = by_digest(image.repository.clone(), digest);
                    if running.insert(image.clone()) {
                        images.push(image);
                    }
                }
            }
            page = self.reported_images(Some(last))?;
        }
        images.extend(self.last_used_images(region, max_recent, &running)?);
        Ok(images)
    }

    fn last_used_images(
        &self,
        region: &RegionName,
        limit: usize,
        excluded: &HashSet<ImageName>,
    ) -> io::Result<Vec<ImageName>> {
        // The top of the heap is the least recently used image.
        let mut newest: BinaryHeap<Reverse<(u64, RepositoryName, Digest)>> = BinaryHeap::new();
        for pair in self.scan(keys::REPOSITORY_MANIFESTS) {
            let (key, value) = pair?;
            let record = value.decode()?;
            let used_at_ms = record.pushed_at_ms.max(record.pulled_at_ms);
            let oldest_ms = newest.peek().map(|Reverse((at_ms, ..))| *at_ms);
            if newest.len() >= limit && Some(used_at_ms) <= oldest_ms {
                continue;
            }
            let (name, digest) = keys::valid(keys::take_repository_manifest(&key))?;
            if keys::repository_of_bin(name).is_some() {
                continue;
            }
            // No client can pull from a repository whose name is invalid.
            let Ok(repository) = name.parse::<RepositoryName>() else {
                continue;
            };
            if excluded.contains(&by_digest(repository.clone(), digest.clone()))
                || !self.regions(&repository)?.has(region)
                || self.is_part_of_another_image(&repository, &digest)?
            {
                continue;
            }
            newest.push(Reverse((used_at_ms, repository, digest)));
            if newest.len() > limit {
                newest.pop();
            }
        }
        let sorted = newest.into_sorted_vec().into_iter();
        let images = sorted.map(|Reverse((_, repository, digest))| by_digest(repository, digest));
        Ok(images.collect())
    }

    /// Returns whether a manifest is a platform of an index, or is attached to an image.
    fn is_part_of_another_image(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<bool> {
        let record = self.manifest_record(digest)?.unwrap_or_default();
        let tags = self.manifest_tags(repository, digest, MAX_CHECKED_TAGS)?;
        let mut subjects = tags.iter().filter_map(|tag| subject_of_tag(tag.as_str()));
        Ok(!record.subject.is_empty()
            || subjects.any(|subject| subject != *digest)
            || !self.indexes_listing(repository, digest, 1)?.is_empty())
    }
}
