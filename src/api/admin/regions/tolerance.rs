//! Computes the effect of a membership change on quorum and failure tolerance. Performs no I/O.
//!
//! A node's `target_role` is its role after any pending change, and `removing` is nonzero once its
//! removal has started. Data regions are those that store blobs.

use std::collections::BTreeMap;

use crate::api::types::{ArbiterState, FromTo, Tolerance};
use crate::health::StatusInputs;
use crate::model::topology::Role;
use crate::state::query::NodeInfo;

/// What the nodes report about the arbiter of two voters. The default is a cluster without one.
#[derive(Default)]
pub struct ArbiterSetup {
    /// Whether the arbiter lets either of the present two voters fail.
    is_ready: bool,
    /// The setting of each region whose active node responds and has one.
    locations: BTreeMap<String, String>,
}

impl ArbiterSetup {
    pub fn of(inputs: &StatusInputs) -> ArbiterSetup {
        let nodes = inputs.nodes.iter();
        let active = nodes.filter(|node| node.target_role() != Role::Standby);
        let locations = active.filter_map(|node| {
            let location = &inputs.statuses.get(&node.id)?.arbiter.as_ref()?.location;
            (!location.is_empty()).then(|| (node.region.to_string(), location.clone()))
        });
        ArbiterSetup {
            is_ready: inputs.arbiter_state() == Some(ArbiterState::Ready),
            locations: locations.collect(),
        }
    }

    /// Returns whether the `voters` are two regions with the same setting.
    fn is_shared_by(&self, voters: &[&str]) -> bool {
        let location = |region: &str| self.locations.get(region);
        matches!(*voters, [a, b] if location(a).is_some() && location(a) == location(b))
    }
}

/// Returns the effect of giving region `name` this role, or of removing it if `role` is `None`.
/// Pending membership changes are counted as complete. `has_on_unmet` is whether `*` sets `on-unmet`.
pub fn tolerance(
    nodes: &[NodeInfo],
    name: &str,
    role: Option<Role>,
    arbiter: &ArbiterSetup,
    has_on_unmet: bool,
) -> Tolerance {
    tolerance_with_learner(nodes, name, role, arbiter, has_on_unmet, None)
}

