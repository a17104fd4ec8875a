//! Lists restorable deletions, latest first.
//!
//! The recycle bins are stored in the order of their digests, so each page reads all selected bins,
//! in batches, and retains only its own entries. A deleted tag whose image is still in the
//! repository has no entry in the bin. Only the tag history shows it, so it is listed only for a
//! single repository.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::state::query::deletion::recycle_bin::Binned;
use crate::state::query::view::View;

const BATCH_SIZE: usize = 1000;

/// The log index of a deletion, and a name that orders the deletions of one log entry.
type Position = (Reverse<u64>, String);

/// A manifest in the recycle bin, or a deleted tag of an image that is kept.
#[derive(Debug)]
pub struct Deletion {
    /// If the image is kept, `record.at_ms` is wall-clock time and not log time.
    pub entry: Binned,
    pub tags: Vec<String>,
    pub is_image_kept: bool,
}

/// The deletions that a request asks for.
#[derive(Default)]
pub struct DeletionFilter {
    pub repository: Option<RepositoryName>,
    /// Lowercase text in a tag, or the start of a digest. Without `repository`, also text in
    /// `REPOSITORY:TAG`.
    pub search: String,
    pub after: Option<Position>,
}

impl DeletionFilter {
    /// Parses the cursor that a page returned.
    pub fn parse_cursor(text: &str) -> Option<Position> {
        let (index, name) = text.split_once(':')?;
        Some((Reverse(index.parse().ok()?), name.to_owned()))
    }

    fn matches(&self, repository: &RepositoryName, digest: &Digest, tags: &[String]) -> bool {
        let (search, digest) = (self.search.as_str(), digest.to_string());
        let start = match digest.split_once(':') {
            Some((_, hex)) if !search.contains(':') => hex,
            _ => digest.as_str(),
        };
        let prefix = match self.repository {
            Some(_) => String::new(),
            None => format!("{repository}:"),
        };
        let is_in_name = |tag: &String| format!("{prefix}{tag}").to_lowercase().contains(search);
        start.starts_with(search) || prefix.contains(search) || tags.iter().any(is_in_name)
    }
}

/// The first deletions after a cursor.
struct Page<'a> {
    after: Option<&'a Position>,
    capacity: usize,
    rows: BTreeMap<Position, Deletion>,
}

impl Page<'_> {
    fn has_room_for(&self, position: &Position) -> bool {
        let last = self.rows.last_key_value();
        self.after.is_none_or(|after| position > after)
            && (self.rows.len() < self.capacity || last.is_some_and(|(last, _)| position < last))
    }

    fn add(&mut self, position: Position, deletion: Deletion) {
        self.rows.insert(position, deletion);
        if self.rows.len() > self.capacity {
            self.rows.pop_last();
        }
    }
}

impl View {
    /// Returns up to `limit` deletions in the repositories that `is_visible` accepts, and the
    /// cursor of the next page if there is one.
    pub(crate) fn latest_deletions(
        &self,
        filter: &DeletionFilter,
        limit: usize,
        is_visible: impl Fn(&RepositoryName) -> io::Result<bool>,
    ) -> io::Result<(Vec<Deletion>, Option<String>)> {
        let mut page = Page {
            after: filter.after.as_ref(),
            capacity: limit + 1,
            rows: BTreeMap::new(),
        };
        let mut after = None;
        loop {
            let batch = match &filter.repository {
                Some(only) => self.binned_page_of(only, after.as_ref(), BATCH_SIZE)?,
                None => self.binned(after.as_ref(), BATCH_SIZE)?,
            };
            for entries in batch.chunk_by(|entry, next| entry.repository == next.repository) {
                if is_visible(&entries[0].repository)? {
                    self.add_binned(&mut page, filter, entries)?;
                }
            }
            after = batch.into_iter().nth(BATCH_SIZE - 1);
            if after.is_none() {
                break;
            }
        }
        if let Some(repository) = &filter.repository
            && is_visible(repository)?
        {
            self.add_tags_of_kept_images(&mut page, filter, repository)?;
        }
        let mut next = None;
        if page.rows.len() > limit {
            page.rows.pop_last();
            let last = page.rows.last_key_value();
            next = last.map(|((Reverse(index), name), _)| format!("{index}:{name}"));
        }
        let mut deletions = Vec::from_iter(page.rows.into_values());
        let mut tags = BTreeMap::new();
        for deletion in deletions.iter_mut().filter(|row| !row.is_image_kept) {
            let repository = &deletion.entry.repository;
            if !tags.contains_key(repository) {
                tags.insert(repository.clone(), self.deleted_tags_by_image(repository)?);
            }
            let found = tags[repository].get(&deletion.entry.digest);
            deletion.tags = found.cloned().unwrap_or_default();
        }
        Ok((deletions, next))
    }

    /// Returns the deleted tags of a repository by their last digest.
    pub(crate) fn deleted_tags_by_image(
        &self,
        repository: &RepositoryName,
    ) -> io::Result<BTreeMap<Digest, Vec<String>>> {
        let mut tags: BTreeMap<Digest, Vec<String>> = BTreeMap::new();
        for deleted in self.deleted_tags(repository)? {
            let names = tags.entry(deleted.digest).or_default();
            names.push(deleted.tag.to_string());
        }
        Ok(tags)
    }

    /// Adds entries of one repository's bin, without their tags.
    fn add_binned(
        &self,
        page: &mut Page<'_>,
        filter: &DeletionFilter,
        entries: &[Binned],
    ) -> io::Result<()> {
        let repository = &entries[0].repository;
        // Only a search needs the tags of entries that are not on the page.
        let tags = if filter.search.is_empty() {
            BTreeMap::new()
        } else {
            self.deleted_tags_by_image(repository)?
        };
        for entry in entries {
            let digest = &entry.digest;
            let name = format!("{repository}@{digest}");
            let position = (Reverse(entry.record.index), name);
            let tags = tags.get(digest).map(Vec::as_slice).unwrap_or_default();
            if page.has_room_for(&position)
                && filter.matches(repository, digest, tags)
                && !self.is_restored(entry)?
            {
                let deletion = Deletion {
                    entry: entry.clone(),
                    tags: Vec::new(),
                    is_image_kept: false,
                };
                page.add(position, deletion);
            }
        }
        Ok(())
    }

    fn add_tags_of_kept_images(
        &self,
        page: &mut Page<'_>,
        filter: &DeletionFilter,
        repository: &RepositoryName,
    ) -> io::Result<()> {
        for deleted in self.deleted_tags(repository)? {
            let name = format!("{repository}:{}", deleted.tag);
            let position = (Reverse(deleted.index), name);
            let tags = vec![deleted.tag.to_string()];
            if !page.has_room_for(&position)
                || !filter.matches(repository, &deleted.digest, &tags)
                || !self.has_manifest(repository, &deleted.digest)?
            {
                continue;
            }
            let history = self.tag_history(repository, &deleted.tag)?;
            let tombstone = history.into_iter().next().unwrap_or_default();
            let entry = Binned {
                repository: repository.clone(),
                digest: deleted.digest,
                record: pb::BinnedRecord {
                    index: deleted.index,
                    at_ms: tombstone.moved_at_ms,
                    actor: tombstone.actor,
                    ..Default::default()
                },
            };
            // A partly cached image that is also in the bin is listed there, with its tags.
            if self.is_restored(&entry)? || !self.is_binned(repository, &entry.digest)? {
                let deletion = Deletion {
                    entry,
                    tags,
                    is_image_kept: true,
                };
                page.add(position, deletion);
            }
        }
        Ok(())
    }
}
