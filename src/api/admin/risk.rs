//! Reports the tags that could not be pulled if a region were lost now.
//!
//! Works even if that region or the quorum is already lost. Replicas in a region that does not
//! respond do not count.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::State;
use serde::Deserialize;

use crate::api::admin::call::{
    Access, Api, ApiError, ApiResult, QueryParams, Route, node_statuses, parse_optional,
    parse_query, serving, unpullable_in_use,
};
use crate::api::types::{RegionLoss, RegionRisk, RiskReport, UnmetPush};
use crate::model::topology::{NodeId, RegionName};
use crate::state::query::{NodeInfo, UnderReplicatedPush};
use crate::util::clock::milliseconds;

pub fn routes() -> Vec<Route> {
    vec![
        Route::get("/api/v1/risk", show, Access::GlobalAdmin("risk"))
            .summary("List the tags that could not be pulled if a region were lost now")
            .response::<RiskReport>()
            .query_param(
                "lose",
                "Region to assume lost (default: each region in turn)",
            )
            .errors(&[404]),
    ]
}

const HINT: &str = "list the regions with `roadstead status`";
/// The maximum number of tags listed per region.
const MAX_TAGS: usize = 1000;
const MAX_UNDER_REPLICATED_PUSHES: usize = 100;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RiskQuery {
    lose: Option<String>,
}

async fn show(State(api): State<Api>, query: QueryParams<RiskQuery>) -> ApiResult<RiskReport> {
    let RiskQuery { lose } = parse_query(query, HINT)?;
    let lose: Option<RegionName> = parse_optional(lose, HINT)?;
    let read = api.metadata.read(|view| view.nodes()).await?;
    let ids: Vec<NodeId> = read.value.iter().map(|node| node.id).collect();
    let serving = serving(&read.value, &node_statuses(&api, &ids).await?);
    let (mut regions, staleness_ms) = (regions(read.value), read.staleness.map(milliseconds));
    let unavailable = regions
        .iter()
        .filter(|(_, nodes)| !nodes.iter().any(|node| serving.has(*node)));
    let unavailable: Vec<String> = unavailable.map(|(name, _)| name.to_string()).collect();
    if let Some(lose) = &lose {
        regions.retain(|name, _| name == lose);
        if regions.is_empty() {
            return Err(ApiError::unknown(
                format!("region {lose} does not exist or does not store blobs"),
                HINT,
            ));
        }
    }
    let walked = api.walk(move |view| {
        let (mut losses, mut in_use) = (Vec::new(), unpullable_in_use(view, &serving)?);
        for (name, nodes) in regions {
            let risk = view.risk_while(&serving, &nodes, MAX_TAGS)?;
            let risk = RegionRisk {
                lose: name.to_string(),
                unpullable_tags: risk.tags.into_iter().collect(),
                truncated: risk.truncated,
                single_copy_blobs: risk.blobs,
                single_copy_bytes: risk.bytes,
                staleness_ms,
            };
            losses.push(RegionLoss {
                risk,
                unpullable_in_use: in_use.remove(name.as_str()),
                unavailable: Vec::from_iter(
                    unavailable
                        .iter()
                        .filter(|other| *other != name.as_str())
                        .cloned(),
                ),
            });
        }
        let pushes = view.unmet_pushes(MAX_UNDER_REPLICATED_PUSHES)?;
        Ok((losses, pushes))
    });
    let (mut regions, pushes) = walked.await?;
    if lose.is_some()
        && let Some(loss) = regions.pop()
    {
        return Ok(Json(RiskReport::One(loss)));
    }
    let unmet_pushes = pushes.into_iter().filter_map(describe_push).collect();
    Ok(Json(RiskReport::All {
        regions,
        unmet_pushes,
    }))
}

/// Describes a push that was accepted with too few replicas, or returns `None` if it now has
/// enough. `short` lists the blobs that still lack replicas.
fn describe_push(push: UnderReplicatedPush) -> Option<UnmetPush> {
    (!push.short.is_empty()).then(|| UnmetPush {
        repository: push.repository.to_string(),
        digest: push.digest.to_string(),
        blobs_short: push.short.len() as u64,
    })
}

/// Groups the IDs of the data nodes by region.
fn regions(nodes: Vec<NodeInfo>) -> BTreeMap<RegionName, BTreeSet<NodeId>> {
    let mut regions: BTreeMap<RegionName, BTreeSet<NodeId>> = BTreeMap::new();
    for node in nodes.into_iter().filter(|node| node.keeps_blobs()) {
        regions.entry(node.region).or_default().insert(node.id);
    }
    regions
}
