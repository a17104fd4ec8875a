//! Plans the copy of an image to another repository, and previews the checks of its pushes.
//!
//! An *attachment* is a manifest that describes another one, such as a signature or an SBOM. It is
//! a referrer, or has a tag that is derived from the other manifest's digest.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::db::decode::invalid;
use crate::model::oci::image_walk::{ImageWalk, MAX_WALKED_MANIFESTS, Visit};
use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::scanner::REPORT_ARTIFACT_TYPE;
use crate::state::machine::images::usage::NewContent;
use crate::state::machine::immutable_tag_refusal;
use crate::state::query::view::View;

/// The maximum number of manifests in one copy, including attachments.
pub(crate) const MAX_COPIED_MANIFESTS: usize = MAX_WALKED_MANIFESTS;
/// The maximum number of references to blobs and manifests in one copy.
pub(crate) const MAX_COPIED_REFERENCES: usize = 100_000;

/// One manifest of a copy.
#[derive(Debug)]
pub(crate) struct CopyPart {
    pub digest: Digest,
    /// The tags that attach this manifest to another one, such as `sha256-….sig`.
    pub tags: Vec<Tag>,
    pub is_attachment: bool,
    pub has_subject: bool,
    /// The children of this manifest and, for an attachment, the manifests that it describes.
    pub prerequisites: Vec<Digest>,
    /// The blobs that the source repository has, with their sizes.
    pub blobs: Vec<(Digest, u64)>,
    pub lacks_blobs: bool,
    pub lacks_children: bool,
    /// The destination has the manifest, and pushing it again would change nothing.
    pub is_stored: bool,
}

impl View {
    /// Returns the manifests of `image` and then its attachments, or `None` if there are too many.
    /// Children precede their index, and a subject precedes its attachments.
    ///
    /// Omits the vulnerability reports of the registry's scanners, which only the registry
    /// itself may attach, and the attestations of other builds that share a platform.
    pub(crate) fn plan_copy(
        &self,
        source: &RepositoryName,
        image: &Digest,
        destination: &RepositoryName,
    ) -> io::Result<Option<Vec<CopyPart>>> {
        let mut parts: Vec<CopyPart> = Vec::new();
        let mut tags: BTreeMap<Digest, Vec<Tag>> = BTreeMap::new();
        let mut subjects: BTreeMap<Digest, Vec<Digest>> = BTreeMap::new();
        let (mut walk, mut references) = (ImageWalk::new(image.clone()), 0);
        while let Some(visit) = walk.next() {
            let (digest, is_attachment) = match visit {
                Visit::Enter {
                    digest,
                    is_attachment,
                } => (digest, is_attachment),
                Visit::Leave(part) => {
                    parts.push(part);
                    continue;
                }
            };
            let Some((part, children)) =
                self.copy_part(source, &digest, destination, is_attachment)?
            else {
                continue;
            };
            let mut attachments = Vec::new();
            for referrer in self.referrer_digests(source, &digest, None, MAX_COPIED_REFERENCES)? {
                // An index brings its own attestations as children. A platform that is copied
                // alone brings those of the builds that still exist.
                let is_of_other_build = if digest == *image {
                    self.is_leftover_attestation(source, &referrer)?
                } else {
                    self.is_build_attestation(source, &referrer)?
                };
                if is_of_other_build {
                    references += 1;
                } else {
                    attachments.push(referrer);
                }
            }
            let attached = self.dry_run(|apply| apply.attached_tags(source.as_str(), &digest));
            for (tag, target) in attached? {
                // A tag that names its own manifest is an ordinary tag.
                if target != digest {
                    attachments.push(target.clone());
                    tags.entry(target).or_default().push(tag);
                }
            }
            for attachment in &attachments {
                let described = subjects.entry(attachment.clone()).or_default();
                described.push(digest.clone());
            }
            references += part.blobs.len() + children.len() + attachments.len();
            if !walk.expand(part, children, attachments) || references > MAX_COPIED_REFERENCES {
                return Ok(None);
            }
        }
        for part in &mut parts {
            part.tags = tags.remove(&part.digest).unwrap_or_default();
            if part.is_attachment {
                let described = subjects.remove(&part.digest).unwrap_or_default();
                part.prerequisites.extend(described);
            }
        }
        Ok(Some(parts))
    }

    /// Returns a manifest's part and the children that the source has, or `None` if the manifest
    /// is not copied.
    fn copy_part(
        &self,
        source: &RepositoryName,
        digest: &Digest,
        destination: &RepositoryName,
        is_attachment: bool,
    ) -> io::Result<Option<(CopyPart, Vec<Digest>)>> {
        let held = self.held_manifest(source, digest)?;
        let Some((held, record)) = held.zip(self.manifest_record(digest)?) else {
            return Ok(None);
        };
        if is_attachment && held.internal && record.artifact_type == REPORT_ARTIFACT_TYPE {
            return Ok(None);
        }
        let is_stored = self.held_manifest(destination, digest)?.is_some_and(|own| {
            // A push protects a manifest that is cached, or marked for deletion.
            let is_kept = !own.fetched && !own.expired && own.untagged_since_ms == 0;
            is_kept && own.absent.iter().all(|blob| held.absent.contains(blob))
        });
        let mut part = CopyPart {
            digest: digest.clone(),
            tags: Vec::new(),
            is_attachment,
            has_subject: !record.subject.is_empty(),
            prerequisites: Vec::new(),
            blobs: Vec::new(),
            lacks_blobs: false,
            lacks_children: false,
            is_stored,
        };
        // An index can list a blob as a child, and a manifest under the media type of a blob.
        for blob in &record.blobs {
            let blob_digest: Digest = blob.digest.parse().map_err(invalid)?;
            if self.is_blob_linked(source, &blob_digest)? {
                part.blobs.push((blob_digest, blob.size));
            } else if held.absent.contains(&blob.digest) {
                part.lacks_blobs |= !self.has_manifest(source, &blob_digest)?;
            }
        }
        let mut children = Vec::new();
        for child in &record.children {
            let child_digest: Digest = child.parse().map_err(invalid)?;
            if self.has_manifest(source, &child_digest)? {
                children.push(child_digest);
            } else {
                part.lacks_children |= !record.blobs.iter().any(|blob| blob.digest == *child);
            }
        }
        part.prerequisites.clone_from(&children);
        Ok(Some((part, children)))
    }

    /// Returns the error for moving `tag` away from `current`, if the tag is immutable.
    pub(crate) fn immutable_tag_error(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        current: &Digest,
    ) -> io::Result<Option<String>> {
        let policy = self.policy(&repository.into())?;
        let refusal = immutable_tag_refusal(&policy, tag, &current.to_string());
        Ok(refusal.map(|refusal| refusal.shown().message))
    }

    /// Returns the error for adding `blobs` and `tags` to a repository, if they exceed a quota.
    pub(crate) fn copy_quota_error(
        &self,
        repository: &RepositoryName,
        blobs: BTreeSet<(Digest, u64)>,
        tags: &[Tag],
    ) -> io::Result<Option<String>> {
        let new = NewContent {
            repository: repository.as_str(),
            blobs: blobs.into_iter().collect(),
            tags: tags.iter().map(Tag::as_str).collect(),
        };
        let refusal = self.dry_run(|apply| apply.check_quota(&new))?;
        Ok(refusal.map(|refusal| refusal.shown().message))
    }
}
