//! Copies one image: its child manifests, blobs and referrers first, and its manifest and tag last,
//! so that a tag never points to an image that is still being copied.
//!
//! "The cluster" is the Roadstead side of the copy: the target of an import or the source of an
//! export. It reports the state of each image as a `SyncState`. An image there can be incomplete,
//! because a pull-through cache fetches only the parts that clients have pulled.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;

use crate::flow::rate_limit::RateLimit;
use crate::model::oci::image_walk::{ImageWalk, MAX_WALKED_MANIFESTS, Visit};
use crate::model::oci::{Descriptor, Digest, Manifest, Reference, RepositoryName, Tag};
use crate::model::oci::{ImageName, children_of};
use crate::model::scanner::REPORT_ARTIFACT_TYPE;
use crate::model::sync::{Direction, SyncState};
use crate::net::remote::{FetchedManifest, Mount};
use crate::transfer::counts::Counts;
use crate::transfer::error::TransferError;
use crate::transfer::files::Bytestream;
use crate::transfer::lanes::{BLOBS_PER_LANE, LANES, Ticket};
use crate::transfer::ledger::Ledger;
use crate::transfer::referrers::ReferrersIndex;
use crate::transfer::sent_blobs::SentBlobs;
use crate::transfer::source::Source;
use crate::transfer::target::{TagMove, Target};
use crate::util::locks::Locked;

/// The number of blobs that all images together send concurrently. Each has a download and an upload
/// open.
const MAX_CONCURRENT_UPLOADS: usize = LANES * BLOBS_PER_LANE;
/// A blob transfer fails if the source sends no data for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The share of a bandwidth limit that each upload needs, in bytes per second. A node refuses a
/// request body below 1 KiB per second, as other servers do with slow clients.
const MIN_UPLOAD_RATE: u64 = 16_000;
/// The nesting limit for child manifests and referrers, such as the signature of an image's SBOM.
const MAX_DEPTH: usize = 8;

/// An image's repository at the source and at the target, and its tag or digest.
pub(super) struct ImageMapping {
    pub source_repo: String,
    pub target_repo: RepositoryName,
    /// Usually a tag, but a sync list may name an image by its digest.
    pub reference: Reference,
    /// Set if the image can leave its lane to another image.
    pub ticket: Option<Ticket>,
}

impl ImageMapping {
    pub fn parse(
        source_repo: &str,
        target_repo: &str,
        reference: &str,
    ) -> Result<ImageMapping, String> {
        let target_repo: Result<RepositoryName, _> = target_repo.parse();
        let reference: Result<Reference, _> = reference.parse();
        Ok(ImageMapping {
            source_repo: source_repo.to_owned(),
            target_repo: target_repo.map_err(|error| error.to_string())?,
            reference: reference.map_err(|error| error.to_string())?,
            ticket: None,
        })
    }

    /// Calls [`Ticket::reserve`]. An image without a ticket stays in a lane.
    pub async fn reserve(&self, bytes: u64) -> usize {
        match &self.ticket {
            Some(ticket) => ticket.reserve(bytes).await,
            None => BLOBS_PER_LANE,
        }
    }

    /// Returns the name at the target, as reports show it.
    pub fn image(&self) -> String {
        format!("{}:{}", self.target_repo, self.reference)
    }

    pub fn tag(&self) -> Option<&Tag> {
        match &self.reference {
            Reference::Tag(tag) => Some(tag),
            Reference::Digest(_) => None,
        }
    }
}

/// Applies the bandwidth limit and the idle timeout to one blob's data, and counts its bytes.
struct BlobMeter {
    rate: Arc<RateLimit>,
    counts: Arc<Counts>,
    /// The error from the source's stream, if it failed.
    source_error: Mutex<Option<String>>,
}

