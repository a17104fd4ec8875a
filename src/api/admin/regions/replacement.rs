//! Routes that preview and prepare the replacement of a failed region. Its removal and its new join
//! use their own routes.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, Route, active_node, node_statuses, route,
};
use crate::api::admin::regions::node::{describe_drill, unknown_region};
use crate::api::endpoints::{PrepareReplacement, PreviewReplacement};
use crate::api::types::Replacement;
use crate::cluster::enrollment::signing_ca;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::wire::Wire;
use crate::state::json_records::RegionSettings;

const ACTION: &str = "region-replace";

pub fn routes() -> Vec<Route> {
    vec![
        route::<PreviewReplacement, _>(preview),
        route::<PrepareReplacement, _>(prepare),
    ]
}

async fn preview(State(api): State<Api>, Path(name): Path<String>) -> ApiResult<Replacement> {
    Ok(Json(plan(&api, &name).await?.0))
}

async fn prepare(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<Replacement> {
    let (replacement, settings) = plan(&api, &name).await?;
    if replacement.keeps_settings {
        let region = name.clone();
        let command = if replacement.is_awaited {
            Command::AwaitRegion(pb::AwaitRegion {
                region,
                settings: settings.to_wire(),
            })
        } else {
            Command::ExpectRegion(pb::ExpectRegion {
                region,
                settings: settings.to_wire(),
            })
        };
        caller.commit(ACTION, name, settings.role, command).await?;
    }
    Ok(Json(replacement))
}

async fn plan(api: &Api, name: &str) -> Result<(Replacement, RegionSettings), ApiError> {
    api.metadata.refresh().await;
    let view = api.metadata.view();
    let mut nodes = view.nodes()?;
    nodes.retain(|node| node.region.as_str() == name);
    if let Some(reason) = describe_drill(&view, name)? {
        let hint = "end the drill with `roadstead drill abort`, and check `roadstead status` before you replace the region";
        return Err(ApiError::conflict(reason, hint));
    }
    let statuses = node_statuses(api, &Vec::from_iter(nodes.iter().map(|node| node.id))).await?;
    if let Some(node) = nodes
        .iter()
        .find(|node| statuses.contains_key(&node.id) || api.peers.is_rejected_by(node.id))
    {
        return Err(ApiError::conflict(
            format!(
                "region {name} responds at {}, so it has not failed",
                node.peer
            ),
            "check `roadstead status`; to replace the region anyway, stop its nodes first, or drain and remove it with `roadstead region remove`",
        ));
    }
    let current = active_node(api, name)?.map(|node| RegionSettings::of(&node, &nodes));
    // The drain of an interrupted replacement has already cleared the remote setting.
    let is_started = nodes.iter().any(|node| node.is_leaving()) || current.is_none();
    let settings = view
        .expected_region(name)?
        .filter(|_| is_started)
        .or(current);
    let settings = settings.ok_or_else(|| unknown_region(name))?;
    let has_tokens = signing_ca(&api.metadata)?.is_some();
    let replacement = Replacement {
        role: settings.role,
        is_member: current.is_some(),
        is_awaited: true,
        keeps_settings: true,
        needs_approval: has_tokens || view.is_region_blocked(name)? || current.is_some(),
        needs_token: has_tokens && !api.metadata.identity().is_listed(),
    };
    Ok((replacement, settings))
}
