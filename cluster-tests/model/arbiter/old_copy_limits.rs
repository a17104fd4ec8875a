//! Shows exactly what an old copy of the holder's disk can lose (A35): each permitted loss can
//! happen, and no other.

use super::search::{assert_finds, assert_safe_in_slices};
use super::setup::{BASIC, LONE_OLD_HOLDER, NO_LOSS, Restore, Setup, Victim};
use super::state::Violation;

const PERMITTED: Restore = Restore {
    victim: Victim::CurrentHolder,
    may_lose_unrecorded: true,
    may_lose_unreplicated: true,
    ..NO_LOSS
};

fn restoring(restore: Restore) -> Setup {
    Setup {
        restore: Some(restore),
        ..BASIC
    }
}

#[test]
fn the_arbiter_elects_no_copy_that_lacks_a_recorded_entry() {
    assert_safe_in_slices(LONE_OLD_HOLDER);
}

/// The copy takes over while the other voter is down, and later overwrites that voter's log.
#[test]
fn an_entry_after_the_recorded_one_can_be_lost_although_both_voters_had_it() {
    let restore = Restore {
        may_lose_unrecorded: false,
        ..PERMITTED
    };
    assert_finds(Violation::LostEntry, restoring(restore));
}

/// The two voters elect a leader without the arbiter.
#[test]
fn an_entry_that_only_the_holder_had_can_be_lost_although_it_was_recorded() {
    let restore = Restore {
        may_lose_unreplicated: false,
        ..PERMITTED
    };
    assert_finds(Violation::LostEntry, restoring(restore));
}

#[test]
fn nothing_else_is_lost_if_the_holder_has_not_voted_since_its_last_write() {
    assert_safe_in_slices(restoring(PERMITTED));
}

/// The copy has forgotten a vote that the object does not record. It takes over beside the
/// leader that it voted for.
#[test]
fn a_holder_that_has_voted_since_its_last_write_can_lead_beside_the_other_voter() {
    let restore = Restore {
        victim: Victim::AnyHolder,
        ..PERMITTED
    };
    assert_finds(Violation::StaleRead, restoring(restore));
}

#[test]
fn a_recorded_entry_that_the_other_voter_has_always_survives() {
    assert_safe_in_slices(restoring(Restore {
        victim: Victim::AnyHolder,
        checks_only_survival: true,
        ..PERMITTED
    }));
}
