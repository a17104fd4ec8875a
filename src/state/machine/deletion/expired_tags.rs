//! Applies tag retention: deletes tags that match no retention rule, and the images they leave
//! unreferenced. The retention job selects the tags, and this module checks them again.
//!
//! Invariants:
//! - A tag is deleted only if neither it nor the retention rules changed since it was selected.
//! - A manifest is deleted only if an expired tag led to it and nothing else references it.
//!
//! The policy's `keep` setting holds the retention rules. Each deletion must also pass the *guard*,
//! which refuses items that are on legal hold, pinned in the cache, immutable or still needed.

use std::io;

use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::policy::Effective;
use crate::model::proto::state::v1 as pb;
use crate::model::wire::Wire;
use crate::state::json_records::RetentionRun;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::deletion::guard::{Cause, Deletion, Guarded};
use crate::state::machine::deletion::removal::Request;
use crate::state::machine::deletion::untagged::MAX_BLOBS_PER_ENTRY;
use crate::state::machine::images::links::RepositoryManifest;
use crate::state::machine::refusal;
use crate::state::machine::version::VERSION_WITH_DELETION_GUARD;

/// The maximum number of tags, and of manifests, per log entry, so that it applies quickly.
pub const MAX_EXPIRED_PER_ENTRY: usize = 100;
/// The maximum number of referrers, such as signatures, that expire with one manifest.
const MAX_REFERRERS: usize = 1000;

/// Marks a tag history entry as a deletion by retention.
const HISTORY_ACTION: &str = "expire";

impl Apply<'_> {
    pub(crate) fn record_retention_run(&mut self, record: &pb::RecordRetentionRun) -> Decision {
        let prefix = &record.prefix;
        match record.run.clone().map(RetentionRun::from_wire) {
            Some(run) => self.tx.put(keys::retention_run(prefix), &run),
            None => self.tx.delete(keys::retention_run(prefix)),
        }
        Ok(DONE)
    }

    pub(crate) fn confirm_retention_rule(
        &mut self,
        confirm: &pb::ConfirmRetentionRule,
    ) -> Decision {
        let pb::ConfirmRetentionRule { prefix, keep } = confirm;
        let current = self.settings_of(prefix)?.and_then(|settings| settings.keep);
        if current.is_some_and(|current| current.as_str() == keep) {
            self.tx.delete(keys::unconfirmed_rule(prefix));
        }
        Ok(DONE)
    }

    pub fn expire_tags(&mut self, expire: &pb::ExpireTags) -> Decision {
        let Ok(repository) = expire.repository.parse::<RepositoryName>() else {
            return Err(refusal::not_a("repository name").into());
        };
        if expire.tags.len() > MAX_EXPIRED_PER_ENTRY
            || expire.manifests.len() > MAX_EXPIRED_PER_ENTRY
        {
            return Err(refusal::too_many_expired(MAX_EXPIRED_PER_ENTRY, "tags").into());
        }
        let policy = self.policy(&(&repository).into())?;
        let is_paused = self.cluster()?.collection_pause.is_some();
        // Older cluster versions skip silently where newer ones refuse.
        let reports_refusals = self.supports(VERSION_WITH_DELETION_GUARD)?;
        if is_paused || policy.keep.value.as_str() != expire.keep {
            return match (reports_refusals, is_paused) {
                (false, _) => Ok(DONE),
                (true, true) => Err(refusal::retention_paused().into()),
                (true, false) => Err(refusal::retention_changed().into()),
            };
        }
        let request = Request {
            cause: Cause::Policy,
            actor: &expire.actor,
            at_ms: expire.at_ms,
            history_action: HISTORY_ACTION,
        };
        self.atomically(|apply| {
            for candidate in &expire.tags {
                if let Err(protection) =
                    apply.expire_tag(&repository, &policy, candidate, request)?
                    && reports_refusals
                {
                    return Err(protection.into());
                }
            }
            let mut blobs = 0;
            for digest in expire.manifests.iter().flat_map(|digest| digest.parse()) {
                let repo_manifest = RepositoryManifest {
                    repository: repository.as_str(),
                    digest: &digest,
                };
                if apply.has_expired(&repo_manifest)? && blobs < MAX_BLOBS_PER_ENTRY {
                    blobs += apply.expire_manifest(&repository, &digest, request)?;
                }
            }
            Ok(DONE)
        })
    }

    /// Deletes a tag unless it has changed since it was selected, or has been pulled since then
    /// under rules that consider pulls.
    fn expire_tag(
        &mut self,
        repository: &RepositoryName,
        policy: &Effective,
        candidate: &pb::DueTag,
        request: Request,
    ) -> Guarded<()> {
        let name = repository.as_str();
        let (Ok(tag), Some(record)) = (
            candidate.tag.parse::<Tag>(),
            self.tag_record(name, &candidate.tag)?,
        ) else {
            return Ok(Ok(()));
        };
        let Ok(digest) = &record.digest.parse::<Digest>() else {
            return Ok(Ok(()));
        };
        let key = keys::repository_manifest(name, digest);
        let manifest = self.tx.get(&key)?.unwrap_or_default();
        let was_pulled = manifest.pulled_at_ms > candidate.pulled_at_ms;
        let counts_pulls = policy.keep.value.has_pull_rule();
        let is_unchanged = record.index == candidate.index && !(counts_pulls && was_pulled);
        if !is_unchanged {
            return Ok(Ok(()));
        }
        let deleted = self.delete(repository, Deletion::Tag(&tag), request)?;
        let repository = name;
        self.mark_expired(&RepositoryManifest { repository, digest })?;
        Ok(deleted)
    }

    fn has_expired(&self, repo_manifest: &RepositoryManifest) -> io::Result<bool> {
        let key = keys::repository_manifest(repo_manifest.repository, repo_manifest.digest);
        let record = self.tx.get(&key)?;
        Ok(record.is_some_and(|record| record.expired))
    }

    /// Marks a manifest as expired, unless something still references it.
    fn mark_expired(&mut self, repo_manifest: &RepositoryManifest) -> io::Result<()> {
        if self.is_needed(repo_manifest.repository, repo_manifest.digest)? {
            return Ok(());
        }
        let key = keys::repository_manifest(repo_manifest.repository, repo_manifest.digest);
        let record = self.tx.get(&key)?;
        if let Some(mut record) = record.filter(|record| !record.expired) {
            record.expired = true;
            self.tx.put(key, &record);
        }
        Ok(())
    }

    /// Deletes a manifest if the guard allows it, and marks its dependents as expired.
    /// Returns the number of blob references released.
    fn expire_manifest(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        request: Request,
    ) -> io::Result<usize> {
        let name = repository.as_str();
        let mut released = self.dependents(name, digest, MAX_REFERRERS)?;
        let blobs = self.manifest_record(digest)?.blobs.len();
        if self
            .delete(repository, Deletion::Manifest(digest), request)?
            .is_err()
        {
            return Ok(0);
        }
        for (tag, artifact) in self.attached_tags(name, digest)? {
            if !self.supports(VERSION_WITH_DELETION_GUARD)?
                || self
                    .delete(repository, Deletion::Tag(&tag), request)?
                    .is_err()
            {
                released.retain(|digest| *digest != artifact);
            }
        }
        for digest in &released {
            self.mark_expired(&RepositoryManifest {
                repository: name,
                digest,
            })?;
        }
        Ok(blobs)
    }
}
