//! Evicts the least recently read cached copies when the cache exceeds its limit or the disk is
//! nearly full.
//!
//! A holder is a node that is recorded as storing a blob: as a replica (`counted`), or as a cached
//! copy, which does not count toward durability. The state is fresh while the node is known to be
//! up to date with the leader.
//!
//! Invariants:
//! - A replica is never evicted. A cached copy is evicted only if enough live, reachable regions
//!   have replicas and no receipt pins it, including receipts from earlier boots (A1).
//! - The node's state must be fresh, because a stale state may list holders that have since deleted
//!   the blob.
//! - The digest's lock is held from the decision to the unlink (A7), and the blob's local links are
//!   removed with it (A8).

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Context;
use futures_util::FutureExt;
use tokio::time::Instant;

use crate::model::fault::Fault;
use crate::model::oci::Digest;
use crate::model::policy::CopyRules;
use crate::model::topology::{NodeId, RegionName};
use crate::registry::error::Error;
use crate::registry::gc::collector::GarbageCollector;
use crate::registry::links::table::Links;
use crate::registry::local::blobs::LocalBlobs;
use crate::registry::local::node::LocalNode;
use crate::registry::local::replicas::HeldCursor;
use crate::registry::placement::inventory::Inventory;
use crate::registry::pull::prefetch::Prefetcher;
use crate::state::query::{Blob, Holder, NodeInfo};
use crate::util::loops::Loop;
use crate::util::worklist::Worklist;

/// The number of checks to skip after one that could not evict anything.
const BACKOFF_INTERVALS: u32 = 10;
/// Eviction keeps one tenth of the volume free, up to `MAX_RESERVE_BYTES`.
const RESERVE_DIVISOR: u64 = 10;
const MAX_RESERVE_BYTES: u64 = 20 << 30;
/// Limits the copies that one round of eviction considers.
const MAX_CANDIDATES: usize = 50_000;
const PAGE_SIZE: usize = 500;

#[derive(Clone, Debug, PartialEq, Eq)]
struct CachedCopy {
    last_use_ms: u64,
    digest: Digest,
    size: u64,
}

/// The least recently used cached copies, and the total size of all cached copies.
#[derive(Default)]
struct Candidates {
    copies: Vec<CachedCopy>,
    bytes: u64,
}

impl Candidates {
    fn add(&mut self, copy: CachedCopy) {
        self.bytes += copy.size;
        self.copies.push(copy);
        if self.copies.len() >= 2 * MAX_CANDIDATES {
            self.sort();
            self.copies.truncate(MAX_CANDIDATES);
        }
    }

    fn sort(&mut self) {
        self.copies
            .sort_by(|a, b| (a.last_use_ms, &a.digest).cmp(&(b.last_use_ms, &b.digest)));
    }
}

/// Returns how many bytes to evict to meet both the cache limit and the free space reserve.
fn excess(cached: u64, limit: Option<u64>, (total, free): (u64, u64)) -> u64 {
    let above_limit = limit.map_or(0, |limit| cached.saturating_sub(limit));
    let reserve = (total / RESERVE_DIVISOR).min(MAX_RESERVE_BYTES);
    above_limit.max(reserve.saturating_sub(free))
}

/// The facts about one copy, read under its digest's lock.
struct EvictionInputs<'a> {
    /// Checked for each copy, because the node may become partitioned during a long round.
    is_fresh: bool,
    own_id: NodeId,
    blob: &'a Blob,
    pinned_until_ms: Option<u64>,
    log_time_ms: u64,
    /// Whether other regions satisfy the blob's replication policy.
    is_replicated_elsewhere: bool,
}

/// Returns whether a copy is a referenced, unpinned cached copy that is safe to delete (A1).
fn may_be_evicted(facts: &EvictionInputs) -> bool {
    let has_replica = |holder: &Holder| holder.node == facts.own_id && holder.counted;
    facts.is_fresh
        && facts.blob.refs > 0
        && (!facts.blob.holders.iter().any(has_replica) || Fault::EvictsReplicas.is_injected())
        && facts
            .pinned_until_ms
            .is_none_or(|pin| facts.log_time_ms > pin)
        && facts.is_replicated_elsewhere
}

/// Deletes referenced blobs that other regions store: cached copies and surplus replicas.
pub(crate) struct Evictor {
    pub(in crate::registry) node: Arc<LocalNode>,
    pub(in crate::registry) local: Arc<LocalBlobs>,
    pub(in crate::registry) links: Arc<Links>,
    pub(in crate::registry) inventory: Arc<Inventory>,
    pub(in crate::registry) gc: Arc<GarbageCollector>,
    pub(in crate::registry) prefetcher: Arc<Prefetcher>,
}

