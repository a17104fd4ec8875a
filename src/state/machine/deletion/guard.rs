//! The deletion guard: the rules that protect a tag or manifest from deletion.
//!
//! Every deletion of a tag or manifest must pass these rules. Plans and previews evaluate the same
//! rules on a read-only view.
//!
//! An item is protected if it is frozen or immutable, is under a *legal hold* (a ban on deletion until a
//! date), or is *pinned* (an operator told the pull-through cache to keep the tag). Depending on
//! the `Cause` of the deletion, it is also protected while an index lists it, or while it is
//! *attached* to an image as a signature or similar artifact. *Eviction* is deletion by the cache.
//! A *report* of the images that a Kubernetes cluster uses prevents only automatic deletions.

use std::collections::BTreeSet;
use std::io;

use crate::db::decode::invalid;
use crate::model::oci::{Digest, Reference, RepositoryName, Tag, subject_of_tag};
pub use crate::model::proto::state::v1::Cause;
use crate::model::upstream::owner;
use crate::state::keys;
use crate::state::machine::context::{Abort, Apply};
use crate::state::machine::images::provenance::Provenance;
use crate::state::machine::images::tags::immutable_tag_refusal;
use crate::state::machine::refusal::{self, Refusal};
use crate::state::machine::version::{
    VERSION_WITH_DELETION_GUARD, VERSION_WITH_LASTING_REPORTS, VERSION_WITH_SAFE_DEFAULTS,
};

/// The maximum number of related manifests that a check reads. A manifest with more is not deleted.
const MAX_ANCESTORS: usize = 2000;
/// The label of a protection by a legal hold.
const ON_HOLD: &str = "on hold";
const PART_OF_INDEX: &str = "part of an index";

/// The item to delete. Deleting a manifest also deletes its tags.
#[derive(Clone, Copy, Debug)]
pub enum Deletion<'a> {
    Tag(&'a Tag),
    Manifest(&'a Digest),
}

/// The reason why an item must not be deleted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{refusal}")]
pub struct Protection {
    label: &'static str,
    refusal: Refusal,
}

/// The result of a deletion: a store failure, the guard's refusal, or `T`.
pub type Guarded<T> = io::Result<Result<T, Protection>>;

/// The result of one rule: `None` if it allows the deletion.
type Check = io::Result<Option<Protection>>;

impl Protection {
    /// Returns a short reason for tables, such as "pinned".
    pub fn label(&self) -> &'static str {
        self.label
    }

    fn new(label: &'static str, refusal: Refusal) -> Protection {
        Protection { label, refusal }
    }
}

impl From<Protection> for Refusal {
    fn from(protection: Protection) -> Refusal {
        protection.refusal
    }
}

impl From<Protection> for Abort {
    fn from(protection: Protection) -> Abort {
        Refusal::from(protection).into()
    }
}

fn too_many_ancestors(repository: &RepositoryName, digest: &Digest) -> Protection {
    let refusal = refusal::too_many_ancestors(MAX_ANCESTORS, repository, digest);
    Protection::new("in use", refusal)
}

