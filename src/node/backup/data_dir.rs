//! Helpers that restore and recovery use to build a new metadata store in a data directory.
//!
//! Both operations start a new lineage: a history of the cluster with its own random ID, which
//! keeps nodes from before the operation from rejoining.
//!
//! Callers build the store under a temporary name, and rename it once it is complete and synced.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use crate::db::kv::Kv;
use crate::model::topology::{NodeId, RegionName};
use crate::net::certs;
use crate::net::certs::{Authority, NodeBinding, Store, SubjectNames};
use crate::net::peers::ClusterIdentity;
use crate::node::backup::error::Error;
use crate::state::View;
use crate::util::disk_io::may_block;
use crate::util::durability;
use crate::util::system_entries;
use crate::util::tuning::Tuning;

/// The sled cache size for offline operations.
pub(super) const CACHE_MIB: u64 = 64;

/// The directory of a temporary store within a data directory.
pub(super) const WORK_DIR: &str = "work.part";

/// The directory for the collected state and the plan of a lone survivor.
pub(super) const RECOVERY_DIR: &str = "recovery.part";

/// Deletes the temporary copies of the metadata, which contain cluster secrets. The caller must hold
/// the data directory lock.
///
/// Does nothing while `meta` is missing, because only these copies can complete an interrupted swap.
pub(crate) fn delete_leftovers(data_dir: &Path) -> io::Result<()> {
    for name in ["meta.part", WORK_DIR, RECOVERY_DIR] {
        let path = data_dir.join(name);
        if data_dir.join("meta").exists() && path.exists() {
            delete_dir(&path)?;
        }
    }
    Ok(())
}

/// Deletes a directory. A store that was interrupted while it closed can still add one file, its
/// shutdown marker, which makes the first attempt fail.
fn delete_dir(path: &Path) -> io::Result<()> {
    std::fs::remove_dir_all(path).or_else(|_| std::fs::remove_dir_all(path))
}

/// An output directory whose contents are deleted unless its command completes.
pub(super) struct UnfinishedOutput<'a>(Option<&'a Path>);

impl UnfinishedOutput<'_> {
    /// Takes over `out`, which must be missing or empty.
    pub fn create(out: &Path) -> Result<UnfinishedOutput<'_>, Error> {
        ensure_empty_dir(out)?;
        Ok(UnfinishedOutput(Some(out)))
    }

    pub fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for UnfinishedOutput<'_> {
    fn drop(&mut self) {
        let entries = self.0.and_then(|out| system_entries::read_dir(out).ok());
        for path in entries.into_iter().flatten().flatten().map(|it| it.path()) {
            // The command reports its own error, and a repeated one names a directory that is not empty.
            let _ = std::fs::remove_file(&path).or_else(|_| delete_dir(&path));
        }
    }
}

/// Creates the output directory `out` if it is missing. Fails if it is not empty.
pub(super) fn ensure_empty_dir(out: &Path) -> Result<(), Error> {
    std::fs::create_dir_all(out).map_err(Error::io("create", out))?;
    let mut entries = system_entries::read_dir(out).map_err(Error::io("read", out))?;
    match entries.next() {
        None => Ok(()),
        Some(_) => Err(Error::NotEmpty {
            path: out.to_owned(),
        }),
    }
}

/// Creates an empty metadata store at `path`, deleting any previous contents.
pub(super) async fn create_store(path: &Path) -> Result<Kv, Error> {
    if path.exists() {
        std::fs::remove_dir_all(path).map_err(Error::io("delete", path))?;
    }
    Ok(uninterrupted(path, || Kv::open_sled(path, CACHE_MIB)).await??)
}

/// Runs `work`, which writes to `store`, to its end, and then lets a signal stop the command. A
/// panic becomes an error, so that the command still deletes its temporary files.
///
/// A blocking task would outlive an interrupted command. It could create the temporary files again
/// after their deletion, or write after the data directory is unlocked.
pub(super) async fn uninterrupted<T>(store: &Path, work: impl FnOnce() -> T) -> Result<T, Error> {
    let result = catch_unwind(AssertUnwindSafe(|| may_block(work))).ok();
    tokio::task::yield_now().await;
    result.ok_or_else(|| Error::io("open", store)(io::Error::other("reading it caused a panic")))
}

