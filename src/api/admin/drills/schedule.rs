//! Records how often drills are meant to run, so that the cluster can report an overdue one. The
//! cluster starts no drill itself.

use std::io;

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{Api, ApiError, ApiResult, Body, Caller};
use crate::api::types::{DrillSchedule, DrillScheduleRequest};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::util::budget::Budget;

pub fn current(api: &Api) -> io::Result<Option<DrillSchedule>> {
    let schedule = api.metadata.view().drill_schedule()?;
    Ok(schedule.map(|(interval_ms, overdue_at_ms)| DrillSchedule {
        interval_seconds: interval_ms / 1000,
        overdue_at_ms,
    }))
}

pub async fn set(
    State(api): State<Api>,
    caller: Caller,
    Body(request): Body<DrillScheduleRequest>,
) -> ApiResult<Option<DrillSchedule>> {
    let hint = "set `interval_seconds` to the time between two scheduled drills";
    let validated = request.validate();
    validated.map_err(|message| ApiError::invalid(message, hint))?;
    let command = Command::ScheduleDrills(pb::ScheduleDrills {
        interval_ms: request.interval_seconds * 1000,
        at_ms: caller.now_ms(),
    });
    let detail = format!("every {} s", request.interval_seconds);
    caller.commit("drill-schedule", "", detail, command).await?;
    Ok(Json(current(&api)?))
}

/// Forgets the schedule, and returns it.
pub async fn remove(State(api): State<Api>, caller: Caller) -> ApiResult<Option<DrillSchedule>> {
    // A node with stale metadata would find no schedule, and report success.
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    let removed = current(&api)?;
    if removed.is_some() {
        let command = Command::ScheduleDrills(pb::ScheduleDrills::default());
        caller.commit("drill-unschedule", "", "", command).await?;
    }
    Ok(Json(removed))
}
