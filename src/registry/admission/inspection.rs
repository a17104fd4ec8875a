//! Reads as much of a manifest's blobs as is needed to tell whether a runtime could run it.
//!
//! Content from an upstream earns an exemption only after its digest is verified.

use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use crate::blobs::ByteStream;
use crate::model::oci::{
    ARCHIVE_HEADER_LEN, Descriptor, Digest, Hasher, Inspection, Kind, Manifest, has_rootfs,
    is_archive,
};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::registry::error::Error;
use crate::registry::range::RangeSpec;
use crate::registry::repository::handle::Repository;
use crate::registry::types::Source;
use crate::registry::upstream::origin::{Origin, upstream_error};
use crate::state::query::StoredManifest;

/// How long a pull waits for an inspection.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a push waits for one.
const PUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The limit for the reads, which may have to fetch whole layers from an upstream.
const READ_TIMEOUT: Duration = Duration::from_secs(1800);
const CONCURRENT_READS: usize = 16;
/// Fewer layers are read again more cheaply than a log entry is written.
const MAX_UNRECORDED_LAYERS: usize = 4;
/// A longer JSON config is assumed to be runnable.
const MAX_CONFIG_BYTES: usize = 1 << 20;

/// An open blob, and whether it must be read to the end to verify its digest.
type Opened = (ByteStream, bool);

/// Returns the first `len` bytes of a blob.
async fn read_head(
    (mut body, must_verify): Opened,
    digest: &Digest,
    len: usize,
) -> Result<Vec<u8>, Error> {
    let unreadable =
        |reason: String| Error::Unavailable(format!("failed to read blob {digest}: {reason}"));
    let (mut head, mut hasher) = (Vec::new(), Hasher::new(digest.algorithm()));
    while (must_verify || head.len() < len)
        && let Some(chunk) = body.next().await
    {
        let chunk = chunk.map_err(|error| unreadable(error.to_string()))?;
        hasher.update(&chunk);
        head.extend_from_slice(&chunk[..chunk.len().min(len - head.len())]);
    }
    if must_verify && hasher.finish() != *digest {
        return Err(unreadable("the content does not match".to_owned()));
    }
    Ok(head)
}

/// Checks the manifest's config for a root file system, and `concurrency` layers at a time for
/// archives. `open` opens a blob, of which only the given number of bytes are needed if it is longer.
async fn inspect<F>(
    manifest: &Manifest,
    concurrency: usize,
    open: impl Fn(Digest, Option<usize>) -> F,
) -> Result<Inspection, Error>
where
    F: Future<Output = Result<Opened, Error>>,
{
    let head = |blob: &Descriptor, len: usize| {
        let digest = blob.digest.clone();
        let opened = open(digest.clone(), (blob.size > len as u64).then_some(len));
        async move { read_head(opened.await?, &digest, len).await }
    };
    let mut inspection = Inspection::default();
    if let Some(config) = manifest.config_to_inspect() {
        inspection.config_has_rootfs = has_rootfs(&head(config, MAX_CONFIG_BYTES).await?);
    }
    let mut layers = manifest
        .layers_to_inspect(inspection.config_has_rootfs)
        .iter();
    let mut heads = FuturesUnordered::new();
    while !inspection.has_archive_layer {
        while heads.len() < concurrency
            && let Some(layer) = layers.next()
        {
            heads.push(head(layer, ARCHIVE_HEADER_LEN));
        }
        let Some(read) = heads.next().await else {
            break;
        };
        inspection.has_archive_layer = is_archive(&read?);
    }
    Ok(inspection)
}

fn timed_out(_: Elapsed) -> Error {
    Error::Unavailable("timed out reading the manifest's blobs; try again".to_owned())
}

impl Repository {
    /// Returns what the blobs of a stored manifest contain. They are read once, in a task that
    /// outlives a request that times out.
    pub(super) async fn inspection(
        &self,
        manifest: &Manifest,
        digest: &Digest,
    ) -> Result<Inspection, Error> {
        if manifest.config_to_inspect().is_none() && manifest.layers_to_inspect(false).is_empty() {
            return Ok(Inspection::default());
        }
        if let Some(recorded) = self.registry.view().inspection(digest)? {
            return Ok(recorded);
        }
        let inspections = &self.admission_caches().inspections;
        let slot = inspections.get(digest).unwrap_or_default();
        inspections.insert(digest.clone(), slot.clone());
        let (repository, manifest, digest) = (self.clone(), manifest.clone(), digest.clone());
        let read = async {
            let mut slot = slot.lock_owned().await;
            if let Some(known) = *slot {
                return Ok(known);
            }
            let tasks = &self.registry.node().tasks;
            let stop = tasks.stop_token();
            let work = async move {
                let read = timeout(READ_TIMEOUT, repository.read_inspection(&manifest));
                let read = stop.run_until_cancelled(read).await;
                let stopping = || Error::Declined("this node is shutting down".to_owned());
                let inspection = read.ok_or_else(stopping)?.map_err(timed_out)??;
                *slot = Some(inspection);
                repository.record_inspection(&manifest, &digest, inspection)?;
                Ok(inspection)
            };
            tasks.run_to_completion(work.boxed()).await
        };
        timeout(INSPECTION_TIMEOUT, read).await.map_err(timed_out)?
    }

