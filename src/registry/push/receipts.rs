//! Collects receipts from enough regions before a push is acknowledged (D3).
//!
//! Blobs that lack receipts are sent to further regions.
//!
//! The repository's `ack` policy sets the number of regions. With the policy `on-unmet=accept`
//! (`accept_unmet`), a push also succeeds if fewer regions can store it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt, stream};
use tokio::time::Instant;

use crate::model::oci::{Descriptor, Digest, RepositoryName};
use crate::model::policy::{ReplicaTarget, Resolved};
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::state::v1::Receipt;
use crate::model::topology::{NodeId, RegionName};
use crate::registry::error::Error;
use crate::registry::local::blobs::MAX_CONCURRENT_CONFIRMATIONS;
use crate::registry::push::outgoing::{Transfers, wait_for_first};
use crate::registry::push::replicator::Replicator;
use crate::registry::push::shortfall::Shortfall;
use crate::util::backoff::Backoff;
use crate::util::budget::Budget;

/// Short, so that one unresponsive peer does not delay the push. The next round asks it again.
const RECEIPTS_TIMEOUT: Duration = Duration::from_millis(1500);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The delay between rounds while transfers are running. A finished transfer ends it early.
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long each round waits for this region's bucket. Other regions can take over from a store
/// that hangs, and a slow store succeeds in a later round.
const CONFIRM_TIMEOUTS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// The number of regions that must have a manifest's blobs before it is recorded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ack {
    /// As many as the repository's `ack` policy requires.
    Policy,
    /// One region. Used only for cached manifests, for which no client is promised durability.
    /// Repair adds the other replicas.
    OneRegion,
}

/// How long a manifest waits for receipts.
pub(super) enum Wait<'a> {
    /// Until the budget is spent.
    Within(Budget),
    /// Until the budget is spent, not counting the time in which replication makes progress. The
    /// budget is extended by that time, so a slow link or bucket does not fail the push.
    WhileProgressing(&'a mut Budget),
}

impl Wait<'_> {
    fn budget(&self) -> Budget {
        match self {
            Wait::Within(budget) => *budget,
            Wait::WhileProgressing(budget) => **budget,
        }
    }

    /// Records that replication has made progress since `since`.
    fn credit_progress(&mut self, since: Instant) {
        if let Wait::WhileProgressing(budget) = self {
            **budget = Budget::new(budget.deadline().saturating_duration_since(since));
        }
    }
}

/// The receipts for the blobs of one push.
#[derive(Clone, Default)]
pub(super) struct PushReceipts {
    by_blob: BTreeMap<Digest, BTreeMap<NodeId, Receipt>>,
    /// Set if too few regions can store the blobs and the policy accepts the push anyway.
    pub under_replicated: Option<UnderReplicated>,
    /// Set if the push waits for every peer that it asks, even once it has enough receipts.
    awaits_all_peers: bool,
}

/// The replica count of a push's least replicated blob, and the required count.
#[derive(Clone)]
pub(super) struct UnderReplicated {
    pub regions: usize,
    pub needed: usize,
}

impl UnderReplicated {
    /// Returns the warning for the client.
    pub fn warning(&self) -> String {
        format!(
            "the image is under-replicated: only {} of {} required regions could store it; it \
             will be replicated with priority when the others can",
            self.regions, self.needed
        )
    }
}

impl PushReceipts {
    /// Starts over after the state machine has rejected a push's receipts. The nearest peer may issue
    /// invalid ones again, so the push also waits for the others.
    pub fn for_renewal() -> PushReceipts {
        PushReceipts {
            awaits_all_peers: true,
            ..PushReceipts::default()
        }
    }

    fn add(&mut self, receipt: Receipt) {
        if let Ok(digest) = receipt.digest.parse() {
            let by_node = self.by_blob.entry(digest).or_default();
            by_node.insert(NodeId(receipt.node), receipt);
        }
    }

