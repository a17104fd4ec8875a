//! Runs the transfers that send a growing upload or a stored blob to a receiver.
//!
//! Each part of the data is sent in its own request, and several run concurrently.
//!
//! Invariant: a transfer is abandoned when its receiver stalls or reports a storage failure, but
//! never for being slow. An upload is then sent to another region from the beginning (A12). Without
//! another region, a transfer waits for the end of an outage and continues.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::blobs::ByteStream;
use crate::model::oci::RepositoryName;
use crate::model::proto::state::v1::Receipt;
use crate::model::topology::{NodeId, RegionName};
use crate::registry::delta::encoder::Input;
use crate::registry::engine::pacer::Flow;
use crate::registry::push::outgoing::StreamedUpload;
use crate::registry::push::parts::{sequential, split};
use crate::registry::push::replicator::Replicator;
use crate::registry::push::requests::should_repeat;
use crate::registry::push::transfer::MAX_OUTAGE;
use crate::registry::push::transfer::{LinkedBlob, Transfer, follow, wait_until_all_sent};
use crate::util::budget::Budget;
use crate::util::locks::Locked;
use crate::util::telemetry::CopyResult;

/// A receiver that confirms no pending data for this long has stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Replaces `STALL_TIMEOUT` if pings show that the connection is lost, and there is an alternative.
const LOST_LINK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the choice of a receiver may wait for the start of an upload.
const HEAD_TIMEOUT: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

impl Replicator {
    /// Streams an upload to one region after another, until one issues a receipt.
    pub(super) async fn stream_upload(
        self: Arc<Self>,
        upload: StreamedUpload,
        transfer: watch::Sender<Transfer>,
    ) {
        let mut receipt = None;
        while receipt.is_none() && !upload.is_abandoned() && !transfer.borrow().is_paused {
            let Some(to) = self.reserve_receiver(&upload, &transfer).await else {
                break;
            };
            let mut completed = upload.completed.clone();
            let bytes = follow(upload.growing.clone(), completed.clone(), transfer.clone());
            let blob = async move { completed.wait_for(Option::is_some).await.ok()?.clone() };
            receipt = self
                .send(
                    to,
                    &upload.repository,
                    bytes,
                    blob,
                    Some(&upload),
                    &transfer,
                )
                .await;
        }
        transfer.send_modify(|transfer| transfer.end(receipt));
    }

    /// Returns the best receiver in an untried region, and marks that region as tried.
    async fn reserve_receiver(
        &self,
        upload: &StreamedUpload,
        transfer: &watch::Sender<Transfer>,
    ) -> Option<NodeId> {
        loop {
            let mut untried = self.untried_receivers(upload);
            let nodes: Vec<NodeId> = untried.iter().map(|(node, _)| *node).collect();
            let head = async {
                let bytes = follow(
                    upload.growing.clone(),
                    upload.completed.clone(),
                    transfer.clone(),
                );
                transfer.send_modify(|transfer| transfer.needs_head = true);
                let input = tokio::time::timeout(HEAD_TIMEOUT, Input::open(bytes)).await;
                transfer.send_modify(|transfer| transfer.needs_head = false);
                input.ok()?.head()
            };
            let best = self.prefer_bases(&upload.repository, &nodes, head).await?;
            let (_, region) = untried.swap_remove(nodes.iter().position(|node| *node == best)?);
            // Another transfer of the upload may have taken the region in the meantime.
            if upload.tried.locked().insert(region) {
                return Some(best);
            }
        }
    }

    fn untried_receivers(&self, upload: &StreamedUpload) -> Vec<(NodeId, RegionName)> {
        let eligible = self.node.eligible_nodes(&upload.repository);
        let eligible = eligible.unwrap_or_default();
        let receivers = self.receivers(&upload.repository, &eligible).into_iter();
        let tried = upload.tried.locked();
        let untried = receivers.filter(|(_, region)| !tried.contains(*region));
        untried
            .map(|(node, region)| (node, region.clone()))
            .collect()
    }

