//! Restores one generation (restore point) of a backup into an empty data directory.
//!
//! The directory becomes the first node of a new lineage: a history of the cluster with its own ID,
//! which nodes from before the restore cannot join.
//!
//! Invariants: the snapshot is verified before any state is written. A blob is stored only after
//! the copied bytes match its digest. The metadata directory, without which a node cannot start, is
//! renamed into place only after everything else is synced.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::pin::pin;

use futures_util::{StreamExt, TryStreamExt};
use serde::Serialize;

use crate::blobs::{BlobStore, FinishError};
use crate::consensus::SNAPSHOTS;
use crate::consensus::offline::lineage::{Founder, Plan};
use crate::consensus::offline::{backup, lineage};
use crate::model::lineage::{Origin, RESTORE_ACTOR};
use crate::model::oci::Digest;
use crate::model::proto::state::v1::RecordBackup;
use crate::model::topology::{Node, NodeId, RegionName, Role};
use crate::node::backup::error::Error;
use crate::node::backup::generations::{Generation, list_generations};
use crate::node::backup::images::ImageList;
use crate::node::backup::inventory::Referenced;
use crate::node::backup::layout::blob_key;
use crate::node::backup::manifest::BLOBS_DIR;
use crate::node::backup::recover::probe;
use crate::node::backup::store::Store;
use crate::node::backup::{data_dir, images, inventory, snapshot};
use crate::node::directory::link_blob_dir;
use crate::state::COMMAND_VERSION;
use crate::state::keyring::Keyring;
use crate::state::machine::secrets::LOST_CA;
use crate::state::query::Precautions;
use crate::util::clock::wall_ms;
use crate::util::system_entries;
use crate::util::telemetry::Metrics;

const MAX_CONCURRENT_BLOBS: usize = 4;
/// The data directory's lock file, which may exist before a restore.
const LOCK_FILE: &str = "lock";

/// The parameters of a restore.
pub struct Restore<'a> {
    pub data_dir: &'a Path,
    pub region: RegionName,
    /// The peer address at which other regions will reach the node.
    pub peer: String,
}

/// The result of a restore.
#[derive(Clone, Debug, Serialize)]
pub struct Restored {
    pub node: String,
    pub region: String,
    pub cluster_id: String,
    pub lineage: String,
    /// The Raft log index of the backup.
    pub index: u64,
    pub taken_at_ms: u64,
    pub blobs: u64,
    pub bytes: u64,
    /// The digests of corrupt blobs, which were skipped.
    pub bad: Vec<String>,
    pub images: ImageList,
    #[serde(flatten)]
    pub precautions: Precautions,
}

/// The keys for the secrets in a backup.
pub(crate) enum Keys {
    Available(Keyring),
    /// The secrets are discarded.
    Lost,
}

impl Keys {
    /// Fails unless this choice fits a backup that needs the key `needed`.
    fn check(&self, needed: Option<&str>) -> Result<(), Error> {
        match (self, needed) {
            (Keys::Available(keyring), Some(id)) => {
                keyring.require(id).map_err(|error| Error::Refused {
                    why: format!("cannot restore this backup: {error}"),
                    next: "pass the file with that key as `--key-file`; only if the key is lost, \
                           pass `--without-key`, which restores everything except the secrets",
                })
            }
            (Keys::Lost, None) => Err(Error::Refused {
                why: "this backup is not encrypted, so it needs no key".to_owned(),
                next: "omit `--without-key`",
            }),
            _ => Ok(()),
        }
    }
}

