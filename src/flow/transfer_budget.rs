//! The memory that all blob transfers of this node share.
//!
//! Every transfer may use small buffers without waiting for any other. Large buffers save CPU time,
//! and go to the transfers whose clients keep up ([`Pace`]).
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
use tokio::time::{Instant, timeout};

use crate::flow::push_pacing;
use crate::util::per_client::PerKey;

/// The chunk size of a transfer without large buffers, which is one checksum block. A response of
/// at most this size is not metered.
pub(crate) const SMALL_BYTES: u64 = 64 << 10;
/// The chunk size of a transfer with large buffers.
pub(crate) const LARGE_BYTES: u64 = 256 << 10;
/// The downloads that send data concurrently: three layers for each of 2,048 Kubernetes nodes.
const MAX_DOWNLOADS: usize = 6144;
/// How long a further download waits for one of them to end.
const MAX_ADMISSION_WAIT: Duration = Duration::from_secs(300);
/// The bytes that each account may use when a lane is full, so that other accounts cannot starve
/// it.
const ACCOUNT_BYTES: usize = 2 << 20;
/// The time that a client has to take one small chunk.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// A client keeps up if it takes this many bytes within [`PACE_WINDOW`]. A slow client's socket
/// buffers absorb less.
const PACE_BYTES: u64 = 2 << 20;
const PACE_WINDOW: Duration = Duration::from_millis(250);
/// The most that the large buffers of one [`Pace`] hold.
const LARGE_BUFFER_BYTES: u64 = 1 << 20;

pub(crate) static TRANSFERS: LazyLock<TransferBudget> = LazyLock::new(TransferBudget::new);

/// Bytes of a lane, which return to it when this is dropped.
pub(crate) type Reservation = OwnedSemaphorePermit;

type Chunks = BoxStream<'static, io::Result<Bytes>>;

pub(crate) struct TransferBudget {
    downloads: Arc<AtomicUsize>,
    /// One small chunk for each download of a client, for as long as it runs.
    admitted: Arc<Lane>,
    /// The buffers of the downloads that keep up.
    large: Lane,
    /// Uploaded data that is collected into large writes.
    pub batches: Lane,
    /// Data that is arriving from other regions, upstreams and buckets.
    pub remote: Lane,
    /// Like `remote`, for small blobs and for the first bytes of a response.
    pub small: Lane,
    /// The HTTP/2 receive windows of distant clients.
    pub windows: Lane,
    /// The HTTP/2 receive windows of the other clients.
    pub near_windows: Lane,
}

impl TransferBudget {
    fn new() -> TransferBudget {
        TransferBudget {
            downloads: Arc::default(),
            admitted: Arc::new(Lane::new(MAX_DOWNLOADS * SMALL_BYTES as usize)),
            large: Lane::new(128 << 20),
            batches: Lane::new(96 << 20),
            remote: Lane::new(192 << 20),
            small: Lane::new(32 << 20),
            windows: Lane::new(192 << 20),
            near_windows: Lane::new(64 << 20),
        }
    }

    /// Returns the number of large responses that are being sent.
    pub fn downloads(&self) -> usize {
        self.downloads.load(Ordering::Relaxed)
    }

    /// Meters a response body of `len` bytes, so that it reads nothing while a small chunk is unsent. Its
    /// consumer must drop each chunk without waiting for the next.
    ///
    /// A peer has no `account`, and never waits for other downloads, because its reads time out early.
    pub fn meter(&self, account: Option<&str>, len: u64, source: Chunks) -> Chunks {
        if len <= SMALL_BYTES {
            return source;
        }
        self.downloads.fetch_add(1, Ordering::Relaxed);
        let download = Download {
            source,
            unadmitted: account.map(|account| (self.admitted.clone(), account.into())),
            _admission: None,
            downloads: self.downloads.clone(),
            delivered: None,
            unsent_bytes: 0,
        };
        Box::pin(stream::try_unfold(download, |mut download| async move {
            Ok(download.next().await?.map(|chunk| (chunk, download)))
        }))
    }
}

