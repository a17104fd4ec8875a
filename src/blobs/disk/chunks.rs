//! Reads a range of a blob file in verified chunks.
//!
//! Data in the page cache is read by the task that sends it, into buffers that are still in the CPU's
//! cache. After the first miss, a blocking thread reads one chunk ahead instead. Unless the client
//! keeps up, the chunks are small, no buffer is kept and nothing is read ahead.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::task::JoinHandle;

use crate::blobs::disk::blob::{Blob, chunk_end};
use crate::flow::transfer_budget::{LARGE_BYTES, Pace, SMALL_BYTES};

const DISK_CHUNK_BYTES: u64 = 512 << 10;
/// The HTTP server holds no more chunks than this.
const MAX_BUFFERS: usize = 3;

pub struct Chunks {
    pub blob: Arc<Blob>,
    /// The bytes that no read has covered yet.
    rest: Range<u64>,
    /// The latest large chunks, oldest first. Their buffers are reused once the receiver has dropped them.
    sent: VecDeque<Bytes>,
    pace: Pace,
    ahead: Option<JoinHandle<io::Result<Bytes>>>,
}

impl Chunks {
    pub fn new(blob: Arc<Blob>, range: Range<u64>) -> Chunks {
        Chunks {
            blob,
            rest: range,
            sent: VecDeque::new(),
            pace: Pace::default(),
            ahead: None,
        }
    }

    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        tokio::task::consume_budget().await;
        let is_large = self.pace.resume();
        let chunk = self.read(is_large).await?;
        self.pace.sent(chunk.as_ref().map_or(0, Bytes::len));
        Ok(chunk)
    }

    async fn read(&mut self, is_large: bool) -> io::Result<Option<Bytes>> {
        if self.ahead.is_none()
            && let Some(chunk) = self.read_cached(is_large)
        {
            return Ok(Some(chunk));
        }
        let Some(read) = self.ahead.take().or_else(|| self.start_read(is_large)) else {
            return Ok(None);
        };
        self.sent.clear();
        if is_large {
            self.ahead = self.start_read(is_large);
        }
        read.await?.map(Some)
    }

    fn next_range(&self, is_large: bool, large_len: u64) -> Option<Range<u64>> {
        let Range { start, end } = self.rest;
        let max_len = if is_large { large_len } else { SMALL_BYTES };
        (start < end).then(|| start..end.min(chunk_end(start, max_len)))
    }

    fn read_cached(&mut self, is_large: bool) -> Option<Bytes> {
        let range = self.next_range(is_large, LARGE_BYTES)?;
        let mut buffer = BytesMut::new();
        if !is_large {
            self.sent.clear();
        }
        if self.sent.len() == MAX_BUFFERS || self.sent.front().is_some_and(Bytes::is_unique) {
            buffer = self.sent.pop_front()?.try_into_mut().unwrap_or_default();
        }
        let chunk = self.blob.try_read(&range, buffer)?;
        self.rest.start = range.end;
        self.sent.extend(is_large.then(|| chunk.clone()));
        Some(chunk)
    }

    fn start_read(&mut self, is_large: bool) -> Option<JoinHandle<io::Result<Bytes>>> {
        let (blob, range) = (
            self.blob.clone(),
            self.next_range(is_large, DISK_CHUNK_BYTES)?,
        );
        self.rest.start = range.end;
        Some(tokio::task::spawn_blocking(move || blob.read(range)))
    }
}
