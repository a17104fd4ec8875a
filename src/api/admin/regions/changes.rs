//! Routes that drain, resume and remove regions and change their roles.
//!
//! Draining prepares a removal: the region's replicas are recreated elsewhere, and it stops
//! accepting pushes after a grace period.
//!
//! Each response reports the effect on failure tolerance. A change that would leave no reachable
//! quorum is rejected here, because the state machine does not know which nodes are reachable. The
//! state machine enforces all other rules.

use axum::Json;
use axum::extract::{Path, Query, State};

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, FileCheck, Route, gather, route,
};
use crate::api::admin::regions::join_tokens::revoke_all;
use crate::api::admin::regions::node::{
    HINT, arbiter_setup, has_on_unmet, member_node, unfinished_pushes,
};
use crate::api::admin::regions::remaining_files::{CHECK_IN_PROGRESS, check_remaining_files};
use crate::api::admin::regions::removal::{
    Obstacle, QUORUM_HINT, check_remaining_replicas, plan_removal, under_replication_warning,
};
use crate::api::admin::regions::tolerance::{ArbiterSetup, tolerance};
use crate::api::endpoints::{
    DrainRegion, PutRegionRole, RemoveRegion, RemoveStandby, ResumeRegion,
};
use crate::api::types::{DrainRequest, RegionChanged, RemovalQuery, RoleRequest};
use crate::health::Outage;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::topology::{NodeId, Role};
use crate::state::query::NodeInfo;

pub fn routes() -> Vec<Route> {
    vec![
        route::<RemoveStandby, _>(remove_node),
        route::<RemoveRegion, _>(remove),
        route::<DrainRegion, _>(drain),
        route::<ResumeRegion, _>(resume),
        route::<PutRegionRole, _>(set_role),
    ]
}

/// Builds the response for a region that will have `role`, or that is removed if it is `None`.
fn change_response(
    api: &Api,
    nodes: &[NodeInfo],
    region: String,
    role: Option<Role>,
    arbiter: &ArbiterSetup,
) -> ApiResult<RegionChanged> {
    let tolerance = tolerance(nodes, &region, role, arbiter, has_on_unmet(api)?);
    Ok(Json(RegionChanged { region, tolerance }))
}

async fn drain(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(request): Body<DrainRequest>,
) -> ApiResult<RegionChanged> {
    const DEFAULT_GRACE_SECONDS: u64 = 600;
    const MAX_GRACE_SECONDS: u64 = 7 * 24 * 3600;
    let node = member_node(&api, &name)?;
    let seconds = request.grace_seconds.unwrap_or(DEFAULT_GRACE_SECONDS);
    if seconds > MAX_GRACE_SECONDS {
        let message =
            format!("the grace period of {seconds} s exceeds the maximum of {MAX_GRACE_SECONDS} s");
        return Err(ApiError::invalid(message, HINT));
    }
    let drain = pb::Drain {
        node: node.id.0,
        grace_ms: seconds * 1000,
    };
    let detail = format!("grace period {seconds} s");
    let inputs = gather(&api, true).await?;
    let outage = Outage {
        is_storage_only: true,
        ..inputs.outage_of(&name)
    };
    let mut warnings = inputs.departure_warnings(&name, outage);
    warnings.extend(under_replication_warning(&api.metadata.view(), &node)?);
    if !request.dry_run {
        let drain = Command::Drain(drain);
        caller.commit("region-drain", &name, detail, drain).await?;
    } else if let Some(refused) = api.metadata.view().check_drain(&drain)? {
        return Err(ApiError::from_rejection(&refused));
    }
    let mut response = change_response(
        &api,
        &api.metadata.view().nodes()?,
        name,
        Some(node.target_role()),
        &ArbiterSetup::of(&inputs),
    )?;
    response.0.tolerance.warnings.extend(warnings);
    Ok(response)
}

