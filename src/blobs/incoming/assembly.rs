//! A staging file that accepts the ranges of a blob in any order, from concurrent writers.
//!
//! Hashing follows the contiguous prefix, so little remains to be hashed when the last range
//! arrives. A complete file becomes an [`Upload`], which verifies the digest (F2).
//!
//! Invariant: each byte is written at most once, and none after completion. A late or repeated
//! range therefore cannot change data that has been hashed or served.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{mpsc, watch};

use crate::blobs::disk::open_file::OpenFile;
use crate::blobs::disk::space::SpaceManager;
use crate::blobs::incoming::range_set::RangeSet;
use crate::blobs::incoming::upload::{Hashers, SYNC_INTERVAL_BYTES, Upload, sync_data};
use crate::blobs::incoming::upload_reader::UploadReader;
use crate::model::oci::Algorithm;
use crate::util::locks::Locked;
use crate::util::tasks::blocking;

/// Free space is checked, and the prefix is hashed, in steps of this size.
const STEP_BYTES: u64 = 1 << 20;
const HASH_BUFFER_BYTES: u64 = 256 << 10;
/// The chunks of one stream that may wait while its previous chunks are being written.
const MAX_QUEUED_CHUNKS: usize = 16;

/// A staging file with holes. Dropping it before it is complete deletes the file.
pub(crate) struct Assembly {
    /// Owns the file. `None` after completion.
    upload: Mutex<Option<Upload>>,
    shared: Arc<Shared>,
    dir: PathBuf,
    space: SpaceManager,
    /// The bytes that writers have submitted, including repeated ones.
    accepted: AtomicU64,
}

/// The state that blocking threads use. Async code never takes its mutexes.
struct Shared {
    file: Arc<OpenFile>,
    /// Whether the file is complete. Locked for the duration of each write.
    is_sealed: Mutex<bool>,
    written: watch::Sender<RangeSet>,
    /// The hash state and the length that it covers. `None` after completion.
    hashed: Mutex<Option<(Hashers, u64)>>,
    is_syncing: AtomicBool,
}

/// An error from [`Assembly::write_stream`].
#[derive(Debug)]
pub(crate) enum CopyError {
    /// The stream failed. Its data up to that point has been written.
    Source(io::Error),
    Disk(io::Error),
}

impl Shared {
    fn prefix_len(&self) -> u64 {
        self.written.borrow().next_missing(0)
    }

    /// Writes the parts of `chunks` that the file lacks. Returns whether the prefix has grown into
    /// another step.
    fn write(&self, mut offset: u64, chunks: &[Bytes]) -> io::Result<bool> {
        let is_sealed = self.is_sealed.locked();
        if *is_sealed {
            return Ok(false);
        }
        let mut written = self.written.borrow().clone();
        let steps = written.next_missing(0) / STEP_BYTES;
        for chunk in chunks {
            let end = offset.checked_add(chunk.len() as u64);
            let end = end.ok_or(io::ErrorKind::InvalidInput)?;
            while let Some(gap) = written.first_gap(offset..end) {
                let part = &chunk[(gap.start - offset) as usize..(gap.end - offset) as usize];
                self.file.write_all_at(part, gap.start)?;
                written.insert(gap);
            }
            offset = end;
        }
        let has_new_step = written.next_missing(0) / STEP_BYTES > steps;
        self.written.send_replace(written);
        Ok(has_new_step)
    }

    /// Hashes the file from offset `hashed` to the end of the contiguous prefix.
    fn hash_prefix(&self, hashers: &mut Hashers, hashed: &mut u64) -> io::Result<()> {
        let mut buffer = Vec::new();
        while let pending @ 1.. = self.prefix_len() - *hashed {
            buffer.resize(pending.min(HASH_BUFFER_BYTES) as usize, 0);
            self.file.read_exact_at(&mut buffer, *hashed)?;
            hashers.update(&buffer);
            *hashed += buffer.len() as u64;
        }
        Ok(())
    }

