//! [`BlobStore`], the interface for looking up, reading, storing, listing and deleting this node's
//! blobs.
//!
//! A blob is reported as present only once it is durable, either synced to disk with its directory
//! entry or stored in the bucket. Data is never served from a 64 KiB block that fails its checksum,
//! so clients receive exactly what was pushed (P8).
//!
//! The nodes of a region share its bucket. The active node (`Claim::Keeps`, `keeps`) writes and
//! deletes objects, and a standby (`Claim::Reads`) only reads them. An inventory compares the files
//! with the metadata.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::ready;
use futures_util::{Stream, stream};
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};

use crate::blobs::disk::blob;
use crate::blobs::disk::blob::{Blob, Durability};
use crate::blobs::disk::checksums;
use crate::blobs::disk::chunks::Chunks;
use crate::blobs::disk::files;
use crate::blobs::disk::files::{SHARD_COUNT, StoredBlob};
use crate::blobs::disk::locks::DigestLocks;
use crate::blobs::disk::lookup;
use crate::blobs::disk::lookup::RecentFiles;
use crate::blobs::disk::pins::Pins;
use crate::blobs::disk_cache::failure::Failure;
use crate::blobs::disk_cache::fill::Fills;
use crate::blobs::disk_cache::suspects::Suspects;
use crate::blobs::error::{OpenError, ReadError};
use crate::blobs::incoming::staging::Staging;
use crate::blobs::incoming::upload::Staged;
use crate::blobs::migration::location::{Migration, MigrationDirection, StorageLocation};
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::object_storage::writes::ObjectWrites;
use crate::blobs::prefix_owner::claim::{BucketState, Claim, Startup, claim, is_migrating_to_disk};
use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::util::durability;
use crate::util::shared::Shared;
use crate::util::shared::share;
use crate::util::tasks::blocking;
use crate::util::telemetry::Metrics;
use crate::util::volume::{Stalled, Volume, is_unusable};
use crate::util::volume_probe::{Layout, StagingDirectory};
use crate::util::worklist::Feed;

/// The verified content of a blob, in chunks.
pub type ByteStream = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

/// The number of locks for fetching checksums from the bucket, which also limits their concurrency.
const CHECKSUM_LOCK_COUNT: usize = 32;
/// The capacity of the [`BadCopy`] channel. Reports that do not fit are left to an inventory.
const MAX_PENDING_REPORTS: usize = 1024;

/// Returns the layout of the blob directory of `node`.
fn volume_layout(node: NodeId) -> Layout {
    Layout {
        landmarks: &["node", "staging"],
        directories: &["staging", "sha256"],
        staging: Some(StagingDirectory {
            name: "staging",
            owner_file: "node",
            owner: node.to_string(),
        }),
    }
}

/// A node's blob storage. Clones share their state.
#[derive(Clone)]
pub struct BlobStore {
    pub(super) inner: Shared<Inner>,
}

/// A report of a blob that was quarantined, or whose object is missing from the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadCopy {
    pub digest: Digest,
    /// Whether the caller that found the failure records it, so that the receiver need not.
    pub is_noted: bool,
}

pub(super) struct Inner {
    root: PathBuf,
    volume: Volume,
    location: StorageLocation,
    /// Counts deletes from the bucket, so that other operations can detect a concurrent one.
    delete_count: AtomicU64,
    /// Whether every object in the bucket has a cache file.
    is_reconciled: AtomicBool,
    /// For each shard, whether this process has synced the entry of the shard's directory.
    pub(super) synced_shards: [AtomicBool; SHARD_COUNT],
    checksum_locks: Vec<Arc<Mutex<()>>>,
    pub(super) fills: Arc<Fills>,
    pub(super) suspects: Suspects,
    staging: Staging,
    pins: Pins,
    recent_files: RecentFiles,
    arrivals: Feed<Digest>,
    locks: DigestLocks,
    /// Orders the renames that store and quarantine a blob. A quarantine cannot use `locks`,
    /// because only some of its callers hold that lock already.
    rename_locks: DigestLocks,
    object_writes: ObjectWrites,
    pub(super) metrics: Metrics,
    pub(super) bad_copies: mpsc::Sender<BadCopy>,
}

