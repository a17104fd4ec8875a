//! Locks a node's data directory, and opens its metadata store and blob store.
//!
//! Several nodes of a region can share one bucket. Only the active node writes to it. The others
//! are standbys, which only read it until a failover makes one of them active.

use std::fs::File;
use std::io;
use std::path::Path;

use tokio::sync::mpsc;

use crate::api::ops::Health;
use crate::blobs;
use crate::blobs::{
    Address, Backend, BadCopy, BlobStore, Bucket, Claim, OpenError, Startup, adopt_store,
    clear_unused_bucket, recorded_bucket,
};
use crate::consensus;
use crate::consensus::Metadata;
use crate::consensus::membership::identity;
use crate::db::kv;
use crate::db::kv::Kv;
use crate::model::topology::NodeId;
use crate::node::config::{Config, JoinMode};
use crate::node::error::NodeError;
use crate::node::{adoption, blob_volume};
use crate::registry::{begin_first_fill, region_state};
use crate::util::clock::Clock;
use crate::util::disk_io::may_block;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;

/// Opens the blob store at the configured location, or at the one that the data directory records.
pub(super) async fn open_blobs(
    config: &Config,
    metadata: &Metadata,
    metrics: &Metrics,
    health: &Health,
    tasks: &Tasks,
) -> Result<(BlobStore, mpsc::Receiver<BadCopy>), NodeError> {
    let root = config.data_dir.join("blobs");
    let failed = |source| OpenError::Io {
        path: root.clone(),
        source,
    };
    let identity = metadata.identity();
    let node = identity.node();
    let own_region = region_state(&metadata.view(), node).map_err(NodeError::State)?;
    // `Keeps` lets the node write blobs, under the given store ID, and `Reads` makes it a standby.
    // The replicated state decides, because a failover changes the role that a member joined with.
    let bucket_role = match &own_region {
        Some(region) if region.is_active => Claim::Keeps(region.store),
        None if identity.role().stores_blobs() => Claim::Keeps(node),
        _ => Claim::Reads,
    };
    // The cache of a configured bucket can start empty anywhere.
    if !config.adopt_blobs && !matches!(config.store, Some(Backend::Bucket(_))) {
        may_block(|| blob_volume::check_mounted(&root, metadata)).map_err(failed)?;
    }
    may_block(|| blob_volume::repair_owner(&root, metadata)).map_err(failed)?;
    if own_region.is_none() {
        clear_unused_bucket(&root, node).map_err(failed)?;
    }
    let recorded_bucket = recorded_bucket(&root).map_err(failed)?;
    let is_cache = recorded_bucket.is_some();
    // A new cache volume has no record of its own.
    let has_files = may_block(|| blobs::has_blobs(&root)).map_err(failed)?;
    let replicated = own_region
        .as_ref()
        .map(|region| region.record.location.clone());
    let recorded_bucket =
        recorded_bucket.or(replicated.filter(|location| !location.is_empty() && !has_files));
    let recorded_bucket = recorded_bucket.and_then(|name| Backend::parse(&name).ok());
    // A member starts without a request to a bucket that it has used before.
    let is_bucket_new =
        bucket_role == Claim::Keeps(node) && (own_region.is_none() || recorded_bucket.is_none());
    // The blobs may have been migrated to a bucket at run time, without a configuration change.
    let store = config.store.clone().or(recorded_bucket);
    let bucket = match &store {
        Some(Backend::Directory(blob_dir)) => {
            link_blob_dir(&root, blob_dir).map_err(failed)?;
            None
        }
        Some(Backend::Bucket(address)) => {
            // Deletes require a lease, so that a replaced node cannot delete its successor's blobs.
            Some(open_bucket(config, address, tasks)?.fenced(Clock::System, metadata.tuning()))
        }
        None => None,
    };
    if bucket_role == Claim::Reads {
        let bucket = bucket.as_ref().ok_or(OpenError::NoBucket)?;
        if own_region.is_none() {
            Box::pin(adoption::wait_for_active_owner(
                config, metadata, bucket, health,
            ))
            .await;
        }
    }
    let writers =
        adoption::other_writers(&root, bucket.as_ref().filter(|_| is_bucket_new), Some(node))
            .await?;
    let adopt = Box::pin(adoption::decide(config, metadata, &root, &writers)).await?;
    // A standby treats its files as a cache, and would drop blobs that exist only there.
    if adopt && (bucket_role != Claim::Reads || is_cache) {
        adopt_blobs(&root, node).await?;
    }
    if own_region.is_none() && matches!(config.entrance, JoinMode::Join(_)) {
        let brings_blobs = writers.iter().any(|writer| writer.has_blobs)
            || may_block(|| blobs::has_blobs(&root)).map_err(failed)?;
        if !brings_blobs {
            begin_first_fill(metadata).await.map_err(NodeError::State)?;
        }
    }
    // The lineage identifies the cluster's history, and changes with each restore or recovery.
    let lineage = identity.cluster().map(|cluster| cluster.lineage);
    let startup = Startup {
        adopt,
        member: own_region,
        joining: lineage.map(|lineage| (lineage, identity.region().clone())),
        tuning: metadata.tuning().clone(),
    };
    let opened =
        BlobStore::open_for_node(&root, node, metrics.clone(), bucket, bucket_role, &startup);
    let (blobs, bad_copies) = opened.await?;
    may_block(|| blob_volume::record_mount_point(&root, metadata)).map_err(failed)?;
    if let Some(store) = blobs.observed_store() {
        identity.set_bucket_owner(store);
    }
    Ok((blobs, bad_copies))
}

