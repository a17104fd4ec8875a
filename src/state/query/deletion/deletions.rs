//! Previews deletions by running the state machine's own code in a transaction that is discarded.
//!
//! The *guard* is the set of rules that protect a tag or manifest from deletion: legal holds, cache
//! pins, immutability and references from other manifests.

use std::io;

use crate::model::oci::{Digest, RepositoryName};
use crate::state::machine::context::Apply;
use crate::state::machine::deletion::deletion_plan::{DeletionPlan, Scope};
use crate::state::machine::deletion::guard::{Cause, Deletion, Guarded};
use crate::state::machine::transaction::Pending;
use crate::state::query::view::View;

impl View {
    /// Runs `work` as if it were a log entry, and discards its writes.
    pub(in crate::state::query) fn dry_run<T>(&self, work: impl FnOnce(&mut Apply) -> T) -> T {
        work(&mut Apply::new(&Pending::new(&self.tree), 0))
    }

    /// Checks one deletion against the guard's newest rules, even if the cluster version still
    /// selects older ones.
    pub(crate) fn check_delete(
        &self,
        repository: &RepositoryName,
        deletion: Deletion,
        cause: Cause,
    ) -> Guarded<()> {
        let protection = self.dry_run(|apply| apply.protection(repository, deletion, cause))?;
        Ok(protection.map_or(Ok(()), Err))
    }

    /// Returns whether immutability forbids the deletion, which concerns the manifest `digest`.
    pub(crate) fn is_immutable(
        &self,
        repository: &RepositoryName,
        deletion: Deletion,
        digest: &Digest,
    ) -> io::Result<bool> {
        let found = self.dry_run(|apply| apply.check_immutability(repository, deletion, digest))?;
        Ok(found.is_some())
    }

    /// Returns whether a legal hold covers the manifest or an image that it belongs to.
    pub(crate) fn is_on_hold(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<bool> {
        self.dry_run(|apply| apply.is_on_hold(repository, digest))
    }

    /// Lists and checks every step that is needed to delete `scope`.
    pub(crate) fn plan_delete(
        &self,
        repository: &RepositoryName,
        scope: &Scope,
    ) -> Guarded<DeletionPlan> {
        self.dry_run(|apply| apply.plan_delete(repository, scope))
    }
}
