//! The inventory: compares this node's files with its holder records, and reports the differences.
//!
//! A holder record is the entry in the replicated state that says that a node stores a blob. To add
//! one, the node submits a receipt: its promise that it has synced the blob and will keep it.
//!
//! The inventory runs after each start and each installed snapshot, after the leader has declared
//! the node gone (unreachable), and once a day (A6). Corrupt and missing files are reported as soon
//! as any reader finds them (D8), and each is also tracked as a finding until it is repaired.
//!
//! Invariant: after installing a snapshot, the node issues no receipts until it has reported its
//! missing files (A3). After a start, its replicas count only once the inventory is complete (A5).

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::blobs::{BadCopy, BlobStore, SHARD_COUNT, StoredBlob};
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::registry::error::Error;
use crate::registry::local::blobs::LocalBlobs;
use crate::registry::local::node::LocalNode;
use crate::registry::local::replicas::HeldCursor;
use crate::registry::placement::queue::RepairQueue;
use crate::registry::pull::fetcher::BlobFetcher;
use crate::registry::scrub::state::ScrubState;
use crate::util::backoff::Backoff;
use crate::util::budget::Budget;
use crate::util::clock::wall_ms;
use crate::util::loops::Source;
use crate::util::telemetry::InventoryDifference;

const PAGE_SIZE: usize = 500;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval for a bucket while some blob has no replica, because an operator may restore its
/// object.
const INTERVAL_WITH_LOST_BLOBS: Duration = Duration::from_secs(3600);
/// The minimum time between two inventories that the blob store requests.
const MIN_REQUEST_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum time between two checks of the files that requests did not find.
const MISSING_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Backoff = Backoff::new(RETRY_INTERVAL, Duration::from_secs(5));
/// How often the node checks whether the cluster has declared it gone.
const GONE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A file that was quarantined this recently is corrupt rather than missing, although its finding
/// may not be recorded yet.
const RECENT_QUARANTINE_MS: u64 = 60_000;
/// How long a HEAD request or a mount waits for the bucket. The push of the manifest checks again.
const EARLY_CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of comparing the files with the holder records. Either may have changed since.
#[derive(Default)]
struct Differences {
    /// The number of files.
    files: usize,
    missing: Vec<Digest>,
    unrecorded: Vec<Digest>,
}

/// Keeps the holder records in the replicated state consistent with this node's files.
pub(crate) struct Inventory {
    pub(in crate::registry) node: Arc<LocalNode>,
    pub(in crate::registry) local: Arc<LocalBlobs>,
    pub(in crate::registry) fetcher: Arc<BlobFetcher>,
    pub(in crate::registry) repairs: Arc<RepairQueue>,
    pub(in crate::registry) scrub_state: Arc<ScrubState>,
}

impl Inventory {
    /// Runs inventories until the node stops. A standby, which does not store its region's blobs,
    /// only reconciles its cache of the bucket.
    pub async fn run(self: Arc<Self>) {
        let mut snapshots = self.node.metadata.snapshots_installed();
        let mut is_active = self.node.blobs.location().keeps_changes();
        let mut is_registered = false;
        let mut next_request = Instant::now();
        loop {
            if !*is_active.borrow_and_update() {
                is_registered = false;
                if let Err(error) = self.reconcile_bucket().await {
                    tracing::info!(%error, "failed to reconcile local blobs with the bucket");
                }
                tokio::select! {
                    changed = is_active.changed() => if changed.is_err() { return },
                    () = self.next_inventory(&mut next_request) => {}
                }
                continue;
            }
            let snapshot = *snapshots.borrow_and_update();
            let mut failures = 0u32;
            while let Err(error) = self.compare_and_report(snapshot, is_registered).await {
                tracing::info!(%error, "failed to report this node's blob inventory; will retry");
                failures = failures.saturating_add(1);
                tokio::time::sleep(RETRY_BACKOFF.delay(failures)).await;
            }
            is_registered = true;
            tokio::select! {
                changed = snapshots.changed() => if changed.is_err() { return },
                changed = is_active.changed() => if changed.is_err() { return },
                () = self.wait_until_gone() => {}
                () = self.next_inventory(&mut next_request) => {}
            }
        }
    }

