//! Queries about replicas: which ones this node holds, and where a blob may be stored.
//!
//! A holder is a node that the replicated state records as storing a blob, either as a replica,
//! which counts toward durability (`counted`), or as a cached copy. Only a region's active node
//! stores blobs, and a draining node, which is about to be removed, accepts no new ones.
//!
//! Invariant (A20): a blob is stored only in regions that the policy of a linking repository
//! allows. Other regions pass it through without storing it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use crate::blobs::BlobStore;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::topology::{NodeId, RegionName};
use crate::registry::local::node::LocalNode;
use crate::state::query::Holder;
use crate::util::worklist::{Items, Worklist};

const PAGE_SIZE: usize = 500;

/// A position in the list of blobs for which this node is a recorded holder.
#[derive(Default)]
pub(crate) struct HeldCursor {
    after: Option<Digest>,
    is_done: bool,
}

impl HeldCursor {
    /// Returns a cursor that starts after the given digest.
    pub fn after(after: Option<Digest>) -> HeldCursor {
        let is_done = false;
        HeldCursor { after, is_done }
    }
}

impl LocalNode {
    /// Returns a worklist of the files that this node may no longer need.
    pub fn file_worklist(&self) -> Worklist<Digest> {
        self.metadata.worklist(&[
            self.blobs.arrivals(),
            &self.metadata.changes().unlinked_blobs,
        ])
    }

    /// Removes and returns the `candidates` in a shard, or lists all its files. Shards must be taken in order.
    pub async fn take_shard(
        &self,
        candidates: &mut Items<Digest>,
        shard: usize,
    ) -> io::Result<Vec<Digest>> {
        let Some(candidates) = candidates else {
            return self.blobs.list_shard(shard).await;
        };
        let mut digests = Vec::new();
        while candidates.first().map(BlobStore::shard_of) == Some(shard) {
            digests.extend(candidates.pop_first());
        }
        Ok(digests)
    }

    /// Returns the next page of blobs that this node holds, in digest order, or `None` at the end.
    /// The flag is `true` for a replica and `false` for a cached copy.
    pub fn next_held_page(
        &self,
        cursor: &mut HeldCursor,
    ) -> io::Result<Option<Vec<(Digest, bool)>>> {
        if cursor.is_done {
            return Ok(None);
        }
        let page = self
            .view()
            .held_by(self.id(), cursor.after.as_ref(), PAGE_SIZE)?;
        cursor.is_done = page.len() < PAGE_SIZE;
        cursor.after = page.last().map(|(digest, _)| digest.clone());
        Ok(Some(page))
    }

    /// Returns whether this node is recorded as holding a replica, rather than a cached copy.
    pub fn holds_replica(&self, digest: &Digest) -> io::Result<bool> {
        let mut holders = self.holders(digest)?.into_iter();
        Ok(holders.any(|holder| holder.node == self.id() && holder.counted))
    }

    /// Has the inventory check a blob whose file was not found, if it is a replica.
    pub fn suspect_missing(&self, digest: &Digest) {
        if self.holds_replica(digest).unwrap_or(false) {
            self.missing_files.add(digest);
        }
    }

    /// Returns the recorded replicas and cached copies of a blob.
    pub fn holders(&self, digest: &Digest) -> io::Result<Vec<Holder>> {
        let blob = self.view().blob(digest)?;
        Ok(blob.map(|blob| blob.holders).unwrap_or_default())
    }

    /// Records a failed background fetch of the blob, and returns whether to log it. Returns `false`
    /// if all its holders are unreachable, and a failure was already logged during their outages.
    pub fn record_failed_fetch(&self, digest: &Digest) -> bool {
        let mut holders = self.holders(digest).unwrap_or_default();
        holders.retain(|holder| holder.node != self.id());
        let is_reachable = |holder: &Holder| self.peers.is_reachable(holder.node);
        if holders.is_empty() || holders.iter().any(is_reachable) {
            return true;
        }
        let mut is_first = false;
        for holder in holders {
            is_first |= self.peers.record_failed_transfer(holder.node);
        }
        is_first
    }

