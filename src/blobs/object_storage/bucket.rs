//! Stores a region's blobs in an object storage bucket.
//!
//! Object keys mirror the layout on disk: `PREFIX/ALGORITHM/ab/HEX`. A blob that needs a multipart
//! upload also has a `HEX.crc` object with its block checksums, so that a range can be verified
//! without downloading the whole blob.
//!
//! An object either holds a complete blob or does not exist. Every request has a timeout.

use std::fs::File;
use std::future::poll_fn;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path as ObjectPath;
use object_store::signer::Signer;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::blobs::disk::checksums;
use crate::blobs::disk::files::{SHARD_COUNT, StoredBlob, if_exists, relative_path, shard_dir};
use crate::blobs::object_storage::backend::Address;
use crate::blobs::object_storage::connect::{
    Connected, Objects, REQUEST_TIMEOUT, SLOW_REQUEST_TIMEOUT, connect, invalid, redirects_enabled,
};
use crate::blobs::object_storage::credentials::environment;
use crate::blobs::object_storage::failure_domain::failure_domain;
use crate::blobs::object_storage::health::{Health, Operation, SLOW_FAILURE};
use crate::blobs::object_storage::store_error::{StoreError, classify};
use crate::blobs::prefix_owner::fence::{Fence, Permit};
use crate::model::oci::Digest;
use crate::util::clock::Clock;
use crate::util::system_entries;
use crate::util::tasks::{Tasks, blocking};
use crate::util::tuning::Tuning;

/// Larger blobs use a multipart upload, with parts of at least this size.
pub(in crate::blobs) const MIN_PART_BYTES: u64 = 16 << 20;
/// Stores accept at most 10,000 parts, so very large blobs use larger parts.
const MAX_PARTS: u64 = 9_000;
/// Limits the concurrent part uploads of one blob.
const MAX_CONCURRENT_PARTS_PER_BLOB: usize = 4;
/// Limits the concurrent part uploads of all blobs together.
const MAX_CONCURRENT_PARTS: usize = 12;
/// An upload's timeout grows by one second for each multiple of this size.
const MIN_UPLOAD_BYTES_PER_SECOND: u64 = 1 << 20;
/// Blobs up to this size are uploaded without waiting for a permit.
const MAX_UNLIMITED_UPLOAD_BYTES: u64 = 1 << 20;

/// A client for the bucket prefix that holds one region's blobs.
pub struct Bucket {
    /// The configured URL of the bucket and prefix.
    name: String,
    /// The bucket or storage account, which other regions may use too.
    pub(super) failure_domain: Option<String>,
    pub(in crate::blobs) objects: Arc<dyn Objects>,
    /// Presigns download URLs. `None` if redirects are disabled.
    pub(super) signer: Option<Arc<dyn Signer>>,
    prefix: ObjectPath,
    /// A directory with one record for each multipart upload in progress.
    multipart_dir: PathBuf,
    /// The records that earlier runs of this node left in that directory.
    stale_uploads: Vec<PathBuf>,
    /// The lease that this node must hold to delete objects.
    fence: Fence,
    /// Bounds the memory that upload buffers use.
    upload_permits: Semaphore,
    pub(in crate::blobs) health: Health,
    /// The node's task tracker, for background downloads and repairs.
    tasks: Tasks,
}

impl Bucket {
    /// Creates a client for `address` without making a request. `multipart_dir` is a local
    /// directory in which to record multipart uploads.
    pub fn open(address: &Address, multipart_dir: PathBuf, tasks: &Tasks) -> io::Result<Bucket> {
        let Connected {
            objects,
            signer,
            prefix,
        } = connect(address)?;
        let name = address.to_string();
        let bucket = Bucket::new(name, objects, prefix, multipart_dir, tasks)?;
        Ok(Bucket {
            signer: redirects_enabled(address, &environment()).then_some(signer),
            failure_domain: (!address.access.is_geo_replicated)
                .then(|| failure_domain(address, &environment())),
            ..bucket
        })
    }

