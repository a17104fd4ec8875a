//! Detects a volume whose writes hang or fail, and keeps hung writes away from the rest of the node.
//!
//! A probe thread syncs small files, one at a time. A watchdog thread reports a stall when
//! nothing has made progress for several seconds: no probe, no other synced write, and no write of
//! any process to the block device. A busy volume therefore does not count as stalled, and neither
//! does a full one. The watchdog counts its own ticks instead of reading a clock, so the time for
//! which the process was paused does not count.
//!
//! A volume that is no longer mounted, or whose probes keep failing, counts as stalled too, because
//! it must be avoided in the same ways and may return with its data.
//!
//! A hung system call cannot be canceled. The threads are therefore never joined, and the number of
//! writes in Tokio's blocking pool is limited, so that threads remain for reads.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, mpsc};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::util::durability;
use crate::util::locks::{Locked, unpoisoned};
use crate::util::loops::spawn_thread;
use crate::util::tasks::{Tasks, join_error};
use crate::util::volume_probe::{FailingDirectory, Layout, Probes, is_shortage, is_storage_error};

const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The number of ticks between two probes (2 s).
const PROBE_TICKS: u32 = 8;
/// The number of ticks without progress after which the volume is stalled (9 s). The last progress
/// can precede the stall by one probe interval.
const STALL_TICKS: u32 = 36;
/// A quarter of Tokio's blocking pool.
const MAX_CONCURRENT_WRITES: usize = 128;

type Cleanup = Box<dyn FnOnce() + Send>;

/// The error of an operation that needs a stalled volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this region's disk is stalled, failing or unmounted, and completes no writes; try again, or use another region"
)]
pub struct Stalled;

/// The error of one operation on a volume that may be failing. Callers handle it like a stall.
#[derive(Debug, thiserror::Error)]
#[error("this region's disk returned an error: {0}; try again, or use another region")]
struct VolumeError(io::Error);

impl Stalled {
    /// Returns whether `error` was converted from [`Stalled`], or from an error of the volume.
    pub fn is(error: &io::Error) -> bool {
        let inner = error.get_ref();
        inner.is_some_and(|inner| inner.is::<Stalled>() || inner.is::<VolumeError>())
    }
}

/// Returns whether an operation failed because its volume is full, stalled or returns errors.
pub(crate) fn is_unusable(error: &io::Error) -> bool {
    durability::is_full(error) || Stalled::is(error) || is_storage_error(error)
}

impl From<Stalled> for io::Error {
    fn from(stalled: Stalled) -> io::Error {
        io::Error::new(io::ErrorKind::ResourceBusy, stalled)
    }
}

/// The write health of the volume that contains a directory. Cheap to clone. The default value is
/// not monitored, and never stalls.
#[derive(Clone, Default)]
pub struct Volume {
    shared: Arc<Shared>,
}

struct Shared {
    probes: Probes,
    is_stalled: watch::Sender<bool>,
    is_absent: AtomicBool,
    completed_syncs: AtomicU64,
    space: Mutex<Option<(u64, u64)>>,
    write_permits: Arc<Semaphore>,
    /// The queue of the cleanup thread, once the volume is monitored. Only writes create files to
    /// clean up, so the queue stops growing when writes stall.
    cleanups: OnceLock<mpsc::Sender<Cleanup>>,
    simulated_until: Mutex<Option<Instant>>,
    simulation_changed: Condvar,
}

impl Default for Shared {
    fn default() -> Shared {
        Shared {
            probes: Probes::default(),
            is_stalled: watch::Sender::new(false),
            is_absent: AtomicBool::new(false),
            completed_syncs: AtomicU64::new(0),
            space: Mutex::default(),
            write_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_WRITES)),
            cleanups: OnceLock::new(),
            simulated_until: Mutex::default(),
            simulation_changed: Condvar::new(),
        }
    }
}

impl Volume {
    /// Returns the volume of `dir`, which is not monitored until [`Self::start_monitor`] is called.
    pub fn new(dir: &Path) -> Volume {
        Volume::with_layout(dir, Layout::default())
    }

