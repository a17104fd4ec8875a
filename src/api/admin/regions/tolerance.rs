//! Computes the effect of a membership change on quorum and failure tolerance. Performs no I/O.
//!
//! A node's `target_role` is its role after any pending change, and `removing` is nonzero once its
//! removal has started. Data regions are those that store blobs.

use std::collections::BTreeSet;

use crate::api::types::{BrokenLink, FromTo, State, Status, Tolerance};
use crate::model::policy::Effective;
use crate::model::topology::Role;
use crate::state::query::NodeInfo;

/// Returns the effect of giving region `name` this role, or of removing it if `role` is `None`.
/// Pending membership changes are counted as complete.
pub fn tolerance(nodes: &[NodeInfo], name: &str, role: Option<Role>) -> Tolerance {
    let is_changed = |node: &&NodeInfo| node.region.as_str() == name;
    let before = |predicate: fn(Role) -> bool| {
        let nodes = nodes.iter().filter(|node| predicate(node.target_role()));
        nodes.filter(|node| node.removing == 0).count() as u64
    };
    let after = |predicate: fn(Role) -> bool| {
        let others = nodes
            .iter()
            .filter(|node| !is_changed(node) && node.removing == 0);
        let others = others.filter(|node| predicate(node.target_role())).count() as u64;
        others + u64::from(role.is_some_and(predicate))
    };
    let (from, to) = (before(Role::votes), after(Role::votes));
    let remote = || {
        nodes
            .iter()
            .filter(|node| node.is_remote() && node.removing == 0)
    };
    let remains = |node: &&NodeInfo| !is_changed(node) || role.is_some_and(Role::stores_blobs);
    let data_regions = FromTo {
        before: before(Role::stores_blobs) - remote().count() as u64,
        after: after(Role::stores_blobs) - remote().filter(remains).count() as u64,
    };
    Tolerance {
        voters: from_to(from, to, |voters| voters),
        quorum: from_to(from, to, |voters| voters / 2 + 1),
        failure_tolerance: from_to(from, to, tolerated_failures),
        data_regions,
        warnings: warnings(name, from, to, data_regions),
    }
}

fn from_to(before: u64, after: u64, derive: impl Fn(u64) -> u64) -> FromTo {
    FromTo {
        before: derive(before),
        after: derive(after),
    }
}

/// Returns how many voters can fail without loss of quorum.
fn tolerated_failures(voters: u64) -> u64 {
    voters.saturating_sub(1) / 2
}

fn warnings(name: &str, before: u64, after: u64, data_regions: FromTo) -> Vec<String> {
    let mut warnings = Vec::new();
    if after > before && after > 7 {
        warnings.push(format!(
            "the cluster already has the maximum of {before} voters; add {name} with role learner"
        ));
    }
    if after != before && after == 2 {
        warnings.push(
            "with two voters, pushes stop if either one fails; add a third region or a witness soon"
                .to_owned(),
        );
    } else if after != before && after == 1 {
        warnings.push(
            "with one voter, pushes stop if it fails, and the most recent pushes may be lost"
                .to_owned(),
        );
    } else if after != before && after > 2 && after.is_multiple_of(2) {
        warnings.push(format!(
            "{after} voters tolerate {} failure(s), the same as {} voters, but need a larger \
             quorum; use an odd number of voters",
            tolerated_failures(after),
            after - 1
        ));
    }
    if data_regions.after != data_regions.before && data_regions.after == 2 {
        warnings.push(
            "with two data regions, only one replica remains if either one fails; choose whether \
             pushes then wait (`roadstead policy set '*' on-unmet=hold`) or succeed with a \
             warning (`on-unmet=accept`)"
                .to_owned(),
        );
    }
    warnings
}

/// Returns a warning if a drain, which prepares a region's removal, leaves fewer data regions than
/// a push needs. With `accept_unmet`, the policy accepts such pushes anyway.
pub fn push_capacity_warning(
    available: usize,
    needed: usize,
    policy: &Effective,
) -> Option<String> {
    if available >= needed {
        return None;
    }
    let consequence = if policy.accept_unmet.value {
        "are accepted with a warning"
    } else {
        "wait and then fail"
    };
    Some(format!(
        "pushes require {needed} data regions that are not draining, but the cluster now has \
         {available}; pushes {consequence} until a region is resumed, added or removed; to require fewer \
         regions, run `roadstead policy set '*' ack={available}`"
    ))
}