    /// Like [`Self::open`], but uses an existing client and never redirects downloads.
    pub fn new(
        name: String,
        objects: Arc<dyn Objects>,
        prefix: ObjectPath,
        multipart_dir: PathBuf,
        tasks: &Tasks,
    ) -> io::Result<Bucket> {
        crate::blobs::disk::files::create_dir(&multipart_dir)?;
        let stale_uploads =
            system_entries::read_dir(&multipart_dir)?.map(|entry| entry.map(|entry| entry.path()));
        Ok(Bucket {
            stale_uploads: stale_uploads.collect::<io::Result<_>>()?,
            fence: Fence::new(
                Clock::System,
                Permit::Unfenced,
                Tuning::default().bucket_lease,
            ),
            name,
            objects,
            signer: None,
            failure_domain: None,
            prefix,
            multipart_dir,
            upload_permits: Semaphore::new(MAX_CONCURRENT_PARTS),
            health: Health::default(),
            tasks: tasks.clone(),
        })
    }

    /// Makes every delete require a lease. A node calls this on each bucket that it opens.
    pub(crate) fn fenced(mut self, clock: Clock, tuning: &Tuning) -> Bucket {
        self.fence = Fence::new(clock, Permit::Waiting, tuning.bucket_lease);
        self
    }

    pub(in crate::blobs) fn fence(&self) -> &Fence {
        &self.fence
    }

    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the object key for `path`, which is relative to the prefix.
    pub(super) fn key_for(&self, path: &Path) -> ObjectPath {
        let prefix = self.prefix.clone();
        let segments = path
            .iter()
            .map(|segment| segment.to_string_lossy().into_owned());
        segments.fold(prefix, |path, segment| path.join(segment))
    }

    pub(super) fn blob_key(&self, digest: &Digest) -> ObjectPath {
        self.key_for(&relative_path(digest))
    }

    fn checksums_key(&self, digest: &Digest) -> ObjectPath {
        self.key_for(&relative_path(digest).with_extension("crc"))
    }

    /// Runs a read or a deletion of a blob, and records its result in the bucket's health.
    pub(super) async fn with_health_tracking<T>(
        &self,
        operation: Operation,
        digest: &Digest,
        request: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        if operation == Operation::Read {
            self.health.check_breaker()?;
        }
        let started = Instant::now();
        let result = request.await;
        self.health.record(operation, (digest, 0), started, &result);
        result
    }

    pub(super) async fn put_bytes(&self, key: &ObjectPath, bytes: Bytes) -> io::Result<()> {
        let timeout = upload_timeout(bytes.len() as u64);
        let put = self.objects.put(key, bytes.into());
        with_timeout(timeout, put).await.map(drop)
    }

    /// Downloads an entire object. Returns `None` if it does not exist.
    async fn get_bytes(&self, key: &ObjectPath) -> io::Result<Option<Bytes>> {
        let read = async { self.objects.get(key).await?.bytes().await };
        if_exists(with_timeout(REQUEST_TIMEOUT, read).await)
    }

    /// Uploads a blob. On success, the store has confirmed that it has the complete object.
    pub async fn put(
        &self,
        digest: &Digest,
        file: Arc<File>,
        size: u64,
        checksums: Vec<u8>,
    ) -> io::Result<()> {
        self.fence.state().has_uploaded = true;
        let started = Instant::now();
        let uploaded = if_exists(self.upload(digest, file, size, checksums).await);
        let discarded = || StoreError::new("NoSuchUpload", "the store discarded the upload").into();
        let result = uploaded.and_then(|done| done.ok_or_else(discarded));
        self.health
            .record(Operation::Write, (digest, size), started, &result);
        result
    }

