//! Lists the background jobs of the cluster.

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{Api, ApiResult, Route, node_statuses, route};
use crate::api::endpoints::ListJobs;
use crate::api::types::Jobs;
use crate::health::merge_jobs;
use crate::model::topology::NodeId;

pub fn routes() -> Vec<Route> {
    vec![route::<ListJobs, _>(list)]
}

async fn list(State(api): State<Api>) -> ApiResult<Jobs> {
    // Errors can name any repository.
    let nodes = api.metadata.view().nodes()?;
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let statuses = node_statuses(&api, &ids).await?;
    Ok(Json(merge_jobs(&nodes, &statuses, api.metadata.leader())))
}