    /// Waits until an inventory is due, or until one is requested and `next_request` has passed.
    async fn next_inventory(&self, next_request: &mut Instant) {
        let blobs = &self.node.blobs;
        // The jitter spreads the inventories of the regions over time.
        let average = self.node.metadata.tuning().inventory_interval;
        let mut interval = average.mul_f64(rand::random_range(0.9..1.1));
        if blobs.location().is_in_bucket() && self.node.is_active() {
            let placements = self.node.view().placements().unwrap_or_default();
            let mut rows = placements.iter();
            if rows.any(|row| row.blobs > 0 && row.holders.is_empty()) {
                interval = interval.min(INTERVAL_WITH_LOST_BLOBS);
            }
        }
        let requested = async {
            tokio::time::sleep_until(*next_request).await;
            blobs.inventory_requested().await;
        };
        if tokio::time::timeout(interval, requested).await.is_ok() {
            *next_request = Instant::now() + MIN_REQUEST_INTERVAL;
        }
    }

    /// Updates the cache from a listing of the bucket, and returns whether any blob was found or
    /// lost.
    pub(super) async fn reconcile_bucket(&self) -> io::Result<bool> {
        self.node.blobs.check_mounted().await?;
        let is_referenced = |digest: &Digest| self.node.is_referenced(digest).unwrap_or(true);
        let outcome = self.node.blobs.reconcile_keeping(&is_referenced).await?;
        Ok(outcome.found + outcome.lost > 0)
    }

    /// Returns the digests of the stored blobs in a shard. Verifies each object whose listed size
    /// differs from the metadata.
    async fn stored_blobs(&self, shard: usize) -> io::Result<BTreeSet<Digest>> {
        let (blobs, mut stored) = (&self.node.blobs, BTreeSet::new());
        if !blobs.location().is_in_bucket() {
            return Ok(blobs.list_shard(shard).await?.into_iter().collect());
        }
        for StoredBlob { digest, size } in blobs.list_shard_with_sizes(shard).await? {
            tokio::task::consume_budget().await;
            if let Some(recorded_size) = self.node.view().blob_size(&digest)?
                && recorded_size != size
            {
                match blobs.check(&digest).await {
                    Ok(true) => {}
                    Ok(false) => continue,
                    Err(error) => {
                        tracing::warn!(%digest, ?error, "failed to verify an object with an unexpected size")
                    }
                }
            }
            stored.insert(digest);
        }
        Ok(stored)
    }

    /// Records a finding for each corrupt or missing file that a reader detects, and reports it to
    /// the cluster. The two steps run concurrently, so that recording never waits for a leader.
    pub async fn report_bad_copies(
        self: Arc<Self>,
        mut bad_copies: Source<mpsc::Receiver<BadCopy>>,
    ) {
        let (recorded, to_report) = mpsc::channel(PAGE_SIZE);
        tokio::join!(
            self.record_bad_copies(&mut bad_copies, recorded),
            self.report_all(to_report),
            Box::pin(self.report_missing_files())
        );
    }

    /// Checks the replicas whose file a request did not find, and reports those that are lost.
    async fn report_missing_files(&self) {
        loop {
            let mut lost = Vec::new();
            for digest in self.node.missing_files.take().await {
                if self.node.blobs.location().is_in_bucket() {
                    self.restore_cache_file(&digest).await;
                } else if self.has_lost_file(&digest).await.unwrap_or(false) {
                    lost.push(digest);
                }
            }
            if let Err(error) = self.report_lost(&lost).await {
                // The scrubber reports the replica again while its finding is open.
                tracing::info!(%error, "failed to report a lost replica; will retry");
            }
            tokio::time::sleep(MISSING_CHECK_INTERVAL).await;
        }
    }

