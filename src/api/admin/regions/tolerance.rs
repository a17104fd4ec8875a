//! Computes the effect of a membership change on quorum and failure tolerance. Performs no I/O.
//!
//! A node's `target_role` is its role after any pending change, and `removing` is nonzero once its
//! removal has started. Data regions are those that store blobs.

use crate::api::types::{FromTo, Tolerance};
use crate::model::topology::Role;
use crate::state::query::NodeInfo;

/// Returns the effect of giving region `name` this role, or of removing it if `role` is `None`.
/// Pending membership changes are counted as complete.
pub fn tolerance(nodes: &[NodeInfo], name: &str, role: Option<Role>) -> Tolerance {
    tolerance_with_learner(nodes, name, role, None)
}

/// Like [`tolerance`]. If the change costs a voter, suggests promoting `learner` in its place.
pub fn tolerance_with_learner(
    nodes: &[NodeInfo],
    name: &str,
    role: Option<Role>,
    learner: Option<&str>,
) -> Tolerance {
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
        warnings: warnings(name, from, to, data_regions, learner),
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

fn warnings(
    name: &str,
    before: u64,
    after: u64,
    data_regions: FromTo,
    learner: Option<&str>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if after > before && after > 7 {
        warnings.push(format!(
            "the cluster already has the maximum of {before} voters; add {name} with role learner"
        ));
    }
    let is_weakened = after < before && (after < 3 || after.is_multiple_of(2));
    if let Some(learner) = learner.filter(|_| is_weakened) {
        warnings.push(format!(
            "{after} voter(s) tolerate {} failure(s); to keep {before} voters, first run \
             `roadstead region promote {learner}`",
            tolerated_failures(after)
        ));
    } else if after != before && after == 2 {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests;

    #[test]
    fn warns_about_even_or_excess_voters() {
        let warned = |before, after| {
            let data_regions = FromTo { before, after };
            warnings("r9", before, after, data_regions, None)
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
    fn a_ready_learner_is_suggested_in_place_of_a_voter() {
        let mut inputs = tests::three_regions(&[1, 2, 3, 4]);
        inputs.nodes = tests::voters(4);
        inputs.nodes[3].role = Role::Learner;
        let removed = |inputs: &crate::health::StatusInputs, name| {
            let learner = inputs.ready_learner(name);
            tolerance_with_learner(&inputs.nodes, name, None, learner)
                .warnings
                .concat()
        };
        assert!(removed(&inputs, "r3").ends_with("first run `roadstead region promote r4`"));
        assert_eq!(removed(&inputs, "r4"), "");
        inputs.statuses.pop_last();
        assert!(removed(&inputs, "r3").contains("add a third region"));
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
}
