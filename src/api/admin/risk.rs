//! Reports the pulls and pushes that fail now, and those that would fail if a region were lost.
//!
//! Works even if that region or the quorum is already lost. Replicas in a region that does not
//! respond do not count.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, QueryParams, Route, gather, parse_optional, parse_query, route,
    unpullable_in_use,
};
use crate::api::endpoints::{GetRisk, RiskQuery};
use crate::api::types::{AwaitedImages, Impact, RegionRisk, Risk, StoreLoss, UnmetPush};
use crate::health::Outage;
use crate::model::topology::{NodeId, RegionName, Role};
use crate::state::query::{NodeInfo, UnderReplicatedPush};
use crate::util::clock::milliseconds;

pub fn routes() -> Vec<Route> {
    vec![route::<GetRisk, _>(show)]
}

const HINT: &str = "list the regions with `roadstead status`";
/// The maximum number of tags listed per region.
const MAX_TAGS: usize = 1000;
const MAX_UNDER_REPLICATED_PUSHES: usize = 100;

async fn show(State(api): State<Api>, query: QueryParams<RiskQuery>) -> ApiResult<Risk> {
    let RiskQuery { lose } = parse_query(query, HINT)?;
    let lose: Option<RegionName> = parse_optional(lose, HINT)?;
    let read = api.metadata.full_read(|view| view.nodes()).await?;
    let inputs = gather(&api, true).await?;
    let serving = inputs.serving();
    let (mut regions, staleness_ms) = (regions(read.value), read.staleness.map(milliseconds));
    for node in inputs.awaited.iter().filter(|it| it.keeps_blobs()) {
        regions.entry(node.region.clone()).or_default();
    }
    let unavailable = regions
        .iter()
        .filter(|(_, nodes)| !nodes.iter().any(|node| serving.has(*node)));
    let unavailable: Vec<String> = unavailable.map(|(name, _)| name.to_string()).collect();
    let described = inputs.evaluate().regions;
    // A witness stores nothing, so it is listed only on request, or if pushes depend on its vote.
    for node in inputs
        .nodes
        .iter()
        .filter(|node| node.role == Role::Witness)
    {
        let outages = [inputs.outage_of(node.region.as_str())];
        if lose.is_some() || inputs.pushes_stopped_by(&described, &outages).is_some() {
            regions.entry(node.region.clone()).or_default();
        }
    }
    if let Some(lose) = &lose {
        regions.retain(|name, _| name == lose);
        if regions.is_empty() {
            return Err(ApiError::unknown(
                format!("region {lose} does not exist"),
                HINT,
            ));
        }
    }
    let metadata = api.metadata.clone();
    let walked = api.walk(move |view| {
        let mut outages = vec![Outage::default()];
        outages.extend(regions.keys().map(|name| inputs.outage_of(name.as_str())));
        let stores = inputs.shared_stores();
        outages.extend(stores.values().filter(|_| lose.is_none()).map(|users| {
            Outage {
                nodes: users
                    .iter()
                    .flat_map(|name| inputs.outage_of(name).nodes)
                    .collect(),
                is_storage_only: true,
                voters: None,
            }
        }));
        let losses = Vec::from_iter(outages.iter().map(|outage| outage.nodes.clone()));
        let mut impacts = Vec::new();
        for (outage, in_use) in outages
            .iter()
            .zip(unpullable_in_use(view, &serving, &losses)?)
        {
            let risk = view.risk(&serving, &outage.nodes, MAX_TAGS)?;
            let impact = Impact {
                incomplete_images: BTreeMap::new(),
                awaited: None,
                arbiter: None,
                unpullable_tags: risk.tags.into_iter().collect(),
                truncated: risk.truncated,
                unpullable_in_use: Some(in_use).filter(|found| found.count > 0),
                blocked: inputs.blocked(&described, outage),
            };
            impacts.push((impact, risk.blobs, risk.bytes));
        }
        let mut impacts = impacts.into_iter();
        let (mut now, ..) = impacts.next().unwrap_or_default();
        now.arbiter = inputs.arbiter_report(&described);
        let lost = metadata.lost_blobs(usize::MAX)?;
        now.incomplete_images = view.images_with(&lost.needed, MAX_TAGS)?;
        let images = view.images_with(&lost.awaited, MAX_TAGS)?;
        now.awaited = (!images.is_empty()).then(|| AwaitedImages {
            regions: Vec::from_iter(lost.returning),
            images,
        });
        let losses = regions
            .keys()
            .zip(&mut impacts)
            .map(|(name, (impact, blobs, bytes))| RegionRisk {
                lose: name.to_string(),
                unpullable_tags: impact.unpullable_tags,
                truncated: impact.truncated || inputs.may_have_unseen_writes(name.as_str()),
                unknown: inputs.may_have_unseen_writes(name.as_str()),
                single_copy_blobs: blobs,
                single_copy_bytes: bytes,
                staleness_ms,

                unpullable_in_use: impact.unpullable_in_use,
                unavailable: Vec::from_iter(
                    unavailable
                        .iter()
                        .filter(|other| *other != name.as_str())
                        .cloned(),
                ),
                blocked: impact.blocked,
                now: None,
            });
        let mut regions = Vec::from_iter(losses);
        if let Some(loss) = regions.pop_if(|_| lose.is_some()) {
            let now = Some(now);
            return Ok(Risk::One(RegionRisk { now, ..loss }));
        }
        let pushes = view.unmet_pushes(MAX_UNDER_REPLICATED_PUSHES)?;
        let stores = stores
            .into_iter()
            .zip(impacts)
            .map(|((store, regions), (impact, ..))| StoreLoss {
                store: store.to_owned(),
                regions,
                impact,
            });
        Ok(Risk::All {
            shared_stores: stores.collect(),
            regions,
            unmet_pushes: pushes.into_iter().filter_map(describe_push).collect(),
            now,
        })
    });
    Ok(Json(walked.await?))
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