/// The state that the passes of the eviction loop share.
struct EvictionLoop {
    evictor: Arc<Evictor>,
    limit: Option<u64>,
    /// The cached copies that were added since the last pass.
    added: Worklist<()>,
    /// Set by a pass that needed space but could evict nothing.
    backoff_until: Instant,
}

impl EvictionLoop {
    async fn run_pass(&mut self) -> anyhow::Result<()> {
        let (evictor, node) = (&self.evictor, &self.evictor.node);
        node.blobs.volume().wait_until_writable().await;
        let bucket_cache = node.blobs.evict_if_needed().await;
        if Instant::now() >= self.backoff_until {
            let tuning = node.metadata.tuning();
            let (limit, is_test_limit) = (
                tuning.cache_bytes.or(self.limit),
                tuning.cache_bytes.is_some(),
            );
            let freed = evictor.free_space(limit, is_test_limit, &self.added).await;
            if freed.context("failed to evict cached blobs")? == Some(0) {
                self.backoff_until =
                    Instant::now() + tuning.blob_eviction_interval * BACKOFF_INTERVALS;
            }
        }
        bucket_cache.context("failed to evict bucket data from the disk cache")?;
        Ok(())
    }
}

impl Evictor {
    /// Starts the eviction loop. `limit` is the maximum size of all cached copies in bytes.
    pub fn start_eviction(self: &Arc<Self>, eviction: Loop, limit: Option<u64>) {
        let evictor = self.clone();
        let create = move || {
            let metadata = &evictor.node.metadata;
            EvictionLoop {
                evictor: evictor.clone(),
                limit,
                added: metadata.worklist(&[&metadata.changes().cached_copies]),
                backoff_until: Instant::now(),
            }
        };
        let interval = self.node.metadata.tuning().blob_eviction_interval;
        eviction.every_with(interval, create, |state| state.run_pass().boxed());
    }

    /// Runs one round of eviction. Returns the evicted bytes, or `None` if it attempted nothing.
    async fn free_space(
        &self,
        limit: Option<u64>,
        ignore_disk: bool,
        added: &Worklist<()>,
    ) -> Result<Option<u64>, Error> {
        // A bucket has no capacity limit, and the blob store trims its disk cache separately.
        let disk = if ignore_disk || self.node.blobs.location().is_in_bucket() {
            (0, 0)
        } else {
            self.node.blobs.measure_disk().await?
        };
        if limit.is_none() && excess(0, None, disk) == 0 {
            return Ok(None);
        }
        if !self.may_evict()? {
            return Ok(None);
        }
        // A round finishes only if the cache is within its limit.
        if added.begin().is_some_and(|added| added.is_empty()) && excess(0, None, disk) == 0 {
            added.finish();
            return Ok(None);
        }
        let candidates = self.candidates().await?;
        let excess = excess(candidates.bytes, limit, disk);
        if excess == 0 || candidates.copies.is_empty() {
            added.finish();
            return Ok(None);
        }
        self.evict_oldest(candidates, excess).await.map(Some)
    }

    fn may_evict(&self) -> Result<bool, Error> {
        let is_pinned = self.node.view().log_time_ms()? <= self.gc.pinned_until_ms();
        Ok(!is_pinned && self.node.is_inventory_registered()? && self.node.metadata.is_current())
    }

    /// Tries to evict `bytes` of cached copies now.
    pub async fn evict_for(&self, bytes: u64) -> Result<(), Error> {
        if self.may_evict()? {
            let candidates = self.candidates().await?;
            if !candidates.copies.is_empty() {
                self.evict_oldest(candidates, bytes).await?;
            }
        }
        Ok(())
    }

    pub async fn cached_bytes(&self) -> Result<u64, Error> {
        Ok(self.candidates().await?.bytes)
    }

    async fn evict_oldest(&self, mut candidates: Candidates, excess: u64) -> Result<u64, Error> {
        candidates.sort();
        let (mut bytes, mut blobs, mut evicted) = (0, 0, Vec::new());
        for copy in candidates.copies {
            if bytes >= excess {
                break;
            }
            if self.evict(&copy).await? {
                bytes += copy.size;
                blobs += 1;
                evicted.push(copy.digest);
            }
            if evicted.len() == PAGE_SIZE {
                self.inventory
                    .write_lost(&std::mem::take(&mut evicted))
                    .await?;
            }
        }
        if !evicted.is_empty() {
            self.inventory.write_lost(&evicted).await?;
        }
        tracing::info!(
            blobs,
            bytes,
            cached = candidates.bytes,
            excess,
            "evicted cached blobs"
        );
        Ok(bytes)
    }