    /// Sends a blob to node `to`, from this node or else from one of its holders. If `to` is this
    /// node, the blob is fetched and stored here. Returns the receipt, or `None` on failure.
    pub async fn replicate_to(
        self: &Arc<Self>,
        to: NodeId,
        repository: &RepositoryName,
        blob: LinkedBlob,
        transfer: &watch::Sender<Transfer>,
    ) -> Option<Receipt> {
        transfer.send_modify(|transfer| transfer.is_queued = true);
        let _permit = self.transfers.acquire_permit(to).await?;
        transfer.send_modify(|transfer| transfer.is_queued = false);
        if transfer.borrow().is_redundant {
            return None;
        }
        let LinkedBlob { digest, size, .. } = &blob;
        let bytes = match self.node.blobs.open_blob(digest, 0..*size).await {
            Ok(bytes) => bytes,
            Err(_) => {
                let (fetcher, budget) = (&self.fetcher, Budget::default());
                let remote =
                    fetcher.pass_through(digest, 0..*size, *size, Default::default(), budget);
                remote.await.ok()?.1
            }
        };
        let blob = std::future::ready(Some(blob));
        self.send(to, repository, bytes, blob, None, transfer).await
    }

    /// Runs one transfer and returns its receipt. Logs a failure and returns `None`.
    async fn send(
        self: &Arc<Self>,
        to: NodeId,
        repository: &RepositoryName,
        bytes: ByteStream,
        blob: impl Future<Output = Option<LinkedBlob>>,
        upload: Option<&StreamedUpload>,
        transfer: &watch::Sender<Transfer>,
    ) -> Option<Receipt> {
        let id = format!("{:032x}", rand::random::<u128>());
        let round_trip = self.node.peers.min_round_trip(to).unwrap_or_default();
        let length = upload.map(|upload| upload.growing.progress());
        let flow = self.transfers.pacer(to).open(round_trip, length);
        transfer.send_modify(|transfer| transfer.start(to, flow.0.clone()));
        let sent = self.send_data(to, &id, repository, bytes, &flow.0, transfer);
        let finished = async {
            let blob = blob.await.ok_or("the upload was abandoned")?;
            wait_until_all_sent(transfer.subscribe()).await;
            self.request_receipt(to, &id, repository, &blob, &flow.0)
                .await
        };
        // Sending both requests concurrently saves a round trip.
        let copy = async { tokio::try_join!(sent, finished).map(|((), receipt)| receipt) };
        let result = tokio::select! {
            result = copy => result,
            reason = self.wait_until_futile(to, upload, transfer) => Err(reason.to_owned()),
        };
        let is_unwanted = {
            let transfer = transfer.borrow();
            transfer.is_paused || transfer.is_redundant
        };
        let label = match &result {
            Ok(_) => "ok",
            // The receiver did not cause this failure.
            Err(_) if is_unwanted || upload.is_some_and(StreamedUpload::is_abandoned) => "given_up",
            Err(_) => "failed",
        };
        let label = label.to_owned();
        let counter = &self.node.metrics.blob_copies;
        counter.get_or_create(&CopyResult { result: label }).inc();
        match result {
            Ok(receipt) => Some(receipt),
            Err(reason) => {
                if self.node.peers.record_failed_transfer(to) {
                    tracing::info!(%to, %repository, why = %reason, "failed to replicate a blob to another region");
                }
                // Cancel in the background, so that the next region is tried at once.
                let (replicator, id) = (self.clone(), id.clone());
                self.node.tasks.spawn_until_stop(async move {
                    if to == replicator.node.id() {
                        replicator.cancel_replica(&id).await;
                    } else {
                        replicator.node.peers.cancel_copy(to, &id).await;
                    }
                });
                None
            }
        }
    }

