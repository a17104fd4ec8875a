//! Plans undeletes and rollbacks: the manifests to take from the recycle bin and the tags to set.
//!
//! A deleted manifest is *binned* while it is in the recycle bin. A *tombstone* is the history
//! entry of a tag's deletion, and its `how` is "expire" if retention deleted the tag. `detached`
//! marks an artifact that was deleted while its image still existed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::model::oci::{Digest, RepositoryName, Tag, subject_of_tag};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::keys;
use crate::state::machine::MAX_RECYCLED_PER_ENTRY;
use crate::state::query::deletion::history::DeletedTag;
use crate::state::query::view::View;

/// The items to restore. `since` is a log index that selects the items deleted at or after it.
#[derive(Clone, Debug)]
pub enum RestoreScope {
    Tag(Tag),
    /// Moves a tag from its current image, if it has one, to an earlier image.
    Rollback {
        tag: Tag,
        to: Digest,
        from: Option<Digest>,
    },
    /// Restores the manifest's tags only if `since` is set.
    Manifest {
        digest: Digest,
        since: Option<u64>,
    },
    Repository {
        since: Option<u64>,
    },
}

/// A tag, its new digest, and the digest that it must have now.
type Move = (Tag, Digest, Option<Digest>);

/// The manifests and tags to restore, each after the items that it depends on.
#[derive(Clone, Debug, Default)]
pub struct RestorePlan {
    pub manifests: Vec<Digest>,
    pub tags: Vec<Move>,
    /// Platforms of the restored indexes that are neither in the repository nor in the bin.
    pub missing: Vec<Digest>,
}

impl RestorePlan {
    /// Splits the plan into log commands, which take their other fields from `template`.
    pub fn commands(&self, template: &pb::Restore) -> Vec<Body> {
        let tag = |(tag, to, from): &Move| pb::TagMove {
            tag: tag.to_string(),
            to: to.to_string(),
            from: from.as_ref().map(Digest::to_string).unwrap_or_default(),
        };
        let command = |(manifests, tags): (&[Digest], &[Move])| {
            Body::Restore(pb::Restore {
                manifests: manifests.iter().map(Digest::to_string).collect(),
                tags: tags.iter().map(tag).collect(),
                ..template.clone()
            })
        };
        split_into_batches(&self.manifests, &self.tags)
            .into_iter()
            .map(command)
            .collect()
    }
}

/// Splits a plan into batches. Tags come last, so that no client pulls a partly restored image.
fn split_into_batches<'a>(
    manifests: &'a [Digest],
    tags: &'a [Move],
) -> Vec<(&'a [Digest], &'a [Move])> {
    let mut batch: Vec<&[Digest]> = manifests.chunks(MAX_RECYCLED_PER_ENTRY).collect();
    let last = batch.pop().unwrap_or_default();
    let (first, remaining_tags) = tags.split_at(tags.len().min(MAX_RECYCLED_PER_ENTRY));
    let before = batch.into_iter().map(|batch| (batch, &[][..]));
    let after = remaining_tags
        .chunks(MAX_RECYCLED_PER_ENTRY)
        .map(|batch| (&[][..], batch));
    before.chain([(last, first)]).chain(after).collect()
}

/// A deleted signature or other artifact.
struct Attachment {
    digest: Digest,
    /// The tag that attached it, unless it is a referrer.
    tag: Option<Tag>,
}

