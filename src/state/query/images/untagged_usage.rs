//! Measures the untagged images under a prefix, which reads all of its manifests.

use std::collections::{HashMap, HashSet};
use std::io;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::space::UntaggedUse;
use crate::model::units;
use crate::state::keys;
use crate::state::query::view::View;
use crate::util::disk_io::may_block;

/// A quota error measures a prefix with at most this many blobs and tags.
const MAX_ITEMS_PER_ERROR: u64 = 20_000;

impl View {
    /// Returns `roots` and their dependents at any depth.
    fn reachable_from(
        &self,
        repository: &RepositoryName,
        mut roots: Vec<Digest>,
    ) -> io::Result<HashSet<Digest>> {
        let mut found = HashSet::new();
        while let Some(digest) = roots.pop() {
            if found.insert(digest.clone()) && self.has_manifest(repository, &digest)? {
                // The attestation of a build belongs to its index, and not to its subject.
                for dependent in self.dependents(repository, &digest)? {
                    if !self.is_build_attestation(repository, &dependent)? {
                        roots.push(dependent);
                    }
                }
                roots.extend(self.children_of(&digest)?);
            }
        }
        Ok(found)
    }

    /// Counts the untagged images under `prefix`, and the bytes that only they use.
    ///
    /// `budget` limits the work: the prefix's number of blobs and tags is subtracted from it.
    /// Returns `None` without measuring if the budget is too small.
    pub(crate) fn untagged_use(
        &self,
        prefix: &str,
        budget: &mut u64,
    ) -> io::Result<Option<UntaggedUse>> {
        let usage = self.usage(prefix)?;
        let Some(left) = budget.checked_sub(usage.blobs + usage.tags) else {
            return Ok(None);
        };
        *budget = left;
        let mut images = 0;
        let mut repositories = Vec::new();
        for repository in self.repositories_under(&prefix.parse().map_err(io::Error::other)?)? {
            let found = self.untagged(&repository)?.into_iter();
            let untagged = Vec::from_iter(found.map(|manifest| manifest.digest));
            images += untagged.len() as u64;
            repositories.push((repository, untagged));
        }
        if images == 0 {
            return Ok(Some(UntaggedUse::default()));
        }
        let mut sizes = HashMap::<String, u64>::new();
        for (repository, untagged) in repositories {
            let (mut unneeded, all) = (
                self.reachable_from(&repository, untagged)?,
                self.held_manifests(&repository)?,
            );
            // A part of an untagged image may have a tag, or belong to another image too.
            let mut needed = Vec::new();
            for (digest, _) in all.iter().filter(|_| !unneeded.is_empty()) {
                if !unneeded.contains(digest)
                    || self.has_any(keys::tags_of(repository.as_str(), digest))?
                {
                    needed.push(digest.clone());
                }
            }
            unneeded = &unneeded - &self.reachable_from(&repository, needed)?;
            // A blob's size becomes 0, and stays 0, once any needed manifest references it.
            for (digest, _) in all {
                for blob in self.manifest_record(&digest)?.unwrap_or_default().blobs {
                    *sizes.entry(blob.digest).or_insert(blob.size) *=
                        u64::from(unneeded.contains(&digest));
                }
            }
        }
        Ok(Some(UntaggedUse {
            images,
            bytes: sizes.into_values().fold(0, u64::saturating_add),
        }))
    }

    /// Returns the end of a quota error, about the untagged images under the quota with the least room.
    pub(crate) fn untagged_hint(&self, repository: &RepositoryName) -> io::Result<String> {
        let mut rooms = Vec::new();
        for (prefix, quota) in self.byte_quotas(repository)? {
            rooms.push((quota.saturating_sub(self.usage(prefix)?.bytes), prefix));
        }
        let Some((_, prefix)) = rooms.into_iter().min() else {
            return Ok(String::new());
        };
        let mut budget = MAX_ITEMS_PER_ERROR;
        let share = match may_block(|| self.untagged_use(prefix, &mut budget))? {
            Some(UntaggedUse { bytes: 0, .. }) => return Ok(String::new()),
            Some(UntaggedUse { images, bytes }) => {
                format!("{images} untagged image(s) use {}", units::bytes(bytes))
            }
            None => "untagged images count too".to_owned(),
        };
        Ok(format!(
            "; {share}: list them with `roadstead retention plan '{prefix}'`"
        ))
    }
}
