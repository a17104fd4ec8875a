//! Keeps reads from blocking the async runtime while sled's writes hang.
//!
//! sled evicts pages that it has not written yet, and a read of such a page waits for the write.
//! The node therefore flushes sled several times a second. Either the flush succeeds, and no read
//! has to wait, or it hangs, and reads leave the async workers until it finishes.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::util::disk_io::Waiters;

/// Decides how the reads of one database run.
#[derive(Default)]
pub struct ReadGate {
    is_flush_overdue: AtomicBool,
    waiters: Waiters,
}

impl ReadGate {
    pub fn set_flush_overdue(&self, is_overdue: bool) {
        self.is_flush_overdue.store(is_overdue, Ordering::Relaxed);
    }

    /// Runs `read`. While a flush is overdue, fails if too many reads are waiting for the disk.
    pub fn run<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if self.is_flush_overdue.load(Ordering::Relaxed) {
            self.waiters.run(read)?
        } else {
            read()
        }
    }
}
