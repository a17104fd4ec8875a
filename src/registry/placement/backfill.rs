//! Backfill: fetches the blobs that `copies=all` puts in this region.
//!
//! The leader repairs only up to three replicas. In a larger cluster, each node fetches the further
//! ones by itself, so a full, stalled or absent region holds up no other region and no repair.
//!
//! Newly linked blobs are fetched first, with permits of their own. All other blobs are found by a
//! *walk*, a scan of the blob records, whose transfers yield to the first fill. While repairs are
//! backed up, only new blobs that are under-replicated are fetched.
//! A walk starts only if the placement records show more missing blobs than are being fetched.

use std::collections::HashSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use crate::model::oci::Digest;
use crate::model::policy::{CopyRules, DURABLE_COPIES, ReplicaRequirements};
use crate::model::topology::{NodeId, RegionName};
use crate::registry::error::Error;
use crate::registry::placement::headroom::Reservation;
use crate::registry::placement::queue::SizedBlob;
use crate::registry::placement::repair::{MAX_PERMITS, Repairer, permits};
use crate::state::View;
use crate::state::query::Blob;
use crate::util::backoff::Backoff;
use crate::util::locks::Locked;
use crate::util::loops::Loop;
use crate::util::tasks::blocking;
use crate::util::worklist::Worklist;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval between two comparisons of the placement records with the pending blobs.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a fetched blob remains pending, which covers the batch that registers its replica.
const REGISTRATION_TIME: Duration = Duration::from_secs(3);
/// Further new blobs are left to a walk.
const MAX_NEW_BLOBS: usize = 10_000;
const PAGE_SIZE: usize = 500;
/// The delay between walks that leave blobs missing.
const WALK_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(600));
/// While a repair is pending, a transfer of the walk takes this many times its usual permits.
const YIELD_FACTOR: u32 = 4;

/// Returns the permits for a transfer of the walk.
fn walk_permits(size: u64, pending_repairs: usize) -> u32 {
    match pending_repairs {
        0 => permits(size),
        _ => permits(size) * YIELD_FACTOR,
    }
}

/// Selects the blobs that this node should fetch now.
struct Selection {
    own_id: NodeId,
    region: RegionName,
    rules: CopyRules,
    /// The other nodes that can be the source of a transfer.
    sources: Vec<NodeId>,
}

impl Selection {
    /// Returns whether repair alone leaves some regions without a replica.
    fn exceeds_repair(&self) -> bool {
        self.rules.data_regions.len() > DURABLE_COPIES as usize
    }

    fn includes(&self, holders: &[NodeId], wanted: &ReplicaRequirements) -> bool {
        !holders.contains(&self.own_id)
            && holders.iter().any(|node| self.sources.contains(node))
            && self.rules.is_backfilled_in(wanted, &self.region)
    }

    fn includes_blob(&self, blob: &Blob) -> bool {
        blob.refs > 0 && self.includes(&blob.replica_holders(), &blob.wanted)
    }

    /// Returns the number of selected blobs, from the placement records.
    fn count(&self, view: &View) -> io::Result<u64> {
        let mut placements = view.placements()?;
        placements.retain(|placement| self.includes(&placement.holders, &placement.wanted));
        Ok(placements.iter().map(|placement| placement.blobs).sum())
    }
}

/// Decides when the next walk is due.
#[derive(Default)]
struct WalkSchedule {
    /// The number of missing blobs that were not pending at the previous check.
    unexplained: u64,
    /// The highest such number since the node last had every blob.
    peak: u64,
    /// The number of walks since that peak.
    walks: u32,
    last_walk_at: Option<Instant>,
}

impl WalkSchedule {
    /// Records a check that found `missing` blobs, of which `pending` are being fetched.
    fn is_due(&mut self, missing: u64, pending: u64, now: Instant) -> bool {
        if missing == 0 {
            *self = WalkSchedule::default();
            return false;
        }
        // The two numbers are not read at the same moment, so only a lasting difference counts.
        let unexplained = missing.saturating_sub(pending);
        let lasting = unexplained.min(std::mem::replace(&mut self.unexplained, unexplained));
        if lasting > self.peak {
            self.peak = lasting;
            self.walks = 0;
        }
        let delay = WALK_BACKOFF.delay(self.walks);
        lasting > 0 && self.last_walk_at.is_none_or(|ended| now >= ended + delay)
    }

