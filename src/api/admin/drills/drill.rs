//! Routes that start, extend and finish failover drills.
//!
//! A drill makes one region, link or disk fail on purpose. It is stored as a maintenance record, in
//! which `what` names the scenario and `aside` the duties that the region gives up (`Not`: none).
//!
//! The client that runs a drill takes the measurements, and must keep renewing the outage. A
//! simulated fault therefore ends by itself if the client, this node or the network between
//! them fails. A drill changes nothing unless all of its preflight checks pass.

use std::io;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, State};

use crate::api::admin::call::{Api, ApiError, ApiResult, Body, Caller, QueryParams, Route, route};
use crate::api::admin::drills::fault::set_fault;
use crate::api::admin::drills::plan::make_plan;
use crate::api::admin::drills::running::{HINT, describe, end, running};
use crate::api::admin::drills::{attempts, schedule};
use crate::api::endpoints::{
    AbortDrill, FinishDrill, ListDrills, PutDrillOutage, RecordUnfinishedDrill,
    RemoveDrillSchedule, SetDrillSchedule, StartDrill,
};
use crate::api::types::{
    DrillQuery, DrillReport, DrillRequest, DrillStarted, Drills, GoOn, Maintenance, Scenario,
    ScenarioSelection, ScenariosQuery, new_drill_id,
};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::util::clock::milliseconds;

pub fn routes() -> Vec<Route> {
    vec![
        route::<ListDrills, _>(list),
        route::<StartDrill, _>(start),
        route::<PutDrillOutage, _>(set_outage),
        route::<AbortDrill, _>(abort),
        route::<FinishDrill, _>(report),
        route::<RecordUnfinishedDrill, _>(attempts::record),
        route::<SetDrillSchedule, _>(schedule::set),
        route::<RemoveDrillSchedule, _>(schedule::remove),
    ]
}

/// A simulated fault ends by itself unless it is renewed within this time.
const FAULT_LEASE: Duration = Duration::from_secs(10);
/// Time added to a drill's duration for the region to recover and the client to send its report.
const RECOVERY_TIME: Duration = Duration::from_secs(600);

async fn list(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<ScenariosQuery>,
) -> ApiResult<Drills> {
    // The latest report may have just been stored through another region.
    api.metadata.refresh().await;
    let mut drills = drills(&api, query)?;
    if !caller.is_global_admin() {
        drills.reports.iter_mut().for_each(DrillReport::redact);
    }
    Ok(Json(drills))
}

fn drills(api: &Api, query: QueryParams<ScenariosQuery>) -> io::Result<Drills> {
    // An invalid query selects the default reports.
    let includes_partial = query.is_ok_and(|query| query.scenarios == Some(ScenarioSelection::All));
    let stored = api.metadata.view().drills_with_newer_regions()?;
    // Skip reports that do not parse, since a later release may have written them.
    let reports = stored
        .iter()
        .filter_map(|(stored, newer_regions)| {
            let mut report: DrillReport = serde_json::from_slice(stored).ok()?;
            report.predates_region = newer_regions.contains(&report.region);
            Some(report)
        })
        .filter(|report| includes_partial || !report.scenario.is_partial());
    let mut reports = Vec::from_iter(reports);
    for report in &mut reports {
        if report.unfinished.is_some() && report.problems.is_empty() {
            let problem = "the command that ran the drill stopped without reporting a result";
            report.problems.push(problem.to_owned());
        }
    }
    let running = running(api)?;
    let timing = match &running {
        Some(running) => attempts::timing(api, &running.id)?,
        None => None,
    };
    Ok(Drills {
        running,
        timing,
        reports,
        schedule: schedule::current(api)?,
    })
}

