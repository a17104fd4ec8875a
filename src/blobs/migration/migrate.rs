//! Migrates a node's blobs into a bucket or back to its disk while the node serves requests.
//!
//! Until a migration finishes, its source has every blob and new blobs are written to both
//! locations. A migration can therefore be canceled at any time. It resumes after a restart.
//! `to_disk.rs` implements the downloads.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::blobs::disk::files;
use crate::blobs::disk::files::{SHARD_COUNT, StoredBlob};
use crate::blobs::disk::lookup;
use crate::blobs::foreign;
use crate::blobs::migration::location::MigrationDirection;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::prefix_owner::claim;
use crate::blobs::store::BlobStore;
use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::util::disk_io::may_block;
use crate::util::tasks::blocking;

const MAX_CONCURRENT_SHARDS: usize = 4;

impl BlobStore {
    /// Starts a migration into `bucket`. New blobs are written there too from now on, and
    /// [`Self::advance_migration`] copies the existing ones.
    pub(crate) async fn begin_migration_to_bucket(
        &self,
        bucket: Bucket,
        node: NodeId,
    ) -> io::Result<()> {
        let _transition = self.location().lock_transition().await;
        if let Some(current) = self.location().bucket() {
            // The operator may be repeating an interrupted command whose migration has finished.
            if current.name() == bucket.name() && self.location().moving().is_none() {
                return Ok(());
            }
            return Err(io::Error::other(format!(
                "the region already uses {}; to change its bucket or prefix, move the blobs to `disk` first",
                current.name()
            )));
        }
        // `claim_prefix` refuses a prefix that names another owner.
        let writer = foreign::prefix_writer(&bucket, Some(node)).await?;
        if writer.is_some_and(|writer| writer.id.is_none() && writer.has_blobs) {
            may_block(|| foreign::set_marked(self.root(), true))?;
        }
        let owner = claim::claim_prefix(&bucket, claim::Claim::Keeps(node)).await;
        owner.map_err(io::Error::other)?;
        claim::record_bucket(self.root(), &bucket, claim::BucketState::Filling).await?;
        let owned = (Arc::new(bucket), node);
        self.location()
            .begin_migration(MigrationDirection::IntoBucket, Some(owned));
        Ok(())
    }

    /// Starts a migration to disk. Cache eviction stops, and [`Self::advance_migration`] downloads
    /// the blobs.
    pub(crate) async fn begin_migration_to_disk(&self) -> io::Result<()> {
        let _transition = self.location().lock_transition().await;
        if self.location().backing_bucket().is_none() || self.location().moving().is_some() {
            return Err(io::Error::other(
                "the blobs are already on disk, or a migration is in progress; after a finished move, \
                 keep the bucket until `roadstead verify --blobs` succeeds",
            ));
        }
        self.check_space_for_download(self.list().await?).await?;
        let root = self.root().to_owned();
        self.volume()
            .write(move || claim::record_migration_to_disk(&root))
            .await?;
        self.location()
            .begin_migration(MigrationDirection::ToDisk, None);
        Ok(())
    }

    /// Applies a new migration request to the migration in progress. Requesting its destination
    /// resumes it, and requesting its source cancels it. `to` is a bucket's name, or `None` for the
    /// disk. Returns `false` if no migration is in progress.
    pub(crate) async fn redirect_migration(&self, to: Option<&str>) -> io::Result<bool> {
        let _transition = self.location().lock_transition().await;
        let (Some(migration), Some(bucket)) = (self.location().moving(), self.location().bucket())
        else {
            return Ok(false);
        };
        if to.is_some_and(|to| to != bucket.name()) {
            return Err(io::Error::other(format!(
                "a move between the disk and {0} is in progress; finish or cancel it first by moving the blobs \
                 to `disk` or to {0}",
                bucket.name()
            )));
        }
        let wanted = to.map_or(MigrationDirection::ToDisk, |_| {
            MigrationDirection::IntoBucket
        });
        if wanted != migration.direction {
            let root = self.root().to_owned();
            self.volume()
                .write(move || claim::clear_migration(&root))
                .await?;
            self.end_migration(wanted);
            tracing::info!(way = ?migration.direction, "blob migration canceled");
        }
        Ok(true)
    }

