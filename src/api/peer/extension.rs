//! Serves the peer calls that have no gRPC method. Only members may make them.

use std::fmt::Display;
use std::io;

use axum::extract::State;
use axum::routing::post;
use axum::{Extension, Json, Router};
use http::StatusCode;

use crate::api::peer::gate::Caller;
use crate::audit::Audit;
use crate::auth::audit_query::AuditQuery;
use crate::consensus::Metadata;
use crate::model::pulls::PullQuery;
use crate::net::peers::extension::{
    ActivityQuery, JsonCall, PlanEarlyCollection, StartEarlyCollection, VolumeQuery,
};
use crate::registry::Registry;

pub fn routes(registry: Registry) -> Router {
    route(|registry: Registry, query: PullQuery| async move { registry.pull_records().query(query).await })
        .merge(route(|registry: Registry, _: VolumeQuery| async move {
            registry.volume_use().await
        }))
        .merge(route(|registry: Registry, _: ActivityQuery| async move {
            io::Result::Ok(registry.active_repositories())
        }))
        .merge(route(|registry: Registry, _: PlanEarlyCollection| async move {
            registry.gc().plan_early().await
        }))
        .merge(route(|registry: Registry, _: StartEarlyCollection| async move {
            registry.gc().start_early();
            io::Result::Ok(())
        }))
        .with_state((registry.metadata().clone(), registry))
}

/// Returns the routes that a witness serves too.
pub(super) fn audit_routes(metadata: Metadata, audit: Audit) -> Router {
    route(|audit: Audit, query: AuditQuery| query.run(audit)).with_state((metadata, audit))
}

fn route<S, C, F, E>(handler: fn(S, C) -> F) -> Router<(Metadata, S)>
where
    S: Clone + Send + Sync + 'static,
    C: JsonCall,
    F: Future<Output = Result<C::Response, E>> + Send + 'static,
    E: Display + 'static,
{
    let serve = move |State((metadata, state)): State<(Metadata, S)>,
                      Extension(Caller(caller)): Extension<Caller>,
                      Json(call): Json<C>| async move {
        // The gate also admits nodes that are joining.
        if !matches!(metadata.view().node(caller), Ok(Some(_))) {
            return Err((
                StatusCode::FORBIDDEN,
                format!("node {caller} is not a member"),
            ));
        }
        let response = handler(state, call).await.map(Json);
        response.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
    };
    Router::new().route(C::PATH, post(serve))
}
