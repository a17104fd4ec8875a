//! Routes that preview, start, pause and resume garbage collection.
//!
//! Each region selects the blobs to delete by itself. A request can only waive the grace and link periods.
//!
//! In the API and peer messages, `things` are unreferenced blobs, `goes` totals those that would be
//! deleted, `stays` gives the reason for keeping a blob, and `obstacle` is why collection is
//! blocked.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures_util::future::join_all;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, QueryParams, Route, data_nodes, parse_optional, parse_query,
    route,
};
use crate::api::endpoints::{
    GcPlanQuery, GetGcProgress, PauseGc, PlanGc, PlanGcNow, ResumeGc, StartGc, StartGcNow,
};
use crate::api::types::{
    GarbageCount, GarbagePause, GarbagePaused, GarbagePlan, GarbageReport, GarbageRun, GarbageRuns,
    GarbageStays, GarbageThing, RegionGarbage,
};
use crate::audit::Outcome;
use crate::model::oci::Digest;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::space::EarlyCount;
use crate::model::topology::{NodeId, RegionName};
use crate::state::query::NodeInfo;

pub fn routes() -> Vec<Route> {
    vec![
        route::<PlanGc, _>(plan),
        route::<GetGcProgress, _>(progress),
        route::<StartGc, _>(run),
        route::<PlanGcNow, _>(plan_now),
        route::<StartGcNow, _>(run_now),
        route::<PauseGc, _>(pause),
        route::<ResumeGc, _>(resume),
    ]
}

const HINT: &str = "see `roadstead gc plan --help`";
/// Long enough for a region to examine all of its blobs.
const PLAN_TIMEOUT: Duration = Duration::from_secs(600);
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_PAGE_SIZE: u32 = 100;
const MAX_PAGE_SIZE: u32 = 1000;
/// Remaining times from this value up mean "unknown". A node reports them until the Raft log has
/// recorded its latest start, because it keeps every blob until then.
const UNKNOWN_TIME_MS: u64 = 1 << 52;

/// Converts an empty protobuf string to `None`.
fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

fn current_pause(api: &Api) -> Result<Option<GarbagePause>, ApiError> {
    let pause = api.metadata.view().collection_pause()?;
    Ok(pause.map(|pause| GarbagePause {
        by: pause.actor,
        at_ms: pause.at_ms,
    }))
}

async fn plan(State(api): State<Api>, query: QueryParams<GcPlanQuery>) -> ApiResult<GarbageReport> {
    let query = parse_query(query, HINT)?;
    let only: Option<RegionName> = parse_optional(query.region, HINT)?;
    let after: Option<Digest> = parse_optional(query.after, HINT)?;
    if after.is_some() && only.is_none() {
        return Err(ApiError::invalid("`after` requires `region`", HINT));
    }
    let nodes = data_nodes(&api, only.as_ref())?;
    let request = peer::PlanCollectionRequest {
        after: after.map(|after| after.to_string()).unwrap_or_default(),
        limit: query.limit.unwrap_or(DEFAULT_PAGE_SIZE).min(MAX_PAGE_SIZE),
    };
    let has_totals = request.after.is_empty();
    let regions = nodes.iter().map(|node| async {
        let planned = node_plan(&api, node.id, request.clone()).await;
        region_garbage(node, planned, has_totals)
    });
    let plan = GarbagePlan {
        regions: join_all(regions).await,
        paused: current_pause(&api)?,
    };
    let volumes = nodes.iter().zip(&plan.regions).map(|(node, region)| async {
        let volume = match api.local_registry(node.id) {
            _ if !has_totals || region.error.is_some() => None,
            Some(registry) => registry.volume_use().await.ok(),
            None => api.peers.volume_use(node.id, PLAN_TIMEOUT).await.ok(),
        };
        Some((region.node.clone(), volume?))
    });
    let volumes = join_all(volumes).await.into_iter().flatten().collect();
    Ok(Json(GarbageReport { plan, volumes }))
}

