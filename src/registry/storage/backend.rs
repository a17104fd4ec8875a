//! The [`StorageBackend`] type, which tracks the health of the region's bucket and switches this
//! node between the active and standby roles.
//!
//! A region's nodes share one bucket. Its active node writes and deletes the blobs, and a standby
//! only reads them until it takes over in a failover. Deleting needs a lease on the bucket.
//!
//! The active node stores the blobs that are pushed through a standby, so a standby reports the
//! active node's bucket health. It falls back to its own probes while that node is unreachable or
//! runs a release that reports none.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Context;
use futures_util::FutureExt;
use tokio::time::Instant;

use crate::blobs::Access;
use crate::model::proto::peer::v1::{NodeStatusRequest, StoreStatus};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::NodeId;
use crate::registry::local::blobs::LocalBlobs;
use crate::registry::local::node::LocalNode;
use crate::registry::placement::inventory::Inventory;
use crate::registry::scrub::state::ScrubState;
use crate::util::budget::Budget;
use crate::util::locks::Locked;
use crate::util::loops::Loop;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the active node's last report is used, so that one lost response does not change the
/// state.
const REPORT_TTL: Duration = Duration::from_secs(10);
const ROLE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Manages the disk or bucket that stores this region's blobs.
pub(crate) struct StorageBackend {
    pub(super) node: Arc<LocalNode>,
    pub(super) local: Arc<LocalBlobs>,
    pub(super) inventory: Arc<Inventory>,
    pub(super) scrub_state: Arc<ScrubState>,
    /// The credentials for a bucket that the blobs are moved to.
    pub(super) bucket_access: Access,
    /// On a standby, the state of the bucket as the region's active node last reported it.
    active_store_status: Mutex<Option<StoreStatus>>,
    is_taking_over: AtomicBool,
}