/// Restores a generation from `store`. Also returns the credentials that were discarded.
///
/// `progress` receives the number and size of the restored blobs. The caller must hold the data
/// directory lock.
pub(crate) async fn restore(
    store: &Store,
    generation: &Generation,
    params: Restore<'_>,
    keys: Keys,
    mut progress: impl FnMut(u64, u64),
) -> Result<(Restored, Vec<String>), Error> {
    let (manifest, data_dir) = (generation.require_manifest(store)?, params.data_dir);
    // Reject a backup whose cluster version is newer than this release supports.
    if manifest.cluster_version > COMMAND_VERSION {
        return Err(Error::TooNew {
            raised: manifest.cluster_version,
            reads: COMMAND_VERSION,
        });
    }
    ensure_empty(data_dir)?;
    let (snapshot, _download) = snapshot::open(store, generation, data_dir).await?;
    keys.check(snapshot::secrets_key(&snapshot).await?.as_deref())?;
    refuse_address_of_live_cluster(&snapshot, &params.peer).await?;
    let node = NodeId(rand::random_range(1..=u64::MAX));
    let staging_dir = data_dir.join("meta.part");
    let kv = data_dir::create_store(&staging_dir).await?;
    let plan = Plan {
        snapshot: &snapshot,
        snapshots: &staging_dir.join(SNAPSHOTS),
        lineage: Origin {
            restored_at: manifest.index + 1,
            recoveries: 0,
        }
        .new_lineage(),
        // The only member of the restored cluster. It has never started, so its boot number is 0.
        founder: Founder {
            node,
            place: Node {
                region: params.region.clone(),
                peer: params.peer.clone(),
                role: Role::Voter,
            },
            boot: 0,
        },
        term: 0,
        actor: RESTORE_ACTOR,
    };
    // A clock that is behind must not make this restore senior to the cluster that wrote a backup.
    let manifests = list_generations(store)
        .await?
        .into_iter()
        .flat_map(|it| it.manifest);
    let at_ms = manifests
        .map(|it| it.taken_at_ms.saturating_add(1))
        .fold(wall_ms(), u64::max);
    let mut lost = Vec::new();
    let options = lineage::Options {
        lost_credentials: matches!(keys, Keys::Lost).then_some(&mut lost),
        restored_at_ms: Some(at_ms),
        restored_backup: Some(RecordBackup {
            taken_at_ms: manifest.taken_at_ms,
            with_blobs: manifest.with_blobs,
        }),
        ..lineage::Options::default()
    };
    let created = lineage::begin_with(&kv, plan, options).await;
    let (mut view, cluster) =
        created.map_err(Error::io("create the metadata store in", &staging_dir))?;
    if let Keys::Available(keyring) = keys {
        view.keyring = keyring;
    }
    data_dir::issue_peer_certificate(&view, data_dir, node, &params.region)?;
    if let Some(position) = lost.iter().position(|secret| secret == LOST_CA) {
        lost.remove(position);
        data_dir::create_ca(data_dir, &cluster, node, &params.region)?;
    }

    let (blobs, _bad_copies) =
        BlobStore::open(&data_dir.join(BLOBS_DIR), node, Metrics::new()).await?;
    let copied = copy_all(&snapshot, store, &blobs, &mut progress).await?;
    generation.check_not_pruned(store).await?;
    let restored = &copied.restored;
    let images = images::list(&view, &data_dir.join("images.list"), |digest, _| {
        Ok(restored.contains(digest))
    })?;
    let precautions = view.precautions();
    let precautions = precautions.map_err(Error::io("read", &staging_dir))?;
    drop(view);
    kv.close().await.map_err(Error::io("close", &staging_dir))?;
    data_dir::rename(&staging_dir, &data_dir.join("meta"))?;
    let restored = Restored {
        node: node.to_string(),
        region: params.region.to_string(),
        cluster_id: cluster.cluster_id,
        lineage: cluster.lineage,
        index: manifest.index,
        taken_at_ms: manifest.taken_at_ms,
        blobs: copied.restored.len() as u64,
        bytes: copied.bytes,
        bad: copied.corrupt,
        images,
        precautions,
    };
    Ok((restored, lost))
}

/// Fails if `address` belongs to a member of the backup's cluster, and another member responds.
async fn refuse_address_of_live_cluster(snapshot: &Path, address: &str) -> Result<(), Error> {
    let path = snapshot.to_owned();
    let read = move || backup::members(&path).map_err(|error| Error::snapshot(&path, &path, error));
    let members = snapshot::run_blocking(read).await?;
    let (mut owner, mut others) = (None, Vec::new());
    for member in &members {
        if probe::is_same_address(&member.peer, address).await {
            owner = Some(&member.region);
        } else {
            others.push((member.region.as_str(), member.peer.as_str()));
        }
    }
    let Some(region) = owner else {
        return Ok(());
    };
    let responding = probe::responding(others).await.join(", ");
    if responding.is_empty() {
        return Ok(());
    }
    Err(Error::Refused {
        why: format!(
            "{address} is the address of region {region}, and other members of its cluster still \
             respond ({responding}); a restore would start a second cluster beside them"
        ),
        next: "to bring back one server, follow \"Replace a failed region\" in \
               docs/operate/regions.md; to restore the whole cluster, stop all of its nodes first; \
               to test the backup, use another address",
    })
}