    /// Sends the data of the transfer `id`, and waits until the receiver has all of it.
    async fn send_data(
        &self,
        to: NodeId,
        id: &str,
        repository: &RepositoryName,
        bytes: ByteStream,
        flow: &Flow,
        transfer: &watch::Sender<Transfer>,
    ) -> Result<(), String> {
        if to == self.node.id() {
            let bytes = sequential(bytes, flow.clone(), transfer.clone());
            let received = self.receive_replica(id, 0, bytes).await;
            return received.map(drop).map_err(|error| error.to_string());
        }
        let (pieces, delta) = self.encode(to, repository, bytes, flow).await;
        transfer.send_modify(|transfer| transfer.is_encoded = delta.is_some());
        let parts = split(pieces, u64::MAX, flow.clone(), transfer.clone());
        self.send_parts(to, id, parts, delta.as_deref(), flow).await
    }

    /// Has the receiver verify and store the transfer `id`, and returns its receipt.
    async fn request_receipt(
        self: &Arc<Self>,
        to: NodeId,
        id: &str,
        repository: &RepositoryName,
        blob: &LinkedBlob,
        flow: &Flow,
    ) -> Result<Receipt, String> {
        let (digest, size, index) = (&blob.digest, blob.size, blob.index);
        if to == self.node.id() {
            let finish = self.finish_replica(id, digest, size, repository, index);
            return finish.await.map_err(|error| error.to_string());
        }
        let (peers, started_at) = (&self.node.peers, Instant::now());
        loop {
            let finish = peers.finish_copy(to, id, digest, size, repository, index);
            match finish.await {
                Err(error) if should_repeat(&error, flow, started_at).await => {}
                result => return result.map_err(|error| error.to_string()),
            }
        }
    }

    /// Waits until a transfer should be abandoned, and returns the reason.
    async fn wait_until_futile(
        &self,
        to: NodeId,
        upload: Option<&StreamedUpload>,
        sender: &watch::Sender<Transfer>,
    ) -> &'static str {
        let peers = &self.node.peers;
        let (mut route, mut unreachable_at) = (peers.relays(to), None::<Instant>);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let transfer = sender.borrow().clone();
            if transfer.is_redundant {
                return "other regions have stored the blob";
            }
            if !peers.can_store(to) {
                return "the receiver's storage is failing";
            }
            let mut waited = transfer.waited();
            let is_reachable = to == self.node.id() || peers.is_reachable(to);
            let is_interrupted = !is_reachable && peers.silent_for(to).min(waited) >= STALL_TIMEOUT;
            sender.send_if_modified(|transfer| {
                std::mem::replace(&mut transfer.is_interrupted, is_interrupted) != is_interrupted
            });
            if !is_reachable {
                unreachable_at = Some(Instant::now());
                let is_responsive = |(node, _): &(NodeId, RegionName)| peers.is_responsive(*node);
                let has_other = |upload| self.untried_receivers(upload).iter().any(is_responsive);
                let has_data = transfer
                    .flow
                    .as_ref()
                    .and_then(Flow::activity)
                    .is_some_and(|activity| activity.confirmed_at.is_some());
                if waited >= LOST_LINK_TIMEOUT && upload.is_some_and(has_other)
                    || is_interrupted && (!has_data || waited >= MAX_OUTAGE)
                {
                    return "the receiver is unreachable";
                }
                continue;
            }
            // After an outage, the requests are repeated on whichever route works.
            if let Some(at) = unreachable_at.filter(|at| at.elapsed() < waited) {
                (route, waited) = (peers.relays(to), at.elapsed());
            }
            if waited >= LOST_LINK_TIMEOUT && peers.relays(to) != route && !transfer.is_storing() {
                return "the route to the receiver has changed";
            }
            // Writing to a bucket can take minutes, and has its own deadlines.
            if waited >= STALL_TIMEOUT && !transfer.is_storing() {
                return "the transfer stalled";
            }
        }
    }
}
