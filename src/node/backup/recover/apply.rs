//! Applies a recovery plan to the data directory of one surviving node.
//!
//! Recovery rebuilds a cluster that has lost its quorum. It starts a new lineage: a history of the
//! cluster with its own ID, which nodes of the old one cannot join. The plan's first node starts it
//! from the newest surviving state. Every other node is prepared to join it.
//!
//! Invariants: old metadata is renamed rather than deleted, and on the first node only after the
//! new metadata is complete and synced. Repeating the operation after a crash gives the same
//! result. A node that has run since its state was collected is rejected.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::io::{BufRead, BufReader};
use std::path::Path;

use futures_util::future::BoxFuture;
use serde::Serialize;

use crate::blobs::relative_path;
use crate::consensus::SNAPSHOTS;
use crate::consensus::offline::lineage;
use crate::consensus::offline::lineage::Founder;
use crate::consensus::offline::store::{OfflineNode, OfflineStore};
use crate::model::oci::Digest;
use crate::model::topology::{Node, RegionName, Role};
use crate::node::backup::error::Error;
use crate::node::backup::images::ImageList;
use crate::node::backup::manifest::BLOBS_DIR;
use crate::node::backup::recover::arbiter::ArbiterOptions;
use crate::node::backup::recover::archive::{LINEAGE_DIRS, LineageArchive};
use crate::node::backup::recover::collect::open_offline_store;
use crate::node::backup::recover::files::{
    FORMAT_VERSION, INVENTORY_FILE, PLAN_FILE, load, refused, verify_snapshot,
};
use crate::node::backup::recover::plan::{Plan, Survivor, plan_warnings};
use crate::node::backup::recover::probe::responding_members;
use crate::node::backup::recover::rejoin;
use crate::node::backup::{data_dir, images};
use crate::state::query::Precautions;

/// Receives the plan, its warnings and the image report, and returns whether to continue.
pub(crate) type Confirm<'a> =
    &'a mut (dyn FnMut(&Plan, &[String], &ImageList) -> BoxFuture<'static, bool> + Send);

/// The result of applying a plan to a data directory.
#[derive(Clone, Debug, Serialize)]
pub struct Applied {
    pub node: String,
    pub region: String,
    /// Whether this node starts the new lineage. Otherwise it must join.
    pub is_first: bool,
    pub first_region: String,
    pub lineage: String,
    /// The paths to which the old directories were moved.
    pub kept: Vec<String>,
    /// The image report, based on the blobs of all survivors. Set only on the first node.
    pub images: Option<ImageList>,
    /// Empty, except on the first node.
    #[serde(flatten)]
    pub precautions: Precautions,
}

/// Applies the plan in `dir` to `data_dir`, and also returns the node's role in the new lineage.
/// The first node asks `confirm` and retires the arbiter before it replaces its metadata. The
/// caller must hold the data directory lock.
pub(crate) async fn apply(
    dir: &Path,
    data_dir: &Path,
    arbiter: &ArbiterOptions,
    confirm: Confirm<'_>,
) -> Result<(Applied, Role), Error> {
    let plan: Plan = load(dir, PLAN_FILE, "a recovery plan")?;
    if plan.format != FORMAT_VERSION {
        let next = "run `roadstead recover plan` again with this release";
        return Err(refused("the plan was created by a different release", next));
    }
    check_lost(&plan).await?;
    let archive = LineageArchive::new(data_dir, &plan.old_lineage);
    archive.undo_interrupted_swap()?;
    let offline_store = open_offline_store(&data_dir.join("meta")).await?;
    let local = offline_store.node().map_err(Error::io("read", data_dir))?;
    let node = local.node.to_string();
    if let Some(survivor) = plan.others.iter().find(|survivor| survivor.node == node) {
        check_unchanged(survivor, &plan, &local)?;
        offline_store
            .close()
            .await
            .map_err(Error::io("close", data_dir))?;
        // A standby takes over if it now represents its region.
        let role = match local.role {
            _ if plan.is_standby(&survivor.node, &survivor.region) => Role::Standby,
            Role::Standby => Role::Voter,
            role => role,
        };
        rejoin::record(data_dir, role)?;
        let other = Applied {
            kept: archive.archive_dirs(&LINEAGE_DIRS)?,
            ..base_result(&local, &plan)
        };
        return Ok((other, role));
    }
    check_unchanged(&plan.first, &plan, &local)?;
    let (images, precautions) =
        build_new_lineage(dir, data_dir, &plan, &local, offline_store).await?;
    let mut warnings = plan_warnings(dir);
    warnings.extend(Box::pin(arbiter.warning(&plan)).await?);
    if !confirm(&plan, &warnings, &images).await {
        return Err(refused(
            "the recovery was not confirmed",
            "nothing was changed; to skip the prompt, pass `--yes`",
        ));
    }
    // A lost node may have returned while the operator was deciding.
    check_lost(&plan).await?;
    Box::pin(arbiter.retire(&plan, local.node)).await?;
    let kept = archive.archive_dirs(&["meta"])?;
    data_dir::rename(&data_dir.join("meta.part"), &data_dir.join("meta"))?;
    let first = Applied {
        is_first: true,
        kept,
        images: Some(images),
        precautions,
        ..base_result(&local, &plan)
    };
    Ok((first, Role::Voter))
}

