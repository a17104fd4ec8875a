//! Simulated blob storage, receipts and garbage collection.
//!
//! Files survive a power loss, while the in-memory pins of receipts do not. Deletion uses the
//! registry's real garbage collection rules; blob transfer is not simulated. The nodes of one
//! region share a bucket, which only the active node manages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use roadstead::consensus::Metadata;
use roadstead::model::oci::{Algorithm, Digest};
use roadstead::model::proto::state::v1 as pb;
use roadstead::model::topology::NodeId;
use roadstead::registry::gc::decision::{FileFacts, reason_to_keep};
use roadstead::state::query::NodeInfo;

use super::world::{NODES, POLL_INTERVAL, REGIONS, World, address_of, region_of};

/// The number of distinct blobs. It is small, so that blobs often lose their last reference and
/// are then referenced again.
const BLOB_COUNT: u8 = 40;
const RECEIPT_TTL_MS: u64 = 15_000;
const GRACE_MS: u64 = 10_000;

/// The blob files of one region.
#[derive(Default)]
pub struct Files {
    /// The log time at which each file was stored. Files survive a power loss, because they are
    /// synced before they are acknowledged.
    on_disk: BTreeMap<Digest, u64>,
    pins: BTreeMap<NodeId, Pins>,
    /// The number of files that garbage collection has deleted.
    pub swept: u64,
}

/// The receipt pins that one process holds in memory.
#[derive(Clone, Default)]
struct Pins {
    boot: u64,
    /// Every file is pinned until this log time, because receipts of earlier boots are unknown.
    all_until_ms: u64,
    until_ms: BTreeMap<Digest, u64>,
}

pub type Disks = BTreeMap<&'static str, Arc<Mutex<Files>>>;

pub fn disks() -> Disks {
    REGIONS.map(|name| (name, Arc::default())).into()
}

/// Picks two distinct blobs at random.
pub fn choose_blobs() -> Vec<pb::BlobRef> {
    let (one, other) = (fastrand::u8(..BLOB_COUNT), fastrand::u8(1..BLOB_COUNT));
    let blob = |n: u8| pb::BlobRef {
        digest: Digest::of(Algorithm::Sha256, &[n]).to_string(),
        size: u64::from(n) + 1,
    };
    vec![blob(one), blob((one + other) % BLOB_COUNT)]
}

impl Files {
    /// Returns the log time, the log time at which the node took over the region's files, and the
    /// pins of this process. Returns `None` for a standby, or before the node's boot is announced.
    fn active_state(&mut self, metadata: &Metadata) -> Option<(u64, u64, &mut Pins)> {
        let (view, identity) = (metadata.view(), metadata.identity());
        let node = view.node(identity.node()).ok()??;
        if !*metadata.boot_applied().borrow() || !node.keeps_blobs() {
            return None;
        }
        let now_ms = view.log_time_ms().ok()?;
        let pins = self.pins.entry(identity.node()).or_default();
        if pins.boot != identity.boot() {
            *pins = Pins {
                boot: identity.boot(),
                all_until_ms: now_ms + RECEIPT_TTL_MS,
                until_ms: BTreeMap::new(),
            };
        }
        Some((now_ms, node.took_over_ms, pins))
    }

    /// Stores the blob if it is missing, pins it and issues a receipt.
    fn issue_receipt(&mut self, metadata: &Metadata, blob: &pb::BlobRef) -> Option<pb::Receipt> {
        let (now_ms, took_over_ms, pins) = self.active_state(metadata)?;
        let digest: Digest = blob.digest.parse().ok()?;
        let expires_at_ms = now_ms + RECEIPT_TTL_MS;
        pins.until_ms.insert(digest.clone(), expires_at_ms);
        self.on_disk.entry(digest).or_insert(now_ms);
        let identity = metadata.identity();
        Some(pb::Receipt {
            digest: blob.digest.clone(),
            size: blob.size,
            node: identity.node().0,
            boot: identity.boot(),
            expires_at_ms,
            lineage: identity.cluster()?.lineage,
            took_over_ms,
        })
    }

