//! The recycle bin: deleted manifests stay restorable for the period that the policy sets.
//!
//! A deleted manifest moves to a hidden repository, `REPOSITORY/_bin`. Links, replication and
//! garbage collection treat it like any other manifest, but clients cannot see it.
//!
//! Recycle bins exist from cluster version 11 on. From version 13 on, a restore also brings back an
//! item's *provenance* (whether it was pushed, imported or cached). A *link* permits one repository
//! to read one blob, and *binned* means in the recycle bin.
//!
//! Invariants:
//! - A manifest in the recycle bin retains all of its blobs, and is restored with them.
//! - An undelete never overwrites a tag that has been pushed again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::model::fault::Fault;
use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::images::links::{RepositoryManifest, blobs, digests, set_demand};
use crate::state::machine::images::provenance::{Provenance, tagged_at_ms};
use crate::state::machine::images::tags::immutable_tag_refusal;
use crate::state::machine::images::usage::NewContent;
use crate::state::machine::refusal::{self, Refusal, invalid};
use crate::state::machine::version::{VERSION_WITH_MERGED_BIN_ENTRIES, VERSION_WITH_RECYCLE_BIN};

/// The maximum number of manifests, and of tags, per log entry, so that it applies quickly.
pub const MAX_RECYCLED_PER_ENTRY: usize = 100;

/// A tag, its new digest, and the digest that it must have now (`None` for an undelete).
type TagMove = (Tag, Digest, Option<Digest>);

fn parse(restore: &pb::Restore) -> Result<(RepositoryName, Vec<Digest>, Vec<TagMove>), Refusal> {
    if restore.manifests.len() > MAX_RECYCLED_PER_ENTRY
        || restore.tags.len() > MAX_RECYCLED_PER_ENTRY
    {
        return Err(refusal::too_many_restored(MAX_RECYCLED_PER_ENTRY));
    }
    let manifests = restore.manifests.iter().map(|digest| digest.parse());
    let manifests = manifests.collect::<Result<_, _>>().map_err(invalid)?;
    let mut moves = Vec::new();
    for tag_move in &restore.tags {
        let from = Some(&tag_move.from).filter(|from| !from.is_empty());
        let from = from.map(|from| from.parse()).transpose().map_err(invalid)?;
        let tag = tag_move.tag.parse().map_err(invalid)?;
        moves.push((tag, tag_move.to.parse().map_err(invalid)?, from));
    }
    let repository = restore.repository.parse().map_err(invalid)?;
    Ok((repository, manifests, moves))
}

