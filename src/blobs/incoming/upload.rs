//! Writes an incoming blob to a staging file. The data is hashed and checksummed on blocking
//! threads as it arrives, and can be read while the file grows.
//!
//! Only [`Upload::finish`] creates a [`Staged`] blob, and the store accepts nothing else. Data is
//! therefore stored under a digest only after this node has computed that digest (F2).

use std::fs::File;
use std::io;
use std::io::{Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::{SemaphorePermit, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::blobs::disk::checksums;
use crate::blobs::disk::checksums::Checksums;
use crate::blobs::disk::open_file::OpenFile;
use crate::blobs::disk::space::SpaceManager;
use crate::blobs::incoming::upload_reader::{Progress, UploadReader};
use crate::flow::push_pacing;
use crate::flow::transfer_budget::{Reservation, SMALL_BYTES, TRANSFERS};
use crate::model::fault::Fault;
use crate::model::oci::{Algorithm, Digest, Hasher};
use crate::util::durability;
use crate::util::durability::sync_parent;
use crate::util::tasks::blocking;
use crate::util::volume::WritePermit;

/// Appended data is buffered up to this size, or to a small one if the transfer budget is used up.
/// One more batch may be in the middle of being written.
const BATCH_BYTES: usize = 1 << 20;
/// An incomplete batch is written after this time, so that a slow or paused client holds no buffer.
const MAX_BATCH_AGE: Duration = Duration::from_secs(1);
/// A batch up to this size is hashed by the thread that writes it, which is faster than waking a
/// second thread.
const MAX_SINGLE_THREAD_BYTES: usize = 32 << 10;
/// A background sync starts after this many new bytes, so that neither the final sync of a large
/// upload nor unrelated syncs have to wait for all of its data.
pub(in crate::blobs) const SYNC_INTERVAL_BYTES: u64 = 16 << 20;

/// A staging file that is being written. Dropping the upload without finishing or parking it
/// deletes the file in the background, unless `Upload::keep_on_drop` was called.
///
/// When the volume stalls, calls fail with `ResourceBusy`. The upload can continue after the stall.
pub struct Upload {
    /// `None` once the upload has been finished or parked.
    path: Option<PathBuf>,
    is_kept_on_drop: bool,
    /// Whether the file's directory entry has been synced.
    is_dir_synced: bool,
    file: Arc<OpenFile>,
    /// Accepted data that has not been handed to a write task yet.
    pending: Vec<Bytes>,
    pending_len: usize,
    /// When the first of `pending` arrived.
    pending_since: Instant,
    /// Permits `pending` to grow to a large batch.
    reservation: Option<Reservation>,
    /// Bytes accepted since the last free space check, including small appends that were flushed.
    bytes_since_space_check: usize,
    /// `None` while the write task owns the state, and after a write has failed.
    state: Option<WriterState>,
    writing: Option<JoinHandle<io::Result<WriterState>>>,
    /// The latest background sync. It is never awaited, and ends on its own.
    syncing: Option<JoinHandle<()>>,
    /// The number of bytes that background syncs cover, including one in progress.
    synced: u64,
    accepted: u64,
    progress: watch::Sender<Progress>,
    space: SpaceManager,
}

/// The state that moves into the blocking task for each write.
struct WriterState {
    file: Arc<OpenFile>,
    written: u64,
    hashers: Hashers,
}

/// The running digest and block checksums of an upload.
pub(in crate::blobs) struct Hashers {
    hasher: Hasher,
    checksums: Checksums,
}

impl Hashers {
    pub fn new(algorithm: Algorithm) -> Hashers {
        Hashers {
            hasher: Hasher::new(algorithm),
            checksums: Checksums::default(),
        }
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.checksums.update(bytes);
    }

    /// Hashes `file` from its current position to the end. Also returns the number of bytes read.
    pub fn read(file: &File, algorithm: Algorithm) -> io::Result<(Hashers, u64)> {
        let (hasher, checksums, len) = checksums::hash_file(file, algorithm)?;
        Ok((Hashers { hasher, checksums }, len))
    }
}

impl WriterState {
    /// Writes and hashes a batch. A large batch uses two threads, because both take significant
    /// time.
    fn write(
        self,
        (chunks, reservation): (Vec<Bytes>, Option<Reservation>),
        permit: WritePermit,
        turn: Option<SemaphorePermit<'static>>,
    ) -> JoinHandle<io::Result<WriterState>> {
        let WriterState {
            file,
            mut written,
            mut hashers,
        } = self;
        let (hash_sender, hash_receiver) = oneshot::channel();
        let to_hash = chunks.clone();
        let hash = move || {
            for chunk in &to_hash {
                hashers.update(chunk);
            }
            drop(turn);
            // The receiver is gone if the write has failed.
            let _ = hash_sender.send(hashers);
        };
        let hash_after_write =
            if chunks.iter().map(Bytes::len).sum::<usize>() > MAX_SINGLE_THREAD_BYTES {
                tokio::task::spawn_blocking(hash);
                None
            } else {
                Some(hash)
            };
        permit.spawn(move || {
            for chunk in &chunks {
                (&**file).write_all(chunk)?;
                written += chunk.len() as u64;
            }
            if let Some(hash) = hash_after_write {
                hash();
            }
            let hashers = hash_receiver.blocking_recv().map_err(io::Error::other)?;
            drop(reservation);
            Ok(WriterState {
                file,
                written,
                hashers,
            })
        })
    }
}

/// A staging file whose digest has been verified. Dropping it without storing it deletes the file,
/// unless `Upload::keep_on_drop` was called.
pub struct Staged {
    digest: Digest,
    path: Option<PathBuf>,
    is_kept_on_drop: bool,
    file: Arc<OpenFile>,
    checksums: Checksums,
    size: u64,
}

/// An error from [`Upload::finish`].
#[derive(Debug, thiserror::Error)]
pub enum FinishError {
    #[error("digest mismatch: expected {expected}, got {actual}")]
    DigestMismatch { expected: Digest, actual: Digest },
    #[error("failed to finalize a staging file")]
    Io(#[from] io::Error),
}

/// Deletes a staging file on the cleanup thread.
fn discard(path: PathBuf, file: &Arc<OpenFile>) {
    let open = file.clone();
    file.volume().clean_up(move || {
        let _ = std::fs::remove_file(path);
        // The last close frees the blocks, so it belongs on this thread too.
        drop(open);
    });
}

pub(super) fn sync_data(file: &File) {
    if let Err(error) = file.sync_data() {
        durability::abort_on_sync_failure("upload", &error);
    }
}

impl Upload {
    pub(in crate::blobs) fn new(
        path: PathBuf,
        file: File,
        len: u64,
        hashers: Hashers,
        space: SpaceManager,
    ) -> Upload {
        let file = Arc::new(OpenFile::new(file, space.volume()));
        let state = WriterState {
            file: file.clone(),
            written: len,
            hashers,
        };
        Upload {
            path: Some(path),
            is_kept_on_drop: false,
            is_dir_synced: false,
            file,
            pending: Vec::new(),
            pending_len: 0,
            pending_since: Instant::now(),
            reservation: None,
            bytes_since_space_check: 0,
            state: Some(state),
            writing: None,
            syncing: None,
            synced: len,
            accepted: len,
            progress: watch::Sender::new(Progress::Growing { len }),
            space,
        }
    }

    pub(in crate::blobs) fn file(&self) -> &Arc<OpenFile> {
        &self.file
    }

    /// Records that `len` bytes with the given hash state were written directly to the file of an
    /// empty upload. The upload can then only be finished.
    pub(super) fn set_content(&mut self, len: u64, hashers: Hashers) {
        self.accepted = len;
        self.state = Some(WriterState {
            file: self.file.clone(),
            written: len,
            hashers,
        });
    }

    /// Leaves the file in staging when this upload or its [`Staged`] blob is dropped, as happens at
    /// shutdown. The caller becomes responsible for discarding the file.
    pub(crate) fn keep_on_drop(&mut self) {
        self.is_kept_on_drop = true;
    }

    /// Returns the name of the staging file, by which the upload can be reopened.
    pub fn name(&self) -> String {
        let name = self.path.as_ref().and_then(|path| path.file_name());
        name.map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default()
    }

    /// Returns the number of bytes accepted so far, including buffered ones.
    pub fn len(&self) -> u64 {
        self.accepted
    }

    pub fn is_empty(&self) -> bool {
        self.accepted == 0
    }

    /// Appends `bytes`, and waits only if a batch is full while the previous one is still being
    /// written. After `StorageFull`, the bytes have been accepted and the upload can continue.
    pub async fn append(&mut self, bytes: Bytes) -> io::Result<()> {
        self.file.volume().check()?;
        if self.pending_len == 0 {
            self.pending_since = Instant::now();
        }
        self.accepted += bytes.len() as u64;
        self.pending_len += bytes.len();
        self.bytes_since_space_check += bytes.len();
        self.pending.push(bytes);
        if self.bytes_since_space_check >= BATCH_BYTES
            && let Some(path) = &self.path
        {
            self.space.ensure(path, 0).await?;
            self.bytes_since_space_check = 0;
        }
        if self.is_batch_full() {
            self.wait_for_write().await?;
            self.start_write().await?;
        }
        Ok(())
    }

    /// Returns whether the buffered data must be written now. A small batch may grow only with a
    /// reservation.
    fn is_batch_full(&mut self) -> bool {
        if self.pending_len < SMALL_BYTES as usize {
            return false;
        }
        if self.reservation.is_none() {
            self.reservation = TRANSFERS.batches.try_reserve(BATCH_BYTES as u64);
        }
        self.reservation.is_none() || self.pending_len >= BATCH_BYTES
    }

    /// Waits for the client's `next` data, and meanwhile writes a batch that has become too old.
    pub(crate) async fn wait_for_client<T>(
        &mut self,
        next: impl Future<Output = T>,
    ) -> io::Result<T> {
        let mut next = pin!(next);
        if self.pending_len > 0 {
            match tokio::time::timeout_at(self.pending_since + MAX_BATCH_AGE, &mut next).await {
                Ok(received) => return Ok(received),
                Err(_) => drop(Box::pin(self.flush()).await?),
            }
        }
        Ok(next.await)
    }

    /// Starts writing the buffered data. No other write may be in progress.
    async fn start_write(&mut self) -> io::Result<()> {
        let permit = self.file.volume().write_permit().await?;
        let turn = if self.pending_len > MAX_SINGLE_THREAD_BYTES {
            push_pacing::hashing_turn().await
        } else {
            None
        };
        let batch = (std::mem::take(&mut self.pending), self.reservation.take());
        self.pending_len = 0;
        if let Some(state) = self.state.take() {
            self.writing = Some(state.write(batch, permit, turn));
        }
        Ok(())
    }

    /// Waits for the write in progress, if any. Fails if this or an earlier write has failed.
    async fn wait_for_write(&mut self) -> io::Result<()> {
        // The handle is cleared only after the task has finished. This future may be dropped at any
        // await, and the next request must be able to continue the upload.
        if let Some(writing) = &mut self.writing {
            let written = self.file.volume().guard(writing).await?;
            self.writing = None;
            let state = written.map_err(io::Error::other)??;
            self.progress
                .send_replace(Progress::Growing { len: state.written });
            self.sync_in_background(state.written);
            self.state = Some(state);
        }
        match self.state {
            Some(_) => Ok(()),
            None => Err(io::Error::other("an earlier write to this upload failed")),
        }
    }

    /// Starts a background sync if enough data has been written and none is running.
    fn sync_in_background(&mut self, written: u64) {
        let is_idle = self.syncing.as_ref().is_none_or(JoinHandle::is_finished);
        if is_idle
            && written - self.synced >= SYNC_INTERVAL_BYTES
            && let Some(Ok(permit)) = self.file.volume().write_permit().now_or_never()
        {
            self.synced = written;
            let file = self.file.clone();
            self.syncing = Some(permit.spawn(move || {
                sync_data(&file);
                file.volume().record_progress();
            }));
        }
    }

    /// Writes all accepted data to the file without syncing it, and returns the length.
    pub async fn flush(&mut self) -> io::Result<u64> {
        self.wait_for_write().await?;
        if self.pending_len > 0 {
            self.start_write().await?;
            self.wait_for_write().await?;
        }
        Ok(self.accepted)
    }

    /// Makes all accepted data and the file's directory entry durable, and returns the length.
    pub async fn sync(&mut self) -> io::Result<u64> {
        let len = self.flush().await?;
        let (file, path) = (self.file.clone(), self.path.clone());
        let is_dir_synced = self.is_dir_synced;
        let sync = move || {
            let dir_synced = match path.filter(|_| !is_dir_synced) {
                Some(path) => sync_parent(&path),
                None => Ok(()),
            };
            sync_data(&file);
            if let Err(error) = dir_synced {
                durability::abort_on_sync_failure("upload", &error);
            }
            Ok(())
        };
        self.file.volume().guarded_write(sync).await?;
        self.is_dir_synced = true;
        Ok(len)
    }

    /// Truncates the file to `len` bytes and leaves it in staging, to be reopened later. Readers
    /// see [`Progress::Failed`].
    ///
    /// Waits out a stall, because a late write or truncation would corrupt the reopened upload.
    pub(crate) async fn park(mut self, len: u64) -> io::Result<()> {
        if let Some(writing) = self.writing.take() {
            // A failed write can only have affected data past `len`.
            let _ = writing.await;
        }
        self.path = None;
        self.progress.send_replace(Progress::Failed);
        let file = self.file.clone();
        blocking(move || file.set_len(len)).await
    }

    /// Returns a reader of the upload. Its reads skip the block checksums, so the file is locked
    /// against cache eviction until the upload and all its readers are dropped.
    pub fn follow(&self) -> UploadReader {
        if let Err(error) = self.file.try_lock_shared() {
            tracing::warn!(%error, "failed to lock a staging file against cache eviction");
        }
        UploadReader {
            file: self.file.clone(),
            progress: self.progress.subscribe(),
        }
    }

    /// Completes the upload and verifies its digest. On a mismatch, the upload is dropped.
    pub async fn finish(mut self, expected: &Digest) -> Result<Staged, FinishError> {
        self.flush().await?;
        let missing = || io::Error::other("an earlier write to this upload failed");
        let mut state = self.state.take().ok_or_else(missing)?;
        if state.hashers.hasher.algorithm() != expected.algorithm() {
            let algorithm = expected.algorithm();
            state = blocking(move || rehash(state, algorithm)).await?;
        }
        let actual = state.hashers.hasher.finish();
        if actual != *expected && !Fault::AcceptsDigestMismatch.is_injected() {
            return Err(FinishError::DigestMismatch {
                expected: expected.clone(),
                actual,
            });
        }
        self.progress
            .send_replace(Progress::Done { len: state.written });
        Ok(Staged {
            digest: actual,
            path: self.path.take(),
            is_kept_on_drop: self.is_kept_on_drop,
            file: state.file,
            checksums: state.hashers.checksums,
            size: state.written,
        })
    }
}

fn rehash(mut state: WriterState, algorithm: Algorithm) -> io::Result<WriterState> {
    (&**state.file).seek(SeekFrom::Start(0))?;
    state.hashers = Hashers::read(&state.file, algorithm)?.0;
    Ok(state)
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(path) = self.path.take() {
            self.progress.send_replace(Progress::Failed);
            if !self.is_kept_on_drop {
                discard(path, &self.file);
            }
        }
    }
}

impl Staged {
    pub fn digest(&self) -> &Digest {
        &self.digest
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    /// Deletes the file in the background, even if `Upload::keep_on_drop` was called.
    pub(crate) fn discard(mut self) {
        if let Some(path) = self.path.take() {
            discard(path, &self.file);
        }
    }

    pub(in crate::blobs) fn file(&self) -> io::Result<Arc<File>> {
        Ok(Arc::new(self.file.try_clone()?))
    }

    /// Returns the content of the blob's checksum file.
    pub(in crate::blobs) fn checksums(&self) -> Vec<u8> {
        self.checksums.clone().encode(self.size)
    }

    pub(in crate::blobs) fn into_parts(mut self) -> (Arc<OpenFile>, PathBuf, Checksums, u64) {
        let file = self.file.clone();
        let path = self.path.take().expect("taken once, here");
        (file, path, std::mem::take(&mut self.checksums), self.size)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if let Some(path) = self.path.take().filter(|_| !self.is_kept_on_drop) {
            discard(path, &self.file);
        }
    }
}
