//! Finds untagged manifests, for the policy that expires them and for previews of its effect.

use std::collections::BTreeSet;
use std::io;

use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::state::keys;
use crate::state::query::view::View;

/// A manifest that no tag, index or subject retains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Untagged {
    pub digest: Digest,
    /// When the manifest was marked as untagged, on the clock that the leader advances through the
    /// log. 0 if it is not marked yet.
    pub since_ms: u64,
    /// The push time, in milliseconds since the Unix epoch.
    pub pushed_at_ms: u64,
    /// Whether retention deleted a tag of the manifest, or of the image that it belonged to.
    pub expired: bool,
}

impl View {
    /// Returns an image's dependents: its children, referrers and tag-attached artifacts.
    pub(crate) fn dependents(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<Vec<Digest>> {
        self.dry_run(|apply| apply.dependents(repository.as_str(), digest, usize::MAX))
    }

    /// Returns the attached tags that the `untagged` policy would delete with the image.
    pub(crate) fn tags_expiring_with(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<Vec<Tag>> {
        self.dry_run(|apply| {
            let name = repository.as_str();
            if apply.attached_tags(name, digest)?.is_empty()
                && apply.attestations_to_delete(name, digest)?.is_empty()
            {
                return Ok(Vec::new());
            }
            Ok(apply
                .expire_image(repository, digest, Some(0))?
                .unwrap_or_default())
        })
    }

    /// Returns the manifests that have no tag, no parent index and no subject that retains them, ordered by
    /// digest. Scans the entire repository.
    pub fn untagged(&self, repository: &RepositoryName) -> io::Result<Vec<Untagged>> {
        let name = repository.as_str();
        let prefix = keys::manifests_of(name);
        let mut found = Vec::new();
        for pair in self.scan(&prefix) {
            let (key, value) = &pair?;
            let (digest, _) = keys::valid(keys::take_digest(&key[prefix.len()..]))?;
            if self.has_any(keys::tags_of(name, &digest))?
                || self.has_any(keys::indexes(name, &digest))?
            {
                continue;
            }
            let manifest = self.manifest_record(&digest)?.unwrap_or_default();
            let has_live_subject = match manifest.subject.parse() {
                // cosign can store signatures in another repository than their image.
                Ok(subject) => {
                    self.has_manifest(repository, &subject)?
                        || self.manifest_record(&subject)?.is_some()
                            && !self.is_binned(repository, &subject)?
                }
                Err(_) => false,
            };
            let repo_manifest = value.decode()?;
            if !has_live_subject || repo_manifest.belongs_to_index {
                found.push(Untagged {
                    digest,
                    since_ms: repo_manifest.untagged_since_ms,
                    pushed_at_ms: repo_manifest.pushed_at_ms,
                    expired: repo_manifest.expired,
                });
            }
        }
        if found.is_empty() {
            return Ok(found);
        }
        // An index from before command version 3 has no parent records, so only its own record tells.
        let mut index_children: BTreeSet<Digest> = BTreeSet::new();
        for pair in self.scan(&prefix) {
            let (digest, _) = keys::valid(keys::take_digest(&pair?.0[prefix.len()..]))?;
            index_children.extend(
                self.manifest_record(&digest)?
                    .unwrap_or_default()
                    .child_digests()?,
            );
        }
        found.retain(|untagged| !index_children.contains(&untagged.digest));
        Ok(found)
    }
}