async fn check_lost(plan: &Plan) -> Result<(), Error> {
    let responding = responding_members(&plan.lost).await;
    if !responding.is_empty() {
        let reason = format!(
            "nodes listed as lost are still responding: {}",
            responding.join(", ")
        );
        return Err(refused(
            reason,
            "stop those nodes first, or restore the original quorum instead",
        ));
    }
    Ok(())
}

fn base_result(local: &OfflineNode, plan: &Plan) -> Applied {
    Applied {
        node: local.node.to_string(),
        region: local.region.clone(),
        is_first: false,
        first_region: plan.first.region.clone(),
        lineage: plan.new_lineage.clone(),
        kept: Vec::new(),
        images: None,
        precautions: Precautions::default(),
    }
}

/// Checks that `local` is the node `survivor` and has not run since its state was collected.
fn check_unchanged(survivor: &Survivor, plan: &Plan, local: &OfflineNode) -> Result<(), Error> {
    if local.node.to_string() != survivor.node {
        return Err(refused(
            format!(
                "node {} of region {} is not in the plan",
                local.node, local.region
            ),
            "specify the data directory of a surviving node that is in the plan",
        ));
    }
    if local.lineage == plan.new_lineage {
        return Err(refused(
            "the plan has already been applied to this directory",
            "start the node with `roadstead serve`",
        ));
    }
    if local.lineage != plan.old_lineage || local.last != (survivor.last.term, survivor.last.index)
    {
        return Err(refused(
            format!(
                "the node of region {} has run since its state was collected",
                local.region
            ),
            "stop the node, run `roadstead recover collect` again on every surviving node, and create a new plan",
        ));
    }
    Ok(())
}

/// Builds and syncs the metadata of the new lineage in `meta.part`, and writes the image report.
async fn build_new_lineage(
    dir: &Path,
    data_dir: &Path,
    plan: &Plan,
    local: &OfflineNode,
    offline_store: OfflineStore,
) -> Result<(ImageList, Precautions), Error> {
    let snapshot = verify_snapshot(dir, &plan.metadata)?;
    let staging_dir = data_dir.join("meta.part");
    let kv = data_dir::create_store(&staging_dir).await?;
    let next = "run `roadstead recover collect` again on this node";
    let region = local.region.parse::<RegionName>();
    let region = region.map_err(|error| refused(error.to_string(), next))?;
    let lineage_plan = lineage::Plan {
        snapshot: &snapshot,
        snapshots: &staging_dir.join(SNAPSHOTS),
        lineage: plan.new_lineage.clone(),
        founder: Founder {
            node: local.node,
            place: Node {
                region,
                peer: plan.first.peer.clone(),
                role: Role::Voter,
            },
            boot: local.boot,
        },
        term: plan.term,
        actor: "recover apply",
    };
    let options = lineage::Options {
        survivors: plan.awaited_regions(),
        lost_regions: plan.lost.iter().map(|it| it.region.clone()).collect(),
        ..lineage::Options::default()
    };
    let create_error = Error::io("create the metadata store in", &staging_dir);
    let copied = offline_store.copy_local(&kv);
    let created = match copied {
        Ok(()) => lineage::begin_with(&kv, lineage_plan, options).await,
        Err(error) => Err(error),
    };
    let (view, _) = created.map_err(create_error)?;
    let surviving_blobs = read_inventory(&dir.join(INVENTORY_FILE))?;
    let blobs = data_dir.join(BLOBS_DIR);
    let images = images::list(&view, &data_dir.join("images.list"), |digest, size| {
        let local_path = blobs.join(relative_path(digest));
        let is_local = std::fs::metadata(local_path).is_ok_and(|file| file.len() == size);
        Ok(is_local || surviving_blobs.contains(&(digest.clone(), size)))
    })?;
    let precautions = view.precautions();
    let precautions = precautions.map_err(Error::io("read", &staging_dir))?;
    drop(view);
    kv.close().await.map_err(Error::io("close", &staging_dir))?;
    offline_store
        .close()
        .await
        .map_err(Error::io("close", data_dir))?;
    Ok((images, precautions))
}

/// Reads the digest and size of every blob that some survivor has.
fn read_inventory(path: &Path) -> Result<BTreeSet<(Digest, u64)>, Error> {
    let read = || {
        let mut blobs = BTreeSet::new();
        for line in BufReader::new(File::open(path)?).lines() {
            let line = line?;
            let parsed = line.split_once(' ').and_then(|(digest, size)| {
                Some((digest.parse::<Digest>().ok()?, size.parse().ok()?))
            });
            let invalid_line = || io::Error::new(io::ErrorKind::InvalidData, line.clone());
            blobs.insert(parsed.ok_or_else(invalid_line)?);
        }
        Ok(blobs)
    };
    read().map_err(Error::io("read", path))
}