/// Makes a restore into the empty `data_dir` write its blobs to the empty `blob_dir`.
pub(crate) fn use_blob_dir(data_dir: &Path, blob_dir: &Path) -> Result<(), Error> {
    ensure_empty(data_dir)?;
    if blob_dir.exists() {
        ensure_empty(blob_dir)?;
    }
    let link = || {
        link_blob_dir(&data_dir.join(BLOBS_DIR), blob_dir)?;
        let owner = data_dir.metadata()?;
        if rustix::process::geteuid().is_root() {
            lchown(blob_dir, Some(owner.uid()), Some(owner.gid()))?;
        }
        Ok(())
    };
    link().map_err(Error::io("use", blob_dir))
}

fn ensure_empty(data_dir: &Path) -> Result<(), Error> {
    let entries = system_entries::read_dir(data_dir).map_err(Error::io("read", data_dir))?;
    for entry in entries {
        let entry = entry.map_err(Error::io("read", data_dir))?;
        // The blobs can have their own volume.
        if entry.file_name() == BLOBS_DIR && entry.path().is_dir() {
            ensure_empty(&entry.path())?;
        } else if entry.file_name() != LOCK_FILE {
            return Err(Error::NotEmpty {
                path: data_dir.to_owned(),
            });
        }
    }
    Ok(())
}

/// The outcome of copying a generation's blobs.
#[derive(Default)]
struct Copied {
    restored: BTreeSet<Digest>,
    bytes: u64,
    corrupt: Vec<String>,
}

async fn copy_all(
    snapshot: &Path,
    store: &Store,
    blobs: &BlobStore,
    progress: &mut impl FnMut(u64, u64),
) -> Result<Copied, Error> {
    let (referenced, contents) = snapshot::stream_blobs(snapshot);
    let copies = inventory::look_up(store, referenced).map(|blob| async move {
        let blob = blob?;
        let path = store.path(&blob_key(&blob.digest));
        let is_copied = blob.stored_size == Some(blob.size)
            && copy(store, &blob, blobs)
                .await
                .map_err(Error::io("copy", &path))?;
        Ok::<_, Error>((blob, is_copied))
    });
    let mut copies = pin!(copies.buffered(MAX_CONCURRENT_BLOBS));
    let mut copied = Copied::default();
    while let Some(result) = copies.next().await {
        let (blob, is_copied) = result?;
        if is_copied {
            copied.bytes += blob.size;
            copied.restored.insert(blob.digest);
        } else if blob.stored_size.is_some() {
            copied.corrupt.push(blob.digest.to_string());
        }
        progress(copied.restored.len() as u64, copied.bytes);
    }
    contents.await?;
    Ok(copied)
}

/// Copies a blob into the node's store. Returns false if it does not match its digest.
async fn copy(store: &Store, blob: &Referenced, blobs: &BlobStore) -> io::Result<bool> {
    let digest = &blob.digest;
    let mut chunks = store.read(&blob_key(digest), blob.size).await?;
    let mut upload = blobs.staging().create(digest.algorithm()).await?;
    while let Some(chunk) = chunks.try_next().await? {
        upload.append(chunk).await?;
    }
    match upload.finish(digest).await {
        Ok(staged) => blobs.adopt(staged).await.map(|_| true),
        Err(FinishError::Io(error)) => Err(error),
        Err(_) => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_blob_volume_does_not_prevent_a_restore() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("blobs/lost+found")).unwrap();
        std::fs::create_dir(dir.path().join(".snapshot")).unwrap();
        ensure_empty(dir.path()).unwrap();
        std::fs::write(dir.path().join("blobs/node"), "1").unwrap();
        let refused = ensure_empty(dir.path());
        assert!(matches!(refused, Err(Error::NotEmpty { .. })));
    }
}
