//! Routes for the cluster status, the test of new connections and the write probe.

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{Api, ApiResult, Caller, Route, internal_error, route};
use crate::api::endpoints::{CheckConnections, GetStatus, ProbeWrites};
use crate::api::types::{ConnectionCheck, Probe, StatusReport};
use crate::health;
use crate::model::proto::state::v1 as pb;
use crate::util::budget::Budget;

pub fn routes() -> Vec<Route> {
    vec![
        route::<GetStatus, _>(status),
        route::<CheckConnections, _>(check_connections),
        route::<ProbeWrites, _>(probe),
    ]
}

async fn status(State(api): State<Api>, caller: Caller) -> ApiResult<StatusReport> {
    let status = health::report(&api.health_sources(), caller.is_global_admin()).await;
    let status =
        status.map_err(|error| internal_error("read metadata for the cluster status", &error))?;
    Ok(Json(status))
}

async fn check_connections(State(api): State<Api>) -> ApiResult<ConnectionCheck> {
    let sources = api.health_sources();
    Ok(Json(sources.check_connections_and_addresses().await?))
}

/// Commits a no-op command, which shows that the cluster accepts writes.
async fn probe(State(api): State<Api>) -> ApiResult<Probe> {
    let probe = pb::command::Body::Probe(pb::Probe {});
    let write = api
        .metadata
        .commit_ignoring_refusal(probe, Budget::default());
    let index = write.await?;
    Ok(Json(Probe { index }))
}
