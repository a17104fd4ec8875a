//! Routes for legal holds, which protect an image from deletion until a date.

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, PathParam, Route, resolve_image_path, route,
};
use crate::api::admin::images::complete::ensure_complete;
use crate::api::endpoints::{ListHolds, PutHold, ReleaseHold};
use crate::api::types::{Hold, Holds, NewHold};
use crate::audit::Outcome;
use crate::model::access::Pattern;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::util::budget::Budget;

pub fn routes() -> Vec<Route> {
    vec![
        route::<ListHolds, _>(list),
        route::<PutHold, _>(set),
        route::<ReleaseHold, _>(release),
    ]
}

async fn list(State(api): State<Api>, caller: Caller) -> ApiResult<Holds> {
    let mut holds = Vec::new();
    for held in api.metadata.view().holds()? {
        if caller.is_admin_of(&Pattern::Only(held.repository.clone())) {
            holds.push(Hold {
                repository: held.repository.to_string(),
                digest: held.digest.to_string(),
                until_ms: held.record.ends_at_ms,
                by: held.record.actor,
            });
        }
    }
    Ok(Json(Holds { holds }))
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    Body(request): Body<NewHold>,
) -> ApiResult<Hold> {
    let remaining_ms = request.until_ms.saturating_sub(caller.now_ms());
    if remaining_ms == 0 {
        return Err(ApiError::invalid(
            "the hold's end date is in the past",
            "specify a future date with `--until`",
        ));
    }
    update_hold(api, caller, path, request.until_ms, remaining_ms).await
}

async fn release(State(api): State<Api>, caller: Caller, path: PathParam) -> ApiResult<Hold> {
    update_hold(api, caller, path, 0, 0).await
}

/// Sets a hold that ends `remaining_ms` from now, or releases the hold if that is 0.
///
/// `ends_at_ms` is the same end as wall-clock time. Only `*:admin` may shorten a hold.
async fn update_hold(
    api: Api,
    caller: Caller,
    path: PathParam,
    ends_at_ms: u64,
    remaining_ms: u64,
) -> ApiResult<Hold> {
    let (name, digest, _) = resolve_image_path(&api, path).await?;
    // The checks below need the latest hold.
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    let view = api.metadata.view();
    // Holds expire by log time, a replicated clock that only the leader advances.
    let until_ms = match remaining_ms {
        0 => 0,
        _ => view.log_time_ms()?.saturating_add(remaining_ms),
    };
    let extend_only = !caller.is_global_admin();
    let current = view.active_hold(&name.repository, &digest)?;
    if remaining_ms == 0 {
        let mut holds = view.holds()?;
        holds.retain(|held| held.repository == name.repository);
        let held: Vec<_> = holds.into_iter().map(|held| held.digest).collect();
        if !held.contains(&digest) {
            let repository = &name.repository;
            let hint = match held.as_slice() {
                [only] => format!("the only hold in this repository is on {repository}@{only}"),
                _ => "`roadstead hold list` shows the held digests".to_owned(),
            };
            return Err(ApiError::unknown(format!("{name} is not on hold"), &hint));
        }
    }
    if extend_only && current.is_some_and(|hold| hold.ends_at_ms > ends_at_ms) {
        caller.audit(caller.event("hold", &name, Outcome::Denied));
        return Err(ApiError::denied(
            "shortening a legal hold requires `*:admin`",
        ));
    }
    // Complete only an image from the pull-through cache (`fetched`). One that was pushed
    // incomplete can still be held: it has no other parts.
    let record = view
        .held_manifest(&name.repository, &digest)?
        .unwrap_or_default();
    if remaining_ms > 0 && record.fetched {
        ensure_complete(&api, &name, &digest).await?;
    }
    let actor = caller.actor();
    let command = Command::SetHold(pb::SetHold {
        repository: name.repository.to_string(),
        digest: digest.to_string(),
        until_ms,
        actor: actor.clone(),
        ends_at_ms,
        extend_only,
    });
    caller.commit("hold", &name, ends_at_ms, command).await?;
    Ok(Json(Hold {
        repository: name.repository.to_string(),
        digest: digest.to_string(),
        until_ms: ends_at_ms,
        by: actor,
    }))
}
