//! Claims a bucket prefix and renews the lease on it, so that only one node at a time deletes
//! objects there (A26). The owner is named in a marker object, and each marker is recorded in the
//! replicated state before it is written (A27).
//!
//! Only the region's active node, which stores its blobs, claims the prefix, by writing its own
//! marker once the previous one has stayed unchanged for a full lease. Its standbys only read the
//! marker. A new prefix, and that of a cluster below version 13, has a marker in the legacy format,
//! which the first claim replaces.
//!
//! One round has four steps, of which the caller performs the two that need the replicated state:
//! [`Ownership::observe`], read the state, [`Ownership::plan`] and record its command, and
//! [`Ownership::commit`]. The state must be read after the marker, so that it covers every marker
//! that this cluster has written.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use object_store::UpdateVersion;
use tokio::sync::MutexGuard;

use crate::blobs::disk::files;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::prefix_owner::claim;
use crate::blobs::prefix_owner::fence::{Permit, Watch};
use crate::blobs::prefix_owner::marker::{ClaimInputs, Decision, Marker, Owner, decide};
use crate::blobs::store::BlobStore;
use crate::model::oci::Digest;
use crate::model::proto::state::v1::{BucketClaim, BucketRecord};
use crate::model::topology::NodeId;
use crate::util::tasks::blocking;

/// Runs the ownership protocol for a blob store and the bucket that it currently uses.
pub(crate) struct Ownership {
    store: BlobStore,
    bucket: Arc<Bucket>,
}

/// One read of the marker. No other round starts while it exists.
pub(crate) struct Observation<'a> {
    found: Option<(Marker, UpdateVersion)>,
    /// The clock reading just before the request, from which a renewed lease is measured.
    started: Duration,
    /// The marker has not changed for a full lease.
    is_unchanged_for_lease: bool,
    /// This process created the marker, or an operator approved its adoption.
    is_approved: bool,
    _renewal: MutexGuard<'a, ()>,
}

/// The decision of one round, and the writes that carry it out.
pub(crate) struct Plan {
    pub decision: Decision,
    /// Must be committed to the replicated state before [`Ownership::commit`].
    pub record: Option<BucketRecord>,
    marker: Option<Marker>,
}

impl BlobStore {
    /// Returns `None` if the blobs are on disk.
    pub(crate) fn ownership(&self) -> Option<Ownership> {
        let (store, bucket) = (self.clone(), self.location().bucket()?);
        Some(Ownership { store, bucket })
    }

