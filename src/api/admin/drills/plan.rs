//! Preflight checks that decide whether a failover drill can start. A drill makes one region,
//! link or disk fail on purpose, to test how the cluster handles the failure.

use std::collections::BTreeSet;
use std::io;

use axum::Json;
use axum::extract::{Query, State};

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Route, active_node, gather, node_statuses, route,
    unpullable_in_use,
};
use crate::api::admin::drills::running::{HINT, MAX_OUTAGE_SECONDS, running};
use crate::api::admin::drills::single_copies::count_single_copies;
use crate::api::endpoints::PlanDrill;
use crate::api::types;
use crate::api::types::{
    DrillCheck, DrillPlan, DrillQuery, DrillRequest, Region, Scenario, Status,
};
use crate::health::{Outage, StatusInputs};
use crate::model::policy::{Prefix, TEST_REPOSITORY};
use crate::model::topology::{NodeId, Role};

/// The number of images that the details of a check name.
const MAX_EXAMPLES: usize = 3;

pub fn routes() -> Vec<Route> {
    vec![route::<PlanDrill, _>(plan)]
}

async fn plan(
    State(api): State<Api>,
    Query(DrillQuery { force }): Query<DrillQuery>,
    Body(request): Body<DrillRequest>,
) -> ApiResult<DrillPlan> {
    Ok(Json(make_plan(&api, &request, force).await?))
}

/// Selects the target region, by default the leader's, and runs the preflight checks.
pub async fn make_plan(
    api: &Api,
    request: &DrillRequest,
    force: bool,
) -> Result<DrillPlan, ApiError> {
    if !(1..=MAX_OUTAGE_SECONDS).contains(&request.seconds) {
        let seconds = request.seconds;
        let message =
            format!("the drill duration must be between 1 second and 24 hours, not {seconds} s");
        return Err(ApiError::invalid(message, HINT));
    }
    let inputs = gather(api, true).await?;
    let status = inputs.evaluate();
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
    let planned = |checks| DrillPlan {
        scenario: request.scenario,
        region: region.name.clone(),
        peer_region: request.peer_region.clone(),
        bytes_per_second: request.bytes_per_second,
        seconds: request.seconds,
        stops_pushes: stops_test_pushes(&inputs, &status, request.scenario, region),
        checks,
    };
    // The other checks would only report the effects of that outage.
    if let Some(other) = running(api)? {
        let command = if other.what == "maintenance" {
            "maintenance end"
        } else {
            "drill abort"
        };
        let detail = format!(
            "region {} is out of service ({}, started by {}); to end that, run `roadstead {command}`",
            other.region, other.what, other.by
        );
        let failed = check("no other region is out of service", false, detail);
        return Ok(planned(vec![failed]));
    }
    let mut checks = cluster_checks(&inputs, &status, &resolved);
    let loses_quorum = request.scenario.partitions_region() && pair_needs(&inputs, &status, region);
    if loses_quorum {
        checks.push(pulls_only_check(&inputs, force));
    } else {
        checks.extend(scenario_checks(&inputs, request, region, peer, &status));
    }
    if request.scenario.partitions_region() {
        checks.push(replica_check(api, &inputs, request, &region.name).await?);
    }
    let is_storage_only = request.scenario == Scenario::StalledDisk;
    if (request.scenario.partitions_region() && !loses_quorum) || is_storage_only {
        let outage = Outage {
            is_storage_only,
            ..inputs.outage_of(&region.name)
        };
        checks.push(ack_check(&inputs, &status, outage, force));
    }
    if request.scenario.partitions_region() {
        checks.extend(in_use_check(api, &inputs, request, region).await?);
    }
    // In the other scenarios, the region keeps serving pulls.
    if request.scenario == Scenario::RegionDown && !inputs.consumers.is_empty() {
        checks.push(consumer_check(&inputs, &region.name, force));
    }
    if request.scenario.simulates_fault() {
        checks.extend(node_checks(api, request, region, peer).await?);
    }
    Ok(planned(checks))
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

/// Returns the learners that are down and take no part in the drill. The checks of the quorum, the
/// replicas and the `ack` policies decide whether the cluster can spare them.
fn absent_learners<'a>(
    inputs: &'a StatusInputs,
    status: &'a Status,
    request: &DrillRequest,
) -> BTreeSet<&'a str> {
    let down = status
        .regions
        .iter()
        .filter(|region| region.is_absent_learner());
    let mut names = BTreeSet::from_iter(down.map(|region| region.name.as_str()));
    let awaited = inputs
        .awaited
        .iter()
        .filter(|node| node.role == Role::Learner);
    names.extend(awaited.map(|node| node.region.as_str()));
    for target in request.region.iter().chain(&request.peer_region) {
        names.remove(target.as_str());
    }
    // The state machine starts no drill during a drain or removal.
    for node in &inputs.nodes {
        if node.is_leaving() || node.removing > 0 {
            names.remove(node.region.as_str());
        }
    }
    names
}

