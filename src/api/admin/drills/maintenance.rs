//! Routes that take a region out of service for maintenance, and return it to service.

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, QueryParams, Route, gather, parse_query, route,
};
use crate::api::admin::drills::running::{MAX_OUTAGE_SECONDS, end, running};
use crate::api::endpoints::{EndMaintenance, GetMaintenance, StartMaintenance};
use crate::api::types;
use crate::api::types::{
    EndMaintenanceQuery, Maintenance, MaintenanceRequest, Region, Status, TurnQuery, WithEffects,
};
use crate::health::{Outage, StatusInputs};
use crate::model::conditions::abridged;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::rollout::{turn_id, turn_revision};
use crate::state::query::AckPolicy;
use crate::util::budget::Budget;

pub fn routes() -> Vec<Route> {
    vec![
        route::<GetMaintenance, _>(show),
        route::<StartMaintenance, _>(start),
        route::<EndMaintenance, _>(stop),
    ]
}

/// The value of `Maintenance::what` that distinguishes maintenance from a drill.
const MAINTENANCE_KIND: &str = "maintenance";

const MAX_REVISION_BYTES: usize = 64;
const QUERY_HINT: &str =
    "`turn` is a revision of at most 64 bytes, and `drain` is `true` or `false`";

async fn show(State(api): State<Api>, _caller: Caller) -> ApiResult<Option<Maintenance>> {
    api.metadata.refresh().await;
    Ok(Json(running(&api)?))
}

async fn start(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<TurnQuery>,
    Body(request): Body<MaintenanceRequest>,
) -> ApiResult<Option<WithEffects<Maintenance>>> {
    const DEFAULT_SECONDS: u64 = 4 * 3600;
    let seconds = request.seconds.unwrap_or(DEFAULT_SECONDS);
    if !(1..=MAX_OUTAGE_SECONDS).contains(&seconds) {
        let message = "the maintenance duration must be between 1 second and 24 hours";
        let hint = "use `--for 24h` or less, and start maintenance again to extend it";
        return Err(ApiError::invalid(message, hint));
    }
    let TurnQuery { turn, drain } = parse_query(query, QUERY_HINT)?;
    if turn
        .as_ref()
        .is_some_and(|revision| revision.len() > MAX_REVISION_BYTES)
    {
        return Err(ApiError::invalid("the revision is too long", QUERY_HINT));
    }
    let inputs = gather(&api, true).await?;
    let current = running(&api)?.filter(|current| current.region == request.region);
    // The hook has its own rules, which let a repair reach regions that are all degraded.
    if current.is_none() && turn.is_none() {
        check_other_regions(&inputs, &request.region)?;
    }
    // The ID is fixed, so that a repeated request extends the maintenance.
    let id = match &turn {
        Some(revision) => turn_id(&request.region, revision),
        None => format!("{MAINTENANCE_KIND}-{}", request.region),
    };
    // An operator's maintenance, or a later revision, replaces the region's turn.
    if let Some(replaced) =
        current.filter(|it| it.id != id && turn_revision(&it.id, &it.region).is_some())
    {
        end(&caller, &replaced, None, "maintenance-end").await?;
    }
    let aside = match (turn, drain) {
        (Some(_), Some(false)) => pb::Aside::Not,
        // The region gives up leadership, and its health checks direct clients elsewhere.
        _ => pb::Aside::All,
    };
    let start = pb::StartMaintenance {
        id,
        region: request.region.clone(),
        what: MAINTENANCE_KIND.to_owned(),
        actor: caller.actor(),
        for_ms: seconds * 1000,
        aside: aside.into(),
    };
    let (region, detail) = (&request.region, format!("for {seconds} s"));
    let start = Command::StartMaintenance(start);
    caller
        .commit("maintenance-start", region, detail, start)
        .await?;
    let effects = effects_of_stop(&inputs, region);
    Ok(Json(
        running(&api)?.map(|value| WithEffects { value, effects }),
    ))
}

