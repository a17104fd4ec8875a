//! Applies commands that delete tags, manifests and blobs. Deleting a manifest also removes its
//! tags and blob links from the repository.
//!
//! Every tag or manifest deletion must pass the *deletion guard*, which refuses items that are on
//! legal hold, pinned in the cache, immutable or still needed. A blob *link* permits one repository
//! to read one blob.

use std::io;

use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::proto::state::v1 as pb;
use crate::model::webhook::Kind;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::deletion::guard::{Cause, Deletion};
use crate::state::machine::deletion::removal::Request;
use crate::state::machine::images::links::blobs;
use crate::state::machine::images::tags::is_precondition_met;
use crate::state::machine::refusal;
use crate::state::machine::version;
use crate::state::machine::version::VERSION_WITH_BATCHED_DELETIONS;

/// The maximum number of tags and manifests that one log entry deletes, so that it applies quickly.
pub const MAX_DELETE_STEPS: usize = 100;

impl Apply<'_> {
    pub fn delete_tag(&mut self, delete: &pb::DeleteTag) -> Decision {
        let (Ok(repository), Ok(tag)) = (
            delete.repository.parse::<RepositoryName>(),
            delete.tag.parse::<Tag>(),
        ) else {
            return Err(refusal::not_a("repository name and tag").into());
        };
        let Some(record) = self.tag_record(repository.as_str(), tag.as_str())? else {
            return Err(refusal::unknown_tag(&tag).into());
        };
        let precondition_failed = delete
            .precondition
            .as_ref()
            .is_some_and(|p| !is_precondition_met(p, Some(&record.digest)));
        if precondition_failed {
            return Err(refusal::tag_differs(&tag, &record.digest).into());
        }
        let request = Request {
            cause: Cause::RegistryApi,
            actor: &delete.actor,
            at_ms: delete.at_ms,
            history_action: "",
        };
        self.delete_or_refuse(&repository, Deletion::Tag(&tag), request)
    }

    pub fn delete_manifest(&mut self, delete: &pb::DeleteManifest) -> Decision {
        let (Ok(repository), Ok(digest)) = (
            delete.repository.parse::<RepositoryName>(),
            delete.digest.parse::<Digest>(),
        ) else {
            return Err(refusal::not_a("repository name and digest").into());
        };
        let name = repository.as_str();
        if !self.tx.has(keys::repository_manifest(name, &digest))? {
            return Err(refusal::unknown_manifest(&digest).into());
        }
        let precondition_failed = delete
            .precondition
            .as_ref()
            .is_some_and(|p| !is_precondition_met(p, Some(&delete.digest)));
        if precondition_failed {
            return Err(refusal::manifest_differs(&digest).into());
        }
        if self.supports(VERSION_WITH_BATCHED_DELETIONS)?
            && self.tags_of(name, &digest, MAX_DELETE_STEPS + 1)?.len() > MAX_DELETE_STEPS
        {
            return Err(refusal::too_many_tags(&digest, MAX_DELETE_STEPS).into());
        }
        let request = Request {
            cause: Cause::RegistryApi,
            actor: &delete.actor,
            at_ms: delete.at_ms,
            history_action: "",
        };
        let attestations = self.attestations_to_delete(name, &digest)?;
        self.atomically(|apply| {
            apply.delete_or_refuse(&repository, Deletion::Manifest(&digest), request)?;
            let cause = Cause::Policy;
            for attestation in attestations.iter().map(Deletion::Manifest) {
                if apply.protection(&repository, attestation, cause)?.is_none() {
                    let request = Request { cause, ..request };
                    apply.delete_or_refuse(&repository, attestation, request)?;
                }
            }
            Ok(DONE)
        })
    }

    /// Executes one batch of a multi-step deletion. If any step is refused, nothing is deleted.
    pub fn delete_images(&mut self, delete: &pb::DeleteImages) -> Decision {
        if delete.steps.len() > MAX_DELETE_STEPS {
            return Err(refusal::too_many_deleted(MAX_DELETE_STEPS).into());
        }
        self.atomically(|apply| {
            for step in &delete.steps {
                apply.delete_step(delete, step)?;
            }
            Ok(DONE)
        })
    }

    fn delete_step(&mut self, delete: &pb::DeleteImages, step: &pb::DeleteStep) -> Decision {
        let (Ok(repository), Ok(digest), Ok(tag)) = (
            delete.repository.parse::<RepositoryName>(),
            step.digest.parse::<Digest>(),
            (!step.tag.is_empty())
                .then(|| step.tag.parse::<Tag>())
                .transpose(),
        ) else {
            return Err(refusal::bad_delete_step().into());
        };
        let deletion = tag
            .as_ref()
            .map_or(Deletion::Manifest(&digest), Deletion::Tag);
        let has_changed = match deletion {
            Deletion::Tag(_) => self
                .target(&repository, deletion)?
                .is_some_and(|current| current != digest),
            Deletion::Manifest(_) => !self.tags_of(repository.as_str(), &digest, 1)?.is_empty(),
        };
        if has_changed {
            return Err(refusal::tags_changed(&repository, &digest).into());
        }
        self.is_manual_deletion = step.cause() != Cause::Eviction;
        let request = Request {
            cause: step.cause(),
            actor: &delete.actor,
            at_ms: delete.at_ms,
            history_action: "",
        };
        self.delete_or_refuse(&repository, deletion, request)
    }

    /// Deletes an item and notifies webhooks, except for cache evictions and the registry's own
    /// scan reports.
    ///
    /// For a manifest, call it within [`Self::atomically`]: the event needs the manifest's record,
    /// so it is written before the guard decides.
    fn delete_or_refuse(
        &mut self,
        repository: &RepositoryName,
        deletion: Deletion,
        request: Request,
    ) -> Decision {
        if let Deletion::Manifest(digest) = deletion
            && request.cause != Cause::Eviction
            && !self.is_internal(repository.as_str(), digest)?
            && self.has_manifest(repository.as_str(), digest)?
            && (self.tags_of(repository.as_str(), digest, 1)?.is_empty()
                || self.supports(version::VERSION_WITH_MANIFEST_EVENTS)?)
        {
            self.event(pb::EventRecord {
                kind: Kind::Delete.as_str().to_owned(),
                repository: repository.to_string(),
                digest: digest.to_string(),
                actor: request.actor.to_owned(),
                at_ms: request.at_ms,
                region: self.proposer_region()?,
                ..pb::EventRecord::default()
            })?;
        }
        self.delete(repository, deletion, request)??;
        Ok(DONE)
    }

    /// Invalidates the nodes' local links to a blob by recording this entry's index. Refuses if a
    /// manifest of the repository links the blob.
    pub fn delete_blob(&mut self, delete: &pb::DeleteBlob) -> Decision {
        let (Ok(repository), Ok(digest)) = (
            delete.repository.parse::<RepositoryName>(),
            delete.digest.parse::<Digest>(),
        ) else {
            return Err(refusal::not_a("repository name and digest").into());
        };
        self.check_not_frozen(repository.as_str())?;
        if self.link_count(repository.as_str(), &digest)? > 0 {
            return Err(refusal::blob_in_use(&digest).into());
        }
        self.invalidate_local_links(repository.as_str(), &digest);
        Ok(DONE)
    }

    /// Ends access to the blobs of a permanently deleted manifest, except for those that another
    /// manifest of the repository links. A local link would keep them readable after their upload.
    pub(super) fn end_blob_access(
        &mut self,
        repository: &str,
        manifest: &pb::ManifestRecord,
    ) -> io::Result<()> {
        if !self.supports(version::VERSION_WITH_SAFE_DEFAULTS)? {
            return Ok(());
        }
        for blob in blobs(manifest) {
            if self.link_count(repository, &blob)? == 0 {
                self.invalidate_local_links(repository, &blob);
            }
        }
        Ok(())
    }

    fn invalidate_local_links(&mut self, repository: &str, blob: &Digest) {
        let key = keys::unlinked(repository, blob);
        self.tx.put(key, &self.index);
    }
}