    /// Returns the runnable format of an artifact, from its types and its first layers.
    pub(crate) async fn unscannable_format(
        &self,
        stored: &StoredManifest,
    ) -> Result<Option<&'static str>, Error> {
        let cache = &self.admission_caches().formats;
        let Ok(manifest) = Manifest::parse(Some(&stored.media_type), &stored.bytes) else {
            return Ok(None);
        };
        if let Some(known) = manifest
            .unscannable_format(&[])
            .map(Some)
            .or(cache.get(&stored.digest))
        {
            return Ok(known);
        }
        // A model with a shared inspection must not depend on the region that has its layers.
        if self.registry.view().inspection(&stored.digest)?.is_some() {
            return Ok(None);
        }
        let mut reads = Vec::new();
        for layer in manifest.layers.iter().take(CONCURRENT_READS) {
            let range =
                (layer.size > 0).then_some(RangeSpec::FromTo(0, ARCHIVE_HEADER_LEN as u64 - 1));
            reads.push(async move {
                match self.open_range_for_admission(&layer.digest, range).await {
                    Err(Error::BlobUnknown) => Ok(Vec::new()),
                    blob => read_head((blob?.body, false), &layer.digest, ARCHIVE_HEADER_LEN).await,
                }
            });
        }
        let heads = timeout(
            INSPECTION_TIMEOUT,
            futures_util::future::try_join_all(reads),
        )
        .await
        .map_err(timed_out)??;
        let format = manifest.unscannable_format(&heads);
        // An absent layer can arrive later.
        if !heads.iter().any(Vec::is_empty) {
            cache.insert(stored.digest.clone(), format);
        }
        Ok(format)
    }

    /// Inspects a manifest that was just pushed if it has many layers, which are nearest now.
    pub(crate) async fn inspect_pushed(&self, digest: &Digest) {
        let view = self.registry.view();
        if let Ok(Some(record)) = view.manifest_record(digest)
            && record.blobs.len() > MAX_UNRECORDED_LAYERS
            && let Ok(Some(stored)) = view.manifest(&self.name, digest)
            && let Ok(manifest) = Manifest::parse(Some(&stored.media_type), &stored.bytes)
        {
            // After a failure, the first pull tries again.
            let _ = timeout(PUSH_TIMEOUT, self.inspection(&manifest, digest)).await;
        }
    }

    async fn read_inspection(&self, manifest: &Manifest) -> Result<Inspection, Error> {
        let has_upstream =
            !self.client.is_drill && self.registry.view().upstream_of(&self.name)?.is_some();
        let open = |digest: Digest, len: Option<usize>| async move {
            // A range from an upstream cannot be verified.
            let range = len
                .filter(|_| !has_upstream)
                .map(|len| RangeSpec::FromTo(0, len as u64 - 1));
            let blob = self.open_range_for_admission(&digest, range).await?;
            Ok((blob.body, has_upstream && blob.source != Source::Local))
        };
        inspect(
            manifest,
            if has_upstream { 1 } else { CONCURRENT_READS },
            open,
        )
        .await
    }

    /// Shares an inspection with the other nodes in the background, if it would be slow to repeat.
    fn record_inspection(
        &self,
        manifest: &Manifest,
        digest: &Digest,
        inspection: Inspection,
    ) -> Result<(), Error> {
        let layers = manifest.layers_to_inspect(inspection.config_has_rootfs);
        let is_slow = layers.len() >= MAX_UNRECORDED_LAYERS
            || layers
                .iter()
                .any(|layer| layer.size > MAX_CONFIG_BYTES as u64);
        if is_slow && !self.client.is_drill {
            let note = Body::NoteInspection(pb::NoteInspection {
                digest: digest.to_string(),
                config_has_rootfs: inspection.config_has_rootfs,
                has_archive_layer: inspection.has_archive_layer,
            });
            let node = self.registry.node().clone();
            self.registry.node().tasks.spawn_until_stop(async move {
                if let Err(error) = node.submit(note).await {
                    tracing::debug!(%error, "failed to record what a manifest's blobs contain");
                }
            });
        }
        Ok(())
    }
}

/// Returns whether a manifest that is not cached yet is a signature, attestation, SBOM or report.
pub(crate) async fn is_upstream_attachment(
    origin: &Origin,
    manifest: &Manifest,
    bytes: &[u8],
) -> Result<bool, Error> {
    if !manifest.has_attachment_types() {
        return Ok(false);
    }
    let open = |digest: Digest, _| async move {
        let body = origin.remote.blob(&origin.remote_name, &digest, 0).await;
        Ok((body.map_err(upstream_error)?, true))
    };
    let inspection = timeout(INSPECTION_TIMEOUT, inspect(manifest, 1, open)).await;
    Ok(manifest.kind(bytes, inspection.map_err(timed_out)??) == Kind::Attachment)
}
