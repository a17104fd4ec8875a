//! Recovers a cluster from its only survivor, by collecting, planning and applying on that node.

use std::path::Path;

use crate::node::backup::data_dir::RECOVERY_DIR;
use crate::node::backup::error::Error;
use crate::node::backup::recover::apply::{Applied, Confirm, apply};
use crate::node::backup::recover::arbiter::ArbiterOptions;
use crate::node::backup::recover::collect::collect;
use crate::node::backup::recover::plan::create_plan;

/// The caller must hold the data directory lock, and call `delete_leftovers` afterward.
pub(crate) async fn recover_alone(
    data_dir: &Path,
    lost: &[String],
    arbiter: &ArbiterOptions,
    confirm: Confirm<'_>,
) -> Result<Applied, Error> {
    let work = data_dir.join(RECOVERY_DIR);
    let (collected, plan) = (work.join("collected"), work.join("plan"));
    // Only the plan can complete a run that has already moved the old metadata aside.
    if !plan.exists() || data_dir.join("meta").exists() {
        if work.exists() {
            std::fs::remove_dir_all(&work).map_err(Error::io("delete", &work))?;
        }
        collect(data_dir, &collected).await?;
        create_plan(&plan, &[collected], lost).await?;
    }
    Ok(apply(&plan, data_dir, arbiter, confirm).await?.0)
}