    /// Adds the responses `from_peers` and the receipts of the running transfers of `blobs`, until
    /// they satisfy `is_complete` or all peers have responded. A distant peer thus delays no push that
    /// can do without it.
    async fn add_remote(
        &mut self,
        from_peers: impl Stream<Item = Vec<Receipt>>,
        transfers: &Transfers,
        blobs: &[Descriptor],
        is_complete: impl Fn(&PushReceipts) -> bool,
    ) {
        // Collected first, so that the receipt of a transfer that ends now is not missed.
        let mut running = FuturesUnordered::new();
        for blob in blobs {
            for transfer in transfers.in_flight(&blob.digest) {
                running.push(wait_for_first(vec![transfer]));
            }
        }
        let mut from_peers = std::pin::pin!(from_peers);
        loop {
            for blob in blobs {
                for receipt in transfers.take_receipts(&blob.digest) {
                    self.add(receipt);
                }
            }
            if is_complete(self) && !self.awaits_all_peers {
                return;
            }
            let response = tokio::select! {
                response = from_peers.next() => response,
                Some(()) = running.next() => continue,
            };
            let Some(found) = response else { return };
            for receipt in found {
                self.add(receipt);
            }
        }
    }

    pub fn into_receipts(self) -> Vec<Receipt> {
        let by_blob = self.by_blob.into_values();
        by_blob.flat_map(BTreeMap::into_values).collect()
    }

    /// Returns the regions that have issued a receipt for the blob.
    fn regions<'a>(
        &self,
        digest: &Digest,
        region_of: &'a BTreeMap<NodeId, RegionName>,
    ) -> BTreeSet<&'a RegionName> {
        let receipts = self.by_blob.get(digest);
        let nodes = receipts.into_iter().flat_map(BTreeMap::keys);
        nodes.filter_map(|node| region_of.get(node)).collect()
    }
}

/// Returns the advice that ends the error of a push under `on-unmet=hold`. It names the longer of the
/// prefixes that have set the two policies, because a shorter one has no effect or weakens others.
pub(super) fn on_unmet_remedy(ack: &Resolved<u32>, accept: &Resolved<bool>) -> Option<String> {
    let prefixes = [&ack.from, &accept.from].into_iter().flatten();
    let prefix = prefixes.filter(|it| *it != "*").max_by_key(|it| it.len());
    (!accept.value).then(|| {
        format!(
            "; to accept fewer replicas, an administrator can run `roadstead policy set '{}' \
             on-unmet=accept`",
            prefix.map_or("*", String::as_str)
        )
    })
}