    /// Like [`Self::new`], for a directory with known entries.
    pub(crate) fn with_layout(dir: &Path, layout: Layout) -> Volume {
        let shared = Arc::new(Shared {
            probes: Probes::new(dir, layout),
            ..Shared::default()
        });
        Volume { shared }
    }

    /// Returns the volume of `dir`, and monitors it until `tasks` stop.
    pub(crate) fn monitor(dir: &Path, tasks: &Tasks) -> Volume {
        let volume = Volume::new(dir);
        volume.start_monitor(tasks);
        volume
    }

    /// Monitors the volume until `tasks` stop. Later calls have no effect.
    pub(crate) fn start_monitor(&self, tasks: &Tasks) {
        self.start_threads(tasks, TICK_INTERVAL);
    }

    /// Like [`Self::start_monitor`], with a tick that tests can shorten.
    pub(crate) fn start_threads(&self, tasks: &Tasks, tick: Duration) {
        let (cleanups, queue) = mpsc::channel::<Cleanup>();
        if self.shared.cleanups.set(cleanups).is_err() {
            return;
        }
        self.measure_space();
        spawn_thread(tasks, "volume-cleanup", move || {
            queue.into_iter().for_each(|cleanup| cleanup());
        });
        // The channel has no buffer, so a probe is requested only while none is outstanding.
        let (probes, requests) = mpsc::sync_channel::<()>(0);
        let volume = self.clone();
        spawn_thread(tasks, "volume-probe", move || {
            for () in requests {
                volume.check_mounted();
                volume.measure_space();
                volume.block_while_simulated();
                // A write that fails does not hang.
                volume.shared.probes.run_round(|| volume.record_progress());
            }
        });
        let (volume, stop) = (self.clone(), tasks.stop_token());
        spawn_thread(tasks, "volume-watchdog", move || {
            volume.run_watchdog(tick, &probes, &stop);
        });
    }

    /// Probes the main directories now. The periodic probes need several seconds to find a failure,
    /// during which a node that has just started would claim to accept writes.
    pub(crate) async fn probe_at_start(&self) {
        let volume = self.clone();
        let probe = move || {
            volume.shared.probes.run_until_decided();
            if volume.failing_directory().is_some() {
                volume.set_stalled(true);
            }
            Ok(())
        };
        // This fails only if the volume is stalled, which the watchdog has then reported.
        let _ = self.guarded_write(probe).await;
    }

    fn run_watchdog(
        &self,
        tick: Duration,
        probes: &mpsc::SyncSender<()>,
        stop: &CancellationToken,
    ) {
        let device_stats = device_stats_path(self.path());
        let mut watchdog = Watchdog::default();
        for is_probe_due in (0..PROBE_TICKS).map(|tick| tick == 0).cycle() {
            thread::park_timeout(tick);
            if stop.is_cancelled() {
                break;
            }
            if is_probe_due {
                let _ = probes.try_send(());
            }
            // A simulated stall does not stop other users of the device.
            let stats = device_stats.as_deref().filter(|_| !self.is_simulating());
            let syncs = self.shared.completed_syncs.load(Ordering::Relaxed);
            let is_hung = watchdog.tick(syncs, stats.and_then(sectors_written));
            self.set_stalled(is_hung || self.is_absent() || self.failing_directory().is_some());
        }
        // Shutdown waits for tasks that write.
        self.simulate_stall(None);
    }

    fn set_stalled(&self, is_stalled: bool) {
        if self.is_stalled() == is_stalled {
            return;
        }
        self.shared.is_stalled.send_replace(is_stalled);
        let path = self.path().display();
        if is_stalled && self.is_absent() {
            tracing::warn!(%path, "volume is missing: its directory is empty; mount the volume again");
        } else if let Some(FailingDirectory { path, error }) = self.failing_directory() {
            tracing::warn!(path = %path.display(), error, "volume is failing: its probes return errors; check the disk, its mount and its permissions");
        } else if is_stalled {
            tracing::warn!(%path, "volume is stalled: writes do not complete; check the disk");
        } else {
            tracing::warn!(%path, "volume has recovered: writes complete again");
        }
    }

