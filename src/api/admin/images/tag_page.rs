//! Builds one page of a tag listing with a bounded amount of work.

use std::io;

use futures_util::StreamExt;

use crate::api::admin::call::{Api, MAX_CONFIG_BYTES};
use crate::api::types::ImageRow;
use crate::model::oci::{
    Digest, Platforms, RepositoryName, matches_platform, platform_children, platform_of_config,
    platforms,
};
use crate::model::proto::state::v1 as pb;
use crate::registry::Registry;
use crate::state::View;

/// The maximum number of manifests and blobs visited for all images of a page.
const MAX_PARTS_PER_PAGE: usize = 200_000;

/// A page of tags under construction.
pub struct TagPage<'a> {
    view: &'a View,
    /// Each row, with the digest of the config that names its platform if it is not an index.
    pub found: Vec<(ImageRow, Option<Digest>)>,
    /// The number of manifests and blobs that may still be visited.
    remaining_parts: usize,
}

impl TagPage<'_> {
    /// Returns those of the platforms that `index` lists which the repository has or can fetch.
    fn pullable(
        &self,
        repository: &RepositoryName,
        index: &[u8],
        mut listed: Vec<String>,
    ) -> io::Result<Vec<String>> {
        if self.view.upstream_of(repository)?.is_some() {
            return Ok(listed);
        }
        let mut present = Vec::new();
        for (child, platform) in platform_children(index) {
            if self.view.has_manifest(repository, &child)? {
                present.push(platform);
            }
        }
        listed.retain(|name| {
            let wanted = std::slice::from_ref(name);
            present.iter().any(|found| matches_platform(found, wanted))
        });
        Ok(listed)
    }

    pub fn new(view: &View) -> TagPage<'_> {
        TagPage {
            view,
            found: Vec::new(),
            remaining_parts: MAX_PARTS_PER_PAGE,
        }
    }

    /// Returns whether the page has reached its work limit. A full page has at least one row.
    pub fn is_full(&self) -> bool {
        self.remaining_parts == 0 && !self.found.is_empty()
    }

    /// Adds up to `limit` tags of `repository` that sort after `after`. Returns the number added.
    pub fn add(
        &mut self,
        repository: &RepositoryName,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<usize> {
        let before = self.found.len();
        self.add_records(repository, self.view.tag_records(repository, after, limit)?)?;
        Ok(self.found.len() - before)
    }

    /// Adds tags of `repository` in the given order, until the page is full.
    pub fn add_records(
        &mut self,
        repository: &RepositoryName,
        records: Vec<(String, pb::TagRecord)>,
    ) -> io::Result<()> {
        for (tag, record) in records {
            if self.is_full() {
                break;
            }
            let Ok(digest) = record.digest.parse::<Digest>() else {
                continue;
            };
            let Some(manifest) = self.view.manifest(repository, &digest)? else {
                continue;
            };
            let image = self
                .view
                .image(repository, &digest, &mut self.remaining_parts)?;
            if image.is_none() && !self.found.is_empty() {
                // This page has reached its work limit, so the next page starts with this tag.
                break;
            }
            let (complete, pulled_at_ms) = match &image {
                Some(image) => (
                    self.view.complete_in(repository, image)?,
                    self.view.last_pull_ms(repository, &digest)?,
                ),
                None => (Vec::new(), 0),
            };
            let (platforms, config) = match platforms(&manifest.bytes) {
                Platforms::Listed(listed) => {
                    (self.pullable(repository, &manifest.bytes, listed)?, None)
                }
                Platforms::InConfig(config) => (Vec::new(), Some(config)),
            };
            let row = ImageRow {
                repository: repository.to_string(),
                tag,
                digest: digest.to_string(),
                media_type: manifest.media_type,
                bytes: image.as_ref().map(|image| image.bytes()),
                platforms,
                pushed_at_ms: record.moved_at_ms,
                pushed_by: record.actor,
                complete_in: complete.iter().map(ToString::to_string).collect(),
                pulled_at_ms: Some(pulled_at_ms).filter(|at| *at > 0),
                badges: None,
            };
            self.found.push((row, config));
        }
        Ok(())
    }
}

/// Adds the platform to each row whose config blob is stored on this node.
pub async fn with_platforms(api: &Api, rows: Vec<(ImageRow, Option<Digest>)>) -> Vec<ImageRow> {
    let mut completed = Vec::new();
    for (mut row, config) in rows {
        if let (Some(registry), Some(config)) = (&api.registry, config) {
            row.platforms.extend(read_platform(registry, &config).await);
        }
        completed.push(row);
    }
    completed
}

async fn read_platform(registry: &Registry, config: &Digest) -> Option<String> {
    let (size, mut bytes) = registry.local_blobs().open(config, 0).await.ok()?;
    if size > MAX_CONFIG_BYTES {
        return None;
    }
    let mut buffer = Vec::new();
    while let Some(chunk) = bytes.next().await {
        buffer.extend_from_slice(&chunk.ok()?);
    }
    platform_of_config(&buffer)
}