/// Checks that the cluster has no failure already, except for absent learners.
fn cluster_checks(
    inputs: &StatusInputs,
    status: &Status,
    request: &DrillRequest,
) -> Vec<DrillCheck> {
    let absent = absent_learners(inputs, status, request);
    let is_needed = |name: &str| !absent.contains(name);
    let problem = |region: &Region| match region.active_node_state() {
        types::State::Up if !region.has_stalled_disk() => None,
        types::State::Up => Some(format!("{} has a stalled disk", region.name)),
        state => Some(format!("{} is {state}", region.name)),
    };
    let awaited = inputs
        .awaited
        .iter()
        .filter(|node| is_needed(node.region.as_str()))
        .map(|it| format!("{} has not joined again yet", it.region));
    let not_up: Vec<String> = status
        .regions
        .iter()
        .filter(|region| is_needed(&region.name))
        .filter_map(problem)
        .chain(awaited)
        .collect();
    let broken = status.broken_links.iter();
    let broken: Vec<String> = broken
        .filter(|link| is_needed(&link.from) && is_needed(&link.to))
        .map(|link| format!("the link from {} to {} is broken", link.from, link.to))
        .collect();
    let mut description = "every region is up".to_owned();
    if !absent.is_empty() {
        let names = Vec::from_iter(absent.iter().copied()).join(", ");
        description += &format!(", except for the learner(s) {names}");
    }
    vec![
        check(&description, not_up.is_empty(), not_up.join(", ")),
        check(
            "the cluster accepts pushes",
            status.writable,
            status.reasons.join(", "),
        ),
        check("every link is up", broken.is_empty(), broken.join(", ")),
    ]
}

/// Returns whether `region` is one of exactly two voters, and the other one stores blobs.
fn is_paired(status: &Status, region: &Region) -> bool {
    let voters = status.regions.iter().filter(|other| other.role.votes());
    let others = Vec::from_iter(voters.filter(|other| other.name != region.name));
    region.role.votes() && matches!(others[..], [other] if other.role.stores_blobs())
}

/// Returns whether `region` is one of two voters, and the other one has no quorum without it.
fn pair_needs(inputs: &StatusInputs, status: &Status, region: &Region) -> bool {
    is_paired(status, region)
        && !inputs.keeps_quorum(&status.regions, &inputs.outage_of(&region.name))
}

/// Returns whether the scenario isolates one of two voters, and the other one then refuses the drill's
/// own pushes, for lack of a quorum or of a second replica.
fn stops_test_pushes(
    inputs: &StatusInputs,
    status: &Status,
    scenario: Scenario,
    region: &Region,
) -> bool {
    if !scenario.partitions_region() || !is_paired(status, region) {
        return false;
    }
    let blocked = inputs.blocked_pushes(&status.regions, &inputs.outage_of(&region.name));
    let mut policies = inputs.policies.iter();
    match policies.any(|policy| policy.prefix.as_str() == TEST_REPOSITORY) {
        true => blocked.contains(TEST_REPOSITORY),
        false => blocked.contains(Prefix::All.as_str()),
    }
}

/// Checks that `force` accepts the loss of the quorum of two voters.
fn pulls_only_check(inputs: &StatusInputs, force: bool) -> DrillCheck {
    let (cause, remedy) = match inputs.raft.has_arbiter {
        true => (
            "the arbiter is not ready",
            "wait until `roadstead status` shows it as ready",
        ),
        false => (
            "two voters have no arbiter",
            "add an arbiter or a third voter",
        ),
    };
    let detail = format!("all pushes and other writes stop during the drill, because {cause}");
    if force {
        return DrillCheck {
            ok: true,
            ..check("the outage of pushes is accepted", false, detail)
        };
    }
    check(
        "the other region can accept pushes alone",
        false,
        format!("{detail}; {remedy}, or pass `--force` to test only pulls"),
    )
}

/// Checks that the cluster's topology can tolerate the scenario, and lets the drill measure it.
fn scenario_checks(
    inputs: &StatusInputs,
    request: &DrillRequest,
    region: &Region,
    peer: Option<&Region>,
    status: &Status,
) -> Vec<DrillCheck> {
    match request.scenario {
        // The region keeps voting, so the other one needs no quorum of its own.
        Scenario::LeaderMove | Scenario::RegionDrain if is_paired(status, region) => Vec::new(),
        Scenario::LeaderMove
        | Scenario::RegionDrain
        | Scenario::Partition
        | Scenario::RegionDown => {
            vec![quorum_check(inputs, region, status)]
        }
        Scenario::BrokenLink => vec![check(
            "a third region can relay the traffic",
            status
                .regions
                .iter()
                .filter(|region| !region.is_absent_learner())
                .count()
                > 2,
            "the cluster has only two regions that are up; add a region or a witness, or run the partition scenario",
        )],
        Scenario::SlowLink => {
            let ends = [region].into_iter().chain(peer);
            vec![blobs_check("both regions store blobs", ends)]
        }
        Scenario::StalledDisk => vec![blobs_check("the region stores blobs", [region].into_iter())],
    }
}

