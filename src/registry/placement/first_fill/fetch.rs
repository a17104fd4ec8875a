//! Fixes the set of a first fill, and fetches its blobs in the order of its images.
//!
//! Each pass starts from the current state, so images that were deleted and blobs that were lost or
//! forbidden since the set was fixed drop out. A pass has priority over other background transfers.
//! The pause after a failed pass does not, so a blob that cannot be fetched delays no other.
//!
//! Under-replicated blobs come first, because fetching them is a repair too. Every other blob leaves
//! the disk's headroom free, and yields to the repairs that the cluster needs without this region.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use tokio::sync::Semaphore;

use crate::model::oci::{Digest, ImageName};
use crate::registry::error::Error;
use crate::registry::local::node::LocalNode;
use crate::registry::placement::first_fill::record;
use crate::registry::placement::first_fill::wait::FirstFill;
use crate::state::query::{Blob, Holder, ReplicaOutlook};
use crate::util::backoff::Backoff;
use crate::util::locks::Locked;
use crate::util::tasks::blocking;

/// The number of recently pulled or pushed images in the set, in addition to the running ones.
const MAX_RECENT_IMAGES: usize = 200;
/// Small blobs take a round trip each, so many are fetched at a time.
const MAX_CONCURRENT_FETCHES: usize = 32;
/// A few large blobs fill the link, and more would only complete each image later.
const MAX_CONCURRENT_LARGE_FETCHES: usize = 4;
const LARGE_BLOB_BYTES: u64 = 1 << 20;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
/// Copies are registered in batches, once a second.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A blob of the set that this node lacks.
struct MissingBlob {
    digest: Digest,
    size: u64,
    /// The positions of the images in the set that need the blob.
    images: Vec<usize>,
    /// Whether the blob was under-replicated at the start of the pass.
    is_repair: bool,
}

/// Returns the manifest of an image, unless it was deleted or may not be stored in this region.
fn wanted_manifest(node: &LocalNode, image: &ImageName) -> io::Result<Option<Digest>> {
    let view = node.view();
    let is_allowed = view.regions(&image.repository)?.has(node.region());
    Ok(view.resolve_image(image)?.filter(|_| is_allowed))
}

/// Returns the holders of a blob, except those that the leader has given up on.
fn sources<'a>(node: &LocalNode, blob: &'a Blob) -> io::Result<Vec<&'a Holder>> {
    let view = node.view();
    let mut sources = Vec::new();
    for holder in &blob.holders {
        if view.node(holder.node)?.is_some_and(|member| !member.gone) {
            sources.push(holder);
        }
    }
    Ok(sources)
}

/// Returns the record of a blob, unless this node has the blob, or it is lost or forbidden here.
fn fetchable_blob(node: &LocalNode, digest: &Digest) -> io::Result<Option<Blob>> {
    let view = node.view();
    let Some(blob) = view.blob(digest)? else {
        return Ok(None);
    };
    let is_fetchable = blob.refs > 0
        && blob.holders.iter().all(|holder| holder.node != node.id())
        && view.copy_rules()?.allows(&blob.wanted, node.region())
        && !sources(node, &blob)?.is_empty();
    Ok(is_fetchable.then_some(blob))
}

/// Returns the blobs to fetch: the under-replicated ones and then the others, each at the position
/// of the first image that needs it.
fn missing_blobs(node: &LocalNode, images: &[ImageName]) -> io::Result<Vec<MissingBlob>> {
    let view = node.view();
    let mut missing: Vec<MissingBlob> = Vec::new();
    let mut positions: HashMap<Digest, usize> = HashMap::new();
    for (image_position, image) in images.iter().enumerate() {
        let Some(manifest) = wanted_manifest(node, image)? else {
            continue;
        };
        let parts = view.image_with_signatures(&image.repository, &manifest)?;
        for (digest, size) in parts.blobs {
            if let Some(position) = positions.get(&digest) {
                missing[*position].images.push(image_position);
            } else if let Some(blob) = fetchable_blob(node, &digest)? {
                positions.insert(digest.clone(), missing.len());
                missing.push(MissingBlob {
                    digest,
                    size,
                    images: vec![image_position],
                    is_repair: view.is_under_replicated(&blob)?,
                });
            }
        }
    }
    missing.sort_by_key(|blob| !blob.is_repair);
    Ok(missing)
}

/// Describes a failure for every account, so it names no repository or path.
fn describe_failure(error: &Error) -> &'static str {
    match error {
        Error::DiskFull => "its disk is full",
        _ => "it failed to fetch a blob, and will retry",
    }
}

impl FirstFill {
    /// Runs passes until the wait ends. Start it after the boot, when the state is current.
    pub async fn fetch_set(self: Arc<Self>) {
        let mut failures = 0u32;
        loop {
            *self.priority.locked() = Some(self.repairer.prioritize_first_fill());
            if let Err(error) = self.run_pass().boxed().await {
                tracing::info!(
                    error = error.with_cause(),
                    "failed to fetch the images of the first fill; will retry"
                );
                self.update(|progress| progress.problem = describe_failure(&error).to_owned());
                failures = failures.saturating_add(1);
            }
            *self.priority.locked() = None;
            if !self.is_waiting() {
                return;
            }
            tokio::time::sleep(RETRY_BACKOFF.delay(failures.max(1))).await;
        }
    }

    /// Returns whether this node stores its region's blobs, and accepts new ones.
    fn accepts_blobs(&self) -> io::Result<bool> {
        Ok(self.node.is_active() && self.node.drain_record()?.is_none())
    }

