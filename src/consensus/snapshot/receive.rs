//! Stores an incoming snapshot in a partial file, so that its transfer can resume after a broken
//! stream or a restart.
//!
//! There is at most one partial file, and one stream that writes to it. Its name identifies the
//! sender's file, so bytes of different snapshots are never mixed. It is verified in full before it
//! is used, so data lost in a power cut only costs another transfer.

use std::fs::File;
use std::io;
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::consensus::snapshot::file::{PARTIAL_EXTENSION, SnapshotFile};
use crate::consensus::snapshot::progress::RecentRate;
use crate::consensus::snapshot::{content, file};
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::state::v1 as pb;
use crate::util::durability;
use crate::util::durability::WriteKind;
use crate::util::locks::Locked;
use crate::util::telemetry::Metrics;

/// A partial file that has been idle this long belongs to a snapshot that no sender has any more.
const MAX_PARTIAL_AGE: Duration = Duration::from_secs(24 * 3600);
/// Progress is no longer reported after this long without data. A sender retries sooner, unless it
/// has switched to sending log entries.
const PROGRESS_EXPIRY: Duration = Duration::from_secs(60);
/// How long a stream waits for the previous one to stop. It stops promptly unless it is installing.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Manages the partial file and the progress of the incoming snapshot.
pub struct SnapshotReceiver {
    dir: PathBuf,
    /// Cancels the stream that is currently receiving.
    stop: Mutex<CancellationToken>,
    /// Held by the stream that may write.
    write_lock: Arc<tokio::sync::Mutex<()>>,
    progress: Mutex<Option<Progress>>,
    metrics: Metrics,
}

struct Progress {
    /// When data last arrived.
    updated_at: Instant,
    received_bytes: u64,
    /// The size of the snapshot in bytes, or 0 if it is unknown.
    total: u64,
    rate: RecentRate,
}

/// The exclusive right to write the partial file.
#[derive(Clone)]
pub struct WritePermit {
    /// Canceled when a newer stream wants the permit.
    pub stop: CancellationToken,
    _guard: Arc<OwnedMutexGuard<()>>,
}

/// An open partial file.
pub struct PartialSnapshot {
    file: File,
    path: PathBuf,
    received_bytes: u64,
    /// Holds the permit, because a blocking write can outlive the stream that started it.
    _permit: WritePermit,
}

impl SnapshotReceiver {
    pub fn new(dir: &Path, metrics: Metrics) -> SnapshotReceiver {
        SnapshotReceiver {
            dir: dir.to_owned(),
            stop: Mutex::default(),
            write_lock: Arc::default(),
            progress: Mutex::default(),
            metrics,
        }
    }

    /// Cancels the previous stream, whose connection may be dead, and waits for its permit. Returns
    /// `None` if that stream is still installing its snapshot.
    pub async fn acquire_permit(&self) -> Option<WritePermit> {
        self.stop().cancel();
        let guard = tokio::time::timeout(PERMIT_TIMEOUT, self.write_lock.clone().lock_owned());
        let guard = guard.await.ok()?;
        let stop = CancellationToken::new();
        *self.stop() = stop.clone();
        Some(WritePermit {
            stop,
            _guard: Arc::new(guard),
        })
    }