impl BlobStore {
    /// Opens a store on disk. Checks that the directory belongs to `node`, and syncs the file
    /// system once so that every existing file is durable (A7).
    ///
    /// Also returns a channel that reports each blob that is found to be corrupt or missing.
    pub async fn open(
        root: &Path,
        node: NodeId,
        metrics: Metrics,
    ) -> Result<(BlobStore, mpsc::Receiver<BadCopy>), OpenError> {
        BlobStore::open_with(root, node, metrics, None, Claim::Keeps(node)).await
    }

    /// Like [`Self::open`], but with an optional bucket, for which `root` is the cache.
    pub(crate) async fn open_with(
        root: &Path,
        node: NodeId,
        metrics: Metrics,
        bucket: Option<Bucket>,
        role: Claim,
    ) -> Result<(BlobStore, mpsc::Receiver<BadCopy>), OpenError> {
        let startup = Startup::default();
        let opened = BlobStore::open_for_node(root, node, metrics, bucket, role, &startup).await;
        let opened = opened.map_err(|error| match (error, role) {
            (OpenError::PrefixInUse { name, owner }, Claim::Keeps(store)) => OpenError::OtherNode {
                path: name.into(),
                found: owner.trim_start_matches("node ").to_owned(),
                expected: store.to_string(),
            },
            (error, _) => error,
        })?;
        if let Some(bucket) = opened.0.location().bucket()
            && let Err(error) = bucket.abort_stale_uploads().await
        {
            tracing::warn!(%error, "failed to abort unfinished multipart uploads");
        }
        Ok(opened)
    }

    /// Like [`Self::open_with`], but leaves claiming and cleaning up the bucket to the node's
    /// background tasks.
    pub(crate) async fn open_for_node(
        root: &Path,
        node: NodeId,
        metrics: Metrics,
        bucket: Option<Bucket>,
        role: Claim,
        startup: &Startup,
    ) -> Result<(BlobStore, mpsc::Receiver<BadCopy>), OpenError> {
        let io_error = |source| OpenError::Io {
            path: root.to_owned(),
            source,
        };
        let path = root.to_owned();
        let found = blocking(move || files::prepare(&path, node))
            .await
            .map_err(io_error)?;
        if found != node.to_string() {
            let expected = node.to_string();
            return Err(OpenError::OtherNode {
                path: root.to_owned(),
                found,
                expected,
            });
        }
        let bucket_state = claim(root, bucket.as_ref(), role, startup).await?;
        let migration = match bucket_state {
            Some((_, BucketState::Filling)) => Some(Migration::new(MigrationDirection::IntoBucket)),
            Some(_) if is_migrating_to_disk(root) => {
                Some(Migration::new(MigrationDirection::ToDisk))
            }
            _ => None,
        };
        let bucket = bucket
            .map(Arc::new)
            .zip(bucket_state.map(|(owner, _)| owner));
        let (bad_copies, reports) = mpsc::channel(MAX_PENDING_REPORTS);
        let volume = Volume::with_layout(root, volume_layout(node));
        let inner = Inner {
            root: root.to_owned(),
            location: StorageLocation::new(bucket, migration, role != Claim::Reads),
            delete_count: AtomicU64::new(0),
            is_reconciled: AtomicBool::new(false),
            synced_shards: std::array::from_fn(|_| AtomicBool::new(false)),
            checksum_locks: (0..CHECKSUM_LOCK_COUNT).map(|_| Arc::default()).collect(),
            fills: Arc::new(Fills::new()),
            staging: Staging::new(root.join("staging"), &volume),
            volume,
            pins: Pins::new(startup.tuning.receipt_ttl_ms),
            suspects: Suspects::new(),
            recent_files: RecentFiles::default(),
            arrivals: Feed::default(),
            locks: DigestLocks::default(),
            rename_locks: DigestLocks::default(),
            object_writes: ObjectWrites::default(),
            metrics,
            bad_copies,
        };
        let store = BlobStore {
            inner: share(inner),
        };
        store.register_upload_eviction();
        Ok((store, reports))
    }

    /// Returns the volume of the blob directory. All writes to the directory go through it.
    pub fn volume(&self) -> &Volume {
        &self.inner.volume
    }

    pub fn staging(&self) -> &Staging {
        &self.inner.staging
    }

    /// Reports the blobs that this node has stored or discovered.
    pub(crate) fn arrivals(&self) -> &Feed<Digest> {
        &self.inner.arrivals
    }