    /// Collects this node's cached copies with the time of their last use.
    async fn candidates(&self) -> Result<Candidates, Error> {
        let (mut candidates, unread) = (Candidates::default(), self.prefetcher.unread_blobs());
        let mut cursor = HeldCursor::default();
        while let Some(page) = self.node.next_held_page(&mut cursor)? {
            for (digest, _) in page.iter().filter(|(_, counted)| !counted) {
                let Some(size) = self.node.view().blob_size(digest)? else {
                    continue;
                };
                let last_use = match self.local.last_read.get(digest) {
                    Some(at) => Some(at),
                    // A prefetched blob that no client has read must not displace others.
                    None if unread.contains(digest) => Some(0),
                    None => self.node.blobs.last_used_ms(digest).await?,
                };
                if let Some(last_use_ms) = last_use {
                    let digest = digest.clone();
                    candidates.add(CachedCopy {
                        last_use_ms,
                        digest,
                        size,
                    });
                }
            }
            tokio::task::yield_now().await;
        }
        Ok(candidates)
    }

    /// Deletes a cached copy if that is safe, and returns whether it did.
    async fn evict(&self, copy: &CachedCopy) -> Result<bool, Error> {
        let _lock = self.node.blobs.lock(&copy.digest).await;
        let view = self.node.view();
        let Some(blob) = view.blob(&copy.digest)? else {
            return Ok(false);
        };
        let facts = EvictionInputs {
            is_fresh: self.node.metadata.is_current(),
            own_id: self.node.id(),
            blob: &blob,
            pinned_until_ms: self.node.blobs.pins().pinned_until_ms(&copy.digest),
            log_time_ms: view.log_time_ms()?,
            is_replicated_elsewhere: self.is_replicated_elsewhere(
                &blob,
                &view.copy_rules()?,
                &view.nodes()?,
            ),
        };
        if !may_be_evicted(&facts) || self.node.deletion_blocker()?.is_some() {
            return Ok(false);
        }
        let index = view.applied_index()?;
        self.links.remove_all(&copy.digest)?;
        if !self.node.blobs.delete(&copy.digest).await? {
            return Ok(false);
        }
        self.local.last_read.forget(&copy.digest);
        self.node.metrics.cache_evicted_bytes.inc_by(copy.size);
        tracing::info!(
            digest = %copy.digest,
            size = copy.size,
            index,
            "evicted a cached blob that has enough replicas in other regions as of this log index"
        );
        Ok(true)
    }

    /// Returns whether reachable peers with working storage satisfy the blob's replication policy.
    pub(super) fn is_replicated_elsewhere(
        &self,
        blob: &Blob,
        rules: &CopyRules,
        nodes: &[NodeInfo],
    ) -> bool {
        let peers = &self.node.peers;
        let is_healthy = |id| peers.is_reachable(id) && peers.can_store(id);
        satisfies_policy(blob, rules, nodes, is_healthy)
    }
}