impl View {
    /// Plans the restore of `scope`. Returns `None` if it was not deleted or cannot be restored.
    pub(crate) fn plan_restore(
        &self,
        repository: &RepositoryName,
        scope: &RestoreScope,
    ) -> io::Result<Option<RestorePlan>> {
        let deleted = self.deleted_tags(repository)?;
        let undelete = |selects: &dyn Fn(&DeletedTag) -> bool| -> Vec<Move> {
            let selected = deleted.iter().filter(|tag| selects(tag));
            selected
                .map(|tag| (tag.tag.clone(), tag.digest.clone(), None))
                .collect()
        };
        let mut images = BTreeSet::new();
        let tags = match scope {
            RestoreScope::Tag(name) => undelete(&|tag| tag.tag == *name),
            RestoreScope::Rollback { tag, to, from } => {
                vec![(tag.clone(), to.clone(), from.clone())]
            }
            RestoreScope::Manifest { digest, since } => {
                images.insert(digest.clone());
                undelete(&|tag| {
                    tag.digest == *digest && since.is_some_and(|since| tag.index >= since)
                })
            }
            RestoreScope::Repository { since } => {
                let binned = self.binned_of(repository)?.into_iter();
                let binned = binned.filter(|binned| Some(binned.record.index) >= *since);
                images.extend(binned.map(|binned| binned.digest));
                let mut selected = BTreeSet::new();
                for tag in deleted.iter().filter(|tag| Some(tag.index) >= *since) {
                    // A deleted tag whose image is still in use has no entry in the bin.
                    if images.contains(&tag.digest)
                        || self.has_manifest(repository, &tag.digest)?
                            && (since.is_some()
                                || self
                                    .tag_history(repository, &tag.tag)?
                                    .first()
                                    .is_some_and(|tombstone| tombstone.how == "expire"))
                    {
                        selected.insert(&tag.tag);
                    }
                }
                undelete(&|tag| selected.contains(&tag.tag))
            }
        };
        images.extend(tags.iter().map(|(_, digest, _)| digest.clone()));
        for digest in &images {
            if !self.is_restorable(repository, digest)? {
                return Ok(None);
            }
        }
        let images = Vec::from_iter(images);
        let mut plan = self.with_dependents(repository, &images, &deleted)?;
        let requested_tags: BTreeSet<&Tag> = tags.iter().map(|(tag, ..)| tag).collect();
        plan.tags.retain(|(tag, ..)| !requested_tags.contains(tag));
        plan.tags.extend(tags);
        Ok((!images.is_empty()).then_some(plan))
    }

