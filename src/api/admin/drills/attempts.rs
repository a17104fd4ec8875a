//! Records the drills that have no result, because they were refused or aborted.
//!
//! A drill is stored as aborted when it starts, and its result replaces that record. A client that is
//! killed therefore leaves a record too. Until the upgrade is finalized, only results are stored.

use std::io;

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{Api, ApiError, ApiResult, Body, Caller};
use crate::api::admin::drills::running::HINT;
use crate::api::types::{DrillPlan, DrillReport, DrillTiming, Unfinished};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::topology::RegionName;

const MAX_ID_BYTES: usize = 64;

/// Stores a refusal, or adds the client's account of an abort to the record of its drill.
pub async fn record(
    State(api): State<Api>,
    caller: Caller,
    Body(mut report): Body<DrillReport>,
) -> ApiResult<DrillReport> {
    let Some(unfinished) = report.unfinished else {
        let message = "the report must set `unfinished` to `refused` or `aborted`";
        return Err(ApiError::invalid(message, HINT));
    };
    if !(1..=MAX_ID_BYTES).contains(&report.id.len()) {
        let message = format!("the drill ID must have 1 to {MAX_ID_BYTES} bytes");
        return Err(ApiError::invalid(message, HINT));
    }
    let region = report.region.parse::<RegionName>();
    region.map_err(|error| ApiError::invalid(error, HINT))?;
    let is_aborted = unfinished == Unfinished::Aborted;
    if is_aborted {
        api.metadata.refresh().await;
        let Some(started) = stored(&api, &report.id)? else {
            let message = format!("drill {:?} is not recorded as unfinished", report.id);
            return Err(ApiError::unknown(message, HINT));
        };
        report.problems = [started.problems, report.problems].concat();
    }
    report.passed = false;
    attribute(&api, &caller, &mut report)?;
    store(&caller, &report, is_aborted).await?;
    Ok(Json(report))
}

/// Stores the drill that has just started.
pub async fn record_start(
    api: &Api,
    caller: &Caller,
    id: &str,
    plan: &DrillPlan,
) -> Result<(), ApiError> {
    if !api.metadata.view().has_safe_defaults()? {
        return Ok(());
    }
    let mut report = DrillReport::without_result(id, plan, caller.now_ms(), Unfinished::Aborted);
    attribute(api, caller, &mut report)?;
    store(caller, &report, false).await
}

/// Records that the caller has aborted the drill.
pub async fn record_abort(api: &Api, caller: &Caller, id: &str) -> Result<(), ApiError> {
    let Some(mut report) = stored(api, id)? else {
        return Ok(());
    };
    let problem = format!("{} ended the drill", caller.actor());
    report.problems.push(problem);
    store(caller, &report, true).await
}

/// Returns the times of the running drill `id`, if its start was stored.
pub fn timing(api: &Api, id: &str) -> io::Result<Option<DrillTiming>> {
    Ok(stored(api, id)?.map(|started| DrillTiming {
        fault_seconds: started.seconds,
        elapsed_ms: api.metadata.wall_ms().saturating_sub(started.began_ms),
    }))
}

/// Sets the cluster and the account as this node knows them, whatever the client has sent.
pub fn attribute(api: &Api, caller: &Caller, report: &mut DrillReport) -> io::Result<()> {
    let cluster = api.metadata.view().cluster()?;
    report.context.cluster_id = cluster.map(|cluster| cluster.cluster_id);
    report.context.account = Some(caller.actor());
    Ok(())
}

fn stored(api: &Api, id: &str) -> io::Result<Option<DrillReport>> {
    let report = api.metadata.view().drill_attempt(id)?;
    Ok(report.and_then(|report| serde_json::from_slice(&report).ok()))
}

async fn store(caller: &Caller, report: &DrillReport, only_replace: bool) -> Result<(), ApiError> {
    let encoded = serde_json::to_vec(report).map_err(io::Error::other)?;
    let command = Command::RecordDrillAttempt(pb::RecordDrillAttempt {
        attempt: Some(pb::DrillAttempt {
            id: report.id.clone(),
            region: report.region.clone(),
            began_ms: caller.now_ms(),
        }),
        report: encoded.into(),
        only_replace,
    });
    caller
        .commit("drill-record", &report.region, &report.id, command)
        .await?;
    Ok(())
}
