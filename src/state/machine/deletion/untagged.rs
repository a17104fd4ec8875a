//! Expires untagged manifests in two phases. The first command marks a manifest with the current
//! *log time* (the clock that the leader advances through the log), and a later one deletes it. The
//! leader's retention job decides when enough time has passed, and this module checks the other
//! conditions again.
//!
//! Invariants:
//! - A manifest is retained if it has a tag, a parent index, or a `subject` in the repository. A
//!   build attestation expires with its last index, whatever its subject.
//! - The period restarts if the manifest is pushed again, referenced or reported as in use in the meantime.
//! - A tag that is attached to an expired image passes the guard like any automatic deletion.

use std::io;

use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::deletion::guard::{Cause, Deletion};
use crate::state::machine::deletion::removal::Request;
use crate::state::machine::images::links::RepositoryManifest;
use crate::state::machine::refusal;

/// The maximum number of manifests per log entry, so that it applies quickly.
pub const MAX_UNTAGGED_PER_ENTRY: usize = 100;
/// Roughly the maximum number of blob references that one entry releases. Later entries delete the
/// remaining manifests.
pub(crate) const MAX_BLOBS_PER_ENTRY: usize = 4096;
/// The actor that is recorded for deletions by policy.
const POLICY_ACTOR: &str = "roadstead";

impl Apply<'_> {
    pub fn expire_untagged(&mut self, expire: &pb::ExpireUntagged) -> Decision {
        self.expire_manifests(expire, None)
    }

    pub(in crate::state::machine) fn expire_images(
        &mut self,
        expire: &pb::ExpireImages,
    ) -> Decision {
        let untagged = pb::ExpireUntagged {
            repository: expire.repository.clone(),
            manifests: expire.manifests.clone(),
            days: expire.days,
        };
        self.expire_manifests(&untagged, Some(expire.at_ms))
    }

    /// `tags_at_ms` is the time at which attached tags are deleted, or `None` to keep them.
    fn expire_manifests(
        &mut self,
        expire: &pb::ExpireUntagged,
        tags_at_ms: Option<u64>,
    ) -> Decision {
        let Ok(repository) = expire.repository.parse::<RepositoryName>() else {
            return Err(refusal::not_a("repository name").into());
        };
        if expire.manifests.len() > MAX_UNTAGGED_PER_ENTRY {
            return Err(refusal::too_many_expired(MAX_UNTAGGED_PER_ENTRY, "manifests").into());
        }
        let cluster = self.cluster()?;
        let policy = self.policy(&(&repository).into())?;
        let is_policy_unchanged = expire.days > 0 && policy.untagged_days.value == expire.days;
        if cluster.collection_pause.is_some() || !is_policy_unchanged {
            return Ok(DONE);
        }
        let now_ms = self.log_time_ms()?.max(1);
        let mut blobs = 0;
        for untagged in &expire.manifests {
            let Ok(digest) = untagged.digest.parse::<Digest>() else {
                continue;
            };
            let repo_manifest = RepositoryManifest {
                repository: repository.as_str(),
                digest: &digest,
            };
            let key = keys::repository_manifest(repo_manifest.repository, repo_manifest.digest);
            let Some(record) = self.tx.get(&key)? else {
                continue;
            };
            let since_ms = record.untagged_since_ms;
            let manifest = Deletion::Manifest(&digest);
            if self.is_needed(repo_manifest.repository, &digest)?
                || self
                    .check_reports(&repository, manifest, &digest)?
                    .is_some()
            {
                self.set_untagged_since(&repo_manifest, 0)?;
            } else if since_ms == 0 {
                self.set_untagged_since(&repo_manifest, now_ms)?;
            } else if since_ms == untagged.since_ms && blobs < MAX_BLOBS_PER_ENTRY {
                let mut count = self.manifest_record(&digest)?.blobs.len();
                for attestation in self.attestations_to_delete(repository.as_str(), &digest)? {
                    count += self.manifest_record(&attestation)?.blobs.len().max(1);
                }
                if self
                    .expire_image(&repository, &digest, tags_at_ms)?
                    .is_some()
                {
                    blobs += count;
                }
            }
        }
        Ok(DONE)
    }

    /// Deletes an untagged manifest with its build attestations. Returns the attached tags that were
    /// deleted with them, or `None` if the manifest is protected.
    pub(crate) fn expire_image(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        tags_at_ms: Option<u64>,
    ) -> io::Result<Option<Vec<Tag>>> {
        let attestations = self.attestations_to_delete(repository.as_str(), digest)?;
        let Some(mut tags) = self.expire_with_tags(repository, digest, tags_at_ms)? else {
            return Ok(None);
        };
        for attestation in &attestations {
            let deleted = self.expire_with_tags(repository, attestation, tags_at_ms)?;
            tags.extend(deleted.unwrap_or_default());
        }
        Ok(Some(tags))
    }

    fn expire_with_tags(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        tags_at_ms: Option<u64>,
    ) -> io::Result<Option<Vec<Tag>>> {
        let mut attached = match tags_at_ms {
            Some(_) => self.attached_tags(repository.as_str(), digest)?,
            None => Vec::new(),
        };
        // This repository may hold the signatures for the other one (`COSIGN_REPOSITORY`).
        if !attached.is_empty() && !self.is_only_in(repository, digest)? {
            attached.clear();
        }
        let mut request = Request {
            cause: Cause::Policy,
            actor: POLICY_ACTOR,
            ..Request::default()
        };
        if self
            .delete(repository, Deletion::Manifest(digest), request)?
            .is_err()
        {
            return Ok(None);
        }
        (request.at_ms, request.history_action) = (tags_at_ms.unwrap_or(0), "expire");
        let mut deleted = Vec::new();
        for (tag, _) in attached {
            if self
                .delete(repository, Deletion::Tag(&tag), request)?
                .is_ok()
            {
                deleted.push(tag);
            }
        }
        Ok(Some(deleted))
    }
}