async fn resume(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<RegionChanged> {
    let node = member_node(&api, &name)?;
    if node.is_remote() {
        let hint = "to make it store replicas again, run `roadstead region remote --off`";
        return Err(ApiError::conflict(
            format!("region {name} is remote, not draining"),
            hint,
        ));
    }
    let arbiter = arbiter_setup(&api).await?;
    let resume = Command::Resume(pb::Resume { node: node.id.0 });
    caller.commit("region-resume", &name, "", resume).await?;
    let nodes = api.metadata.view().nodes()?;
    change_response(&api, &nodes, name, Some(node.target_role()), &arbiter)
}

async fn set_role(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(RoleRequest { role, dry_run }): Body<RoleRequest>,
) -> ApiResult<RegionChanged> {
    let node = member_node(&api, &name)?;
    let nodes = api.metadata.view().nodes()?;
    let inputs = gather(&api, true).await?;
    if node.target_role() != role
        && let Some(reason) = inputs.quorum_lost_by(&inputs.change_of(&name, Some(role)))
    {
        return Err(ApiError::conflict(reason, QUORUM_HINT));
    }
    let set = pb::SetRole {
        node: node.id.0,
        role: pb::Role::from(role).into(),
    };
    if !dry_run {
        let set = Command::SetRole(set);
        caller.commit("region-role", &name, role, set).await?;
    } else if let Some(refused) = api.metadata.view().check_role(&set)? {
        return Err(ApiError::from_rejection(&refused));
    }
    change_response(&api, &nodes, name, Some(role), &ArbiterSetup::of(&inputs))
}

fn is_standby(node: &NodeInfo, region: &str) -> bool {
    node.region.as_str() == region && node.target_role() == Role::Standby
}

/// Returns the command that removes a standby. No data depends on a standby, so it needs no drain.
fn remove_standby_command(node: NodeId) -> Command {
    Command::Remove(pb::Remove {
        node: node.0,
        forced: false,
        // No unfinished push depends on this node.
        vouches_for_nothing: true,
    })
}

async fn remove_node(
    State(api): State<Api>,
    caller: Caller,
    Path((name, node)): Path<(String, String)>,
) -> ApiResult<RegionChanged> {
    let active = member_node(&api, &name)?;
    let nodes = api.metadata.view().nodes()?;
    let is_requested = |candidate: &&NodeInfo| {
        candidate.region == active.region && candidate.id.to_string() == node
    };
    let Some(leaving) = nodes.iter().find(is_requested) else {
        let reason = format!("region {name} has no node {node:?}");
        return Err(ApiError::unknown(
            reason,
            "list the region's nodes with `roadstead region show`",
        ));
    };
    if !is_standby(leaving, &name) {
        let reason =
            format!("node {node} is not a standby: it stores blobs or votes for region {name}");
        let hint = "stop the node, wait for failover to a standby, then remove it";
        return Err(ApiError::conflict(reason, hint));
    }
    let outage = Outage {
        nodes: [leaving.id].into(),
        ..Outage::default()
    };
    let inputs = gather(&api, true).await?;
    if let Some(reason) = inputs.link_cut_by(&outage) {
        return Err(ApiError::conflict(reason, "repair the link first"));
    }
    let remove = remove_standby_command(leaving.id);
    caller
        .commit("region-remove-node", &name, &node, remove)
        .await?;
    change_response(
        &api,
        &nodes,
        name,
        Some(active.target_role()),
        &ArbiterSetup::of(&inputs),
    )
}

/// Starts the removal of a region. The leader completes it.
async fn remove(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Query(RemovalQuery { force }): Query<RemovalQuery>,
) -> ApiResult<RegionChanged> {
    let node = member_node(&api, &name)?;
    let nodes = api.metadata.view().nodes()?;
    let inputs = gather(&api, true).await?;
    let plan = plan_removal(&api, &inputs, &inputs.evaluate(), &name, force).await?;
    // The state machine gives its own refusals, which the commit records in the audit log.
    if let Some(Obstacle::Outage(reason, hint)) = plan.obstacle {
        return Err(ApiError::conflict(reason, hint));
    }
    if !force {
        let serving = inputs.serving();
        let hint =
            "nothing was changed; `roadstead region remove` waits until the region can be removed";
        match check_remaining_files(&api, &node, &serving).await? {
            FileCheck::Passed => {}
            FileCheck::Running => {
                return Err(ApiError::service_unavailable(CHECK_IN_PROGRESS, hint));
            }
            FileCheck::Failed(reason) => return Err(ApiError::conflict(reason, hint)),
        }
        check_remaining_replicas(&api.metadata.view(), &node, &serving)?;
    }
    let unfinished = unfinished_pushes(&api, &node).await;
    let remove = Command::Remove(pb::Remove {
        node: node.id.0,
        forced: force,
        // True if the region confirmed that no unfinished push depends on it. A drain that
        // started during this request has had no check of the files, so it must not be enough.
        vouches_for_nothing: node.draining && unfinished == Some((0, 0)),
    });
    let detail = if force { "forced" } else { "" };
    caller
        .commit("region-remove", &name, detail, remove)
        .await?;
    // These steps come last, so that a refused removal leaves the region as it was. If they
    // fail, the `region-cleanup` job completes them.
    revoke_all(&api, &caller, &name).await?;
    for standby in nodes.iter().filter(|other| is_standby(other, &name)) {
        let remove = remove_standby_command(standby.id);
        caller
            .commit("region-remove", &name, standby.id, remove)
            .await?;
    }
    Ok(Json(RegionChanged {
        region: name,
        tolerance: plan.tolerance,
    }))
}
