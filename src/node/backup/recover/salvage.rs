//! Replaces the damaged metadata store of a cluster's last node with what is still readable in it.
//!
//! Invariants: the damaged store is renamed rather than deleted, and only after the new one is
//! complete and synced. Nothing is replaced while another member responds.

use std::io;
use std::path::Path;

use serde::Serialize;

use crate::blobs;
use crate::consensus;
use crate::consensus::offline::salvage::Salvaged;
use crate::consensus::offline::{lineage, salvage};
use crate::consensus::{SNAPSHOTS, StartError};
use crate::db::kv::OpenError;
use crate::net::certs::Store;
use crate::node::backup::error::Error;
use crate::node::backup::images::ImageList;
use crate::node::backup::manifest::BLOBS_DIR;
use crate::node::backup::recover::collect::open_if_member;
use crate::node::backup::recover::files::refused;
use crate::node::backup::recover::probe;
use crate::node::backup::{data_dir, images};
use crate::state::keys;
use crate::state::machine::salvage::LOST_AND_FOUND;
use crate::state::query::Precautions;

const DAMAGED_DIR: &str = "meta.damaged";

/// What a salvage has kept and lost, or would.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub region: String,
    /// A description of each loss.
    pub lost: Vec<String>,
    /// The regions of the other members, which must join again as new nodes.
    pub excluded: Vec<String>,
    /// The prefixes that are no longer public, because a policy may be lost.
    pub made_private: Vec<String>,
    /// The number of tags that are kept.
    pub tags: usize,
    /// The number of manifests whose repository is unknown.
    pub orphans: u64,
    /// The repository that holds them.
    pub orphans_in: &'static str,
    pub images: ImageList,
    #[serde(flatten)]
    pub precautions: Precautions,
    /// The path of the damaged store, once it has been replaced.
    pub kept: Option<String>,
}

/// Salvages the node in `data_dir`, or only reports the outcome unless `replace` is set. The caller
/// must hold the data directory lock.
pub(crate) async fn salvage(data_dir: &Path, replace: bool) -> Result<Report, Error> {
    let (meta, damaged) = (data_dir.join("meta"), data_dir.join(DAMAGED_DIR));
    let (staging, work) = (
        data_dir.join("meta.part"),
        data_dir.join(data_dir::WORK_DIR),
    );
    if !meta.exists() && damaged.exists() && staging.exists() {
        // An earlier run was interrupted between its two renames.
        data_dir::rename(&damaged, &meta)?;
    }
    ensure_damaged(&meta).await?;
    if damaged.exists() {
        let reason = format!("{} exists from an earlier salvage", damaged.display());
        return Err(refused(
            reason,
            "move it out of the data directory, then try again",
        ));
    }
    let salvaged = read(data_dir, &meta, &work).await;
    let report = match salvaged {
        Ok(salvaged) => build(data_dir, &staging, salvaged, replace).await,
        Err(error) => Err(error),
    };
    std::fs::remove_dir_all(&work).map_err(Error::io("delete", &work))?;
    let mut report = report?;
    if replace {
        data_dir::rename(&meta, &damaged)?;
        data_dir::rename(&staging, &meta)?;
        report.kept = Some(damaged.display().to_string());
    } else {
        std::fs::remove_dir_all(&staging).map_err(Error::io("delete", &staging))?;
    }
    Ok(report)
}

