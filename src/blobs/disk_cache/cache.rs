//! A read-through disk cache for blobs that are stored in a bucket.
//!
//! A cache file is sparse and has the full length of its blob. A block that does not match its
//! checksum counts as a cache miss: it is downloaded, verified and written to the file. Concurrent
//! readers share these downloads (`fill.rs`).

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use reqwest::Url;

use crate::blobs::disk::blob::{Blob, is_hole};
use crate::blobs::disk::checksums;
use crate::blobs::disk::checksums::{Checksums, corruption_error};
use crate::blobs::disk::files;
use crate::blobs::disk_cache::fill::{CachedBlob, MIN_FETCH_BYTES};
use crate::blobs::disk_cache::reader::Reader;
use crate::blobs::error::ReadError;
use crate::blobs::object_storage::bucket::{Bucket, MIN_PART_BYTES};
use crate::blobs::store::{BlobStore, ByteStream};
use crate::model::oci::{Digest, Hasher};
use crate::util::durability;
use crate::util::durability::WriteKind;
use crate::util::tasks::blocking;
use crate::util::volume::is_unusable;

/// Smaller blobs are served directly, because the client's extra connection would take longer than
/// the transfer.
const MIN_REDIRECT_BYTES: u64 = 1 << 20;

/// Splits `range` at every multiple of `len`.
fn split_range(range: Range<u64>, len: u64) -> impl Iterator<Item = Range<u64>> + Send {
    let touched = range.start / len..range.end.div_ceil(len);
    touched.map(move |n| range.start.max(n * len)..range.end.min((n + 1) * len))
}

impl BlobStore {
    /// Opens the blob's cache file, first fetching its block checksums if they are missing. If the
    /// volume fails, returns a blob of which nothing is cached.
    pub(in crate::blobs) async fn open_cached(
        &self,
        bucket: &Bucket,
        digest: &Digest,
    ) -> io::Result<Blob> {
        let path = self.path(digest);
        let open = || async {
            let (path, volume) = (path.clone(), self.volume().clone());
            let opened = blocking(move || Blob::open_cache_file(&path, &volume)).await;
            self.tolerate_volume_error(digest, opened)
        };
        if let Some(blob) = open().await? {
            return Ok(blob);
        }
        // Only the first of several concurrent readers fetches the checksums.
        let _lock = self.lock_checksums(digest).await;
        if let Some(blob) = open().await? {
            return Ok(blob);
        }
        let (size, encoded) = self.fetch_checksums(bucket, digest).await?;
        let (file, content) = (path.clone(), encoded.clone());
        let written = self.volume().guarded_write(move || {
            files::set_len(&file, size)?;
            fs::write(files::checksums_path(&file), content)
        });
        self.tolerate_volume_error(digest, written.await.map(Some))?;
        let (volume, content) = (self.volume().clone(), encoded.clone());
        let opened = blocking(move || Blob::open_cache_file_with(&path, &content, &volume)).await;
        let blob = self.tolerate_volume_error(digest, opened)?;
        blob.map_or_else(|| Blob::without_file(&encoded), Ok)
    }

    /// Prepares a read from the bucket alone, for a blob whose cache file cannot be looked up or created.
    pub(in crate::blobs) async fn open_uncached(
        &self,
        bucket: &Bucket,
        digest: &Digest,
    ) -> Result<Blob, ReadError> {
        let fetched = self.fetch_checksums(bucket, digest).await;
        let blob = fetched.and_then(|(_, encoded)| Blob::without_file(&encoded));
        blob.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => ReadError::Unknown,
            _ => ReadError::Io(error),
        })
    }

    /// Turns an error of the cache's volume into a cache miss.
    fn tolerate_volume_error<T>(
        &self,
        digest: &Digest,
        result: io::Result<Option<T>>,
    ) -> io::Result<Option<T>> {
        match result.map_err(|error| self.observe_error(digest, error)) {
            Err(error) if is_unusable(&error) => Ok(None),
            result => result,
        }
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
                    (Hasher::new(digest.algorithm()), Checksums::default());
                for chunk in split_range(0..size, MIN_FETCH_BYTES) {
                    let bytes = bucket.read(digest, chunk.clone()).await?;
                    hasher.update(&bytes);
                    sums.update(&bytes);
                    self.cache_unverified(digest, size, chunk, bytes).await;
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

    /// Caches a chunk that was downloaded to compute the checksums, so that the readers need no
    /// second download. They verify it. It never replaces cached data, which may be the only intact copy.
    async fn cache_unverified(&self, digest: &Digest, size: u64, chunk: Range<u64>, bytes: Bytes) {
        let (path, root) = (self.path(digest), self.root().to_owned());
        let write = move || {
            durability::check_free_space(&root, WriteKind::Blobs)?;
            let file = fs::File::options().write(true).open(path)?;
            if file.metadata()?.len() == size && is_hole(&file, &chunk) {
                file.write_all_at(&bytes, chunk.start)?;
            }
            Ok(())
        };
        // After a failure, the readers download the chunk again.
        let _ = self.volume().guarded_write(write).await;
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
        let cache = (self.volume(), self.root());
        let cached = CachedBlob::new(&self.inner.fills, cache, bucket, digest, blob);
        let chunks = stream::try_unfold(Reader::new(cached, range), |mut reader| async move {
            Ok(reader.next().await?.map(|bytes| (bytes, reader)))
        });
        let (store, digest) = (self.clone(), digest.clone());
        Box::pin(chunks.map_err(move |error| store.handle_read_error(&digest, error)))
    }

    /// Returns a presigned URL from which a client can download the blob. Returns `None` if
    /// redirects are unavailable, or if the blob is small or not stored in this region.
    pub(crate) async fn presigned_url(&self, digest: &Digest) -> io::Result<Option<Url>> {
        let bucket = self.location().backing_bucket();
        let Some(bucket) = bucket.filter(|bucket| bucket.allows_redirects()) else {
            return Ok(None);
        };
        match self.tolerate_volume_error(digest, self.stat(digest).await)? {
            Some(size) if size >= MIN_REDIRECT_BYTES => {
                // The bucket's health has the error, and the blob can still be served from the cache
                // or from another region.
                Ok(bucket.presigned_url(digest).await.unwrap_or_default())
            }
            _ => Ok(None),
        }
    }
}