/// Returns the reason to reject a change after which no quorum of voters would be reachable. A
/// region with a stalled disk counts as unreachable.
/// `role` is the new role of region `name`, or `None` for its removal.
pub fn quorum_loss_reason(
    status: &Status,
    nodes: &[NodeInfo],
    name: &str,
    role: Option<Role>,
) -> Option<String> {
    let is_available = |node: &NodeInfo| {
        let mut regions = status.regions.iter();
        let region = regions.find(|region| region.name == node.region.as_str());
        region.is_some_and(|region| {
            region.active_node_state() != State::Unreachable && !region.has_stalled_disk()
        })
    };
    let will_vote = |node: &&NodeInfo| {
        if node.region.as_str() == name {
            role.is_some_and(Role::votes)
        } else {
            node.removing == 0 && node.target_role().votes()
        }
    };
    let voters: Vec<&NodeInfo> = nodes.iter().filter(will_vote).collect();
    let live = voters.iter().filter(|node| is_available(node)).count();
    // The state machine rejects the removal of the last voter.
    if voters.is_empty() || live > voters.len() / 2 {
        return None;
    }
    Some(format!(
        "pushes would stop: only {live} of {} voters would be reachable and have working disks after this change, and a quorum requires {}",
        voters.len(),
        voters.len() / 2 + 1
    ))
}

/// Returns the reason to reject the removal of region `name` if it is the only relay of a broken
/// link. A region that is drained or changes its role keeps relaying.
pub fn relay_loss_reason(status: &Status, name: &str) -> Option<String> {
    let links = status.broken_links.iter();
    let remaining = links.filter(|link| link.from != name && link.to != name);
    only_relay_reason(status, name, remaining)
}

/// Like [`relay_loss_reason`] for standby `id` of region `name`, which can also relay the links of
/// its own region. The status names relays by region, so any reachable standby may be the relay.
pub fn standby_relay_loss_reason(status: &Status, name: &str, id: &str) -> Option<String> {
    let mut nodes = status.regions.iter().flat_map(|region| &region.nodes);
    let is_reachable = nodes.any(|node| node.id == id && node.state != State::Unreachable);
    only_relay_reason(status, name, status.broken_links.iter()).filter(|_| is_reachable)
}

/// Describes the first of `links` that only region `name` can relay.
fn only_relay_reason<'a>(
    status: &Status,
    name: &str,
    mut links: impl Iterator<Item = &'a BrokenLink>,
) -> Option<String> {
    let link = links.find(|link| {
        link.relays.iter().any(|relay| relay == name) && !has_path_without(status, link, name)
    })?;
    Some(format!(
        "region {name} relays the broken link from {} to {}, and no other region can; pushes would \
         stop in one or both of those regions",
        link.from, link.to
    ))
}

/// Returns whether working links connect the ends of `link` without a relay in region `removed`.
fn has_path_without(status: &Status, link: &BrokenLink, removed: &str) -> bool {
    let mut reached = BTreeSet::from([link.from.as_str()]);
    let mut pending = vec![link.from.as_str()];
    while let Some(from) = pending.pop() {
        for region in &status.regions {
            let to = region.name.as_str();
            let mut broken = status.broken_links.iter();
            let is_usable = (to != removed || to == link.to)
                && region.active_node_state() != State::Unreachable
                && !broken.any(|other| other.from == from && other.to == to);
            if is_usable && reached.insert(to) {
                pending.push(to);
            }
        }
    }
    reached.contains(link.to.as_str())
}

