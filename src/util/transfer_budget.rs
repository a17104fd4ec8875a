//! The memory that all blob transfers of this node share.
//!
//! A few downloads get large buffers and read ahead. With more, the budget is *tight*: each holds one
//! small chunk at a time, and takes turns with the others for it. A download thus slows down instead of
//! waiting for others to end, which would exceed its client's timeouts.
//!
//! The budget is divided into *lanes*, so that one kind of transfer never waits for another.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{TryStreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use crate::util::per_client::PerKey;
use crate::util::push_pacing;

/// The chunk size while the budget is tight, which is one checksum block. A response of at most
/// this size is not metered.
pub(crate) const SMALL_BYTES: u64 = 64 << 10;
/// The number of downloads that get large buffers, about 1 MiB each.
const MAX_UNMETERED_DOWNLOADS: usize = 48;
/// The bytes that each account may use when a lane is full, so that other accounts cannot starve
/// it.
const ACCOUNT_BYTES: usize = 2 << 20;
/// After this wait, a chunk is sent without a reservation, because a peer's read times out after
/// twice as long.
const MAX_CHUNK_WAIT: Duration = Duration::from_secs(5);
/// A download that waits longer for its source gives up its turn, so that a slow link delays no local blob.
const MAX_SOURCE_WAIT: Duration = Duration::from_secs(1);
/// The time that a client has to take one small chunk.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) static TRANSFERS: LazyLock<TransferBudget> = LazyLock::new(TransferBudget::new);

/// Bytes of a lane, which return to it when this is dropped.
pub(crate) type Reservation = OwnedSemaphorePermit;

type Chunks = BoxStream<'static, io::Result<Bytes>>;

pub(crate) struct TransferBudget {
    downloads: Arc<AtomicUsize>,
    /// Chunks that wait for their clients.
    chunks: Arc<Lane>,
    /// Data that is arriving from other regions, upstreams and buckets.
    pub remote: Lane,
    /// Like `remote`, for small blobs and for the first bytes of a response.
    pub small: Lane,
    /// The HTTP/2 receive windows of distant clients.
    pub windows: Lane,
}

impl TransferBudget {
    fn new() -> TransferBudget {
        TransferBudget {
            downloads: Arc::default(),
            chunks: Arc::new(Lane::new(96 << 20)),
            remote: Lane::new(192 << 20),
            small: Lane::new(32 << 20),
            windows: Lane::new(192 << 20),
        }
    }

    /// Returns the number of large responses that are being sent.
    pub fn downloads(&self) -> usize {
        self.downloads.load(Ordering::Relaxed)
    }

    pub fn is_tight(&self) -> bool {
        self.downloads() > MAX_UNMETERED_DOWNLOADS
    }

    /// Returns how much a download that prefers `wanted` bytes may read at once.
    pub fn chunk_bytes(&self, wanted: u64) -> u64 {
        if self.is_tight() { SMALL_BYTES } else { wanted }
    }

    /// Meters a response body of `len` bytes. Its consumer must drop each chunk without waiting for the next.
    pub fn meter(&self, account: &str, len: u64, source: Chunks) -> Chunks {
        if len <= SMALL_BYTES {
            return source;
        }
        self.downloads.fetch_add(1, Ordering::Relaxed);
        let download = Download {
            source,
            account: account.into(),
            lane: self.chunks.clone(),
            downloads: self.downloads.clone(),
            delivered: None,
            chunk_len: SMALL_BYTES,
        };
        Box::pin(stream::try_unfold(download, |mut download| async move {
            Ok(download.next().await?.map(|chunk| (chunk, download)))
        }))
    }
}

/// One part of the budget. Waiters are served in order.
pub(crate) struct Lane {
    capacity: usize,
    shared: Arc<Semaphore>,
    accounts: PerKey<Arc<str>, Semaphore>,
}

impl Lane {
    fn new(capacity: usize) -> Lane {
        Lane {
            capacity,
            shared: Arc::new(Semaphore::new(capacity)),
            accounts: PerKey::new(),
        }
    }

    pub fn free_bytes(&self) -> usize {
        self.shared.available_permits()
    }

    pub fn is_half_full(&self) -> bool {
        self.free_bytes() <= self.capacity / 2
    }

    pub fn try_reserve(&self, bytes: u64) -> Option<Reservation> {
        self.shared
            .clone()
            .try_acquire_many_owned(bytes.try_into().ok()?)
            .ok()
    }

    /// Reserves an optional buffer. Half of the lane stays available for transfers that take turns.
    pub fn try_reserve_spare(&self, bytes: u64) -> Option<Reservation> {
        if self.is_half_full() {
            None
        } else {
            self.try_reserve(bytes)
        }
    }

