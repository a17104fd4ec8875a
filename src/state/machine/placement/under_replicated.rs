//! Maintains the list of under-replicated pushes. The policy `on-unmet=accept` lets a push succeed
//! even if too few regions are reachable to store its blobs. Such a push stays on the list until
//! enough regions hold them.
//!
//! Invariant: a push is listed only while its repository has the manifest.

use std::io;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::images::links;
use crate::state::machine::images::links::RepositoryManifest;

impl Apply<'_> {
    pub fn set_under_replicated(
        &mut self,
        repo_manifest: &RepositoryManifest,
        is_under_replicated: bool,
    ) {
        let key = keys::under_replicated(repo_manifest.repository, repo_manifest.digest);
        if is_under_replicated {
            self.tx.mark(key)
        } else {
            self.tx.delete(key)
        }
    }

    /// Applies `Met`, which reports pushes whose replication requirement is now met. Checks each of
    /// them again, and removes it from the list if so.
    pub fn clear_replicated_pushes(&mut self, clear_replicated_pushes: &pb::Met) -> Decision {
        for push in &clear_replicated_pushes.pushes {
            let (Ok(repository), Ok(digest)) = (
                push.repository.parse::<RepositoryName>(),
                push.digest.parse::<Digest>(),
            ) else {
                continue;
            };
            let repo_manifest = RepositoryManifest {
                repository: repository.as_str(),
                digest: &digest,
            };
            if self.has_enough_replicas(&repository, &repo_manifest)? {
                self.set_under_replicated(&repo_manifest, false);
            }
        }
        Ok(DONE)
    }

    /// Returns whether every blob that the push provided has replicas on available nodes in as many
    /// regions as a push currently requires.
    fn has_enough_replicas(
        &self,
        repository: &RepositoryName,
        repo_manifest: &RepositoryManifest,
    ) -> io::Result<bool> {
        let key = keys::repository_manifest(repo_manifest.repository, repo_manifest.digest);
        let Some(record) = self.tx.get(&key)? else {
            return Ok(true);
        };
        let manifest = self.tx.get(keys::manifest(repo_manifest.digest))?;
        let validator = self.receipt_validator(&self.policy(&repository.into())?)?;
        for blob in links::blobs(&manifest.unwrap_or_default()) {
            let is_linked = !record.absent.contains(&blob.to_string());
            if is_linked
                && validator.live_regions(&self.counted_holders(&blob)?)
                    < validator.required_regions()
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
