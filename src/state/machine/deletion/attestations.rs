//! Ties the attestations of a build to its index.
//!
//! A *build attestation* is a manifest that an index lists together with its `subject`, as BuildKit
//! stores provenance. Builds can share a platform, so the subject alone must not retain it. An index
//! that lists artifacts without their subject, as under a referrers tag, does not own them.

use std::collections::BTreeSet;
use std::io;

use crate::model::oci::Digest;
use crate::state::keys;
use crate::state::machine::context::Apply;
use crate::state::machine::version::VERSION_WITH_SAFE_DEFAULTS;

/// The maximum number of attestations that one log entry deletes with an index, and of their blobs.
/// Any others remain as untagged manifests.
const MAX_ATTESTATIONS: usize = 100;
const MAX_BLOBS: usize = 4096;

impl Apply<'_> {
    /// Returns the build attestations of `index` that the repository has, each with its number of blobs.
    fn build_attestations(
        &self,
        repository: &str,
        index: &Digest,
    ) -> io::Result<Vec<(Digest, usize)>> {
        let children = BTreeSet::from_iter(self.children(index)?);
        let mut found = Vec::new();
        if children.is_empty() || !self.supports(VERSION_WITH_SAFE_DEFAULTS)? {
            return Ok(found);
        }
        for child in &children {
            let record = self.manifest_record(child)?;
            let subject = record.subject.parse::<Digest>();
            if subject.is_ok_and(|subject| children.contains(&subject))
                && self.has_manifest(repository, child)?
            {
                found.push((child.clone(), record.blobs.len()));
            }
        }
        Ok(found)
    }

    /// Returns as many build attestations of `index` as one log entry may delete with it.
    pub(crate) fn attestations_to_delete(
        &self,
        repository: &str,
        index: &Digest,
    ) -> io::Result<Vec<Digest>> {
        let (mut selected, mut total_blobs) = (Vec::new(), 0);
        for (digest, blobs) in self.build_attestations(repository, index)? {
            total_blobs += blobs;
            if selected.len() == MAX_ATTESTATIONS || total_blobs > MAX_BLOBS {
                break;
            }
            selected.push(digest);
        }
        Ok(selected)
    }

    /// Marks the build attestations of `index`, which is about to be deleted. The mark outlives the
    /// index, because a legal hold can delay the deletion of an attestation.
    pub(super) fn release_attestations(
        &mut self,
        repository: &str,
        index: &Digest,
    ) -> io::Result<()> {
        for (digest, _) in self.build_attestations(repository, index)? {
            let key = keys::repository_manifest(repository, &digest);
            let mut record = self.tx.get(&key)?.unwrap_or_default();
            record.belongs_to_index = true;
            self.tx.put(key, &record);
        }
        Ok(())
    }

    /// Returns whether the manifest has a subject in the repository, and was never released by an index.
    pub(crate) fn is_retained_by_subject(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> io::Result<bool> {
        Ok(self.subject(repository, digest)?.is_some()
            && !self.belongs_to_index(repository, digest)?)
    }

    pub(super) fn belongs_to_index(&self, repository: &str, digest: &Digest) -> io::Result<bool> {
        let key = keys::repository_manifest(repository, digest);
        let record = self.tx.get(&key)?;
        Ok(record.is_some_and(|record| record.belongs_to_index))
    }
}