fn open_bucket(config: &Config, address: &Address, tasks: &Tasks) -> Result<Bucket, OpenError> {
    let address = &Address {
        access: config.bucket_access.clone(),
        ..address.clone()
    };
    let opened = Bucket::open(address, config.data_dir.join("blobs/unfinished"), tasks);
    opened.map_err(|error| OpenError::Bucket {
        name: address.to_string(),
        why: error.to_string(),
    })
}

/// Fails if the node is about to create a cluster on a blob store that another one has used.
pub(super) async fn check_founder(
    config: &Config,
    kv: &Kv,
    tasks: &Tasks,
) -> Result<(), NodeError> {
    if config.entrance != JoinMode::Bootstrap
        || config.adopt_blobs
        || identity::has_cluster(kv).map_err(NodeError::State)?
    {
        return Ok(());
    }
    let node = identity::load(kv)
        .map_err(NodeError::State)?
        .map(|record| NodeId(record.node));
    let (mut root, mut bucket) = (config.data_dir.join("blobs"), None);
    match &config.store {
        Some(Backend::Directory(dir)) => root.clone_from(dir),
        Some(Backend::Bucket(address)) => bucket = Some(open_bucket(config, address, tasks)?),
        None => {}
    }
    let writers = adoption::other_writers(&root, bucket.as_ref(), node).await?;
    writers
        .into_iter()
        .next()
        .map_or(Ok(()), |writer| Err(adoption::refusal(writer)))
}

/// Makes `root` a symbolic link to `blob_dir`, so that every command that is given the data
/// directory finds the blobs. Fails rather than hide existing blobs.
pub(super) fn link_blob_dir(root: &Path, blob_dir: &Path) -> io::Result<()> {
    if root.exists() && root.canonicalize().ok() == blob_dir.canonicalize().ok() {
        return Ok(());
    }
    let occupied = |problem: String| {
        let blob_dir = blob_dir.display();
        io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!("{problem}; move them to {blob_dir} first"),
        )
    };
    if let Ok(target) = std::fs::read_link(root) {
        let problem = format!("it is a symbolic link to the blobs in {}", target.display());
        return Err(occupied(problem));
    }
    // Only an empty directory may be replaced.
    if root.is_dir() {
        std::fs::remove_dir(root)
            .map_err(|_| occupied("the directory already contains blobs".to_owned()))?;
    }
    std::fs::create_dir_all(blob_dir)?;
    std::os::unix::fs::symlink(blob_dir, root)
}

/// Adopts the intact blobs that a removed node left in `root`, verifying each against its digest.
async fn adopt_blobs(root: &Path, node: NodeId) -> Result<(), NodeError> {
    let adopted = adopt_store(root, node).await;
    let adopted = adopted.map_err(|source| {
        NodeError::Blobs(OpenError::Io {
            path: root.to_owned(),
            source,
        })
    })?;
    tracing::info!(
        blobs = adopted.blobs,
        bytes = adopted.bytes,
        bad = adopted.bad,
        "adopted the blobs of a removed node"
    );
    Ok(())
}

/// Creates the data directory, accessible only to its owner, and locks it until the returned file
/// is dropped.
pub fn lock_data_dir(path: &Path) -> Result<File, NodeError> {
    use std::os::unix::fs::DirBuilderExt;
    let failed = |source| NodeError::DataDir {
        path: path.to_owned(),
        source,
    };
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(failed)?;
    let lock = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path.join("lock"))
        .map_err(failed)?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(std::fs::TryLockError::WouldBlock) => Err(NodeError::InUse {
            path: path.to_owned(),
        }),
        Err(std::fs::TryLockError::Error(error)) => Err(failed(error)),
    }
}

pub(super) async fn open_store(
    config: &Config,
    has_key_file: bool,
    tasks: &Tasks,
) -> Result<Kv, NodeError> {
    let (path, cache_mib) = (config.data_dir.join("meta"), config.meta_cache >> 20);
    let opened = tasks
        .spawn_blocking(move || consensus::open_store_with(&path, cache_mib, has_key_file))
        .await;
    match opened {
        Ok(opened) => Ok(opened?),
        // A panic while opening the store indicates corrupt files.
        Err(_) => Err(NodeError::Store(kv::OpenError::Damaged {
            path: config.data_dir.join("meta"),
            what: "its files cannot be read".to_owned(),
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directory_lock_is_exclusive() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new").join("node");
        let held = lock_data_dir(&path).unwrap();
        assert!(matches!(lock_data_dir(&path), Err(NodeError::InUse { .. })));
        drop(held);
        lock_data_dir(&path).unwrap();
    }

    #[test]
    fn links_blob_directory_without_hiding_blobs() {
        let dir = tempfile::tempdir().unwrap();
        let (root, blob_dir) = (dir.path().join("blobs"), dir.path().join("volume/blobs"));
        std::fs::create_dir(&root).unwrap();
        for _ in 0..2 {
            link_blob_dir(&root, &blob_dir).unwrap();
            std::fs::write(root.join("blob"), "bytes").unwrap();
            assert!(blob_dir.join("blob").exists());
        }
        std::fs::remove_file(&root).unwrap();
        std::fs::create_dir(&root).unwrap();
        std::fs::write(root.join("blob"), "bytes").unwrap();
        let refused = link_blob_dir(&root, &blob_dir).unwrap_err().to_string();
        assert!(refused.contains("move them to"), "{refused}");
        assert!(root.join("blob").exists());
        let third = dir.path().join("third");
        std::fs::remove_dir_all(&root).unwrap();
        link_blob_dir(&root, &blob_dir).unwrap();
        let refused = link_blob_dir(&root, &third).unwrap_err().to_string();
        assert!(refused.contains("symbolic link to the blobs"), "{refused}");
    }
}