/// Fails unless `meta` has a store that a start cannot repair without a peer.
async fn ensure_damaged(meta: &Path) -> Result<(), Error> {
    if !meta.is_dir() {
        let reason = format!("{} does not exist", meta.display());
        return Err(refused(
            reason,
            "specify the data directory of the damaged node",
        ));
    }
    match open_if_member(meta).await {
        Ok(Some(store)) => {
            let is_intact = store.has_intact_snapshot();
            store.close().await.map_err(Error::io("close", meta))?;
            if is_intact {
                return Err(refused(
                    "the metadata store is intact, or has repaired itself",
                    "start the node",
                ));
            }
            Ok(())
        }
        Ok(None)
        | Err(
            Error::Store(OpenError::Damaged { .. })
            | Error::Metadata(StartError::Kv(OpenError::Damaged { .. })),
        ) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn read(data_dir: &Path, meta: &Path, work: &Path) -> Result<Salvaged, Error> {
    let kv = data_dir::create_store(work).await?;
    let owner = blobs::owner(&data_dir.join(BLOBS_DIR)).ok().flatten();
    let read = || {
        let opened = consensus::open_store(meta, data_dir::CACHE_MIB).ok();
        let owner = owner.and_then(|owner| owner.parse().ok());
        let salvaged = salvage::read(meta, opened.as_ref(), owner, &kv);
        (salvaged.map_err(Error::io("salvage", meta)), opened)
    };
    let (salvaged, opened) = data_dir::uninterrupted(meta, read).await?;
    if let Some(opened) = opened {
        let _ = opened.close().await;
    }
    kv.close().await.map_err(Error::io("close", work))?;
    salvaged
}

/// Builds the store of a new lineage in `staging`.
async fn build(
    data_dir: &Path,
    staging: &Path,
    salvaged: Salvaged,
    replace: bool,
) -> Result<Report, Error> {
    let others = salvaged
        .others
        .iter()
        .map(|member| (&*member.region, &*member.peer));
    let responding = probe::responding(others.collect()).await.join(", ");
    if !responding.is_empty() {
        return Err(refused(
            format!(
                "other members of the cluster still respond ({responding}); a salvage would start a second cluster beside them"
            ),
            "replace this node instead: see \"Replace a failed region\" in docs/operate/regions.md",
        ));
    }
    let (node, region) = (salvaged.founder.node, salvaged.founder.place.region.clone());
    let kv = data_dir::create_store(staging).await?;
    let plan = lineage::Plan {
        snapshot: &salvaged.snapshot.path,
        snapshots: &staging.join(SNAPSHOTS),
        lineage: String::new(),
        founder: salvaged.founder,
        term: salvaged.term,
        actor: "recover salvage",
    };
    let created = lineage::begin(&kv, plan).await;
    let (view, cluster) = created.map_err(Error::io("create the metadata store in", staging))?;
    let root = data_dir.join(BLOBS_DIR);
    let is_in_bucket = matches!(blobs::recorded_bucket(&root), Ok(Some(_)));
    let images = images::list(&view, &data_dir.join("images.list"), |digest, size| {
        let file = std::fs::metadata(root.join(blobs::relative_path(digest)));
        Ok(is_in_bucket || file.is_ok_and(|file| file.len() == size))
    })?;
    let facts = || {
        let tags = view
            .tree
            .scan(keys::TAGS.prefix())
            .try_fold(0, |count, pair| pair.map(|_| count + 1))?;
        let orphans = view
            .get(keys::repository(LOST_AND_FOUND))?
            .unwrap_or_default();
        io::Result::Ok((view.ca()?.is_some(), tags, orphans.manifests))
    };
    let (has_ca, tags, orphans) = facts().map_err(Error::io("read", staging))?;
    let certificates = Store::new(data_dir);
    // With its CA, the node renews its certificate for the new lineage when it starts.
    if replace && !has_ca && certificates.has_key() {
        data_dir::create_ca(data_dir, &cluster, node, &region)?;
    }
    let precautions = view.precautions().map_err(Error::io("read", staging))?;
    drop(view);
    kv.close().await.map_err(Error::io("close", staging))?;
    Ok(Report {
        region: region.to_string(),
        lost: salvaged.lost,
        excluded: salvaged
            .others
            .into_iter()
            .map(|member| member.region)
            .collect(),
        made_private: salvaged.made_private,
        tags,
        orphans,
        orphans_in: LOST_AND_FOUND,
        images,
        precautions,
        kept: None,
    })
}
