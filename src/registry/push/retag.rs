//! Pushes a manifest that its repository already has, a *retag*, in one round trip less: the commit
//! and the requests for the peers' receipts run concurrently.
//!
//! Invariants (A36):
//! - The commit carries this node's receipt for every blob, so a tag never points to missing blobs,
//!   even if the push then fails.
//! - The push is acknowledged only with receipts from `ack` regions that are recorded as holders.
//! - The tags and the precondition are committed once. Replicas that had to be created are recorded
//!   by a second entry without them.

use std::collections::BTreeSet;
use std::pin::pin;

use crate::model::oci::{Descriptor, Digest};
use crate::model::proto::state::v1 as pb;
use crate::model::topology::RegionName;
use crate::registry::error::Error;
use crate::registry::push::manifest::{Committed, ManifestWriter, PreparedPush};
use crate::registry::push::receipts::{Ack, PushReceipts, UnderReplicated, Wait};
use crate::state::machine::Retag;
use crate::state::machine::version::VERSION_WITH_RETAGS;
use crate::util::budget::Budget;

fn digests_and_sizes(blobs: &[Descriptor]) -> Vec<(Digest, u64)> {
    Vec::from_iter(blobs.iter().map(|blob| (blob.digest.clone(), blob.size)))
}

/// Converts an error that occurred after the commit. The result is never a client error, which would
/// imply that the push had no effect.
fn after_commit(error: Error) -> Error {
    let message = format!("the push has taken effect, but its durability is unconfirmed: {error}");
    match error {
        Error::Internal(_) => error,
        Error::WaitedForPeer(_) => Error::WaitedForPeer(message),
        Error::Declined(_) => Error::Declined(message),
        _ => Error::Unavailable(message),
    }
}

impl ManifestWriter {
    /// Commits a push as a retag, and waits until its replicas are confirmed. Returns `None`, and
    /// has changed nothing, if the push must collect its receipts before the commit.
    pub(super) async fn retag(
        &self,
        push: &PreparedPush,
        budget: &mut Budget,
    ) -> Result<Option<Committed>, Error> {
        if !self.expects_confirmation(push)? {
            return Ok(None);
        }
        let own = self.replicator.own_receipts(&push.present).await?;
        let receipts = own.clone().into_receipts();
        let is_allowed = self.node.view().may_apply_retag(&Retag {
            repository: &push.name,
            manifest: &push.digest,
            blobs: &digests_and_sizes(&push.present),
            receipts: &receipts,
        })?;
        if !is_allowed {
            return Ok(None);
        }
        let command = pb::PutManifest {
            retag: true,
            receipts,
            ..push.command.clone()
        };
        let (index, gathered) = {
            let mut commit = pin!(self.commit(&push.name, command, *budget));
            let mut gather = pin!(self.gather(push, own, budget));
            let (committed, gathered) = tokio::select! {
                committed = &mut commit => (committed, None),
                gathered = &mut gather => (commit.await, Some(gathered)),
            };
            let Some(index) = committed? else {
                return Ok(None);
            };
            match gathered {
                Some(gathered) => (index, gathered),
                None => (index, gather.await),
            }
        };
        let confirmed = self.confirm(push, gathered.map_err(after_commit)?, budget);
        Ok(Some(Committed {
            index,
            under_replicated: confirmed.await.map_err(after_commit)?,
        }))
    }

    /// Returns whether the repository has the manifest, the push needs the receipts of peers, and
    /// this node and enough working peers are recorded as storing each blob.
    fn expects_confirmation(&self, push: &PreparedPush) -> Result<bool, Error> {
        let view = self.node.view();
        if push.present.is_empty()
            || !push.command.absent.is_empty()
            || !view.has_manifest(&push.name, &push.digest)?
            || !view.supports(VERSION_WITH_RETAGS)?
        {
            return Ok(false);
        }
        let repository = &push.name;
        let target = view.ack_target(&repository.into())?;
        if target.needed == 1 {
            return Ok(false);
        }
        let own_id = self.node.id();
        let mut working = self.node.eligible_nodes(repository)?;
        working.retain(|node, _| {
            let is_responsive = *node == own_id || self.node.peers.is_responsive(*node);
            is_responsive && self.replicator.can_receive(*node)
        });
        for blob in &push.present {
            let mut regions: BTreeSet<&RegionName> = BTreeSet::new();
            for holder in self.node.holders(&blob.digest)? {
                // This node's receipt turns its cached copy into a replica.
                if holder.counted || holder.node == own_id {
                    regions.extend(working.get(&holder.node));
                }
            }
            if !regions.contains(self.node.region()) || !target.is_met_by(regions) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds receipts to `known` until they satisfy `ack`, and replicates the blobs if necessary.
    async fn gather(
        &self,
        push: &PreparedPush,
        known: PushReceipts,
        budget: &mut Budget,
    ) -> Result<PushReceipts, Error> {
        let (blobs, wait) = (&push.present, Wait::WhileProgressing(budget));
        let gather = self.replicator.gather_receipts(
            known,
            &push.name,
            blobs,
            push.index,
            Ack::Policy,
            wait,
        );
        Box::pin(gather).await
    }

    /// Ensures that the state records the replicas for which receipts were `gathered`. Returns
    /// `Some` if they are too few, and the policy accepts that.
    async fn confirm(
        &self,
        push: &PreparedPush,
        mut gathered: PushReceipts,
        budget: &mut Budget,
    ) -> Result<Option<UnderReplicated>, Error> {
        loop {
            let under_replicated = gathered.under_replicated.take();
            let receipts = gathered.into_receipts();
            let is_confirmed = self.node.view().is_retag_confirmed(&Retag {
                repository: &push.name,
                manifest: &push.digest,
                blobs: &digests_and_sizes(&push.present),
                receipts: &receipts,
            })?;
            if is_confirmed {
                return Ok(None);
            }
            let record_replicas = pb::PutManifest {
                again: true,
                tags: Vec::new(),
                precondition: None,
                receipts,
                unmet: under_replicated.is_some(),
                ..push.command.clone()
            };
            match self.commit(&push.name, record_replicas, *budget).await {
                // A deletion that followed the push does not fail it.
                Ok(Some(_)) | Err(Error::ManifestUnknown) => return Ok(under_replicated),
                Ok(None) => {
                    gathered = self
                        .gather(push, PushReceipts::for_renewal(), budget)
                        .await?
                }
                Err(error) => return Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_after_the_commit_is_temporary_and_says_that_the_push_took_effect() {
        let waited = Error::WaitedForPeer("no region is reachable".to_owned());
        let declined = Error::Declined("this node is stopping".to_owned());
        for error in [waited, declined, Error::DiskFull] {
            let (cause, origin) = (error.to_string(), error.origin());
            let error = after_commit(error);
            assert!(error.is_unavailable());
            assert_eq!(error.origin(), origin);
            let message = error.to_string();
            assert!(message.starts_with("the push has taken effect") && message.ends_with(&cause));
        }
    }
}
