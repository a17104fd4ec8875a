//! Routes that configure and test vulnerability scanners.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::request::Parts;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, Route, node_statuses, route,
};
use crate::api::admin::configuration::{Edit, respond};
use crate::api::endpoints;
use crate::api::types;
use crate::api::types::{Changed, ScannerRequest, ScannerStatus, ScannerTest, Scanners};
use crate::api::types::{ScannerSpec, WithEffects};
use crate::jobs::scanning;
use crate::model::proto::peer::v1 as peer;
use crate::model::scanner::Scanner;
use crate::state::View;

const HINT: &str = "see `roadstead scanner add --help` for the available settings";

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListScanners, _>(list),
        route::<endpoints::GetScanner, _>(show),
        route::<endpoints::PutScanner, _>(set),
        route::<endpoints::DeleteScanner, _>(remove),
        route::<endpoints::TestScanner, _>(test),
    ]
}

/// Returns the status of each scanner from the node that runs the scans.
async fn statuses(api: &Api) -> Result<Vec<peer::ScannerStatus>, ApiError> {
    let nodes = api.metadata.view().nodes()?.into_iter();
    let nodes = nodes.map(|node| node.id);
    let nodes: Vec<_> = nodes
        .filter(|node| api.peers.may_be_reachable(*node))
        .collect();
    let reports = node_statuses(api, &nodes).await?.into_values();
    Ok(reports.flat_map(|node| node.scanners).collect())
}

fn describe_scanner(scanner: Scanner, statuses: &[peer::ScannerStatus]) -> types::Scanner {
    let status = statuses.iter().find(|status| status.name == scanner.name);
    let settings = scanner.settings;
    types::Scanner {
        name: scanner.name,
        url: settings.url,
        prefix: settings.prefix,
        registry: settings.registry,
        account: Some(settings.account).filter(|account| !account.is_empty()),
        has_ca: !settings.ca.is_empty(),
        registry_fixed: settings.registry_fixed,
        status: status.map(|status| ScannerStatus {
            reachable: status.reachable,
            failing: status.failing,
            queued: status.queued,
            failed: status.failed,
            last_error: Some(status.last_error.clone()).filter(|error| !error.is_empty()),
            last_error_at_ms: Some(status.last_error_at_ms).filter(|at_ms| *at_ms > 0),
            old_database_at_ms: Some(status.old_database_at_ms).filter(|at_ms| *at_ms > 0),
        }),
    }
}

fn find(view: &View, name: &str) -> Result<Scanner, ApiError> {
    let mut stored = view.scanners()?.into_iter();
    stored.find(|scanner| scanner.name == name).ok_or_else(|| {
        let hint = "list the scanners with `roadstead scanner list`";
        ApiError::unknown(format!("scanner {name:?} does not exist"), hint)
    })
}

async fn list(State(api): State<Api>) -> ApiResult<Scanners> {
    let stored = api.metadata.view().scanners()?.into_iter();
    let statuses = statuses(&api).await?;
    let scanners = stored
        .map(|scanner| describe_scanner(scanner, &statuses))
        .collect();
    Ok(Json(Scanners { scanners }))
}

async fn show(State(api): State<Api>, Path(name): Path<String>) -> ApiResult<types::Scanner> {
    let scanner = find(&api.metadata.view(), &name)?;
    Ok(Json(describe_scanner(scanner, &statuses(&api).await?)))
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    parts: Parts,
    Body(request): Body<ScannerRequest>,
) -> ApiResult<WithEffects<types::Scanner>> {
    let mut edit = Edit::<ScannerSpec>::open(&api, &caller, &name, Some(&parts))?;
    edit.update(request);
    let checked = edit.check(&api, HINT).await?;
    let settings = &checked.record.settings;
    let detail = format!("URL {}, prefix {}", settings.url, settings.prefix);
    let effects = checked.commit(&api, &caller, &detail).await?;
    respond(
        describe_scanner(find(&api.metadata.view(), &name)?, &[]),
        effects,
    )
}

async fn remove(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<WithEffects<Changed>> {
    find(&api.metadata.view(), &name)?;
    let edit = Edit::<ScannerSpec>::open(&api, &caller, &name, None)?;
    let (index, effects) = edit.remove(&api, &caller).await?;
    respond(Changed { name, index }, effects)
}

async fn test(State(api): State<Api>, Path(name): Path<String>) -> ApiResult<ScannerTest> {
    let stored = find(&api.metadata.view(), &name)?;
    let result = scanning::test_connection(&stored).await;
    let (scanner, why) = (result.clone().ok(), result.err());
    Ok(Json(ScannerTest { name, scanner, why }))
}
