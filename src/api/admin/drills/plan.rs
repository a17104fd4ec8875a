//! Preflight checks that decide whether a failover drill can start. A drill makes one region,
//! link or disk fail on purpose, to test how the cluster handles the failure.

use std::io;

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{
    Access, Api, ApiError, ApiResult, Body, Route, active_node, node_statuses, serving,
    unpullable_in_use,
};
use crate::api::admin::drills::running::{HINT, MAX_OUTAGE_SECONDS, running};
use crate::api::admin::status::status;
use crate::api::types;
use crate::api::types::{DrillCheck, DrillPlan, DrillRequest, Region, Scenario, Status};
use crate::model::policy::Prefix;
use crate::model::topology::NodeId;

/// The number of images that the details of a check name.
const MAX_EXAMPLES: usize = 3;

pub fn routes() -> Vec<Route> {
    vec![
        Route::post("/api/v1/drills/plan", plan, Access::GlobalAdmin("drill"))
            .summary("Check whether a drill can start, without changing anything")
            .response::<DrillPlan>()
            .body::<DrillRequest>()
            .errors(&[409]),
    ]
}

async fn plan(State(api): State<Api>, Body(request): Body<DrillRequest>) -> ApiResult<DrillPlan> {
    Ok(Json(make_plan(&api, &request).await?))
}

/// Selects the target region, by default the leader's, and runs the preflight checks.
pub async fn make_plan(api: &Api, request: &DrillRequest) -> Result<DrillPlan, ApiError> {
    if !(1..=MAX_OUTAGE_SECONDS).contains(&request.seconds) {
        let seconds = request.seconds;
        let message =
            format!("the drill duration must be between 1 second and 24 hours, not {seconds} s");
        return Err(ApiError::invalid(message, HINT));
    }
    let status = status(api).await?;
    let region = request.region.clone().or_else(|| status.leader.clone());
    let Some(region) = region else {
        let message = "no region was specified, and the cluster has no leader";
        return Err(ApiError::conflict(message, HINT));
    };
    let region = find_region(&status, &region)?;
    let resolved = DrillRequest {
        region: Some(region.name.clone()),
        ..request.clone()
    };
    let validated = resolved.validate();
    validated.map_err(|(message, hint)| ApiError::invalid(message, hint))?;
    let peer = request.peer_region.as_ref();
    let peer = peer.map(|name| find_region(&status, name)).transpose()?;
    let mut checks = cluster_checks(&status);
    checks.extend(scenario_checks(api, request, region, peer, &status)?);
    if request.scenario.partitions_region() {
        checks.extend(in_use_check(api, request, region).await?);
    }
    if request.scenario.simulates_fault() {
        checks.extend(node_checks(api, request, region, peer).await?);
    }
    if let Some(other) = running(api)? {
        let detail = format!(
            "region {} is out of service ({}, started by {})",
            other.region, other.what, other.by
        );
        checks.push(check("no other region is out of service", false, detail));
    }
    Ok(DrillPlan {
        scenario: request.scenario,
        region: region.name.clone(),
        peer_region: request.peer_region.clone(),
        bytes_per_second: request.bytes_per_second,
        seconds: request.seconds,
        checks,
    })
}

fn find_region<'a>(status: &'a Status, name: &str) -> Result<&'a Region, ApiError> {
    let found = status.regions.iter().find(|region| region.name == name);
    found.ok_or_else(|| {
        let message = format!("region {name:?} does not exist");
        ApiError::conflict(message, "list the regions with `roadstead status`")
    })
}

/// Builds a check's result. `detail` explains a failure, so a passed check has none.
fn check(description: &str, ok: bool, detail: impl Into<String>) -> DrillCheck {
    DrillCheck {
        what: description.to_owned(),
        ok,
        detail: if ok { String::new() } else { detail.into() },
    }
}

/// Checks that the cluster has no failure already.
fn cluster_checks(status: &Status) -> Vec<DrillCheck> {
    let problem = |region: &Region| match region.active_node_state() {
        types::State::Up if !region.has_stalled_disk() => None,
        types::State::Up => Some(format!("{} has a stalled disk", region.name)),
        state => Some(format!("{} is {state}", region.name)),
    };
    let not_up: Vec<String> = status.regions.iter().filter_map(problem).collect();
    let broken = status.broken_links.iter();
    let broken: Vec<String> = broken
        .map(|link| format!("the link from {} to {} is broken", link.from, link.to))
        .collect();
    vec![
        check("every region is up", not_up.is_empty(), not_up.join(", ")),
        check(
            "the cluster accepts pushes",
            status.writable,
            status.reasons.join(", "),
        ),
        check("every link is up", broken.is_empty(), broken.join(", ")),
    ]
}

