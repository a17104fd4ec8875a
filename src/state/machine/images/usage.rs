//! Counts storage usage per prefix and enforces quotas. The counters are updated with each change,
//! so a quota check is a single read and gives the same result in every region.
//!
//! Invariant: a blob counts once for each prefix under which any repository links it. Recycle bins
//! do not count. Data that predates usage accounting is counted by a backfill (the usage *walk*),
//! and the invariant holds for all keys up to its cursor.
//!
//! A *prefix* is a leading part of repository names. A repository *links* a blob if one of its
//! manifests provided it. Usage is counted from cluster version 11 on.

use std::collections::BTreeSet;
use std::io;

use crate::model::oci::Digest;
use crate::model::policy::{ALL, Key, ancestors};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal::{self, Refusal};
use crate::state::machine::version::VERSION_WITH_USAGE;

/// Roughly the number of links or tags that one backfill step reads.
const BACKFILL_BATCH_SIZE: usize = 500;
/// The number of a blob's links to read at a time when searching for another repository.
const LINK_PAGE_SIZE: usize = 8;
/// A byte that sorts after every name.
const AFTER_ALL_NAMES: u8 = 0xff;

/// The blobs and tags that a push or an undelete would add to a repository.
pub struct NewContent<'a> {
    pub repository: &'a str,
    pub blobs: Vec<(Digest, u64)>,
    pub tags: Vec<&'a str>,
}

impl<'a> NewContent<'a> {
    pub fn of(repository: &'a str) -> NewContent<'a> {
        NewContent {
            repository,
            blobs: Vec::new(),
            tags: Vec::new(),
        }
    }

    pub fn add(&mut self, manifest: &pb::ManifestRecord) {
        let blob = |blob: &pb::BlobRef| Some((blob.digest.parse().ok()?, blob.size));
        self.blobs.extend(manifest.blobs.iter().filter_map(blob));
        self.blobs.sort();
        self.blobs.dedup();
    }
}

impl Apply<'_> {
    /// Updates usage after a repository has gained (`is_added`) or lost its link to a blob.
    pub(super) fn count_link(
        &mut self,
        repository: &str,
        blob: &Digest,
        size: u64,
        is_added: bool,
    ) -> io::Result<()> {
        let is_in_bin = keys::repository_of_bin(repository).is_some();
        if is_in_bin || !self.is_counted(&keys::links(blob), |walk| &walk.blob)? {
            return Ok(());
        }
        // Most blobs belong to a single repository, which saves the check for each prefix.
        let is_shared = self.is_linked_under(ALL, blob, repository)?;
        for prefix in ancestors(repository) {
            if is_shared && self.is_linked_under(prefix, blob, repository)? {
                break;
            }
            self.change_usage(prefix, |usage| {
                if is_added {
                    usage.blobs += 1;
                    usage.bytes = size.wrapping_add(usage.bytes);
                } else {
                    usage.blobs = usage.blobs.saturating_sub(1);
                    usage.bytes = usage.bytes.saturating_sub(size);
                }
            })?;
        }
        Ok(())
    }

    /// Updates usage after a tag was created (`is_added`) or removed.
    pub fn count_tag(&mut self, repository: &str, tag: &str, is_added: bool) -> io::Result<()> {
        if !self.is_counted(&keys::tag(repository, tag), |walk| &walk.tag)? {
            return Ok(());
        }
        for prefix in ancestors(repository) {
            self.change_usage(prefix, |usage| {
                if is_added {
                    usage.tags += 1;
                } else {
                    usage.tags = usage.tags.saturating_sub(1);
                }
            })?;
        }
        Ok(())
    }

    /// Returns whether the counters include `key`: accounting is enabled, and the backfill has
    /// either finished or passed the key.
    fn is_counted(
        &self,
        key: &[u8],
        cursor: impl Fn(&pb::UsageWalkRecord) -> &[u8],
    ) -> io::Result<bool> {
        if !self.supports(VERSION_WITH_USAGE)? {
            return Ok(false);
        }
        let walk = self.tx.get(keys::USAGE_WALK)?;
        Ok(walk.is_none_or(|walk| key <= cursor(&walk)))
    }

    /// Returns whether a repository under `prefix`, other than `except`, links the blob.
    fn is_linked_under(&self, prefix: &str, blob: &Digest, except: &str) -> io::Result<bool> {
        if prefix != except && self.tx.has(keys::link(blob, prefix))? {
            return Ok(true);
        }
        let links = keys::links(blob);
        let key_prefix = match prefix {
            ALL => links.clone(),
            prefix => keys::link(blob, &format!("{prefix}/")),
        };
        let mut after = key_prefix.clone();
        loop {
            let page = self.tx.page(&key_prefix, &after, LINK_PAGE_SIZE)?;
            for (key, _) in &page {
                let name = String::from_utf8_lossy(&key[links.len()..]);
                if name != except && keys::repository_of_bin(&name).is_none() {
                    return Ok(true);
                }
            }
            match page.into_iter().last() {
                Some((last, _)) => after = last,
                None => return Ok(false),
            }
        }
    }

