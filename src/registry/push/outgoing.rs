//! Tracks this node's outgoing transfers, per upload and per digest, and keeps their receipts until
//! a manifest needs them.
//!
//! A transfer sends a pushed blob to another region. It ends with a receipt, the receiver's promise
//! that it has synced the blob. A manifest is committed only with receipts from enough regions.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

use crate::blobs::UploadReader;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1::Receipt;
use crate::model::topology::{NodeId, RegionName};
use crate::registry::engine::pacer::{Pacer, Pacers};
use crate::registry::push::transfer::{LinkedBlob, Transfer, TransferWatch};
use crate::util::locks::Locked;

/// Backpressure never slows a client below this rate, in bytes per second.
const MIN_CLIENT_RATE: u64 = 64 << 10;
/// Limits how long the response to a completed upload is delayed, to stay within client timeouts.
const MAX_RESPONSE_DELAY: Duration = Duration::from_secs(10);
/// How long a finished transfer's receipt is kept. A later manifest asks the peer again.
const RECEIPT_RETENTION: Duration = Duration::from_secs(60);
/// Limits the transfers that manifests start. It is per node, so that a stalled receiver does not
/// delay transfers to others.
const MAX_TRANSFERS_PER_NODE: usize = 8;
/// The window of a link that has not been measured.
const INITIAL_WINDOW_BYTES: u64 = 512 << 10;

pub(super) fn is_finished(watch: &TransferWatch) -> bool {
    watch.borrow().is_finished()
}

/// The outgoing transfers of blobs whose digest is known.
pub(crate) struct Transfers {
    /// The running and recently finished transfers.
    by_digest: Mutex<HashMap<Digest, Vec<TransferWatch>>>,
    permits: Mutex<HashMap<NodeId, Arc<Semaphore>>>,
    pacers: Pacers,
}

impl Default for Transfers {
    fn default() -> Transfers {
        Transfers {
            by_digest: Mutex::default(),
            permits: Mutex::default(),
            pacers: Pacers::new(INITIAL_WINDOW_BYTES),
        }
    }
}

impl Transfers {
    /// Returns the pacer of the link to node `to`.
    pub(super) fn pacer(&self, to: NodeId) -> Pacer {
        self.pacers.get(to)
    }

    /// Waits for a permit to send a blob to node `to`.
    pub(super) async fn acquire_permit(&self, to: NodeId) -> Option<OwnedSemaphorePermit> {
        let semaphore = {
            let mut map = self.permits.locked();
            let new = || Arc::new(Semaphore::new(MAX_TRANSFERS_PER_NODE));
            map.entry(to).or_insert_with(new).clone()
        };
        semaphore.acquire_owned().await.ok()
    }

    pub(super) fn add(&self, digest: &Digest, transfers: Vec<TransferWatch>) {
        let mut map = self.by_digest.locked();
        map.entry(digest.clone()).or_default().extend(transfers);
    }

    /// Drops the transfers that finished more than `RECEIPT_RETENTION` ago.
    pub fn sweep(&self) {
        let is_recent = |at: Instant| at.elapsed() < RECEIPT_RETENTION;
        let is_kept = |watch: &TransferWatch| watch.borrow().finished_at.is_none_or(is_recent);
        let mut map = self.by_digest.locked();
        map.retain(|_, transfers| {
            transfers.retain(is_kept);
            !transfers.is_empty()
        });
    }

    /// Removes and returns the receipts of finished transfers. Each is returned only once, so that
    /// a receipt that the state machine rejects is requested again.
    pub fn take_receipts(&self, digest: &Digest) -> Vec<Receipt> {
        let mut map = self.by_digest.locked();
        let Some(transfers) = map.get_mut(digest) else {
            return Vec::new();
        };
        let (finished, in_flight): (Vec<_>, Vec<_>) =
            std::mem::take(transfers).into_iter().partition(is_finished);
        *transfers = in_flight;
        if transfers.is_empty() {
            map.remove(digest);
        }
        let receipt = |watch: TransferWatch| watch.borrow().receipt.clone();
        finished.into_iter().filter_map(receipt).collect()
    }