/// Checks that the cluster's topology can tolerate the scenario, and lets the drill measure it.
fn scenario_checks(
    api: &Api,
    request: &DrillRequest,
    region: &Region,
    peer: Option<&Region>,
    status: &Status,
) -> io::Result<Vec<DrillCheck>> {
    Ok(match request.scenario {
        Scenario::LeaderMove | Scenario::RegionDrain => vec![quorum_check(region, status)],
        Scenario::Partition | Scenario::RegionDown => {
            let (name, sole_replicas) = (&region.name, region.sole_copies);
            let local_region = api.metadata.identity().region().to_string();
            vec![
                quorum_check(region, status),
                check(
                    "every blob has a replica in another region",
                    sole_replicas == 0 || request.accept_single_copies,
                    format!(
                        "blobs stored only in this region: {sole_replicas}; see `roadstead risk --lose {name}`"
                    ),
                ),
                check(
                    "the drill is run through another region",
                    local_region != *name,
                    format!("connected to {local_region}; list another region first in `--server`"),
                ),
            ]
        }
        Scenario::BrokenLink => vec![check(
            "a third region can relay the traffic",
            status.regions.len() > 2,
            "the cluster has only two regions; add a region or a witness",
        )],
        Scenario::SlowLink => {
            let ends = [region].into_iter().chain(peer);
            vec![blobs_check("both regions store blobs", ends)]
        }
        Scenario::StalledDisk => vec![
            blobs_check("the region stores blobs", [region].into_iter()),
            ack_check(api, region, status)?,
        ],
    })
}

/// Names the reported images that depend on `region`, even if the request accepts their outage.
/// Returns `None` if no cluster reports its images.
async fn in_use_check(
    api: &Api,
    request: &DrillRequest,
    region: &Region,
) -> Result<Option<DrillCheck>, ApiError> {
    let view = api.metadata.view();
    if view.in_use_reports()?.is_empty() {
        return Ok(None);
    }
    let nodes = view.nodes()?;
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let serving = serving(&nodes, &node_statuses(api, &ids).await?);
    let mut by_region = api
        .walk(move |view| unpullable_in_use(view, &serving))
        .await?;
    let found = by_region.remove(&region.name).unwrap_or_default();
    let examples = found.images.into_iter().take(MAX_EXAMPLES);
    let examples = examples
        .map(|(image, clusters)| format!("{image} (in {})", Vec::from_iter(clusters).join(", ")));
    let detail = format!(
        "{} could not be pulled, such as {}; see `roadstead risk --lose {}`",
        found.count,
        Vec::from_iter(examples).join(", "),
        region.name
    );
    let (description, is_safe) = match found.count {
        1.. if request.accept_single_copies => ("the outage of images in use is accepted", true),
        count => ("every image in use stays pullable", count == 0),
    };
    Ok(Some(DrillCheck {
        ok: is_safe,
        ..check(description, found.count == 0, detail)
    }))
}

fn quorum_check(region: &Region, status: &Status) -> DrillCheck {
    let voters = status.regions.iter().filter(|entry| entry.role.votes());
    let remains = |entry: &&Region| {
        entry.name != region.name && entry.active_node_state() != types::State::Unreachable
    };
    let (remaining, voters) = (voters.clone().filter(remains).count(), voters.count());
    let quorum = voters / 2 + 1;
    check(
        "the other regions have a quorum",
        remaining >= quorum,
        format!("{remaining} of {voters} voters would remain, but a quorum requires {quorum}"),
    )
}

fn blobs_check<'a>(description: &str, regions: impl Iterator<Item = &'a Region>) -> DrillCheck {
    let without_blobs: Vec<String> = regions
        .filter(|region| !region.role.stores_blobs())
        .map(|region| format!("{} is a {} and stores no blobs", region.name, region.role))
        .collect();
    check(
        description,
        without_blobs.is_empty(),
        without_blobs.join(", "),
    )
}

/// Returns the regions other than `target` that are reachable and have working storage.
fn other_working_regions<'a>(status: &'a Status, target: &str) -> Vec<&'a str> {
    let working = status.regions.iter().filter(|region| {
        let bucket = region.object_storage.as_ref();
        region.name != target
            && region.active_node_state() != types::State::Unreachable
            && !region.has_stalled_disk()
            && !bucket.is_some_and(types::ObjectStorage::blocks_pushes)
    });
    working.map(|region| region.name.as_str()).collect()
}