async fn start(
    State(api): State<Api>,
    caller: Caller,
    Query(DrillQuery { force }): Query<DrillQuery>,
    Body(request): Body<DrillRequest>,
) -> ApiResult<DrillStarted> {
    let plan = make_plan(&api, &request, force).await?;
    let failed: Vec<String> = plan
        .failed()
        .map(|check| format!("check {:?} failed: {}", check.what, check.detail))
        .collect();
    if !failed.is_empty() {
        return Err(ApiError::conflict(failed.join("; "), HINT));
    }
    let own_region = api.metadata.identity().region();
    if plan.scenario.partitions_region() && own_region.as_str() == plan.region {
        let message = format!("this node is in {own_region}, which the drill would isolate");
        let next_step = "start the drill through another region";
        return Err(ApiError::conflict(message, next_step));
    }
    let id = new_drill_id();
    let duration = Duration::from_secs(request.seconds) + RECOVERY_TIME;
    let start = Command::StartMaintenance(pb::StartMaintenance {
        region: plan.region.clone(),
        id: id.clone(),
        what: describe(&plan),
        actor: caller.actor(),
        for_ms: milliseconds(duration),
        // The region stays in service until the client requests the outage.
        aside: pb::Aside::Not.into(),
    });
    let detail = format!("{} for {} s", describe(&plan), request.seconds);
    caller
        .commit("drill-start", &plan.region, detail, start)
        .await?;
    if let Err(error) = attempts::record_start(&api, &caller, &id, &plan).await {
        // If this request fails too, the drill expires.
        let _ = finish(&api, &caller, &id, None, "drill-abort").await;
        return Err(error);
    }
    Ok(Json(DrillStarted { id, plan }))
}

/// Returns the running drill, or fails with 404 if it does not have this ID.
fn drill(api: &Api, id: &str) -> Result<Maintenance, ApiError> {
    running(api)?
        .filter(|current| current.id == id)
        .ok_or_else(|| ApiError::unknown(format!("drill {id:?} is not running"), HINT))
}

/// Starts or ends the outage in scenarios that act through the replicated state: the region gives
/// up leadership or fails its health checks.
async fn set_suspended_duties(
    api: &Api,
    caller: &Caller,
    drill: &Maintenance,
    is_outage: bool,
) -> Result<(), ApiError> {
    let suspended_duties = match Scenario::from_name(&drill.what) {
        Some(scenario) if is_outage => scenario.suspended_duties(),
        _ => pb::Aside::Not,
    };
    let Some((current, left_ms)) = api.metadata.view().maintenance()? else {
        return Ok(());
    };
    if current.id != drill.id || current.aside() == suspended_duties {
        return Ok(());
    }
    let change = Command::StartMaintenance(pb::StartMaintenance {
        region: current.region.clone(),
        id: current.id,
        what: current.what,
        actor: current.actor,
        for_ms: left_ms,
        aside: suspended_duties.into(),
    });
    let detail = if is_outage {
        "outage started"
    } else {
        "outage ended"
    };
    caller
        .commit("drill-go-on", &current.region, detail, change)
        .await?;
    Ok(())
}

/// Starts or renews the drill's outage if `away` is set. Otherwise ends the outage while the drill
/// continues.
async fn set_outage(
    State(api): State<Api>,
    caller: Caller,
    Path(id): Path<String>,
    Body(request): Body<GoOn>,
) -> ApiResult<GoOn> {
    let drill = drill(&api, &id)?;
    let duration = if request.away {
        FAULT_LEASE
    } else {
        Duration::ZERO
    };
    set_fault(&api, &drill, duration).await?;
    set_suspended_duties(&api, &caller, &drill, request.away).await?;
    Ok(Json(request))
}

async fn abort(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<ScenariosQuery>,
    Path(id): Path<String>,
) -> ApiResult<Drills> {
    finish(&api, &caller, &id, None, "drill-abort").await?;
    // The drill is already recorded as aborted, so a failure loses only the caller's name.
    let _ = attempts::record_abort(&api, &caller, &id).await;
    Ok(Json(drills(&api, query)?))
}

async fn report(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<ScenariosQuery>,
    Path(id): Path<String>,
    Body(mut report): Body<DrillReport>,
) -> ApiResult<Drills> {
    report.unfinished = None;
    attempts::attribute(&api, &caller, &mut report)?;
    finish(&api, &caller, &id, Some(&report), "drill-report").await?;
    Ok(Json(drills(&api, query)?))
}

async fn finish(
    api: &Api,
    caller: &Caller,
    id: &str,
    report: Option<&DrillReport>,
    action: &str,
) -> Result<(), ApiError> {
    let drill = drill(api, id)?;
    // If this request fails, the fault ends when its lease expires.
    let _ = set_fault(api, &drill, Duration::ZERO).await;
    end(caller, &drill, report, action).await?;
    Ok(())
}
