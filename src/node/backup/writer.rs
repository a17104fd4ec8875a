//! Adds a generation (restore point) to a backup location, which is a directory or a bucket prefix.
//!
//! A blob is stored only after its digest is verified, and the generation's manifest is written
//! last. An interrupted run therefore changes no restore point, and the next run reuses its blobs.
//!
//! Each generation has its own directory. The newest one is also copied to the top level of the
//! location, where older releases expect it. Pruning is the deletion of old generations.

use std::collections::BTreeSet;
use std::io;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::blobs::file_tree::Chunks;
use crate::model::oci::{Digest, Hasher};
use crate::node::backup::directory::TempFile;
use crate::node::backup::error::Error;
use crate::node::backup::generations::{Generation, list_generations, next_id};
use crate::node::backup::layout::{SCRATCH, SNAPSHOT_PREFIX, generation_key};
use crate::node::backup::location::refuse_nested_location;
use crate::node::backup::lock::Lock;
use crate::node::backup::manifest::{BLOB_LIST_FILE, MANIFEST_FILE, Manifest, Snapshot};
use crate::node::backup::prune::Pruned;
use crate::node::backup::store::Store;
use crate::node::backup::{directory, inventory, layout, lock, prune, snapshot};
use crate::util::clock::Clock;

const MAX_CONCURRENT_BLOBS: usize = 4;
const LOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PRUNE_WAIT: Duration = Duration::from_secs(3600);

/// A backup run, which holds a lock on its location.
pub(crate) struct Writer<'a> {
    store: &'a Store,
    lock: Lock<'a>,
    /// The local directory for temporary files.
    scratch: PathBuf,
}

/// A generation that is not visible yet.
pub(crate) struct Draft {
    id: String,
    pub manifest: Manifest,
    /// Images in a pull-through cache whose layers had not all been fetched.
    pub incomplete_images: Vec<String>,
    snapshot: TempFile,
    blob_list: TempFile,
}

