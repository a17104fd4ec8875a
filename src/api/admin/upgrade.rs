//! Routes that show the cluster version, and raise it once every node supports a newer one.
//!
//! The cluster version determines which log commands may be used, so that nodes of different
//! releases can run together. A node's `reads` is the highest version that it supports.

use std::io;

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, QueryParams, Route, node_statuses, parse_query, route,
};
use crate::api::endpoints::{FinalizeUpgrade, GetUpgrade};
use crate::api::types::{FinalizeQuery, NodeRelease, Upgrade};
use crate::health;
use crate::model::conditions::{AtFinalize, Condition, codes};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::NodeId;
use crate::state::COMMAND_VERSION;
use crate::state::query::NodeInfo;
use crate::util::budget::Budget;

pub fn routes() -> Vec<Route> {
    vec![
        route::<GetUpgrade, _>(show),
        route::<FinalizeUpgrade, _>(finalize),
    ]
}

async fn show(State(api): State<Api>, caller: Caller) -> ApiResult<Upgrade> {
    Ok(Json(upgrade_state(&api, &caller).await?))
}

/// Raises the cluster version to the newest one that every node supports.
async fn finalize(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<FinalizeQuery>,
) -> ApiResult<Upgrade> {
    let confirmation = parse_query(query, "pass `yes=true` or `yes=false`")?;
    // A stale or empty member list could hide a node of an earlier release.
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    let state = upgrade_state(&api, &caller).await?;
    let Some(to) = state.can_raise_to else {
        if state.obstacles.is_empty() {
            return Ok(Json(state));
        }
        let hint = "upgrade, reconfigure, reconnect or remove the listed regions, then finalize \
            again; check progress with `roadstead upgrade show`";
        let reason = state.obstacles.join("; ");
        return Err(ApiError::conflict(reason, hint));
    };
    if !state.changes.is_empty() && !confirmation.yes {
        let reason = format!(
            "finalizing needs a confirmation: {}",
            state.changes.join("; ")
        );
        let hint = "prepare for these changes, then run `roadstead upgrade finalize --yes`";
        return Err(ApiError::conflict(reason, hint));
    }
    let raise = Body::RaiseVersion(pb::RaiseVersion { to });
    let detail = format!("{} -> {to}", state.cluster_version);
    caller
        .commit("upgrade-finalize", "cluster", detail, raise)
        .await?;
    Ok(Json(Upgrade {
        notes: state.notes,
        ..upgrade_state(&api, &caller).await?
    }))
}

fn kept_copies_note(copies: u32) -> String {
    format!(
        "the cluster has more than {copies} data regions, so finalizing sets copies={copies} on '*' \
         and starts no transfer; to store every image in every region, then run `roadstead policy \
         unset '*' copies`; if a file for `roadstead apply` declares '*', add `copies: {copies}` to it"
    )
}

async fn upgrade_state(api: &Api, caller: &Caller) -> io::Result<Upgrade> {
    let view = api.metadata.view();
    let cluster_version = view.cluster_version()?.unwrap_or(COMMAND_VERSION);
    let nodes = view.nodes()?;
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let statuses = node_statuses(api, &ids).await?;
    let describe_node = |node: &NodeInfo| {
        let status = statuses.get(&node.id);
        NodeRelease {
            region: node.region.to_string(),
            node: node.id.to_string(),
            release: status
                .map_or(&node.version, |status| &status.version)
                .clone(),
            reads: status.map(|status| status.command_version),
        }
    };
    let mut upgrade = evaluate_upgrade(cluster_version, nodes.iter().map(describe_node).collect());
    if upgrade.can_raise_to.is_some() {
        upgrade
            .notes
            .extend(view.copies_kept_at_finalize()?.map(kept_copies_note));
        let inputs = Box::pin(health::gather(
            &api.health_sources(),
            caller.is_global_admin(),
        ))
        .await?;
        // The settings of a node that did not report are unknown.
        let silent = nodes
            .iter()
            .filter(|node| !inputs.statuses.contains_key(&node.id));
        let silent = silent.map(|node| format!("region {} is unreachable", node.region));
        upgrade.obstacles.extend(silent);
        add_conditions(
            &mut upgrade,
            &inputs.verdict().conditions,
            caller.is_global_admin(),
        );
    }
    Ok(upgrade)
}

