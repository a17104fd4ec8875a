//! Searches with every rule in force. Each combines a few kinds of events, so that it stays small.

use super::search::{assert_safe, assert_safe_in_slices};
use super::setup::{BASIC, LEASES, OLD_COPY, PAIR, RECOVERY, Setup, UNSYNCED, Voters, voters};

/// Returns a search in which the leader makes the changes to `voters` at any moment.
fn changing(voters: &'static [Voters]) -> Setup {
    Setup {
        voters,
        max_term: 2,
        max_entries: 1,
        ..BASIC
    }
}

#[test]
fn failovers_and_releases_lose_nothing() {
    assert_safe(Setup {
        max_term: 4,
        max_entries: 3,
        ..BASIC
    });
}

#[test]
fn a_slow_read_misleads_no_node() {
    assert_safe(Setup {
        has_slow_reads: true,
        max_entries: 1,
        ..LEASES
    });
}

#[test]
fn power_failures_and_early_commits_lose_nothing() {
    assert_safe(UNSYNCED);
}

#[test]
fn no_leader_overlaps_the_lease_of_a_learner() {
    assert_safe(LEASES);
}

#[test]
fn no_leader_is_alone_after_the_retirement() {
    assert_safe(RECOVERY);
}

#[test]
fn an_old_copy_of_a_voter_that_is_not_the_holder_loses_nothing() {
    assert_safe_in_slices(OLD_COPY);
}

#[test]
fn a_new_object_replaces_the_old_one_safely() {
    const VOTERS: &[Voters] = &[PAIR, voters(&[0, 1], None), voters(&[0, 1], Some(1))];
    assert_safe(Setup {
        has_leases: true,
        ..changing(VOTERS)
    });
}

#[test]
fn a_learner_replaces_a_voter_safely_in_one_change() {
    const VOTERS: &[Voters] = &[PAIR, voters(&[0, 2], None), voters(&[0, 2], Some(1))];
    assert_safe(changing(VOTERS));
}

#[test]
fn a_voter_leaves_safely_before_its_replacement_joins() {
    const VOTERS: &[Voters] = &[
        PAIR,
        voters(&[0], None),
        voters(&[0, 2], None),
        voters(&[0, 2], Some(1)),
    ];
    assert_safe(changing(VOTERS));
}

#[test]
fn a_third_voter_replaces_the_arbiter_safely() {
    const VOTERS: &[Voters] = &[PAIR, voters(&[0, 1, 2], None)];
    assert_safe(Setup {
        has_leases: true,
        ..changing(VOTERS)
    });
}

#[test]
fn the_arbiter_replaces_a_third_voter_safely() {
    const VOTERS: &[Voters] = &[voters(&[0, 1, 2], None), voters(&[0, 1], None), PAIR];
    assert_safe(changing(VOTERS));
}