    fn change_usage(
        &mut self,
        prefix: &str,
        change: impl Fn(&mut pb::UsageRecord),
    ) -> io::Result<()> {
        let key = keys::usage(prefix);
        let mut usage = self.tx.get(&key)?.unwrap_or_default();
        change(&mut usage);
        if usage == pb::UsageRecord::default() {
            self.tx.delete(key)
        } else {
            self.tx.put(key, &usage)
        }
        Ok(())
    }

    /// Returns a refusal if the new content would exceed the quota of any enclosing prefix.
    pub fn check_quota(&self, new: &NewContent) -> io::Result<Option<Refusal>> {
        for prefix in ancestors(new.repository) {
            let settings = self.settings_of(prefix)?.unwrap_or_default();
            let max_bytes = settings.quota_bytes.filter(|limit| *limit > 0);
            let max_tags = settings.quota_tags.filter(|limit| *limit > 0);
            if max_bytes.is_none() && max_tags.is_none() {
                continue;
            }
            let usage = self.tx.get(keys::usage(prefix))?.unwrap_or_default();
            let mut bytes = 0;
            for (blob, size) in new.blobs.iter().filter(|_| max_bytes.is_some()) {
                if !self.is_linked_under(prefix, blob, "")? {
                    // Released builds wrap too. No receipt has such a size, so the push fails later.
                    bytes = size.wrapping_add(bytes);
                }
            }
            let mut tags = 0;
            for tag in new.tags.iter().filter(|_| max_tags.is_some()) {
                tags += u64::from(self.tag_record(new.repository, tag)?.is_none());
            }
            for (key, used, added, limit) in [
                (Key::Quota, usage.bytes, bytes, max_bytes),
                (Key::QuotaTags, usage.tags, tags, max_tags),
            ] {
                if let Some(limit) =
                    limit.filter(|limit| added > 0 && used.wrapping_add(added) > *limit)
                {
                    return Ok(Some(refusal::over_quota(prefix, key, (used, added), limit)));
                }
            }
        }
        Ok(None)
    }

    /// Runs one step of the backfill, in key order: first blobs with all their links, then tags.
    /// Each step is bounded, so that it cannot stall the log.
    pub fn backfill_usage(&mut self) -> Decision {
        let Some(mut walk) = self.tx.get(keys::USAGE_WALK)? else {
            return Ok(DONE);
        };
        let mut budget = BACKFILL_BATCH_SIZE;
        while budget > 0 {
            let next = self.tx.first(keys::LINKS, &walk.blob, 1)?;
            let Some((digest, _)) = next
                .first()
                .and_then(|(key, _)| keys::take_digest(&key[1..]))
            else {
                walk.blob = [keys::LINKS.prefix(), &[AFTER_ALL_NAMES]].concat().into();
                break;
            };
            budget = budget.saturating_sub(self.count_blob(&digest)?);
            walk.blob = [&keys::links(&digest)[..], &[AFTER_ALL_NAMES]]
                .concat()
                .into();
        }
        if budget > 0 {
            let tags = self.tx.first(keys::TAGS, &walk.tag, budget)?;
            let Some((last, _)) = tags.last() else {
                self.tx.delete(keys::USAGE_WALK);
                return Ok(DONE);
            };
            walk.tag = last.to_vec().into();
            for (key, _) in &tags {
                let name = key[1..].split(|byte| *byte == 0).next().unwrap_or_default();
                for prefix in ancestors(&String::from_utf8_lossy(name)) {
                    self.change_usage(prefix, |usage| usage.tags += 1)?;
                }
            }
        }
        self.tx.put(keys::USAGE_WALK, &walk);
        Ok(DONE)
    }

    /// Adds a blob to the usage of every prefix that links it, and returns its number of links.
    fn count_blob(&mut self, blob: &Digest) -> io::Result<usize> {
        let size = self.blob_record(blob)?.unwrap_or_default().size;
        let links = keys::links(blob);
        let found = self.tx.scan(&links)?;
        let names = found
            .iter()
            .map(|(key, _)| String::from_utf8_lossy(&key[links.len()..]).into_owned())
            .filter(|name| keys::repository_of_bin(name).is_none());
        let names: Vec<String> = names.collect();
        let prefixes: BTreeSet<&str> = names.iter().flat_map(|name| ancestors(name)).collect();
        for prefix in prefixes {
            self.change_usage(prefix, |usage| {
                usage.blobs += 1;
                usage.bytes = size.wrapping_add(usage.bytes);
            })?;
        }
        Ok(found.len())
    }
}