    pub fn pins(&self) -> &Pins {
        &self.inner.pins
    }

    /// Locks a digest. Storing a blob, issuing a receipt for it and deleting it exclude each other
    /// through this lock (A7).
    pub async fn lock(&self, digest: &Digest) -> OwnedMutexGuard<()> {
        self.inner.locks.lock(digest).await
    }

    /// Like [`Self::lock`], but does not wait for the lock while the volume is stalled, because its
    /// holder may be a hung write. Use it where a request waits.
    pub(crate) async fn lock_unless_stalled(
        &self,
        digest: &Digest,
    ) -> io::Result<OwnedMutexGuard<()>> {
        tokio::select! {
            biased;
            // Without this, an exhausted task budget would make a free lock look busy.
            lock = tokio::task::unconstrained(self.lock(digest)) => Ok(lock),
            () = self.volume().wait_until_stalled() => Err(Stalled.into()),
        }
    }

    /// Runs a [`Volume::write`] that holds `lock` until it ends, even if the caller is canceled.
    pub(super) async fn write_locked<T: Send + 'static>(
        &self,
        lock: OwnedMutexGuard<()>,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let write = move || {
            let _lock = lock;
            work()
        };
        self.volume().write(write).await
    }

    /// Waits until every digest lock that is held now has been released.
    pub(super) async fn wait_for_writers(&self) {
        self.inner.locks.wait_for_holders().await;
    }

    /// Locks the checksums of a cache file, so that concurrent readers fetch them only once.
    pub(super) async fn lock_checksums(&self, digest: &Digest) -> OwnedMutexGuard<()> {
        let slot = usize::from(digest.bytes()[1]) % CHECKSUM_LOCK_COUNT;
        self.inner.checksum_locks[slot].clone().lock_owned().await
    }

    /// Returns the current storage location and migration state.
    pub fn location(&self) -> &StorageLocation {
        &self.inner.location
    }

    /// Makes this node its region's active node or a standby. Either way, the cache must be
    /// reconciled with the bucket again.
    pub(crate) fn set_active(&self, is_active: bool) {
        self.inner.is_reconciled.store(false, Ordering::Release);
        self.location().set_active(is_active);
    }

    pub(super) fn is_reconciled(&self) -> &AtomicBool {
        &self.inner.is_reconciled
    }

    /// Returns the number of deletes from the bucket that have been started.
    pub(super) fn delete_count(&self) -> u64 {
        self.inner.delete_count.load(Ordering::Acquire)
    }

    /// Returns the directory in which a [`Bucket`] records its multipart uploads.
    pub(crate) fn multipart_dir(&self) -> PathBuf {
        self.inner.root.join("unfinished")
    }

    pub(crate) fn root(&self) -> &Path {
        &self.inner.root
    }

    pub(super) fn path(&self, digest: &Digest) -> PathBuf {
        files::path(&self.inner.root, digest)
    }

    /// Passes the error of an operation on a blob's files to [`Volume::observe_error`].
    pub(super) fn observe_error(&self, digest: &Digest, error: io::Error) -> io::Error {
        let shard = files::shard_path(self.root(), files::shard_of(digest));
        self.volume().observe_error(&shard, error)
    }

    /// Fails with [`Stalled`] if the volume is unmounted. Call it after a file was not found, which
    /// then proves nothing.
    pub(crate) async fn check_mounted(&self) -> io::Result<()> {
        self.read_directory(|_| Ok(())).await
    }

    /// Runs `read` on the root directory, and fails instead of returning what an unmounted volume
    /// appears to contain.
    pub(super) async fn read_directory<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let volume = self.volume().clone();
        blocking(move || {
            let result = read(volume.path());
            if volume.check_mounted() {
                result
            } else {
                Err(Stalled.into())
            }
        })
        .await
    }

    /// Returns the size of a blob that this node stores. For a bucket, the result reflects the last
    /// listing or request; `confirm` asks the store. A file whose checksums do not fit its
    /// size is opened to check it.
    pub async fn stat(&self, digest: &Digest) -> io::Result<Option<u64>> {
        let (path, recent) = (self.path(digest), &self.inner.recent_files);
        if let Some(file) = recent.get(digest, &path) {
            return Ok(Some(file.size));
        }
        let observe = |error| self.observe_error(digest, error);
        let Some(file) = lookup::metadata(&path).await.map_err(observe)? else {
            return Ok(None);
        };
        let size = file.len();
        let is_complete = match lookup::checksums_len(&path).await.map_err(observe)? {
            Some(len) => len == checksums::encoded_len(size),
            // A listing created the file, and the first read will fetch the checksums.
            None if self.location().is_in_bucket() => size > 0,
            None => blob::try_read_from_page_cache(&path, digest, recent).is_some(),
        };
        if is_complete {
            recent.insert(digest, &file, None);
            return Ok(Some(size));
        }
        match Box::pin(self.open_file(digest)).await {
            Ok(blob) => Ok(Some(blob.size())),
            Err(ReadError::Unknown) => Ok(None),
            Err(ReadError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
            Err(ReadError::Io(error)) => Err(error),
        }
    }

    /// Opens a blob's file. A corrupt file is quarantined, and a failed object is examined in the
    /// background.
    async fn open_file(&self, digest: &Digest) -> Result<Blob, ReadError> {
        let (path, expected) = (self.path(digest), digest.clone());
        if let Some(bucket) = self.location().backing_bucket() {
            // A listing may create the file meanwhile, which says nothing about the object.
            match lookup::metadata(&path).await {
                Ok(Some(_)) => {}
                Ok(None) => return Err(ReadError::Unknown),
                Err(error) => return Err(ReadError::Io(self.observe_error(digest, error))),
            }
            return match self.open_cached(&bucket, digest).await {
                Ok(blob) => Ok(blob),
                Err(error) => Err(match lookup::exists(&path).await {
                    true => ReadError::Io(self.handle_read_error(digest, error)),
                    false => ReadError::Unknown,
                }),
            };
        }
        let (checksums_path, volume) = (files::checksums_path(&path), self.volume().clone());
        match blocking(move || Blob::open(&path, &expected, &volume)).await {
            Ok((blob, None)) => Ok(blob),
            Ok((blob, Some(rebuilt))) => {
                let write = move || std::fs::write(checksums_path, rebuilt);
                if let Err(error) = self.volume().guarded_write(write).await {
                    tracing::info!(%digest, %error, "failed to store rebuilt block checksums");
                }
                Ok(blob)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(ReadError::Unknown),
            Err(error) => {
                if error.kind() == io::ErrorKind::InvalidData
                    && self.quarantine_file(digest, None).await
                {
                    self.report_bad_copy(digest, false);
                }
                Err(ReadError::Io(self.observe_error(digest, error)))
            }
        }
    }

    /// Streams `range`, which must lie within the blob. A corrupt block ends the stream with
    /// `InvalidData` and causes the blob to be quarantined or repaired.
    pub(crate) async fn open_blob(
        &self,
        digest: &Digest,
        range: Range<u64>,
    ) -> Result<ByteStream, ReadError> {
        if let Some(bytes) =
            blob::try_read_from_page_cache(&self.path(digest), digest, &self.inner.recent_files)
            && range.end <= bytes.len() as u64
        {
            let bytes = bytes.slice(range.start as usize..range.end as usize);
            return Ok(Box::pin(stream::once(ready(Ok(bytes)))));
        }
        Box::pin(self.stream_file(digest, range)).await
    }

    async fn stream_file(
        &self,
        digest: &Digest,
        range: Range<u64>,
    ) -> Result<ByteStream, ReadError> {
        let opened = match self.open_file(digest).await {
            Err(ReadError::Unknown) => match self.discover_in_bucket(digest).await {
                Ok(true) => self.open_file(digest).await,
                Ok(false) => Err(ReadError::Unknown),
                Err(error) => Err(ReadError::Io(error)),
            },
            opened => opened,
        };
        if let Some(bucket) = self.location().backing_bucket() {
            let blob = match opened {
                Err(ReadError::Io(error)) if is_unusable(&error) => {
                    self.open_uncached(&bucket, digest).await?
                }
                opened => opened?,
            };
            return Ok(self.stream_via_cache(bucket, digest, Arc::new(blob), range));
        }
        let blob = Arc::new(opened?);
        let start = (Chunks::new(blob, range), self.clone(), digest.clone());
        let bytes = stream::try_unfold(start, |(mut chunks, store, digest)| async move {
            let chunk = chunks.next().await;
            if chunk
                .as_ref()
                .is_err_and(|error| error.kind() == io::ErrorKind::InvalidData)
            {
                Box::pin(store.quarantine(&digest, Some(chunks.blob.inode()), false)).await;
            }
            Ok(chunk?.map(|chunk| (chunk, (chunks, store, digest))))
        });
        Ok(Box::pin(bytes))
    }

    /// Runs a write that adds or removes a blob, after any other such write for `digest`. Fails if
    /// the volume stalls, and an inventory then finds out whether the write took effect.
    pub(super) async fn write_blob_files<T: Send + 'static>(
        &self,
        digest: &Digest,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let write = async move {
            let lock = self.inner.rename_locks.lock(digest).await;
            self.write_locked(lock, work).await
        };
        let written = self.volume().guard(Box::pin(write)).await;
        let written = written.map_err(io::Error::from).flatten();
        let written = written.map_err(|error| self.observe_error(digest, error));
        if written.as_ref().is_err_and(Stalled::is) {
            self.request_inventory();
        }
        written
    }

    /// Verifies the digest of a whole blob. Returns false if the copy is lost and no longer served.
    pub async fn check(&self, digest: &Digest) -> Result<bool, ReadError> {
        let (path, expected) = (self.path(digest), digest.clone());
        if let Some(bucket) = self.location().backing_bucket() {
            let examined = self.examine(&bucket, digest, Failure::Corrupt, false).await;
            return match examined.map_err(ReadError::Io)?.is_lost() {
                true => Ok(false),
                false if lookup::exists(&path).await => Ok(true),
                false => Err(ReadError::Unknown),
            };
        }
        match blocking(move || checksums::has_digest(&path, &expected)).await {
            Ok(true) => Ok(true),
            Ok(false) => {
                self.quarantine(digest, None, false).await;
                Ok(false)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(ReadError::Unknown),
            Err(error) => Err(ReadError::Io(error)),
        }
    }

    /// Stores a verified upload under its digest and returns its size. On success, the blob is
    /// durable on disk or in the bucket. Fails with `ResourceBusy` if the volume stalls.
    pub async fn adopt(&self, staged: Staged) -> io::Result<u64> {
        loop {
            let Some(bucket) = self.location().bucket() else {
                let lock = self.lock_unless_stalled(staged.digest()).await?;
                // A migration into a bucket may have begun, and passed this digest, during the wait
                // for the lock.
                if self.location().bucket().is_some() {
                    continue;
                }
                return self.move_into_place(staged, Durability::Synced, lock).await;
            };
            // The upload can take minutes, so it runs without the digest's lock. A concurrent
            // delete may therefore remove the new object, which the counter detects.
            let (digest, size) = (staged.digest().clone(), staged.size());
            let writes = &self.inner.object_writes;
            let _only_writer = self.volume().guard(writes.locks.lock(&digest)).await?;
            let delete_count = self.delete_count();
            let is_known = self.stat(&digest).await? == Some(size);
            let put = Box::pin(writes.put(&bucket, &staged, is_known));
            self.volume().guard(put).await??;
            let lock = self.lock_unless_stalled(&digest).await?;
            let current = self.location().bucket();
            if !current.is_some_and(|current| Arc::ptr_eq(&current, &bucket)) {
                // The node left this bucket during the upload.
                continue;
            }
            if self.delete_count() == delete_count || bucket.size(&digest).await? == Some(size) {
                let mode = match self.location().moving() {
                    None if self.location().is_in_bucket() => Durability::CacheOnly,
                    _ => Durability::Synced,
                };
                return self.move_into_place(staged, mode, lock).await;
            }
        }
    }

    /// Renames a staging file to its digest. `lock` is held until the write ends, even if the caller
    /// stops waiting, so that no receipt is issued for a file that is not durable yet (A7).
    pub(super) async fn move_into_place(
        &self,
        staged: Staged,
        mode: Durability,
        lock: OwnedMutexGuard<()>,
    ) -> io::Result<u64> {
        let digest = staged.digest().clone();
        let path = self.path(&digest);
        let (inner, shard) = (self.inner.clone(), files::shard_of(&digest));
        let write = move || {
            let (_lock, digest) = (lock, staged.digest().clone());
            blob::adopt(staged, &path, mode, &inner.synced_shards[shard])
                .inspect(|_| inner.arrivals.add(&digest))
        };
        self.write_blob_files(&digest, write).await
    }

    /// Returns why this node cannot delete blobs now: its volume is stalled, or it manages a bucket
    /// but holds no lease on it.
    pub(crate) fn deletion_blocker(&self) -> Option<String> {
        if self.volume().is_stalled() {
            return Some("the blob volume is stalled or failing".to_owned());
        }
        let bucket = self
            .location()
            .bucket()
            .filter(|_| self.location().keeps())?;
        let deadline = bucket.fence().delete_deadline();
        deadline.err().map(|error| error.to_string())
    }

    /// Deletes a blob, and returns whether it had a file. The file is removed before the object,
    /// because the node issues receipts for any blob that has a file.
    pub async fn delete(&self, digest: &Digest) -> io::Result<bool> {
        if let Some(reason) = self.deletion_blocker() {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, reason));
        }
        let path = self.path(digest);
        let deleted = self.volume().write(move || files::delete(&path)).await;
        let existed = deleted.map_err(|error| self.observe_error(digest, error))?;
        if !existed {
            self.check_mounted().await?;
        }
        self.delete_object(digest).await?;
        Ok(existed)
    }

    pub(super) async fn delete_object(&self, digest: &Digest) -> io::Result<()> {
        let Some(bucket) = self.location().bucket().filter(|_| self.location().keeps()) else {
            return Ok(());
        };
        self.inner.delete_count.fetch_add(1, Ordering::AcqRel);
        let deleted = bucket.delete(digest).await;
        // Counted again for an upload that started while the request was in flight.
        self.inner.delete_count.fetch_add(1, Ordering::AcqRel);
        deleted
    }

    /// Returns the number of blobs and their total size in bytes.
    pub async fn count(&self) -> io::Result<(u64, u64)> {
        self.read_directory(files::count).await
    }

    /// Returns the space of the blobs, of the staging files and of the quarantine.
    pub(crate) async fn allocated_bytes(&self) -> io::Result<[u64; 3]> {
        self.read_directory(|root| {
            let of = |name: &str| files::directory_bytes(&root.join(name));
            Ok([
                of("sha256")? + of("sha512")?,
                of("staging")?,
                of("quarantine")?,
            ])
        })
        .await
    }

    pub async fn list(&self) -> io::Result<Vec<StoredBlob>> {
        self.read_directory(files::list).await
    }

    /// Returns the sorted digests in one of the [`SHARD_COUNT`] shards. Shards are in digest order
    /// too, so callers can scan the store without listing all of it at once.
    pub(crate) async fn list_shard(&self, shard: usize) -> io::Result<Vec<Digest>> {
        self.read_shard(shard, files::list_shard_digests).await
    }

    /// Like [`Self::list_shard`], with the size of each blob.
    pub(crate) async fn list_shard_with_sizes(&self, shard: usize) -> io::Result<Vec<StoredBlob>> {
        self.read_shard(shard, files::list_shard).await
    }

    async fn read_shard<T: Send + 'static>(
        &self,
        shard: usize,
        read: fn(&Path, usize) -> io::Result<T>,
    ) -> io::Result<T> {
        let listed = self.read_directory(move |root| read(root, shard)).await;
        let dir = files::shard_path(self.root(), shard);
        listed.map_err(|error| self.volume().observe_error(&dir, error))
    }

    /// Returns the index of the shard that contains `digest`.
    pub fn shard_of(digest: &Digest) -> usize {
        files::shard_of(digest)
    }

    /// Returns when the blob's file was last read or written according to the file system, in Unix
    /// milliseconds. Returns `None` if there is no such file.
    pub(crate) async fn last_used_ms(&self, digest: &Digest) -> io::Result<Option<u64>> {
        let path = self.path(digest);
        blocking(move || files::last_used_ms(&path)).await
    }

    /// Returns the total and free bytes of the store's volume. Blocks.
    pub fn disk(&self) -> io::Result<(u64, u64)> {
        durability::volume_space(&self.inner.root)
    }

    /// Like [`Self::disk`], for async callers.
    pub(crate) async fn measure_disk(&self) -> io::Result<(u64, u64)> {
        let store = self.clone();
        blocking(move || store.disk()).await
    }
}
