//! Sends the blobs of a manifest that lack receipts to further regions, and determines whether
//! their replication is making progress.
//!
//! These transfers continue if the push fails, so that a retry can succeed (A12).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::model::oci::{Descriptor, Digest, RepositoryName};
use crate::model::policy::ReplicaTarget;
use crate::model::proto::peer::v1::NodeStatusRequest;
use crate::model::topology::{NodeId, RegionName};
use crate::registry::push::replicator::Replicator;
use crate::registry::push::transfer::{LinkedBlob, Transfer, TransferWatch};
use crate::util::backoff::Backoff;
use crate::util::durability::is_too_full_for_blobs;

/// A receiver that owes a confirmation or its receipt for this long is late, and another is added.
const LATE_AFTER: Duration = Duration::from_secs(5);
/// How many transfers of a blob count as progress, beyond the required number of regions. Without a
/// limit, transfers that fail again and again would hold a push forever.
const MAX_EXTRA_TRANSFERS: usize = 2;
/// Short, so that one unresponsive peer does not delay the push. The next round asks it again.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1500);
/// The delays after a receiver has failed a transfer again. A full one refuses each transfer at once.
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// The transfers that one manifest push starts or waits for.
pub(super) struct Shortfall<'a> {
    replicator: &'a Arc<Replicator>,
    repository: &'a RepositoryName,
    /// The log index at which the repository was allowed to read the blobs.
    index: u64,
    /// The latest transfer that this push started for each blob and receiver, and their number.
    started: BTreeMap<(Digest, NodeId), (watch::Sender<Transfer>, u32)>,
    /// The transfers that have counted as progress.
    credited: BTreeMap<Digest, Vec<TransferWatch>>,
}

