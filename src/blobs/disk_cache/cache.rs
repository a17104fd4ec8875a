//! A read-through disk cache for blobs that are stored in a bucket.
//!
//! A cache file is sparse and has the full length of its blob. A block that does not match its
//! checksum counts as a cache miss: it is downloaded, verified and written to the file. Concurrent
//! readers share these downloads.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fs, io};

use bytes::Bytes;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt, stream};
use reqwest::Url;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::blobs::disk::blob::Blob;
use crate::blobs::disk::checksums;
use crate::blobs::disk::checksums::{Checksums, corruption_error};
use crate::blobs::disk::files;
use crate::blobs::object_storage::bucket::{Bucket, MIN_PART_BYTES};
use crate::blobs::store::{BlobStore, ByteStream};
use crate::model::oci::{Digest, Digester};
use crate::util::durability;
use crate::util::durability::WriteKind;
use crate::util::locks::Locked;
use crate::util::tasks::blocking;
use crate::util::transfer_budget::TRANSFERS;
use crate::util::volume::Stalled;

/// Downloads are aligned to this size, which makes it the smallest range that is fetched.
pub(in crate::blobs) const MIN_FETCH_BYTES: u64 = 4 << 20;
/// The largest range in one request, called a run. A store may read more data than it sends for a
/// request, and larger requests reduce that overhead.
const RUN_BYTES: u64 = 16 << 20;
/// Runs that are downloaded concurrently for one reader, because stores limit the throughput of
/// each connection.
const MAX_CONCURRENT_RUNS: u64 = 3;
/// Smaller blobs are served directly, because the client's extra connection would take longer than
/// the transfer.
const MIN_REDIRECT_BYTES: u64 = 1 << 20;
/// The size of one read from the cache file.
const CHUNK_BYTES: u64 = 512 << 10;
/// The current chunk and one chunk of read-ahead.
const MAX_CONCURRENT_CHUNKS: usize = 2;

fn is_cache_miss(read: &io::Result<Bytes>) -> bool {
    matches!(read, Err(error) if error.kind() == io::ErrorKind::InvalidData)
}

/// Splits `range` at every multiple of `len`.
fn split_range(range: Range<u64>, len: u64) -> impl Iterator<Item = Range<u64>> + Send {
    let touched = range.start / len..range.end.div_ceil(len);
    touched.map(move |n| range.start.max(n * len)..range.end.min((n + 1) * len))
}

async fn read(blob: &Arc<Blob>, range: &Range<u64>) -> io::Result<Bytes> {
    let (blob, range) = (blob.clone(), range.clone());
    blocking(move || blob.read(range)).await
}

async fn is_hole(blob: &Arc<Blob>, range: &Range<u64>) -> bool {
    let (blob, range) = (blob.clone(), range.clone());
    let found = blocking(move || Ok(blob.is_hole(&range))).await;
    found.unwrap_or(false)
}

impl BlobStore {
    /// Opens the blob's cache file, first fetching its block checksums if they are missing.
    pub(in crate::blobs) async fn open_cached(
        &self,
        bucket: &Bucket,
        digest: &Digest,
    ) -> io::Result<Blob> {
        let path = self.path(digest);
        let open = || {
            let (path, volume) = (path.clone(), self.volume().clone());
            blocking(move || Blob::open_cache_file(&path, &volume))
        };
        if let Some(blob) = open().await? {
            return Ok(blob);
        }
        // Only the first of several concurrent readers fetches the checksums.
        let _fill_lock = self.lock_fill(digest, 0).await;
        if let Some(blob) = open().await? {
            return Ok(blob);
        }
        let (size, encoded) = self.fetch_checksums(bucket, digest).await?;
        let (file, content) = (path.clone(), encoded.clone());
        let written = self.volume().guarded_write(move || {
            files::set_len(&file, size)?;
            fs::write(files::checksums_path(&file), content)
        });
        match written.await {
            Err(error) if !Stalled::is(&error) => return Err(error),
            _ => {}
        }
        let volume = self.volume().clone();
        let blob = blocking(move || Blob::open_cache_file_with(&path, &encoded, &volume)).await?;
        blob.ok_or_else(|| io::Error::other("failed to store the blob's checksums"))
    }

    /// Returns the blob's size and the content of its checksum file. Uses the bucket's `.crc`
    /// object if there is one. Otherwise downloads the whole blob and verifies its digest.
    async fn fetch_checksums(
        &self,
        bucket: &Bucket,
        digest: &Digest,
    ) -> io::Result<(u64, Vec<u8>)> {
        let size = bucket.size(digest).await?;
        let size = size.ok_or(io::ErrorKind::NotFound)?;
        let stored_checksums = if size > MIN_PART_BYTES {
            bucket.checksums(digest).await?
        } else {
            None
        };
        let matches_size =
            |bytes: &Bytes| checksums::decode(bytes).is_ok_and(|(len, _)| len == size);
        let encoded = match stored_checksums.filter(matches_size) {
            Some(checksums) => checksums.to_vec(),
            None => {
                let (mut hasher, mut sums) =
                    (Digester::new(digest.algorithm()), Checksums::default());
                for chunk in split_range(0..size, MIN_FETCH_BYTES) {
                    let bytes = bucket.read(digest, chunk).await?;
                    hasher.update(&bytes);
                    sums.update(&bytes);
                }
                if hasher.finish() != *digest {
                    return Err(corruption_error(
                        "object in the bucket does not match its digest",
                    ));
                }
                sums.encode(size)
            }
        };
        Ok((size, encoded))
    }