    /// Returns whether any manifest references the blob.
    pub fn is_referenced(&self, digest: &Digest) -> io::Result<bool> {
        Ok(self.view().blob(digest)?.is_some_and(|blob| blob.refs > 0))
    }

    /// Waits until a manifest references the blob, and returns `false` if none does in time.
    pub async fn wait_until_referenced(&self, digest: &Digest, timeout: Duration) -> bool {
        let mut applied = self.metadata.applied();
        let referenced = async {
            while !self.is_referenced(digest).unwrap_or(true) && applied.changed().await.is_ok() {}
        };
        tokio::time::timeout(timeout, referenced).await.is_ok()
    }

    /// Returns whether this node is active, and the repository's policy allows its region.
    pub fn stores_blobs_of(&self, repository: &RepositoryName) -> io::Result<bool> {
        Ok(self.is_active() && self.view().regions(repository)?.has(self.region()))
    }

    /// Returns whether this node may store a blob, because `repository` or any repository that
    /// references the blob allows this region. Without `repository`, any unreferenced blob is
    /// allowed.
    pub fn may_store(
        &self,
        digest: &Digest,
        repository: Option<&RepositoryName>,
    ) -> io::Result<bool> {
        if !self.is_active() {
            return Ok(false);
        }
        if let Some(repository) = repository
            && self.stores_blobs_of(repository)?
        {
            return Ok(true);
        }
        let view = self.view();
        match view.blob(digest)?.filter(|blob| blob.refs > 0) {
            // `wanted` holds the replication requirements of the repositories that link the blob.
            Some(blob) => Ok(view.copy_rules()?.allows(&blob.wanted, self.region())),
            None => Ok(repository.is_none()),
        }
    }

    /// Returns the nodes that may hold replicas of the repository's blobs, with their regions.
    pub fn eligible_nodes(
        &self,
        repository: &RepositoryName,
    ) -> io::Result<BTreeMap<NodeId, RegionName>> {
        let (nodes, regions) = (self.view().nodes()?, self.view().regions(repository)?);
        let eligible = nodes
            .into_iter()
            // A node that has never booted as a member cannot issue receipts yet.
            .filter(|node| node.keeps_blobs() && !node.draining && node.boot > 0)
            .filter(|node| regions.has(&node.region));
        Ok(eligible.map(|node| (node.id, node.region)).collect())
    }

    /// Returns whether this node may store new blobs of the repository, and is able to.
    pub fn accepts_blobs_of(&self, name: &RepositoryName) -> io::Result<bool> {
        let is_writable = !self.blobs.volume().is_stalled();
        Ok(is_writable && self.stores_blobs_of(name)? && self.drain_record()?.is_none())
    }

    /// Returns whether a fresh state shows no holder for a referenced blob.
    pub fn is_lost(&self, digest: &Digest) -> io::Result<bool> {
        let is_fresh = self.metadata.is_fresh();
        let blob = self.view().blob(digest)?;
        Ok(is_fresh && blob.is_some_and(|blob| blob.refs > 0 && blob.holders.is_empty()))
    }

    /// Returns one reachable node with working storage from each region that is not in `excluded`,
    /// nearest first.
    pub fn replication_targets(
        &self,
        excluded: &BTreeSet<&RegionName>,
        regions: &BTreeMap<NodeId, RegionName>,
    ) -> Vec<NodeId> {
        let mut seen = excluded.clone();
        let mut targets = self.peers.by_distance();
        targets.retain(|node| {
            let region = regions.get(node);
            let is_healthy = self.peers.is_reachable(*node) && self.peers.can_store(*node);
            region.is_some_and(|region| is_healthy && seen.insert(region))
        });
        targets
    }
}
