//! Keeps reads from blocking the async runtime while sled's writes hang.
//!
//! sled evicts pages that it has not written yet, and a read of such a page waits for the write.
//! The node therefore flushes sled several times a second. Either the flush succeeds, and no read
//! has to wait, or it hangs, and reads leave the async workers until it finishes.
//!
//! sled cannot tell whether a read needs the disk, so the reads after a slow one leave the workers too.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use crate::util::disk_io::Waiters;
use crate::util::disk_reads;
use crate::util::locks::{Locked, unpoisoned};

/// A flush that is overdue by this long fails the reads that find no free slot to wait in.
const CROWDED_TIMEOUT: Duration = Duration::from_secs(1);

/// A read that takes longer has probably waited for the disk.
const SLOW_READ: Duration = Duration::from_millis(1);
/// The number of reads that leave the async workers after a slow one.
const READS_AFTER_SLOW_READ: u32 = 64;

/// Decides how the reads of one database run.
#[derive(Default)]
pub struct ReadGate {
    /// Whether `deadline` is set. Spares most reads the lock.
    is_flush_overdue: AtomicBool,
    /// The time until which a read may wait for the overdue flush on an async worker.
    deadline: Mutex<Option<Instant>>,
    flushed: Condvar,
    waiters: Waiters,
    /// How many more reads leave the async workers.
    suspect_reads: AtomicU32,
}

impl ReadGate {
    pub fn set_flush_overdue(&self, is_overdue: bool) {
        let mut deadline = self.deadline.locked();
        *deadline = is_overdue.then(|| Instant::now() + CROWDED_TIMEOUT);
        self.is_flush_overdue.store(is_overdue, Ordering::Relaxed);
        self.flushed.notify_all();
    }

    /// Runs `read`. Fails if too many reads are waiting for a flush that is long overdue.
    pub fn run<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if !self.is_flush_overdue.load(Ordering::Relaxed) {
            return self.run_timed(read);
        }
        let mut read = Some(read);
        let mut read = || read.take().expect("a rejected read has not run")();
        match self.waiters.run(&mut read) {
            Err(_) if self.wait_for_flush() => read(),
            result => result?,
        }
    }

    fn run_timed<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let timed = || {
            let (started_at, result) = (Instant::now(), read());
            if started_at.elapsed() > SLOW_READ {
                self.suspect_reads
                    .store(READS_AFTER_SLOW_READ, Ordering::Relaxed);
            }
            result
        };
        match self
            .suspect_reads
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
                left.checked_sub(1)
            }) {
            Ok(_) => disk_reads::run(timed),
            Err(_) => timed(),
        }
    }

    /// Blocks until the overdue flush ends or its deadline passes, and returns whether it ended.
    fn wait_for_flush(&self) -> bool {
        let deadline = self.deadline.locked();
        let Some(until) = *deadline else {
            return true;
        };
        let timeout = until.saturating_duration_since(Instant::now());
        let is_running = |deadline: &mut Option<Instant>| *deadline == Some(until);
        let waited = self
            .flushed
            .wait_timeout_while(deadline, timeout, is_running);
        !unpoisoned(waited).1.timed_out()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;
    use crate::util::disk_io::MAX_WAITERS;
    use crate::util::volume::Stalled;

    #[test]
    fn crowded_read_fails_only_after_the_flush_deadline() {
        let (gate, barrier) = (ReadGate::default(), Barrier::new(MAX_WAITERS + 1));
        gate.set_flush_overdue(true);
        std::thread::scope(|scope| {
            for _ in 0..MAX_WAITERS {
                scope.spawn(|| gate.run(|| Ok((barrier.wait(), barrier.wait()))));
            }
            barrier.wait();
            let rejected = gate.run(|| Ok(()));
            let rejected_at = Instant::now();
            let deadline = gate.deadline.lock().unwrap().unwrap();
            barrier.wait();
            assert!(Stalled::is(&rejected.unwrap_err()));
            assert!(rejected_at >= deadline);
        });
        gate.set_flush_overdue(false);
        assert!(gate.wait_for_flush());
    }
}
