//! Tells the attestations of one build from the other referrers of its platforms.
//!
//! A *build attestation* is a manifest that an index lists together with its `subject`. Builds can
//! share a platform, whose referrers then include the attestations of all of them.

use std::io;

use crate::model::oci::{Digest, RepositoryName};
use crate::state::keys;
use crate::state::query::view::View;

/// BuildKit pushes manifests of this type only as children of an index.
pub(crate) const BUILDKIT_ATTESTATION_TYPE: &str =
    "application/vnd.docker.attestation.manifest.v1+json";
/// The maximum number of an attestation's indexes that are read.
const MAX_INDEXES: usize = 16;

impl View {
    /// Returns whether any repository has an index that lists a manifest.
    pub(crate) fn has_indexes(&self) -> io::Result<bool> {
        self.has_any(keys::PARENT_INDEXES)
    }

    /// Returns whether the manifest is the attestation of a build, deleted or not.
    pub(crate) fn is_build_attestation(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<bool> {
        let subject = self.manifest_record(digest)?.unwrap_or_default().subject;
        let Ok(subject) = subject.parse::<Digest>() else {
            return Ok(false);
        };
        for index in self.indexes_listing(repository, digest, MAX_INDEXES)? {
            let key = keys::index(repository.as_str(), &subject, &index);
            if self.has(&key)? {
                return Ok(true);
            }
        }
        self.is_leftover_attestation(repository, digest)
    }

    /// Returns whether the manifest is known to be the attestation of a deleted build.
    pub(crate) fn is_leftover_attestation(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<bool> {
        let name = repository.as_str();
        let is_listed = |digest: &Digest| self.has_any(keys::indexes(name, digest));
        let Some(held) = self.held_manifest(repository, digest)? else {
            return Ok(false);
        };
        if is_listed(digest)? || self.has_any(keys::tags_of(name, digest))? {
            return Ok(false);
        }
        if held.belongs_to_index {
            return Ok(true);
        }
        // Deletions before cluster version 19 left no mark. A platform that no index lists may have
        // been copied alone, with its attestations.
        let record = self.manifest_record(digest)?.unwrap_or_default();
        match record.subject.parse() {
            Ok(subject) if record.artifact_type == BUILDKIT_ATTESTATION_TYPE => is_listed(&subject),
            _ => Ok(false),
        }
    }
}