impl<'a> Writer<'a> {
    /// Locks a location, unless it has foreign files or is inside another one. Call
    /// [`Writer::close`] afterward.
    pub async fn open(store: &'a Store) -> Result<Writer<'a>, Error> {
        let names = store.children("").await?;
        if let Some(name) = names.iter().find(|name| !layout::is_backup_file(name)) {
            return Err(Error::Refused {
                why: format!("backup location {store} contains a non-backup file: {name}"),
                next: "specify a location that is empty or contains only earlier backups",
            });
        }
        refuse_nested_location(store).await?;
        let mut scratch = std::env::temp_dir();
        if let Some(root) = store.directory() {
            scratch = store.path(SCRATCH);
            directory::create_root(root).map_err(Error::io("create", root))?;
            directory::create_dirs(&scratch).map_err(Error::io("create", &scratch))?;
        }
        let lock = Lock::acquire(store, lock::CREATE, Clock::System).await?;
        Ok(Writer {
            store,
            lock,
            scratch,
        })
    }

    /// Renews the lock during `work`, which must contain all other calls to this writer.
    pub async fn hold<T>(&self, work: impl Future<Output = T>) -> T {
        self.lock.hold(work).await
    }

    pub async fn close(&self) {
        self.lock.release().await;
    }

    /// Waits until no other process is pruning. None can start while this writer is open.
    pub(crate) async fn wait_for_pruning(&self, mut on_wait: impl FnMut()) -> Result<(), Error> {
        let deadline = tokio::time::Instant::now() + MAX_PRUNE_WAIT;
        while self.lock.others(None).await?.is_pruning {
            if tokio::time::Instant::now() > deadline {
                let busy = io::Error::other("another backup is still pruning it");
                return Err(Error::io("lock", &self.store.path(""))(busy));
            }
            on_wait();
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(crate) fn temp_file(&self) -> TempFile {
        TempFile::in_dir(&self.scratch)
    }

    /// Validates a downloaded snapshot, and refuses a location that belongs to another cluster.
    pub(crate) async fn draft(&self, snapshot: TempFile) -> Result<Draft, Error> {
        let (blob_list, secrets_key) = (
            self.temp_file(),
            snapshot::secrets_key(snapshot.path()).await?,
        );
        let (path, list) = (snapshot.path().to_owned(), blob_list.path().to_owned());
        let (contents, count, (sha256, bytes)) = snapshot::run_blocking(move || {
            let (contents, count) = snapshot::list_blobs(&path, &list)?;
            let sum = snapshot::checksum(&path).map_err(Error::io("read", &path))?;
            Ok((contents, count, sum))
        })
        .await?;
        // Snapshots of one index can differ, and must not overwrite each other at the top level.
        let file = format!("{SNAPSHOT_PREFIX}{}-{}.snap", contents.index, &sha256[..8]);
        let metadata = Snapshot {
            file,
            bytes,
            sha256,
        };
        let earlier = self.generations_of(&contents.cluster_id).await?;
        let incomplete_images = contents.incomplete.clone();
        let manifest = Manifest {
            secrets_key,
            ..Manifest::new(contents, metadata, count)
        };
        Ok(Draft {
            // Generations are ordered by their snapshots, even if an earlier run finishes later.
            id: next_id(&earlier, &manifest, &hex::encode(rand::random::<[u8; 3]>())),
            incomplete_images,
            manifest,
            snapshot,
            blob_list,
        })
    }

    /// Lists the generations. Fails if any belongs to a cluster other than `cluster_id`.
    async fn generations_of(&self, cluster_id: &str) -> Result<Vec<Generation>, Error> {
        let generations = list_generations(self.store).await?;
        let mut manifests = generations.iter().flat_map(|entry| &entry.manifest);
        if let Some(other) = manifests.find(|entry| entry.cluster_id != cluster_id) {
            return Err(Error::Refused {
                why: format!(
                    "{} contains backups of cluster {}, but this is cluster {cluster_id}",
                    self.store, other.cluster_id
                ),
                next: "give each cluster its own backup location",
            });
        }
        Ok(generations)
    }

    /// Calls `fetch` for each blob that is absent, has the wrong size or is marked as corrupt, and
    /// returns the referenced blobs that it could not provide.
    ///
    /// `fetch` calls [`Writer::write_blob`], and returns whether the blob was stored.
    pub(crate) async fn copy_blobs<E>(
        &self,
        draft: &Draft,
        fetch: impl AsyncFn(&Digest) -> Result<bool, E>,
        into_error: impl Fn(Error) -> E,
        mut progress: impl FnMut(u64),
    ) -> Result<Vec<String>, E> {
        let (store, fetch, into_error) = (self.store, &fetch, &into_error);
        // Marked blobs come first, and include those that only older generations reference.
        let marked = inventory::marked_corrupt(store).await.map_err(into_error)?;
        let mut unrepaired = BTreeSet::new();
        for digest in marked {
            if fetch(&digest).await? {
                // A mark that remains only causes another download.
                let _ = store.delete(&layout::corrupt_key(&digest)).await;
            } else {
                unrepaired.insert(digest);
            }
        }
        let unrepaired = &unrepaired;
        let (blobs, contents) = snapshot::stream_blobs(draft.snapshot.path());
        let copies = inventory::look_up(store, blobs).map(|blob| async move {
            let blob = blob.map_err(into_error)?;
            self.lock.check().map_err(into_error)?;
            let is_stored = !unrepaired.contains(&blob.digest)
                && (blob.stored_size == Some(blob.size) || fetch(&blob.digest).await?);
            Ok::<_, E>((!is_stored).then(|| blob.digest.to_string()))
        });
        let mut copies = pin!(copies.buffer_unordered(MAX_CONCURRENT_BLOBS));
        let (mut missing, mut done) = (Vec::new(), 0);
        while let Some(copied) = copies.next().await {
            missing.extend(copied?);
            done += 1;
            progress(done);
        }
        contents.await.map_err(into_error)?;
        missing.sort_unstable();
        Ok(missing)
    }

    /// Stores a blob. Returns false, and stores nothing, if the content does not match `digest`.
    pub(crate) async fn write_blob(
        &self,
        digest: &Digest,
        size_hint: u64,
        chunks: Chunks<'_>,
    ) -> Result<bool, Error> {
        let is_mismatch = &AtomicBool::new(false);
        let start = (chunks, Hasher::new(digest.algorithm()));
        let verified = stream::try_unfold(start, |(mut chunks, mut hasher)| async move {
            if let Some(chunk) = chunks.try_next().await? {
                hasher.update(&chunk);
                return Ok(Some((chunk, (chunks, hasher))));
            }
            if hasher.finish() == *digest {
                return Ok(None);
            }
            is_mismatch.store(true, Relaxed);
            Err(io::Error::other("digest mismatch"))
        });
        let key = layout::blob_key(digest);
        let written = self.store.write(&key, size_hint, verified.boxed());
        match written.await {
            Err(_) if is_mismatch.load(Relaxed) => Ok(false),
            written => written.map(|()| true),
        }
    }

    /// Makes the generation visible, and returns its ID.
    pub async fn commit(&self, draft: &Draft) -> Result<String, Error> {
        let (store, manifest) = (self.store, &draft.manifest);
        let earlier = self.generations_of(&manifest.cluster_id).await?;
        for generation in earlier
            .iter()
            .filter(|generation| !generation.has_directory)
        {
            self.move_into_directory(generation).await?;
        }
        let id = draft.id.clone();
        let (file, snapshot) = (&manifest.metadata.file, draft.snapshot.path());
        let [snapshot_key, manifest_key] =
            [file.as_str(), MANIFEST_FILE].map(|name| generation_key(&id, name));
        store.write_file(&snapshot_key, snapshot).await?;
        self.lock.check()?;
        store.write_bytes(&manifest_key, manifest.encode()).await?;
        if earlier.iter().all(|generation| generation.id < id) {
            store.write_file(file, snapshot).await?;
            store
                .write_file(BLOB_LIST_FILE, draft.blob_list.path())
                .await?;
            store.write_bytes(MANIFEST_FILE, manifest.encode()).await?;
        }
        // Leftovers only waste space, and the credentials may not allow deletes.
        let _ = self.delete_leftovers().await;
        Ok(id)
    }

    /// Preserves a generation that exists only at the top level, before those files are replaced.
    async fn move_into_directory(&self, generation: &Generation) -> Result<(), Error> {
        let (store, manifest) = (self.store, generation.require_manifest(self.store)?);
        let file = &manifest.metadata.file;
        if !store.children("").await?.contains(file) {
            return Ok(());
        }
        let (snapshot, _download) = store.local_file(file, &self.scratch).await?;
        let key = |file: &str| generation_key(&generation.id, file);
        store.write_file(&key(file), &snapshot).await?;
        store
            .write_bytes(&key(MANIFEST_FILE), manifest.encode())
            .await
    }

    /// Deletes expired locks, replaced top-level snapshots and the temporary files of killed runs.
    async fn delete_leftovers(&self) -> Result<(), Error> {
        // Listed before the locks, so that no file of a run that starts later is included.
        let mut leftovers = self.store.children("").await?;
        leftovers.retain(|entry| {
            entry.starts_with(SNAPSHOT_PREFIX) || entry.ends_with(directory::TEMP_SUFFIX)
        });
        let scratch = self.store.list(SCRATCH).await?;
        leftovers.extend(scratch.into_iter().map(|file| file.key));
        let others = self.lock.others(None).await?;
        let generations = list_generations(self.store).await?;
        let top_level = generations.iter().find(|entry| entry.is_top_level);
        let (false, Some(top_level)) = (others.is_any_live, top_level) else {
            return Ok(());
        };
        let current = &top_level.require_manifest(self.store)?.metadata.file;
        for key in leftovers.iter().chain(&others.expired) {
            if key != current {
                self.store.delete(key).await?;
            }
        }
        Ok(())
    }

    /// Deletes the generations of `lineage` (the cluster's history since its last restore or
    /// recovery) beyond the newest `keep`, and unreferenced blobs.
    /// Returns `None`, and deletes nothing, if another backup is running.
    pub async fn prune(&self, keep: NonZeroUsize, lineage: &str) -> Result<Option<Pruned>, Error> {
        let exclusive = Lock::acquire(self.store, lock::PRUNE, Clock::System).await?;
        let planned = exclusive.hold(async {
            if exclusive.others(Some(&self.lock)).await?.is_any_live {
                return Ok(None);
            }
            let plan = prune::plan(self.store, &self.scratch, keep, lineage);
            plan.await.map(Some)
        });
        let pruned = match planned.await {
            // After an error or a cancellation, a delete may still be in flight. The lock then
            // remains until it expires.
            Ok(Some(plan)) => {
                let deleting = prune::execute(self.store, &exclusive, plan);
                Ok(Some(exclusive.hold(deleting).await?))
            }
            Ok(None) => Ok(None),
            Err(error) => Err(error),
        };
        exclusive.release().await;
        pruned
    }
}
