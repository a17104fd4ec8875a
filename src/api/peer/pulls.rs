//! The HTTP endpoint from which a member reads this node's pull records.

use axum::extract::State;
use axum::routing::post;
use axum::{Extension, Json, Router};
use http::StatusCode;

use crate::api::peer::gate::Caller;
use crate::model::pulls::{NodePulls, PullQuery};
use crate::registry::Registry;

pub fn routes(registry: Registry) -> Router {
    Router::new()
        .route("/pulls", post(read))
        .with_state(registry)
}

async fn read(
    State(registry): State<Registry>,
    Extension(Caller(caller)): Extension<Caller>,
    Json(query): Json<PullQuery>,
) -> Result<Json<NodePulls>, (StatusCode, String)> {
    // The gate also admits nodes that are joining.
    if !matches!(registry.metadata().view().node(caller), Ok(Some(_))) {
        return Err((
            StatusCode::FORBIDDEN,
            format!("node {caller} is not a member"),
        ));
    }
    let pulls = registry.pull_records().query(query).await;
    pulls
        .map(Json)
        .map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}
