//! Routes that make a learner *remote*, and undo that. Writes do not wait for a remote learner, and
//! it caches blobs without counting as a replica.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{Api, ApiError, ApiResult, Caller, Route, gather, route};
use crate::api::admin::regions::node::{arbiter_setup, has_on_unmet, member_node};
use crate::api::admin::regions::tolerance::{ArbiterSetup, tolerance};
use crate::api::endpoints::{SetRemote, UnsetRemote};
use crate::api::types::RegionChanged;
use crate::model::policy::{Prefix, required_copies};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::topology::Role;
use crate::state::View;
use crate::state::machine::members::node_info::REMOTE_GRACE_MS;
use crate::state::query::NodeInfo;
use crate::util::budget::Budget;

const ACTION: &str = "region-remote";

pub fn routes() -> Vec<Route> {
    vec![route::<SetRemote, _>(set), route::<UnsetRemote, _>(unset)]
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<RegionChanged> {
    let (node, before) = (
        member_node(&api, &name)?,
        api.metadata.view().data_regions()?,
    );
    refuse_if_leaving(&node)?;
    let inputs = gather(&api, true).await?;
    let change = inputs.change_of(&name, None);
    let reason = inputs.quorum_lost_by(&change).or_else(|| {
        let prefixes = inputs.pushes_stopped_by(&inputs.evaluate().regions, &[change])?;
        Some(format!(
            "pushes to {prefixes} would stop without the replicas of {name}"
        ))
    });
    if let Some(reason) = reason.filter(|_| !node.is_remote() && node.role == Role::Learner) {
        let hint =
            "nothing was changed; try again when `roadstead status` shows that all regions are up";
        return Err(ApiError::conflict(reason, hint));
    }
    let drain = Command::Drain(pb::Drain {
        node: node.id.0,
        grace_ms: REMOTE_GRACE_MS,
    });
    caller.commit(ACTION, &name, "on", drain).await?;
    let mut response = changed(&api, name, before, &ArbiterSetup::of(&inputs))?;
    response
        .0
        .tolerance
        .warnings
        .extend(inputs.warm_warning(node.region.as_str()));
    Ok(response)
}

async fn unset(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<RegionChanged> {
    let before = api
        .metadata
        .confirm(Budget::default(), View::data_regions)
        .await?;
    let node = member_node(&api, &name)?;
    refuse_if_leaving(&node)?;
    let arbiter = arbiter_setup(&api).await?;
    let resume = Command::Resume(pb::Resume { node: node.id.0 });
    caller.commit(ACTION, &name, "off", resume).await?;
    changed(&api, name, before, &arbiter)
}

fn refuse_if_leaving(node: &NodeInfo) -> Result<(), ApiError> {
    if node.is_leaving() {
        let hint = "to cancel the drain, run `roadstead region resume`";
        return Err(ApiError::conflict(
            format!("region {} is draining", node.region),
            hint,
        ));
    }
    Ok(())
}

/// Describes the effect of the change. `before` is the previous number of regions with replicas.
fn changed(
    api: &Api,
    region: String,
    before: usize,
    arbiter: &ArbiterSetup,
) -> ApiResult<RegionChanged> {
    let (view, role) = (
        api.metadata.view(),
        member_node(api, &region)?.target_role(),
    );
    let (mut tolerance, after) = (
        tolerance(
            &view.nodes()?,
            &region,
            Some(role),
            arbiter,
            has_on_unmet(api)?,
        ),
        view.data_regions()?,
    );
    (tolerance.data_regions.before, tolerance.data_regions.after) = (before as u64, after as u64);
    let policy = view.policy(&Prefix::All)?;
    let required = required_copies(policy.copies.value).max(policy.ack.value);
    if after < before && after < required as usize {
        tolerance.warnings.push(format!(
            "only {after} region(s) store replicas now, so a push needs {} and each blob has at \
             most {after}",
            view.needed_under(&Prefix::All)?
        ));
    }
    Ok(Json(RegionChanged { region, tolerance }))
}
