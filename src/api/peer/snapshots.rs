//! The HTTP endpoint from which a member downloads a snapshot to replace its own.

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::IntoResponse;
use axum::routing::get;
use futures_util::StreamExt;
use http::StatusCode;

use crate::api::peer::gate::Caller;
use crate::consensus::Metadata;
use crate::net::peers::snapshots::{SNAPSHOT_HEADER, SnapshotQuery};

pub fn routes(metadata: Metadata) -> Router {
    Router::new()
        .route("/snapshot", get(read))
        .with_state(metadata)
}

async fn read(
    State(metadata): State<Metadata>,
    axum::Extension(Caller(caller)): axum::Extension<Caller>,
    Query(query): Query<SnapshotQuery>,
) -> Result<impl IntoResponse, (StatusCode, String)> {
    // The snapshot contains the cluster's secrets, and the gate also admits nodes that are joining.
    if !matches!(metadata.view().node(caller), Ok(Some(_))) {
        return Err((
            StatusCode::FORBIDDEN,
            format!("node {caller} is not a member"),
        ));
    }
    let download = metadata.send_snapshot(caller, &query).await;
    let (file, chunks) =
        download.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    Ok((
        [(SNAPSHOT_HEADER, file)],
        Body::from_stream(chunks.map(std::io::Result::Ok)),
    ))
}
