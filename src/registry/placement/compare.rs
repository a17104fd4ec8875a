//! Compares this node's files with its holder records by name and size, for `roadstead verify`
//! and before the removal of another region.
//!
//! A holder record is the entry in the replicated state that says that a node stores a blob.
//!
//! The comparison changes nothing except the local cache of a bucket, but can request an inventory.
//! Each difference is checked twice, so that a blob that was stored or deleted during the listing is
//! not reported.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::oci::Digest;
use crate::model::proto::peer::v1 as peer;
use crate::registry::error::Error;
use crate::registry::local::replicas::HeldCursor;
use crate::registry::placement::inventory::Inventory;

const PAGE_SIZE: usize = 500;
/// Limits the example digests for each kind of difference.
const MAX_LISTED_DIGESTS: usize = 20;
/// The time that a newly stored file gets to appear in the holder records.
const REGISTRATION_DELAY: Duration = Duration::from_secs(2);

/// Counts a difference, and lists its digest if there is room. `peer::Odd` is the wire type for
/// one kind of difference: its count and its first digests.
fn add_difference(differences: &mut peer::Odd, digest: &Digest) {
    differences.blobs += 1;
    if differences.first.len() < MAX_LISTED_DIGESTS {
        differences.first.push(digest.to_string());
    }
}

impl Inventory {
    /// Returns the blobs that are missing, unregistered or of the wrong size on this node.
    pub async fn compare(&self) -> Result<peer::CompareResponse, Error> {
        let _lock = self.local.scan_lock.lock().await;
        if self.node.blobs.location().migration_source().is_some() {
            // Cache files are not compared with the bucket during the move, so they prove nothing.
            let reason = "the region is moving its blobs to disk; try again after the move";
            return Err(Error::Unavailable(reason.to_owned()));
        }
        let is_changed = self.reconcile_bucket().await?;
        let files = self.node.blobs.list().await?.into_iter();
        let files: BTreeMap<Digest, u64> = files.map(|file| (file.digest, file.size)).collect();
        let mut report = peer::CompareResponse {
            files: files.len() as u64,
            bytes: files.values().sum(),
            ..peer::CompareResponse::default()
        };
        let (mut missing, mut wrong_size) = (peer::Odd::default(), peer::Odd::default());
        let mut cursor = HeldCursor::default();
        while let Some(page) = self.node.next_held_page(&mut cursor)? {
            for (digest, _) in &page {
                report.on_record += 1;
                let Some(size) = self.node.view().blob_size(digest)? else {
                    continue;
                };
                let local_size = match files.get(digest) {
                    Some(local_size) => Some(*local_size),
                    None => self.node.blobs.stat(digest).await?,
                };
                match local_size {
                    None if self.is_registered(digest)? => add_difference(&mut missing, digest),
                    Some(local_size) if local_size != size => {
                        add_difference(&mut wrong_size, digest)
                    }
                    _ => {}
                }
            }
            tokio::task::yield_now().await;
        }
        let mut unregistered = Vec::new();
        for (n, digest) in files.keys().enumerate() {
            if !self.is_registered(digest)? {
                unregistered.push(digest);
            }
            if n % PAGE_SIZE == 0 {
                tokio::task::yield_now().await;
            }
        }
        if !unregistered.is_empty() {
            tokio::time::sleep(REGISTRATION_DELAY).await;
        }
        let mut unrecorded = peer::Odd::default();
        for digest in unregistered {
            if !self.node.is_referenced(digest)? {
                report.unreferenced += 1;
            } else if !self.is_registered(digest)? && self.node.blobs.stat(digest).await?.is_some()
            {
                add_difference(&mut unrecorded, digest);
            }
        }
        // The caller can have only the listed files reported as lost.
        if is_changed || missing.blobs > MAX_LISTED_DIGESTS as u64 {
            self.node.blobs.request_inventory();
        }
        report.missing = Some(missing);
        report.unrecorded = Some(unrecorded);
        report.wrong_size = Some(wrong_size);
        Ok(report)
    }

    /// Returns whether this node is recorded as holding a replica or cached copy of the blob.
    fn is_registered(&self, digest: &Digest) -> Result<bool, Error> {
        let holders = self.node.holders(digest)?;
        Ok(holders.iter().any(|holder| holder.node == self.node.id()))
    }
}
