//! Runs the blob store's ownership protocol against the replicated state, so that only one node at
//! a time deletes from a bucket prefix (A26, A27).
//!
//! The owner holds a lease, which it renews by updating the marker, an object in the bucket that
//! names the owner. Only the region's active node, which stores its blobs, may claim the prefix by
//! writing its own marker. It first watches the previous marker stay unchanged for a full lease.
//!
//! Nothing here delays requests. A node without the lease only refrains from deleting objects.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::blobs::{Decision, Ownership, RegionState};
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::NodeId;
use crate::registry::error::Error;
use crate::registry::storage::backend::StorageBackend;
use crate::state::View;
use crate::util::budget::Budget;

/// How long one round may delay a shutdown.
const SHUTDOWN_ROUND_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failure to abort stale uploads, which usually means a missing permission.
const ABORT_RETRY_INTERVAL: Duration = Duration::from_secs(3600);

/// Returns what the state says about the region of `node`, or `None` if the node is not a member.
pub(crate) fn region_state(view: &View, node: NodeId) -> io::Result<Option<RegionState>> {
    let nodes = view.nodes()?;
    let own = nodes.iter().find(|own| own.id == node);
    let (Some(own), Some(cluster)) = (own, view.cluster()?) else {
        return Ok(None);
    };
    let active = || nodes.iter().filter(|node| node.keeps_blobs());
    let active_node = active().find(|node| node.region == own.region);
    let store = active_node.unwrap_or(own).store;
    let others = active().filter(|node| node.region != own.region);
    Ok(Some(RegionState {
        cluster: cluster.cluster_id,
        lineage: cluster.lineage,
        name: own.region.clone(),
        store,
        is_active: own.keeps_blobs(),
        record: view.bucket_record(store)?,
        others: others
            .map(|node| (node.store, node.region.clone()))
            .collect(),
    }))
}

/// Converts a bucket error without losing the store's response.
fn unavailable(error: io::Error) -> Error {
    Error::Unavailable(error.to_string())
}

impl StorageBackend {
    fn lease(&self) -> Duration {
        self.node.metadata.tuning().bucket_lease
    }

    /// Claims the bucket prefix and renews the lease, three times per lease.
    pub async fn maintain_ownership(self: Arc<Self>) {
        let mut was_failing = false;
        loop {
            if let Err(error) = self.report_foreign_blobs().await {
                tracing::warn!(%error, "failed to record the adoption of another cluster's blobs; will retry");
            }
            let result = match self.node.blobs.ownership() {
                Some(ownership) => self.ownership_round(&ownership, false).await.map(drop),
                None => self.record_disk_location().await,
            };
            if let (Err(error), false) = (&result, was_failing) {
                tracing::warn!(%error, "failed to renew ownership of the bucket prefix; will retry");
            }
            was_failing = result.is_err();
            tokio::time::sleep(self.lease() / if was_failing { 10 } else { 3 }).await;
        }
    }

    /// Reads the marker and a confirmed state, and then claims, renews or waits. With `reclaim`, it
    /// may replace a conflicting marker.
    async fn ownership_round(
        &self,
        ownership: &Ownership,
        reclaim: bool,
    ) -> Result<Decision, Error> {
        let observed = ownership.observe().await.map_err(unavailable)?;
        let read = |view: &View| region_state(view, self.node.id());
        let region = self.node.metadata.confirmed_read(Budget::default(), read);
        let Some(region) = region.await?.value else {
            let reason = "this node is not a member of the cluster";
            return Err(Error::Unavailable(reason.to_owned()));
        };
        let mut plan = ownership.plan(&observed, &region, reclaim);
        if let Some(record) = plan.record.take() {
            self.record_bucket(record).await?;
        }
        let decision = plan.decision;
        ownership
            .commit(observed, plan)
            .await
            .map_err(unavailable)?;
        Ok(decision)
    }

    async fn record_bucket(&self, record: pb::BucketRecord) -> Result<(), Error> {
        let bucket = Some(record);
        let body = Body::RecordBucket(pb::RecordBucket { bucket });
        self.node.commit(body, Budget::default()).await.map(drop)
    }

    /// Clears the recorded location after a migration to disk.
    async fn record_disk_location(&self) -> Result<(), Error> {
        let location = self.node.view().region_location(self.node.region())?;
        match location {
            Some(_) => self.record_bucket(pb::BucketRecord::default()).await,
            None => Ok(()),
        }
    }