    /// Returns the running transfers of a blob.
    pub(super) fn in_flight(&self, digest: &Digest) -> Vec<TransferWatch> {
        let map = self.by_digest.locked();
        let transfers = map.get(digest).into_iter().flatten();
        let in_flight = transfers.filter(|watch| !is_finished(watch));
        in_flight.cloned().collect()
    }

    /// Waits until a running transfer of one of `digests` finishes. Returns at once if none runs.
    pub async fn wait_for_any(&self, digests: &[Digest]) {
        let transfers = digests.iter().flat_map(|digest| self.in_flight(digest));
        let transfers: Vec<_> = transfers.collect();
        wait_for_first(transfers).await;
    }

    /// Delays the response to a completed upload while its links have too large a backlog. The last
    /// bytes of an upload, and so all bytes of a small one, join the backlog only when it ends.
    pub async fn throttle_response(&self, digest: &Digest, size: u64) {
        let max_wait = time_at_min_rate(size).min(MAX_RESPONSE_DELAY);
        wait_until_within_lead(&mut self.in_flight(digest), max_wait).await;
    }
}

fn time_at_min_rate(bytes: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / MIN_CLIENT_RATE)
}

/// Waits up to `max_wait` until the backlog on the link of each transfer is within its limit.
async fn wait_until_within_lead(transfers: &mut [TransferWatch], max_wait: Duration) {
    let wait = async {
        for watch in transfers {
            let has_started = |transfer: &Transfer| {
                transfer.flow.is_some() || transfer.is_finished() || transfer.needs_head
            };
            let _ = watch.wait_for(has_started).await;
            let transfer = watch.borrow().clone();
            if let Some(flow) = transfer.flow.filter(|_| !transfer.is_interrupted) {
                flow.wait_until_within_lead().await;
            }
        }
    };
    let _ = tokio::time::timeout(max_wait, wait).await;
}

/// Waits until one of `transfers` has finished or its task has ended. Returns at once if there are
/// none.
pub(super) async fn wait_for_first(mut transfers: Vec<TransferWatch>) {
    if !transfers.is_empty() {
        let transfers = transfers.iter_mut();
        let finished =
            transfers.map(|watch| Box::pin(watch.wait_for(Transfer::is_finished).map(drop)));
        futures_util::future::select_all(finished).await;
    }
}

/// The transfers of one upload. Dropping this before the upload is complete cancels them.
pub(crate) struct UploadTransfers {
    pub repository: RepositoryName,
    pub(super) growing: UploadReader,
    /// Set to the blob when the upload is complete.
    pub(super) completed: watch::Sender<Option<LinkedBlob>>,
    pub(super) transfers: Vec<TransferWatch>,
    /// The regions that have been tried as receivers, or are being tried.
    pub(super) tried: Arc<Mutex<BTreeSet<RegionName>>>,
}

impl UploadTransfers {
    pub fn new(repository: &RepositoryName, growing: UploadReader) -> UploadTransfers {
        UploadTransfers {
            repository: repository.clone(),
            growing,
            completed: watch::Sender::new(None),
            transfers: Vec::new(),
            tried: Arc::default(),
        }
    }

    /// Returns whether any transfer has obtained a receipt.
    pub(super) fn has_receipt(&self) -> bool {
        let mut transfers = self.transfers.iter();
        transfers.any(|watch| watch.borrow().receipt.is_some())
    }

    /// Applies backpressure after a chunk: waits while a link has too large a backlog, but no longer
    /// than the chunk would take at `MIN_CLIENT_RATE`.
    pub async fn throttle(&mut self, chunk_len: u64) {
        wait_until_within_lead(&mut self.transfers, time_at_min_rate(chunk_len)).await;
    }
}

/// An upload, as its transfers see it.
pub(super) struct StreamedUpload {
    pub repository: RepositoryName,
    pub growing: UploadReader,
    /// Set to the blob when the upload is complete.
    pub completed: watch::Receiver<Option<LinkedBlob>>,
    /// The regions that have been tried as receivers, or are being tried.
    pub tried: Arc<Mutex<BTreeSet<RegionName>>>,
}

impl StreamedUpload {
    pub fn is_abandoned(&self) -> bool {
        self.completed.borrow().is_none() && self.completed.has_changed().is_err()
    }
}