/// Closes and deletes the temporary store at `path`.
pub(super) async fn delete_store(kv: Kv, path: &Path) -> Result<(), Error> {
    kv.close().await.map_err(Error::io("close", path))?;
    std::fs::remove_dir_all(path).map_err(Error::io("delete", path))
}

/// Renames a directory and syncs both parent directories.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    let renamed = std::fs::rename(from, to);
    let synced = renamed.and_then(|()| {
        for path in [from, to] {
            if let Some(parent) = path.parent() {
                durability::sync_dir(parent)?;
            }
        }
        Ok(())
    });
    synced.map_err(Error::io("rename", from))
}

/// Issues a peer certificate for `node` and saves it in `data_dir`. Does nothing if the cluster has
/// no CA of its own.
pub(super) fn issue_peer_certificate(
    view: &View,
    data_dir: &Path,
    node: NodeId,
    region: &RegionName,
) -> Result<(), Error> {
    let ca = view
        .ca()
        .map_err(Error::io("read the cluster CA from", data_dir))?;
    let (Some(ca), Some(cluster)) = (ca, view.cluster().map_err(Error::io("read", data_dir))?)
    else {
        return Ok(());
    };
    let store = Store::new(data_dir);
    let failed = |error: &dyn std::error::Error| Error::Sign(error.to_string());
    let authority = Authority::load(ca.certificate.to_vec().into(), ca.key.into());
    let authority = authority.map_err(|error| failed(&error))?;
    let request = certs::signing_request(&store.key()?).map_err(|error| failed(&error))?;
    let names = subject_names(cluster.cluster_id, cluster.lineage, node, region);
    // Restore and recovery run without a node, so they read the test overrides themselves.
    let signed = authority.sign(&request, &names, Tuning::load().cert_lifetime);
    let signed = signed.map_err(|error| failed(&error))?;
    Ok(store.save(&[authority.certificate().to_vec()], &signed)?)
}

/// Creates a new CA and a certificate for `node`, which stores the CA in the state when it starts.
pub(super) fn create_ca(
    data_dir: &Path,
    cluster: &ClusterIdentity,
    node: NodeId,
    region: &RegionName,
) -> Result<(), Error> {
    let names = subject_names(
        cluster.cluster_id.clone(),
        cluster.lineage.clone(),
        node,
        region,
    );
    Ok(Store::new(data_dir).bootstrap_ca(
        &cluster.cluster_id,
        &names,
        Tuning::load().cert_lifetime,
    )?)
}

/// Returns the names of a certificate that is valid only for this node, cluster and lineage.
fn subject_names(
    cluster_id: String,
    lineage: String,
    node: NodeId,
    region: &RegionName,
) -> SubjectNames {
    SubjectNames {
        region: region.clone(),
        extra: Vec::new(),
        bound: Some(NodeBinding {
            cluster_id,
            lineage,
            node,
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::db::kv::journal_exists;

    #[tokio::test]
    async fn interrupted_creation_leaves_no_writer_behind() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(WORK_DIR);
        let mut creation = Box::pin(create_store(&path));
        let polled = creation
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()));
        assert!(polled.is_pending(), "a signal can take effect here");
        drop(creation);
        assert!(journal_exists(&path), "the last file is already written");
    }

    #[tokio::test]
    async fn panic_in_a_store_is_an_error() {
        let result = uninterrupted::<()>(Path::new("meta"), || panic!("damaged")).await;
        assert!(result.is_err_and(|error| error.to_string().contains("meta")));
    }

    #[test]
    fn system_entries_neither_prevent_an_output_nor_are_deleted_with_it() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(".snapshot")).unwrap();
        let output = UnfinishedOutput::create(dir.path()).unwrap();
        std::fs::write(dir.path().join("plan"), "").unwrap();
        drop(output);
        assert!(dir.path().join(".snapshot").exists() && !dir.path().join("plan").exists());
    }
}