    /// Waits for `bytes` of the lane or of the account's own allowance. Returns `None` after `max_wait`.
    pub async fn reserve(
        &self,
        account: &Arc<str>,
        bytes: u64,
        max_wait: Duration,
    ) -> Option<Reservation> {
        if let Some(reservation) = self.try_reserve(bytes) {
            return Some(reservation);
        }
        let own = self
            .accounts
            .get_or(account.clone(), || Semaphore::new(ACCOUNT_BYTES));
        let bytes = bytes.min(ACCOUNT_BYTES as u64) as u32;
        tokio::select! {
        biased;
        reserved = self.shared.clone().acquire_many_owned(bytes) => reserved.ok(),
        reserved = own.acquire_many_owned(bytes) => reserved.ok(),
        () = tokio::time::sleep(max_wait) => None,
        }
    }
}

/// A metered response body. It counts toward `downloads` until it is dropped.
struct Download {
    source: Chunks,
    account: Arc<str>,
    lane: Arc<Lane>,
    downloads: Arc<AtomicUsize>,
    /// Closes when the previous chunk has been dropped.
    delivered: Option<oneshot::Receiver<()>>,
    /// The size of the previous chunk, which predicts the next.
    chunk_len: u64,
}

impl Download {
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        push_pacing::record_pull();
        if let Some(delivered) = self.delivered.take() {
            // The server cannot tell this wait from a slow source, so it does not enforce its
            // minimum rate. This timeout ends the download of a stalled client instead.
            let _ = timeout(
                DELIVERY_TIMEOUT * (self.chunk_len / SMALL_BYTES) as u32,
                delivered,
            )
            .await?;
        }
        if self.downloads.load(Ordering::Relaxed) <= MAX_UNMETERED_DOWNLOADS {
            return self.source.try_next().await;
        }
        let mut reservation = self
            .lane
            .reserve(&self.account, self.chunk_len, MAX_CHUNK_WAIT)
            .await;
        let next = match timeout(MAX_SOURCE_WAIT, self.source.try_next()).await {
            Ok(next) => next,
            Err(_) => {
                drop(reservation);
                let next = self.source.try_next().await;
                reservation = self.lane.try_reserve(self.chunk_len);
                next
            }
        };
        Ok(next?.map(|bytes| {
            let (sender, delivered) = oneshot::channel();
            self.delivered = Some(delivered);
            self.chunk_len = SMALL_BYTES.max(bytes.len() as u64);
            Bytes::from_owner(Chunk {
                bytes,
                _held: (reservation, sender),
            })
        }))
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.downloads.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A chunk of a download. Dropping it releases its reservation and lets the download continue.
struct Chunk {
    bytes: Bytes,
    _held: (Option<Reservation>, oneshot::Sender<()>),
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};
    use tokio::time::Instant;

    use super::*;

    fn download(budget: &TransferBudget, account: &str, len: u64) -> Chunks {
        budget.meter(
            account,
            len,
            stream::repeat_with(|| Ok(Bytes::from_static(b"data"))).boxed(),
        )
    }

    fn ready(download: &mut Chunks) -> Option<Bytes> {
        Some(
            tokio::task::unconstrained(download.next())
                .now_or_never()??
                .unwrap(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn downloads_from_a_silent_source_give_up_their_turns() {
        let budget = TransferBudget::new();
        let mut silent = stream::select_all(
            (0..100).map(|_| budget.meter("a", 1 << 30, stream::pending().boxed())),
        );
        assert!(timeout(MAX_SOURCE_WAIT * 2, silent.next()).await.is_err());
        assert_eq!(budget.chunks.free_bytes(), budget.chunks.capacity);
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_reads_ahead_only_while_there_are_few() {
        let budget = TransferBudget::new();
        let mut first = download(&budget, "a", 1 << 30);
        let _ahead = [(); 3].map(|()| ready(&mut first).unwrap());
        let others = [(); MAX_UNMETERED_DOWNLOADS].map(|()| download(&budget, "a", 1 << 30));
        assert_eq!(budget.chunk_bytes(1 << 20), SMALL_BYTES);
        let held = ready(&mut first).unwrap();
        assert_eq!(ready(&mut first), None);
        drop(held);
        let _stalled = ready(&mut first).unwrap();
        assert_eq!(
            first.try_next().await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
        drop((first, others));
        assert_eq!(
            (budget.downloads(), budget.chunk_bytes(1 << 20)),
            (0, 1 << 20)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn one_account_uses_the_whole_lane_but_delays_only_its_own_layers() {
        let budget = TransferBudget::new();
        let mut downloads = Vec::from_iter((0..2000).map(|_| download(&budget, "a", 1 << 30)));
        let held = Vec::from_iter(downloads.iter_mut().filter_map(ready));
        assert_eq!(
            held.len() * SMALL_BYTES as usize,
            budget.chunks.capacity + ACCOUNT_BYTES
        );
        assert!(ready(&mut download(&budget, "a", SMALL_BYTES)).is_some());
        let mut other = download(&budget, "b", 1 << 30);
        assert!((0..1000).all(|_| ready(&mut other).is_some()));

        let started = Instant::now();
        assert!(downloads[1999].try_next().await.unwrap().is_some());
        assert_eq!(started.elapsed(), MAX_CHUNK_WAIT);
        drop((held, downloads));
        assert_eq!(budget.chunks.free_bytes(), budget.chunks.capacity);
    }
}