    /// Completes the migration in progress, if there is one. A migration to disk fails while a blob
    /// is missing from the bucket.
    #[cfg(test)]
    pub(crate) async fn complete_migration(&self) -> io::Result<()> {
        let none_missing = async {
            let missing = self.location().downloads().missing.clone();
            for digest in missing {
                if !self.has_file(&digest).await {
                    let reason = format!("{digest} is missing from the bucket or corrupt");
                    return Err(io::Error::other(reason));
                }
            }
            Ok(())
        };
        self.advance_migration(none_missing).await
    }

    /// Copies the remaining blobs and finishes the migration. Returns early if it is canceled. An
    /// error is also recorded in the migration's progress.
    ///
    /// `may_leave_bucket` runs after the downloads of a migration to disk, and fails if any of the
    /// blobs that are still absent is needed.
    pub(crate) async fn advance_migration(
        &self,
        may_leave_bucket: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let mut transitions = self.location().transitions();
        let (Some(migration), Some(bucket)) = (self.location().moving(), self.location().bucket())
        else {
            return Ok(());
        };
        let copy = async {
            // Pushes and evictions that started before the migration hold a digest lock.
            self.wait_for_writers().await;
            if migration.direction == MigrationDirection::IntoBucket {
                return self.upload_all(&bucket).await;
            }
            self.download_all(&bucket).await?;
            may_leave_bucket.await?;
            self.verify_new_files().await
        };
        let copied = tokio::select! {
            copied = copy => copied,
            _ = transitions.changed() => return Ok(()),
        };
        let _transition = self.location().lock_transition().await;
        if !matches!(transitions.has_changed(), Ok(false)) {
            return Ok(());
        }
        let finished = match copied {
            Ok(()) => self.commit_migration(&bucket, migration.direction).await,
            failed => failed,
        };
        finished.inspect_err(|error| {
            self.location()
                .update_migration(|migration| migration.last_error = Some(error.to_string()));
        })
    }

    async fn commit_migration(
        &self,
        bucket: &Bucket,
        direction: MigrationDirection,
    ) -> io::Result<()> {
        let root = self.root().to_owned();
        match direction {
            MigrationDirection::IntoBucket => {
                claim::record_bucket(&root, bucket, claim::BucketState::Complete).await?
            }
            MigrationDirection::ToDisk => {
                self.volume()
                    .write(move || {
                        rustix::fs::syncfs(File::open(&root)?)?;
                        claim::clear_bucket(&root)
                    })
                    .await?;
            }
        }
        self.end_migration(direction);
        tracing::info!(way = ?direction, "blob migration finished");
        Ok(())
    }

    fn end_migration(&self, direction: MigrationDirection) {
        self.location().end_migration(direction);
        // The migration may have found or lost blobs.
        self.request_inventory();
    }

    /// Returns whether the blob has a file, which may be an incomplete one in a cache.
    pub(crate) async fn has_file(&self, digest: &Digest) -> bool {
        lookup::exists(&self.path(digest)).await
    }

    /// Like [`Self::has_file`], but blocks.
    pub(crate) fn has_file_blocking(&self, digest: &Digest) -> bool {
        self.path(digest).exists()
    }

    async fn upload_all(&self, bucket: &Bucket) -> io::Result<()> {
        let (blobs, bytes) = self.count().await?;
        self.location().set_remaining(blobs, bytes);
        let shards = stream::iter(0..SHARD_COUNT).map(|shard| self.upload_shard(bucket, shard));
        shards
            .buffer_unordered(MAX_CONCURRENT_SHARDS)
            .try_collect()
            .await
    }

    async fn upload_shard(&self, bucket: &Bucket, shard: usize) -> io::Result<()> {
        let root = self.root().to_owned();
        let local = blocking(move || files::list_shard(&root, shard)).await?;
        if local.is_empty() {
            return Ok(());
        }
        let listed = bucket.list_shard(shard).await?.into_iter();
        let listed: BTreeMap<Digest, u64> = listed.map(|blob| (blob.digest, blob.size)).collect();
        for StoredBlob { digest, size } in local {
            if listed.get(&digest) != Some(&size) {
                self.upload(bucket, &digest, size).await?;
                self.location()
                    .update_migration(|migration| migration.last_error = None);
            }
            self.location().record_migrated(size);
        }
        Ok(())
    }

    async fn upload(&self, bucket: &Bucket, digest: &Digest, size: u64) -> io::Result<()> {
        let is_corrupt = {
            let _lock = self.lock(digest).await;
            // A blob without a file was deleted after the listing.
            self.has_file(digest).await && !self.upload_if_intact(bucket, digest, size).await?
        };
        if is_corrupt {
            self.quarantine(digest, None, false).await;
        }
        Ok(())
    }
}