    /// Returns the set. The first call chooses and stores it.
    async fn set(&self) -> io::Result<Vec<ImageName>> {
        if let Some(record) = record::load(&self.node.metadata)?
            && let Some(images) = record.images()?
        {
            return Ok(images);
        }
        let view = self.node.view();
        let region = self.node.region().clone();
        let images = blocking(move || view.important_images(&region, MAX_RECENT_IMAGES)).await?;
        if !images.is_empty() {
            self.fix_set(&images).await?;
        }
        Ok(images)
    }

    /// Fetches all that the node lacks of the set, and ends the wait if that succeeds.
    async fn run_pass(&self) -> Result<(), Error> {
        if !self.is_waiting() || !self.accepts_blobs()? {
            return Ok(());
        }
        let images: Arc<[ImageName]> = self.set().await?.into();
        let node = self.node.clone();
        let set = images.clone();
        let missing = blocking(move || missing_blobs(&node, &set)).await?;
        let digests = Vec::from_iter(missing.iter().map(|blob| blob.digest.clone()));
        self.fetch_all(&images, missing).await?;
        // The records only let `status` and `image where` agree, so pulls need not wait for long.
        let registered = tokio::time::timeout(REGISTRATION_TIMEOUT, self.wait_registered(&digests));
        registered.await.unwrap_or(Ok(()))?;
        self.end("it has the images of its set").await?;
        Ok(())
    }

    /// Waits until the state records this node's copies of the blobs that still count.
    async fn wait_registered(&self, digests: &[Digest]) -> io::Result<()> {
        for digest in digests {
            while fetchable_blob(&self.node, digest)?.is_some() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Tries every blob once, and reports the progress. Returns the last error, if any.
    async fn fetch_all(
        &self,
        images: &[ImageName],
        missing: Vec<MissingBlob>,
    ) -> Result<(), Error> {
        let mut blobs_left = vec![0usize; images.len()];
        for image in missing.iter().flat_map(|blob| &blob.images) {
            blobs_left[*image] += 1;
        }
        self.update(|progress| {
            progress.total_images = images.len() as u64;
            progress.done_images = blobs_left.iter().filter(|left| **left == 0).count() as u64;
            progress.bytes_left = missing.iter().map(|blob| blob.size).sum();
        });
        let mut repairs_left = missing.iter().filter(|blob| blob.is_repair).count();
        if repairs_left == 0 {
            self.admit_urgent_repairs();
        }
        // A node cannot register replicas before its inventory.
        while !missing.is_empty() && !self.node.is_inventory_registered()? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let large_fetches = &Semaphore::new(MAX_CONCURRENT_LARGE_FETCHES);
        let fetch = |blob: MissingBlob| {
            async move {
                let _permit = match blob.size > LARGE_BLOB_BYTES {
                    true => large_fetches.acquire().await.ok(),
                    false => None,
                };
                let fetched = self.fetch_one(&blob, images).await;
                (blob, fetched)
            }
            .boxed()
        };
        let mut fetches = stream::iter(missing)
            .map(fetch)
            .buffer_unordered(MAX_CONCURRENT_FETCHES);
        let mut result = Ok(());
        while let Some((blob, fetched)) = fetches.next().await {
            repairs_left -= usize::from(blob.is_repair);
            if repairs_left == 0 {
                self.admit_urgent_repairs();
            }
            match fetched {
                Ok(()) => self.update(|progress| {
                    progress.bytes_left = progress.bytes_left.saturating_sub(blob.size);
                    for image in blob.images {
                        blobs_left[image] -= 1;
                        progress.done_images += u64::from(blobs_left[image] == 0);
                    }
                    if result.is_ok() {
                        progress.problem.clear();
                    }
                }),
                Err(error) => {
                    self.update(|progress| progress.problem = describe_failure(&error).to_owned());
                    result = Err(error);
                }
            }
        }
        result
    }

    fn admit_urgent_repairs(&self) {
        if let Some(priority) = self.priority.locked().as_mut() {
            priority.admit_urgent_repairs();
        }
    }

    /// Waits while the blob must yield to urgent repairs.
    async fn wait_for_repairs(&self, digest: &Digest) -> io::Result<()> {
        while let Some(blob) = fetchable_blob(&self.node, digest)?
            && self.repairer.must_yield(&blob)?
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Succeeds once this node has the blob, or the blob no longer counts.
    async fn fetch_one(&self, missing: &MissingBlob, images: &[ImageName]) -> Result<(), Error> {
        let node = &self.node;
        let digest = &missing.digest;
        if !missing.is_repair {
            self.wait_for_repairs(digest).await?;
        }
        let mut is_wanted = false;
        for image in &missing.images {
            is_wanted = is_wanted || wanted_manifest(node, &images[*image])?.is_some();
        }
        let Some(blob) = fetchable_blob(node, digest)?.filter(|_| is_wanted) else {
            return Ok(());
        };
        if !self.accepts_blobs()? {
            let reason = "this node no longer accepts new blobs";
            return Err(Error::Unavailable(reason.to_owned()));
        }
        let headroom = &self.repairer.headroom;
        let _reservation = if missing.is_repair {
            None
        } else {
            let reservation = headroom.reserve(&node.blobs, blob.size).await?;
            Some(reservation.ok_or(Error::DiskFull)?)
        };
        let outlook = node.view().replica_outlook(&blob, node.region())?;
        let fetched = if outlook == ReplicaOutlook::Expected {
            self.repairer.replicate_here(digest, blob.size).await
        } else {
            // The policies put no replica here, so the copy must remain evictable.
            let fetcher = &self.repairer.fetcher;
            let fetched = fetcher.fetch_for_repair(digest, blob.size).await;
            fetched.map(|()| self.repairer.repairs.register_cached(digest))
        };
        // The record of a cached copy is only a hint, so a blob without a replica may be lost.
        if fetched.is_err() && !sources(node, &blob)?.iter().any(|holder| holder.counted) {
            return Ok(());
        }
        fetched
    }
}