    /// Advances the marker one last time, so that no earlier copy of the data directory can claim
    /// it.
    ///
    /// A node that is still watching the marker finishes the watch first if it has uploaded blobs.
    pub async fn renew_before_shutdown(&self) {
        let metadata = &self.node.metadata;
        let region = region_state(&self.node.view(), self.node.id())
            .ok()
            .flatten();
        let can_renew = region.is_some_and(|region| region.is_active)
            && *metadata.boot_applied().borrow()
            && metadata.has_recent_quorum();
        let Some(ownership) = self.node.blobs.ownership().filter(|_| can_renew) else {
            return;
        };
        let deadline = Instant::now() + self.lease();
        let error = loop {
            let may_wait = ownership.has_uploaded() && Instant::now() < deadline;
            let round = self.ownership_round(&ownership, false);
            match tokio::time::timeout(SHUTDOWN_ROUND_TIMEOUT, round).await {
                Ok(Ok(Decision::Wait)) if may_wait => tokio::time::sleep(self.lease() / 30).await,
                Ok(Ok(_)) => return,
                Ok(Err(error)) => break error.to_string(),
                Err(error) => break error.to_string(),
            }
        };
        tracing::warn!(%error, "failed to renew ownership of the bucket prefix before shutdown");
    }

    /// Releases adopted blobs, and replaces a conflicting marker. The inner error is the reason for a refusal.
    pub async fn reclaim_bucket(&self) -> Result<Result<(), String>, Error> {
        if self.node.foreign_blobs_warning()?.is_none() {
            return self.replace_marker().await;
        }
        if self.node.blobs.ownership().is_some()
            && let Err(reason) = self.replace_marker().await?
        {
            return Ok(Err(reason));
        }
        self.record_foreign_blobs(false).await.map(Ok)
    }

    async fn replace_marker(&self) -> Result<Result<(), String>, Error> {
        let (blobs, region) = (&self.node.blobs, self.node.region());
        let Some(ownership) = blobs.ownership() else {
            return Ok(Err(format!("region {region} stores its blobs on disk")));
        };
        let is_active =
            region_state(&self.node.view(), self.node.id())?.is_some_and(|own| own.is_active);
        if !is_active {
            let reason = format!("region {region} has failed over; try again");
            return Err(Error::Unavailable(reason));
        }
        match self.ownership_round(&ownership, true).await? {
            Decision::Conflict => Ok(Err(format!(
                "cannot reclaim the prefix of region {region}: its marker changed within the last \
                 {seconds} s, or another region of this cluster owns it; stop the other node, wait \
                 {seconds} s and try again",
                seconds = self.lease().as_secs()
            ))),
            Decision::Claim => {
                // The other cluster may have deleted objects.
                blobs.request_inventory();
                Ok(Ok(()))
            }
            Decision::Renew | Decision::Wait => Ok(Ok(())),
        }
    }

    /// Rechecks deletes with an unknown outcome, and aborts the multipart uploads of earlier
    /// starts.
    pub async fn clean_up_bucket(self: Arc<Self>) {
        let mut abort_at = Instant::now();
        loop {
            tokio::time::sleep(self.lease() / 3).await;
            let Some(ownership) = self.node.blobs.ownership() else {
                continue;
            };
            for digest in ownership.take_uncertain_deletes() {
                if let Err(error) = self.recheck_delete(&ownership, &digest).await {
                    tracing::info!(%digest, %error, "failed to recheck a blob after an interrupted delete; will retry");
                    ownership.schedule_recheck(&digest);
                }
            }
            if Instant::now() < abort_at {
                continue;
            }
            match ownership.abort_stale_uploads().await {
                Ok(false) => continue,
                Ok(true) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to abort unfinished multipart uploads; will retry");
                }
            }
            abort_at = Instant::now() + ABORT_RETRY_INTERVAL;
        }
    }

    /// Has the region's active node verify a blob, which may have been pushed again before a late
    /// delete arrived.
    async fn recheck_delete(&self, ownership: &Ownership, digest: &Digest) -> Result<(), Error> {
        let metadata = &self.node.metadata;
        let nodes = metadata.confirmed_read(Budget::default(), View::nodes);
        let mut nodes = nodes.await?.value.into_iter();
        let active = nodes.find(|node| node.region == *self.node.region() && node.keeps_blobs());
        if let Some(other) = active.filter(|active| active.id != self.node.id()) {
            let checked = self.node.peers.check_blob(other.id, digest).await;
            return checked
                .map(drop)
                .map_err(|error| Error::Unavailable(error.to_string()));
        }
        if ownership.track_if_undeleted(digest).await? {
            return Ok(());
        }
        match self.local.verify(digest).await {
            Ok(_) | Err(Error::BlobUnknown) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