impl<'a> Shortfall<'a> {
    pub fn new(
        replicator: &'a Arc<Replicator>,
        repository: &'a RepositoryName,
        index: u64,
    ) -> Shortfall<'a> {
        Shortfall {
            replicator,
            repository,
            index,
            started: BTreeMap::new(),
            credited: BTreeMap::new(),
        }
    }

    /// Starts transfers until the blob meets `target`, counting the `covered` regions and the
    /// transfers that are running and not late. Returns whether any transfer is running.
    ///
    /// This node is a receiver only if `is_store_up`: its bucket, if any, has just responded.
    pub fn send_where_needed(
        &mut self,
        blob: &Descriptor,
        covered: &BTreeSet<&RegionName>,
        eligible: &BTreeMap<NodeId, RegionName>,
        target: &ReplicaTarget,
        is_store_up: bool,
    ) -> bool {
        let replicator = self.replicator;
        let in_flight = replicator.transfers.in_flight(&blob.digest);
        let (mut excluded, mut expected, mut unassigned) = (covered.clone(), covered.clone(), 0);
        for transfer in &in_flight {
            let transfer = transfer.borrow().clone();
            // A transfer that has not chosen its receiver yet is assumed to be on time.
            let is_alive = transfer.to.is_none_or(|to| self.is_responsive(to));
            let is_alive = is_alive || transfer.is_advancing();
            let region = transfer.to.and_then(|to| eligible.get(&to));
            if is_alive && transfer.waited() < LATE_AFTER {
                expected.extend(region);
                unassigned += usize::from(region.is_none());
            }
            excluded.extend(region);
        }
        let mut receivers = replicator.receivers(self.repository, eligible);
        // A blob that was mounted, skipped or uploaded elsewhere crosses only one link to get here.
        let own_id = replicator.node.id();
        // The blobs of a copied image may be stored only in regions that its destination excludes.
        let is_held_elsewhere = || {
            let holders = replicator.node.holders(&blob.digest).unwrap_or_default();
            holders
                .iter()
                .any(|held| !eligible.contains_key(&held.node))
        };
        if let Some(region) = eligible.get(&own_id)
            && (!covered.is_empty() || is_held_elsewhere())
            && is_store_up
            && replicator.can_receive(own_id)
        {
            receivers.insert(0, (own_id, region));
        }
        receivers.sort_by_cached_key(|(node, _)| {
            let started = self.started.get(&(blob.digest.clone(), *node));
            started.map_or(0, |(_, attempts)| *attempts)
        });
        receivers.retain(|&(_, region)| {
            target.count(expected.iter().copied()) + unassigned < target.needed
                && target.is_advanced_by(&expected, region)
                && excluded.insert(region)
                && expected.insert(region)
        });
        for (to, _) in &receivers {
            self.start(*to, blob);
        }
        !in_flight.is_empty() || !receivers.is_empty()
    }

    /// Returns whether a transfer of one of `blobs` to the peer `node` has failed, and the peer
    /// confirms that the blob does not fit. Free space alone does not decide this, because a
    /// receiver evicts cached copies to make room for a transfer.
    pub async fn lacks_space(&self, node: NodeId, blobs: &[Descriptor]) -> bool {
        let has_failed = |blob: &&Descriptor| {
            let started = self.started.get(&(blob.digest.clone(), node));
            started.is_some_and(|(transfer, attempts)| {
                let transfer = transfer.borrow();
                transfer.receipt.is_none() && (*attempts > 1 || transfer.finished_at.is_some())
            })
        };
        let Some(size) = blobs.iter().filter(has_failed).map(|blob| blob.size).max() else {
            return false;
        };
        let peers = &self.replicator.node.peers;
        let status = peers.node_status(node, NodeStatusRequest {}, STATUS_TIMEOUT);
        Box::pin(status).await.is_ok_and(|status| {
            let left = status.disk_free.saturating_sub(size);
            status.disk_total > 0 && is_too_full_for_blobs(status.disk_total, left)
        })
    }

    /// Returns how long to wait before the next transfers start. A receiver's first failure causes no
    /// delay, so that another region is tried at once.
    pub fn retry_delay(&self) -> Duration {
        let retry_at = self.started.values().filter_map(|(transfer, attempts)| {
            let transfer = transfer.borrow();
            let failed_at = transfer
                .finished_at
                .filter(|_| transfer.receipt.is_none())?;
            Some(failed_at + RETRY_DELAYS.delay(attempts - 1))
        });
        let left = retry_at.map(|at| at.saturating_duration_since(Instant::now()));
        left.max().unwrap_or_default()
    }

    /// Waits until a peer that receives one of `digests` stops being responsive, so that another region
    /// can replace it. Never returns if no responsive peer receives one.
    pub async fn wait_for_silent_receiver(&self, digests: &[Digest]) {
        let peers = &self.replicator.node.peers;
        let mut receivers = BTreeSet::new();
        for digest in digests {
            for transfer in self.replicator.transfers.in_flight(digest) {
                receivers.extend(transfer.borrow().to);
            }
        }
        let mut silences = FuturesUnordered::new();
        for node in receivers {
            if peers.is_responsive(node) {
                silences.push(peers.wait_until_unresponsive(node));
            }
        }
        if silences.next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    fn is_responsive(&self, node: NodeId) -> bool {
        let own = &self.replicator.node;
        node == own.id() || own.peers.is_responsive(node)
    }

    fn start(&mut self, to: NodeId, blob: &Descriptor) {
        let transfer = watch::Sender::new(Transfer::begin(Some(to)));
        let key = (blob.digest.clone(), to);
        let attempts = self.started.get(&key).map_or(0, |(_, attempts)| *attempts);
        self.started.insert(key, (transfer.clone(), attempts + 1));
        let transfers = &self.replicator.transfers;
        transfers.add(&blob.digest, vec![transfer.subscribe()]);
        let linked = LinkedBlob {
            digest: blob.digest.clone(),
            size: blob.size,
            index: self.index,
        };
        let (replicator, repository) = (self.replicator.clone(), self.repository.clone());
        self.replicator.node.tasks.spawn_until_stop(async move {
            let receipt = replicator
                .replicate_to(to, &repository, linked, &transfer)
                .await;
            transfer.send_modify(|transfer| transfer.end(receipt));
        });
    }

    /// Returns whether a transfer of any of `digests` is making progress.
    pub fn is_progressing(&mut self, digests: &[Digest], needed: usize) -> bool {
        for digest in digests {
            for watch in self.replicator.transfers.in_flight(digest) {
                let transfer = watch.borrow().clone();
                if !self.is_transfer_progressing(&transfer) {
                    continue;
                }
                let credited = self.credited.entry(digest.clone()).or_default();
                if credited.iter().any(|other| other.same_channel(&watch)) {
                    return true;
                }
                if credited.len() < needed + MAX_EXTRA_TRANSFERS {
                    credited.push(watch);
                    return true;
                }
            }
        }
        false
    }

    /// Returns whether the receiver is confirming data, storing the blob, or busy with the
    /// transfers that are ahead of this one.
    fn is_transfer_progressing(&self, transfer: &Transfer) -> bool {
        let Some(to) = transfer.to else {
            return false;
        };
        let is_in_line = transfer.is_queued && self.replicator.transfers.pacer(to).is_busy();
        transfer.is_advancing()
            || (transfer.is_storing() || is_in_line) && self.replicator.can_receive(to)
    }

    /// Cancels the transfers that this push started. Call it when the push has enough receipts.
    pub fn cancel_redundant(self) {
        for (transfer, _) in self.started.into_values() {
            transfer.send_modify(|transfer| transfer.is_redundant = true);
        }
    }
}