/// Like [`tolerance`]. If the change costs a voter, suggests promoting `learner` in its place.
pub fn tolerance_with_learner(
    nodes: &[NodeInfo],
    name: &str,
    role: Option<Role>,
    arbiter: &ArbiterSetup,
    has_on_unmet: bool,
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
    let others = nodes
        .iter()
        .filter(|node| !is_changed(node) && node.removing == 0 && node.target_role().votes());
    let mut voters = Vec::from_iter(others.map(|node| node.region.as_str()));
    voters.extend(role.is_some_and(Role::votes).then_some(name));
    let had_arbiter = from == 2 && arbiter.is_ready;
    // Every change of the voters removes the arbiter, and a new pair enrolls its own.
    let has_arbiter = match from == to {
        true => had_arbiter,
        false => arbiter.is_shared_by(&voters),
    };
    Tolerance {
        voters: from_to(from, to, |voters| voters),
        quorum: from_to(from, to, |voters| voters / 2 + 1),
        failure_tolerance: FromTo {
            before: tolerated_failures(from + u64::from(had_arbiter)),
            after: tolerated_failures(to + u64::from(has_arbiter)),
        },
        data_regions,
        warnings: warnings(
            name,
            from,
            to,
            data_regions,
            has_arbiter,
            has_on_unmet,
            learner,
        ),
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
    has_arbiter: bool,
    has_on_unmet: bool,
    learner: Option<&str>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if after > before && after > 7 {
        warnings.push(format!(
            "the cluster already has the maximum of {before} voters; add {name} with role learner"
        ));
    }
    let is_weakened = after < before && (after < 3 || after.is_multiple_of(2));
    if after != before && has_arbiter {
        warnings.push(
            "both voters have `arbiter.store`, so they tolerate one failure once `roadstead status` \
             shows the arbiter as ready; until then, all writes stop if either one fails"
                .to_owned(),
        );
    } else if let Some(learner) = learner.filter(|_| is_weakened) {
        warnings.push(format!(
            "{after} voter(s) tolerate {} failure(s); to keep {before} voters, first run \
             `roadstead region promote {learner}`",
            tolerated_failures(after)
        ));
    } else if after != before && after == 2 {
        warnings.push(
            "with two voters, all writes stop if either one fails; add a third region or a witness \
             soon, or give both the same `arbiter.store`"
                .to_owned(),
        );
    } else if after != before && after == 1 {
        warnings.push(
            "with one voter, all writes stop if it fails, and the most recent pushes may be lost"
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
    if data_regions.after != data_regions.before && data_regions.after == 2 && !has_on_unmet {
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
            warnings("r9", before, after, data_regions, false, false, None)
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
        let removed = |inputs: &StatusInputs, name| {
            let learner = inputs.ready_learner(name);
            tolerance_with_learner(
                &inputs.nodes,
                name,
                None,
                &ArbiterSetup::default(),
                false,
                learner,
            )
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
        let no_arbiter = ArbiterSetup::default();
        let removed = tolerance(&nodes, "r2", None, &no_arbiter, false);
        let change = |before, after| FromTo { before, after };
        assert_eq!(
            (removed.voters, removed.data_regions),
            (change(2, 1), change(3, 2))
        );
        let promoted = tolerance(&nodes, "r3", Some(Role::Voter), &no_arbiter, false);
        assert_eq!(
            (promoted.voters, promoted.failure_tolerance),
            (change(2, 3), change(0, 1))
        );
        let new = tolerance(&nodes, "r5", Some(Role::Witness), &no_arbiter, false);
        assert_eq!((new.voters, new.data_regions), (change(2, 3), change(3, 3)));
    }

    #[test]
    fn an_arbiter_counts_only_for_two_voters_that_share_it() {
        let setup = |is_ready, stores: [&str; 2]| {
            let locations = ["r1", "r2"].into_iter().zip(stores);
            let locations = locations.map(|(region, store)| (region.to_owned(), store.to_owned()));
            ArbiterSetup {
                is_ready,
                locations: locations.collect(),
            }
        };
        let (same, different) = (["s3://a", "s3://a"], ["s3://a", "s3://b"]);
        for (voters, name, role, arbiter, expected) in [
            (3, "r3", None, setup(false, same), (1, 1)),
            (3, "r3", Some(Role::Learner), setup(false, same), (1, 1)),
            (3, "r3", None, setup(false, different), (1, 0)),
            (3, "r2", None, setup(false, same), (1, 0)),
            (2, "r3", Some(Role::Voter), setup(true, same), (1, 1)),
            (2, "r3", Some(Role::Learner), setup(true, same), (1, 1)),
            (2, "r3", Some(Role::Learner), setup(false, same), (0, 0)),
            (2, "r2", None, setup(true, same), (1, 0)),
        ] {
            let found =
                tolerance(&tests::voters(voters), name, role, &arbiter, false).failure_tolerance;
            let case = format!("{voters} voters, {name} as {role:?}");
            assert_eq!((found.before, found.after), expected, "{case}");
        }
        let removed = tolerance(&tests::voters(3), "r3", None, &setup(false, same), false);
        assert!(removed.warnings[0].contains("shows the arbiter as ready"));
    }

    #[test]
    fn asks_for_on_unmet_only_if_it_is_not_set() {
        let (nodes, no_arbiter) = (tests::voters(3), ArbiterSetup::default());
        for has_on_unmet in [false, true] {
            let removed = tolerance(&nodes, "r3", None, &no_arbiter, has_on_unmet);
            let warnings = removed.warnings.concat();
            assert_eq!(warnings.contains("on-unmet"), !has_on_unmet, "{warnings}");
            assert!(warnings.contains("all writes stop"), "{warnings}");
        }
    }
}