    /// Returns why a conflict over the bucket prefix suspends deletion, with the next step.
    /// Returns `None` if the node holds its lease or is only waiting for it.
    pub(crate) fn ownership_conflict(&self) -> Option<String> {
        let bucket = self.location().bucket()?;
        let state = bucket.fence().state();
        match &state.permit {
            Permit::Conflict(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Returns the store ID in the bucket's marker, if this process has read one.
    pub(crate) fn observed_store(&self) -> Option<NodeId> {
        self.location().bucket()?.fence().state().observed_store
    }
}

impl Ownership {
    /// Starts a round by reading the marker, and tracks how long it has been unchanged.
    pub async fn observe(&self) -> io::Result<Observation<'_>> {
        let fence = self.bucket.fence();
        let _renewal = fence.renewal.lock().await;
        let root = self.store.root().to_owned();
        let adopting = blocking(move || claim::pending_adoption(&root)).await?;
        let started = fence.clock.now();
        let found = self.bucket.read_marker().await.inspect_err(|_| {
            // Generations never repeat, but a marker may have come and gone during an outage.
            fence.state().watch.take_if(|watch| watch.claim.is_none());
        })?;
        let claim = found.as_ref().map(|(marker, _)| marker.claim());
        let mut state = fence.state();
        let unchanged = state.watch.filter(|watch| watch.claim == claim);
        let watch = unchanged.unwrap_or(Watch {
            claim,
            until: fence.clock.now() + fence.lease,
            is_approved: false,
        });
        state.watch = Some(watch);
        Ok(Observation {
            found,
            started,
            is_unchanged_for_lease: started >= watch.until,
            is_approved: watch.is_approved || (adopting.is_some() && adopting == claim),
            _renewal,
        })
    }

    /// Decides what to do about the marker, and revokes the lease unless this process owns the
    /// prefix. With `reclaim`, a conflicting marker is replaced once it has been unchanged for a
    /// full lease.
    pub fn plan(
        &self,
        observation: &Observation,
        region: &claim::RegionState,
        reclaim: bool,
    ) -> Plan {
        let fence = self.bucket.fence();
        let marker = observation.found.as_ref().map(|(marker, _)| marker);
        let decision = match marker {
            _ if region.is_active => decide(&ClaimInputs {
                marker,
                store: region.store,
                claim_id: fence.claim_id,
                is_location_recorded: region.record.location == self.bucket.name(),
                claims: &region.record.claims,
                names_other_member: marker.and_then(|m| region.other_member(m)).is_some(),
                may_replace: observation.is_approved
                    || (reclaim && observation.is_unchanged_for_lease),
                is_unchanged_for_lease: observation.is_unchanged_for_lease,
            }),
            Some(marker) if marker.store() != Some(region.store) => Decision::Conflict,
            _ => Decision::Wait,
        };
        match (decision, marker) {
            (Decision::Renew, _) => {}
            (Decision::Conflict, Some(marker)) => self.report_conflict(marker, region),
            _ => fence.state().permit = Permit::Waiting,
        }
        let (record, marker) = match decision {
            Decision::Claim | Decision::Renew => {
                let (record, next) = self.next_marker(marker, region);
                (Some(record), Some(next))
            }
            _ => (None, None),
        };
        Plan {
            decision,
            record,
            marker,
        }
    }

    /// Returns the marker that replaces `current`, and the record to commit before writing it.
    fn next_marker(
        &self,
        current: Option<&Marker>,
        region: &claim::RegionState,
    ) -> (BucketRecord, Marker) {
        let id = self.bucket.fence().claim_id;
        let replaced = current.map(Marker::claim);
        let claims_seen = region.record.claims.iter().chain(&replaced);
        let newest = claims_seen.map(|claim| claim.generation).max();
        let generation = newest.unwrap_or(0).saturating_add(1);
        let mut claims = vec![BucketClaim { id, generation }];
        // The replaced marker stays valid, in case the write fails.
        claims.extend(replaced.filter(|claim| claim.id != id));
        let location = self.bucket.name().to_owned();
        let marker = Marker::Fenced(Owner {
            cluster: region.cluster.clone(),
            lineage: region.lineage.clone(),
            region: region.name.to_string(),
            store: region.store.0,
            claim: id,
            generation,
        });
        (BucketRecord { location, claims }, marker)
    }

    fn report_conflict(&self, marker: &Marker, region: &claim::RegionState) {
        let (bucket, name) = (self.bucket.name(), &region.name);
        let reason = match region.other_member(marker) {
            Some(other) => format!(
                "deletion is suspended because {bucket} belongs to region {other}; give region \
                 {name} its own prefix"
            ),
            None if !region.is_active => format!(
                "this standby cannot take over because {bucket} is claimed by {}; check that its \
                 blobs.store matches the active node of region {name}",
                marker.writer()
            ),
            None => format!(
                "deletion is suspended because another node has claimed {bucket} as {}; if this \
                 cluster is a copy, give this cluster its own prefix; otherwise stop the other \
                 node and run `roadstead region reclaim-blobs {name}`",
                marker.writer()
            ),
        };
        let mut state = self.bucket.fence().state();
        if !matches!(state.permit, Permit::Conflict(_)) {
            tracing::warn!(%reason, "failed to verify ownership of the bucket prefix");
        }
        state.permit = Permit::Conflict(reason);
    }

    /// Writes the planned marker, and extends the lease if this process already owned the prefix.
    ///
    /// A claim grants no lease. If the store ignores conditions, two nodes can both succeed in
    /// claiming, and only the next round shows whose marker remained.
    pub async fn commit(&self, observation: Observation<'_>, plan: Plan) -> io::Result<()> {
        if !matches!(plan.decision, Decision::Claim | Decision::Renew) {
            return Ok(());
        }
        let (fence, bucket) = (self.bucket.fence(), self.bucket.name());
        if let Some(marker) = &plan.marker {
            let is_written = self
                .bucket
                .replace_marker(observation.found.as_ref(), marker);
            if !is_written.await? {
                fence.state().permit = Permit::Waiting;
                return Err(io::Error::other(format!(
                    "another node changed the ownership marker of {bucket} concurrently"
                )));
            }
        }
        if plan.decision == Decision::Claim {
            tracing::info!(bucket, "claimed the bucket prefix");
        } else {
            fence.state().permit = Permit::Lease {
                since: observation.started,
            };
        }
        let root = self.store.root().to_owned();
        blocking(move || claim::finish_adoption(&root)).await
    }

    /// Returns whether this process has uploaded a blob to the bucket.
    pub fn has_uploaded(&self) -> bool {
        self.bucket.fence().state().has_uploaded
    }

    /// Aborts the multipart uploads of earlier starts. Returns `false` if the node may not do so
    /// yet.
    pub async fn abort_stale_uploads(&self) -> io::Result<bool> {
        // A copy of a data directory lists the uploads that the original is still working on.
        if self.store.deletion_blocker().is_some() || self.store.ownership_conflict().is_some() {
            return Ok(false);
        }
        self.bucket.abort_stale_uploads().await.map(|()| true)
    }

    /// Removes and returns the deletes with an unknown outcome that are due for a recheck.
    pub fn take_uncertain_deletes(&self) -> Vec<Digest> {
        let fence = self.bucket.fence();
        let now = fence.clock.now();
        let mut due = Vec::new();
        fence.state().uncertain.retain(|digest, at| {
            due.extend((*at <= now).then(|| digest.clone()));
            *at > now
        });
        due
    }

    pub fn schedule_recheck(&self, digest: &Digest) {
        self.bucket.fence().schedule_recheck(digest);
    }

    /// Recreates the cache file of an object that survived its delete, so that garbage collection
    /// tries again. Returns `false` if a file exists, which means that the blob was stored again.
    pub async fn track_if_undeleted(&self, digest: &Digest) -> io::Result<bool> {
        let _lock = self.store.lock(digest).await;
        let path = self.store.path(digest);
        if self.store.has_file(digest).await {
            return Ok(false);
        }
        // During a migration into the bucket, every file must have its content.
        let is_cache = self.store.location().is_in_bucket();
        if is_cache
            && self.store.look_up_quarantine_ms(digest).await?.is_none()
            && let Some(size) = self.bucket.size(digest).await?
        {
            let create = move || files::set_len(&path, size);
            self.store.volume().write(create).await?;
        }
        Ok(true)
    }
}