    fn stop(&self) -> MutexGuard<'_, CancellationToken> {
        self.stop.locked()
    }

    fn progress(&self) -> MutexGuard<'_, Option<Progress>> {
        self.progress.locked()
    }

    /// Returns the path of the partial file for a snapshot.
    pub fn path(&self, applied: &pb::Applied, id: Option<&peer::SnapshotId>) -> PathBuf {
        let name = file::name(applied);
        // A transfer without a file ID is never resumed.
        let suffix = id.map_or("whole".to_owned(), |id| hex::encode(&id.digest));
        self.dir
            .join(format!("{name}-{suffix}.{PARTIAL_EXTENSION}"))
    }

    /// Returns how many bytes the partial file at `path` already has.
    pub fn received_len(&self, path: &Path) -> io::Result<u64> {
        match std::fs::metadata(path) {
            Ok(file) => Ok(file.len()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Opens the partial file at `path`, truncates it to `offset`, and deletes all other partial
    /// files. Fails with `StorageFull` unless the volume can hold both the rest of the snapshot and
    /// the next snapshot that this node will write.
    pub fn open(
        &self,
        permit: WritePermit,
        path: &Path,
        offset: u64,
        total: u64,
    ) -> io::Result<PartialSnapshot> {
        for other in partial_files(&self.dir)? {
            if other != path {
                std::fs::remove_file(other)?;
            }
        }
        let needed_bytes = total.saturating_sub(offset).saturating_add(total);
        durability::check_free_space_for(&self.dir, WriteKind::Manifests, needed_bytes)?;
        let mut file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path)?;
        if file.metadata()?.len() < offset {
            return Err(io::Error::other(
                "the partial snapshot is shorter than the sender's resume offset",
            ));
        }
        file.set_len(offset)?;
        file.seek(SeekFrom::Start(offset))?;
        let (updated_at, mut rate) = (Instant::now(), RecentRate::default());
        rate.record(updated_at, offset);
        *self.progress() = Some(Progress {
            updated_at,
            received_bytes: offset,
            total,
            rate,
        });
        Ok(PartialSnapshot {
            file,
            path: path.to_owned(),
            received_bytes: offset,
            _permit: permit,
        })
    }

    /// Updates the metrics and the progress after `bytes` were written to `part`.
    pub fn record_received(&self, part: &PartialSnapshot, bytes: usize) {
        self.metrics.snapshot_bytes_received.inc_by(bytes as u64);
        if let Some(progress) = self.progress().as_mut() {
            (progress.updated_at, progress.received_bytes) = (Instant::now(), part.received_bytes);
            progress
                .rate
                .record(progress.updated_at, part.received_bytes);
        }
    }

    /// Clears the progress, after the snapshot was installed or rejected.
    pub fn clear_progress(&self) {
        *self.progress() = None;
    }

    /// Returns the progress of a transfer that is running, about to resume, or being installed.
    pub fn progress_report(&self) -> Option<peer::SnapshotProgress> {
        let progress = self.progress();
        let progress = progress.as_ref().filter(|progress| {
            progress.is_complete() || progress.updated_at.elapsed() < PROGRESS_EXPIRY
        })?;
        Some(peer::SnapshotProgress {
            done_bytes: progress.received_bytes,
            total_bytes: progress.total,
            bytes_per_second: progress
                .rate
                .per_second(Instant::now(), progress.received_bytes),
        })
    }
}

impl Progress {
    /// Returns whether all bytes have arrived. The installation that follows has no time limit.
    fn is_complete(&self) -> bool {
        self.total > 0 && self.received_bytes == self.total
    }
}

impl PartialSnapshot {
    pub fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.file.write_all(chunk)?;
        self.received_bytes += chunk.len() as u64;
        Ok(())
    }

    /// Returns the number of bytes received so far.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Verifies and indexes the file, and deletes it if it is invalid. This must happen before
    /// installation, where openraft treats any error as fatal.
    ///
    /// The file keeps its partial name until it is installed. Otherwise, a restart could load it
    /// although the log does not match it yet.
    pub fn finish(self) -> io::Result<SnapshotFile> {
        let received = SnapshotFile {
            path: self.path.clone(),
        };
        if let Err(error) = content::index(&received, &received.sidecar()) {
            std::fs::remove_file(&self.path)?;
            return Err(error);
        }
        Ok(received)
    }
}

/// Returns the paths of the partial files in `dir`.
fn partial_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    file::paths_with_extension(dir, PARTIAL_EXTENSION)
}