    async fn upload(
        &self,
        digest: &Digest,
        file: Arc<File>,
        size: u64,
        checksums: Vec<u8>,
    ) -> io::Result<()> {
        let key = self.blob_key(digest);
        if size <= MIN_PART_BYTES {
            let _permit = if size > MAX_UNLIMITED_UPLOAD_BYTES {
                Some(
                    self.upload_permits
                        .acquire()
                        .await
                        .map_err(io::Error::other)?,
                )
            } else {
                None
            };
            let bytes = read_file_range(&file, 0..size).await?;
            return self.put_bytes(&key, bytes).await;
        }
        let checksums_key = self.checksums_key(digest);
        self.put_bytes(&checksums_key, checksums.into()).await?;
        let id = with_timeout(REQUEST_TIMEOUT, self.objects.create_multipart(&key)).await?;
        let record = self.record_multipart_upload(&key, &id).await?;
        let written = self.put_parts(&key, &id, &file, size).await;
        if let Err(error) = written {
            // The upload may have completed even though its response was lost.
            if self.size(digest).await.ok().flatten() != Some(size) {
                // If the abort fails too, the record remains and the next start retries it.
                let _ =
                    with_timeout(REQUEST_TIMEOUT, self.objects.abort_multipart(&key, &id)).await;
                return Err(error);
            }
        }
        let _ = blocking(move || fs::remove_file(record)).await;
        Ok(())
    }

    async fn put_parts(
        &self,
        key: &ObjectPath,
        id: &String,
        file: &Arc<File>,
        size: u64,
    ) -> io::Result<()> {
        let part_len = MIN_PART_BYTES.max(size.div_ceil(MAX_PARTS).next_multiple_of(1 << 20));
        let starts = (0..size).step_by(usize::try_from(part_len).map_err(io::Error::other)?);
        let parts = starts.enumerate().map(|(n, start)| async move {
            let _permit = self
                .upload_permits
                .acquire()
                .await
                .map_err(io::Error::other)?;
            let bytes = read_file_range(file, start..size.min(start + part_len)).await?;
            let timeout = upload_timeout(bytes.len() as u64);
            with_timeout(timeout, self.objects.put_part(key, id, n, bytes.into())).await
        });
        let parts = stream::iter(parts)
            .buffered(MAX_CONCURRENT_PARTS_PER_BLOB)
            .try_collect();
        let complete = self.objects.complete_multipart(key, id, parts.await?);
        with_timeout(SLOW_REQUEST_TIMEOUT, complete).await.map(drop)
    }

    /// Records a multipart upload so that it can be aborted after a crash. Returns the record's
    /// path.
    async fn record_multipart_upload(&self, key: &ObjectPath, id: &str) -> io::Result<PathBuf> {
        let record = self
            .multipart_dir
            .join(format!("{:032x}", rand::random::<u128>()));
        let (to, text) = (record.clone(), format!("{key}\n{id}"));
        blocking(move || fs::write(to, text)).await?;
        Ok(record)
    }

    /// Aborts the multipart uploads that earlier starts left unfinished. One failure does not stop
    /// the rest.
    pub async fn abort_stale_uploads(&self) -> io::Result<()> {
        let mut result = Ok(());
        for record in &self.stale_uploads {
            result = result.and(self.abort_stale_upload(record).await);
        }
        result
    }

    async fn abort_stale_upload(&self, record: &Path) -> io::Result<()> {
        let text = if_exists(tokio::fs::read(record).await)?.unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        if let Some((key, id)) = text.split_once('\n') {
            let (key, id) = (ObjectPath::parse(key).map_err(invalid)?, id.to_owned());
            if_exists(
                with_timeout(REQUEST_TIMEOUT, self.objects.abort_multipart(&key, &id)).await,
            )?;
        }
        if_exists(tokio::fs::remove_file(record).await).map(drop)
    }

    /// Prepares a download of `range`. The request is sent when the first chunk is read.
    pub fn download<'a>(&'a self, digest: &'a Digest, range: Range<u64>) -> Download<'a> {
        Download {
            bucket: self,
            digest,
            range,
            body: None,
        }
    }