    /// Hashes the prefix unless another thread does. Completion retries after a failure.
    fn try_hash_prefix(&self) {
        if let Ok(mut state) = self.hashed.try_lock()
            && let Some((hashers, hashed)) = state.as_mut()
        {
            let _ = self.hash_prefix(hashers, hashed);
        }
    }

    /// Ends all writing, and returns the hash state of the file, which must have `size` bytes.
    fn seal(&self, size: u64) -> io::Result<Hashers> {
        *self.is_sealed.locked() = true;
        let bytes = self.written.borrow().bytes();
        let state = self.hashed.locked().take();
        match state.filter(|_| bytes == size && self.prefix_len() == size) {
            Some((mut hashers, mut hashed)) => {
                self.hash_prefix(&mut hashers, &mut hashed)?;
                Ok(hashers)
            }
            None => Err(io::Error::other(format!(
                "the staging file does not consist of the blob's {size} bytes"
            ))),
        }
    }
}

impl Assembly {
    /// Takes over an empty `upload` in the directory `dir`.
    pub(in crate::blobs) fn new(
        upload: Upload,
        algorithm: Algorithm,
        dir: PathBuf,
        space: SpaceManager,
    ) -> Assembly {
        let shared = Arc::new(Shared {
            file: upload.file().clone(),
            is_sealed: Mutex::new(false),
            written: watch::Sender::default(),
            hashed: Mutex::new(Some((Hashers::new(algorithm), 0))),
            is_syncing: AtomicBool::new(false),
        });
        Assembly {
            upload: Mutex::new(Some(upload)),
            shared,
            dir,
            space,
            accepted: AtomicU64::new(0),
        }
    }