    fn record_walk(&mut self, now: Instant) {
        self.walks = self.walks.saturating_add(1);
        self.last_walk_at = Some(now);
        self.unexplained = 0;
    }
}

#[derive(Default)]
struct Pending {
    /// The newly linked blobs that await their turn, oldest first.
    new_blobs: Vec<Digest>,
    /// Those blobs, and the ones that are being fetched or registered.
    digests: HashSet<Digest>,
}

/// Keeps a blob pending until it is dropped.
struct PendingBlob {
    backfill: Arc<Backfill>,
    digest: Digest,
}

impl Drop for PendingBlob {
    fn drop(&mut self) {
        self.backfill.pending.locked().digests.remove(&self.digest);
    }
}

struct Backfill {
    repairer: Arc<Repairer>,
    linked: Worklist<Digest>,
    pending: Mutex<Pending>,
}

impl Repairer {
    /// Starts the backfill. It must start after the node has caught up with the log, so that only
    /// current pushes count as new.
    pub fn start_backfill(self: &Arc<Self>, backfill: Loop) {
        if !self.node.metadata.tuning().is_repair_enabled {
            return;
        }
        backfill.run(self.clone(), |repairer| async move {
            let metadata = &repairer.node.metadata;
            let linked = metadata.worklist(&[&metadata.changes().linked_blobs]);
            let backfill = Arc::new(Backfill {
                repairer,
                linked,
                pending: Mutex::default(),
            });
            tokio::join!(backfill.follow_pushes(), backfill.walk_when_due());
        });
    }
}

impl Backfill {
    fn selection(&self) -> io::Result<Selection> {
        let node = &self.repairer.node;
        let view = node.view();
        let members = view.nodes()?.into_iter().map(|member| member.id);
        Ok(Selection {
            own_id: node.id(),
            region: node.region().clone(),
            rules: view.copy_rules()?,
            sources: members
                .filter(|id| *id != node.id() && node.peers.is_reachable(*id))
                .collect(),
        })
    }

