//! Serves the audit log of the node that handles the request. A prefix administrator gets only
//! the entries that the `delegate` policy allows.

use std::io;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;
use time::OffsetDateTime;

use crate::api::admin::accounts::audit_scope::AuditScope;
use crate::api::admin::accounts::records::HINT;
use crate::api::admin::call::{
    Access, Api, ApiError, ApiResult, Caller, QueryParams, Route, parse_query,
};
use crate::api::types::AuditEntries;
use crate::util::audit::{MAX_EVENTS, Outcome};

const ACCESS: Access = Access::Custom(
    "Requires the `*:admin` permission. If the `delegate` policy includes `audit`, a prefix \
     administrator gets the entries about the prefix.",
);

pub fn routes() -> Vec<Route> {
    vec![
        Route::get("/api/v1/audit", read, ACCESS)
            .summary("Get the audit log of the region that serves the request")
            .response::<AuditEntries>()
            .query_param(
                "since_seconds",
                "Maximum age of the events, in seconds (default: one day)",
            ),
    ]
}

const MAX_AGE_SECONDS: u64 = 100 * 366 * 24 * 3600;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AuditQuery {
    since_seconds: Option<u64>,
}

/// Returns the part of the log that the caller may read, or `None` for the whole log.
fn authorize(api: &Api, caller: &Caller) -> Result<Option<AuditScope>, ApiError> {
    if caller.is_global_admin() {
        return Ok(None);
    }
    let scope = AuditScope::new(caller.administers.clone(), api.metadata.view().policies()?);
    if scope.is_empty() {
        let reason = "requires the `*:admin` permission, or the admin permission on a prefix \
            whose audit entries are delegated";
        let event = caller.event("audit-read", "", Outcome::Denied);
        caller.audit(event.with_detail(reason));
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "DENIED",
            format!("this operation (audit-read) {reason}"),
            "a registry administrator can delegate them with `roadstead policy set PREFIX \
             delegate=audit`, or `delegate=retention,audit`",
        ));
    }
    caller.require_current_permissions()?;
    Ok(Some(scope))
}

async fn read(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<AuditQuery>,
) -> ApiResult<AuditEntries> {
    let scope = authorize(&api, &caller)?;
    let AuditQuery { since_seconds } = parse_query(query, HINT)?;
    let seconds = since_seconds.unwrap_or(24 * 3600).min(MAX_AGE_SECONDS);
    let since = OffsetDateTime::now_utc() - Duration::from_secs(seconds);
    let audit = api.login.audit().clone();
    let (view, now_ms) = (api.metadata.view(), caller.now_ms());
    let read_events = move || match scope {
        None => audit.read_selected(since, MAX_EVENTS, Some),
        Some(scope) => {
            let members = scope.members(&view, now_ms)?;
            audit.read_selected(since, MAX_EVENTS, |event| scope.select(event, &members))
        }
    };
    let read = api.tasks.spawn_blocking(read_events).await;
    let events = read.map_err(io::Error::other)??;
    let region = api.metadata.identity().region().to_string();
    Ok(Json(AuditEntries { region, events }))
}