    /// Streams `range`. The first error ends the stream, and a missing or corrupt object is
    /// examined in the background.
    pub(in crate::blobs) fn stream_via_cache(
        &self,
        bucket: Arc<Bucket>,
        digest: &Digest,
        blob: Arc<Blob>,
        range: Range<u64>,
    ) -> ByteStream {
        let reader = Arc::new(Reader {
            cached: Arc::new(CachedBlob {
                store: self.clone(),
                bucket,
                digest: digest.clone(),
                blob,
            }),
            end: range.end,
            read_ahead: Mutex::default(),
        });
        let start = (reader, range, FuturesOrdered::new());
        Box::pin(stream::try_unfold(
            start,
            |(reader, mut rest, mut reads)| async move {
                let depth = if TRANSFERS.is_tight() {
                    1
                } else {
                    MAX_CONCURRENT_CHUNKS
                };
                while reads.len() < depth
                    && !rest.is_empty()
                    && let Some(chunk) =
                        split_range(rest.clone(), TRANSFERS.chunk_bytes(CHUNK_BYTES)).next()
                {
                    rest.start = chunk.end;
                    // Holes are found one at a time, so that the chunks start their downloads in order.
                    let is_hole = is_hole(&reader.cached.blob, &chunk).await;
                    let reader = reader.clone();
                    reads.push_back(async move { reader.read_chunk(chunk, is_hole).await }.boxed());
                }
                let bytes: Option<Bytes> = reads.next().await.transpose()?;
                Ok(bytes.map(|bytes| (bytes, (reader, rest, reads))))
            },
        ))
    }

    /// Returns a presigned URL from which a client can download the blob. Returns `None` if
    /// redirects are unavailable, or if the blob is small or not stored in this region.
    pub async fn presigned_url(&self, digest: &Digest) -> io::Result<Option<Url>> {
        let bucket = self.location().backing_bucket();
        let Some(bucket) = bucket.filter(|bucket| bucket.allows_redirects()) else {
            return Ok(None);
        };
        match self.stat(digest).await? {
            Some(size) if size >= MIN_REDIRECT_BYTES => {
                Ok(bucket.presigned_url(digest).await.unwrap_or_else(|error| {
                    // The blob can still be served from the cache or from another region.
                    tracing::warn!(%digest, %error, "failed to create a presigned URL for a blob");
                    None
                }))
            }
            _ => Ok(None),
        }
    }
}

/// A blob's cache file and the bucket that holds its object.
struct CachedBlob {
    store: BlobStore,
    bucket: Arc<Bucket>,
    digest: Digest,
    blob: Arc<Blob>,
}

/// A verified chunk and the permit that accounts for its memory. If the sender is dropped instead,
/// the reader finds the chunk in the cache file.
type FetchResult = io::Result<(Bytes, OwnedSemaphorePermit)>;

/// The state of one stream that reads a cached blob up to offset `end`.
struct Reader {
    cached: Arc<CachedBlob>,
    end: u64,
    read_ahead: Mutex<ReadAhead>,
}

/// The downloads that a reader has started since its first cache miss.
#[derive(Default)]
struct ReadAhead {
    /// The offset up to which downloads have been started.
    until: u64,
    /// The pending chunks, by chunk index.
    chunks: BTreeMap<u64, oneshot::Receiver<FetchResult>>,
}

/// Returns `range` of a blob, given `bytes` that begin at offset `start`.
fn slice_range(bytes: &Bytes, start: u64, range: &Range<u64>) -> io::Result<Bytes> {
    let at = |offset: u64| usize::try_from(offset - start).map_err(io::Error::other);
    let slice = bytes.slice(at(range.start)?..at(range.end)?);
    // A slice would keep the whole buffer alive.
    Ok(if TRANSFERS.is_tight() {
        Bytes::copy_from_slice(&slice)
    } else {
        slice
    })
}