    fn upload(&self) -> MutexGuard<'_, Option<Upload>> {
        self.upload.locked()
    }

    /// Returns a reader of the file. Its progress reports only the outcome, and [`Self::written`]
    /// reports the readable ranges. Panics after completion.
    pub fn follow(&self) -> UploadReader {
        self.upload().as_ref().expect("not completed").follow()
    }

    /// Returns a receiver of the ranges that the file contains.
    pub fn written(&self) -> watch::Receiver<RangeSet> {
        self.shared.written.subscribe()
    }

    /// Returns the offset of the first missing byte.
    pub fn prefix_len(&self) -> u64 {
        self.shared.prefix_len()
    }

    /// Returns the number of bytes that the file contains.
    pub fn bytes(&self) -> u64 {
        self.shared.written.borrow().bytes()
    }

    /// Writes a stream from `offset` on, and returns the offset at which it ended. Bytes that the
    /// file already contains are skipped. Dropping the future leaves the file consistent.
    pub async fn write_stream(
        &self,
        mut offset: u64,
        mut bytes: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<u64, CopyError> {
        let (sender, mut queue) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let receive = async move {
            while let Some(chunk) = bytes.next().await {
                match chunk {
                    Ok(chunk) => drop(sender.send(chunk).await),
                    Err(error) => return Ok(Some(error)),
                }
            }
            Ok::<_, io::Error>(None)
        };
        let write = async move {
            let mut chunks = Vec::new();
            while queue.recv_many(&mut chunks, MAX_QUEUED_CHUNKS).await > 0 {
                offset += self.write(offset, std::mem::take(&mut chunks)).await?;
            }
            Ok::<_, io::Error>(offset)
        };
        match tokio::try_join!(receive, write) {
            Ok((None, end)) => Ok(end),
            Ok((Some(error), _)) => Err(CopyError::Source(error)),
            Err(error) => Err(CopyError::Disk(error)),
        }
    }

    /// Writes consecutive chunks at `offset`, and returns their total length.
    async fn write(&self, offset: u64, chunks: Vec<Bytes>) -> io::Result<u64> {
        let len: u64 = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        let before = self.accepted.fetch_add(len, Ordering::Relaxed);
        if before % STEP_BYTES + len >= STEP_BYTES {
            self.space.ensure(&self.dir, 0).await?;
        }
        let shared = self.shared.clone();
        let write = move || shared.write(offset, &chunks);
        if self.space.volume().guarded_write(write).await? {
            let shared = self.shared.clone();
            tokio::task::spawn_blocking(move || shared.try_hash_prefix());
        }
        if before % SYNC_INTERVAL_BYTES + len >= SYNC_INTERVAL_BYTES {
            self.sync_in_background();
        }
        Ok(len)
    }

    /// Starts a sync unless one is running, so that the final sync has little to write.
    fn sync_in_background(&self) {
        if let Some(Ok(permit)) = self.space.volume().write_permit().now_or_never()
            && !self.shared.is_syncing.swap(true, Ordering::Relaxed)
        {
            let shared = self.shared.clone();
            permit.spawn(move || {
                sync_data(&shared.file);
                shared.file.volume().record_progress();
                shared.is_syncing.store(false, Ordering::Relaxed);
            });
        }
    }

    /// Returns the file as an upload that is ready to be finished. Fails unless the file consists of
    /// exactly the first `size` bytes.
    pub async fn complete(&self, size: u64) -> io::Result<Upload> {
        let shared = self.shared.clone();
        // A hung write holds the lock that sealing needs.
        let volume = self.space.volume();
        let hashers = volume.guard(blocking(move || shared.seal(size))).await??;
        let mut upload = self.upload().take().expect("sealing succeeds only once");
        upload.set_content(size, hashers);
        Ok(upload)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use futures_util::stream;

    use super::*;
    use crate::model::oci::Digest;
    use crate::util::volume::Volume;

    async fn assembly(dir: &tempfile::TempDir) -> Assembly {
        let (path, algorithm) = (dir.path().join("blob"), Algorithm::Sha256);
        let file = std::fs::File::create_new(&path).unwrap();
        let space = SpaceManager::new(&Volume::default());
        let upload = Upload::new(path, file, 0, Hashers::new(algorithm), space.clone());
        Assembly::new(upload, algorithm, dir.path().to_owned(), space)
    }

    async fn write(assembly: &Assembly, offset: usize, bytes: Bytes) {
        let end = offset + bytes.len();
        let written = assembly.write_stream(offset as u64, stream::iter([Ok(bytes)]).boxed());
        assert_eq!(written.await.unwrap(), end as u64);
    }

    #[tokio::test]
    async fn overlapping_ranges_in_any_order_yield_the_blob() {
        for seed in 0..4 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut content = vec![0; 2_500_000];
            random.fill(&mut content);
            let (content, dir) = (Bytes::from(content), tempfile::tempdir().unwrap());
            let assembly = assembly(&dir).await;
            let mut starts: Vec<usize> = (0..content.len()).step_by(100_000).collect();
            random.shuffle(&mut starts);
            let writes = starts.into_iter().map(|start| {
                let end = content.len().min(start + random.usize(100_000..300_000));
                write(&assembly, start, content.slice(start..end))
            });
            join_all(writes).await;
            let upload = assembly.complete(content.len() as u64).await.unwrap();
            let digest = Digest::of(Algorithm::Sha256, &content);
            assert!(upload.finish(&digest).await.is_ok(), "seed {seed}");
        }
    }

    #[tokio::test]
    async fn written_bytes_never_change() {
        let dir = tempfile::tempdir().unwrap();
        let assembly = assembly(&dir).await;
        let reader = assembly.follow();
        write(&assembly, 1, Bytes::from_static(b"b")).await;
        write(&assembly, 0, Bytes::from_static(b"aXc")).await;
        let _upload = assembly.complete(3).await.unwrap();
        write(&assembly, 0, Bytes::from_static(b"XXXX")).await;
        assert_eq!(reader.read_at(0, 10).await.unwrap(), "abc");
    }

    #[tokio::test]
    async fn file_with_a_hole_or_excess_data_is_not_complete() {
        for (offset, size) in [(2, 3), (2, 2), (2, 1), (1, 1)] {
            let dir = tempfile::tempdir().unwrap();
            let assembly = assembly(&dir).await;
            write(&assembly, 0, Bytes::from_static(b"a")).await;
            write(&assembly, offset, Bytes::from_static(b"b")).await;
            assert!(assembly.complete(size).await.is_err(), "{offset} {size}");
        }
    }
}
