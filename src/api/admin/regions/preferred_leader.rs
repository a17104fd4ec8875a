//! Routes that show, set and unset the region that should hold Raft leadership.

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{Api, ApiError, ApiResult, Body, Caller, Route, route};
use crate::api::endpoints::{DeletePreferredLeader, GetPreferredLeader, PutPreferredLeader};
use crate::api::types::{PreferLeader, PreferredLeader};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::topology::{RegionName, Role};

pub fn routes() -> Vec<Route> {
    vec![
        route::<GetPreferredLeader, _>(show),
        route::<PutPreferredLeader, _>(set),
        route::<DeletePreferredLeader, _>(unset),
    ]
}

const HINT: &str = "list the regions with `roadstead status`";

async fn show(State(api): State<Api>, _caller: Caller) -> ApiResult<PreferredLeader> {
    current_preference(&api)
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    Body(request): Body<PreferLeader>,
) -> ApiResult<PreferredLeader> {
    let region = request.region.parse::<RegionName>();
    let region = region.map_err(|error| ApiError::invalid(error, HINT))?;
    set_preference(&api, &caller, region.to_string()).await
}

async fn unset(State(api): State<Api>, caller: Caller) -> ApiResult<PreferredLeader> {
    set_preference(&api, &caller, String::new()).await
}

/// Sets the preferred region, or clears the preference if `region` is empty.
async fn set_preference(api: &Api, caller: &Caller, region: String) -> ApiResult<PreferredLeader> {
    let target = if region.is_empty() { "none" } else { &region }.to_owned();
    let command = Command::PreferLeader(pb::PreferLeader { region });
    caller.commit("prefer-leader", &target, "", command).await?;
    current_preference(api)
}

/// Returns the current preference, with a warning if the region is a witness or was removed.
fn current_preference(api: &Api) -> ApiResult<PreferredLeader> {
    let view = api.metadata.view();
    let region = view.preferred_region()?;
    let nodes = view.nodes()?;
    let mut warnings = Vec::new();
    if let Some(region) = &region {
        let in_region = || nodes.iter().filter(|node| node.region == *region);
        if in_region().next().is_none() {
            warnings.push(format!(
                "region {region} is no longer a member of the cluster"
            ));
        } else if in_region().all(|node| node.role == Role::Witness) {
            warnings.push(format!(
                "{region} is a witness: it can be the leader, but does not accept pushes, so \
                 every push needs an extra network hop"
            ));
        }
    }
    Ok(Json(PreferredLeader {
        region: region.map(|region| region.to_string()),
        warnings,
    }))
}
