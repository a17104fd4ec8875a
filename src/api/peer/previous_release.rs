//! Serves the calls that release 0.8.0 makes with JSON.
//!
//! Delete this module in the next version, with `net/peers/previous_release.rs`.

use std::fmt::Display;
use std::io;

use axum::extract::State;
use axum::routing::post;
use axum::{Extension, Json, Router};
use http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::metadata::MetadataMap;

use crate::api::peer::gate::Caller;
use crate::audit::Audit;
use crate::auth::audit_query::AuditQuery;
use crate::cluster::node_status::status_extras;
use crate::cluster::repair::Repair;
use crate::consensus::Metadata;
use crate::model::pulls::PullQuery;
use crate::net::peers::previous_release::{
    AUDIT, JsonCall, JsonConnectionTests, NoFields, PLAN_EARLY_COLLECTION, PULLS, PUSH_ACTIVITY,
    START_EARLY_COLLECTION, StatusQuery, VOLUME, add_extras, extras,
};
use crate::registry::Registry;

/// Adds to the headers of a status response what the headers of its request ask for.
pub(super) async fn add_to_status_response(
    metadata: &Metadata,
    registry: Option<&Registry>,
    repair: &Repair,
    request: &MetadataMap,
    response: &mut MetadataMap,
) {
    let Some(query) = extras::<StatusQuery>(request) else {
        return;
    };
    if query.tests_connections {
        let tests = Box::pin(metadata.peers().test_connections_now(query.tests_addresses)).await;
        add_extras(response, &JsonConnectionTests::from(tests));
    } else {
        add_extras(response, &status_extras(metadata, registry, repair));
    }
}

/// Returns the JSON form of the `Members` service. A witness has no `registry`.
pub(super) fn routes(
    metadata: Metadata,
    registry: Option<Registry>,
    audit: Option<Audit>,
) -> Router {
    let mut router = Router::new();
    if let Some(audit) = audit {
        let audit_route = route(AUDIT, |audit: Audit, query: AuditQuery| query.run(audit));
        router = router.merge(audit_route.with_state((metadata.clone(), audit)));
    }
    if let Some(registry) = registry {
        router = router.merge(registry_routes().with_state((metadata, registry)));
    }
    router
}

fn registry_routes() -> Router<(Metadata, Registry)> {
    Router::new()
        .merge(route(
            PULLS,
            |registry: Registry, query: PullQuery| async move {
                registry.pull_records().query(query).await
            },
        ))
        .merge(route(
            VOLUME,
            |registry: Registry, _: NoFields| async move { registry.volume_use().await },
        ))
        .merge(route(
            PUSH_ACTIVITY,
            |registry: Registry, _: NoFields| async move {
                io::Result::Ok(registry.active_repositories())
            },
        ))
        .merge(route(
            PLAN_EARLY_COLLECTION,
            |registry: Registry, _: NoFields| async move { registry.gc().plan_early().await },
        ))
        .merge(route(
            START_EARLY_COLLECTION,
            |registry: Registry, _: NoFields| async move {
                registry.gc().start_early();
                io::Result::Ok(())
            },
        ))
}

fn route<S, B, R, F, E>(call: JsonCall, handler: fn(S, B) -> F) -> Router<(Metadata, S)>
where
    S: Clone + Send + Sync + 'static,
    B: DeserializeOwned + Send + 'static,
    R: Serialize + Send + 'static,
    F: Future<Output = Result<R, E>> + Send + 'static,
    E: Display + 'static,
{
    let serve = move |State((metadata, state)): State<(Metadata, S)>,
                      Extension(Caller(caller)): Extension<Caller>,
                      Json(body): Json<B>| async move {
        // The gate also admits nodes that are joining.
        if !matches!(metadata.view().node(caller), Ok(Some(_))) {
            return Err((
                StatusCode::FORBIDDEN,
                format!("node {caller} is not a member"),
            ));
        }
        let response = handler(state, body).await.map(Json);
        response.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
    };
    Router::new().route(call.path, post(serve))
}
