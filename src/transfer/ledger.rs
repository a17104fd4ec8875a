//! Access to the cluster's sync ledger, which records for each tag the digest that the cluster and
//! a peer last agreed on. Transfers use it to tell which side has changed since.
//!
//! The peer is the other side of an import or export: a repository in another registry or in a
//! directory. `Remote::is_own` tells which of the two sides is the Roadstead cluster.

use crate::model::oci::{Digest, ImageName, Reference, RepositoryName};
use crate::model::sync::{Direction, SyncState, peer_name};
use crate::net::remote::Remote;
use crate::transfer::error::TransferError;
use crate::transfer::source::Source;
use crate::transfer::target::Target;

/// The sync ledger of one repository, for one peer.
pub(super) struct Ledger<'a> {
    pub direction: Direction,
    /// The cluster's client and repository. `None` if neither side is the cluster.
    cluster: Option<(&'a Remote, RepositoryName)>,
    /// Identifies the other side. Empty for archives and for directories that an export writes,
    /// because their paths are often used only once.
    peer: String,
}

impl<'a> Ledger<'a> {
    /// Creates the ledger from the source and target, each with its name for the repository.
    pub fn new(source: (&'a Source, &str), target: (&'a Target, &str)) -> Ledger<'a> {
        let ((source, source_repo), (target, target_repo)) = (source, target);
        let from = source.addresses().map(|addresses| addresses.current());
        let to = target.addresses().map(|addresses| addresses.current());
        let (direction, cluster, cluster_repo, peer) = if to.is_some_and(Remote::is_own) {
            let location = from.map(Remote::name).or(source.location());
            let peer = location.map(|location| peer_name(location, source_repo));
            (Direction::Import, to, target_repo, peer)
        } else {
            let peer = to.map(|to| peer_name(to.name(), target_repo));
            (Direction::Export, from, source_repo, peer)
        };
        let cluster = cluster.filter(|cluster| cluster.is_own());
        Ledger {
            direction,
            cluster: cluster.zip(cluster_repo.parse().ok()),
            peer: peer.unwrap_or_default(),
        }
    }

    fn image(&self, reference: &Reference) -> Option<(&Remote, ImageName)> {
        let (cluster, repository) = self.cluster.clone()?;
        let image = ImageName {
            repository,
            reference: reference.clone(),
        };
        Some((cluster, image))
    }

    /// Returns the cluster's state for an image, or `None` if the cluster does not provide it.
    /// Unlike a manifest request, this neither counts as a pull nor fills the cache.
    pub async fn state(&self, reference: &Reference) -> Result<Option<SyncState>, TransferError> {
        match self.image(reference) {
            Some((cluster, image)) => Ok(cluster.sync_state(&image, &self.peer).await?),
            None => Ok(None),
        }
    }

    pub async fn check_not_blocked(&self, digest: &Digest) -> Result<(), TransferError> {
        match self.image(&Reference::Digest(digest.clone())) {
            Some((cluster, image)) => Ok(cluster.check_not_blocked(&image).await?),
            None => Ok(()),
        }
    }

    /// Announces that the target's tag is about to move to `digest`, so that the next run recognizes
    /// the move even if this one ends before it records it.
    pub async fn announce(
        &self,
        reference: &Reference,
        digest: &Digest,
    ) -> Result<(), TransferError> {
        if let Some((cluster, image)) = self.image(reference) {
            let announced = cluster.announce_sync(&image, &self.peer, digest, self.direction);
            announced.await?;
        }
        Ok(())
    }

    /// Records that both sides have `digest`, unless `state` shows that this is impossible or
    /// unnecessary.
    pub async fn record(
        &self,
        reference: &Reference,
        state: &SyncState,
        digest: &Digest,
    ) -> Result<(), TransferError> {
        // Skip the write if a current ledger entry already has this digest, unless the write is needed
        // to end an announcement.
        let is_known = state.is_recorded
            && state.synced == Some(digest.to_string())
            && state.pending_import.is_none()
            && state.pending_export.is_none();
        if state.can_record
            && !is_known
            && let Some((cluster, image)) = self.image(reference)
        {
            cluster.record_sync(&image, &self.peer, digest).await?;
        }
        Ok(())
    }
}
