//! Reads a range of a blob that is stored in a bucket.
//!
//! Each chunk comes from the first place that has it: a fill's memory, the cache file, or a fill that has
//! yet to download it. A reader that a fill has left behind continues with requests of its own.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::blobs::disk::blob::chunk_end;
use crate::blobs::disk_cache::fill::{CachedBlob, Fill, MIN_FETCH_BYTES, Piece, RUN_BYTES};
use crate::flow::transfer_budget::{LARGE_BYTES, Pace, SMALL_BYTES};
use crate::util::tasks::blocking;

/// Runs that are downloaded concurrently for a reader that keeps up, because stores limit the
/// throughput of each connection.
const MAX_CONCURRENT_RUNS: u64 = 3;

/// Where the running fills are, relative to an offset that none of them has in memory.
enum FillProgress {
    /// This fill has yet to download the offset.
    Arriving(Arc<Fill>),
    /// A fill has downloaded the offset, and has released it from memory.
    Passed,
    Absent,
}

pub(super) struct Reader {
    cached: Arc<CachedBlob>,
    /// The bytes that have not been returned yet.
    rest: Range<u64>,
    pace: Pace,
    /// The piece that the previous chunk came from.
    piece: Option<Arc<Piece>>,
    /// The fills whose pieces stay in memory for this reader.
    followed: Vec<Arc<Fill>>,
    /// The run after the last one that was considered for reading ahead. `None` until a cache miss.
    next_run: Option<u64>,
}

impl Reader {
    pub fn new(cached: Arc<CachedBlob>, range: Range<u64>) -> Reader {
        Reader {
            cached,
            rest: range,
            pace: Pace::default(),
            piece: None,
            followed: Vec::new(),
            next_run: None,
        }
    }

