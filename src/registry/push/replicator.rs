//! Sends and receives the replicas of pushed blobs.
//!
//! The repository's `ack` policy sets how many regions must store a pushed blob. An upload is
//! streamed to them while it arrives (D1), so that its manifest need not wait for replication. Each
//! responds with a receipt, its promise that it has synced the blob and will keep it for a while.
//!
//! Invariants:
//! - Only the receiver issues a receipt, after it has verified the digest and synced the file.
//! - A stalled receiver is replaced by another region, which starts from the beginning (A12).
//! - A client is throttled while its links have a backlog, but never below 64 KiB/s.
//! - Abandoning an upload cancels its transfers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{TryStreamExt, stream};
use tokio::sync::watch;

use crate::blobs::{Assembly, ByteStream, CopyError};
use crate::model::oci::{Algorithm, Digest, RepositoryName};
use crate::model::proto::state::v1::Receipt;
use crate::registry::delta::codec::MAX_SEGMENT_BYTES;
use crate::registry::delta::service::Deltas;
use crate::registry::error::Error;
use crate::registry::links::table::Links;
use crate::registry::local::blobs::LocalBlobs;
use crate::registry::local::node::LocalNode;
use crate::registry::pull::fetcher::BlobFetcher;
use crate::registry::push::early_receipts::EarlyReceipts;
use crate::registry::push::incoming::IncomingReplicas;
use crate::registry::push::outgoing::{
    StreamedUpload, Transfers, UploadTransfers, is_finished, wait_for_first,
};
use crate::registry::push::transfer::TransferWatch;
use crate::registry::push::transfer::{LinkedBlob, Transfer};
use crate::util::budget::Budget;
use crate::util::locks::Locked;

/// The delay between attempts to find a receiver for a blob that this node does not store.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

fn copy_error(error: CopyError) -> Error {
    match error {
        CopyError::Source(error) => Error::ClientGone(error),
        CopyError::Disk(error) => error.into(),
    }
}

/// Sends blobs to other regions, receives theirs, and collects receipts for pushes.
pub(crate) struct Replicator {
    pub(super) node: Arc<LocalNode>,
    pub(super) local: Arc<LocalBlobs>,
    pub(super) links: Arc<Links>,
    pub(super) fetcher: Arc<BlobFetcher>,
    pub(super) deltas: Arc<Deltas>,
    pub transfers: Transfers,
    pub early_receipts: Arc<EarlyReceipts>,
    pub incoming: IncomingReplicas,
}