    /// Returns the monitored directory.
    pub fn path(&self) -> &Path {
        &self.shared.probes.root
    }

    /// Returns whether writes to the volume currently hang or keep failing, or it is unmounted.
    pub(crate) fn is_stalled(&self) -> bool {
        *self.shared.is_stalled.borrow()
    }

    /// Returns whether the last check found the volume unmounted.
    pub(crate) fn is_absent(&self) -> bool {
        self.shared.is_absent.load(Ordering::Relaxed)
    }

    /// Returns whether the volume is certainly mounted now. Blocks.
    pub(crate) fn check_mounted(&self) -> bool {
        let landmarks = self.shared.probes.layout.landmarks;
        let (mut is_mounted, mut is_unreadable) = (landmarks.is_empty(), false);
        for name in landmarks {
            match self.path().join(name).try_exists() {
                Ok(true) => {
                    is_mounted = true;
                    break;
                }
                Ok(false) => {}
                // The probes report this error.
                Err(_) => is_unreadable = true,
            }
        }
        let is_absent = !is_mounted && !is_unreadable;
        self.shared.is_absent.store(is_absent, Ordering::Relaxed);
        is_mounted
    }

    /// Returns a directory whose probes keep failing, if there is one.
    pub(crate) fn failing_directory(&self) -> Option<FailingDirectory> {
        self.shared.probes.failing()
    }

    /// Handles the `error` of an operation in `dir`. If the volume may have caused it, has `dir`
    /// probed, and returns an error that [`Stalled::is`] accepts. Otherwise returns `error`.
    pub(crate) fn observe_error(&self, dir: &Path, error: io::Error) -> io::Error {
        if !is_storage_error(&error) {
            return error;
        }
        if self.shared.probes.watch(dir) && !self.is_stalled() {
            tracing::warn!(path = %dir.display(), %error, "failed to use a directory; probing it");
        }
        io::Error::new(io::ErrorKind::ResourceBusy, VolumeError(error))
    }

    /// Probes `dir` now, and fails if the volume does. Blocks.
    pub(crate) fn check_directory(&self, dir: &Path) -> io::Result<()> {
        match self.shared.probes.probe_content(dir, false) {
            Err(error) if is_shortage(&error) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Fails if the volume is stalled.
    pub fn check(&self) -> Result<(), Stalled> {
        if self.is_stalled() {
            return Err(Stalled);
        }
        Ok(())
    }

    /// Completes as soon as the volume is stalled.
    pub(crate) async fn wait_until_stalled(&self) {
        self.wait_for(true).await;
    }

    /// Completes as soon as the volume is not stalled.
    pub async fn wait_until_writable(&self) {
        self.wait_for(false).await;
    }

    async fn wait_for(&self, is_stalled: bool) {
        let mut state = self.shared.is_stalled.subscribe();
        // The channel cannot close, because `self` owns its sender.
        let _ = state.wait_for(|state| *state == is_stalled).await;
    }

    /// Runs `work`, but fails immediately if the volume is stalled, or as soon as it stalls. A write
    /// that `work` has started can still complete later.
    pub async fn guard<T>(&self, work: impl Future<Output = T>) -> Result<T, Stalled> {
        tokio::select! {
            biased;
            () = self.wait_until_stalled() => Err(Stalled),
            output = work => Ok(output),
        }
    }

    /// Runs `work`, which writes to the volume, on a blocking thread.
    ///
    /// Fails with [`Stalled`] if the volume stalls before the write starts. A write that has
    /// started is awaited however long it hangs, so that the caller's locks keep protecting it.
    pub async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let write = self.write_permit().await?.spawn(work);
        write.await.map_err(join_error)?
    }

    /// Like [`Self::write`], but also fails if the volume stalls during the write, which then
    /// completes unobserved. `work` must own the locks that protect it.
    pub(crate) async fn guarded_write<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.guard(self.write(work)).await?
    }