    /// Downloads `range` into a single buffer.
    pub async fn read(&self, digest: &Digest, range: Range<u64>) -> io::Result<Bytes> {
        match range.end - range.start {
            0 => Ok(Bytes::new()),
            len => self.download(digest, range).next(len).await,
        }
    }

    /// Returns the blob's encoded block checksums, or `None` if they are missing or corrupt.
    pub async fn checksums(&self, digest: &Digest) -> io::Result<Option<Bytes>> {
        let key = self.checksums_key(digest);
        let found = self
            .with_health_tracking(Operation::Read, digest, self.get_bytes(&key))
            .await?;
        Ok(found.filter(|bytes| checksums::decode(bytes).is_ok()))
    }

    /// Returns the size of the blob's object, or None if the store reports that it does not exist.
    pub async fn size(&self, digest: &Digest) -> io::Result<Option<u64>> {
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
        let key = self.blob_key(digest);
        let size = async {
            match self.objects.head(&key).await {
                // Only a response to GET has the error code that tells a missing object from a
                // missing bucket or route.
                Err(NotFound { .. } | PermissionDenied { .. } | Unauthenticated { .. }) => self
                    .objects
                    .get(&key)
                    .await
                    .map(|response| response.meta.size),
                head => head.map(|meta| meta.size),
            }
        };
        let size = with_timeout(REQUEST_TIMEOUT, size);
        if_exists(
            self.with_health_tracking(Operation::Read, digest, size)
                .await,
        )
    }

    /// Deletes a blob's objects, if they exist. This is the only place that deletes the objects of
    /// blobs.
    ///
    /// Fails with `ResourceBusy` unless this node holds the lease on the prefix (A26).
    pub async fn delete(&self, digest: &Digest) -> io::Result<()> {
        let deleted = async {
            self.delete_under_lease(&self.blob_key(digest)).await?;
            self.delete_under_lease(&self.checksums_key(digest)).await
        };
        let deleted: io::Result<()> = self
            .with_health_tracking(Operation::Delete, digest, deleted)
            .await;
        deleted.inspect_err(|_| self.fence.schedule_recheck(digest))
    }