    /// Returns the next chunk. `Failure::of` classifies an error.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let Range { start, end } = self.rest;
        if start >= end {
            return Ok(None);
        }
        tokio::task::consume_budget().await;
        let keeps_up = self.pace.resume();
        // A slow reader uses the cache file, and leaves the memory to others.
        self.followed
            .retain(|fill| fill.range.end > start && (keeps_up || fill.is_uncached()));
        let chunk_end = if keeps_up {
            self.read_ahead().await;
            (start + 1).next_multiple_of(LARGE_BYTES)
        } else {
            chunk_end(start, SMALL_BYTES)
        };
        let bytes = self.read(start..end.min(chunk_end), keeps_up).await?;
        self.rest.start += bytes.len() as u64;
        self.pace.sent(bytes.len());
        Ok(Some(bytes))
    }

    /// Returns `chunk`, or at least its first byte.
    async fn read(&mut self, chunk: Range<u64>, keeps_up: bool) -> io::Result<Bytes> {
        let offset = chunk.start;
        let progress = match self.find_in_memory(offset) {
            Ok(piece) => return Ok(self.slice(piece, &chunk, keeps_up)),
            Err(progress) => progress,
        };
        if let Some(bytes) = self.read_cache(&chunk).await {
            return Ok(bytes);
        }
        if let Some(fill) = self.fill_to_follow(&chunk, progress, keeps_up).await
            && let Some(bytes) = self.read_from_fill(fill, &chunk, keeps_up).await?
        {
            return Ok(bytes);
        }
        let piece = Box::pin(self.cached.request(offset)).await?;
        Ok(self.slice(piece, &chunk, keeps_up))
    }

    /// Returns the piece at `offset` if this reader or a fill has it, and else how far the fills are.
    fn find_in_memory(&mut self, offset: u64) -> Result<Arc<Piece>, FillProgress> {
        if let Some(piece) = self.piece.take().filter(|piece| piece.covers(offset)) {
            return Ok(piece);
        }
        let fills = self.cached.fills_at(offset);
        if let Some((fill, piece)) = fills.iter().find_map(|it| Some((it, it.take(offset)?))) {
            self.hold(fill.clone());
            return Ok(piece);
        }
        let has_passed = fills.iter().any(|fill| fill.has_passed(offset));
        let arriving = fills.into_iter().find(|fill| fill.will_reach(offset));
        Err(match arriving {
            Some(fill) => FillProgress::Arriving(fill),
            None if has_passed => FillProgress::Passed,
            None => FillProgress::Absent,
        })
    }

    /// Returns the fill that will download `chunk`, and starts one if that is worthwhile.
    async fn fill_to_follow(
        &self,
        chunk: &Range<u64>,
        progress: FillProgress,
        keeps_up: bool,
    ) -> Option<Arc<Fill>> {
        let block = self.cached.blob.align_to_blocks(chunk).start;
        let start = match progress {
            FillProgress::Arriving(fill) => return Some(fill),
            FillProgress::Absent => self.start_of_miss(block).await,
            FillProgress::Passed if keeps_up => block,
            // A stream of its own would hold a connection's buffers for a slow reader.
            FillProgress::Passed => return None,
        };
        let range = start..self.end_of_run(chunk.start);
        Some(self.cached.follow(chunk.start, range))
    }

    /// Waits until `fill` has downloaded `chunk`. Returns `None` if the chunk is then neither in its
    /// memory nor in the cache file.
    async fn read_from_fill(
        &mut self,
        fill: Arc<Fill>,
        chunk: &Range<u64>,
        keeps_up: bool,
    ) -> io::Result<Option<Bytes>> {
        self.hold(fill.clone());
        Ok(match fill.wait_for(chunk.start).await? {
            Some(piece) => Some(self.slice(piece, chunk, keeps_up)),
            None => self.read_cache(chunk).await,
        })
    }

    /// Records that this reader follows `fill`.
    fn hold(&mut self, fill: Arc<Fill>) {
        self.next_run.get_or_insert(0);
        if !self.followed.iter().any(|held| Arc::ptr_eq(held, &fill)) {
            self.followed.push(fill);
        }
    }

    /// Returns the part of `chunk` that `piece` has, and keeps the piece if the budget covers it.
    fn slice(&mut self, piece: Arc<Piece>, chunk: &Range<u64>, keeps_up: bool) -> Bytes {
        let slice = piece.slice(chunk);
        if keeps_up || piece.may_be_kept() {
            self.piece = Some(piece);
            return slice;
        }
        // A slice would keep the whole buffer alive.
        Bytes::copy_from_slice(&slice)
    }

    /// Returns `chunk` from the cache file, or `None` if it is missing or unreadable there.
    async fn read_cache(&self, chunk: &Range<u64>) -> Option<Bytes> {
        let (blob, chunk) = (self.cached.blob.clone(), chunk.clone());
        if let Some(bytes) = blob.try_read(&chunk, BytesMut::new()) {
            return Some(bytes);
        }
        let read = move || {
            (!blob.is_hole(&chunk))
                .then(|| blob.read(chunk))
                .transpose()
        };
        blocking(read).await.ok().flatten()
    }

    async fn is_hole(&self, range: Range<u64>) -> bool {
        let blob = self.cached.blob.clone();
        let found = blocking(move || Ok(blob.is_hole(&range))).await;
        found.unwrap_or(false)
    }

    /// Returns where a fill for the block at offset `block` starts: at the previous aligned offset,
    /// unless cached data lies in between.
    async fn start_of_miss(&self, block: u64) -> u64 {
        let aligned = block / MIN_FETCH_BYTES * MIN_FETCH_BYTES;
        if aligned < block && self.is_hole(aligned..block).await {
            aligned
        } else {
            block
        }
    }

    /// Returns where a fill for `offset` ends.
    fn end_of_run(&self, offset: u64) -> u64 {
        let needed = self.rest.end.next_multiple_of(MIN_FETCH_BYTES);
        let run_end = (offset + 1).next_multiple_of(RUN_BYTES);
        run_end.min(needed).min(self.cached.blob.size())
    }

    /// Follows a fill for each of the next runs that are not cached, if this reader has had a miss.
    async fn read_ahead(&mut self) {
        let Some(next_run) = self.next_run else {
            return;
        };
        let current = self.rest.start / RUN_BYTES;
        let end = (current + MAX_CONCURRENT_RUNS).min(self.rest.end.div_ceil(RUN_BYTES));
        for start in (next_run.max(current + 1)..end).map(|run| run * RUN_BYTES) {
            if self.is_hole(start..start + 1).await {
                self.hold(self.cached.follow(start, start..self.end_of_run(start)));
            }
        }
        self.next_run = Some(end);
    }
}