impl BlobMeter {
    fn wrap(self: Arc<BlobMeter>, bytes: Bytestream) -> Bytestream {
        // At a low rate, the wait for a whole chunk would look like a stalled upload to the target.
        let max_len = self.rate.max_chunk_bytes();
        let split = move |mut chunk: Bytes| {
            let part =
                move || (!chunk.is_empty()).then(|| chunk.split_to(chunk.len().min(max_len)));
            stream::iter(std::iter::from_fn(part).map(Ok))
        };
        let bytes = bytes.map_ok(split).try_flatten().boxed();
        let next = |(mut bytes, meter): (Bytestream, Arc<BlobMeter>)| async move {
            let next = tokio::time::timeout(IDLE_TIMEOUT, bytes.next()).await;
            let timed_out = |_| Some(Err(io::Error::other("no data received for one minute")));
            let chunk = next.unwrap_or_else(timed_out)?;
            match &chunk {
                Ok(chunk) => {
                    meter.rate.take(chunk.len() as u64).await;
                    meter.counts.record_sent(chunk.len() as u64);
                }
                Err(error) => {
                    let mut source_error = meter.source_error.locked();
                    *source_error = Some(error.to_string());
                }
            }
            Some((chunk, (bytes, meter)))
        };
        stream::unfold((bytes, self), next).boxed()
    }
}

/// Returns how many uploads may share a bandwidth limit.
fn max_uploads(bytes_per_second: u64) -> usize {
    match bytes_per_second {
        0 => MAX_CONCURRENT_UPLOADS,
        rate => (rate / MIN_UPLOAD_RATE).clamp(1, MAX_CONCURRENT_UPLOADS as u64) as usize,
    }
}

/// Copies images from a source to a target, skipping content that the target already has.
pub(super) struct Copier {
    pub source: Source,
    pub target: Target,
    rate: Arc<RateLimit>,
    /// One permit for each upload that the rate can sustain.
    uploads: Semaphore,
    pub counts: Arc<Counts>,
    /// Whether to offer the target the path of each source file to link, before sending its data.
    pub link_files: bool,
    /// Whether a replication rule runs the transfer, so that no operator watches it.
    pub is_scheduled: bool,
    sent: SentBlobs,
    /// Whether the target had a manifest when this run first checked.
    preexisting: Mutex<HashMap<(RepositoryName, Digest), bool>>,
}

impl Copier {
    pub fn new(source: Source, target: Target, counts: Arc<Counts>) -> Copier {
        Copier {
            source,
            target,
            rate: Arc::new(RateLimit::new(0)),
            uploads: Semaphore::new(max_uploads(0)),
            counts,
            link_files: false,
            is_scheduled: false,
            sent: SentBlobs::new(),
            preexisting: Mutex::default(),
        }
    }

    /// Limits the bandwidth of all blobs together. Zero means no limit.
    pub fn limit_rate(&mut self, bytes_per_second: u64) {
        self.rate = Arc::new(RateLimit::new(bytes_per_second));
        self.uploads = Semaphore::new(max_uploads(bytes_per_second));
    }