/// Grants large buffers to one stage of a download while its client keeps up, and the budget has any.
/// Only the time spent waiting for the client counts, so a slow source does not make it slow.
#[derive(Default)]
pub(crate) struct Pace {
    /// The bytes that were sent, and the time that the client took, since the last decision.
    sent: u64,
    waited: Duration,
    sent_at: Option<Instant>,
    keeps_up: bool,
    buffers: Option<Reservation>,
}

impl Pace {
    /// Records that `bytes` were handed to the client, and starts waiting for it.
    pub fn sent(&mut self, bytes: usize) {
        self.sent += bytes as u64;
        self.sent_at = Some(Instant::now());
    }

    /// Records that the client is ready for more. Returns whether large buffers may be used for it.
    pub fn resume(&mut self) -> bool {
        self.resume_within(&TRANSFERS.large)
    }

    fn resume_within(&mut self, lane: &Lane) -> bool {
        if let Some(sent_at) = self.sent_at.take() {
            self.waited += sent_at.elapsed();
        }
        if self.waited > PACE_WINDOW || self.sent >= PACE_BYTES {
            self.keeps_up = self.waited <= PACE_WINDOW;
            (self.sent, self.waited) = (0, Duration::ZERO);
        }
        if !self.keeps_up {
            self.buffers = None;
        } else if self.buffers.is_none() {
            self.buffers = lane.try_reserve(LARGE_BUFFER_BYTES);
        }
        self.buffers.is_some()
    }

    /// Like [`Self::resume`], but returns the size of the next chunk.
    pub fn chunk_bytes(&mut self) -> u64 {
        if self.resume() {
            LARGE_BYTES
        } else {
            SMALL_BYTES
        }
    }

    /// Gives the large buffers back until the next [`Self::resume`], because they are empty.
    pub fn release(&mut self) {
        self.buffers = None;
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
    /// The lane and the account of a download that has yet to be admitted.
    unadmitted: Option<(Arc<Lane>, Arc<str>)>,
    _admission: Option<Reservation>,
    downloads: Arc<AtomicUsize>,
    /// Closes when the previous chunk has been dropped. Set once a small chunk's worth is unsent.
    delivered: Option<oneshot::Receiver<()>>,
    /// The bytes that were returned since the last wait for `delivered`.
    unsent_bytes: u64,
}

impl Download {
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        if let Some((lane, account)) = self.unadmitted.take() {
            let admission = Box::pin(lane.reserve(&account, SMALL_BYTES, MAX_ADMISSION_WAIT));
            let overloaded = || io::Error::other("this node is sending too many blobs");
            self._admission = Some(admission.await.ok_or_else(overloaded)?);
        }
        if let Some(delivered) = self.delivered.take() {
            // The server cannot tell this wait from a slow source, so it does not enforce its
            // minimum rate. This timeout ends the download of a stalled client instead.
            let chunks = std::mem::take(&mut self.unsent_bytes) / SMALL_BYTES;
            let _ = timeout(DELIVERY_TIMEOUT * chunks as u32, delivered).await?;
        }
        push_pacing::record_pull();
        Ok(self.source.try_next().await?.map(|bytes| {
            if bytes.len() as u64 >= LARGE_BYTES {
                // Its source has a reservation for the few chunks that the HTTP server buffers.
                return bytes;
            }
            self.unsent_bytes += bytes.len() as u64;
            if self.unsent_bytes < SMALL_BYTES {
                return bytes;
            }
            let (_delivered, delivered) = oneshot::channel();
            self.delivered = Some(delivered);
            Bytes::from_owner(Chunk { bytes, _delivered })
        }))
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.downloads.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A chunk of a download. Dropping it lets the download continue.
struct Chunk {
    bytes: Bytes,
    _delivered: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};

    use super::*;

