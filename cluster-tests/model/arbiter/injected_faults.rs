//! Disables each rule once, to show that the rule is needed and that the search detects the harm.

use super::search::{assert_finds, assert_safe};
use super::setup::{
    BASIC, Fault, LEASES, LONE_OLD_HOLDER, OLD_COPY, PAIR, RECOVERY, Setup, UNSYNCED, Voters,
    voters,
};
use super::state::Violation;

#[test]
fn a_vote_must_respect_the_holder() {
    let setup = BASIC.with(Fault::VoteIgnoresHolder);
    assert_finds(Violation::StaleRead, setup);
}

#[test]
fn a_vote_without_a_holder_needs_the_boot_entry() {
    let setup = OLD_COPY.with(Fault::VoteIgnoresBoot);
    assert_finds(Violation::LostEntry, setup);
}

#[test]
fn a_candidate_needs_the_recorded_entry() {
    let setup = LONE_OLD_HOLDER.with(Fault::VoteIgnoresLastEntry);
    assert_finds(Violation::LostEntry, setup);
}

#[test]
fn a_vote_needs_a_new_term() {
    let setup = LONE_OLD_HOLDER.with(Fault::VoteAcceptsSameTerm);
    assert_finds(Violation::ReusedLogId, setup);
}

#[test]
fn a_candidate_or_new_leader_must_wait_for_its_own_hold() {
    let setup = LEASES.with(Fault::VoteAndLeaderIgnoreHold);
    assert_finds(Violation::OverlappingLease, setup);
}

#[test]
fn a_restart_must_begin_a_hold() {
    let setup = LEASES.with(Fault::RestartForgetsHold);
    assert_finds(Violation::OverlappingLease, setup);
}

#[test]
fn a_leader_must_yield_to_a_later_writer() {
    let setup = BASIC.with(Fault::LeaderIgnoresLaterWriter);
    assert_finds(Violation::StaleRead, setup);
}

#[test]
fn being_alone_needs_a_confirmed_write() {
    let setup = BASIC.with(Fault::AloneBeforeWriteIsConfirmed);
    assert_finds(Violation::StaleRead, setup);
}

#[test]
fn being_alone_again_needs_a_new_write() {
    let setup = BASIC.with(Fault::AloneWithoutNewWrite);
    assert_finds(Violation::StaleRead, setup);
}

#[test]
fn being_alone_ends_with_the_ballot() {
    let setup = Setup {
        max_term: 4,
        ..BASIC
    }
    .with(Fault::AloneOutlivesBallot);
    assert_finds(Violation::StaleRead, setup);
}

#[test]
fn the_arbiter_acknowledges_only_synced_entries() {
    let setup = UNSYNCED.with(Fault::AcknowledgesUnsynced);
    assert_finds(Violation::LostEntry, setup);
}

#[test]
fn a_follower_commits_early_only_what_the_leader_has_synced() {
    let setup = UNSYNCED.with(Fault::OffersUnsynced);
    assert_finds(Violation::LostEntry, setup);
}

#[test]
fn the_arbiter_answers_a_snapshot_only_while_alone() {
    let setup = BASIC.with(Fault::AnswersSnapshotWhenNotAlone);
    assert_finds(Violation::StaleRead, setup);
}

#[test]
fn being_alone_ends_before_a_release() {
    let setup = BASIC.with(Fault::ReleasesWhileAlone);
    assert_finds(Violation::StaleRead, setup);
}

#[test]
fn a_release_needs_a_fresh_reply() {
    let setup = LEASES.with(Fault::ReleasesWithoutFreshReply);
    assert_finds(Violation::OverlappingLease, setup);
}

#[test]
fn every_write_raises_the_counter() {
    let setup = BASIC.with(Fault::NoCounter);
    assert_finds(Violation::StaleRead, setup);
}

#[test]
fn every_write_is_conditional() {
    let setup = BASIC.with(Fault::UnconditionalWrites);
    assert_finds(Violation::StaleRead, setup);
}

#[test]
fn a_missing_object_is_never_recreated() {
    let setup = BASIC.with(Fault::RecreatesObject);
    assert_finds(Violation::StaleRead, setup);
}

#[test]
fn both_voters_must_use_the_same_store() {
    let setup = BASIC.with(Fault::VotersUseDifferentStores);
    assert_finds(Violation::StaleRead, setup);
}

#[test]
fn a_retired_object_grants_nothing() {
    let setup = RECOVERY.with(Fault::IgnoresRetirement);
    assert_finds(Violation::AloneAfterRetirement, setup);
}

#[test]
fn being_alone_must_lapse() {
    let setup = RECOVERY.with(Fault::AloneNeverLapses);
    assert_finds(Violation::AloneAfterRetirement, setup);
}

#[test]
fn the_lapse_counts_from_the_request() {
    let setup = RECOVERY.with(Fault::LapseCountsFromResponse);
    assert_finds(Violation::AloneAfterRetirement, setup);
}

#[test]
fn a_recovery_must_watch_another_holder() {
    let setup = RECOVERY.with(Fault::RetiresWithoutWatching);
    assert_finds(Violation::AloneAfterRetirement, setup);
}

#[test]
fn the_retirement_is_conditional() {
    let setup = RECOVERY.with(Fault::RetiresUnconditionally);
    assert_finds(Violation::AloneAfterRetirement, setup);
}

/// This search has no `last_entry`, which would also refuse the vote of such a follower.
#[test]
fn a_release_needs_a_follower_that_has_caught_up() {
    let setup = BASIC.with(Fault::ReleasesBeforeCatchUp);
    assert_finds(Violation::LostEntry, setup);
}

#[test]
fn a_change_of_the_voters_removes_the_arbiter() {
    const VOTERS: &[Voters] = &[PAIR, voters(&[0, 2], Some(0))];
    assert_finds(
        Violation::LostEntry,
        Setup {
            voters: VOTERS,
            ..BASIC
        },
    );
}

#[test]
fn the_old_object_is_removed_before_a_new_one_is_enrolled() {
    const VOTERS: &[Voters] = &[PAIR, voters(&[0, 1], Some(1))];
    assert_finds(
        Violation::LostEntry,
        Setup {
            voters: VOTERS,
            ..BASIC
        },
    );
}

/// This search has no `last_entry`, which would also stop this counterexample.
#[test]
fn a_new_pair_gets_a_new_object() {
    const VOTERS: &[Voters] = &[PAIR, voters(&[0, 2], None), voters(&[0, 2], Some(0))];
    assert_finds(
        Violation::LostEntry,
        Setup {
            voters: VOTERS,
            max_term: 2,
            max_entries: 1,
            ..BASIC
        },
    );
}

/// A new leader also waits for the end of its own hold (`InheritedLeases::granted_until`).
#[test]
fn the_hold_of_a_candidate_is_a_second_line_of_defense() {
    assert_safe(LEASES.with(Fault::VoteIgnoresHold));
}