impl Apply<'_> {
    /// Returns the first rule that forbids the deletion.
    pub fn protection(
        &self,
        repository: &RepositoryName,
        deletion: Deletion,
        cause: Cause,
    ) -> Check {
        let Some(digest) = &self.target(repository, deletion)? else {
            return Ok(None);
        };
        // Scans continue during a freeze, and replace their earlier reports.
        if let Some(freeze) = self.check_freeze(repository)?
            && !self.is_internal(repository.as_str(), digest)?
        {
            return Ok(Some(freeze));
        }
        let checks: [&dyn Fn() -> Check; 5] = [
            // First, because it is cheap and protects the most images.
            &|| match cause {
                Cause::Policy | Cause::Eviction if !self.is_manual_deletion => {
                    self.check_reports(repository, deletion, digest)
                }
                _ => Ok(None),
            },
            &|| self.check_immutability(repository, deletion, digest),
            &|| self.check_holds_and_pins(repository, deletion, digest),
            &|| match (cause, deletion) {
                (Cause::User | Cause::RegistryApi, Deletion::Tag(_)) => Ok(None),
                (Cause::User | Cause::RegistryApi, Deletion::Manifest(_))
                    if self.supports(VERSION_WITH_SAFE_DEFAULTS)? =>
                {
                    self.check_parents(repository, digest)
                }
                (Cause::User, Deletion::Manifest(_)) => {
                    self.check_tagged_parents(repository, digest)
                }
                (Cause::RegistryApi, Deletion::Manifest(_)) => Ok(None),
                _ => self.check_references(repository, deletion, digest),
            },
            &|| match cause {
                Cause::Eviction => self.check_evictable(repository, deletion, digest),
                _ => Ok(None),
            },
        ];
        checks
            .iter()
            .find_map(|check| check().transpose())
            .transpose()
    }

    pub(super) fn check_freeze(&self, repository: &RepositoryName) -> Check {
        let refusal = self.freeze_refusal(repository.as_str())?;
        Ok(refusal.map(|refusal| Protection::new("frozen", refusal)))
    }

    /// Applies the rules of cluster versions below 13. Refusals are part of the replicated state,
    /// so their order and wording must match those releases.
    pub(super) fn legacy_protection(
        &self,
        repository: &RepositoryName,
        deletion: Deletion,
        cause: Cause,
    ) -> Check {
        let Some(digest) = &self.target(repository, deletion)? else {
            return Ok(None);
        };
        let protection = match (cause, deletion) {
            (Cause::User | Cause::RegistryApi, _) | (_, Deletion::Tag(_)) => {
                self.check_immutability(repository, deletion, digest)?
            }
            _ => self.check_references(repository, deletion, digest)?,
        };
        let hold = self.legacy_hold(repository.as_str(), digest)?;
        Ok(protection.or(hold.map(|refusal| Protection::new(ON_HOLD, refusal))))
    }

    /// Returns the manifest that the deletion concerns, or `None` if the tag does not exist.
    pub(super) fn target(
        &self,
        repository: &RepositoryName,
        deletion: Deletion,
    ) -> io::Result<Option<Digest>> {
        match deletion {
            Deletion::Manifest(digest) => Ok(Some(digest.clone())),
            Deletion::Tag(tag) => self
                .tag_record(repository.as_str(), tag.as_str())?
                .map(|record| record.digest.parse().map_err(invalid))
                .transpose(),
        }
    }

    /// Returns whether a legal hold covers the manifest.
    pub fn is_on_hold(&self, repository: &RepositoryName, digest: &Digest) -> io::Result<bool> {
        let found = self.check_holds_and_pins(repository, Deletion::Manifest(digest), digest)?;
        Ok(found.is_some_and(|protection| protection.label == ON_HOLD))
    }

    pub fn check_immutability(
        &self,
        repository: &RepositoryName,
        deletion: Deletion,
        digest: &Digest,
    ) -> Check {
        let (name, policy) = (repository.as_str(), self.policy(&repository.into())?);
        let check = |tag: &Tag| immutable_tag_refusal(&policy, tag, &digest.to_string());
        let refusal = match deletion {
            Deletion::Tag(tag) => check(tag),
            Deletion::Manifest(_) => {
                let direct = self
                    .tags_of(name, digest, usize::MAX)?
                    .iter()
                    .find_map(check);
                direct.or(self.immutable_parent_refusal(&policy, name, digest)?)
            }
        };
        Ok(refusal.map(|refusal| Protection::new("immutable", refusal)))
    }

    /// Holds and pins cover an image together with its platforms and attached artifacts.
    fn check_holds_and_pins(
        &self,
        repository: &RepositoryName,
        deletion: Deletion,
        digest: &Digest,
    ) -> Check {
        let name = repository.as_str();
        let upstreams = self.upstreams()?;
        let pins = owner(&upstreams, repository)
            .into_iter()
            .flat_map(|upstream| upstream.pins());
        let pins: Vec<Tag> = pins
            .filter(|pin| pin.repository == *repository)
            .map(|pin| pin.tag)
            .collect();
        if pins.is_empty() && self.digests_under(&keys::holds(name), 1)?.is_empty() {
            return Ok(None);
        }
        let Some(images) = ancestors(digest, |next| self.owners(name, next, MAX_ANCESTORS))? else {
            return Ok(Some(too_many_ancestors(repository, digest)));
        };
        for image in &images {
            if self.active_hold(name, image)?.is_some() {
                return Ok(Some(Protection::new(
                    ON_HOLD,
                    refusal::on_hold(name, image),
                )));
            }
        }
        for pin in &pins {
            let is_covered = match deletion {
                Deletion::Tag(tag) if subject_of_tag(tag.as_str()).is_none() => tag == pin,
                _ => self
                    .target(repository, Deletion::Tag(pin))?
                    .is_some_and(|pinned| images.contains(&pinned)),
            };
            if is_covered {
                return Ok(Some(Protection::new("pinned", refusal::pinned(name, pin))));
            }
        }
        Ok(None)
    }

    /// Protects a manifest in the recycle bin if it is a missing part of a held or pinned image.
    pub(super) fn purge_protection(&self, repository: &RepositoryName, digest: &Digest) -> Check {
        if !self.supports(VERSION_WITH_DELETION_GUARD)?
            || self.has_manifest(repository.as_str(), digest)?
        {
            return Ok(None);
        }
        self.check_holds_and_pins(repository, Deletion::Manifest(digest), digest)
    }

    /// Nobody may delete a manifest that an index lists. An untagged index can be deployed by digest.
    fn check_parents(&self, repository: &RepositoryName, digest: &Digest) -> Check {
        if let Some(protection) = self.check_tagged_parents(repository, digest)? {
            return Ok(Some(protection));
        }
        let name = repository.as_str();
        for index in self.digests_under(&keys::indexes(name, digest), MAX_ANCESTORS)? {
            // Any tag that is left is a referrers tag, whose index only lists artifacts.
            if index != *digest && self.tags_of(name, &index, 1)?.is_empty() {
                let refusal = refusal::listed_by_index(digest, name, index);
                return Ok(Some(Protection::new(PART_OF_INDEX, refusal)));
            }
        }
        Ok(None)
    }

    /// A user may not delete a platform of a tagged index, because pulls of that tag would fail.
    fn check_tagged_parents(&self, repository: &RepositoryName, digest: &Digest) -> Check {
        let name = repository.as_str();
        let parents = |next: &Digest| self.digests_under(&keys::indexes(name, next), MAX_ANCESTORS);
        let Some(indexes) = ancestors(digest, parents)? else {
            return Ok(Some(too_many_ancestors(repository, digest)));
        };
        for index in indexes.iter().filter(|index| *index != digest) {
            // An index under a referrers tag only lists artifacts, and has one such tag.
            for tag in self.tags_of(name, index, 2)? {
                if subject_of_tag(tag.as_str()).is_none_or(|subject| subject == *index) {
                    let refusal = refusal::part_of_index(digest, name, tag);
                    return Ok(Some(Protection::new(PART_OF_INDEX, refusal)));
                }
            }
        }
        Ok(None)
    }

    /// Automatic deletions never remove an item that another item still references.
    fn check_references(
        &self,
        repository: &RepositoryName,
        deletion: Deletion,
        digest: &Digest,
    ) -> Check {
        let name = repository.as_str();
        Ok(match deletion {
            Deletion::Tag(tag) => self.attached_to(name, tag, digest)?.map(|image| {
                Protection::new("attached to an image", refusal::attached(tag, name, image))
            }),
            Deletion::Manifest(_) => self
                .is_needed(name, digest)?
                .then(|| Protection::new("in use", refusal::still_needed(name, digest))),
        })
    }

    /// Protects a reported tag, a reported digest with its tags, and an index that lists one. The
    /// rule on references then protects their platforms and signatures.
    pub(crate) fn check_reports(
        &self,
        repository: &RepositoryName,
        deletion: Deletion,
        digest: &Digest,
    ) -> Check {
        let name = repository.as_str();
        let is_listed = |digest: &Digest| self.is_reported(name, Reference::Digest(digest.clone()));
        let mut is_reported = is_listed(digest)?;
        match deletion {
            Deletion::Tag(tag) => {
                is_reported |= self.is_reported(name, Reference::Tag(tag.clone()))?
            }
            Deletion::Manifest(_) => {
                if self.tx.has_any(keys::in_use_of(name))? {
                    // The index may carry the signature of a platform that runs by digest.
                    let parts = ancestors(digest, |next| self.children(next))?;
                    is_reported |= parts.is_none();
                    for part in parts.iter().flatten() {
                        is_reported |= is_listed(part)?;
                    }
                }
            }
        }
        is_reported = is_reported || self.is_attached_elsewhere(name, deletion, digest)?;
        Ok(is_reported
            .then(|| Protection::new("reported in use", refusal::reported_in_use(name, digest))))
    }

    /// Returns whether the item is attached to a reported image that only other repositories have.
    fn is_attached_elsewhere(
        &self,
        repository: &str,
        deletion: Deletion,
        digest: &Digest,
    ) -> io::Result<bool> {
        let subject = match deletion {
            Deletion::Tag(tag) => subject_of_tag(tag.as_str()),
            Deletion::Manifest(_) => self.manifest_record(digest)?.subject.parse().ok(),
        };
        let Some(subject) = subject else {
            return Ok(false);
        };
        if self.has_manifest(repository, &subject)?
            || !self.supports(VERSION_WITH_LASTING_REPORTS)?
        {
            return Ok(false);
        }
        for other in self.repositories_of(&subject)? {
            let name = other.as_str();
            let indexes = self.digests_under(&keys::indexes(name, &subject), MAX_ANCESTORS)?;
            for image in [indexes, self.children(&subject)?, vec![subject.clone()]].concat() {
                let tags = self.tags_of(name, &image, MAX_ANCESTORS)?.into_iter();
                for reference in tags.map(Reference::Tag).chain([Reference::Digest(image)]) {
                    if self.is_reported(name, reference)? {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    /// Only cached items may be evicted.
    fn check_evictable(
        &self,
        repository: &RepositoryName,
        deletion: Deletion,
        digest: &Digest,
    ) -> Check {
        let name = repository.as_str();
        // The registry's own reports are evicted with their image.
        let mut is_cached = self.is_cached(name, digest)? || self.is_internal(name, digest)?;
        if let Deletion::Tag(tag) = deletion {
            let record = self.tag_record(name, tag.as_str())?.unwrap_or_default();
            is_cached &=
                Provenance::of_tag(&self.migrated_tag(name, record)?) == Provenance::Cached;
        }
        Ok((!is_cached).then(|| Protection::new("not cached", refusal::not_cached(name, digest))))
    }
}

/// Returns `start` and every manifest reachable through `parents`, or `None` if there are too many.
fn ancestors(
    start: &Digest,
    parents: impl Fn(&Digest) -> io::Result<Vec<Digest>>,
) -> io::Result<Option<BTreeSet<Digest>>> {
    let mut seen = BTreeSet::from([start.clone()]);
    let mut pending = vec![start.clone()];
    while let Some(next) = pending.pop() {
        pending.extend(
            parents(&next)?
                .into_iter()
                .filter(|parent| seen.insert(parent.clone())),
        );
        if seen.len() > MAX_ANCESTORS {
            return Ok(None);
        }
    }
    Ok(Some(seen))
}
