//! Keeps the async runtime responsive while synchronous code waits for a disk that may hang.
//!
//! A hung write cannot be canceled, so the thread that makes it is lost until the disk recovers.
//! The number of such threads must stay small, and none may be an async worker:
//!
//! - A task of which there are only a few, such as Raft's, waits inside [`may_block`].
//! - Requests are unlimited in number, so they write through a [`WriterThread`], and take a slot of
//!   [`Waiters`] for any other wait. Both fail with [`Stalled`] if the disk hangs.

use std::cell::Cell;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Semaphore, oneshot};

use crate::util::locks::Locked;
use crate::util::volume::Stalled;

/// The number of threads that may wait for one resource. The blocking pool has 512.
pub(crate) const MAX_WAITERS: usize = 64;
/// The number of writes that a [`WriterThread`] queues.
const MAX_QUEUED_WRITES: usize = 4096;
/// Most writes finish within this time, which saves handing the worker's tasks to another thread.
const INLINE_WAIT: Duration = Duration::from_millis(2);
/// A write that takes longer than this fails the callers that find no free slot to wait in.
const CROWDED_TIMEOUT: Duration = Duration::from_millis(500);

thread_local! {
    /// Whether this thread is inside [`may_block`].
    static MAY_BLOCK: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` on this thread, for as long as it takes. If this is an async worker, another thread
/// takes over its other tasks first. The caller must limit the number of concurrent calls.
///
/// A single-threaded runtime, which only tests and client commands use, is blocked.
pub(crate) fn may_block<T>(work: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            MAY_BLOCK.set(self.0);
        }
    }
    let _restore = Restore(MAY_BLOCK.replace(true));
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Limits the number of threads that requests can lose to one hung resource.
pub(crate) struct Waiters(Semaphore);

impl Default for Waiters {
    fn default() -> Waiters {
        Waiters::new(MAX_WAITERS)
    }
}

impl Waiters {
    pub const fn new(slots: usize) -> Waiters {
        Waiters(Semaphore::const_new(slots))
    }

    pub fn free_slots(&self) -> usize {
        self.0.available_permits()
    }

    /// Runs `work` inside [`may_block`], or fails if too many threads are waiting already. A caller
    /// that is inside [`may_block`] itself needs no slot.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> io::Result<T> {
        if MAY_BLOCK.get() {
            return Ok(work());
        }
        let _slot = self.0.try_acquire().map_err(|_| Stalled)?;
        Ok(may_block(work))
    }
}

type Job = Box<dyn FnOnce() + Send>;

/// A thread that runs writes in order, so that their callers can stop waiting. It exits when it is
/// dropped and its queue is empty.
pub(crate) struct WriterThread {
    jobs: SyncSender<Job>,
    /// When the running write began.
    busy_since: Arc<Mutex<Option<Instant>>>,
    timeout: Duration,
    waiters: Waiters,
}

impl WriterThread {
    /// Starts the thread. The disk counts as hung while one write takes longer than `timeout`.
    pub fn start(name: &str, timeout: Duration) -> io::Result<WriterThread> {
        let (jobs, queue) = mpsc::sync_channel::<Job>(MAX_QUEUED_WRITES);
        let busy_since = Arc::new(Mutex::new(None));
        let published = busy_since.clone();
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || {
            for job in queue {
                *published.locked() = Some(Instant::now());
                job();
                *published.locked() = None;
            }
        })?;
        Ok(WriterThread {
            jobs,
            busy_since,
            timeout,
            waiters: Waiters::default(),
        })
    }

    fn busy_for(&self) -> Duration {
        let since = *self.busy_since.locked();
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Runs `write` and returns its result. Fails without queuing it if the disk hangs already. A
    /// write that times out later still runs, before any write that follows it.
    ///
    /// Inside [`may_block`], runs `write` on the calling thread without a timeout.
    pub fn run(&self, write: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
        if MAY_BLOCK.get() {
            return write();
        }
        if self.busy_for() >= self.timeout {
            return Err(Stalled.into());
        }
        self.wait(&self.queue(write)?)?
    }

    /// Queues `write` even if the disk hangs, and waits for it unless the disk hangs. Fails only if
    /// the queue is full.
    pub fn run_eventually(&self, write: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let _ = self.wait(&self.queue(write)?);
        Ok(())
    }

    /// Like [`Self::run_eventually`], but waits without blocking the thread.
    pub async fn run_async(&self, write: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let (done, finished) = oneshot::channel::<()>();
        self.queue(move || {
            write();
            drop(done);
        })?;
        let _ = tokio::time::timeout(self.timeout.saturating_sub(self.busy_for()), finished).await;
        Ok(())
    }

    fn queue<T: Send + 'static>(
        &self,
        write: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Receiver<T>> {
        let (done, result) = mpsc::sync_channel(1);
        match self
            .jobs
            .try_send(Box::new(move || drop(done.send(write()))))
        {
            Ok(()) => Ok(result),
            Err(TrySendError::Full(_)) => Err(Stalled.into()),
            Err(TrySendError::Disconnected(_)) => Err(io::Error::other("the writer has stopped")),
        }
    }

    fn wait<T>(&self, result: &Receiver<T>) -> io::Result<T> {
        if self.busy_for() < INLINE_WAIT
            && let Ok(value) = result.recv_timeout(INLINE_WAIT)
        {
            return Ok(value);
        }
        let waited = self.waiters.run(|| self.wait_up_to(result, self.timeout));
        waited.unwrap_or_else(|_| self.wait_up_to(result, self.timeout.min(CROWDED_TIMEOUT)))
    }

    /// Waits for `result` until a single write has taken `timeout`.
    fn wait_up_to<T>(&self, result: &Receiver<T>, timeout: Duration) -> io::Result<T> {
        loop {
            let remaining = timeout.saturating_sub(self.busy_for());
            match result.recv_timeout(remaining) {
                Err(RecvTimeoutError::Timeout) if remaining.is_zero() => return Err(Stalled.into()),
                Err(RecvTimeoutError::Timeout) => {}
                received => return received.map_err(io::Error::other),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::tasks::Tasks;

    /// Makes `writer` hang until the returned sender is dropped.
    fn hang(writer: &WriterThread) -> mpsc::Sender<()> {
        let (thaw, thawed) = mpsc::channel();
        let hung = writer.run(move || thawed.recv().or(Ok(())));
        assert!(Stalled::is(&hung.unwrap_err()));
        thaw
    }

    #[test]
    fn hung_writer_rejects_writes_and_bounds_its_queue() {
        let writer = WriterThread::start("test", Duration::from_millis(50)).unwrap();
        let thaw = hang(&writer);
        let (written, order) = mpsc::channel();
        let rejected = written.clone();
        let write = move || rejected.send(usize::MAX).map_err(io::Error::other);
        assert!(writer.run(write).is_err());
        for n in 0..=MAX_QUEUED_WRITES {
            let written = written.clone();
            let queued = writer.run_eventually(move || written.send(n).unwrap());
            assert_eq!(queued.is_ok(), n < MAX_QUEUED_WRITES);
        }
        may_block(|| writer.run(|| Ok(()))).unwrap();
        drop((thaw, written));
        assert!(order.iter().eq(0..MAX_QUEUED_WRITES));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn waiters_are_limited_and_leave_the_worker_free() {
        let (tasks, waiters) = (Tasks::new(), Arc::new(Waiters::default()));
        let (entered, mut entries) = tokio::sync::mpsc::channel(MAX_WAITERS);
        let mut thaws = Vec::new();
        for _ in 0..MAX_WAITERS {
            let (thaw, thawed) = mpsc::channel::<()>();
            thaws.push(thaw);
            let (waiters, entered) = (waiters.clone(), entered.clone());
            tasks.spawn(async move {
                let hang = || (entered.try_send(()), thawed.recv());
                waiters.run(hang).is_ok()
            });
            entries.recv().await.unwrap();
        }
        let crowded = waiters.clone();
        let rejected = tasks.spawn(async move { crowded.run(|| ()).is_err() });
        assert!(rejected.await.unwrap());
        drop(thaws);
        tasks.stop_and_wait().await;
        waiters.run(|| ()).unwrap();
    }
}