    /// Reserves space for a further replica of `size` bytes, if this node can take it now.
    async fn reserve(&self, size: u64) -> io::Result<Option<Reservation<'_>>> {
        let node = &self.repairer.node;
        if !node.is_active()
            || !node.is_inventory_registered()?
            || node.drain_record()?.is_some()
            || !node.peers.can_store(node.id())
        {
            return Ok(None);
        }
        self.repairer.headroom.reserve(&node.blobs, size).await
    }

    async fn can_store(&self) -> io::Result<bool> {
        Ok(self.reserve(0).await?.is_some())
    }

    /// Fetches the blob in a task of its own, unless it does not fit.
    fn spawn_fetch(&self, blob: PendingBlob, size: u64, permit: OwnedSemaphorePermit) {
        self.repairer.node.tasks.spawn_until_stop(async move {
            let fetched = blob.backfill.fetch(&blob.digest, size).await;
            drop(permit);
            match fetched {
                Ok(true) => sleep(REGISTRATION_TIME).await,
                Ok(false) => {}
                Err(error) => {
                    if blob.backfill.repairer.node.record_failed_fetch(&blob.digest) {
                        tracing::info!(digest = %blob.digest, error = error.with_cause(), "failed to backfill a blob; will retry");
                    }
                }
            }
            drop(blob);
        });
    }

    async fn fetch(&self, digest: &Digest, size: u64) -> Result<bool, Error> {
        let Some(_reservation) = self.reserve(size).await? else {
            return Ok(false);
        };
        self.repairer.replicate_here(digest, size).await?;
        Ok(true)
    }

    /// Makes the blobs that were linked since the last call pending.
    fn collect_new_blobs(&self) -> io::Result<()> {
        // A walk finds the blobs of a list that is incomplete.
        let linked = self.linked.begin().unwrap_or_default();
        self.linked.finish();
        // In a small cluster, repair delivers new blobs, except while it yields to the first fill.
        if linked.is_empty()
            || !(self.repairer.repairs.has_first_fill() || self.selection()?.exceeds_repair())
        {
            return Ok(());
        }
        let mut pending = self.pending.locked();
        for digest in linked {
            if pending.new_blobs.len() < MAX_NEW_BLOBS && pending.digests.insert(digest.clone()) {
                pending.new_blobs.push(digest);
            }
        }
        Ok(())
    }

    async fn follow_pushes(self: &Arc<Self>) {
        let semaphore = Arc::new(Semaphore::new(MAX_PERMITS as usize));
        let mut deferred = Vec::new();
        loop {
            if let Err(error) = self.fetch_new_blobs(&semaphore, &mut deferred).await {
                tracing::warn!(%error, "failed to read the newly pushed blobs for the backfill");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Takes the newest blob that awaits its turn, or else a `deferred` one if repairs allow it.
    fn next_new_blob(self: &Arc<Self>, deferred: &mut Vec<PendingBlob>) -> Option<PendingBlob> {
        let newest = self.pending.locked().new_blobs.pop();
        match newest {
            Some(digest) => Some(PendingBlob {
                backfill: self.clone(),
                digest,
            }),
            None if self.repairer.repairs.is_backed_up(Instant::now()) => None,
            None => deferred.pop(),
        }
    }

    /// Starts the transfers of new blobs, newest first, until none is left. Those that must yield
    /// to repairs are moved to `deferred`.
    async fn fetch_new_blobs(
        self: &Arc<Self>,
        semaphore: &Arc<Semaphore>,
        deferred: &mut Vec<PendingBlob>,
    ) -> io::Result<()> {
        loop {
            self.collect_new_blobs()?;
            let Some(pending) = self.next_new_blob(deferred) else {
                return Ok(());
            };
            if let Some(blob) = self.repairer.node.view().blob(&pending.digest)?
                && self.selection()?.includes_blob(&blob)
            {
                if !self.repairer.must_yield(&blob)? {
                    let permit = semaphore.clone().acquire_many_owned(permits(blob.size));
                    let permit = permit.await.map_err(io::Error::other)?;
                    self.spawn_fetch(pending, blob.size, permit);
                } else if deferred.len() < MAX_NEW_BLOBS {
                    deferred.push(pending);
                }
            }
            tokio::task::yield_now().await;
        }
    }

    async fn walk_when_due(self: &Arc<Self>) {
        let semaphore = Arc::new(Semaphore::new(MAX_PERMITS as usize));
        let mut schedule = WalkSchedule::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Err(error) = self.walk_if_due(&mut schedule, &semaphore).await {
                tracing::warn!(%error, "failed to find the blobs that this region lacks");
                schedule.record_walk(Instant::now());
            }
        }
    }

    async fn walk_if_due(
        self: &Arc<Self>,
        schedule: &mut WalkSchedule,
        semaphore: &Arc<Semaphore>,
    ) -> io::Result<()> {
        let selection = self.selection()?;
        if !selection.exceeds_repair() || self.repairer.repairs.has_first_fill() {
            return Ok(());
        }
        let missing = selection.count(&self.repairer.node.view())?;
        if missing > 0 && !self.can_store().await? {
            return Ok(());
        }
        let pending = self.count_pending(selection).await?;
        if schedule.is_due(missing, pending, Instant::now()) {
            self.walk(semaphore).await?;
            schedule.record_walk(Instant::now());
        }
        Ok(())
    }

    /// Returns the number of pending blobs that the node still lacks.
    async fn count_pending(&self, selection: Selection) -> io::Result<u64> {
        self.collect_new_blobs()?;
        let digests = Vec::from_iter(self.pending.locked().digests.iter().cloned());
        if digests.is_empty() {
            return Ok(0);
        }
        let view = self.repairer.node.view();
        blocking(move || {
            let mut count = 0;
            for digest in digests {
                let blob = view.blob(&digest)?;
                count += u64::from(blob.is_some_and(|blob| selection.includes_blob(&blob)));
            }
            Ok(count)
        })
        .await
    }

    /// Starts the transfer of every missing blob. Pauses while the node cannot store blobs.
    async fn walk(self: &Arc<Self>, semaphore: &Arc<Semaphore>) -> io::Result<()> {
        let mut after = None;
        loop {
            let selection = self.selection()?;
            let view = self.repairer.node.view();
            if selection.count(&view)? == 0 {
                return Ok(());
            }
            if !self.can_store().await? {
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            let page = blocking(move || missing_page(&view, &selection, after)).await?;
            for (digest, size) in page.missing {
                let permit = self.wait_for_turn(semaphore, size).await?;
                if self.pending.locked().digests.insert(digest.clone()) {
                    let backfill = self.clone();
                    self.spawn_fetch(PendingBlob { backfill, digest }, size, permit);
                }
            }
            after = page.last;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Waits until the walk may start a transfer of `size` bytes.
    async fn wait_for_turn(
        &self,
        semaphore: &Arc<Semaphore>,
        size: u64,
    ) -> io::Result<OwnedSemaphorePermit> {
        let repairs = &self.repairer.repairs;
        loop {
            let count = walk_permits(size, repairs.pending());
            let permit = semaphore.clone().acquire_many_owned(count).await;
            let permit = permit.map_err(io::Error::other)?;
            // Checked last, because the wait for the permit can be long.
            if !repairs.has_first_fill() && !repairs.is_backed_up(Instant::now()) {
                return Ok(permit);
            }
            drop(permit);
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The result of reading one page of blob records.
struct Page {
    missing: Vec<SizedBlob>,
    /// The last blob of the page, or `None` at the end of the records.
    last: Option<Digest>,
}

fn missing_page(view: &View, selection: &Selection, after: Option<Digest>) -> io::Result<Page> {
    let mut blobs = view.blobs(after.as_ref(), PAGE_SIZE)?;
    let last = blobs.last().map(|(digest, _)| digest.clone());
    blobs.retain(|(_, blob)| selection.includes_blob(blob));
    let missing = blobs.into_iter().map(|(digest, blob)| (digest, blob.size));
    Ok(Page {
        missing: missing.collect(),
        last,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::policy::ALL_COPIES;

    #[test]
    fn selects_only_allowed_blobs_that_have_a_reachable_source() {
        let mut selection = Selection {
            own_id: NodeId(4),
            region: "r4".parse().unwrap(),
            rules: CopyRules {
                copies: ALL_COPIES,
                ..CopyRules::default()
            },
            sources: vec![NodeId(1)],
        };
        let includes = |selection: &Selection, holders: &[u64]| {
            let holders = Vec::from_iter(holders.iter().copied().map(NodeId));
            selection.includes(&holders, &ReplicaRequirements::default())
        };
        assert!(includes(&selection, &[1, 2, 3]));
        assert!(!includes(&selection, &[1, 4]), "the node has a replica");
        assert!(!includes(&selection, &[2, 3]), "no holder is reachable");
        selection.rules.regions = "r1,r2,r3".parse().unwrap();
        assert!(!includes(&selection, &[1]), "the region is excluded");
    }

    #[test]
    fn walk_yields_to_repairs() {
        assert_eq!(walk_permits(1, 0), 1);
        assert_eq!(walk_permits(1, 1), YIELD_FACTOR);
        assert_eq!(walk_permits(1 << 40, 1), MAX_PERMITS);
    }

    #[test]
    fn new_pushes_cause_no_walk() {
        let mut schedule = WalkSchedule::default();
        let now = Instant::now();
        for (missing, pending) in [(5, 5), (6, 5), (3, 3), (4, 2), (0, 0), (1, 0), (2, 2)] {
            assert!(!schedule.is_due(missing, pending, now));
        }
    }

    #[test]
    fn blob_that_never_arrives_causes_few_walks() {
        let mut schedule = WalkSchedule::default();
        let start = Instant::now();
        let mut count_walks = |missing: u64, seconds: std::ops::Range<u64>| {
            let mut walks = 0;
            for now in seconds.map(|second| start + Duration::from_secs(second)) {
                if schedule.is_due(missing, 0, now) {
                    schedule.record_walk(now);
                    walks += 1;
                }
            }
            walks
        };
        assert!(count_walks(1, 0..3600) < 20);
        assert_eq!(count_walks(50, 3600..3602), 1, "more blobs end the backoff");
    }
}
