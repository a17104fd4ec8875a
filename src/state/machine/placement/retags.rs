//! Decides when a *retag* may be applied, and when it may be acknowledged (A36).
//!
//! A retag is a push of a manifest that its repository already has. Its proposer commits it with
//! only its own receipts, and requests those of its peers concurrently. A recorded replica may have
//! been lost unnoticed, so the records permit the commit, but never the acknowledgment.

use std::io;

use crate::model::fault::Fault;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::Apply;
use crate::state::machine::version::VERSION_WITH_RETAGS;

/// A manifest of a repository, with the receipts that a push has collected for its blobs.
pub(crate) struct Retag<'a> {
    pub repository: &'a RepositoryName,
    pub manifest: &'a Digest,
    /// The digest and size of each blob.
    pub blobs: &'a [(Digest, u64)],
    pub receipts: &'a [pb::Receipt],
}

impl Apply<'_> {
    /// Returns whether the repository has the manifest with all its blobs, each blob has a valid
    /// receipt, and the issuers and the live holders together satisfy `ack`.
    pub(crate) fn may_apply_retag(&self, retag: &Retag) -> io::Result<bool> {
        let key = keys::repository_manifest(retag.repository.as_str(), retag.manifest);
        let record = self.tx.get(&key)?;
        let is_complete = record.is_some_and(|record| record.absent.is_empty());
        if !is_complete || !self.supports(VERSION_WITH_RETAGS)? {
            return Ok(false);
        }
        let validator = self.receipt_validator(&self.policy(&retag.repository.into())?)?;
        for (digest, size) in retag.blobs {
            let (issuers, _) = validator.holders(&digest.to_string(), *size, retag.receipts);
            if issuers.is_empty() && !Fault::RetagsWithoutReceipts.is_injected() {
                return Ok(false);
            }
            let mut holders = self.counted_holders(digest)?;
            holders.extend(issuers);
            if validator.live_regions(&holders) < validator.required_regions() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether each blob has valid receipts from enough live holders to satisfy `ack`. A
    /// log entry with these receipts is then unnecessary.
    pub(crate) fn is_retag_confirmed(&self, retag: &Retag) -> io::Result<bool> {
        let validator = self.receipt_validator(&self.policy(&retag.repository.into())?)?;
        for (digest, size) in retag.blobs {
            let (issuers, _) = validator.holders(&digest.to_string(), *size, retag.receipts);
            let mut holders = self.counted_holders(digest)?;
            if !Fault::ConfirmsRetagsFromRecords.is_injected() {
                holders.retain(|holder| issuers.contains(holder));
            }
            if validator.live_regions(&holders) < validator.required_regions() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