    /// Waits until a thread is available for a write. Fails if the volume stalls first.
    pub(crate) async fn write_permit(&self) -> Result<WritePermit, Stalled> {
        let permit = self.shared.write_permits.clone().acquire_owned();
        let permit = self.guard(permit).await?;
        Ok(WritePermit {
            permit: permit.expect("the semaphore is never closed"),
            volume: self.clone(),
        })
    }

    /// Returns the total and free bytes of the volume as of the last probe, without a system call.
    /// Returns `None` if the volume is not monitored, or if they could not be read.
    pub fn space(&self) -> Option<(u64, u64)> {
        *self.shared.space.locked()
    }

    fn measure_space(&self) {
        let space = durability::volume_space(self.path()).ok();
        *self.shared.space.locked() = space;
    }

    /// Runs `work`, such as deleting a temporary file, on the volume's cleanup thread. If the volume
    /// is not monitored, runs it on this thread.
    pub(crate) fn clean_up(&self, work: impl FnOnce() + Send + 'static) {
        match self.shared.cleanups.get() {
            Some(cleanups) => drop(cleanups.send(Box::new(work))),
            None => work(),
        }
    }

    /// Records that a sync has completed, which shows that a slow volume is busy and not stalled.
    pub(crate) fn record_progress(&self) {
        self.shared.completed_syncs.fetch_add(1, Ordering::Relaxed);
    }

    /// Makes writes and probes wait until the given time, for a drill. `None` ends the simulation.
    pub(crate) fn simulate_stall(&self, until: Option<tokio::time::Instant>) {
        *self.simulated_until() = until.map(tokio::time::Instant::into_std);
        self.shared.simulation_changed.notify_all();
    }

    /// Blocks this thread during a simulated stall. Call it before a write that does not use
    /// [`Self::write`].
    pub(crate) fn block_while_simulated(&self) {
        let mut until = self.simulated_until();
        while let Some(remaining) = until.and_then(|at| at.checked_duration_since(Instant::now())) {
            let waited = self
                .shared
                .simulation_changed
                .wait_timeout(until, remaining);
            until = unpoisoned(waited).0;
        }
    }

    fn is_simulating(&self) -> bool {
        let until = *self.simulated_until();
        until.is_some_and(|until| Instant::now() < until)
    }

    fn simulated_until(&self) -> MutexGuard<'_, Option<Instant>> {
        let until = &self.shared.simulated_until;
        until.locked()
    }
}

/// The right to occupy one blocking thread with a write.
pub struct WritePermit {
    permit: OwnedSemaphorePermit,
    volume: Volume,
}

impl WritePermit {
    /// Starts `work` on a blocking thread.
    pub fn spawn<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        // Boxed, so that Tokio's task code is not monomorphized for every closure.
        let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
        tokio::task::spawn_blocking(move || {
            let _permit = self.permit;
            self.volume.block_while_simulated();
            work()
        })
    }
}

/// Counts the ticks since a volume last made progress.
#[derive(Default)]
struct Watchdog {
    syncs: u64,
    sectors: Option<u64>,
    idle_ticks: u32,
}

impl Watchdog {
    /// Takes the number of completed syncs and, if known, of sectors written to the device. Returns
    /// whether the volume is stalled.
    fn tick(&mut self, syncs: u64, sectors: Option<u64>) -> bool {
        let is_device_busy = sectors.zip(self.sectors).is_some_and(|(a, b)| a != b);
        // Only a write of this process ends a stall.
        let has_progress = syncs != self.syncs || (is_device_busy && self.idle_ticks < STALL_TICKS);
        self.idle_ticks = match has_progress {
            true => 0,
            false => self.idle_ticks.saturating_add(1),
        };
        (self.syncs, self.sectors) = (syncs, sectors);
        self.idle_ticks >= STALL_TICKS
    }
}

