//! Routes that list regions with their pending changes, and preview the removal of a region.
//!
//! A region is drained before it is removed: its replicas are recreated elsewhere, and its
//! unfinished pushes must end. These consist of uploads in progress and of "links", which are
//! uploaded blobs that no manifest references yet.

use std::collections::BTreeMap;
use std::io;

use axum::Json;
use axum::extract::{Path, Query, State};

use crate::api::admin::call::{Api, ApiError, ApiResult, Caller, FileCheck, Route, gather, route};
use crate::api::admin::regions::node::{member_node, unfinished_pushes, unknown_region};
use crate::api::admin::regions::remaining_files::{CHECK_IN_PROGRESS, check_remaining_files};
use crate::api::admin::regions::removal::{Obstacle, plan_removal};
use crate::api::endpoints::{GetRegion, ListRegions, PreviewRemoval};
use crate::api::types::{
    Drain, Region, RegionMember, Regions, Removal, RemovalPreviewQuery, Status,
};
use crate::model::topology::Role;
use crate::state::query::{NodeInfo, Serving};

pub fn routes() -> Vec<Route> {
    vec![
        route::<ListRegions, _>(list),
        route::<GetRegion, _>(show),
        route::<PreviewRemoval, _>(preview_removal),
    ]
}

async fn list(State(api): State<Api>, caller: Caller) -> ApiResult<Regions> {
    let inputs = gather(&api, caller.is_global_admin()).await?;
    let status = inputs.evaluate();
    let nodes = api.metadata.view().nodes()?;
    let serving = inputs.serving();
    let mut regions = Vec::new();
    for region in &status.regions {
        regions.push(member(&api, &status, region, &nodes, &serving).await?);
    }
    let mut registry_urls: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut witness_urls = BTreeMap::new();
    for node in nodes.iter().filter(|_| inputs.is_for_admin) {
        let report = inputs.reports.get(&node.id);
        if let Some(report) = report.filter(|it| !it.witness_urls.is_empty()) {
            witness_urls.insert(node.region.to_string(), report.witness_urls.clone());
        }
        if let Some(status) = inputs.statuses.get(&node.id) {
            let urls = registry_urls.entry(node.region.to_string()).or_default();
            urls.extend(status.registry_urls.iter().cloned());
        }
    }
    Ok(Json(Regions {
        regions,
        registry_urls,
        witness_urls,
        remote_regions: api.metadata.view().remote_regions()?,
        pending_joins: inputs.pending_joins,
        survivors: inputs.survivors,
        awaited: inputs
            .awaited
            .iter()
            .map(|it| it.region.to_string())
            .collect(),
    }))
}

async fn show(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<RegionMember> {
    let inputs = gather(&api, caller.is_global_admin()).await?;
    let status = inputs.evaluate();
    let serving = inputs.serving();
    let nodes = api.metadata.view().nodes()?;
    let region = find(&status, &name)?;
    Ok(Json(member(&api, &status, region, &nodes, &serving).await?))
}

async fn preview_removal(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Query(RemovalPreviewQuery { force }): Query<RemovalPreviewQuery>,
) -> ApiResult<Removal> {
    let inputs = gather(&api, caller.is_global_admin()).await?;
    let (status, nodes) = (inputs.evaluate(), api.metadata.view().nodes()?);
    let serving = inputs.serving();
    let member = member(&api, &status, find(&status, &name)?, &nodes, &serving).await?;
    let plan = plan_removal(&api, &inputs, &status, &name, force).await?;
    let mut waits_for = removal_blockers(&member);
    // The check comes last, so that its result is recent when the removal starts.
    if waits_for.is_empty() && !force {
        let node = member_node(&api, &name)?;
        match check_remaining_files(&api, &node, &serving).await? {
            FileCheck::Passed => {}
            FileCheck::Running => waits_for.push(CHECK_IN_PROGRESS.to_owned()),
            FileCheck::Failed(reason) => waits_for.push(reason),
        }
    }
    let reason = |(Obstacle::Outage(reason, _) | Obstacle::Rule(reason))| reason;
    Ok(Json(Removal {
        refused: plan.obstacle.map(reason),
        waits_for,
        tolerance: plan.tolerance,
        member,
        lost_blobs: plan.lost.0,
        lost_bytes: plan.lost.1,
    }))
}

fn find<'a>(status: &'a Status, name: &str) -> Result<&'a Region, ApiError> {
    let region = status.regions.iter().find(|region| region.name == name);
    region.ok_or_else(|| unknown_region(name))
}