/// Deletes partial files that will never be resumed, because they are already applied or too old.
pub fn sweep(dir: &Path, applied: &pb::Applied) -> io::Result<()> {
    let applied = file::name(applied);
    for path in partial_files(dir)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let modified = std::fs::metadata(&path)?.modified()?;
        let age = SystemTime::now().duration_since(modified);
        let is_applied = *name < *applied || name.starts_with(&applied);
        if is_applied || age.is_ok_and(|age| age > MAX_PARTIAL_AGE) {
            std::fs::remove_file(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(index: u64) -> pb::Applied {
        pb::Applied {
            last: Some(pb::LogId {
                term: 1,
                node: 1,
                index,
            }),
            ..Default::default()
        }
    }

    fn id(digest: u8) -> Option<peer::SnapshotId> {
        Some(peer::SnapshotId {
            digest: vec![digest; 32].into(),
            length: 6,
        })
    }

    /// Returns a receiver in a new directory, and the path of its partial file for entry 7.
    fn new_receiver() -> (tempfile::TempDir, SnapshotReceiver, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let receiver = SnapshotReceiver::new(dir.path(), Metrics::new());
        let path = receiver.path(&applied(7), id(1).as_ref());
        (dir, receiver, path)
    }

    fn permit(receiver: &SnapshotReceiver) -> WritePermit {
        let guard = receiver.write_lock.clone().try_lock_owned().unwrap();
        WritePermit {
            stop: CancellationToken::new(),
            _guard: Arc::new(guard),
        }
    }

    #[test]
    fn resumes_transfer_after_restart() {
        let (dir, receiver, path) = new_receiver();
        assert_eq!(receiver.received_len(&path).unwrap(), 0);
        let mut part = receiver.open(permit(&receiver), &path, 0, 6).unwrap();
        part.write(b"abcd").unwrap();
        receiver.record_received(&part, 4);
        assert_eq!(receiver.progress_report().unwrap().done_bytes, 4);
        drop((part, receiver));

        let restarted = SnapshotReceiver::new(dir.path(), Metrics::new());
        sweep(dir.path(), &applied(3)).unwrap();
        assert_eq!(restarted.path(&applied(7), id(1).as_ref()), path);
        assert_eq!(restarted.received_len(&path).unwrap(), 4);
        // The sender may resume from an earlier offset.
        let mut part = restarted.open(permit(&restarted), &path, 3, 6).unwrap();
        part.write(b"DEF").unwrap();
        assert_eq!(part.received_bytes(), 6);
        assert_eq!(std::fs::read(&path).unwrap(), b"abcDEF");
    }

    #[test]
    fn rejects_offset_past_received_bytes() {
        let (_dir, receiver, path) = new_receiver();
        assert!(receiver.open(permit(&receiver), &path, 1, 6).is_err());
    }

    #[test]
    fn new_snapshot_replaces_partial_file() {
        let (dir, receiver, _) = new_receiver();
        let path_of = |index, digest| receiver.path(&applied(index), id(digest).as_ref());
        for (index, digest) in [(7, 1), (7, 2), (8, 2)] {
            let path = path_of(index, digest);
            let mut part = receiver.open(permit(&receiver), &path, 0, 6).unwrap();
            part.write(b"ab").unwrap();
            assert_eq!(partial_files(dir.path()).unwrap(), [path]);
        }
        assert_eq!(receiver.received_len(&path_of(7, 1)).unwrap(), 0);
        let unnamed = receiver.path(&applied(8), None);
        assert_ne!(unnamed, path_of(8, 2));
    }

    #[test]
    fn sweeps_obsolete_partial_files() {
        let (dir, receiver, path) = new_receiver();
        drop(receiver.open(permit(&receiver), &path, 0, 6).unwrap());
        sweep(dir.path(), &applied(6)).unwrap();
        assert!(path.exists());
        sweep(dir.path(), &applied(7)).unwrap();
        assert!(!path.exists(), "already applied");
        drop(receiver.open(permit(&receiver), &path, 0, 6).unwrap());
        let old = SystemTime::now() - MAX_PARTIAL_AGE * 2;
        let file = File::options().write(true).open(&path).unwrap();
        file.set_modified(old).unwrap();
        sweep(dir.path(), &applied(6)).unwrap();
        assert!(!path.exists(), "too old");
    }

    #[test]
    fn deletes_invalid_snapshot() {
        let (dir, receiver, path) = new_receiver();
        let mut part = receiver.open(permit(&receiver), &path, 0, 6).unwrap();
        part.write(b"abcdef").unwrap();
        assert!(part.finish().is_err());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn new_stream_cancels_stalled_stream() {
        let (_dir, receiver, _) = new_receiver();
        let first = receiver.acquire_permit().await.unwrap();
        let stalled = async move {
            let held = first;
            held.stop.cancelled().await;
        };
        let (second, ()) = tokio::join!(receiver.acquire_permit(), stalled);
        assert!(second.is_some());
    }
}