    /// Returns the client that reads an image's `SyncState` from the cluster, and records there the
    /// digest that both sides last agreed on (the sync ledger).
    pub fn ledger(&self, mapping: &ImageMapping) -> Ledger<'_> {
        Ledger::new(
            (&self.source, &mapping.source_repo),
            (&self.target, mapping.target_repo.as_str()),
        )
    }

    /// Returns whether the target is a registry that had the manifest before this run.
    pub async fn target_registry_had(
        &self,
        mapping: &ImageMapping,
        digest: &Digest,
    ) -> Result<bool, TransferError> {
        let (target, repo) = (&self.target, &mapping.target_repo);
        let exists = target.addresses().is_some() && target.has_manifest(repo, digest).await?;
        let key = (repo.clone(), digest.clone());
        let mut preexisting = self.preexisting.locked();
        Ok(*preexisting.entry(key).or_insert(exists))
    }

    /// Returns whether the cluster's image is incomplete. Platforms that the source also lacks do
    /// not count.
    pub async fn needs_source(
        &self,
        mapping: &ImageMapping,
        state: &SyncState,
    ) -> Result<bool, TransferError> {
        let (repo, mut is_needed) = (&mapping.source_repo, state.is_partial);
        for digest in state.missing.iter().flat_map(|digest| digest.parse()) {
            is_needed = is_needed || self.source.has_manifest(repo, &digest).await?;
        }
        Ok(is_needed)
    }

    /// Returns whether the source stores a foreign layer that the cluster's image lacks.
    pub async fn source_has_omitted_layer(
        &self,
        mapping: &ImageMapping,
        state: &SyncState,
    ) -> Result<bool, TransferError> {
        for layer in state.omitted_layers.iter().flat_map(|layer| layer.parse()) {
            if self.source.has_layer(&mapping.source_repo, &layer).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Imports the manifests of an image that the cluster lacks or has only cached, as far as the
    /// source has them. A cached manifest can be evicted, but an imported one cannot.
    pub async fn complete(
        &self,
        mapping: &ImageMapping,
        state: &SyncState,
    ) -> Result<(), TransferError> {
        for digest in state
            .missing
            .iter()
            .chain(&state.cached)
            .flat_map(|digest| digest.parse())
        {
            match self.source.manifest(&mapping.source_repo, &digest).await {
                Err(error) if error.is_not_found() => {}
                fetched => self.copy(mapping, fetched?, None, 0).await?,
            }
        }
        Ok(())
    }

    /// Reads the target's tag again before it is written, because a copy can take hours and most
    /// registries ignore `If-Match`. Returns its digest, or fails if another client has moved it.
    async fn reread_target_tag(
        &self,
        mapping: &ImageMapping,
        tag_move: TagMove<'_>,
        to: &Digest,
    ) -> Result<Option<Digest>, TransferError> {
        let (ledger, repo) = (self.ledger(mapping), &mapping.target_repo);
        let state = match ledger.direction {
            Direction::Import => ledger.state(&mapping.reference).await?,
            Direction::Export => None,
        };
        let current = match state {
            Some(state) => state.digest.and_then(|digest| digest.parse().ok()),
            None => self.target.current_digest(repo, tag_move.tag).await?,
        };
        if [tag_move.from, Some(to)].contains(&current.as_ref()) {
            Ok(current)
        } else {
            Err(TransferError::TagMoved(mapping.image()))
        }
    }

    /// Copies the manifest `fetched` and all its content. Without `tag`, it is stored by digest
    /// only. `depth` is the nesting level, which starts at 0.
    pub fn copy<'a>(
        &'a self,
        mapping: &'a ImageMapping,
        fetched: FetchedManifest,
        tag: Option<TagMove<'a>>,
        depth: usize,
    ) -> BoxFuture<'a, Result<(), TransferError>> {
        async move {
            let manifest = Manifest::parse(None, &fetched.bytes);
            let manifest = manifest.map_err(|error| {
                TransferError::File(fetched.digest.to_string(), error.to_string())
            })?;
            for child in &manifest.children {
                if !manifest.blobs.contains(child) {
                    self.copy_child(mapping, &child.digest, depth).await?;
                }
            }
            let concurrency = mapping.reserve(self.unsent_bytes(&manifest)).await;
            stream::iter(manifest.blobs.iter().map(Ok))
                .try_for_each_concurrent(concurrency, |blob| self.copy_blob(mapping, blob))
                .await?;
            let digest = &fetched.digest;
            let referrers = self.referrers(mapping, digest).await?;
            self.copy_referrers(mapping, digest, &referrers, depth)
                .await?;
            let from = match tag {
                Some(tag_move) => {
                    if tag_move.needs_announcement {
                        let ledger = self.ledger(mapping);
                        ledger.announce(&mapping.reference, digest).await?;
                    }
                    self.reread_target_tag(mapping, tag_move, &fetched.digest)
                        .await?
                }
                None => None,
            };
            let tag = tag.map(|tag_move| TagMove {
                from: from.as_ref(),
                ..tag_move
            });
            let put = self
                .target
                .put_manifest(&mapping.target_repo, tag, &manifest, &fetched);
            put.await
        }
        .boxed()
    }

    /// Returns the size of the manifest's blobs that the target may still need.
    fn unsent_bytes(&self, manifest: &Manifest) -> u64 {
        let blobs = manifest.blobs.iter();
        let unsent = blobs.filter(|blob| !self.sent.contains(&blob.digest));
        unsent.map(|blob| blob.size).fold(0, u64::saturating_add)
    }

    async fn copy_child(
        &self,
        mapping: &ImageMapping,
        child: &Digest,
        depth: usize,
    ) -> Result<(), TransferError> {
        let repo = &mapping.target_repo;
        if self.target.has_manifest(repo, child).await? {
            return Ok(());
        }
        if depth > MAX_DEPTH {
            let reason = "manifests are nested too deeply".to_owned();
            return Err(TransferError::File(child.to_string(), reason));
        }
        match self.source.manifest(&mapping.source_repo, child).await {
            Ok(fetched) => self.copy(mapping, fetched, None, depth + 1).await,
            // The source may lack some platforms. The target decides whether it accepts the index
            // without them.
            Err(error) if error.is_not_found() => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Lists the referrers of `subject` at the source. An export omits the attestations of deleted
    /// builds, and an export rule also withholds vulnerability reports.
    async fn referrers(
        &self,
        mapping: &ImageMapping,
        subject: &Digest,
    ) -> Result<Vec<Digest>, TransferError> {
        let (repo, mut sent) = (&mapping.source_repo, Vec::new());
        let referrers = self.source.referrers(repo, subject).await?;
        let ledger = self.ledger(mapping);
        if ledger.direction == Direction::Import {
            return Ok(referrers);
        }
        for referrer in referrers {
            // The attestation of a deleted build may have the secret for which it was deleted.
            let state = ledger.state(&Reference::Digest(referrer.clone())).await?;
            if state.is_some_and(|state| state.is_leftover) {
                continue;
            }
            if !self.is_scheduled {
                sent.push(referrer);
                continue;
            }
            let fetched = match self.source.manifest(repo, &referrer).await {
                Err(error) if error.is_not_found() => continue,
                fetched => fetched?,
            };
            let manifest = Manifest::parse(None, &fetched.bytes).ok();
            if manifest
                .and_then(|manifest| manifest.artifact_type)
                .as_deref()
                != Some(REPORT_ARTIFACT_TYPE)
            {
                sent.push(referrer);
            }
        }
        Ok(sent)
    }

    /// Returns each manifest of an image at the source, including attachments, with its referrers.
    /// Unless `overwrite` is set, an import omits the referrers in the cluster's recycle bin.
    pub async fn walk(
        &self,
        mapping: &ImageMapping,
        image: &Digest,
        overwrite: bool,
    ) -> Result<Vec<(Digest, Vec<Digest>)>, TransferError> {
        let (ledger, repo) = (self.ledger(mapping), &mapping.source_repo);
        let (mut walk, mut found) = (ImageWalk::new(image.clone()), Vec::new());
        while let Some(visit) = walk.next() {
            let Visit::Enter { digest, .. } = visit else {
                continue;
            };
            let image_here = ImageName {
                repository: mapping.target_repo.clone(),
                reference: Reference::Digest(digest.clone()),
            };
            let children = if ledger.direction == Direction::Import
                && let Some(cluster) = self.target.addresses()
                && let Some(known) = cluster.current().children(&image_here).await
            {
                known
            } else {
                match self.source.manifest(repo, &digest).await {
                    Err(error) if error.is_not_found() => continue,
                    fetched => children_of(&fetched?.bytes, &[]),
                }
            };
            let mut referrers = Vec::new();
            for referrer in self.referrers(mapping, &digest).await? {
                let state = if ledger.direction == Direction::Import && !overwrite {
                    ledger.state(&Reference::Digest(referrer.clone())).await?
                } else {
                    None
                };
                if !state.is_some_and(|state| state.is_binned) {
                    referrers.push(referrer);
                }
            }
            if !walk.expand((), children, referrers.clone()) {
                let reason = format!("the image has more than {MAX_WALKED_MANIFESTS} manifests");
                return Err(TransferError::File(image.to_string(), reason));
            }
            found.push((digest, referrers));
        }
        Ok(found)
    }

    /// Copies the referrers of each manifest of an image that the target already has. Returns whether
    /// the target lacked any.
    pub async fn copy_new_referrers(
        &self,
        mapping: &ImageMapping,
        image: &Digest,
        overwrite: bool,
        may_write: bool,
    ) -> Result<bool, TransferError> {
        let mut lacks_any = false;
        for (subject, referrers) in self.walk(mapping, image, overwrite).await? {
            for referrer in &referrers {
                lacks_any = lacks_any
                    || !self
                        .target
                        .has_manifest(&mapping.target_repo, referrer)
                        .await?;
            }
            if may_write {
                self.copy_referrers(mapping, &subject, &referrers, 0)
                    .await?;
            }
        }
        Ok(lacks_any)
    }

    async fn copy_referrers(
        &self,
        mapping: &ImageMapping,
        digest: &Digest,
        referrers: &[Digest],
        depth: usize,
    ) -> Result<(), TransferError> {
        for referrer in referrers {
            self.copy_child(mapping, referrer, depth).await?;
        }
        match self.referrers_index(mapping) {
            Some(referrers_index) => referrers_index.add(digest, referrers).await,
            None => Ok(()),
        }
    }

    /// Returns the helper for the referrers tag, or `None` if the target is not a registry.
    pub fn referrers_index<'a>(&'a self, mapping: &'a ImageMapping) -> Option<ReferrersIndex<'a>> {
        let remote = self.target.addresses()?.current();
        Some(ReferrersIndex {
            source: (&self.source, &mapping.source_repo),
            target: (remote, mapping.target_repo.as_str()),
        })
    }

    async fn copy_blob(
        &self,
        mapping: &ImageMapping,
        blob: &Descriptor,
    ) -> Result<(), TransferError> {
        // Clients download a foreign layer from its URLs only if the registry lacks it.
        let source_repo = &mapping.source_repo;
        if blob.is_foreign() && !self.source.has_layer(source_repo, &blob.digest).await? {
            return Ok(());
        }
        let repo = &mapping.target_repo;
        let store = move |stored_in: Option<RepositoryName>| async move {
            if self.target.has_blob(repo, &blob.digest).await? {
                return Ok(());
            }
            let _permit = self.uploads.acquire().await;
            self.send_blob(mapping, blob, stored_in.as_ref()).await
        };
        self.sent.store_once(repo, &blob.digest, store).await
    }

    /// Mounts, links or uploads a blob. `stored_in` is another target repository that has it.
    async fn send_blob(
        &self,
        mapping: &ImageMapping,
        blob: &Descriptor,
        stored_in: Option<&RepositoryName>,
    ) -> Result<(), TransferError> {
        let (repo, digest, size) = (&mapping.target_repo, &blob.digest, blob.size);
        let file = self.source.file(&mapping.source_repo, digest);
        let file = file.filter(|_| self.link_files);
        let mount = match stored_in {
            Some(other) => Some(Mount::Repository(other.as_str())),
            None => file.as_deref().map(|path| Mount::File { path, size }),
        };
        let Some(upload) = self.target.begin_blob(repo, digest, mount).await? else {
            if let Some(Mount::File { .. }) = mount {
                self.rate.take(size).await;
                self.counts.record_linked(size);
            }
            return Ok(());
        };
        let bytes = self.source.blob(&mapping.source_repo, digest, size).await?;
        let meter = Arc::new(BlobMeter {
            rate: self.rate.clone(),
            counts: self.counts.clone(),
            source_error: Mutex::default(),
        });
        let bytes = meter.clone().wrap(bytes);
        let put = self
            .target
            .put_blob(repo, (digest, size), upload, bytes)
            .await;
        // Prefer the source's error, because the target only sees a truncated upload.
        let mut source_error = meter.source_error.locked();
        source_error.take().map_or(put, |reason| {
            Err(TransferError::Broken(digest.to_string(), reason))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_rate_is_not_divided_until_uploads_look_like_slow_clients() {
        let rates = [1000, 16_000, 100_000, 50_000_000, 0];
        assert_eq!(rates.map(max_uploads), [1, 1, 6, 18, 18]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_low_rate_never_makes_a_blob_look_stalled() {
        let meter = Arc::new(BlobMeter {
            rate: Arc::new(RateLimit::new(1000)),
            counts: Arc::default(),
            source_error: Mutex::default(),
        });
        let chunks = stream::iter([0, 1].map(|n| Ok(Bytes::from(vec![n; 256 << 10]))));
        let (mut bytes, mut len) = (meter.wrap(chunks.boxed()), 0);
        let max_pause = Duration::from_secs(1);
        while let Some(chunk) = tokio::time::timeout(max_pause, bytes.next()).await.unwrap() {
            len += chunk.unwrap().len();
        }
        assert_eq!(len, 512 << 10);
    }
}