async fn plan_now(State(api): State<Api>) -> ApiResult<GarbagePlan> {
    let nodes = data_nodes(&api, None)?;
    let regions = nodes.iter().map(|node| async {
        let plan = match api.local_registry(node.id) {
            Some(registry) => registry
                .gc()
                .plan_early()
                .await
                .map_err(|error| error.to_string()),
            None => api
                .peers
                .plan_early_collection(node.id, PLAN_TIMEOUT)
                .await
                .map_err(|error| error.to_string()),
        };
        let count = |it: EarlyCount| peer::GarbageCount {
            stays: it.stays,
            blobs: it.blobs,
            bytes: it.bytes,
        };
        let plan = plan.map(|plan| peer::PlanCollectionResponse {
            obstacle: plan.obstacle,
            counts: plan.counts.into_iter().map(count).collect(),
            ..Default::default()
        });
        region_garbage(node, plan, true)
    });
    Ok(Json(GarbagePlan {
        regions: join_all(regions).await,
        paused: current_pause(&api)?,
    }))
}

/// Gets the collection plan of one node, which may be this node.
async fn node_plan(
    api: &Api,
    node: NodeId,
    request: peer::PlanCollectionRequest,
) -> Result<peer::PlanCollectionResponse, String> {
    if let Some(registry) = api.local_registry(node) {
        let after = request.after.parse().ok();
        let plan = registry.gc().plan(after.as_ref(), request.limit as usize);
        return plan.await.map_err(|error| error.to_string());
    }
    let plan = api.peers.plan_collection(node, request, PLAN_TIMEOUT).await;
    plan.map_err(|error| error.to_string())
}

/// Converts a node's plan to its API form. Only the first page has totals.
fn region_garbage(
    node: &NodeInfo,
    planned: Result<peer::PlanCollectionResponse, String>,
    has_totals: bool,
) -> RegionGarbage {
    let mut region = RegionGarbage {
        name: node.region.to_string(),
        node: node.id.to_string(),
        ..RegionGarbage::default()
    };
    let plan = match planned {
        Ok(plan) => plan,
        Err(error) => {
            region.error = Some(error);
            return region;
        }
    };
    region.obstacle = non_empty(plan.obstacle);
    region.grace_seconds = Some(plan.grace_ms / 1000);
    region.goes = has_totals.then(GarbageCount::default);
    for count in plan.counts {
        let (blobs, bytes) = (count.blobs, count.bytes);
        match non_empty(count.stays) {
            None => region.goes = Some(GarbageCount { blobs, bytes }),
            Some(reason) => region.stays.push(GarbageStays {
                why: reason,
                blobs,
                bytes,
            }),
        }
    }
    region.things = plan.things.into_iter().map(describe_blob).collect();
    region.more = plan.more;
    region
}

fn describe_blob(blob: peer::GarbageThing) -> GarbageThing {
    let keep_reason = non_empty(blob.stays);
    let left = Some(blob.left_ms).filter(|left| keep_reason.is_some() && *left < UNKNOWN_TIME_MS);
    GarbageThing {
        digest: blob.digest,
        size: blob.size,
        stays: keep_reason,
        seconds_left: left.map(|left| left.div_ceil(1000)),
        repository: non_empty(blob.repository),
    }
}

async fn progress(State(api): State<Api>) -> ApiResult<GarbageRuns> {
    Ok(Json(query_regions(&api, Start::Nothing).await?))
}

#[derive(Clone, Copy, PartialEq)]
enum Start {
    Nothing,
    Pass,
    EarlyPass,
}

async fn run_now(State(api): State<Api>, caller: Caller) -> ApiResult<GarbageRuns> {
    start(&api, &caller, Start::EarlyPass, "gc-run-now").await
}

async fn run(State(api): State<Api>, caller: Caller) -> ApiResult<GarbageRuns> {
    start(&api, &caller, Start::Pass, "gc-run").await
}

async fn start(
    api: &Api,
    caller: &Caller,
    pass: Start,
    action: &'static str,
) -> ApiResult<GarbageRuns> {
    let started = caller
        .audit_if_canceled(action, "", query_regions(api, pass))
        .await?;
    let running = started
        .regions
        .iter()
        .filter(|region| region.error.is_none());
    let running: Vec<&str> = running.map(|region| region.name.as_str()).collect();
    caller.audit(caller.event(action, running.join(" "), Outcome::Done));
    Ok(Json(started))
}

