//! Reads a range of a blob file in verified chunks.
//!
//! Data in the page cache is read by the task that sends it, into buffers that are still in the CPU's
//! cache. After the first miss, a blocking thread reads one chunk ahead instead. While the transfer
//! budget is tight, no buffer is kept and nothing is read ahead.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::task::JoinHandle;

use crate::blobs::disk::blob::{Blob, chunk_end};
use crate::util::transfer_budget::TRANSFERS;

const CACHED_CHUNK_BYTES: u64 = 256 << 10;
const DISK_CHUNK_BYTES: u64 = 512 << 10;
/// The HTTP server holds no more chunks than this.
const MAX_BUFFERS: usize = 3;

pub struct Chunks {
    pub blob: Arc<Blob>,
    /// The bytes that no read has covered yet.
    rest: Range<u64>,
    /// The latest chunks, oldest first. Their buffers are reused once the receiver has dropped them.
    sent: VecDeque<Bytes>,
    ahead: Option<JoinHandle<io::Result<Bytes>>>,
}

impl Chunks {
    pub fn new(blob: Arc<Blob>, range: Range<u64>) -> Chunks {
        Chunks {
            blob,
            rest: range,
            sent: VecDeque::new(),
            ahead: None,
        }
    }

    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        tokio::task::consume_budget().await;
        if self.ahead.is_none()
            && let Some(chunk) = self.read_cached()
        {
            return Ok(Some(chunk));
        }
        let Some(read) = self.ahead.take().or_else(|| self.start_read()) else {
            return Ok(None);
        };
        self.sent.clear();
        if !TRANSFERS.is_tight() {
            self.ahead = self.start_read();
        }
        read.await?.map(Some)
    }

    fn next_range(&self, max_len: u64) -> Option<Range<u64>> {
        let Range { start, end } = self.rest;
        (start < end).then(|| start..end.min(chunk_end(start, TRANSFERS.chunk_bytes(max_len))))
    }

    fn read_cached(&mut self) -> Option<Bytes> {
        let range = self.next_range(CACHED_CHUNK_BYTES)?;
        let (mut buffer, is_tight) = (BytesMut::new(), TRANSFERS.is_tight());
        if is_tight {
            self.sent.clear();
        }
        if self.sent.len() == MAX_BUFFERS || self.sent.front().is_some_and(Bytes::is_unique) {
            buffer = self.sent.pop_front()?.try_into_mut().unwrap_or_default();
        }
        let chunk = self.blob.try_read(&range, buffer)?;
        self.rest.start = range.end;
        self.sent.extend((!is_tight).then(|| chunk.clone()));
        Some(chunk)
    }

    fn start_read(&mut self) -> Option<JoinHandle<io::Result<Bytes>>> {
        let (blob, range) = (self.blob.clone(), self.next_range(DISK_CHUNK_BYTES)?);
        self.rest.start = range.end;
        Some(tokio::task::spawn_blocking(move || blob.read(range)))
    }
}