impl Reader {
    fn read_ahead(&self) -> MutexGuard<'_, ReadAhead> {
        self.read_ahead.locked()
    }

    async fn read_chunk(&self, chunk: Range<u64>, is_hole: bool) -> io::Result<Bytes> {
        let CachedBlob { store, digest, .. } = &*self.cached;
        let read = self.read_through(chunk, is_hole).await;
        read.map_err(|error| store.handle_read_error(digest, error))
    }

    /// Reads from the cache, or else from the bucket. `Failure::of` classifies the error.
    async fn read_through(&self, chunk: Range<u64>, is_hole: bool) -> io::Result<Bytes> {
        let CachedBlob {
            bucket,
            digest,
            blob,
            ..
        } = &*self.cached;
        let is_pending = chunk.start < self.read_ahead().until;
        if (is_pending || is_hole)
            && let Some(pending) = self.start_fetches(&chunk)
            && let Ok(fetched) = pending.await
        {
            return slice_range(&fetched?.0, chunk.start / CHUNK_BYTES * CHUNK_BYTES, &chunk);
        }
        let cached_bytes = read(blob, &chunk).await;
        if !is_cache_miss(&cached_bytes) {
            return cached_bytes;
        }
        // The chunk could not be cached because the disk is full or stalled, or the cached data is corrupt.
        drop(self.start_fetches(&chunk));
        let aligned = blob.align_to_blocks(&chunk);
        let bytes = bucket.read(digest, aligned.clone()).await?;
        blob.verify_blocks(aligned.start, &bytes)?;
        slice_range(&bytes, aligned.start, &chunk)
    }

    /// Starts downloading this chunk and the following ones, and returns the receiver for this
    /// chunk if it is pending. The downloads run as separate tasks, so that a slow or canceled
    /// reader does not block others.
    fn start_fetches(&self, chunk: &Range<u64>) -> Option<oneshot::Receiver<FetchResult>> {
        let mut read_ahead = self.read_ahead();
        let end = self
            .end
            .next_multiple_of(MIN_FETCH_BYTES)
            .min(self.cached.blob.size());
        let wanted = read_ahead
            .until
            .max(chunk.start / MIN_FETCH_BYTES * MIN_FETCH_BYTES)
            ..end.min((chunk.start / RUN_BYTES + MAX_CONCURRENT_RUNS) * RUN_BYTES);
        for run in split_range(wanted, RUN_BYTES).filter(|run| !run.is_empty()) {
            let mut waiting = BTreeMap::new();
            for index in run.start.max(chunk.start) / CHUNK_BYTES
                ..run.end.min(self.end).div_ceil(CHUNK_BYTES)
            {
                let (sender, receiver) = oneshot::channel();
                waiting.insert(index, sender);
                read_ahead.chunks.insert(index, receiver);
            }
            read_ahead.until = run.end;
            let cached = self.cached.clone();
            self.cached.bucket.tasks().spawn(async move {
                if let Err(error) = cached.fetch_run(run, &mut waiting).await {
                    for reader in waiting.into_values() {
                        let _ = reader.send(Err(io::Error::new(error.kind(), error.to_string())));
                    }
                }
            });
        }
        read_ahead.chunks.remove(&(chunk.start / CHUNK_BYTES))
    }
}

impl CachedBlob {
    /// Verifies downloaded blocks, and caches them unless the volume is full or stalled.
    async fn verify_and_cache(&self, start: u64, bytes: Bytes) -> io::Result<Bytes> {
        let blob = self.blob.clone();
        let bytes = blocking(move || blob.verify_blocks(start, &bytes).map(|()| bytes)).await?;
        let (blob, verified) = (self.blob.clone(), bytes.clone());
        let root = self.store.root().to_owned();
        let cache = move || {
            // The reserve is for uploads in progress and for the metadata.
            durability::check_free_space(&root, WriteKind::Blobs)?;
            blob.fill(start, &verified);
            Ok(())
        };
        let _ = self.store.volume().guarded_write(cache).await;
        Ok(bytes)
    }

    /// Downloads a run into the cache file and sends each chunk to `waiting` as it arrives.
    /// Concurrent calls for one run are serialized, so that later ones find it cached.
    async fn fetch_run(
        &self,
        run: Range<u64>,
        waiting: &mut BTreeMap<u64, oneshot::Sender<FetchResult>>,
    ) -> io::Result<()> {
        let _fill_lock = self
            .store
            .lock_fill(&self.digest, run.start / RUN_BYTES)
            .await;
        let mut download = None;
        for chunk in split_range(run.clone(), CHUNK_BYTES) {
            let bytes = if download.is_none()
                && !is_hole(&self.blob, &chunk).await
                && let Ok(cached_bytes) = read(&self.blob, &chunk).await
            {
                cached_bytes
            } else {
                let rest = || self.bucket.download(&self.digest, chunk.start..run.end);
                let next = download
                    .get_or_insert_with(rest)
                    .next(chunk.end - chunk.start);
                self.verify_and_cache(chunk.start, next.await?).await?
            };
            let permit = TRANSFERS.remote.try_reserve_spare(CHUNK_BYTES);
            if let (Some(reader), Some(permit)) =
                (waiting.remove(&(chunk.start / CHUNK_BYTES)), permit)
            {
                // The reader may have been dropped.
                let _ = reader.send(Ok((bytes, permit)));
            }
        }
        Ok(())
    }
}