/// Checks that the other regions can serve every blob. Counts the others even if the request accepts them.
async fn replica_check(
    api: &Api,
    inputs: &StatusInputs,
    request: &DrillRequest,
    region: &str,
) -> Result<DrillCheck, ApiError> {
    let count = count_single_copies(api, inputs, region).await?;
    let detail = format!("blobs without one: {count}; see `roadstead risk --lose {region}`");
    if count > 0 && request.accept_single_copies {
        let description = "the outage of blobs without a replica in another region is accepted";
        return Ok(DrillCheck {
            ok: true,
            ..check(description, false, detail)
        });
    }
    let description = "every blob has a replica in another region";
    Ok(check(description, count == 0, detail))
}

/// Names the reported images that depend on `region`, even if the request accepts their outage.
/// Returns `None` if no cluster reports its images. Reads only the records of replicas, so whether the
/// images can be pulled is left to the drill.
async fn in_use_check(
    api: &Api,
    inputs: &StatusInputs,
    request: &DrillRequest,
    region: &Region,
) -> Result<Option<DrillCheck>, ApiError> {
    let view = api.metadata.view();
    if view.in_use_reports()?.is_empty() {
        return Ok(None);
    }
    let (serving, lost) = (inputs.serving(), inputs.outage_of(&region.name).nodes);
    let losses = [BTreeSet::new(), lost];
    let walked = api.walk(move |view| unpullable_in_use(view, &serving, &losses));
    let mut impacts = walked.await?.into_iter();
    let mut next = || impacts.next().unwrap_or_default();
    // An image that cannot be pulled now does not depend on the region.
    let (already, mut found) = (next(), next());
    found.count -= already.count;
    found
        .images
        .retain(|it, _| !already.images.contains_key(it));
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
        count => (
            "no image in use is recorded only in this region",
            count == 0,
        ),
    };
    Ok(Some(DrillCheck {
        ok: is_safe,
        ..check(description, found.count == 0, detail)
    }))
}

/// Checks that every consumer has a path without `region`. An unverified path only warns.
fn consumer_check(inputs: &StatusInputs, region: &str, force: bool) -> DrillCheck {
    let warnings = inputs.consumer_warnings(region);
    let description = "every Kubernetes cluster reaches another region";
    match inputs.consumers_cut_off_by(region) {
        Some(reason) if !force => check(
            description,
            false,
            format!(
                "{reason}; fix the problems that `roadstead in-use list` shows, or pass `--force`"
            ),
        ),
        Some(_) => DrillCheck {
            ok: true,
            ..check(
                "the outage of a Kubernetes cluster's pulls is accepted",
                false,
                warnings.join("; "),
            )
        },
        None if warnings.is_empty() => check(description, true, ""),
        None => DrillCheck {
            ok: true,
            ..check(
                "no Kubernetes cluster is known to depend on this region",
                false,
                warnings.join("; "),
            )
        },
    }
}

