//! Runs the metadata reads that miss the page cache concurrently, and outside the async workers.
//!
//! Each such read occupies a thread, so the limit applies to the whole process.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::time::Duration;

use rustix::io::{ReadWriteFlags, preadv2};
use tokio::sync::Mutex;

use crate::util::disk_io::Waiters;

/// Half of the blocking pool.
const MAX_READS: usize = 256;
/// New requests wait while fewer slots are free, so that running requests always find one.
const RESERVED_READS: usize = MAX_READS / 2;
/// A request then proceeds anyway, because it may not need the disk.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

static READS: Waiters = Waiters::new(MAX_READS);

/// Fills `buffer` from the page cache. Returns false if that would wait for the disk, or fails.
pub(crate) fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> bool {
    let len = buffer.len();
    preadv2(
        file,
        &mut [IoSliceMut::new(buffer)],
        offset,
        ReadWriteFlags::NOWAIT,
    ) == Ok(len)
}

/// Runs `read`, which waits for the disk. Fails if too many reads are waiting already.
pub(crate) fn run<T>(read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    READS.run(read)?
}

/// Queues a new request while the disk is busy, so that a burst is slow instead of failing.
pub(crate) async fn wait_for_capacity() {
    static QUEUE: Mutex<()> = Mutex::const_new(());
    let is_busy = || READS.free_slots() < RESERVED_READS;
    if is_busy() {
        let turn = async {
            let _first = QUEUE.lock().await;
            while is_busy() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = Box::pin(tokio::time::timeout(MAX_QUEUE_TIME, turn)).await;
    }
}