async fn member(
    api: &Api,
    status: &Status,
    region: &Region,
    nodes: &[NodeInfo],
    serving: &Serving,
) -> io::Result<RegionMember> {
    let region_nodes = nodes
        .iter()
        .filter(|node| node.region.as_str() == region.name);
    let active = region_nodes.min_by_key(|node| node.target_role() == Role::Standby);
    let drain = match active.filter(|active| active.is_leaving()) {
        Some(active) => Some(drain_progress(api, active, serving).await?),
        None => None,
    };
    Ok(RegionMember {
        region: region.clone(),
        leads: status.leader.as_deref() == Some(region.name.as_str()),
        becomes: active.and_then(|active| active.wanted_role),
        drain,
        removing: active.is_some_and(|active| active.removing > 0),
    })
}

async fn drain_progress(api: &Api, active: &NodeInfo, serving: &Serving) -> io::Result<Drain> {
    let view = api.metadata.view();
    let grace_over_at = active.drained_at_ms.saturating_add(active.grace_ms);
    let under_replicated = if active.keeps_blobs() {
        view.blobs_blocking_removal(active.id, serving)?
    } else {
        Default::default()
    };
    let unfinished = unfinished_pushes(api, active).await;
    Ok(Drain {
        grace_left_seconds: grace_over_at
            .saturating_sub(view.log_time_ms()?)
            .div_ceil(1000),
        blobs_left: under_replicated.blobs,
        bytes_left: under_replicated.bytes,
        links_left: unfinished.map(|(links, _)| links),
        uploads_left: unfinished.map(|(_, uploads)| uploads),
    })
}

/// Lists the conditions that block the region's removal, in the order in which they clear.
fn removal_blockers(member: &RegionMember) -> Vec<String> {
    let Some(drain) = &member.drain else {
        return vec!["the region is not draining".to_owned()];
    };
    let mut blockers = Vec::new();
    if drain.blobs_left > 0 {
        blockers.push(format!(
            "{} blob(s) must still be replicated to other regions",
            drain.blobs_left
        ));
    }
    match (drain.links_left, drain.uploads_left) {
        (Some(links), Some(uploads)) => {
            if uploads > 0 {
                blockers.push(format!("{uploads} upload(s) still in progress"));
            }
            if links > 0 {
                blockers.push(format!(
                    "{links} blob(s) that belong to no image are being handed over, in case a push \
                     still needs them; drills and deleted images also leave such blobs"
                ));
            }
        }
        _ => blockers.push(
            "the region cannot be checked for unfinished pushes, so it must stay drained for 24 h"
                .to_owned(),
        ),
    }
    blockers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests;

    #[test]
    fn lists_removal_blockers() {
        let mut member = RegionMember {
            region: tests::sample().regions[0].clone(),
            leads: true,
            becomes: None,
            drain: None,
            removing: false,
        };
        assert_eq!(removal_blockers(&member), ["the region is not draining"]);
        let mut blockers = |blobs_left, links_left, uploads_left| {
            member.drain = Some(Drain {
                grace_left_seconds: 0,
                blobs_left,
                bytes_left: 10 * blobs_left,
                links_left,
                uploads_left,
            });
            removal_blockers(&member)
        };
        assert_eq!(blockers(2, Some(1), Some(3)).len(), 3);
        assert!(blockers(0, Some(9), Some(0))[0].starts_with("9 blob(s) that belong to no image"));
        assert!(blockers(0, None, Some(3))[0].contains("24 h"));
        assert!(blockers(0, Some(0), Some(0)).is_empty());
    }
}