/// Adds the conditions that prevent finalizing, and those that it changes.
fn add_conditions(upgrade: &mut Upgrade, conditions: &[Condition], is_admin: bool) {
    let messages = |treatment: AtFinalize| {
        let kinds = codes::all().filter(move |code| code.at_finalize == treatment);
        let matching = kinds.flat_map(|code| {
            conditions
                .iter()
                .filter(|condition| code.matches(condition))
        });
        Vec::from_iter(matching.map(|condition| condition.message.clone()))
    };
    let refused = messages(AtFinalize::Refused);
    if is_admin {
        upgrade.obstacles.extend(refused);
        upgrade.changes = messages(AtFinalize::Confirmed);
    } else if !refused.is_empty() {
        let obstacle = "an account with `*:admin` must correct a node's configuration";
        upgrade.obstacles.push(obstacle.to_owned());
    }
    if !upgrade.obstacles.is_empty() {
        upgrade.can_raise_to = None;
    }
}

/// Determines the version that the cluster can be raised to, or the obstacles to raising it.
fn evaluate_upgrade(cluster_version: u32, nodes: Vec<NodeRelease>) -> Upgrade {
    let newest = nodes.iter().filter_map(|node| node.reads).max();
    let mut obstacles = Vec::new();
    for node in &nodes {
        match node.reads {
            None => obstacles.push(format!("region {} is unreachable", node.region)),
            Some(reads) if Some(reads) < newest => obstacles.push(format!(
                "region {} runs release {}, which supports cluster versions up to {reads}",
                node.region, node.release
            )),
            Some(_) => {}
        }
    }
    let newer_version = newest.filter(|newest| *newest > cluster_version);
    Upgrade {
        cluster_version,
        can_raise_to: newer_version.filter(|_| obstacles.is_empty()),
        // Obstacles are irrelevant if there is no newer version.
        obstacles: newer_version.map(|_| obstacles).unwrap_or_default(),
        changes: Vec::new(),
        notes: Vec::new(),
        nodes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(region: &str, reads: Option<u32>) -> NodeRelease {
        NodeRelease {
            region: region.to_owned(),
            node: String::new(),
            release: "1".to_owned(),
            reads,
        }
    }

    #[test]
    fn unsafe_settings_block_the_upgrade_or_need_a_confirmation() {
        let conditions = [
            codes::GC_PAUSED.of_cluster("unrelated"),
            codes::UNSAFE_UNTIL_FINALIZED.of_cluster("upstream corp will need a login"),
            codes::UNSAFE_CONFIGURATION.of_cluster("r1 serves plain HTTP"),
        ];
        let evaluate = |conditions: &[Condition], is_admin| {
            let mut upgrade = evaluate_upgrade(18, vec![node("r1", Some(19))]);
            add_conditions(&mut upgrade, conditions, is_admin);
            upgrade
        };
        let confirmed = evaluate(&conditions[..2], true);
        assert_eq!(confirmed.can_raise_to, Some(19));
        assert_eq!(confirmed.changes, ["upstream corp will need a login"]);
        let blocked = evaluate(&conditions, true);
        assert_eq!(blocked.can_raise_to, None);
        assert_eq!(blocked.obstacles, ["r1 serves plain HTTP"]);
        let redacted = evaluate(&conditions, false);
        assert_eq!((redacted.can_raise_to, redacted.changes.len()), (None, 0));
        assert!(!redacted.obstacles[0].contains("HTTP"), "{redacted:?}");
    }

    #[test]
    fn older_or_unreachable_node_blocks_upgrade() {
        let evaluate_with =
            |second| evaluate_upgrade(4, vec![node("r1", Some(5)), node("r2", second)]);
        assert_eq!(evaluate_with(Some(5)).can_raise_to, Some(5));
        for (second, reason) in [
            (Some(4), "cluster versions up to 4"),
            (None, "is unreachable"),
        ] {
            let state = evaluate_with(second);
            assert_eq!(state.can_raise_to, None);
            assert!(state.obstacles[0].contains(reason), "{state:?}");
        }
        let raised = evaluate_upgrade(5, vec![node("r1", Some(5)), node("r2", None)]);
        assert_eq!((raised.can_raise_to, raised.obstacles.len()), (None, 0));
    }
}