/// Returns the path of the kernel's I/O statistics for the block device of `dir`. The file does not
/// exist for network and virtual file systems.
fn device_stats_path(dir: &Path) -> Option<PathBuf> {
    let device = fs::metadata(dir).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    Some(format!("/sys/dev/block/{major}:{minor}/stat").into())
}

fn sectors_written(stats: &Path) -> Option<u64> {
    let stats = fs::read_to_string(stats).ok()?;
    stats.split_whitespace().nth(6)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::future::join_all;
    use tokio::time::timeout;

    use super::*;

    const TEST_TICK: Duration = Duration::from_millis(20);
    const TIMEOUT: Duration = Duration::from_secs(60);

    fn stalling_volume(dir: &Path, tasks: &Tasks) -> Volume {
        let volume = Volume::new(dir);
        volume.simulate_stall(Some(tokio::time::Instant::now() + TIMEOUT * 2));
        volume.start_threads(tasks, TEST_TICK);
        volume
    }

    #[test]
    fn only_ticks_without_any_progress_count() {
        let mut watchdog = Watchdog::default();
        for n in 1..200 {
            assert!(!watchdog.tick(n, None), "syncs complete");
        }
        for n in 1..200 {
            assert!(!watchdog.tick(199, Some(n)), "the device is busy");
        }
        for _ in 1..STALL_TICKS {
            assert!(!watchdog.tick(199, Some(199)));
        }
        assert!(watchdog.tick(199, Some(199)));
        assert!(watchdog.tick(199, Some(200)), "no own write has completed");
        assert!(!watchdog.tick(200, Some(200)));
    }

    #[tokio::test]
    async fn stall_fails_guarded_work_and_ends_by_itself() {
        let (dir, tasks) = (tempfile::tempdir().unwrap(), Tasks::new());
        let volume = stalling_volume(dir.path(), &tasks);
        let hung = volume.write_permit().await.unwrap().spawn(|| 7);
        let guarded = volume.guarded_write(|| Ok(()));
        assert!(timeout(TIMEOUT, guarded).await.unwrap().is_err());
        assert_eq!(volume.guard(async {}).await, Err(Stalled));
        assert!(Stalled::is(&volume.write(|| Ok(())).await.unwrap_err()));

        volume.simulate_stall(Some(tokio::time::Instant::now() + TEST_TICK));
        assert_eq!(hung.await.unwrap(), 7);
        timeout(TIMEOUT, volume.wait_until_writable())
            .await
            .unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        tasks.stop_and_wait().await;
    }

    #[tokio::test]
    async fn hung_writes_occupy_a_limited_number_of_threads_until_shutdown() {
        let (dir, tasks) = (tempfile::tempdir().unwrap(), Tasks::new());
        let volume = stalling_volume(dir.path(), &tasks);
        let completed = Arc::new(AtomicUsize::new(0));
        let writes = (0..2 * MAX_CONCURRENT_WRITES).map(|_| async {
            let (completed, permit) = (completed.clone(), volume.write_permit().await.ok()?);
            Some(permit.spawn(move || completed.fetch_add(1, Ordering::Relaxed)))
        });
        let started = join_all(writes).await;
        assert_eq!(completed.load(Ordering::Relaxed), 0);
        tasks.stop_and_wait().await;
        let finished = timeout(TIMEOUT, join_all(started.into_iter().flatten())).await;
        assert_eq!(finished.unwrap().len(), MAX_CONCURRENT_WRITES);
    }

    #[tokio::test]
    async fn directory_that_has_yet_to_be_created_is_not_stalled() {
        let tasks = Tasks::new();
        let volume = Volume::new(Path::new("/no/such/directory"));
        volume.start_threads(&tasks, TEST_TICK);
        let stalled = timeout(TEST_TICK * STALL_TICKS * 2, volume.wait_until_stalled());
        assert!(stalled.await.is_err());
        tasks.stop_and_wait().await;
    }
}