/// Describes the writes and pulls that fail while the nodes of `region` are stopped.
fn effects_of_stop(inputs: &StatusInputs, region: &str) -> Vec<String> {
    let outage = inputs.outage_of(region);
    let blobs = inputs
        .serving()
        .without(&outage.nodes)
        .unserved_blobs(&inputs.placements);
    let pulls = (blobs > 0).then(|| {
        format!(
            "while {region} is stopped, {blobs} blob(s) have no replica; see \
             `roadstead risk --lose {region}`"
        )
    });
    let writes = if inputs.has_quorum_without(&outage.nodes) {
        let pushes = inputs.pushes_stopped_by(&inputs.evaluate().regions, &[outage]);
        pushes.map(|prefixes| format!("while {region} is stopped, pushes to {prefixes} fail"))
    } else {
        Some(describe_quorum_loss(inputs, region))
    };
    pulls
        .into_iter()
        .chain(writes)
        .chain(inputs.consumer_warnings(region))
        .collect()
}

/// Describes the requests that fail while the cluster has no quorum without `region`.
fn describe_quorum_loss(inputs: &StatusInputs, region: &str) -> String {
    let cause = match inputs.arbiter_state() {
        _ if inputs.raft.voters.len() != 2 => "the cluster has no quorum without it".to_owned(),
        None | Some(types::ArbiterState::Unused) => "the two voters have no arbiter".to_owned(),
        Some(state) => format!("the arbiter is {}", state.as_str()),
    };
    let linearizable = Vec::from_iter(inputs.linearizable_prefixes.iter().map(String::as_str));
    let tag_reads =
        abridged(&linearizable).map(|prefixes| format!("; tag reads of {prefixes} fail too"));
    format!(
        "while {region} is stopped, all writes fail, including pushes, deletions, blocks and \
         account changes, because {cause}{}",
        tag_reads.unwrap_or_default()
    )
}

/// Fails if the cluster cannot spare `region` because of a failure elsewhere. This uses the live
/// status, because the replicated state marks a region as gone only later, when its replicas are
/// recreated.
fn check_other_regions(inputs: &StatusInputs, region: &str) -> Result<(), ApiError> {
    let status = inputs.evaluate();
    let failed = status
        .regions
        .iter()
        .find(|other| other.name != region && has_failed(other));
    if let Some(failed) = failed
        && let Some(danger) = danger_without(inputs, &status, region)
    {
        let (problem, hint) = if failed.has_stalled_disk() {
            ("has a stalled disk", "repair that region's disk first")
        } else {
            (
                "is unreachable",
                "bring that region back online or remove it first",
            )
        };
        let message = format!(
            "region {} {problem}, and without {region} {danger}",
            failed.name
        );
        return Err(ApiError::conflict(message, hint));
    }
    if let Some(awaited) = inputs.awaited.first()
        && let Some(danger) = danger_without(inputs, &status, region)
    {
        let message = format!(
            "region {} has not joined again yet, and without {region} {danger}",
            awaited.region
        );
        return Err(ApiError::conflict(message, "start its node first"));
    }
    let mut links = status.broken_links.iter();
    match links.find(|link| link.relays.iter().any(|relay| relay == region)) {
        Some(link) if inputs.failure_tolerance(&status.regions) == 0 => {
            let message = format!(
                "region {region} relays the broken link from {} to {}, and the cluster cannot tolerate its loss",
                link.from, link.to
            );
            Err(ApiError::conflict(message, "repair the link first"))
        }
        _ => Ok(()),
    }
}

fn has_failed(region: &Region) -> bool {
    region.active_node_state() == types::State::Unreachable || region.has_stalled_disk()
}

/// Describes the guarantee that would break if `region` stopped in addition to the failed regions.
fn danger_without(inputs: &StatusInputs, status: &Status, region: &str) -> Option<String> {
    let (now, outage) = (Outage::default(), inputs.outage_of(region));
    let is_voter = inputs
        .raft
        .voters
        .iter()
        .any(|id| outage.nodes.contains(id));
    // A quorum that is already lost needs every voter to return, but no learner.
    if !inputs.keeps_quorum(&status.regions, &outage)
        && (is_voter || inputs.keeps_quorum(&status.regions, &now))
    {
        return Some("the other voters would have no quorum".to_owned());
    }
    let already_blocked = inputs.blocked_pushes(&status.regions, &now);
    let blocked = &inputs.blocked_pushes(&status.regions, &outage) - &already_blocked;
    let mut policies = inputs.policies.iter();
    // A policy that allows none of the failed regions is as safe as in a healthy cluster.
    let is_affected = |policy: &AckPolicy| {
        let mut failed = status
            .regions
            .iter()
            .filter(|other| other.name != region && has_failed(other));
        failed.any(|other| {
            other
                .name
                .parse()
                .is_ok_and(|name| policy.regions.has(&name))
        })
    };
    if let Some(policy) =
        policies.find(|policy| is_affected(policy) && blocked.contains(policy.prefix.as_str()))
    {
        return Some(format!(
            "pushes to {} could not meet their `ack` policy",
            policy.prefix
        ));
    }
    let mut shared = inputs.placements.clone();
    shared.retain(|placement| placement.holders.len() > 1);
    let (blobs, _) = inputs.serving().cost(&shared, &outage.nodes);
    (blobs > 0).then(|| format!("{blobs} blob(s) could not be pulled"))
}

