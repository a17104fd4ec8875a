//! Downloads from the bucket into the disk cache, which all readers of a blob follow.
//!
//! A *fill* downloads one range in *pieces*. It writes each piece to the cache file, and offers it in
//! memory. It never waits for a slow reader: if it can neither cache its pieces nor keep them in memory, it
//! advances with its fastest reader, and ends when no reader keeps up.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::blobs::disk::blob::{Blob, chunk_end};
use crate::blobs::object_storage::bucket::Bucket;
use crate::flow::transfer_budget::{Reservation, SMALL_BYTES, TRANSFERS};
use crate::model::oci::Digest;
use crate::util::durability;
use crate::util::durability::WriteKind;
use crate::util::locks::Locked;
use crate::util::per_client::PerKey;
use crate::util::tasks::blocking;
use crate::util::volume::Volume;

/// Downloads are aligned to this size, which makes it the smallest range that a fill fetches.
pub(in crate::blobs) const MIN_FETCH_BYTES: u64 = 4 << 20;
/// The largest range in one request, called a run. A store may read more data than it sends for a
/// request, and larger requests reduce that overhead.
pub(super) const RUN_BYTES: u64 = 16 << 20;
const PIECE_BYTES: u64 = 512 << 10;
const MAX_CONCURRENT_FILLS: usize = 32;
/// The requests of readers that have fallen behind, each for one piece.
const MAX_CONCURRENT_REQUESTS: usize = 256;
/// How long a fill waits for a reader to take a piece that it cannot keep.
const MAX_READER_WAIT: Duration = Duration::from_millis(100);

/// The fills of one blob that are running, or whose pieces a reader still holds.
type FillsOfBlob = Mutex<Vec<Weak<Fill>>>;

/// The fills of a store.
pub(in crate::blobs) struct Fills {
    by_blob: PerKey<Digest, FillsOfBlob>,
    running: Semaphore,
    requests: Semaphore,
    /// Simulates a transfer budget without spare memory.
    #[cfg(test)]
    pub lacks_memory: std::sync::atomic::AtomicBool,
}

impl Fills {
    pub fn new() -> Fills {
        Fills {
            by_blob: PerKey::new(),
            running: Semaphore::new(MAX_CONCURRENT_FILLS),
            requests: Semaphore::new(MAX_CONCURRENT_REQUESTS),
            #[cfg(test)]
            lacks_memory: false.into(),
        }
    }

    /// Returns whether a download is running.
    #[cfg(test)]
    pub fn are_running(&self) -> bool {
        self.running.available_permits() < MAX_CONCURRENT_FILLS
    }

    /// Reserves memory for a piece, if the transfer budget has some to spare.
    fn reserve(&self, bytes: u64) -> Option<Reservation> {
        #[cfg(test)]
        if self.lacks_memory.load(std::sync::atomic::Ordering::Relaxed) {
            return None;
        }
        TRANSFERS.remote.try_reserve_spare(bytes)
    }
}

/// Verified blocks in memory.
pub(super) struct Piece {
    start: u64,
    bytes: Bytes,
    reservation: Option<Reservation>,
}

impl Piece {
    pub fn covers(&self, offset: u64) -> bool {
        (self.start..self.start + self.bytes.len() as u64).contains(&offset)
    }

    /// Returns whether the transfer budget accounts for the piece, so that it may stay in memory.
    pub fn may_be_kept(&self) -> bool {
        self.reservation.is_some()
    }

    /// Returns the part of `range` that the piece has. It must cover the start.
    pub fn slice(&self, range: &Range<u64>) -> Bytes {
        let end = (range.end - self.start).min(self.bytes.len() as u64);
        self.bytes
            .slice((range.start - self.start) as usize..end as usize)
    }
}

#[derive(Default)]
struct Progress {
    /// The end of the latest piece.
    arrived: u64,
    /// The latest piece, and the earlier ones that may be kept.
    pieces: Vec<Arc<Piece>>,
    /// Whether a piece could not be written to the cache file.
    is_uncached: bool,
    error: Option<io::Error>,
}

