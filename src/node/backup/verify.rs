//! Verifies a backup generation (restore point) by reading its metadata snapshot and every blob
//! that it references. Needs no running node.

use std::io;
use std::path::PathBuf;
use std::pin::pin;

use futures_util::{StreamExt, TryStreamExt};
use serde::Serialize;

use crate::consensus::offline::backup::Contents;
use crate::model::oci::{Digest, Hasher};
use crate::node::backup::error::Error;
use crate::node::backup::generations::Generation;
use crate::node::backup::inventory::Referenced;
use crate::node::backup::layout::{blob_key, corrupt_key};
use crate::node::backup::manifest::{BLOBS_DIR, Count, Manifest};
use crate::node::backup::store::Store;
use crate::node::backup::{inventory, snapshot};

const MAX_CONCURRENT_BLOBS: usize = 4;

/// The result of verifying a generation. The lists are never truncated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verified {
    /// The Raft log index of the snapshot.
    pub index: u64,
    /// The blobs that image manifests reference.
    pub named: Count,
    /// The referenced blobs that are intact.
    pub good: Count,
    /// The digests of referenced blobs that are absent.
    pub missing: Vec<String>,
    /// The digests of blobs whose content does not match.
    pub bad: Vec<String>,
    /// Images in a pull-through cache, as `REPOSITORY@DIGEST`, whose layers had not all been
    /// fetched.
    pub incomplete: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BlobState {
    Intact,
    Corrupt,
    Missing,
    /// The backup contains only metadata.
    Omitted,
}

impl Verified {
    fn add(&mut self, digest: &Digest, size: u64, state: BlobState) {
        self.named.blobs += 1;
        self.named.bytes += size;
        match state {
            BlobState::Intact => {
                self.good.blobs += 1;
                self.good.bytes += size;
            }
            BlobState::Corrupt => self.bad.push(digest.to_string()),
            BlobState::Missing => self.missing.push(digest.to_string()),
            BlobState::Omitted => {}
        }
    }

    /// Checks the snapshot's contents against the manifest, and completes the report.
    fn finish(
        mut self,
        manifest: &Manifest,
        contents: Contents,
        path: PathBuf,
    ) -> Result<Verified, Error> {
        let recorded = (manifest.index, &manifest.state_hash, manifest.blobs);
        if recorded != (contents.index, &contents.state_hash, self.named) {
            let reason = "the snapshot's contents do not match backup.json".to_owned();
            return Err(Error::Damaged { path, why: reason });
        }
        self.index = contents.index;
        self.incomplete = contents.incomplete;
        Ok(self)
    }
}

/// Verifies a generation, and marks corrupt blobs for the next backup to replace. Fails if the
/// snapshot is corrupt, and lists missing and corrupt blobs. Calls `progress` after each blob.
///
/// The second result is false if a mark could not be written, as in a read-only location.
pub(crate) async fn verify_generation(
    store: &Store,
    generation: &Generation,
    mut progress: impl FnMut(&Verified),
) -> Result<(Verified, bool), Error> {
    let manifest = generation.require_manifest(store)?;
    let (path, _download) = snapshot::open(store, generation, &std::env::temp_dir()).await?;
    let has_blobs = manifest.with_blobs || !store.children(BLOBS_DIR).await?.is_empty();
    let marked = inventory::marked_corrupt(store).await?;
    let (blobs, contents) = snapshot::stream_blobs(&path);
    let checks = inventory::look_up(store, blobs).map(|blob| async move {
        let blob = blob?;
        let state = if has_blobs {
            read_blob(store, &blob).await
        } else {
            Ok(BlobState::Omitted)
        };
        let state = state.map_err(Error::io("read", &store.path(&blob_key(&blob.digest))))?;
        Ok::<_, Error>((blob, state))
    });
    let mut checks = pin!(checks.buffered(MAX_CONCURRENT_BLOBS));
    let (mut report, mut corrupt, mut repaired) = (Verified::default(), Vec::new(), Vec::new());
    while let Some(checked) = checks.next().await {
        let (blob, state) = checked?;
        report.add(&blob.digest, blob.size, state);
        progress(&report);
        if state == BlobState::Corrupt {
            corrupt.push(blob.digest);
        } else if state == BlobState::Intact && marked.contains(&blob.digest) {
            repaired.push(blob.digest);
        }
    }
    let display_path = store.path(&generation.key(&manifest.metadata.file));
    let report = report.finish(manifest, contents.await?, display_path)?;
    generation.check_not_pruned(store).await?;
    let mut is_marked = true;
    for digest in corrupt {
        let key = corrupt_key(&digest);
        is_marked = is_marked && store.write_bytes(&key, b"\n".to_vec()).await.is_ok();
    }
    for digest in repaired {
        let _ = store.delete(&corrupt_key(&digest)).await;
    }
    Ok((report, is_marked))
}

async fn read_blob(store: &Store, blob: &Referenced) -> io::Result<BlobState> {
    match blob.stored_size {
        None => return Ok(BlobState::Missing),
        Some(size) if size != blob.size => return Ok(BlobState::Corrupt),
        Some(_) => {}
    }
    let mut chunks = store.read(&blob_key(&blob.digest), blob.size).await?;
    let mut hasher = Hasher::new(blob.digest.algorithm());
    while let Some(chunk) = chunks.try_next().await? {
        hasher.update(&chunk);
    }
    Ok(if hasher.finish() == blob.digest {
        BlobState::Intact
    } else {
        BlobState::Corrupt
    })
}
