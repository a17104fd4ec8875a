//! Selects the target region of `--rotate`.
//!
//! Invariant: a region is skipped only if its preconditions fail while those of another region hold.

use crate::api::endpoints::{GetStatus, ListDrills};
use crate::api::types::{DrillPlan, ScenariosQuery};
use crate::cli::drill::plan::ScenarioArgs;
use crate::cli::drill::{preconditions, schedule};
use crate::client::{Client, Failure};
use crate::model::topology::RegionName;

/// With `--rotate`, targets the region whose turn it is. If `may_skip` is set and that region cannot be
/// drilled, targets the next one that can, and returns the failed plans of those before it.
pub async fn resolve(
    scope: &mut ScenarioArgs,
    client: &Client,
    may_skip: bool,
) -> Result<Vec<DrillPlan>, Failure> {
    if !scope.rotate {
        return Ok(Vec::new());
    }
    let regions = client.send(GetStatus {}).await?.status.regions;
    let query = ScenariosQuery::ALL;
    let reports = client.send(ListDrills { query }).await?.reports;
    let names = schedule::queue(&regions, &reports).into_iter();
    let queue: Vec<RegionName> = names.filter_map(|name| name.parse().ok()).collect();
    let Some(first) = queue.first() else {
        let next_step = "check the regions with `roadstead status`";
        return Err(Failure::refused(
            "the cluster has no data region to drill",
            next_step,
        ));
    };
    scope.region = Some(first.clone());
    if !may_skip {
        return Ok(Vec::new());
    }
    let mut skipped = Vec::new();
    for region in &queue {
        let mut candidate = scope.clone();
        candidate.region = Some(region.clone());
        let planned = Box::pin(preconditions::check(&candidate, client)).await?;
        if planned.plan.failed().next().is_none() {
            *scope = candidate;
            return Ok(skipped);
        }
        // A silent address blocks every drill, and each further check would wait for it again.
        if !planned.addresses.check().ok {
            break;
        }
        skipped.push(planned.plan);
    }
    Ok(Vec::new())
}
