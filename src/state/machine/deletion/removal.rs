//! The only code that deletes tags and manifests. It first consults the *guard*, the rules that
//! protect items that are on legal hold, pinned in the cache, immutable or still needed. It then
//! moves deleted manifests to the recycle bin.
//!
//! Cluster version 11 adds the recycle bin. Version 13 extends the guard, and saves in a deleted
//! tag's history whether it was pushed, imported or cached (its *provenance*).

use std::io;

use crate::model::fault::Fault;
use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::Apply;
use crate::state::machine::deletion::guard::{Cause, Deletion, Guarded};
use crate::state::machine::images::links::RepositoryManifest;
use crate::state::machine::images::provenance::{Provenance, tagged_at_ms};
use crate::state::machine::version::{
    VERSION_WITH_DELETION_GUARD, VERSION_WITH_PROVENANCE, VERSION_WITH_TAG_HISTORY_DETAILS,
};

/// The maximum number of a deleted manifest's referrers whose untagged time is restarted.
const MAX_REFERRERS: usize = 4096;

/// The cause, actor and time of a deletion.
#[derive(Clone, Copy, Default)]
pub struct Request<'a> {
    pub cause: Cause,
    pub actor: &'a str,
    pub at_ms: u64,
    /// The action to record in the tag's history, such as "expire". Empty for a plain deletion.
    pub history_action: &'a str,
}

impl Apply<'_> {
    /// Deletes an item unless the guard protects it. A nonexistent item counts as deleted.
    pub(super) fn delete(
        &mut self,
        repository: &RepositoryName,
        deletion: Deletion,
        request: Request,
    ) -> Guarded<()> {
        let protection = if self.supports(VERSION_WITH_DELETION_GUARD)? {
            self.protection(repository, deletion, request.cause)?
        } else {
            self.legacy_protection(repository, deletion, request.cause)?
        };
        if let Some(protection) = protection {
            return Ok(Err(protection));
        }
        let repository = repository.as_str();
        match deletion {
            Deletion::Tag(tag) => self.delete_tag_with_history(repository, tag, request)?,
            Deletion::Manifest(digest) if self.has_manifest(repository, digest)? => {
                self.remove_manifest(&RepositoryManifest { repository, digest }, request)?;
            }
            Deletion::Manifest(_) => {}
        }
        Ok(Ok(()))
    }

    /// Removes a tag and records the deletion in its history.
    fn delete_tag_with_history(
        &mut self,
        repository: &str,
        name: &Tag,
        request: Request,
    ) -> io::Result<()> {
        let tag = name.as_str();
        let Some(before) = self.tag_record(repository, tag)? else {
            return Ok(());
        };
        let mut tombstone = pb::TagRecord {
            index: self.index,
            actor: request.actor.to_owned(),
            moved_at_ms: if self.supports(VERSION_WITH_TAG_HISTORY_DETAILS)? {
                request.at_ms
            } else {
                0
            },
            how: request.history_action.to_owned(),
            ..Default::default()
        };
        if self.supports(VERSION_WITH_PROVENANCE)? {
            let before = self.migrated_tag(repository, before.clone())?;
            if let Ok(digest) = before.digest.parse() {
                // A signature tag that is deleted while its image exists is not restored with it.
                tombstone.detached = self.attached_to(repository, name, &digest)?.is_some();
            }
            tombstone.set_provenance(Provenance::of_tag(&before).into());
            tombstone.tagged_at_ms = Some(tagged_at_ms(&before).unwrap_or(0));
        }
        self.remove_tag(repository, tag, &before)?;
        self.append_history(repository, tag, &mut tombstone)?;
        if request.cause == Cause::Eviction {
            return Ok(());
        }
        self.emit_tag_event(repository, tag, &tombstone, &before.digest)
    }

    fn remove_manifest(
        &mut self,
        repo_manifest: &RepositoryManifest,
        request: Request,
    ) -> io::Result<()> {
        let RepositoryManifest { repository, digest } = *repo_manifest;
        for tag in self.tags_of(repository, digest, usize::MAX)? {
            if self.supports(VERSION_WITH_TAG_HISTORY_DETAILS)? {
                self.delete_tag_with_history(repository, &tag, request)?;
            } else if let Some(record) = self.tag_record(repository, tag.as_str())? {
                self.remove_tag(repository, tag.as_str(), &record)?;
            }
        }
        let is_recyclable = !self.is_internal(repository, digest)?
            && !self.is_disposable(repo_manifest, request.cause)?;
        if is_recyclable {
            self.move_to_recycle_bin(repo_manifest, request.actor)?;
        }
        self.release_attestations(repository, digest)?;
        let mut released = self.children(digest)?;
        let record = self.unlink_manifest(repo_manifest)?;
        // Without a recycle bin, a user's deletion is also the purge.
        if is_recyclable
            && self.is_manual_deletion
            && !self.tx.has(keys::binned(repository, digest))?
        {
            self.end_blob_access(repository, &record)?;
        }
        self.remove_parent_records(repo_manifest, &record);
        if let Ok(subject) = record.subject.parse::<Digest>() {
            self.tx.delete(keys::referrer(repository, &subject, digest));
        }
        // Children and referrers were in use until now, so their untagged time starts again.
        released.extend(self.digests_under(&keys::referrers(repository, digest), MAX_REFERRERS)?);
        for digest in &released {
            self.set_untagged_since(&RepositoryManifest { repository, digest }, 0)?;
        }
        Ok(())
    }

    /// Returns whether the manifest skips the recycle bin, because a pull fetches it again.
    fn is_disposable(&self, repo_manifest: &RepositoryManifest, cause: Cause) -> io::Result<bool> {
        if !self.supports(VERSION_WITH_PROVENANCE)? || Fault::KeepsImportsCached.is_injected() {
            let record = self.migrated_manifest(repo_manifest.repository, repo_manifest.digest)?;
            return Ok(record.is_some_and(|record| record.fetched));
        }
        Ok(
            self.is_cached(repo_manifest.repository, repo_manifest.digest)?
                && (cause == Cause::Eviction || self.is_cache(repo_manifest.repository)?),
        )
    }

    /// Sets the log time since which a manifest has been unreferenced. 0 clears it.
    pub(super) fn set_untagged_since(
        &mut self,
        repo_manifest: &RepositoryManifest,
        since_ms: u64,
    ) -> io::Result<()> {
        let key = keys::repository_manifest(repo_manifest.repository, repo_manifest.digest);
        let record = self.tx.get(&key)?;
        if let Some(mut record) = record.filter(|record| record.untagged_since_ms != since_ms) {
            record.untagged_since_ms = since_ms;
            self.tx.put(key, &record);
        }
        Ok(())
    }
}