/// One download of a range.
pub(super) struct Fill {
    pub range: Range<u64>,
    /// Closes when the download ends.
    progress: watch::Receiver<Progress>,
    /// The furthest offset that a reader has taken or is waiting for.
    wanted: watch::Sender<Option<u64>>,
}

impl Fill {
    /// Returns whether the fill has yet to download `offset`, and will.
    pub fn will_reach(&self, offset: u64) -> bool {
        self.range.contains(&offset)
            && self.progress.has_changed().is_ok()
            && offset >= self.progress.borrow().arrived
    }

    /// Returns whether the byte at `offset` has arrived.
    pub fn has_passed(&self, offset: u64) -> bool {
        (self.range.start..self.progress.borrow().arrived).contains(&offset)
    }

    pub fn is_uncached(&self) -> bool {
        self.progress.borrow().is_uncached
    }

    fn want(&self, offset: u64) {
        self.wanted.send_if_modified(|wanted| {
            let is_further = Some(offset) > *wanted;
            *wanted = (*wanted).max(Some(offset));
            is_further
        });
    }

    /// Returns the piece at `offset` if it is in memory.
    pub fn take(&self, offset: u64) -> Option<Arc<Piece>> {
        let progress = self.progress.borrow();
        let piece = progress.pieces.iter().find(|it| it.covers(offset))?.clone();
        drop(progress);
        self.want(offset);
        Some(piece)
    }

    /// Waits for the piece at `offset`. Returns `None` if it is no longer in memory, or if the fill
    /// ends before it without an error.
    pub async fn wait_for(&self, offset: u64) -> io::Result<Option<Arc<Piece>>> {
        // The piece before this one counts as taken, but this one does not until it has arrived.
        if let Some(before) = offset.checked_sub(1).filter(|at| *at >= self.range.start) {
            self.want(before);
        }
        let mut progress = self.progress.clone();
        if progress.wait_for(|it| it.arrived > offset).await.is_ok() {
            return Ok(self.take(offset));
        }
        match &progress.borrow().error {
            Some(error) => Err(io::Error::new(error.kind(), error.to_string())),
            None => Ok(None),
        }
    }
}

/// A blob's cache file and the bucket that holds its object.
pub(super) struct CachedBlob {
    all_fills: Arc<Fills>,
    /// The cache's volume and directory.
    volume: Volume,
    root: PathBuf,
    bucket: Arc<Bucket>,
    digest: Digest,
    pub blob: Arc<Blob>,
    fills: Arc<FillsOfBlob>,
}

impl CachedBlob {
    pub fn new(
        all_fills: &Arc<Fills>,
        (volume, root): (&Volume, &Path),
        bucket: Arc<Bucket>,
        digest: &Digest,
        blob: Arc<Blob>,
    ) -> Arc<CachedBlob> {
        Arc::new(CachedBlob {
            fills: all_fills.by_blob.get_or(digest.clone(), Mutex::default),
            all_fills: all_fills.clone(),
            volume: volume.clone(),
            root: root.to_owned(),
            bucket,
            digest: digest.clone(),
            blob,
        })
    }

    /// Returns the fills whose range includes `offset`, newest first.
    pub fn fills_at(&self, offset: u64) -> Vec<Arc<Fill>> {
        let fills = self.fills.locked();
        let fills = fills.iter().rev().filter_map(Weak::upgrade);
        fills.filter(|it| it.range.contains(&offset)).collect()
    }