/// Checks that pushes under every prefix succeed without the blob volume of `region`.
fn ack_check(api: &Api, region: &Region, status: &Status) -> io::Result<DrillCheck> {
    let working = other_working_regions(status, &region.name);
    let view = api.metadata.view();
    let data_regions = view.copy_rules()?.data_regions;
    let policies = view.policies()?.into_iter();
    let prefixes = policies.filter_map(|(prefix, _)| prefix.parse::<Prefix>().ok());
    let prefixes = prefixes.filter(|prefix| *prefix != Prefix::All);
    let mut problems = Vec::new();
    for prefix in [Prefix::All].into_iter().chain(prefixes) {
        let policy = view.policy(&prefix)?;
        let mut allowed = data_regions.clone();
        allowed.retain(|name| policy.regions.value.has(name));
        let total = allowed.len();
        allowed.retain(|name| working.contains(&name.as_str()));
        let remaining = allowed.len();
        let required = if policy.accept_unmet.value {
            1
        } else {
            view.needed_under(&prefix)?
        };
        if remaining < total && remaining < required {
            problems.push(format!(
                "prefix {prefix}: {remaining} of {total} allowed regions could store blobs, but the `ack` policy requires {required}"
            ));
        }
    }
    Ok(check(
        "the other regions can acknowledge pushes",
        problems.is_empty(),
        problems.join("; "),
    ))
}

/// Checks the configuration and the release of the nodes that take part in the drill.
async fn node_checks(
    api: &Api,
    request: &DrillRequest,
    region: &Region,
    peer: Option<&Region>,
) -> io::Result<Vec<DrillCheck>> {
    let nodes = api.metadata.view().nodes()?;
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let statuses = node_statuses(api, &ids).await?;
    let responded = || {
        let nodes = nodes.iter();
        nodes.filter_map(|node| Some((node, statuses.get(&node.id)?)))
    };
    let is_partial = request.scenario.is_partial();
    let mut checks = Vec::new();
    for (subject, region) in [("region", Some(region)), ("peer region", peer)] {
        let Some(name) = region.map(|region| &region.name) else {
            continue;
        };
        // A partition isolates only the active node. Standbys also simulate a partial failure.
        let active = active_node(api, name)?.map(|node| node.id);
        let max_seconds = responded()
            .filter(|(node, _)| node.region.as_str() == name.as_str())
            .filter(|(node, _)| is_partial || Some(node.id) == active)
            .map(|(_, status)| status.drill_seconds)
            .min();
        checks.push(check(
            &format!("the {subject} allows a drill of this duration"),
            max_seconds >= Some(request.seconds),
            match max_seconds {
                None => format!("{name} did not respond"),
                Some(0) => format!("set `[drills] enabled = true` in the configuration of {name}"),
                Some(max) => format!(
                    "the limit is {max} s; raise `[drills] max_seconds` in the configuration of {name}"
                ),
            },
        ));
    }
    if is_partial {
        // A node that reports no health can neither simulate a partial failure nor route around one.
        let outdated: Vec<String> = responded()
            .filter(|(_, status)| status.health.is_none())
            .map(|(node, _)| format!("node {} in {}", node.id, node.region))
            .collect();
        checks.push(check(
            "every node supports this scenario",
            outdated.is_empty(),
            format!("upgrade from an earlier release: {}", outdated.join(", ")),
        ));
    }
    Ok(checks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::admin::status::tests;
    use crate::api::types::{StalledVolume, VolumeKind};

    #[test]
    fn unreachable_voters_do_not_count_toward_the_quorum() {
        let passes = |status: Status| quorum_check(&status.regions[2], &status).ok;
        assert!(passes(tests::sample()));
        assert!(!passes(tests::sample_without_the_leader()));
    }

    #[test]
    fn failed_regions_do_not_count_toward_ack() {
        assert_eq!(other_working_regions(&tests::sample(), "r3"), ["r1", "r2"]);
        let mut status = tests::sample_without_the_leader();
        assert_eq!(other_working_regions(&status, "r3"), ["r2"]);
        status.regions[1].nodes[0].stalled_volumes = vec![StalledVolume {
            kind: VolumeKind::Blobs,
            directory: None,
        }];
        assert!(other_working_regions(&status, "r3").is_empty());
    }
}
