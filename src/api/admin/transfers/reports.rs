//! Progress reports of `import` and `export`, the CLI commands that copy images between registries.
//!
//! A report's stored name ends with its author, so an account can replace only its own reports.

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, QueryParams, Route, parse_query, route, unavailable,
};
use crate::api::endpoints;
use crate::api::types::{NewTransfer, Transfer, TransferQuery, Transfers};
use crate::consensus::WriteError;
use crate::jobs::replication::{StoredReport, command_status, command_statuses, rule_status};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::state::machine::MAX_TRANSFER_NAME_BYTES;
use crate::util::budget::Budget;

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListTransfers, _>(list),
        route::<endpoints::ReportTransfer, _>(record_progress),
        route::<endpoints::DismissTransfer, _>(dismiss),
    ]
}

/// Returns the suffix for an author's reports. Account names contain no spaces, so one account's
/// suffix never ends with another's.
fn author_suffix(author: &str) -> String {
    format!(" (by {author})")
}

/// Appends the author to `name`, and shortens `name` if the result would be too long.
fn stored_name(name: &str, author: &str) -> String {
    let suffix = author_suffix(author);
    let mut stored = name.to_owned();
    while !stored.is_empty() && stored.len() + suffix.len() > MAX_TRANSFER_NAME_BYTES {
        stored.pop();
    }
    stored + &suffix
}

fn is_visible(transfer: &Transfer, caller: &Caller) -> bool {
    caller.is_global_admin() || transfer.by == caller.principal.as_str()
}

async fn list(State(api): State<Api>, caller: Caller) -> ApiResult<Transfers> {
    let (view, now_ms) = (api.metadata.view(), caller.now_ms());
    let mut transfers = command_statuses(&view, now_ms)?;
    for (name, rule) in view.replication_rules()? {
        transfers.push(rule_status(&name, &rule, now_ms));
    }
    transfers.retain(|transfer| is_visible(transfer, &caller));
    Ok(Json(Transfers { transfers }))
}

/// Replaces the matching reports with empty ones, which are never listed and are evicted first.
async fn dismiss(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<TransferQuery>,
) -> ApiResult<Transfers> {
    let wanted = parse_query(query, "name the transfer with `?name=`")?.name;
    let stored = api.metadata.view().transfers()?;
    let mut transfers = Vec::new();
    for (name, record) in stored {
        let status = command_status(&name, &record, caller.now_ms());
        let status = status.filter(|status| status.name == wanted && is_visible(status, &caller));
        let Some(status) = status else { continue };
        let record = Some(pb::TransferRecord {
            actor: record.actor,
            ..pb::TransferRecord::default()
        });
        let command = Command::NoteTransfer(pb::NoteTransfer { name, record });
        caller
            .commit("transfer-dismiss", &wanted, &status.by, command)
            .await?;
        transfers.push(status);
    }
    Ok(Json(Transfers { transfers }))
}

async fn record_progress(
    State(api): State<Api>,
    caller: Caller,
    Body(request): Body<NewTransfer>,
) -> ApiResult<Transfer> {
    let invalid = |error: serde_json::Error| {
        ApiError::invalid(
            error,
            "send the report in the format that `GET /api/v1/transfers` returns",
        )
    };
    let (at_ms, author) = (caller.now_ms(), caller.principal.as_str().to_owned());
    if !(1..=MAX_TRANSFER_NAME_BYTES).contains(&request.name.len()) {
        let message = format!("the transfer name must have 1 to {MAX_TRANSFER_NAME_BYTES} bytes");
        return Err(ApiError::invalid(
            message,
            "use a name such as `import HOST`",
        ));
    }
    let name = stored_name(&request.name, &author);
    let view = api.metadata.view();
    let previous = view.transfers()?.into_iter().find(|(old, _)| *old == name);
    let previous = previous.and_then(|(_, record)| command_status(&name, &record, at_ms));
    let previous = previous.unwrap_or_default();
    let stored = StoredReport {
        report: request.report,
        has_failed: previous.has_failed,
        last_success_ms: previous.last_success_ms,
    };
    let record = pb::TransferRecord {
        at_ms,
        actor: author,
        report: serde_json::to_vec(&stored).map_err(invalid)?.into(),
    };
    let status = command_status(&name, &record, at_ms).unwrap_or_default();
    let command = pb::NoteTransfer {
        name,
        record: Some(record),
    };
    let written = api
        .metadata
        .commit(Command::NoteTransfer(command), Budget::default());
    match written.await {
        Ok(_) => {}
        Err(WriteError::Failed(error)) => return Err(error.into()),
        Err(WriteError::Refused(refused, _)) => return Err(ApiError::from_rejection(&refused)),
        Err(WriteError::NotApplied(_)) => {
            return Err(unavailable(
                "the report was not confirmed and may or may not have been saved",
            ));
        }
    }
    Ok(Json(Transfer {
        name: request.name,
        ..status
    }))
}