impl Apply<'_> {
    /// Copies a manifest into the recycle bin before its deletion, if the policy enables the bin.
    pub(super) fn move_to_recycle_bin(
        &mut self,
        repo_manifest: &RepositoryManifest,
        actor: &str,
    ) -> io::Result<()> {
        let Ok(repository) = repo_manifest.repository.parse::<RepositoryName>() else {
            return Ok(());
        };
        let record = self
            .migrated_manifest(repo_manifest.repository, repo_manifest.digest)?
            .unwrap_or_default();
        let days = self.policy(&(&repository).into())?.bin_days.value;
        if !self.supports(VERSION_WITH_RECYCLE_BIN)? || days == 0 {
            return Ok(());
        }
        // An earlier copy in the bin may have blobs that this one lacks, so the two are merged.
        if !self.supports(VERSION_WITH_MERGED_BIN_ENTRIES)? {
            self.purge_from_bin(repo_manifest)?;
        }
        let bin = keys::bin_of(repo_manifest.repository);
        let binned = RepositoryManifest {
            repository: &bin,
            digest: repo_manifest.digest,
        };
        self.copy_manifest_into(&binned, record, &repository)?;
        let manifest = self.manifest_record(repo_manifest.digest)?;
        let record = pb::BinnedRecord {
            index: self.index,
            at_ms: self.log_time_ms()?,
            actor: actor.to_owned(),
            bytes: manifest.blobs.iter().map(|blob| blob.size).sum(),
            // A referrer that is deleted while its subject exists is not restored with the subject.
            // Neither is the attestation of a build, which is restored with its index.
            detached: self.supports(VERSION_WITH_MERGED_BIN_ENTRIES)?
                && self
                    .subject(repo_manifest.repository, repo_manifest.digest)?
                    .is_some()
                || self.belongs_to_index(repo_manifest.repository, repo_manifest.digest)?,
        };
        let key = keys::binned(repo_manifest.repository, repo_manifest.digest);
        self.tx.put(key, &record);
        Ok(())
    }

    /// Adds a manifest to `repo_manifest.repository`, with the blob links that `record` describes
    /// and the replication policy of `repository`. Merges it with any existing record.
    fn copy_manifest_into(
        &mut self,
        repo_manifest: &RepositoryManifest,
        mut record: pb::RepositoryManifestRecord,
        repository: &RepositoryName,
    ) -> io::Result<()> {
        set_demand(&mut record, &self.policy(&repository.into())?.demand());
        let absent = digests(&record.absent);
        let links = self.link_manifest(repo_manifest, record.clone(), &absent)?;
        if self.supports(VERSION_WITH_MERGED_BIN_ENTRIES)?
            && let Some(mut merged) =
                self.migrated_manifest(repo_manifest.repository, repo_manifest.digest)?
        {
            merged.set_provenance(
                Provenance::of_manifest(&merged)
                    .max(Provenance::of_manifest(&record))
                    .into(),
            );
            merged.fetched &= record.fetched;
            merged.pulled_at_ms = merged.pulled_at_ms.max(record.pulled_at_ms);
            self.tx.put(
                keys::repository_manifest(repo_manifest.repository, repo_manifest.digest),
                &merged,
            );
        }
        let manifest = self.manifest_record(repo_manifest.digest)?;
        for blob in blobs(&manifest).filter(|blob| links.is_linked(blob)) {
            self.change_placement(&blob, |apply| apply.count_demand(&blob, &links))?;
        }
        Ok(())
    }

    /// Permanently deletes a manifest from the recycle bin. Returns whether it was there.
    fn purge_from_bin(&mut self, repo_manifest: &RepositoryManifest) -> io::Result<bool> {
        let key = keys::binned(repo_manifest.repository, repo_manifest.digest);
        if !self.tx.has(&key)? {
            return Ok(false);
        }
        self.tx.delete(key);
        let repository = &keys::bin_of(repo_manifest.repository);
        let digest = repo_manifest.digest;
        self.unlink_manifest(&RepositoryManifest { repository, digest })?;
        Ok(true)
    }

    /// Restores manifests from the recycle bin and sets tags, for an undelete or a rollback.
    /// All checks run before the first write.
    pub fn restore(&mut self, restore: &pb::Restore) -> Decision {
        let (repository, manifests, moves) = parse(restore)?;
        self.check_not_frozen(repository.as_str())?;
        let name = repository.as_str();
        let mut missing = Vec::new();
        for digest in &manifests {
            // A pull may have cached the manifest again without its blobs, which the bin still has.
            let is_binned = self.tx.has(keys::binned(name, digest))?;
            if self.has_manifest(name, digest)?
                && !(is_binned && self.supports(VERSION_WITH_MERGED_BIN_ENTRIES)?)
            {
                continue;
            }
            if !is_binned {
                return Err(refusal::not_in_bin(name, digest).into());
            }
            missing.push(digest);
        }
        let mut tags_to_move = Vec::new();
        for (tag, to, from) in &moves {
            if self.should_move_tag(&repository, (tag, to, from.as_ref()), &manifests)? {
                tags_to_move.push((tag, to));
            }
        }
        let mut content = NewContent::of(name);
        for digest in &missing {
            content.add(&self.manifest_record(digest)?);
        }
        content.tags = tags_to_move.iter().map(|(tag, _)| tag.as_str()).collect();
        if let Some(refusal) = self.check_quota(&content)? {
            return Err(refusal.into());
        }
        for digest in missing {
            self.restore_from_bin(&repository, digest)?;
        }
        for (tag, to) in tags_to_move {
            let mut tag_record = pb::TagRecord {
                digest: to.to_string(),
                moved_at_ms: restore.at_ms,
                actor: restore.actor.clone(),
                // The action that the tag's history shows, such as "rollback".
                how: restore.how.clone(),
                ..Default::default()
            };
            if self.supports(VERSION_WITH_MERGED_BIN_ENTRIES)? {
                self.clear_internal(name, to)?;
                self.restore_provenance(name, tag, &mut tag_record)?;
                if Provenance::of_tag(&tag_record) != Provenance::Cached {
                    self.adopt(name, vec![to.clone()])?;
                }
            }
            self.move_tag(name, tag, tag_record)?;
            self.cancel_expiry(name, to)?;
        }
        Ok(DONE)
    }

    /// Gives an undeleted tag its former provenance and time. A rollback counts as a push.
    fn restore_provenance(
        &self,
        repository: &str,
        tag: &Tag,
        record: &mut pb::TagRecord,
    ) -> io::Result<()> {
        record.set_provenance(pb::Provenance::Pushed);
        if record.how != "rollback"
            && let [.., last, tombstone] = &self.history(repository, tag.as_str())?[..]
            && tombstone.digest.is_empty()
        {
            // Deletions before cluster version 13 did not save these fields.
            let source = if tombstone.tagged_at_ms.is_some() {
                tombstone
            } else {
                last
            };
            let source = self.migrated_tag(repository, source.clone())?;
            record.set_provenance(Provenance::of_tag(&source).into());
            record.tagged_at_ms = Some(tagged_at_ms(&source).unwrap_or(0));
            record.checked_at_ms = last.checked_at_ms;
        }
        Ok(())
    }

    /// Cancels the expiry of a manifest that has been tagged again.
    fn cancel_expiry(&mut self, repository: &str, digest: &Digest) -> io::Result<()> {
        let key = keys::repository_manifest(repository, digest);
        let record = self.tx.get(&key)?;
        if let Some(mut record) = record {
            record.untagged_since_ms = 0;
            record.expired = false;
            self.tx.put(key, &record);
        }
        Ok(())
    }

    /// Returns whether a tag must be set to `to`, or a refusal if the move is not allowed. An
    /// undelete skips a tag that has been pushed again.
    fn should_move_tag(
        &self,
        repository: &RepositoryName,
        (tag, to, from): (&Tag, &Digest, Option<&Digest>),
        restored: &[Digest],
    ) -> Decision<bool> {
        let exists = restored.contains(to)
            || self
                .tx
                .has(keys::repository_manifest(repository.as_str(), to))?;
        if !exists {
            return Err(refusal::target_gone(repository, to).into());
        }
        let current = self.tag_record(repository.as_str(), tag.as_str())?;
        let current = current.map(|current| current.digest);
        let Some(from) = from else {
            return Ok(current.is_none());
        };
        if current != Some(from.to_string()) {
            let refusal = match current {
                Some(current) => refusal::tag_moved(tag, current),
                None => refusal::tag_gone(tag),
            };
            return Err(refusal.into());
        }
        if from == to {
            return Ok(false);
        }
        let policy = self.policy(&repository.into())?;
        Ok(immutable_tag_refusal(&policy, tag, &from.to_string()).map_or(Ok(true), Err)?)
    }

    /// Moves a manifest from the recycle bin back into its repository.
    fn restore_from_bin(&mut self, repository: &RepositoryName, digest: &Digest) -> io::Result<()> {
        let bin = keys::bin_of(repository.as_str());
        let key = keys::repository_manifest(&bin, digest);
        let record = self.tx.get(&key)?.unwrap_or_default();
        let repo_manifest = RepositoryManifest {
            repository: repository.as_str(),
            digest,
        };
        let (pushed_at_ms, pulled_at_ms) = (record.pushed_at_ms, record.pulled_at_ms);
        self.copy_manifest_into(&repo_manifest, record, repository)?;
        if self.supports(VERSION_WITH_MERGED_BIN_ENTRIES)? {
            // The repository's record was deleted with its last manifest.
            let key = keys::repository(repo_manifest.repository);
            let mut times = self.tx.get(&key)?.unwrap_or_default();
            times.pushed_at_ms = times.pushed_at_ms.max(pushed_at_ms);
            times.pulled_at_ms = times.pulled_at_ms.max(pulled_at_ms);
            self.tx.put(key, &times);
        }
        self.purge_from_bin(&repo_manifest)?;
        let manifest = self.manifest_record(digest)?;
        let children = manifest.children.iter().flat_map(|child| child.parse());
        self.add_parent_records(&repo_manifest, &children.collect::<BTreeSet<_>>());
        if let Ok(subject) = manifest.subject.parse::<Digest>() {
            let key = keys::referrer(repo_manifest.repository, &subject, digest);
            self.tx.mark(key);
        }
        Ok(())
    }

    /// Permanently deletes manifests from the recycle bin, except for those that are protected or
    /// were deleted again after the command was proposed. Only a user can purge a reported image.
    pub fn empty_bin(&mut self, empty: &pb::EmptyBin) -> Decision {
        let Ok(repository) = empty.repository.parse::<RepositoryName>() else {
            return Err(refusal::not_a("repository name").into());
        };
        if empty.manifests.len() > MAX_RECYCLED_PER_ENTRY {
            return Err(refusal::too_many_purged(MAX_RECYCLED_PER_ENTRY).into());
        }
        let days = self.policy(&(&repository).into())?.bin_days.value;
        let is_paused = self.cluster()?.collection_pause.is_some();
        // A nonzero `days` marks an automatic purge, which yields to a pause or a longer period.
        if empty.days > 0 && (is_paused || days > empty.days)
            || self.frozen_by(repository.as_str())?.is_some()
        {
            return Ok(DONE);
        }
        let mut reported = BTreeMap::new();
        if empty.days > 0 && !Fault::PurgesReportedImages.is_injected() {
            let digests = empty
                .manifests
                .iter()
                .flat_map(|binned| binned.digest.parse());
            reported = self.reported_among(repository.as_str(), &Vec::from_iter(digests))?;
        }
        for binned in &empty.manifests {
            let Ok(digest) = &binned.digest.parse::<Digest>() else {
                continue;
            };
            let key = keys::binned(repository.as_str(), digest);
            let record = self.tx.get(&key)?;
            if record.is_some_and(|record| record.index == binned.index)
                && !reported.contains_key(digest)
                && self.purge_protection(&repository, digest)?.is_none()
            {
                let (repository, manifest) = (repository.as_str(), self.manifest_record(digest)?);
                self.purge_from_bin(&RepositoryManifest { repository, digest })?;
                // An automatic purge must not fail a push that has found one of the blobs (I12).
                if empty.days == 0 {
                    self.end_blob_access(repository, &manifest)?;
                }
            }
        }
        Ok(DONE)
    }
}