    /// Runs one garbage collection pass.
    fn sweep(&mut self, metadata: &Metadata) {
        let Some((now_ms, took_over_ms, pins)) = self.active_state(metadata) else {
            return;
        };
        // After a failover, receipts of the previous active node may still be valid.
        let is_recent_failover =
            took_over_ms > 0 && now_ms < took_over_ms + GRACE_MS.max(RECEIPT_TTL_MS);
        if is_recent_failover || !metadata.is_fresh() {
            return;
        }
        let pins = pins.clone();
        let before = self.on_disk.len();
        self.on_disk.retain(|digest, stored_ms| {
            let references = metadata.view().blob_references(digest).unwrap();
            let pinned_until_ms = pins.until_ms.get(digest).copied().unwrap_or(0);
            let case = FileFacts {
                now_ms,
                grace_ms: GRACE_MS,
                is_named: references.refs > 0,
                is_in_use: false,
                zero_since_ms: references.zero_since_ms,
                stored_ms: Some(*stored_ms),
                pinned_until_ms: pinned_until_ms.max(pins.all_until_ms),
                linked_until_ms: 0,
            };
            reason_to_keep(&case).is_some()
        });
        self.swept += (before - self.on_disk.len()) as u64;
    }
}

impl World {
    fn files(&self, node: &str) -> Arc<Mutex<Files>> {
        self.files[region_of(node)].clone()
    }

    /// Gathers receipts for `blobs` from two regions, like a push. It asks the nodes that `node`
    /// believes to be active, starting with its own region.
    pub async fn receipts(&self, node: &'static str, blobs: &[pb::BlobRef]) -> Vec<pb::Receipt> {
        let nodes = self.run_on(
            node,
            |metadata| async move { metadata.view().nodes().unwrap() },
        );
        let mut active_nodes = nodes.await.unwrap_or_default();
        active_nodes.retain(NodeInfo::keeps_blobs);
        fastrand::shuffle(&mut active_nodes);
        active_nodes.sort_by_key(|candidate| candidate.region.as_str() != region_of(node));
        let mut receipts = Vec::new();
        for candidate in active_nodes {
            let Some(candidate) = NODES
                .into_iter()
                .find(|node| address_of(node) == candidate.peer)
            else {
                continue;
            };
            let (files, requested) = (self.files(candidate), blobs.to_vec());
            let issued = self.run_on(candidate, |metadata| async move {
                let mut files = files.lock().unwrap();
                let issued = requested
                    .iter()
                    .map(|blob| files.issue_receipt(&metadata, blob));
                issued.flatten().collect::<Vec<_>>()
            });
            receipts.extend(issued.await.unwrap_or_default());
            if receipts.len() >= 2 * blobs.len() {
                break;
            }
        }
        receipts
    }
}

/// Runs garbage collection on the node forever.
pub async fn run_gc_loop(world: Arc<World>, node: &'static str) {
    loop {
        let files = world.files(node);
        let swept = world.run_on(node, |metadata| async move {
            files.lock().unwrap().sweep(&metadata);
        });
        swept.await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Asserts that each referenced blob has two holders and that every holder has the file (I1). The
/// check is skipped unless `node` is fresh. Returns `None` if `node` is down.
pub async fn assert_holders_have_files(world: &World, node: &'static str) -> Option<()> {
    let files = world.files.clone();
    let check = world.run_on(node, |metadata| async move {
        if !metadata.is_fresh() {
            return;
        }
        let view = metadata.view();
        let regions: BTreeMap<_, _> = view
            .nodes()
            .unwrap()
            .into_iter()
            .map(|node| (node.id, node.region.to_string()))
            .collect();
        for (digest, blob) in view.blobs(None, usize::from(BLOB_COUNT)).unwrap() {
            let counted = blob.holders.iter().filter(|holder| holder.counted);
            let counted: BTreeSet<&str> = counted.map(|h| regions[&h.node].as_str()).collect();
            assert!(
                blob.refs == 0 || counted.len() >= 2,
                "{digest}: {counted:?}"
            );
            for holder in counted {
                let files = files[holder].lock().unwrap();
                let has_file = files.on_disk.contains_key(&digest);
                assert!(has_file, "{holder} is a holder of {digest} but has no file");
            }
        }
    });
    check.await
}

/// Collects garbage until no unreferenced file remains (I9). Returns the number of files deleted
/// during the whole run.
pub async fn collect_all_garbage(world: &World) -> u64 {
    let mut swept = 0;
    for region in REGIONS {
        let files = world.files(region);
        let mut has_garbage = true;
        while has_garbage {
            for node in world.layout.nodes_of(region) {
                let files = files.clone();
                let remaining = world.run_on(node, |metadata| async move {
                    let mut files = files.lock().unwrap();
                    files.sweep(&metadata);
                    let mut remaining = files.on_disk.keys();
                    remaining
                        .any(|digest| metadata.view().blob_references(digest).unwrap().refs == 0)
                });
                has_garbage = remaining.await != Some(false);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        swept += files.lock().unwrap().swept;
    }
    swept
}