fn quorum_check(inputs: &StatusInputs, region: &Region, status: &Status) -> DrillCheck {
    let voters = status.regions.iter().filter(|entry| entry.role.votes());
    let remains = |entry: &&Region| {
        entry.name != region.name && entry.active_node_state() != types::State::Unreachable
    };
    let (remaining, voters) = (voters.clone().filter(remains).count(), voters.count());
    let quorum = voters / 2 + 1;
    check(
        "the other regions have a quorum",
        inputs.keeps_quorum(&status.regions, &inputs.outage_of(&region.name)),
        format!(
            "{remaining} of {voters} voters would remain, but a quorum requires {quorum} that are connected, and a region that stores blobs"
        ),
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

/// Checks that `outage` stops no pushes. Names the prefixes even if `force` accepts their outage.
fn ack_check(inputs: &StatusInputs, status: &Status, outage: Outage, force: bool) -> DrillCheck {
    let description = "the other regions can acknowledge pushes";
    let storing = inputs.storing_during(&status.regions, &outage);
    let Some(prefixes) = inputs.pushes_stopped_by(&status.regions, &[outage]) else {
        return check(description, true, "");
    };
    let example = inputs.policies.iter().find_map(|policy| {
        let (prefix, required) = (&policy.prefix, policy.required);
        let remaining = inputs.shortfall(policy, &storing)?;
        let regions = inputs.placement_rules.data_regions.iter();
        let total = regions.filter(|name| policy.regions.has(name)).count();
        Some(format!(
            " (prefix {prefix}: {remaining} of {total} allowed regions could store blobs, \
             but the `ack` policy requires {required})"
        ))
    });
    let detail = format!(
        "pushes to {prefixes} would fail{}",
        example.unwrap_or_default()
    );
    if force {
        return DrillCheck {
            ok: true,
            ..check("the outage of pushes is accepted", false, detail)
        };
    }
    check(
        description,
        false,
        format!("{detail}; add a region, set `on-unmet=accept`, or pass `--force`"),
    )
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
                    "the limit is {max} s; raise `[drills] max_seconds` in the configuration of \
                     {name}"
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
    use crate::health::tests;
    use crate::model::consumer::consumer;
    use crate::model::proto::peer::v1::{Health, StorageHealth};

    #[test]
    fn unreachable_voters_do_not_count_toward_the_quorum() {
        let passes = |reachable: &[u64]| {
            let inputs = tests::three_regions(reachable);
            let status = inputs.evaluate();
            quorum_check(&inputs, &status.regions[2], &status).ok
        };
        assert!(passes(&[1, 2, 3]));
        assert!(!passes(&[2, 3]));
    }

    #[test]
    fn failed_regions_do_not_count_toward_ack() {
        let passes = |inputs: &StatusInputs, force| {
            let outage = Outage {
                is_storage_only: true,
                ..inputs.outage_of("r3")
            };
            ack_check(inputs, &inputs.evaluate(), outage, force).ok
        };
        assert!(!passes(&tests::three_regions(&[2, 3]), false));
        let mut inputs = tests::three_regions(&[1, 2, 3]);
        assert!(passes(&inputs, false));
        let storage = Some(StorageHealth {
            stalled_blob_volume: "/blobs".to_owned(),
            ..Default::default()
        });
        inputs.statuses.get_mut(&NodeId(2)).unwrap().health = Some(Health {
            storage,
            ..Default::default()
        });
        assert!(!passes(&inputs, false));
        assert!(passes(&inputs, true));
    }

    #[test]
    fn an_absent_learner_blocks_only_its_own_drill() {
        let regions_check = |reachable: &[u64], target: &str| {
            let inputs = tests::with_learner(reachable);
            let request =
                serde_json::json!({"scenario": "region-down", "region": target, "seconds": 1});
            let request: DrillRequest = serde_json::from_value(request).unwrap();
            cluster_checks(&inputs, &inputs.evaluate(), &request).remove(0)
        };
        let passed = regions_check(&[1, 2, 3], "r3");
        assert!(passed.ok && passed.what.ends_with("r4"), "{passed:?}");
        assert!(!regions_check(&[1, 2, 3], "r4").ok);
        assert!(!regions_check(&[1, 2, 4], "r1").ok, "a voter is down");
    }

    #[test]
    fn a_passed_check_of_the_consumers_describes_a_condition_that_holds() {
        for (paths, force, expected) in [
            ("r2 r1", false, "every Kubernetes cluster reaches"),
            ("r2 *", false, "no Kubernetes cluster is known to depend"),
            ("r2", true, "the outage of a Kubernetes cluster's pulls"),
        ] {
            let mut inputs = tests::three_regions(&[1, 2, 3]);
            inputs.consumers = vec![consumer("prod", paths)];
            let check = consumer_check(&inputs, "r2", force);
            assert!(check.ok && check.what.starts_with(expected), "{check:?}");
        }
    }

    #[test]
    fn two_voters_without_an_arbiter_test_only_pulls_and_only_by_force() {
        let stops = |inputs: &StatusInputs, scenario| {
            let status = inputs.evaluate();
            stops_test_pushes(inputs, &status, scenario, &status.regions[0])
        };
        let mut inputs = tests::three_regions(&[1, 2]);
        assert!(!stops(&inputs, Scenario::RegionDown), "three voters");
        inputs.nodes.pop();
        inputs.raft.voters.pop();
        assert!(stops(&inputs, Scenario::RegionDown));
        assert!(stops(&inputs, Scenario::Partition));
        assert!(!stops(&inputs, Scenario::LeaderMove));
        let status = inputs.evaluate();
        assert!(pair_needs(&inputs, &status, &status.regions[0]));
        let refused = pulls_only_check(&inputs, false);
        assert!(!refused.ok && refused.detail.contains("`--force`"));
        assert!(pulls_only_check(&inputs, true).ok);

        inputs.nodes[1].role = Role::Witness;
        let status = inputs.evaluate();
        let region = &status.regions[0];
        assert!(!is_paired(&status, region), "a witness serves no pulls");
    }
}