async fn stop(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<EndMaintenanceQuery>,
) -> ApiResult<Option<Maintenance>> {
    let id = parse_query(query, QUERY_HINT)?.id;
    // A node with stale metadata would find no maintenance to end, and report success.
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    if let Some(current) = running(&api)?.filter(|current| current.what == MAINTENANCE_KIND)
        && id.is_none_or(|id| id == current.id)
    {
        end(&caller, &current, None, "maintenance-end").await?;
    }
    Ok(Json(running(&api)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests::{
        hold_arbiter, info, lose_arbiter, placement, policy, with_arbiter, with_learner,
    };
    use crate::model::topology::{NodeId, Role};

    #[test]
    fn failure_elsewhere_blocks_maintenance_only_if_a_guarantee_is_at_stake() {
        let is_allowed = |inputs: &StatusInputs| check_other_regions(inputs, "r2").is_ok();
        assert!(!is_allowed(&with_learner(&[1, 2, 4])), "the quorum");

        let mut inputs = with_learner(&[1, 2, 3, 4]);
        assert!(is_allowed(&inputs));
        inputs.statuses.values_mut().next().unwrap().is_stopping = true;
        assert!(!is_allowed(&inputs), "a voter that is shutting down");

        let mut inputs = with_learner(&[1, 2, 3]);
        inputs.policies.push(policy("eu", "r1,r2"));
        assert_eq!(
            effects_of_stop(&inputs, "r2"),
            ["while r2 is stopped, pushes to eu fail"]
        );
        assert!(is_allowed(&inputs));
        inputs.policies.push(policy("team", "r1,r2,r4"));
        assert!(!is_allowed(&inputs), "the ack policy");

        let mut inputs = with_learner(&[1, 2, 3]);
        inputs.placements.push(placement(&[2, 4], 1, 50));
        assert!(!is_allowed(&inputs), "the last reachable replica");
    }

    #[test]
    fn the_loss_of_the_quorum_stops_all_writes() {
        let mut inputs = with_arbiter(&[1, 2]);
        assert_eq!(effects_of_stop(&inputs, "r1").concat(), "");
        lose_arbiter(&mut inputs, 2);
        let effects = effects_of_stop(&inputs, "r1").concat();
        assert!(effects.contains("all writes fail"), "{effects}");
        assert!(effects.ends_with("the arbiter is unusable"), "{effects}");

        inputs.raft.has_arbiter = false;
        for status in inputs.statuses.values_mut() {
            status.arbiter = None;
        }
        inputs.linearizable_prefixes.insert("prod".to_owned());
        let effects = effects_of_stop(&inputs, "r1").concat();
        assert!(
            effects.ends_with("no arbiter; tag reads of prod fail too"),
            "{effects}"
        );
    }

    #[test]
    fn a_learner_can_stop_beside_the_holder_unless_more_pushes_would_fail() {
        let is_allowed =
            |inputs: &StatusInputs, region: &str| check_other_regions(inputs, region).is_ok();
        let mut inputs = with_arbiter(&[2, 3]);
        let mut learner = info(3, "r3");
        learner.role = Role::Learner;
        inputs
            .placement_rules
            .data_regions
            .insert(learner.region.clone());
        inputs.nodes.push(learner);
        inputs.raft.leader = Some(NodeId(2));
        hold_arbiter(&mut inputs, 2, 2);
        assert!(is_allowed(&inputs, "r3"));
        assert!(!is_allowed(&inputs, "r2"), "the holder");
        inputs.policies.push(policy("eu", "r1,r2"));
        assert!(is_allowed(&inputs, "r3"), "these pushes already fail");
        inputs.policies.push(policy("team", "*"));
        assert!(!is_allowed(&inputs, "r3"), "the second replica");
    }
}
