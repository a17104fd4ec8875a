//! Ends a new region's wait for its first fill.
//!
//! The wait is local to the region's nodes, so this needs no log entry. Standbys follow their active
//! node.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{Api, ApiError, ApiResult, Caller, Route, route};
use crate::api::admin::regions::node::member_node;
use crate::api::endpoints::EndWait;
use crate::api::types::WaitEnded;
use crate::audit::Outcome;
use crate::model::proto::peer::v1::NodeStatusRequest;
use crate::model::topology::NodeId;
use crate::net::peers::PeerError;

const ACTION: &str = "region-end-wait";
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

pub fn routes() -> Vec<Route> {
    vec![route::<EndWait, _>(end)]
}

async fn end(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<WaitEnded> {
    let active = member_node(&api, &name)?;
    let ended = end_in_region(&api, &name, active.id).await;
    match ended {
        Ok(false) => {}
        Ok(true) => caller.audit(caller.event(ACTION, &name, Outcome::Done)),
        Err(_) => caller.audit(caller.event(ACTION, &name, Outcome::Failed)),
    }
    Ok(Json(WaitEnded {
        region: name,
        was_waiting: ended?,
    }))
}

/// Ends the wait of the region's `active` node, and of this node if it is in the region. Returns
/// whether either was waiting.
async fn end_in_region(api: &Api, region: &str, active: NodeId) -> Result<bool, ApiError> {
    let mut was_waiting = false;
    if let Some(registry) = &api.registry
        && registry.region().as_str() == region
    {
        was_waiting = registry.end_first_fill().await?;
    }
    if active != api.metadata.identity().node() {
        was_waiting |= end_on_peer(api, active).await.map_err(|error| {
            ApiError::service_unavailable(
                format!("failed to end the wait of region {region}: {error}"),
                "try again, or send the command to that region with `--server` or `--data-dir`",
            )
        })?;
    }
    Ok(was_waiting)
}

async fn end_on_peer(api: &Api, node: NodeId) -> Result<bool, PeerError> {
    // A node of the previous release never waits, and would reject the call.
    let request = NodeStatusRequest::default();
    let status = api.peers.node_status(node, request, PEER_TIMEOUT).await?;
    Ok(status.first_fill.is_some() && api.peers.end_first_fill(node, PEER_TIMEOUT).await?)
}
