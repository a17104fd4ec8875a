//! Builds one page of a tag listing with a bounded amount of work.
//!
//! A *brief* page omits the platforms and the last pull, and so reads no manifest and no config.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use futures_util::{StreamExt, stream};

use crate::api::admin::call::{Api, MAX_CONFIG_BYTES};
use crate::api::types::ImageRow;
use crate::model::oci::{
    Digest, Platforms, RepositoryName, matches_platform, platform_children, platform_of_config,
    platforms,
};
use crate::model::proto::state::v1 as pb;
use crate::registry::Registry;
use crate::state::View;
use crate::state::query::Image;

pub const DEFAULT_TAGS_PER_PAGE: usize = 100;
pub const MAX_TAGS_PER_PAGE: usize = 1000;
/// The maximum number of manifests and blobs visited for all images of a page.
const MAX_PARTS_PER_PAGE: usize = 200_000;
const MAX_CONCURRENT_CONFIG_READS: usize = 16;

/// A row, with the digest of the config that names its platform if it is not an index.
pub type RowWithConfig = (ImageRow, Option<Digest>);

/// A page of tags under construction.
pub struct TagPage<'a> {
    view: &'a View,
    is_brief: bool,
    /// The rows, whose `complete_in` is still empty.
    rows: Vec<RowWithConfig>,
    /// The images that lack no part, each with the position of its row.
    complete_images: Vec<(usize, Image)>,
    /// The number of manifests and blobs that may still be visited.
    remaining_parts: usize,
}

impl TagPage<'_> {
    pub fn new(view: &View, is_brief: bool) -> TagPage<'_> {
        TagPage {
            view,
            is_brief,
            rows: Vec::new(),
            complete_images: Vec::new(),
            remaining_parts: MAX_PARTS_PER_PAGE,
        }
    }

    /// Returns whether the page has reached its work limit. A full page has at least one row.
    pub fn is_full(&self) -> bool {
        self.remaining_parts == 0 && !self.rows.is_empty()
    }

    /// Adds up to `limit` tags of `repository` that sort after `after`. Returns the number added.
    pub fn add(
        &mut self,
        repository: &RepositoryName,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<usize> {
        let before = self.rows.len();
        self.add_records(repository, self.view.tag_records(repository, after, limit)?)?;
        Ok(self.rows.len() - before)
    }

    /// Adds tags of `repository` in the given order, until the page is full.
    pub fn add_records(
        &mut self,
        repository: &RepositoryName,
        records: Vec<(String, pb::TagRecord)>,
    ) -> io::Result<()> {
        let view = self.view;
        for (tag, record) in records {
            if self.is_full() {
                break;
            }
            let Ok(digest) = record.digest.parse::<Digest>() else {
                continue;
            };
            let image = view.image(repository, &digest, &mut self.remaining_parts)?;
            match &image {
                // This page has reached its work limit, so the next page starts with this tag.
                None if !self.rows.is_empty() => break,
                // The manifest was deleted after its tag was read.
                Some(image) if image.manifests.is_empty() => continue,
                _ => {}
            }
            let Some(media_type) = view.media_type(&digest)? else {
                continue;
            };
            let pushed_at_ms = view.push_time_ms(repository, &tag, &record)?;
            let pushed_by = view.pusher(repository, &tag, &record)?;
            let mut row = ImageRow {
                repository: repository.to_string(),
                tag,
                digest: record.digest,
                media_type,
                bytes: image.as_ref().map(Image::bytes),
                platforms: Vec::new(),
                artifact_type: None,
                pushed_at_ms,
                pushed_by,
                complete_in: Vec::new(),
                pulled_at_ms: None,
                badges: None,
            };
            let mut config = None;
            if !self.is_brief {
                (row.platforms, config) = self.platforms_of(repository, &digest)?;
                let manifest = view.manifest_record(&digest)?.unwrap_or_default();
                row.artifact_type = Some(manifest.artifact_type).filter(|name| !name.is_empty());
                if image.is_some() {
                    let pulled_at_ms = view.last_pull_ms(repository, &digest)?;
                    row.pulled_at_ms = (pulled_at_ms > 0).then_some(pulled_at_ms);
                }
            }
            if let Some(image) = image
                && view.absent_parts(repository, &image)?.is_empty()
            {
                self.complete_images.push((self.rows.len(), image));
            }
            self.rows.push((row, config));
        }
        Ok(())
    }

    /// Returns the rows, with the regions that store each image.
    pub fn finish(mut self) -> io::Result<Vec<RowWithConfig>> {
        let images = Vec::from_iter(self.complete_images.iter().map(|(_, image)| image));
        let found = self.view.regions_storing(&images)?;
        for ((position, _), regions) in self.complete_images.iter().zip(found) {
            let (row, _) = &mut self.rows[*position];
            row.complete_in = regions.iter().map(ToString::to_string).collect();
        }
        Ok(self.rows)
    }

    /// Returns the platforms of an index that the repository has or can fetch, or else the config
    /// that names the platform of an image.
    fn platforms_of(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<(Vec<String>, Option<Digest>)> {
        let Some(manifest) = self.view.manifest(repository, digest)? else {
            return Ok((Vec::new(), None));
        };
        let mut listed = match platforms(&manifest.bytes) {
            Platforms::Listed(listed) => listed,
            Platforms::InConfig(config) => return Ok((Vec::new(), Some(config))),
        };
        if self.view.upstream_of(repository)?.is_some() {
            return Ok((listed, None));
        }
        let mut present = Vec::new();
        for (child, platform) in platform_children(&manifest.bytes) {
            if self.view.has_manifest(repository, &child)? {
                present.push(platform);
            }
        }
        listed.retain(|name| {
            let wanted = std::slice::from_ref(name);
            present.iter().any(|found| matches_platform(found, wanted))
        });
        Ok((listed, None))
    }
}

/// Adds the platform to each row whose config blob is stored on this node.
pub async fn with_platforms(api: &Api, rows: Vec<RowWithConfig>) -> Vec<ImageRow> {
    let configs = BTreeSet::from_iter(rows.iter().filter_map(|(_, config)| config.clone()));
    let mut reads = Vec::new();
    if let Some(registry) = &api.registry {
        for config in &configs {
            reads.push(read_platform(registry, config));
        }
    }
    let reads = stream::iter(reads).buffered(MAX_CONCURRENT_CONFIG_READS);
    let found: Vec<Option<String>> = reads.collect().await;
    let platform_by_config = BTreeMap::from_iter(configs.iter().zip(found));
    let mut completed = Vec::new();
    for (mut row, config) in rows {
        if let Some(config) = &config
            && let Some(Some(platform)) = platform_by_config.get(config)
        {
            row.platforms.push(platform.clone());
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
