//! Resolves a conflict over a region's bucket prefix in favor of this cluster.
//!
//! A marker object in the bucket names the prefix's owner. A region that finds another owner there
//! suspends deletion until an operator reclaims the prefix through this route.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, QueryParams, Route, gather, route, unavailable,
};
use crate::api::admin::regions::node::member_node;
use crate::api::endpoints::ReclaimBlobs;
use crate::api::types::{PrefixReclaimed, ReclaimQuery};
use crate::audit::Outcome;
use crate::health::StatusInputs;
use crate::model::conditions::codes;
use crate::model::proto::peer::v1::ReclaimBucketRequest;
use crate::net::peers::PeerError;

const ACTION: &str = "region-reclaim-blobs";

pub fn routes() -> Vec<Route> {
    vec![route::<ReclaimBlobs, _>(run)]
}

const PEER_TIMEOUT: Duration = Duration::from_secs(30);
const HINT: &str = "see \"Prefix ownership\" in docs/install/object-storage.md";

async fn run(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    query: QueryParams<ReclaimQuery>,
) -> ApiResult<PrefixReclaimed> {
    let node = member_node(&api, &name)?;
    if !node.keeps_blobs() {
        let reason = format!("region {name} does not store blobs");
        return Err(ApiError::conflict(reason, HINT));
    }
    let has_adopted = |inputs: StatusInputs| {
        let mut conditions = inputs.verdict().conditions;
        conditions.retain(|condition| codes::ADOPTED_BLOBS.matches(condition));
        let members = inputs.nodes.iter();
        let mut members = members.filter(|member| member.region == node.region);
        members.any(|member| {
            conditions
                .iter()
                .any(|condition| condition.concerns(member.id))
        })
    };
    // An invalid query is not a confirmation.
    if !query.is_ok_and(|query| query.delete_adopted)
        && (api.metadata.view().has_foreign_blobs(node.store)?
            || has_adopted(gather(&api, true).await?))
    {
        let reason = format!(
            "this would delete every blob that {name} has adopted from another cluster, unless an image here uses it"
        );
        return Err(ApiError::conflict(
            reason,
            "restore that cluster's backup first, or add `--delete-adopted`",
        ));
    }
    let result = match api.local_registry(node.id) {
        Some(registry) => {
            let reclaimed = registry.storage().reclaim_bucket();
            match registry.blob_volume().guard(reclaimed).await {
                Ok(Ok(result)) => result.map_err(|reason| ApiError::conflict(reason, HINT)),
                Ok(Err(error)) => Err(unavailable(&error.to_string())),
                Err(stalled) => Err(unavailable(&stalled.to_string())),
            }
        }
        None => {
            let request = ReclaimBucketRequest {};
            let response = api.peers.reclaim_bucket(node.id, request, PEER_TIMEOUT);
            response.await.map(drop).map_err(|error| match error {
                PeerError::Refused(_, reason) => ApiError::conflict(reason, HINT),
                error => unavailable(&error.to_string()),
            })
        }
    };
    let outcome = match result {
        Ok(()) => Outcome::Done,
        Err(_) => Outcome::Failed,
    };
    caller.audit(caller.event(ACTION, &name, outcome));
    result?;
    Ok(Json(PrefixReclaimed { region: name }))
}