/// Gets the progress of every data node, after starting `pass` on each.
async fn query_regions(api: &Api, pass: Start) -> Result<GarbageRuns, ApiError> {
    let nodes = data_nodes(api, None)?;
    let regions = nodes.iter().map(|node| async move {
        if pass == Start::EarlyPass {
            if let Some(registry) = api.local_registry(node.id) {
                registry.gc().start_early();
            } else if let Err(error) = api
                .peers
                .start_early_collection(node.id, PEER_TIMEOUT)
                .await
            {
                return region_run(node, Err(error.to_string()));
            }
        }
        let start = pass == Start::Pass;
        let response = match api.local_registry(node.id) {
            Some(registry) => Ok(registry.gc().progress(start)),
            None => {
                let request = peer::CollectionRequest { start };
                api.peers.collection(node.id, request, PEER_TIMEOUT).await
            }
        };
        region_run(node, response.map_err(|error| error.to_string()))
    });
    Ok(GarbageRuns {
        regions: join_all(regions).await,
    })
}

/// Converts a node's progress to its API form. `awaited` and `ended` are pass numbers: the pass
/// that covers this request, and the last finished one. They restart with each `boot` of the node.
fn region_run(node: &NodeInfo, response: Result<peer::CollectionResponse, String>) -> GarbageRun {
    let (response, error) = match response {
        Ok(response) => (response, None),
        Err(error) => (peer::CollectionResponse::default(), Some(error)),
    };
    GarbageRun {
        name: node.region.to_string(),
        node: node.id.to_string(),
        error,
        boot: response.boot,
        awaited: response.awaited,
        ended: response.ended,
        percent: response.percent,
        looked_at: response.looked_at,
        blobs: response.blobs,
        bytes: response.bytes,
        obstacle: non_empty(response.obstacle),
    }
}

async fn pause(State(api): State<Api>, caller: Caller) -> ApiResult<GarbagePaused> {
    set_paused(&api, &caller, true).await
}

async fn resume(State(api): State<Api>, caller: Caller) -> ApiResult<GarbagePaused> {
    set_paused(&api, &caller, false).await
}

async fn set_paused(api: &Api, caller: &Caller, is_paused: bool) -> ApiResult<GarbagePaused> {
    let action = if is_paused { "gc-pause" } else { "gc-resume" };
    let command = Command::PauseCollection(pb::PauseCollection {
        paused: is_paused,
        actor: caller.actor(),
        at_ms: caller.now_ms(),
    });
    caller.commit(action, "", "", command).await?;
    Ok(Json(GarbagePaused {
        paused: current_pause(api)?,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::topology::Role;

    #[test]
    fn unreachable_region_has_no_totals() {
        let node = NodeInfo::new(NodeId(1), "r1".parse().unwrap(), "", Role::Voter);
        let unreachable = region_garbage(&node, Err("out of reach".to_owned()), true);
        assert_eq!((unreachable.goes, unreachable.grace_seconds), (None, None));
        let count = |stays: &str, blobs| peer::GarbageCount {
            stays: stays.to_owned(),
            blobs,
            bytes: 10 * blobs,
        };
        let plan = peer::PlanCollectionResponse {
            grace_ms: 86_400_000,
            counts: vec![count("", 3), count("grace", 2)],
            things: vec![peer::GarbageThing {
                digest: "sha256:ab".to_owned(),
                stays: "receipt".to_owned(),
                left_ms: u64::MAX,
                ..Default::default()
            }],
            ..Default::default()
        };
        let empty = region_garbage(&node, Ok(Default::default()), true);
        assert_eq!(empty.goes, Some(GarbageCount::default()));
        let region = region_garbage(&node, Ok(plan), true);
        let deletable = GarbageCount {
            blobs: 3,
            bytes: 30,
        };
        assert_eq!(
            (region.goes, region.grace_seconds),
            (Some(deletable), Some(86_400))
        );
        assert_eq!(
            (region.stays[0].why.as_str(), region.stays[0].blobs),
            ("grace", 2)
        );
        assert_eq!(region.things[0].seconds_left, None, "the time is unknown");
    }
}