    /// Creates the cache file of a replica again if its object is still in the bucket. Without the
    /// file, the node would not serve the blob until its next inventory.
    async fn restore_cache_file(&self, digest: &Digest) {
        let (node, blobs) = (&self.node, &self.node.blobs);
        let restore = async {
            let is_needed = node.is_inventory_current()
                && node.holds_replica(digest)?
                && node.is_referenced(digest)?
                && blobs.check_mounted().await.is_ok();
            io::Result::Ok(is_needed && blobs.recover(digest).await?)
        };
        match restore.await {
            // Other files have probably been deleted too.
            Ok(true) => blobs.request_inventory(),
            Ok(false) => {}
            Err(error) => tracing::debug!(%digest, %error, "failed to restore a cache file"),
        }
    }

    /// Returns whether a replica on disk has certainly lost its file.
    async fn has_lost_file(&self, digest: &Digest) -> io::Result<bool> {
        let (node, blobs) = (&self.node, &self.node.blobs);
        let is_on_disk = !blobs.location().is_in_bucket() && blobs.location().moving().is_none();
        let is_current = node.is_inventory_current() && node.metadata.is_fresh();
        if !is_on_disk || !is_current || !node.is_active() || blobs.volume().is_stalled() {
            return Ok(false);
        }
        // The state is read after the file, because the node deletes a file only once the state
        // shows that it is unreferenced or not a replica.
        Ok(blobs.stat(digest).await?.is_none()
            && node.holds_replica(digest)?
            && node.is_referenced(digest)?
            && !self.was_just_quarantined(digest).await?
            && blobs.check_mounted().await.is_ok())
    }

    /// Records a finding. Must run before the loss is reported, to see whether it was a replica.
    async fn record_bad_copy(&self, digest: &Digest) -> io::Result<()> {
        let counted = self.node.holds_replica(digest)?;
        // Only corrupt copies are quarantined, and only an object can be reported as missing.
        let is_corrupt =
            !self.node.blobs.location().is_in_bucket() || self.was_just_quarantined(digest).await?;
        self.scrub_state.record_finding(digest, is_corrupt, counted)
    }

    /// Records a finding for a missing replica, unless it was just quarantined: the reader that
    /// found the corruption records that.
    pub async fn record_missing(&self, digest: &Digest) -> io::Result<()> {
        self.node.blobs.check_mounted().await?;
        if self.was_just_quarantined(digest).await? {
            Ok(())
        } else {
            self.scrub_state.record_finding(digest, false, true)
        }
    }

    async fn was_just_quarantined(&self, digest: &Digest) -> io::Result<bool> {
        let quarantined_ms = self.node.blobs.look_up_quarantine_ms(digest).await?;
        let threshold_ms = wall_ms().saturating_sub(RECENT_QUARANTINE_MS);
        Ok(quarantined_ms.is_some_and(|since_ms| since_ms > threshold_ms))
    }

    async fn record_bad_copies(
        &self,
        bad_copies: &mut mpsc::Receiver<BadCopy>,
        recorded: mpsc::Sender<Digest>,
    ) {
        while let Some(copy) = bad_copies.recv().await {
            if !copy.is_noted
                && let Err(error) = self.record_bad_copy(&copy.digest).await
            {
                tracing::warn!(digest = %copy.digest, %error, "failed to record a lost replica for the integrity check report");
            }
            if recorded.send(copy.digest).await.is_err() {
                return;
            }
        }
    }