    async fn delete_under_lease(&self, key: &ObjectPath) -> io::Result<()> {
        let deadline = self.fence.delete_deadline()?;
        let remaining = || deadline.saturating_sub(self.fence.clock.now());
        let mut request = pin!(self.objects.delete(key));
        // A process that was frozen resumes before its timers fire, so every poll checks the clock.
        let request = poll_fn(|context| {
            if remaining().is_zero() {
                Poll::Ready(Ok(()))
            } else {
                request.as_mut().poll(context)
            }
        });
        if_exists(with_timeout(REQUEST_TIMEOUT.min(remaining()), request).await)?;
        if remaining().is_zero() {
            let reason = "the lease on the bucket expired during a delete";
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, reason));
        }
        Ok(())
    }

    /// Returns the size and ETag of a blob's object, or `None` after any failure.
    pub(super) async fn version(&self, digest: &Digest) -> Option<(u64, Option<String>)> {
        let key = self.blob_key(digest);
        let meta = with_timeout(REQUEST_TIMEOUT, self.objects.head(&key))
            .await
            .ok()?;
        Some((meta.size, meta.e_tag))
    }

    /// Lists the blobs in one of the [`SHARD_COUNT`] shards, in no particular order.
    pub async fn list_shard(&self, shard: usize) -> io::Result<Vec<StoredBlob>> {
        debug_assert!(shard < SHARD_COUNT);
        let (algorithm, directory) = shard_dir(shard);
        let prefix = self.prefix.clone().join(algorithm.as_str()).join(directory);
        let mut objects = self.objects.list(Some(&prefix));
        let mut blobs = Vec::new();
        loop {
            let next = with_timeout(SLOW_REQUEST_TIMEOUT, objects.try_next()).await;
            let next = next.inspect_err(|error| self.health.record_listing_failure(error));
            let Some(meta) = next? else {
                return Ok(blobs);
            };
            let name = meta.location.filename().unwrap_or_default();
            if let Ok(digest) = format!("{}:{name}", algorithm.as_str()).parse() {
                let size = meta.size;
                blobs.push(StoredBlob { digest, size });
            }
        }
    }

    pub(in crate::blobs) async fn has_blobs(&self) -> io::Result<bool> {
        for (algorithm, _) in [0, SHARD_COUNT - 1].map(shard_dir) {
            let mut objects = self
                .objects
                .list(Some(&self.prefix.clone().join(algorithm.as_str())));
            if with_timeout(SLOW_REQUEST_TIMEOUT, objects.try_next())
                .await?
                .is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// A single range request whose response is consumed in chunks.
pub struct Download<'a> {
    bucket: &'a Bucket,
    digest: &'a Digest,
    range: Range<u64>,
    /// The buffered bytes and the rest of the response. `None` until the request is sent.
    body: Option<(Bytes, BoxStream<'static, object_store::Result<Bytes>>)>,
}

impl Download<'_> {
    /// Returns the next `len` bytes. Fails with `NotFound` if the object does not exist, and with
    /// `InvalidData` if it is truncated.
    pub async fn next(&mut self, len: u64) -> io::Result<Bytes> {
        let (bucket, started) = (self.bucket, Instant::now());
        if self.body.is_none() {
            bucket.health.check_breaker()?;
        }
        let len = usize::try_from(len).map_err(io::Error::other)?;
        let read = with_timeout(REQUEST_TIMEOUT, self.receive(len)).await;
        bucket
            .health
            .record(Operation::Read, (self.digest, 0), started, &read);
        match read {
            Ok(bytes) if bytes.len() == len => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(error),
            Err(error) if started.elapsed() >= SLOW_FAILURE => Err(error),
            read => match bucket.size(self.digest).await {
                Ok(Some(size)) if size < self.range.end => Err(checksums::corruption_error(
                    "object in the bucket is truncated",
                )),
                _ => read.and(Err(
                    StoreError::new("RequestFailed", "incomplete response").into()
                )),
            },
        }
    }

    /// Reads `len` bytes, or fewer if the response ends first.
    async fn receive(&mut self, len: usize) -> object_store::Result<Bytes> {
        let (buffered, rest) = match &mut self.body {
            Some(body) => body,
            none => {
                let key = self.bucket.blob_key(self.digest);
                let range = GetOptions::new().with_range(Some(self.range.clone()));
                let response = self.bucket.objects.get_opts(&key, range).await?;
                none.insert((Bytes::new(), response.into_stream()))
            }
        };
        let mut chunk = Vec::with_capacity(len);
        loop {
            chunk.extend_from_slice(&buffered.split_to(buffered.len().min(len - chunk.len())));
            if chunk.len() == len {
                return Ok(chunk.into());
            }
            match rest.try_next().await? {
                Some(more) => *buffered = more,
                None => return Ok(chunk.into()),
            }
        }
    }
}

/// Runs a request with a deadline. Fails with `NotFound` if the object does not exist, and
/// otherwise with `HostUnreachable`.
pub(super) async fn with_timeout<T>(
    timeout: Duration,
    request: impl Future<Output = object_store::Result<T>>,
) -> io::Result<T> {
    match tokio::time::timeout(timeout, request).await {
        Ok(result) => result.map_err(|error| classify(&error)),
        Err(_) => Err(StoreError::new("Timeout", format!("no response within {timeout:?}")).into()),
    }
}

/// Returns the timeout for a request that uploads `bytes` bytes.
fn upload_timeout(bytes: u64) -> Duration {
    REQUEST_TIMEOUT + Duration::from_secs(bytes / MIN_UPLOAD_BYTES_PER_SECOND)
}

async fn read_file_range(file: &Arc<File>, range: Range<u64>) -> io::Result<Bytes> {
    let file = file.clone();
    blocking(move || {
        let len = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, range.start)?;
        Ok(Bytes::from(bytes))
    })
    .await
}