    static BLOCK: [u8; SMALL_BYTES as usize] = [7; SMALL_BYTES as usize];

    fn download(budget: &TransferBudget, account: Option<&str>, chunk: &'static [u8]) -> Chunks {
        let chunks = stream::repeat_with(move || Ok(Bytes::from_static(chunk)));
        budget.meter(account, 1 << 30, chunks.boxed())
    }

    fn ready(download: &mut Chunks) -> Option<Bytes> {
        Some(
            tokio::task::unconstrained(download.next())
                .now_or_never()??
                .unwrap(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn download_reads_nothing_while_a_chunk_is_unsent() {
        let budget = TransferBudget::new();
        let mut first = download(&budget, Some("a"), &BLOCK[..16 << 10]);
        let held = Vec::from_iter(std::iter::from_fn(|| ready(&mut first)));
        assert_eq!(held.concat().len() as u64, SMALL_BYTES);
        drop(held);
        let _stalled = [(); 4].map(|()| ready(&mut first).unwrap());
        let started = Instant::now();
        assert_eq!(
            first.try_next().await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
        assert_eq!(started.elapsed(), DELIVERY_TIMEOUT);
        drop(first);
        assert_eq!(budget.downloads(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_downloads_do_not_delay_another_of_their_account() {
        let budget = TransferBudget::new();
        let start = || download(&budget, Some("a"), &BLOCK);
        let mut stalled = Vec::from_iter((1..MAX_DOWNLOADS).map(|_| start()));
        let _held = Vec::from_iter(stalled.iter_mut().map(|it| ready(it).unwrap()));
        let mut fast = start();
        assert!((0..1000).all(|_| ready(&mut fast).is_some()));
    }

    #[tokio::test(start_paused = true)]
    async fn excess_downloads_wait_but_peers_and_other_accounts_do_not() {
        let budget = TransferBudget::new();
        let start = |account| download(&budget, account, &BLOCK);
        let admitted = MAX_DOWNLOADS + ACCOUNT_BYTES / SMALL_BYTES as usize;
        let mut running = Vec::from_iter((0..admitted).map(|_| start(Some("a"))));
        assert!(running.iter_mut().all(|it| ready(it).is_some()));
        let mut excess = [(); 2].map(|()| start(Some("a")));
        assert!(excess.iter_mut().all(|it| ready(it).is_none()));
        assert!(ready(&mut start(Some("b"))).is_some());
        let mut peers = [(); 100].map(|()| start(None));
        assert!(peers.iter_mut().all(|it| ready(it).is_some()));

        drop(running.swap_remove(0));
        assert!(ready(&mut excess[0]).is_some());
        assert!(excess[1].try_next().await.is_err());
    }

    /// Sends 4 MiB in small chunks, and returns whether `pace` then has large buffers.
    async fn send(pace: &mut Pace, lane: &Lane, source_ms: u64, client_ms: u64) -> bool {
        for _ in 0..64 {
            pace.resume_within(lane);
            tokio::time::advance(Duration::from_millis(source_ms)).await;
            pace.sent(BLOCK.len());
            tokio::time::advance(Duration::from_millis(client_ms)).await;
        }
        pace.resume_within(lane)
    }

    #[tokio::test(start_paused = true)]
    async fn large_buffers_go_to_clients_that_keep_up_within_the_budget() {
        let lane = Lane::new(LARGE_BUFFER_BYTES as usize);
        let [mut first, mut second] = [(); 2].map(|()| Pace::default());
        assert!(!first.resume_within(&lane));
        assert!(!send(&mut first, &lane, 0, 10).await);
        assert!(send(&mut first, &lane, 100, 1).await, "a slow source");
        assert!(!send(&mut second, &lane, 0, 1).await, "the lane is full");
        assert!(!send(&mut first, &lane, 0, 10).await);
        assert!(second.resume_within(&lane));
        second.release();
        assert_eq!(lane.free_bytes(), lane.capacity);
    }
}