    /// Returns whether the manifest is in the repository or in its recycle bin.
    pub(crate) fn is_restorable(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<bool> {
        Ok(self.has_manifest(repository, digest)? || self.is_binned(repository, digest)?)
    }

    /// Returns whether the repository and its recycle bin have all of the image, so that a tag
    /// can point to it without depending on an upstream.
    pub(crate) fn can_roll_back(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<bool> {
        let locations = [repository.to_string(), keys::bin_of(repository.as_str())];
        let (mut pending, mut seen) = (vec![digest.clone()], BTreeSet::<Digest>::new());
        while let Some(part) = pending.pop() {
            let mut records: Vec<pb::RepositoryManifestRecord> = Vec::new();
            for location in &locations {
                records.extend(self.get(keys::repository_manifest(location, &part))?);
            }
            // Only a manifest that the cache `fetched` can depend on the upstream for missing
            // parts.
            if records.iter().any(|record| !record.fetched) {
                continue;
            }
            if records.iter().all(|record| !record.absent.is_empty()) {
                return Ok(false);
            }
            let children = self.dry_run(|apply| apply.children(&part))?;
            pending.extend(
                children
                    .into_iter()
                    .filter(|child| seen.insert(child.clone())),
            );
        }
        Ok(true)
    }

    /// Returns the deleted manifests that are restored with `images`: platforms, then their
    /// indexes, then attached artifacts.
    #[cfg(test)]
    pub(crate) fn restored_with(
        &self,
        repository: &RepositoryName,
        images: &[Digest],
    ) -> io::Result<Vec<Digest>> {
        let deleted = self.deleted_tags(repository)?;
        Ok(self
            .with_dependents(repository, images, &deleted)?
            .manifests)
    }

    /// Plans the restore of `images` together with their children and attached artifacts.
    fn with_dependents(
        &self,
        repository: &RepositoryName,
        images: &[Digest],
        deleted: &[DeletedTag],
    ) -> io::Result<RestorePlan> {
        let mut attachments = self.deleted_attachments(repository, deleted)?;
        let (mut plan, mut seen) = (RestorePlan::default(), BTreeSet::new());
        // A depth-first search that visits each manifest before and after its children.
        let mut pending: Vec<(Digest, bool)> = images
            .iter()
            .rev()
            .map(|image| (image.clone(), false))
            .collect();
        while let Some((digest, children_done)) = pending.pop() {
            if !children_done {
                if seen.insert(digest.clone()) {
                    let children = self.manifest_record(&digest)?.unwrap_or_default().children;
                    pending.push((digest, true));
                    pending.extend(
                        children
                            .iter()
                            .filter_map(|child| Some((child.parse().ok()?, false))),
                    );
                }
            } else if self.is_binned(repository, &digest)? {
                for attachment in attachments.remove(&digest).unwrap_or_default() {
                    pending.push((attachment.digest.clone(), false));
                    plan.tags
                        .extend(attachment.tag.map(|tag| (tag, attachment.digest, None)));
                }
                plan.manifests.push(digest);
            } else if !self.has_manifest(repository, &digest)? {
                plan.missing.push(digest);
            }
        }
        Ok(plan)
    }

    /// Returns the restorable artifacts by the image that they were attached to. An artifact that
    /// was deleted on its own, such as a revoked signature, is left out.
    fn deleted_attachments(
        &self,
        repository: &RepositoryName,
        deleted: &[DeletedTag],
    ) -> io::Result<BTreeMap<Digest, Vec<Attachment>>> {
        let mut attachments: BTreeMap<Digest, Vec<Attachment>> = BTreeMap::new();
        for binned in self.binned_of(repository)? {
            if !binned.record.detached
                && let Ok(subject) = self
                    .manifest_record(&binned.digest)?
                    .unwrap_or_default()
                    .subject
                    .parse()
            {
                attachments.entry(subject).or_default().push(Attachment {
                    digest: binned.digest,
                    tag: None,
                });
            }
        }
        for tag in deleted {
            if let Some(subject) = subject_of_tag(tag.tag.as_str())
                && self.is_restorable(repository, &tag.digest)?
                && self
                    .tag_history(repository, &tag.tag)?
                    .first()
                    .is_some_and(|tombstone| !tombstone.detached)
            {
                attachments.entry(subject).or_default().push(Attachment {
                    digest: tag.digest.clone(),
                    tag: Some(tag.tag.clone()),
                });
            }
        }
        Ok(attachments)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;

    #[test]
    fn batches_cover_plan_with_tags_last() {
        let digest = |n: usize| Digest::of(Algorithm::Sha256, &n.to_be_bytes());
        for (manifests, tags) in [(0, 1), (3, 2), (150, 0), (0, 150), (201, 100), (100, 101)] {
            let manifests: Vec<Digest> = (0..manifests).map(digest).collect();
            let tag = |n: usize| (format!("v{n}").parse().unwrap(), digest(n), None);
            let tags: Vec<Move> = (0..tags).map(tag).collect();
            let parts = split_into_batches(&manifests, &tags);
            assert!(
                parts
                    .iter()
                    .all(|(batch, tags)| batch.len().max(tags.len()) <= MAX_RECYCLED_PER_ENTRY)
            );
            assert_eq!(
                parts.iter().flat_map(|part| part.0).count(),
                manifests.len()
            );
            assert_eq!(parts.iter().flat_map(|part| part.1).count(), tags.len());
            let first_with_tags = parts
                .iter()
                .position(|part| !part.1.is_empty())
                .unwrap_or(parts.len());
            assert!(
                parts
                    .iter()
                    .skip(first_with_tags + 1)
                    .all(|part| part.0.is_empty()),
                "tags come last"
            );
        }
    }
}