impl Replicator {
    /// Adds this node's receipts. Returns false if its bucket failed or did not respond within
    /// `timeout`.
    async fn add_own_receipts(
        &self,
        digests: Vec<Digest>,
        timeout: Duration,
        receipts: &mut PushReceipts,
    ) -> io::Result<bool> {
        let add = async {
            let mut results = stream::iter(digests)
                .map(|digest| self.local.confirmed_receipt(digest))
                .buffer_unordered(MAX_CONCURRENT_CONFIRMATIONS);
            let mut is_store_up = true;
            while let Some(result) = results.next().await {
                match result {
                    Ok(Some(receipt)) => receipts.add(receipt),
                    Ok(None) => {}
                    Err(error) if error.kind() == io::ErrorKind::HostUnreachable => {
                        is_store_up = false
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(is_store_up)
        };
        if self.node.blobs.location().is_in_bucket() {
            tokio::time::timeout(timeout, add)
                .await
                .unwrap_or(Ok(false))
        } else {
            add.await
        }
    }

    /// Returns this node's receipts. Leaves out the blobs that it lacks or cannot confirm promptly.
    pub(super) async fn own_receipts(&self, blobs: &[Descriptor]) -> io::Result<PushReceipts> {
        let digests = blobs.iter().map(|blob| blob.digest.clone()).collect();
        let mut receipts = PushReceipts::default();
        self.add_own_receipts(digests, CONFIRM_TIMEOUTS.delay(1), &mut receipts)
            .await?;
        Ok(receipts)
    }

    /// Adds to `receipts` until every blob has them from `ack` regions: from this node, from peers
    /// that have the blob, and from regions that it is sent to now. Under `on-unmet=accept`, the
    /// reachable regions suffice. Fails with a temporary error when the wait is over.
    ///
    /// `index` is the log index at which the repository was allowed to read the blobs.
    pub(super) async fn gather_receipts(
        self: &Arc<Self>,
        mut receipts: PushReceipts,
        repository: &RepositoryName,
        blobs: &[Descriptor],
        index: u64,
        ack: Ack,
        mut wait: Wait<'_>,
    ) -> Result<PushReceipts, Error> {
        let mut shortfall = Shortfall::new(self, repository, index);
        let (mut waiting, mut round, mut checked_at) = (None, 0, Instant::now());
        loop {
            round += 1;
            let mut target = self.node.view().ack_target(&repository.into())?;
            if ack == Ack::OneRegion {
                target.needed = 1;
            }
            let needed = target.needed;
            let own_id = self.node.id();
            let regions = self.node.eligible_nodes(repository)?;
            let is_stalled = self.check_not_stalled().is_err();
            let mut unconfirmed = Vec::new();
            for blob in blobs {
                let early = self.early_receipts.take(&blob.digest)?.into_iter();
                for receipt in early.chain(self.transfers.take_receipts(&blob.digest)) {
                    receipts.add(receipt);
                }
                let nodes = receipts.by_blob.get(&blob.digest);
                if regions.contains_key(&own_id)
                    && !is_stalled
                    && !nodes.is_some_and(|nodes| nodes.contains_key(&own_id))
                {
                    unconfirmed.push(blob.digest.clone());
                }
            }
            let timeout = CONFIRM_TIMEOUTS.delay(round).min(wait.budget().remaining());
            let timeout = timeout.max(CONFIRM_TIMEOUTS.delay(1));
            let is_store_up = self
                .add_own_receipts(unconfirmed, timeout, &mut receipts)
                .await?;
            let lacking_receipts = |receipts: &PushReceipts| -> Vec<Descriptor> {
                let lacks_receipts = |blob: &&Descriptor| {
                    !target.is_met_by(receipts.regions(&blob.digest, &regions))
                };
                blobs.iter().filter(lacks_receipts).cloned().collect()
            };
            let mut missing = lacking_receipts(&receipts);
            if !missing.is_empty() {
                let is_complete = |receipts: &PushReceipts| lacking_receipts(receipts).is_empty();
                let from_peers = self.peer_receipts(&missing, &regions, &target);
                receipts
                    .add_remote(from_peers, &self.transfers, &missing, is_complete)
                    .await;
                missing = lacking_receipts(&receipts);
            }
            if missing.is_empty() {
                shortfall.cancel_redundant();
                return Ok(receipts);
            }
            receipts.under_replicated = self
                .accept_under_replicated(
                    repository, &missing, &receipts, &regions, &target, &shortfall,
                )
                .await?;
            if receipts.under_replicated.is_some() {
                return Ok(receipts);
            }
            let mut in_flight = Vec::new();
            for blob in &missing {
                let covered = receipts.regions(&blob.digest, &regions);
                if shortfall.send_where_needed(blob, &covered, &regions, &target, is_store_up) {
                    in_flight.push(blob.digest.clone());
                }
            }
            let since = std::mem::replace(&mut checked_at, Instant::now());
            if shortfall.is_progressing(&in_flight, needed) {
                wait.credit_progress(since);
            }
            let budget = wait.budget();
            if budget.is_spent() {
                let is_lost = |blob: &Descriptor| self.node.is_lost(&blob.digest).unwrap_or(false);
                let reason = match in_flight.len() {
                    _ if !is_store_up => {
                        "this region's object storage is unavailable; try again, or use another region"
                    }
                    _ if is_stalled => {
                        "a disk in this region is stalled or failing; use another region"
                    }
                    _ if missing.iter().any(is_lost) => {
                        "every replica of a blob was lost; push the image again to upload it"
                    }
                    0 if self.shares_store(&regions) => {
                        "regions that share a store count as one, and no other store is \
                         reachable; push again when `roadstead status` shows that more regions are up"
                    }
                    0 => self.node.metadata.failover_obstacle().unwrap_or(
                        "too few regions are reachable and have working storage; push again when \
                         `roadstead status` shows that more regions are up",
                    ),
                    _ => {
                        "replication is not making progress; push again later, and check `roadstead status` for a full disk"
                    }
                };
                let has_replica =
                    |blob: &Descriptor| !receipts.regions(&blob.digest, &regions).is_empty();
                // Without a quorum, the policy can neither be set nor let the push succeed.
                let would_be_accepted = in_flight.is_empty()
                    && missing.iter().all(has_replica)
                    && self.node.metadata.is_fresh();
                let policy = self.node.view().policy(&repository.into())?;
                let remedy = on_unmet_remedy(&policy.ack, &policy.accept_unmet)
                    .filter(|_| would_be_accepted);
                let message = format!(
                    "{} of {} blobs are stored in fewer than {needed} regions: {reason}{}",
                    missing.len(),
                    blobs.len(),
                    remedy.unwrap_or_default()
                );
                return Err(match is_store_up && !is_stalled {
                    true => Error::WaitedForPeer(message),
                    false => Error::Unavailable(message),
                });
            }
            waiting.get_or_insert_with(|| self.node.metrics.hold());
            let delay = if in_flight.is_empty() {
                RETRY_INTERVAL
            } else {
                TRANSFER_POLL_INTERVAL
            };
            tokio::select! {
                () = tokio::time::sleep(delay.min(budget.remaining())) => {}
                () = self.transfers.wait_for_any(&in_flight), if !in_flight.is_empty() => {}
                () = shortfall.wait_for_silent_receiver(&in_flight) => {}
            }
            let retry_delay = shortfall.retry_delay().min(budget.remaining());
            if !retry_delay.is_zero() {
                tokio::time::sleep(retry_delay).await;
            }
        }
    }

    /// Returns `Some` if too few regions are reachable, all of them have the `missing` blobs, and
    /// the policy accepts an under-replicated push (A16). A region whose storage is failing or full
    /// counts as unreachable.
    async fn accept_under_replicated(
        &self,
        repository: &RepositoryName,
        missing: &[Descriptor],
        receipts: &PushReceipts,
        eligible: &BTreeMap<NodeId, RegionName>,
        target: &ReplicaTarget,
        shortfall: &Shortfall<'_>,
    ) -> io::Result<Option<UnderReplicated>> {
        let policy = self.node.view().policy(&repository.into())?;
        if !policy.accept_unmet.value {
            return Ok(None);
        }
        let mut reachable = BTreeSet::new();
        for (node, region) in eligible {
            if self.can_receive(*node) && !shortfall.lacks_space(*node, missing).await {
                reachable.insert(region);
            }
        }
        if target.is_met_by(reachable.iter().copied()) {
            return Ok(None);
        }
        let needed = target.needed;
        let mut min_regions = needed;
        for blob in missing {
            let covered = receipts.regions(&blob.digest, eligible);
            let would_count = |region: &&RegionName| target.is_advanced_by(&covered, region);
            if covered.is_empty() || reachable.iter().any(would_count) {
                return Ok(None);
            }
            min_regions = min_regions.min(target.count(covered));
        }
        let regions = min_regions;
        Ok(Some(UnderReplicated { regions, needed }))
    }

    /// Asks the responsive eligible peers for receipts, with one request per peer. A peer with
    /// failing storage may be slow to respond, so it is asked only if the push cannot do without it.
    ///
    /// Yields the receipts of each peer as they arrive.
    fn peer_receipts(
        &self,
        blobs: &[Descriptor],
        regions: &BTreeMap<NodeId, RegionName>,
        target: &ReplicaTarget,
    ) -> impl Stream<Item = Vec<Receipt>> {
        let digests: Vec<String> = blobs.iter().map(|blob| blob.digest.to_string()).collect();
        let peers = &self.node.peers;
        let mut targets = peers.by_distance();
        targets.retain(|node| regions.contains_key(node) && peers.is_responsive(*node));
        let working = regions.iter().filter(|(node, _)| self.can_receive(**node));
        if target.is_met_by(working.map(|(_, region)| region)) {
            targets.retain(|node| peers.can_store(*node));
        }
        // The calls outlive a push that no longer needs them, because HTTP/2 servers close a
        // connection on which many requests are canceled.
        let calls = FuturesUnordered::new();
        for node in targets {
            let (client, digests) = (peers.clone(), digests.clone());
            let call = self.node.tasks.spawn(async move {
                let request = peer::ReceiptsRequest { digests };
                client.receipts(node, request, RECEIPTS_TIMEOUT).await
            });
            calls.push(async move {
                let response = tokio::select! {
                    biased;
                    response = call => response.ok().and_then(Result::ok),
                    () = peers.wait_until_unresponsive(node) => None,
                };
                response.unwrap_or_default().receipts
            });
        }
        calls
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::{oneshot, watch};

    use super::*;
    use crate::model::oci::Algorithm;
    use crate::registry::push::transfer::Transfer;

    fn blob() -> Descriptor {
        Descriptor {
            media_type: String::new(),
            digest: Digest::of(Algorithm::Sha256, b"layer"),
            size: 5,
            has_urls: false,
        }
    }

    fn receipt(node: u64) -> Receipt {
        Receipt {
            digest: blob().digest.to_string(),
            node,
            ..Receipt::default()
        }
    }

    fn start_transfer(transfers: &Transfers) -> watch::Sender<Transfer> {
        let transfer = watch::Sender::new(Transfer::begin(None));
        transfers.add(&blob().digest, vec![transfer.subscribe()]);
        transfer
    }

    fn has_two(receipts: &PushReceipts) -> bool {
        receipts.by_blob.values().any(|nodes| nodes.len() >= 2)
    }

    #[test]
    fn streamed_receipts_end_wait_for_silent_peer() {
        let (transfers, blobs) = (Transfers::default(), [blob()]);
        let [first, second, _stalled] = [(); 3].map(|()| start_transfer(&transfers));
        let mut receipts = PushReceipts::default();
        let mut add = Box::pin(receipts.add_remote(stream::pending(), &transfers, &blobs, has_two));
        assert!(add.as_mut().now_or_never().is_none());
        first.send_modify(|transfer| transfer.end(Some(receipt(2))));
        assert!(add.as_mut().now_or_never().is_none(), "one is too few");
        second.send_modify(|transfer| transfer.end(Some(receipt(3))));
        assert!(add.now_or_never().is_some());
        assert_eq!(receipts.into_receipts(), [receipt(2), receipt(3)]);
    }

    #[test]
    fn waits_for_peers_if_transfers_deliver_too_few_receipts() {
        let (transfers, blobs) = (Transfers::default(), [blob()]);
        let [finished, failed, canceled] = [(); 3].map(|()| start_transfer(&transfers));
        let (respond, response) = oneshot::channel::<Vec<Receipt>>();
        let from_peers = stream::once(async { response.await.unwrap() });
        let mut receipts = PushReceipts::default();
        let mut add = Box::pin(receipts.add_remote(from_peers, &transfers, &blobs, has_two));
        assert!(add.as_mut().now_or_never().is_none());
        finished.send_modify(|transfer| transfer.end(Some(receipt(2))));
        failed.send_modify(|transfer| transfer.end(None));
        drop(canceled);
        assert!(add.as_mut().now_or_never().is_none());
        respond.send(vec![receipt(3)]).unwrap();
        assert!(add.now_or_never().is_some());
        assert_eq!(receipts.into_receipts(), [receipt(2), receipt(3)]);
    }

    #[test]
    fn only_a_renewal_waits_for_a_distant_peer_that_is_not_needed() {
        let (transfers, blobs) = (Transfers::default(), [blob()]);
        let ends_early = |mut receipts: PushReceipts| {
            let near = stream::iter([vec![receipt(2)], vec![receipt(3)]]);
            let from_peers = near.chain(stream::pending());
            let add = receipts.add_remote(from_peers, &transfers, &blobs, has_two);
            let has_ended = add.now_or_never().is_some();
            assert_eq!(receipts.into_receipts(), [receipt(2), receipt(3)]);
            has_ended
        };
        assert!(ends_early(PushReceipts::default()));
        assert!(!ends_early(PushReceipts::for_renewal()));
    }

    #[test]
    fn the_remedy_names_the_prefix_that_holds_the_push() {
        fn resolved<T>(value: T, from: Option<&str>) -> Resolved<T> {
            let from = from.map(str::to_owned);
            Resolved { value, from }
        }
        for (ack_from, hold_from, prefix) in [
            (None, None, "*"),
            (None, Some("team"), "team"),
            (Some("a"), Some("*"), "a"),
            (Some("team"), Some("team/app"), "team/app"),
        ] {
            let remedy = on_unmet_remedy(&resolved(3, ack_from), &resolved(false, hold_from));
            let command = format!("policy set '{prefix}' on-unmet=accept`");
            assert!(remedy.unwrap().ends_with(&command), "{command}");
        }
        let accepted = resolved(true, Some("team"));
        assert_eq!(on_unmet_remedy(&resolved(2, None), &accepted), None);
    }
}
