//! The lease that lets only one node at a time delete objects from a bucket prefix (A26).
//!
//! The lease is tied to the ownership marker, the object that names the prefix's owner. The owner
//! renews the lease by rewriting the marker. Another node may claim the prefix, by writing its own
//! marker, only after it has watched the marker stay unchanged for a full lease. `ownership.rs`
//! grants and revokes the lease, and `Bucket::delete` enforces it.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::model::fault::Fault;
use crate::model::oci::Digest;
use crate::model::proto::state::v1::BucketClaim;
use crate::model::topology::NodeId;
use crate::util::clock::Clock;
use crate::util::locks::Locked;

/// Beyond this limit, only the daily inventory finds the effects of a delete with an unknown
/// outcome.
const MAX_UNCERTAIN_DELETES: usize = 1024;
/// An operator who deletes images to get below the store's quota needs to know why that frees
/// nothing.
const LEASE_ADVICE: &str = "if this lasts more than a minute, check in `roadstead status` that the \
    cluster has a leader and that the bucket accepts writes, which a full quota prevents";

/// Whether this process may delete objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::blobs) enum Permit {
    /// The bucket is used outside a node, so nothing renews a lease.
    Unfenced,
    /// The lease has not been acquired yet.
    Waiting,
    /// Another node or cluster owns the prefix. Holds the message for the operator.
    Conflict(String),
    /// This process holds the lease, unless it has expired.
    Lease {
        /// When the node started to read the marker.
        since: Duration,
    },
}

/// The marker that was read last.
#[derive(Clone, Copy, Debug)]
pub(in crate::blobs) struct Watch {
    /// `None` if there was no marker.
    pub claim: Option<BucketClaim>,
    /// When the marker will have been unchanged for a full lease.
    pub until: Duration,
    /// This process created the marker or approved its adoption.
    pub is_approved: bool,
}

/// The mutable state of a [`Fence`].
pub(in crate::blobs) struct FenceState {
    pub permit: Permit,
    pub watch: Option<Watch>,
    /// The store ID, under which the region's replicas are recorded, in the last marker with one.
    pub observed_store: Option<NodeId>,
    /// This process has uploaded a blob.
    pub has_uploaded: bool,
    /// The number of consecutive marker writes that succeeded only without a condition.
    pub rejected_conditions: u32,
    /// Deletes with an unknown outcome, and when to recheck each.
    pub uncertain: BTreeMap<Digest, Duration>,
}

/// Tracks this process's lease on a bucket prefix. All times are readings of `clock`.
pub(in crate::blobs) struct Fence {
    pub clock: Clock,
    pub lease: Duration,
    /// Distinguishes this process from others with the same node ID.
    pub claim_id: u64,
    /// Held from reading the marker until writing it.
    pub renewal: tokio::sync::Mutex<()>,
    state: Mutex<FenceState>,
}

impl Fence {
    pub fn new(clock: Clock, permit: Permit, lease: Duration) -> Fence {
        Fence {
            clock,
            lease,
            claim_id: rand::random_range(1..=u64::MAX),
            renewal: tokio::sync::Mutex::default(),
            state: Mutex::new(FenceState {
                permit,
                watch: None,
                observed_store: None,
                has_uploaded: false,
                rejected_conditions: 0,
                uncertain: BTreeMap::new(),
            }),
        }
    }

    pub fn state(&self) -> MutexGuard<'_, FenceState> {
        self.state.locked()
    }

    /// Returns the time by which a delete request that starts now must end, or fails if none may
    /// start.
    ///
    /// The last sixth of the lease is a margin for clock drift and requests in transit. No request
    /// starts in the sixth before it, because the request would probably be cut off.
    pub fn delete_deadline(&self) -> io::Result<Duration> {
        let margin = self.lease / 6;
        let reason = match &self.state().permit {
            Permit::Unfenced => return Ok(Duration::MAX),
            _ if Fault::DeletesAfterTheLease.is_injected() => return Ok(Duration::MAX),
            Permit::Lease { since } if self.clock.now() < *since + margin * 4 => {
                return Ok(*since + margin * 5);
            }
            Permit::Lease { .. } => {
                format!("the node has failed to renew its lease on the bucket; {LEASE_ADVICE}")
            }
            Permit::Waiting => {
                format!("the node is waiting for its lease on the bucket; {LEASE_ADVICE}")
            }
            Permit::Conflict(reason) => reason.clone(),
        };
        Err(io::Error::new(io::ErrorKind::ResourceBusy, reason))
    }

    /// Lets this process replace a marker without watching it again.
    pub fn approve(&self, claim: BucketClaim) {
        self.state().watch = Some(Watch {
            claim: Some(claim),
            until: Duration::ZERO,
            is_approved: true,
        });
    }

    /// Schedules a recheck of `digest` for when a delete request in transit will have arrived.
    pub fn schedule_recheck(&self, digest: &Digest) {
        let uncertain = &mut self.state().uncertain;
        if uncertain.len() < MAX_UNCERTAIN_DELETES {
            uncertain.insert(digest.clone(), self.clock.now() + self.lease);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delete_without_lease_explains_cause() {
        let fence = Fence::new(Clock::System, Permit::Waiting, Duration::from_secs(30));
        let error = fence.delete_deadline().unwrap_err().to_string();
        assert!(error.contains("the bucket accepts writes"), "{error}");
    }
}
