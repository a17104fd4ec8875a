//! Evaluates the removal of a region before anything changes. The preview, the console and the
//! removal itself, forced or not, all use this plan.

use std::collections::BTreeSet;
use std::io;

use crate::api::admin::call::{Api, ApiError};
use crate::api::admin::regions::node::{describe_drill, has_on_unmet, member_node};
use crate::api::admin::regions::tolerance::{ArbiterSetup, tolerance_with_learner};
use crate::api::types::{Status, Tolerance};
use crate::health::StatusInputs;
use crate::model::topology::NodeId;
use crate::state::View;
use crate::state::query::{NodeInfo, Serving};

/// A reason to refuse a removal.
pub(super) enum Obstacle {
    /// Depends on which nodes and links work, which the state machine does not know. Holds the
    /// reason and the next step.
    Outage(String, &'static str),
    /// The state machine will refuse the removal for this reason.
    Rule(String),
}

pub(super) struct RemovalPlan {
    pub obstacle: Option<Obstacle>,
    /// The effect on the quorum, with a warning for each setting that depends on the region.
    pub tolerance: Tolerance,
    /// The number and size of the blobs that no other serving region stores.
    pub lost: (u64, u64),
}

pub(super) const QUORUM_HINT: &str =
    "recover the failed regions that `roadstead status` lists, or remove them first";

pub(super) async fn plan_removal(
    api: &Api,
    inputs: &StatusInputs,
    status: &Status,
    name: &str,
    force: bool,
) -> Result<RemovalPlan, ApiError> {
    let (node, view) = (member_node(api, name)?, api.metadata.view());
    let nodes = view.nodes()?;
    let (serving, id) = (inputs.serving(), node.id);
    let cached = api
        .walk(move |view| view.last_cached_copies(&serving, id))
        .await?;
    let change = inputs.change_of(name, None);
    let obstacle = if node.removing > 0 {
        None
    } else if let Some(reason) = inputs.quorum_lost_by(&change) {
        Some(Obstacle::Outage(reason, QUORUM_HINT))
    } else if let Some(reason) = inputs.link_cut_by(&change).filter(|_| !force) {
        Some(Obstacle::Outage(reason, "repair the link first"))
    } else if let Some(reason) = inputs.consumers_cut_off_by(name).filter(|_| !force) {
        let remedy = format!(
            "fix the problems that `roadstead in-use list` shows, or run `roadstead region drain {name} --wait` and then pass `--force`"
        );
        Some(Obstacle::Outage(
            format!("{reason}; {remedy}"),
            "nothing was changed",
        ))
    } else if cached.0 > 0 && !force {
        let reason = format!(
            "{name} caches the only available copy of {} blob(s); restore or add a region that their `regions` policy allows",
            cached.0
        );
        Some(Obstacle::Outage(
            reason,
            "list the tags with `roadstead risk`",
        ))
    } else {
        // The reason can name another team's prefix.
        let redacted = || "a policy or the quorum depends on the region".to_owned();
        let reason = view.check_removal(&node, force)?;
        reason.map(|reason| {
            Obstacle::Rule(if inputs.is_for_admin {
                reason
            } else {
                redacted()
            })
        })
    };
    let arbiter = ArbiterSetup::of(inputs);
    let learner = inputs.ready_learner(name);
    let mut tolerance =
        tolerance_with_learner(&nodes, name, None, &arbiter, has_on_unmet(api)?, learner);
    let failures = &mut tolerance.failure_tolerance;
    if !status.broken_links.is_empty() {
        failures.before = failures.before.min(status.failure_tolerance as u64);
    }
    if let Some(reason) = inputs.link_cut_by(&change) {
        failures.after = 0;
        tolerance.warnings.push(reason);
    }
    tolerance
        .warnings
        .extend(inputs.departure_warnings(name, change));
    tolerance
        .warnings
        .extend(under_replication_warning(&view, &node)?);
    tolerance.warnings.extend(inputs.fallback_warnings(name));
    tolerance.warnings.extend(dependents(inputs, &node));
    tolerance.warnings.extend(describe_drill(&view, name)?);
    tolerance.warnings.extend(inputs.describe_awaited_blobs());
    let lost = inputs
        .serving()
        .cost(&inputs.placements, &BTreeSet::<NodeId>::from([node.id]));
    Ok(RemovalPlan {
        obstacle,
        tolerance,
        lost: (lost.0 + cached.0, lost.1 + cached.1),
    })
}

/// Describes the blobs that are under-replicated after a drain or removal of `node`, because
/// neither waits for a region that is behind.
pub(super) fn under_replication_warning(
    view: &View,
    node: &NodeInfo,
) -> io::Result<Option<String>> {
    let (blobs, regions) = view.left_under_replicated_by(node.id)?;
    let names = Vec::from_iter(regions.iter().map(|region| region.as_str()));
    Ok((blobs > 0).then(|| {
        format!(
            "without {}, {blobs} blob(s) will have fewer than three replicas until {} has caught \
             up; a drain or removal does not wait for the third replica",
            node.region,
            names.join(" or ")
        )
    }))
}

/// Refuses a removal that the state machine would allow only by counting a region that is down.
pub(super) fn check_remaining_replicas(
    view: &View,
    node: &NodeInfo,
    serving: &Serving,
) -> Result<(), ApiError> {
    if !node.draining || node.removing > 0 {
        return Ok(());
    }
    let blocking = view.blobs_blocking_removal(node.id, serving)?.blobs;
    if blocking <= view.under_replicated_without(node.id)?.blobs {
        return Ok(());
    }
    Err(ApiError::conflict(
        format!(
            "without {}, {blocking} blob(s) would have too few replicas in working regions",
            node.region
        ),
        "recover the failed regions that `roadstead status` lists, or wait for the drain",
    ))
}

/// Describes the policies, pins and leader preference that refer to the region of `node`.
fn dependents(inputs: &StatusInputs, node: &NodeInfo) -> Vec<String> {
    let (name, mut warnings) = (&node.region, Vec::new());
    for policy in &inputs.policies {
        let Some(named) = policy.regions.named().filter(|named| named.contains(name)) else {
            continue;
        };
        let others = inputs.placement_rules.data_regions.iter();
        let left = others
            .filter(|other| *other != name && named.contains(other))
            .count();
        let consequence = match left {
            0 => "its pushes will fail".to_owned(),
            _ if left < policy.ack => format!(
                "its pushes will be stored in only {left} region(s), despite ack={}",
                policy.ack
            ),
            _ if policy.sets_regions => format!("{left} region(s) will remain"),
            _ => continue,
        };
        let prefix = inputs.prefix_name(policy);
        warnings.push(format!(
            "the policy of {prefix} names {name} (regions={}), and {consequence}; to use another \
             region, run `roadstead policy set '{prefix}' regions=…`",
            policy.regions
        ));
    }
    warnings.extend(inputs.warm_warning(name.as_str()));
    // A pin is not recorded, except as a replica that no policy requires.
    let extra = inputs.placements.iter().filter(|placement| {
        let required = inputs
            .placement_rules
            .target_replica_count(&placement.wanted);
        let rules = &inputs.placement_rules;
        placement.holders.contains(&node.id)
            && placement.holders.len() > required
            && !node.draining
            && !rules.is_backfilled_in(&placement.wanted, &node.region)
    });
    let extra: u64 = extra.map(|placement| placement.blobs).sum();
    if extra > 0 {
        warnings.push(format!(
            "{extra} blob(s) in {name} have more replicas than their policy requires, as pinned \
             images do; pins are not moved, so repeat `roadstead image pin` for a replacement"
        ));
    }
    if inputs.preferred_leader.as_deref() == Some(name.as_str()) {
        warnings.push(format!(
            "{name} is the preferred leader; choose another with `roadstead region prefer`"
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests::{placement, policy, with_learner};

    #[test]
    fn lists_the_settings_that_depend_on_a_region() {
        let mut inputs = with_learner(&[1, 2, 3, 4]);
        inputs
            .policies
            .extend([policy("team", "r2,r3"), policy("eu", "r1,r2")]);
        inputs.placements.push(placement(&[1, 2, 3, 4], 5, 50));
        inputs.preferred_leader = Some("r3".to_owned());
        inputs.warm_regions = ["r3", "r9"].map(str::to_owned).into();
        assert!(
            inputs
                .evaluate()
                .warnings
                .contains(&inputs.warm_warning("r9").unwrap())
        );
        let warnings = dependents(&inputs, &inputs.nodes[2]);
        let expected = [
            "the policy of team names r3 (regions=r2,r3), and its pushes will be stored in only 1 region(s), despite ack=2",
            "without replicas in r3, the images in use lose a warm region",
            "5 blob(s) in r3 have more replicas",
            "r3 is the preferred leader",
        ];
        assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
        for (warning, start) in warnings.iter().zip(expected) {
            assert!(warning.starts_with(start), "{warning}");
        }
    }
}
