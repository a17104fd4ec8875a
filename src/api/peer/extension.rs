//! Serves the peer calls that have no gRPC method. Only members may make them.

use std::fmt::Display;

use axum::extract::State;
use axum::routing::post;
use axum::{Extension, Json, Router};
use http::StatusCode;

use crate::api::peer::gate::Caller;
use crate::model::pulls::PullQuery;
use crate::net::peers::extension::JsonCall;
use crate::registry::Registry;

pub fn routes(registry: Registry) -> Router {
    route(|registry, query: PullQuery| async move { registry.pull_records().query(query).await })
        .with_state(registry)
}

fn route<C, F, E>(handler: fn(Registry, C) -> F) -> Router<Registry>
where
    C: JsonCall,
    F: Future<Output = Result<C::Response, E>> + Send + 'static,
    E: Display + 'static,
{
    let serve = move |State(registry): State<Registry>,
                      Extension(Caller(caller)): Extension<Caller>,
                      Json(call): Json<C>| async move {
        // The gate also admits nodes that are joining.
        if !matches!(registry.metadata().view().node(caller), Ok(Some(_))) {
            return Err((
                StatusCode::FORBIDDEN,
                format!("node {caller} is not a member"),
            ));
        }
        let response = handler(registry, call).await.map(Json);
        response.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
    };
    Router::new().route(C::PATH, post(serve))
}
