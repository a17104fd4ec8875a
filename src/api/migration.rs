//! Rejects clients while the cluster's data is not migrated. Logins and pull policies would
//! otherwise be evaluated on records that lack what this release relies on.

use axum::Json;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use serde_json::json;

use crate::consensus::Metadata;

/// Returns a 503 with `reason`, in the error format of the API that `path` belongs to.
pub(crate) fn rejection(path: &str, reason: &str) -> Response {
    let body = if path.starts_with("/api/") {
        let next = "see docs/operate/upgrades.md#upgrade-from-an-older-release";
        json!({"error": {"code": "UNAVAILABLE", "message": reason, "next": next}})
    } else {
        json!({"errors": [{"code": "UNAVAILABLE", "message": reason}]})
    };
    let headers = [(header::RETRY_AFTER, "5")];
    (StatusCode::SERVICE_UNAVAILABLE, headers, Json(body)).into_response()
}

/// Makes `routes` reject every request until the migration is complete.
pub(crate) fn guard(routes: axum::Router, metadata: Metadata) -> axum::Router {
    let check =
        async |State(metadata): State<Metadata>, request: Request, next: Next| match metadata
            .check_migrated()
        {
            Ok(()) => next.run(request).await,
            Err(reason) => rejection(request.uri().path(), &reason),
        };
    routes.layer(axum::middleware::from_fn_with_state(metadata, check))
}
