//! Starts the migration of a region's blobs to a bucket, or back to its disk.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, State};

use crate::api::admin::call::{Api, ApiError, ApiResult, Body, Caller, Route, route, unavailable};
use crate::api::admin::regions::node::member_node;
use crate::api::endpoints::MoveBlobs;
use crate::api::types::{StoreQuery, StoreRequest};
use crate::audit::Outcome;
use crate::model::proto::peer::v1::MoveBlobsRequest;
use crate::net::peers::PeerError;

const ACTION: &str = "region-move-blobs";

pub fn routes() -> Vec<Route> {
    vec![route::<MoveBlobs, _>(set)]
}

/// The target node checks the bucket before it responds.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);
const HINT: &str = "see docs/install/object-storage.md for the object storage requirements";

/// Responds once the migration has started. The cluster status reports its progress.
async fn set(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Query(StoreQuery { force }): Query<StoreQuery>,
    Body(request): Body<StoreRequest>,
) -> ApiResult<StoreRequest> {
    let node = member_node(&api, &name)?;
    if !node.keeps_blobs() {
        return Err(ApiError::conflict(
            format!("region {name} does not store blobs"),
            HINT,
        ));
    }
    let result = match api.local_registry(node.id) {
        Some(registry) => {
            let started = registry.storage().request_move(&request.to, force);
            match registry.blob_volume().guard(started).await {
                Ok(result) => result.map_err(|reason| ApiError::conflict(reason, HINT)),
                Err(stalled) => Err(unavailable(&stalled.to_string())),
            }
        }
        None => {
            let to = request.to.clone();
            let response = api
                .peers
                .move_blobs(node.id, MoveBlobsRequest { to, force }, PEER_TIMEOUT)
                .await;
            response.map(drop).map_err(|error| match error {
                PeerError::Refused(_, reason) => ApiError::conflict(reason, HINT),
                error => unavailable(&error.to_string()),
            })
        }
    };
    let outcome = if result.is_ok() {
        Outcome::Done
    } else {
        Outcome::Failed
    };
    // A refused URL may contain credentials.
    let to = if result.is_err() && request.to.contains(['@', '?']) {
        "[redacted]"
    } else {
        request.to.as_str()
    };
    let detail = format!("{to}{}", if force { ", forced" } else { "" });
    caller.audit(caller.event(ACTION, &name, outcome).with_detail(&detail));
    result?;
    Ok(Json(request))
}
