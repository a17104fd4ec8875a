//! Plans a multi-step deletion by performing it in a transaction that is never committed.
//!
//! The *guard* is the set of rules that protect a tag or manifest from deletion: legal holds, cache
//! pins, immutability and references from other manifests. Every step passes the guard before the
//! first one is proposed, so a refusal changes nothing.

use std::collections::BTreeSet;
use std::io;

use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::keys;
use crate::state::machine::context::Apply;
use crate::state::machine::deletion::deletes::MAX_DELETE_STEPS;
use crate::state::machine::deletion::guard::{Cause, Deletion, Guarded, Protection};
use crate::state::machine::deletion::removal::Request;

/// The maximum number of blob references that one log entry releases, unless a single manifest has
/// more. It keeps each entry quick to apply.
const MAX_BLOBS_PER_ENTRY: usize = 4096;

/// The items to delete. Platforms and attached artifacts that nothing else needs are deleted too.
#[derive(Clone, Debug)]
pub enum Scope {
    /// A tag, and its image if nothing else references it.
    Tag(Tag),
    /// A manifest with all its tags.
    Manifest(Digest),
    /// Only the tags of a manifest, provided that the registry API may then delete the manifest.
    TagsOf(Digest),
    /// A cached image with all its tags.
    Eviction(Digest),
    Repository,
}

/// The ordered steps of a deletion.
#[derive(Clone, Debug)]
pub struct DeletionPlan {
    pub repository: RepositoryName,
    pub steps: Vec<pb::DeleteStep>,
    /// Whether any manifest other than a scan report would bypass the recycle bin.
    pub is_permanent: bool,
    /// The largest number of blobs in one of the manifests.
    max_blobs: usize,
}

impl DeletionPlan {
    /// Returns the log commands that execute the plan at the given cluster version.
    pub fn commands(&self, actor: &str, at_ms: u64) -> Vec<Body> {
        let batch = |steps: &[pb::DeleteStep]| {
            Body::DeleteImages(pb::DeleteImages {
                repository: self.repository.to_string(),
                steps: steps.to_vec(),
                actor: actor.to_owned(),
                at_ms,
            })
        };
        let size = (MAX_BLOBS_PER_ENTRY / self.max_blobs.max(1)).clamp(1, MAX_DELETE_STEPS);
        self.steps.chunks(size).map(batch).collect()
    }
}

