//! Reads the relations between a repository's manifests: tags, indexes and attached artifacts.
//!
//! An artifact such as a signature is *attached* to an image either by its `subject` field or by a
//! tag that contains the image's digest, such as `sha256-….sig`.

use std::io;

use crate::db::decode::invalid;
use crate::model::fault::Fault;
use crate::model::oci::{Digest, Tag, referrers_tag, subject_of_tag};
use crate::state::keys::{self, Codec, Key};
use crate::state::machine::context::Apply;

/// The maximum number of attached tags deleted with one image. Signing tools create at most four.
const MAX_ATTACHED_TAGS: usize = 16;

impl Apply<'_> {
    pub fn has_manifest(&self, repository: &str, digest: &Digest) -> io::Result<bool> {
        self.tx.has(keys::repository_manifest(repository, digest))
    }

    /// Returns the digests that follow `prefix` in the first `limit` keys under it.
    pub fn digests_under<C: Codec>(
        &self,
        prefix: &Key<C>,
        limit: usize,
    ) -> io::Result<Vec<Digest>> {
        let pairs = self.tx.first(prefix, prefix, limit)?.into_iter();
        Ok(pairs
            .filter_map(|(key, _)| Some(keys::take_digest(&key[prefix.len()..])?.0))
            .collect())
    }

    /// Returns the first `limit` tags that point to the manifest.
    pub fn tags_of(&self, repository: &str, digest: &Digest, limit: usize) -> io::Result<Vec<Tag>> {
        let prefix = keys::tags_of(repository, digest);
        let pairs = self.tx.first(&prefix, &prefix, limit)?.into_iter();
        pairs
            .map(|(key, _)| parse_tag(&key[prefix.len()..]))
            .collect()
    }

    pub fn children(&self, digest: &Digest) -> io::Result<Vec<Digest>> {
        let children = self.manifest_record(digest)?.children;
        Ok(children.iter().flat_map(|child| child.parse()).collect())
    }

    /// Returns the tags such as `sha256-….sig` that attach artifacts to `subject`, with the
    /// artifacts' digests.
    pub fn attached_tags(
        &self,
        repository: &str,
        subject: &Digest,
    ) -> io::Result<Vec<(Tag, Digest)>> {
        // The referrers tag has no suffix, and a scan needs a prefix that is shorter than its keys.
        let mut start = referrers_tag(subject);
        start.pop();
        let prefix = keys::tag(repository, &start);
        let mut attached = Vec::new();
        for (key, value) in self.tx.first(&prefix, &prefix, MAX_ATTACHED_TAGS)? {
            let tag = parse_tag(&key[keys::tags(repository).len()..])?;
            let record = value.decode()?;
            if subject_of_tag(tag.as_str()).as_ref() == Some(subject) {
                attached.push((tag, record.digest.parse().map_err(invalid)?));
            }
        }
        Ok(attached)
    }

    /// Returns the image to which `tag` attaches the manifest `digest`, if that image is in the
    /// repository.
    pub fn attached_to(
        &self,
        repository: &str,
        tag: &Tag,
        digest: &Digest,
    ) -> io::Result<Option<Digest>> {
        // Some mirroring tools tag an image with its own digest.
        match subject_of_tag(tag.as_str()).filter(|subject| subject != digest) {
            Some(subject) if self.has_manifest(repository, &subject)? => Ok(Some(subject)),
            _ => Ok(None),
        }
    }

    /// Returns the manifest's `subject`, if that image is in the repository.
    pub fn subject(&self, repository: &str, digest: &Digest) -> io::Result<Option<Digest>> {
        match self.manifest_record(digest)?.subject.parse() {
            Ok(subject) if self.has_manifest(repository, &subject)? => Ok(Some(subject)),
            _ => Ok(None),
        }
    }

    /// Returns the manifests that `digest` belongs to: its parent indexes and the images that it is
    /// attached to.
    pub fn owners(
        &self,
        repository: &str,
        digest: &Digest,
        limit: usize,
    ) -> io::Result<Vec<Digest>> {
        let mut owners = self.digests_under(&keys::indexes(repository, digest), limit)?;
        owners.extend(self.subject(repository, digest)?);
        let prefix = keys::tag_of(repository, digest, "sha256-");
        for (key, _) in self.tx.first(&prefix, &prefix, limit)? {
            let tag = parse_tag(&key[keys::tags_of(repository, digest).len()..])?;
            owners.extend(self.attached_to(repository, &tag, digest)?);
        }
        Ok(owners)
    }

    /// Returns the manifests that belong to `digest`. This is the inverse of [`Self::owners`].
    pub fn dependents(
        &self,
        repository: &str,
        digest: &Digest,
        limit: usize,
    ) -> io::Result<Vec<Digest>> {
        let mut dependents = self.children(digest)?;
        dependents.extend(self.digests_under(&keys::referrers(repository, digest), limit)?);
        let attached = self.attached_tags(repository, digest)?;
        dependents.extend(attached.into_iter().map(|(_, digest)| digest));
        Ok(dependents)
    }

    /// Returns whether the manifest has a tag, a parent index, or a subject that retains it.
    pub fn is_needed(&self, repository: &str, digest: &Digest) -> io::Result<bool> {
        Ok(self.tx.has_any(keys::tags_of(repository, digest))?
            || self.tx.has_any(keys::indexes(repository, digest))?
                && !Fault::DeletesPartsOfIndexes.is_injected()
            || self.is_retained_by_subject(repository, digest)?)
    }
}

fn parse_tag(bytes: &[u8]) -> io::Result<Tag> {
    String::from_utf8_lossy(bytes).parse().map_err(invalid)
}