impl Replicator {
    pub fn new(
        node: &Arc<LocalNode>,
        local: &Arc<LocalBlobs>,
        links: &Arc<Links>,
        fetcher: &Arc<BlobFetcher>,
        deltas: &Arc<Deltas>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: node.clone(),
            local: local.clone(),
            links: links.clone(),
            fetcher: fetcher.clone(),
            deltas: deltas.clone(),
            transfers: Transfers::default(),
            early_receipts: EarlyReceipts::new(node),
            incoming: IncomingReplicas::default(),
        })
    }

    /// Returns whether the blob is being sent to another region.
    pub fn is_sending(&self, digest: &Digest) -> bool {
        !self.transfers.in_flight(digest).is_empty()
    }

    /// Drops idle incoming replicas and old finished transfers.
    pub fn sweep(&self) {
        self.incoming.sweep();
        self.transfers.sweep();
    }

    /// Starts as many transfers for an upload as `ack` requires besides this region. Replaces the
    /// transfers that have ended because the client paused or no receiver was reachable.
    pub fn start_streaming(self: &Arc<Self>, upload: &mut UploadTransfers) -> Result<(), Error> {
        upload.transfers.retain(|watch| !is_finished(watch));
        let eligible = self.node.eligible_nodes(&upload.repository)?;
        let stores_locally = self.node.is_active() && eligible.contains_key(&self.node.id());
        let needed = self.node.view().ack_needed(&upload.repository)?;
        let wanted = needed.saturating_sub(usize::from(stores_locally));
        if upload.transfers.is_empty() {
            upload.tried.locked().clear();
        }
        while upload.transfers.len() < wanted {
            let (transfer, watch) = watch::channel(Transfer::begin(None));
            let streamed = StreamedUpload {
                repository: upload.repository.clone(),
                growing: upload.growing.clone(),
                completed: upload.completed.subscribe(),
                tried: upload.tried.clone(),
            };
            let sending = self.clone().stream_upload(streamed, transfer);
            self.node.tasks.spawn_until_stop(sending);
            upload.transfers.push(watch);
        }
        Ok(())
    }

    /// Tells an upload's transfers its digest and size, which each receiver verifies. The transfers
    /// continue in the background, and their receipts are kept for the manifest.
    pub fn finish_streaming(
        &self,
        upload: UploadTransfers,
        digest: &Digest,
        size: u64,
    ) -> io::Result<()> {
        self.publish_digest(&upload, digest, size)?;
        self.transfers.add(digest, upload.transfers);
        Ok(())
    }

    fn publish_digest(
        &self,
        upload: &UploadTransfers,
        digest: &Digest,
        size: u64,
    ) -> io::Result<()> {
        let blob = LinkedBlob {
            digest: digest.clone(),
            size,
            index: self.node.view().applied_index()?,
        };
        upload.completed.send_replace(Some(blob));
        Ok(())
    }

    /// Like [`Self::finish_streaming`], for a blob that this node does not store: returns when
    /// another node has issued a receipt (A12). The budget limits the search for a receiver, but
    /// not the wait for one that is still receiving or storing the blob.
    pub async fn finish_elsewhere(
        self: &Arc<Self>,
        mut upload: UploadTransfers,
        digest: &Digest,
        size: u64,
        budget: Budget,
    ) -> Result<(), Error> {
        self.publish_digest(&upload, digest, size)?;
        let mut waiting = None;
        while !upload.has_receipt() {
            // A transfer that ends between the two checks may have delivered the receipt.
            let has_stopped =
                |watch: &TransferWatch| is_finished(watch) || watch.borrow().is_interrupted;
            if budget.is_spent()
                && upload.transfers.iter().all(has_stopped)
                && !upload.has_receipt()
            {
                return Err(Error::WaitedForPeer(format!(
                    "failed to store the blob in any region that is eligible for replicas of {}; \
                     push again when `roadstead status` shows that one is up",
                    upload.repository
                )));
            }
            waiting.get_or_insert_with(|| self.node.metrics.hold());
            if !budget.is_spent()
                && upload.transfers.iter().all(is_finished)
                && !upload.has_receipt()
            {
                self.start_streaming(&mut upload)?;
            }
            let any_finished = wait_for_first(upload.transfers.clone());
            let _ =
                tokio::time::timeout(budget.remaining().max(RETRY_INTERVAL), any_finished).await;
            // Avoid a busy loop if receivers refuse immediately.
            if !upload.has_receipt() {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        self.transfers.add(digest, upload.transfers);
        Ok(())
    }

    /// Fails if writes to one of this node's volumes hang, so that no replica or receipt waits for
    /// them.
    pub fn check_not_stalled(&self) -> Result<(), Error> {
        let storage = self.node.peers.own_health().storage.unwrap_or_default();
        if storage.stalled_blob_volume.is_empty() && storage.stalled_metadata_volume.is_empty() {
            return Ok(());
        }
        let reason = format!("a disk in region {} is stalled", self.node.region());
        Err(Error::Unavailable(reason))
    }

    /// Creates the staging file of an incoming replica.
    async fn create_assembly(&self) -> Result<Arc<Assembly>, Error> {
        if !self.node.is_active() {
            let reason = "this node does not currently store its region's blobs";
            return Err(Error::Unavailable(reason.to_owned()));
        }
        // The sender can then try another region before it has sent the whole blob.
        self.node.blobs.check_writable()?;
        self.check_not_stalled()?;
        let staging = self.node.blobs.staging();
        Ok(Arc::new(staging.assemble(Algorithm::Sha256).await?))
    }

    /// Appends data from a peer to an incoming replica at `offset`, and returns the new length.
    pub async fn receive_replica(
        &self,
        id: &str,
        offset: u64,
        body: ByteStream,
    ) -> Result<u64, Error> {
        let request = self.incoming.begin(id, offset == 0)?;
        let create = || self.create_assembly();
        let assembly = request.assembly.get_or_try_init(create).await?;
        let expected = assembly.prefix_len();
        if expected != offset {
            return Err(Error::UploadOffset { expected });
        }
        let written = assembly.write_stream(offset, body).await;
        written.map_err(copy_error)
    }

    /// Writes a range of an incoming replica at any `offset`, and returns the range's length. Fails
    /// if the sender claims that the replica `exists`, but this node has lost it.
    pub async fn receive_range(
        &self,
        id: &str,
        offset: u64,
        exists: bool,
        body: ByteStream,
    ) -> Result<u64, Error> {
        let request = self.incoming.begin(id, !exists)?;
        let create = || self.create_assembly();
        let assembly = request.assembly.get_or_try_init(create).await?;
        let end = assembly.write_stream(offset, body).await;
        Ok(end.map_err(copy_error)? - offset)
    }

    /// Like [`Self::receive_range`], for a body that is a delta frame against the blob `base`.
    pub async fn receive_frame(
        &self,
        id: &str,
        offset: u64,
        exists: bool,
        base: &Digest,
        mut body: ByteStream,
    ) -> Result<u64, Error> {
        let request = self.incoming.begin(id, !exists)?;
        let create = || self.create_assembly();
        let assembly = request.assembly.get_or_try_init(create).await?;
        let mut frame = Vec::new();
        while let Some(chunk) = body.try_next().await.map_err(Error::ClientGone)? {
            frame.extend_from_slice(&chunk);
            if frame.len() > MAX_SEGMENT_BYTES {
                return Err(Error::SizeMismatch("the frame is too large".to_owned()));
            }
        }
        let len = frame.len() as u64;
        let decoded = self.deltas.decode(base, frame.into()).await;
        let bytes = decoded.map_err(|error| Error::Unavailable(error.to_string()))?;
        let written = assembly.write_stream(offset, Box::pin(stream::iter([Ok(bytes)])));
        written.await.map(|_| len).map_err(copy_error)
    }

    /// Waits for the rest of a replica's data, verifies and stores it, links it at log index
    /// `index`, and returns a receipt.
    pub async fn finish_replica(
        self: &Arc<Self>,
        id: &str,
        digest: &Digest,
        size: u64,
        repository: &RepositoryName,
        index: u64,
    ) -> Result<Receipt, Error> {
        self.check_not_stalled()?;
        let upload = self.incoming.take(id, size).await?;
        if !self.node.stores_blobs_of(repository)? {
            let region = self.node.region();
            return Err(Error::Unavailable(format!(
                "region {region} may not store blobs of {repository}"
            )));
        }
        let (replicator, digest, repository) = (self.clone(), digest.clone(), repository.clone());
        let store = async move {
            replicator.local.store(upload, &digest).await?;
            replicator.links.create(&repository, &digest, index).await?;
            replicator.links.record_pushed(&repository, &digest, size)?;
            let receipt = replicator.local.issue_receipt(&digest).await?;
            receipt.ok_or_else(|| {
                Error::Unavailable("this node is not ready to confirm replicas yet".to_owned())
            })
        };
        self.node.tasks.run_to_completion(store).await
    }

    /// Discards an incoming replica.
    pub async fn cancel_replica(&self, id: &str) {
        self.incoming.remove(id);
    }
}