impl StorageBackend {
    pub fn new(
        node: &Arc<LocalNode>,
        local: &Arc<LocalBlobs>,
        inventory: &Arc<Inventory>,
        scrub_state: &Arc<ScrubState>,
        bucket_access: Access,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: node.clone(),
            local: local.clone(),
            inventory: inventory.clone(),
            scrub_state: scrub_state.clone(),
            bucket_access,
            active_store_status: Mutex::default(),
            is_taking_over: AtomicBool::new(false),
        })
    }

    /// Returns the result of this node's own requests to its bucket, or None if its blobs are on
    /// disk.
    pub fn own_status(&self) -> Option<StoreStatus> {
        self.node.blobs.store_status()
    }

    /// Returns why this node cannot sign the URLs for redirects to its bucket, if it cannot.
    pub(crate) fn signing_error(&self) -> Option<String> {
        self.node.blobs.signing_error()
    }

    /// Returns the name of the bucket or storage account on which this node's blobs depend.
    pub fn failure_domain(&self) -> Option<String> {
        self.node
            .blobs
            .failure_domain()
            .filter(|_| !self.has_blobs_on_disk())
    }

    /// Keeps the region's failure domain current in the replicated state.
    pub fn start_recording_failure_domain(self: &Arc<Self>, recording: Loop) {
        recording
            .starting_now()
            .every(POLL_INTERVAL, self.clone(), |storage| {
                storage.record_failure_domain().boxed()
            });
    }

    async fn record_failure_domain(&self) -> anyhow::Result<()> {
        let (view, domain) = (self.node.view(), self.failure_domain());
        let is_recorded = view.shared_stores()?.domain_of(self.node.region()) == domain.as_deref();
        if is_recorded || !self.node.is_active() || !view.has_safe_defaults()? {
            return Ok(());
        }
        let domain = domain.unwrap_or_default();
        let body = Body::RecordFailureDomain(pb::RecordFailureDomain { domain });
        let recorded = self.node.commit(body, Budget::default()).await;
        recorded
            .map(drop)
            .context("failed to record the region's store")
    }

    fn region_status(&self) -> Option<StoreStatus> {
        let reported = self.active_store_status().clone();
        reported.or_else(|| self.own_status())
    }

    /// Returns false while reads or writes of the region's bucket fail. Failing deletes do not
    /// affect pushes.
    pub fn accepts_pushes(&self) -> bool {
        self.region_status().is_none_or(|status| {
            let mut operations = status.read.iter().chain(&status.write);
            operations.all(|operation| !operation.failing)
        })
    }

    fn active_store_status(&self) -> MutexGuard<'_, Option<StoreStatus>> {
        let status = &self.active_store_status;
        status.locked()
    }

    /// Keeps the metrics and, on a standby, the active node's report current.
    pub fn start_health_tracking(self: &Arc<Self>, health: Loop) {
        let state = (self.clone(), Instant::now());
        health
            .starting_now()
            .every(POLL_INTERVAL, state, |(storage, reported_at)| {
                storage.track_health(reported_at).map(Ok).boxed()
            });
    }

    /// `reported_at` is the time of the active node's last response.
    async fn track_health(&self, reported_at: &mut Instant) {
        let is_standby = !self.node.is_active();
        let active = is_standby.then(|| self.node.active_node().ok()?).flatten();
        match active.filter(|active| active.id != self.node.id()) {
            Some(active) => {
                let (peers, request) = (&self.node.peers, NodeStatusRequest {});
                match peers.node_status(active.id, request, POLL_TIMEOUT).await {
                    Ok(status) => {
                        *reported_at = Instant::now();
                        *self.active_store_status() = status.object_storage;
                    }
                    Err(_) if reported_at.elapsed() < REPORT_TTL => {}
                    Err(_) => *self.active_store_status() = None,
                }
            }
            None => *self.active_store_status() = None,
        }
        let (region, own) = (self.region_status(), self.own_status());
        let metrics = &self.node.metrics.store;
        metrics.set(&region.unwrap_or_default(), &own.unwrap_or_default());
    }

    /// Returns the node whose bucket prefix stores the blobs, or `None` if they are on disk.
    pub fn bucket_owner(&self) -> Option<NodeId> {
        let blobs = &self.node.blobs;
        let store = blobs.location().bucket_of()?;
        // A standby starts without reading the marker, and may take over only if it uses the right
        // prefix.
        // The marker is the object that names the prefix's owner. `keeps` is true if this node is
        // the active node.
        let observed = blobs.observed_store().filter(|_| !blobs.location().keeps());
        Some(observed.unwrap_or(store))
    }

    /// Returns whether this node has been promoted, and still waits before it stores blobs.
    pub fn is_taking_over(&self) -> bool {
        self.is_taking_over.load(Ordering::Relaxed)
    }

    /// Applies the role that the replicated state assigns to this node, until the node stops.
    pub fn start_following_role(self: &Arc<Self>, role: Loop) {
        role.starting_now()
            .every(ROLE_POLL_INTERVAL, self.clone(), |storage| {
                storage.follow_role().boxed()
            });
    }

    /// The previous active node may not know about a failover, and can delete objects until its
    /// lease expires. The new one therefore waits a full lease before it stores blobs (A26).
    async fn follow_role(&self) -> anyhow::Result<()> {
        let should_be_active = self.should_be_active();
        let should_be_active =
            should_be_active.context("failed to read this node's membership record")?;
        if should_be_active && !self.node.is_active() {
            tracing::info!("failover: this node is taking over its region's blobs");
            let tuning = self.node.metadata.tuning();
            self.is_taking_over.store(true, Ordering::Relaxed);
            tokio::time::sleep(tuning.takeover_delay.max(tuning.bucket_lease)).await;
            if matches!(self.should_be_active(), Ok(true)) {
                self.node.blobs.set_active(true);
            }
            self.is_taking_over.store(false, Ordering::Relaxed);
        } else if !should_be_active && self.node.is_active() {
            self.node.blobs.set_active(false);
            // A node that has not joined yet, or was removed, has no record and no successor.
            if matches!(self.node.record(), Ok(Some(_))) {
                tracing::info!(
                    "failover: another node took over this region's blobs; this node is now a standby"
                );
            }
        }
        Ok(())
    }

    fn should_be_active(&self) -> io::Result<bool> {
        Ok(self.node.record()?.is_some_and(|own| own.keeps_blobs()))
    }
}