    async fn report_all(&self, mut bad_copies: mpsc::Receiver<Digest>) {
        let mut digests = Vec::new();
        while bad_copies.recv_many(&mut digests, PAGE_SIZE).await > 0 {
            let digests = std::mem::take(&mut digests);
            if !self.node.is_active() {
                self.notify_active_node(&digests);
                continue;
            }
            while let Err(error) = self.report_lost(&digests).await {
                tracing::info!(%error, "failed to report a lost replica; will retry");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Asks the region's active node to verify these blobs. It reports the corrupt ones itself.
    fn notify_active_node(&self, digests: &[Digest]) {
        if let Ok(Some(active)) = self.node.active_node() {
            for digest in digests {
                self.fetcher.mark_suspect(vec![active.id], digest);
            }
        }
    }

    /// Waits until the local state shows this node as gone, which proves that it is back in
    /// contact.
    async fn wait_until_gone(&self) {
        loop {
            tokio::time::sleep(GONE_POLL_INTERVAL).await;
            match self.is_gone() {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to read this node's membership record")
                }
            }
        }
    }

    fn is_gone(&self) -> io::Result<bool> {
        Ok(self.node.record()?.is_some_and(|record| record.gone))
    }

    /// Runs one inventory, and then tells the cluster that this node's replicas count again.
    async fn compare_and_report(&self, snapshot: u64, is_registered: bool) -> Result<(), Error> {
        // A node that was declared gone because of a stall must not report back during that stall.
        let volume = self.node.blobs.volume();
        volume.wait_until_writable().await;
        self.compare_files(snapshot).await?;
        volume.check()?;
        if !is_registered {
            // `Listed` records that this node has completed the inventory since its start.
            let listed = Body::Listed(pb::Listed {});
            self.node.commit(listed, Budget::default()).await?;
        }
        if self.is_gone()? {
            // `Back` clears the node's `gone` flag.
            let back = Body::Back(pb::Back {
                node: self.node.id().0,
            });
            self.node.commit(back, Budget::default()).await?;
            tracing::info!("this node is no longer marked as down; its replicas count again");
        }
        Ok(())
    }

    /// Compares the files with the holder records, holding one shard in memory at a time.
    async fn find_differences(&self) -> io::Result<Differences> {
        let mut differences = Differences::default();
        let (mut cursor, mut held) = (HeldCursor::default(), VecDeque::new());
        for shard in 0..SHARD_COUNT {
            let mut files = self.stored_blobs(shard).await?;
            differences.files += files.len();
            loop {
                if held.is_empty() {
                    held.extend(self.node.next_held_page(&mut cursor)?.unwrap_or_default());
                }
                let Some((digest, counted)) = held.pop_front() else {
                    break;
                };
                if BlobStore::shard_of(&digest) > shard {
                    held.push_front((digest, counted));
                    break;
                }
                if !files.remove(&digest) {
                    differences.missing.push(digest);
                }
            }
            differences.unrecorded.extend(files);
        }
        Ok(differences)
    }

    /// Reports missing files, and then registers unrecorded ones. The order matters, because
    /// registering needs receipts, which require that all losses are reported.
    async fn compare_files(&self, snapshot: u64) -> Result<(), Error> {
        self.reconcile_bucket().await?;
        let found = self.find_differences().await?;
        let mut total_missing = 0;
        for missing in found.missing.chunks(PAGE_SIZE) {
            total_missing += self.report_lost(missing).await?;
        }
        self.node
            .inventoried_snapshot
            .store(snapshot, Ordering::Release);
        let unrecorded = self.register_files(&found.unrecorded).await?;
        let differences = &self.node.metrics.inventory_differences;
        for (kind, blobs) in [("missing", total_missing), ("unrecorded", unrecorded)] {
            let kind = kind.to_owned();
            let counter = differences.get_or_create(&InventoryDifference { kind });
            counter.inc_by(blobs as u64);
        }
        tracing::info!(
            files = found.files,
            missing = total_missing,
            unrecorded,
            "compared local blob files with the metadata"
        );
        Ok(())
    }

    /// Registers files as replicas if their blob is under-replicated and allowed in this region, and
    /// otherwise as cached copies. Returns how many of the files are referenced.
    async fn register_files(&self, files: &[Digest]) -> Result<usize, Error> {
        let (mut under_replicated, mut excluded, mut referenced) = (Vec::new(), Vec::new(), 0);
        let rules = self.node.view().copy_rules()?;
        for digest in files {
            self.node.blobs.arrivals().add(digest);
            let view = self.node.view();
            let Some(blob) = view.blob(digest)?.filter(|blob| blob.refs > 0) else {
                continue;
            };
            // A push may have registered the file after the holder records were read.
            let own_id = self.node.id();
            if blob.holders.iter().any(|holder| holder.node == own_id) {
                continue;
            }
            referenced += 1;
            if !rules.allows(&blob.wanted, self.node.region()) {
                excluded.push(digest.to_string());
            } else if view.is_under_replicated(&blob)? {
                under_replicated.push(digest.clone());
            } else {
                self.repairs.register_cached(digest);
            }
        }
        for page in under_replicated.chunks(PAGE_SIZE) {
            self.register_replicas(page).await?;
        }
        // After a restore, these are the only sources for repair, so their records must not be dropped.
        for page in excluded.chunks(PAGE_SIZE) {
            let digests = page.to_vec();
            self.node
                .submit(Body::Cached(pb::Cached { digests }))
                .await?;
        }
        Ok(referenced)
    }

    /// Reports those of `digests` that still have no file as lost, and returns their number.
    pub async fn report_lost(&self, digests: &[Digest]) -> Result<usize, Error> {
        let mut lost = Vec::new();
        for digest in digests {
            if self.node.blobs.stat(digest).await?.is_none() {
                lost.push(digest.clone());
            }
        }
        if lost.is_empty() {
            return Ok(0);
        }
        self.node.blobs.check_mounted().await?;
        let counted = lost.iter().map(|digest| self.node.holds_replica(digest));
        let counted: Vec<bool> = counted.collect::<io::Result<_>>()?;
        if let Some(position) = counted.iter().position(|counted| *counted) {
            tracing::warn!(
                blobs = counted.iter().filter(|counted| **counted).count(),
                first = %lost[position],
                "registered replicas are missing from this node and no longer count toward replication"
            );
        }
        for (digest, _) in lost.iter().zip(&counted).filter(|(_, counted)| **counted) {
            self.record_missing(digest).await?;
        }
        self.write_lost(&lost).await?;
        Ok(lost.len())
    }

    /// Removes this node from the holder records of the given blobs.
    pub(super) async fn write_lost(&self, lost: &[Digest]) -> Result<(), Error> {
        self.node.blobs.check_mounted().await?;
        let digests = lost.iter().map(Digest::to_string).collect();
        self.node.submit(Body::Lost(pb::Lost { digests })).await?;
        // A file may have arrived and been registered just before this entry removed it.
        self.register_replicas(lost).await
    }

    /// Registers this node as a replica holder of those blobs that it has and may store.
    pub(super) async fn register_replicas(&self, digests: &[Digest]) -> Result<(), Error> {
        let mut receipts = Vec::new();
        for digest in digests {
            if !self.node.may_store(digest, None)? {
                continue;
            }
            match self.local.issue_receipt(digest).await {
                Err(error) if error.kind() == io::ErrorKind::HostUnreachable => {
                    tracing::warn!(%digest, %error, "failed to read an object; it does not count as a replica yet")
                }
                receipt => receipts.extend(receipt?),
            }
        }
        if !receipts.is_empty() {
            // `Hold` records this node as a holder of each blob that has a receipt.
            self.node.submit(Body::Hold(pb::Hold { receipts })).await?;
        }
        Ok(())
    }

    /// Returns whether the replica's file is missing, or its object is missing from the bucket and
    /// could not be restored, and if so reports the replica as lost. Called before a client may
    /// skip an upload. An unreachable store is not a loss.
    pub async fn has_lost_object(&self, digest: &Digest) -> bool {
        let blobs = &self.node.blobs;
        let is_lost = if !blobs.location().is_in_bucket() {
            Box::pin(self.has_lost_file(digest)).await.unwrap_or(false)
        } else if self.node.is_active() && matches!(blobs.stat(digest).await, Ok(Some(_))) {
            let confirmed =
                tokio::time::timeout(EARLY_CONFIRM_TIMEOUT, Box::pin(blobs.confirm(digest))).await;
            matches!(confirmed, Ok(Ok(None)))
        } else {
            // Without a cache file, the first inventory may just not have reached the blob yet.
            false
        };
        if is_lost && self.node.holds_replica(digest).unwrap_or(false) {
            let report = Box::pin(self.report_lost(std::slice::from_ref(digest)));
            // The background report retries if this one fails.
            let _ = tokio::time::timeout(EARLY_CONFIRM_TIMEOUT, report).await;
        }
        is_lost
    }
}