/// Like [`tolerance`] for the removal of region `name`, and also considers broken links.
pub fn removal_tolerance(status: &Status, nodes: &[NodeInfo], name: &str) -> Tolerance {
    let mut effect = tolerance(nodes, name, None);
    let failures = &mut effect.failure_tolerance;
    if !status.broken_links.is_empty() {
        failures.before = failures.before.min(status.failure_tolerance as u64);
    }
    if let Some(reason) = relay_loss_reason(status, name) {
        failures.after = 0;
        effect.warnings.push(reason);
    }
    effect
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::admin::status::tests;
    use crate::api::types::{StalledVolume, VolumeKind};

    #[test]
    fn warns_about_even_or_excess_voters() {
        let warned = |before, after| {
            let data_regions = FromTo { before, after };
            warnings("r9", before, after, data_regions)
        };
        assert!(warned(1, 2)[0].contains("two voters"));
        assert!(warned(1, 2)[1].contains("on-unmet"));
        assert!(warned(2, 3).is_empty());
        assert!(warned(3, 4)[0].contains("4 voters tolerate 1 failure(s), the same as 3 voters"));
        assert!(warned(3, 2)[0].contains("two voters"));
        assert!(warned(2, 1)[0].contains("one voter"));
        assert!(warned(7, 8)[0].contains("role learner"));
        assert!(warned(4, 4).is_empty());
        assert!(warned(1, 0).is_empty(), "the state machine rejects this");
        assert_eq!([1, 2, 3, 4, 5].map(tolerated_failures), [0, 0, 1, 1, 2]);
    }

    #[test]
    fn counts_pending_changes() {
        let mut nodes = tests::voters(4);
        nodes[3].removing = 7;
        nodes[2].wanted_role = Some(Role::Learner);
        let removed = tolerance(&nodes, "r2", None);
        let change = |before, after| FromTo { before, after };
        assert_eq!(
            (removed.voters, removed.data_regions),
            (change(2, 1), change(3, 2))
        );
        let promoted = tolerance(&nodes, "r3", Some(Role::Voter));
        assert_eq!(
            (promoted.voters, promoted.failure_tolerance),
            (change(2, 3), change(0, 1))
        );
        let new = tolerance(&nodes, "r5", Some(Role::Witness));
        assert_eq!((new.voters, new.data_regions), (change(2, 3), change(3, 3)));
    }

    #[test]
    fn rejects_change_without_reachable_quorum() {
        let nodes = tests::voters(3);
        let all_up = tests::sample();
        assert!(quorum_loss_reason(&all_up, &nodes, "r1", None).is_none());
        let leader_down = tests::sample_without_the_leader();
        assert!(
            quorum_loss_reason(&leader_down, &nodes, "r1", None).is_none(),
            "r1 is the unreachable region"
        );
        assert!(quorum_loss_reason(&leader_down, &nodes, "r2", None).is_some());
        assert!(quorum_loss_reason(&leader_down, &nodes, "r2", Some(Role::Learner)).is_some());
        assert!(quorum_loss_reason(&leader_down, &nodes, "r2", Some(Role::Voter)).is_none());
    }

    #[test]
    fn rejects_removal_of_the_only_relay() {
        let (nodes, mut status) = (tests::voters(3), tests::sample());
        status.failure_tolerance = 0;
        status.broken_links = vec![BrokenLink {
            from: "r1".to_owned(),
            to: "r3".to_owned(),
            relays: vec!["r2".to_owned()],
        }];
        let reason = relay_loss_reason(&status, "r2").unwrap();
        assert!(reason.contains("relays the broken link from r1 to r3"));
        let effect = removal_tolerance(&status, &nodes, "r2");
        assert_eq!(effect.failure_tolerance.before, 0);
        assert!(effect.warnings.contains(&reason));
        assert!(relay_loss_reason(&status, "r3").is_none());

        let mut other_relay = status.regions[1].clone();
        other_relay.name = "r4".to_owned();
        status.regions.push(other_relay);
        assert!(relay_loss_reason(&status, "r2").is_none());
    }

    #[test]
    fn rejects_removal_of_a_standby_that_is_the_only_relay() {
        let mut status = tests::sample();
        let mut standby = status.regions[1].nodes[0].clone();
        (standby.id, standby.role) = ("4".to_owned(), Role::Standby);
        status.regions[1].nodes.push(standby);
        let is_rejected = |status: &mut Status, from: &str, to: &str| {
            status.broken_links = vec![BrokenLink {
                from: from.to_owned(),
                to: to.to_owned(),
                relays: vec!["r2".to_owned()],
            }];
            standby_relay_loss_reason(status, "r2", "4").is_some()
        };
        assert!(is_rejected(&mut status, "r1", "r3"));

        // A link of the standby's own region depends on the standby only without a third region.
        assert!(!is_rejected(&mut status, "r1", "r2"));
        status.regions.pop();
        assert!(is_rejected(&mut status, "r1", "r2"));
        assert!(is_rejected(&mut status, "r2", "r1"));
        assert!(relay_loss_reason(&status, "r2").is_none());

        status.regions[1].nodes[1].state = State::Unreachable;
        assert!(!is_rejected(&mut status, "r2", "r1"));
    }

    #[test]
    fn counts_a_region_with_a_stalled_disk_as_failed() {
        let (nodes, mut status) = (tests::voters(3), tests::sample());
        status.regions[0].nodes[0].stalled_volumes = vec![StalledVolume {
            kind: VolumeKind::Blobs,
            directory: None,
        }];
        assert!(quorum_loss_reason(&status, &nodes, "r1", None).is_none());
        assert!(quorum_loss_reason(&status, &nodes, "r2", None).is_some());
        assert!(quorum_loss_reason(&status, &nodes, "r2", Some(Role::Learner)).is_some());
    }
}