impl Apply<'_> {
    pub fn plan_delete(
        &mut self,
        repository: &RepositoryName,
        scope: &Scope,
    ) -> Guarded<DeletionPlan> {
        // The guard exempts scan reports for the scanning job, which deletes them without a plan.
        if let Some(freeze) = self.check_freeze(repository)? {
            return Ok(Err(freeze));
        }
        self.is_manual_deletion = !matches!(scope, Scope::Eviction(_));
        let mut planner = Planner {
            state: self,
            repository,
            plan: DeletionPlan {
                repository: repository.clone(),
                steps: Vec::new(),
                is_permanent: false,
                max_blobs: 0,
            },
        };
        match planner.delete_scope(scope) {
            Ok(()) => Ok(Ok(planner.plan)),
            Err(PlanError::Protected(protection)) => Ok(Err(protection)),
            Err(PlanError::Store(error)) => Err(error),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum PlanError {
    #[error(transparent)]
    Protected(#[from] Protection),
    #[error(transparent)]
    Store(#[from] io::Error),
}

/// Performs a deletion on uncommitted state, and records each step in `plan`.
struct Planner<'a, 'tx> {
    state: &'a mut Apply<'tx>,
    repository: &'a RepositoryName,
    plan: DeletionPlan,
}

impl Planner<'_, '_> {
    fn delete_scope(&mut self, scope: &Scope) -> Result<(), PlanError> {
        let name = self.repository.as_str();
        match scope {
            Scope::Tag(tag) => {
                let image = self.state.target(self.repository, Deletion::Tag(tag))?;
                self.step(Deletion::Tag(tag), Cause::User)??;
                self.clean_up(Vec::from_iter(image), Cause::Policy)?;
            }
            Scope::Manifest(digest) => {
                self.untag(digest, Cause::User)?;
                let released = self.remove(digest, Cause::User, Cause::Policy)??;
                self.clean_up(released, Cause::Policy)?;
            }
            Scope::TagsOf(digest) => {
                let manifest = Deletion::Manifest(digest);
                if let Some(protection) =
                    self.state
                        .protection(self.repository, manifest, Cause::RegistryApi)?
                {
                    return Err(protection.into());
                }
                self.untag(digest, Cause::RegistryApi)?;
            }
            Scope::Eviction(digest) => {
                self.untag(digest, Cause::Eviction)?;
                self.clean_up(vec![digest.clone()], Cause::Eviction)?;
            }
            Scope::Repository => {
                let manifests = self
                    .state
                    .digests_under(&keys::manifests_of(name), usize::MAX)?;
                // Delete one image at a time, so that an interruption leaves the others intact.
                for digest in &manifests {
                    for tag in self.state.tags_of(name, digest, usize::MAX)? {
                        if self.state.attached_to(name, &tag, digest)?.is_none() {
                            self.step(Deletion::Tag(&tag), Cause::User)??;
                        }
                    }
                    self.clean_up(vec![digest.clone()], Cause::Policy)?;
                }
                // The remaining manifests are protected, or attached to each other in a cycle.
                let mut pending = Vec::from_iter(manifests.into_iter().rev());
                let mut postponed = BTreeSet::new();
                while let Some(digest) = pending.pop() {
                    let prefix = keys::indexes(name, &digest);
                    let indexes = self.state.digests_under(&prefix, usize::MAX)?;
                    // The guard protects a manifest until its indexes are deleted.
                    if !indexes.is_empty() && postponed.insert(digest.clone()) {
                        pending.push(digest);
                        pending.extend(indexes);
                    } else {
                        self.delete_scope(&Scope::Manifest(digest))?;
                    }
                }
            }
        }
        Ok(())
    }

    fn untag(&mut self, digest: &Digest, cause: Cause) -> Result<(), PlanError> {
        for tag in self
            .state
            .tags_of(self.repository.as_str(), digest, usize::MAX)?
        {
            self.step(Deletion::Tag(&tag), cause)??;
        }
        Ok(())
    }

    /// Deletes those `candidates` and their dependents that the guard does not protect.
    fn clean_up(&mut self, mut candidates: Vec<Digest>, cause: Cause) -> io::Result<()> {
        while let Some(digest) = candidates.pop() {
            if let Ok(released) = self.remove(&digest, cause, cause)? {
                candidates.extend(released);
            }
        }
        Ok(())
    }

    /// Deletes a manifest and its unprotected attached tags, and returns the manifests that
    /// belonged to it.
    fn remove(
        &mut self,
        digest: &Digest,
        cause: Cause,
        attached_cause: Cause,
    ) -> Guarded<Vec<Digest>> {
        let name = self.repository.as_str();
        if !self.state.has_manifest(name, digest)? {
            return Ok(Ok(Vec::new()));
        }
        let mut released = self.state.dependents(name, digest, usize::MAX)?;
        let blobs = self.state.manifest_record(digest)?.blobs.len();
        let is_internal = self.state.is_internal(name, digest)?;
        if let Err(protection) = self.step(Deletion::Manifest(digest), cause)? {
            return Ok(Err(protection));
        }
        self.plan.max_blobs = self.plan.max_blobs.max(blobs);
        self.plan.is_permanent |= !is_internal && !self.state.tx.has(keys::binned(name, digest))?;
        for (tag, artifact) in self.state.attached_tags(name, digest)? {
            if self.step(Deletion::Tag(&tag), attached_cause)?.is_err() {
                released.retain(|digest| *digest != artifact);
            }
        }
        Ok(Ok(released))
    }

    /// Deletes one item unless the guard protects it, and adds that step to the plan.
    fn step(&mut self, deletion: Deletion, cause: Cause) -> Guarded<()> {
        let Some(digest) = self.state.target(self.repository, deletion)? else {
            return Ok(Ok(()));
        };
        // Plans follow the current rules even while the state machine applies the older ones.
        if let Some(protection) = self.state.protection(self.repository, deletion, cause)? {
            return Ok(Err(protection));
        }
        let request = Request {
            cause,
            ..Request::default()
        };
        let deleted = self.state.delete(self.repository, deletion, request)?;
        Ok(deleted.map(|()| {
            self.plan.steps.push(pb::DeleteStep {
                tag: match deletion {
                    Deletion::Tag(tag) => tag.to_string(),
                    Deletion::Manifest(_) => String::new(),
                },
                digest: digest.to_string(),
                cause: cause.into(),
            });
        }))
    }
}