/// Returns whether at least one live, reachable node has a replica, and those nodes satisfy the
/// blob's policy for the number and regions of replicas (A1, A20). `rules` has the cluster's
/// defaults, and `blob.wanted` has the requirements of the blob's repositories.
fn satisfies_policy(
    blob: &Blob,
    rules: &CopyRules,
    nodes: &[NodeInfo],
    is_reachable: impl Fn(NodeId) -> bool,
) -> bool {
    let has_replica = |node: &&NodeInfo| {
        let mut counted = blob.holders.iter().filter(|holder| holder.counted);
        node.is_live() && is_reachable(node.id) && counted.any(|holder| holder.node == node.id)
    };
    let regions = nodes
        .iter()
        .filter(has_replica)
        .map(|node| node.region.clone());
    let regions: BTreeSet<RegionName> = regions.collect();
    !regions.is_empty() && rules.repair_candidates(&blob.wanted, &regions).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;
    use crate::model::topology::Role;

    fn copy(last_use_ms: u64, name: &str) -> CachedCopy {
        CachedCopy {
            last_use_ms,
            digest: Digest::of(Algorithm::Sha256, name.as_bytes()),
            size: 10,
        }
    }

    #[test]
    fn sorts_least_recently_used_first() {
        let mut candidates = Candidates::default();
        for (at, name) in [(30, "c"), (10, "a"), (20, "b")] {
            candidates.add(copy(at, name));
        }
        candidates.sort();
        let copies = candidates.copies.iter();
        let order: Vec<u64> = copies.map(|copy| copy.last_use_ms).collect();
        assert_eq!((order, candidates.bytes), (vec![10, 20, 30], 30));
    }

    #[test]
    fn excess_covers_cache_limit_and_disk_reserve() {
        let half_empty = (1 << 40, 1 << 39);
        assert_eq!(excess(100, None, half_empty), 0);
        assert_eq!(excess(100, Some(30), half_empty), 70);
        assert_eq!(excess(100, Some(0), half_empty), 100);
        assert_eq!(excess(0, None, (1 << 40, 0)), MAX_RESERVE_BYTES);
        assert_eq!(excess(50, Some(20), (1000, 60)), 40);
    }

    const OWN_ID: NodeId = NodeId(4);

    fn blob(refs: u64, counted: bool) -> Blob {
        let node = OWN_ID;
        Blob {
            size: 10,
            refs,
            holders: vec![Holder { node, counted }],
            wanted: Default::default(),
        }
    }

    fn facts(
        blob: &Blob,
        pinned_until_ms: Option<u64>,
        is_replicated_elsewhere: bool,
    ) -> EvictionInputs<'_> {
        EvictionInputs {
            is_fresh: true,
            own_id: OWN_ID,
            blob,
            pinned_until_ms,
            log_time_ms: 100,
            is_replicated_elsewhere,
        }
    }

    #[test]
    fn never_evicts_replicas_or_needed_copies() {
        let (cached, counted, garbage) = (blob(1, false), blob(1, true), blob(0, false));
        assert!(may_be_evicted(&facts(&cached, None, true)));
        assert!(may_be_evicted(&facts(&cached, Some(99), true)));
        assert!(!may_be_evicted(&facts(&counted, None, true)), "replica");
        assert!(!may_be_evicted(&facts(&garbage, None, true)), "garbage");
        let pinned = facts(&cached, Some(100), true);
        assert!(!may_be_evicted(&pinned), "a receipt pins it");
        assert!(!may_be_evicted(&facts(&cached, None, false)), "too few");
        let stale = EvictionInputs {
            is_fresh: false,
            ..facts(&cached, None, true)
        };
        assert!(!may_be_evicted(&stale), "stale state");
    }

    fn node(id: u64) -> NodeInfo {
        let region = format!("r{id}").parse().unwrap();
        let mut node = NodeInfo::new(NodeId(id), region, "a:1", Role::Voter);
        // A node is live only after it has reported its inventory, which sets `listed`.
        node.listed = true;
        node
    }

    #[test]
    fn only_live_reachable_allowed_holders_count() {
        let mut nodes: Vec<NodeInfo> = (1..=4).map(node).collect();
        let rules = |regions: &str| CopyRules {
            copies: 2,
            regions: regions.parse().unwrap(),
            data_regions: nodes.iter().map(|node| node.region.clone()).collect(),
            ..CopyRules::default()
        };
        let (anywhere, east) = (rules("*"), rules("r1,r2"));
        let holder = |&(id, counted): &(u64, bool)| Holder {
            node: NodeId(id),
            counted,
        };
        let held = |ids: &[(u64, bool)]| Blob {
            holders: ids.iter().map(holder).collect(),
            ..blob(1, true)
        };
        let two = held(&[(1, true), (3, true)]);
        let satisfies = |blob: &Blob, rules| satisfies_policy(blob, rules, &nodes, |_| true);
        assert!(satisfies(&two, &anywhere));
        assert!(!satisfies(&two, &east), "r3 not allowed");
        assert!(satisfies(&held(&[(1, true), (2, true), (3, true)]), &east));
        let without_r3 = satisfies_policy(&two, &anywhere, &nodes, |id| id != NodeId(3));
        assert!(!without_r3, "r3 unreachable");
        assert!(!satisfies(&held(&[(1, true), (3, false)]), &anywhere));
        assert!(!satisfies(&held(&[]), &anywhere));
        nodes[2].gone = true;
        let without_r3 = satisfies_policy(&two, &anywhere, &nodes, |_| true);
        assert!(!without_r3, "r3 is gone");
    }
}
