//! Reads the list of under-replicated pushes. The policy `on-unmet=accept` lets a push succeed even
//! if too few regions are reachable to store its blobs. Such a push stays on the list until enough
//! regions have a replica (a `counted` copy, as opposed to a cached one) on an available node.

use std::collections::BTreeSet;
use std::io;

use crate::db::decode::invalid;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::topology::{NodeId, RegionName};
use crate::state::keys;
use crate::state::query::view::View;

/// A push that was accepted with fewer replicas than its policy requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnderReplicatedPush {
    pub repository: RepositoryName,
    pub digest: Digest,
    /// The blobs that are still under-replicated. If empty, the push is about to be unlisted.
    pub short: Vec<Digest>,
}

impl View {
    /// Returns up to `limit` under-replicated manifests that clients have pushed. Leaves out those that
    /// have enough replicas by now, and cached images, which always start with one, unless a full page
    /// could then hide a push.
    pub(crate) fn unmet_pushes(&self, limit: usize) -> io::Result<Vec<UnderReplicatedPush>> {
        let (all, mut pushes) = (self.under_replicated_pushes(None, limit)?, Vec::new());
        let is_full = all.len() == limit;
        for push in all {
            let record = self.held_manifest(&push.repository, &push.digest)?;
            let is_cached = record.is_some_and(|record| record.fetched);
            if is_full || !(is_cached || push.short.is_empty()) {
                pushes.push(push);
            }
        }
        Ok(pushes)
    }

    /// Returns a page of the under-replicated pushes, ordered by repository and digest.
    pub fn under_replicated_pushes(
        &self,
        after: Option<(&RepositoryName, &Digest)>,
        limit: usize,
    ) -> io::Result<Vec<UnderReplicatedPush>> {
        let after =
            after.map(|(repository, digest)| keys::under_replicated(repository.as_str(), digest));
        let page = self.page(keys::UNDER_REPLICATED, after.as_deref(), limit)?;
        if page.is_empty() {
            return Ok(Vec::new());
        }
        let live = self.live_regions()?;
        let mut found = Vec::new();
        for (key, _) in page {
            let (name, digest) = keys::valid(keys::take_repository_manifest(&key))?;
            let Ok(repository) = name.parse::<RepositoryName>() else {
                continue;
            };
            let short = self.under_replicated_blobs(&repository, &digest, &live)?;
            found.push(UnderReplicatedPush {
                repository,
                digest,
                short,
            });
        }
        Ok(found)
    }

    fn under_replicated_blobs(
        &self,
        repository: &RepositoryName,
        manifest: &Digest,
        live: impl Fn(&[NodeId]) -> BTreeSet<RegionName>,
    ) -> io::Result<Vec<Digest>> {
        let target = self.ack_target(&repository.into())?;
        let regions = self.regions(repository)?;
        let repo_manifest = self
            .held_manifest(repository, manifest)?
            .unwrap_or_default();
        let record = self.manifest_record(manifest)?.unwrap_or_default();
        let mut blobs = Vec::new();
        for blob_ref in record
            .blobs
            .iter()
            .filter(|b| !repo_manifest.absent.contains(&b.digest))
        {
            let digest: Digest = blob_ref.digest.parse().map_err(invalid)?;
            let holders = self
                .blob(&digest)?
                .map(|blob| blob.holders)
                .unwrap_or_default();
            let counted = holders.iter().filter(|h| h.counted).map(|h| h.node);
            let holding_regions = live(&counted.collect::<Vec<_>>());
            let allowed = holding_regions.iter().filter(|region| regions.has(region));
            if !target.is_met_by(allowed) {
                blobs.push(digest);
            }
        }
        Ok(blobs)
    }
}