    /// Returns a fill that has the piece at `offset` or will download it. If there is none, starts one
    /// for `range`, as a separate task, so that a slow or canceled reader does not block others.
    pub fn follow(self: &Arc<Self>, offset: u64, range: Range<u64>) -> Arc<Fill> {
        let mut fills = self.fills.locked();
        fills.retain(|fill| fill.strong_count() > 0);
        let has_it = |fill: &Arc<Fill>| fill.will_reach(offset) || fill.take(offset).is_some();
        if let Some(fill) = fills.iter().filter_map(Weak::upgrade).find(has_it) {
            return fill;
        }
        let (sender, progress) = watch::channel(Progress {
            arrived: range.start,
            ..Progress::default()
        });
        let fill = Arc::new(Fill {
            range,
            progress,
            wanted: watch::Sender::new(None),
        });
        fills.push(Arc::downgrade(&fill));
        let (cached, running) = (self.clone(), fill.clone());
        self.bucket.tasks().spawn(async move {
            let error = cached.download(&running, &sender).await.err();
            sender.send_modify(|progress| {
                progress.pieces.retain(|piece| piece.may_be_kept());
                progress.error = error;
            });
        });
        fill
    }

    async fn download(&self, fill: &Fill, progress: &watch::Sender<Progress>) -> io::Result<()> {
        let _turn = self.all_fills.running.acquire().await;
        let mut download = self.bucket.download(&self.digest, fill.range.clone());
        let (mut start, mut wanted) = (fill.range.start, fill.wanted.subscribe());
        while start < fill.range.end {
            // The first block arrives on its own, because responses wait for it.
            let end = match start == fill.range.start {
                true => start + SMALL_BYTES,
                false => (start + 1).next_multiple_of(PIECE_BYTES),
            };
            let end = end.min(fill.range.end);
            let bytes = download.next(end - start).await?;
            let reservation = self.all_fills.reserve(end - start);
            let piece = self.verify(start, bytes, reservation).await?;
            let is_cached = self.cache(&piece).await.is_ok();
            let needs_reader = !is_cached && !piece.may_be_kept();
            progress.send_modify(|progress| {
                progress.pieces.retain(|piece| piece.may_be_kept());
                progress.pieces.push(piece);
                progress.arrived = end;
                progress.is_uncached |= !is_cached;
            });
            let taken = wanted.wait_for(move |wanted| *wanted >= Some(start));
            if needs_reader && timeout(MAX_READER_WAIT, taken).await.is_err() {
                break;
            }
            start = end;
        }
        Ok(())
    }

    /// Requests the piece at `offset` for one reader. It is one block unless memory is spare.
    pub async fn request(&self, offset: u64) -> io::Result<Arc<Piece>> {
        let _turn = self.all_fills.requests.acquire().await;
        let reservation = self.all_fills.reserve(PIECE_BYTES);
        let len = reservation.as_ref().map_or(SMALL_BYTES, |_| PIECE_BYTES);
        let range = self.blob.align_to_blocks(&(offset..chunk_end(offset, len)));
        let bytes = self.bucket.read(&self.digest, range.clone()).await?;
        let piece = self.verify(range.start, bytes, reservation).await?;
        // The piece can be served without the cache.
        let _ = self.cache(&piece).await;
        Ok(piece)
    }

    async fn verify(
        &self,
        start: u64,
        bytes: Bytes,
        reservation: Option<Reservation>,
    ) -> io::Result<Arc<Piece>> {
        let blob = self.blob.clone();
        let bytes = blocking(move || blob.verify_blocks(start, &bytes).map(|()| bytes)).await?;
        Ok(Arc::new(Piece {
            start,
            bytes,
            reservation,
        }))
    }

    /// Writes a piece to the cache file. Fails if the volume is full or stalled.
    async fn cache(&self, piece: &Arc<Piece>) -> io::Result<()> {
        let (blob, piece) = (self.blob.clone(), piece.clone());
        let root = self.root.clone();
        let write = move || {
            // The reserve is for uploads in progress and for the metadata.
            durability::check_free_space(&root, WriteKind::Blobs)?;
            blob.fill(piece.start, &piece.bytes)
        };
        self.volume.guarded_write(write).await
    }
}
