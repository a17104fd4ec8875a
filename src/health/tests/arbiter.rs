//! The tolerance, the state and the conditions of two voters with an arbiter.

use crate::health::inputs::StatusInputs;
use crate::health::tests::fixtures::*;
use crate::health::types::ArbiterState::{Held, Pending, Ready, Unusable, Unused};
use crate::health::types::{ArbiterReport, ArbiterState};
use crate::model::proto::peer::v1 as pb;
use crate::model::topology::{NodeId, Role};
use crate::state::query::NodeInfo;

type Change = fn(&mut StatusInputs);

fn report(inputs: &StatusInputs) -> ArbiterReport {
    inputs.arbiter_report(&inputs.regions()).unwrap()
}

fn arbiter_codes(inputs: &StatusInputs) -> String {
    let codes = inputs.verdict().conditions.into_iter().map(|it| it.code);
    Vec::from_iter(codes.filter(|code| code.starts_with("arbiter_"))).join(" ")
}

fn can_lose(inputs: &StatusInputs, region: &str) -> bool {
    inputs.keeps_quorum(&inputs.regions(), &inputs.outage_of(region))
}

fn unenroll(inputs: &mut StatusInputs) {
    inputs.raft.has_arbiter = false;
    for node in [1, 2] {
        arbiter_of(inputs, node).object = 0;
    }
}

#[test]
fn a_ready_arbiter_tolerates_either_loss_and_says_whether_pushes_continue() {
    let mut inputs = with_arbiter(&[1, 2]);
    let status = inputs.evaluate();
    assert_eq!((status.healthy, status.failure_tolerance), (true, 1));
    assert!(can_lose(&inputs, "r1") && can_lose(&inputs, "r2"));
    assert_eq!(
        report(&inputs).to_string(),
        "ready (s3://third/site); pushes continue if either region fails"
    );
    inputs.policies[0].required = 2;
    assert_eq!(inputs.tolerance_caveats(&status), ["pushes to * can stop"]);
    assert_line(&[report(&inputs).to_string()], "pushes to * would stop");
}

#[test]
fn an_arbiter_that_is_not_ready_stops_nothing_and_gives_no_tolerance() {
    let cases: [(Change, ArbiterState, &str); 10] = [
        (|it| arbiter_of(it, 1).is_boot_applied = false, Pending, ""),
        (|it| arbiter_of(it, 1).object = 8, Pending, ""),
        (
            |it| arbiter_of(it, 1).set_state(pb::ArbiterState::Unchecked),
            Pending,
            "",
        ),
        (unenroll, Pending, ""),
        (|it| hold_arbiter(it, 1, 1), Held, "arbiter_held"),
        (|it| lose_arbiter(it, 1), Unusable, "arbiter_unusable"),
        (
            |it| arbiter_of(it, 2).set_state(pb::ArbiterState::IgnoresConditions),
            Unusable,
            "arbiter_unusable",
        ),
        (
            |it| {
                unenroll(it);
                it.statuses.get_mut(&NodeId(1)).unwrap().arbiter = None;
            },
            Unusable,
            "arbiter_mismatch",
        ),
        (
            |it| {
                unenroll(it);
                arbiter_of(it, 2).location = "s3://other".to_owned();
                arbiter_of(it, 1).enrollment_problem = "no such object".to_owned();
            },
            Unusable,
            "arbiter_mismatch arbiter_enrollment_failing",
        ),
        (
            |it| {
                unenroll(it);
                it.supports_arbiter = false;
            },
            Unusable,
            "arbiter_awaits_finalize",
        ),
    ];
    for (case, (change, state, codes)) in cases.into_iter().enumerate() {
        let mut inputs = with_arbiter(&[1, 2]);
        change(&mut inputs);
        let status = inputs.evaluate();
        assert!(status.healthy && status.writable, "{case}: {status:?}");
        assert_eq!(status.failure_tolerance, 0, "{case}");
        assert_eq!(report(&inputs).state, state, "{case}");
        assert_eq!(arbiter_codes(&inputs), codes, "{case}");
    }
}

#[test]
fn only_the_other_region_may_be_lost_until_a_newer_record_releases_the_arbiter() {
    let mut inputs = with_arbiter(&[1, 2]);
    hold_arbiter(&mut inputs, 1, 1);
    assert!(!can_lose(&inputs, "r1") && can_lose(&inputs, "r2"));
    assert_eq!(report(&inputs).holder.unwrap(), "r1");
    arbiter_of(&mut inputs, 2).counter = Some(9);
    assert_eq!(report(&inputs).state, Ready);
}

#[test]
fn a_leader_that_is_alone_has_a_quorum() {
    let mut inputs = with_arbiter(&[2]);
    inputs.raft.leader = Some(NodeId(2));
    assert!(!inputs.evaluate().writable);
    hold_arbiter(&mut inputs, 2, 2);
    let status = inputs.evaluate();
    assert_eq!((status.writable, status.failure_tolerance), (true, 0));
    assert_eq!(status.leader.unwrap(), "r2");
    assert_eq!(inputs.quorum_lost_by(&inputs.change_of("r1", None)), None);
}

#[test]
fn a_survivor_says_why_it_refuses_writes() {
    let cases: [(Change, &str); 3] = [
        (
            |it| hold_arbiter(it, 2, 1),
            "r1 holds the arbiter and may have newer writes",
        ),
        (
            |it| arbiter_of(it, 2).is_boot_applied = false,
            "cannot know that it is current",
        ),
        (|it| lose_arbiter(it, 2), "its store is unreachable"),
    ];
    for (change, reason) in cases {
        let mut inputs = with_arbiter(&[2]);
        assert_eq!(arbiter_codes(&inputs), "");
        change(&mut inputs);
        let status = inputs.evaluate();
        assert!(!status.writable);
        assert_line(&status.reasons, reason);
    }
}

#[test]
fn only_administrators_see_the_location_and_the_errors_of_the_store() {
    let mut inputs = with_arbiter(&[1, 2]);
    lose_arbiter(&mut inputs, 1);
    arbiter_of(&mut inputs, 1).enrollment_problem = "role/registry is denied".to_owned();
    arbiter_of(&mut inputs, 2).location = "s3://other".to_owned();
    for is_for_admin in [true, false] {
        inputs.is_for_admin = is_for_admin;
        let text = format!("{:?} {:?}", report(&inputs), inputs.evaluate());
        assert_eq!(text.contains("s3://"), is_for_admin, "{text}");
        assert_eq!(text.contains("role/registry"), is_for_admin, "{text}");
    }
}

#[test]
fn three_voters_leave_the_setting_unused() {
    let mut inputs = three_regions(&[1, 2, 3]);
    assert_eq!(inputs.arbiter_state(), None);
    let before = inputs.evaluate();
    arbiter_of(&mut inputs, 1).location = "s3://third/site".to_owned();
    assert_eq!(inputs.arbiter_state(), Some(Unused));
    assert_eq!(inputs.evaluate(), before);
}

#[test]
fn two_voters_with_an_arbiter_need_not_promote_a_learner() {
    let mut inputs = with_arbiter(&[1, 2, 3]);
    inputs.nodes.push(NodeInfo {
        role: Role::Learner,
        ..info(3, "r3")
    });
    let verdict = inputs.verdict();
    assert_eq!(verdict.status.failure_tolerance, 1);
    assert!(
        verdict
            .conditions
            .iter()
            .all(|it| it.code != "no_tolerance")
    );
}

#[test]
fn names_the_region_that_cannot_take_over() {
    let mut inputs = with_arbiter(&[1, 2]);
    hold_arbiter(&mut inputs, 1, 1);
    assert_line(&inputs.evaluate().warnings, "so r2 cannot take over");
    assert_line(&[report(&inputs).to_string()], "; r2 cannot take over");
}

#[test]
fn a_survivor_cannot_rule_out_writes_of_a_region_that_may_hold_the_arbiter() {
    let cases: [(Change, bool); 5] = [
        (|it| hold_arbiter(it, 2, 1), true),
        (|it| lose_arbiter(it, 2), true),
        (|it| hold_arbiter(it, 2, 2), false),
        (
            |it| {
                hold_arbiter(it, 2, 2);
                lose_arbiter(it, 2);
            },
            true,
        ),
        (|it| it.raft.has_arbiter = false, false),
    ];
    for (case, (change, expected)) in cases.into_iter().enumerate() {
        let mut inputs = with_arbiter(&[2]);
        change(&mut inputs);
        assert_eq!(inputs.may_have_unseen_writes("r1"), expected, "{case}");
        assert!(!inputs.may_have_unseen_writes("r2"), "{case}");
    }
    let mut returned = with_arbiter(&[1, 2]);
    hold_arbiter(&mut returned, 1, 1);
    for is_stale in [true, false] {
        returned.is_stale = is_stale;
        assert_eq!(returned.may_have_unseen_writes("r1"), is_stale);
    }
}

/// Returns two voters with an arbiter, and node 3 as a standby in r1.
fn with_standby() -> StatusInputs {
    let mut inputs = with_arbiter(&[1, 2, 3]);
    inputs.nodes.push(NodeInfo {
        role: Role::Standby,
        ..info(3, "r1")
    });
    inputs
}

#[test]
fn the_arbiter_is_pending_throughout_the_takeover_of_a_standby() {
    let mut inputs = with_standby();
    assert_eq!(inputs.arbiter_state(), Some(Ready));
    inputs.nodes[0].wanted_role = Some(Role::Standby);
    inputs.nodes[2].wanted_role = Some(Role::Voter);
    assert_eq!(inputs.arbiter_state(), Some(Pending), "the old pair");

    inputs.raft.has_arbiter = false;
    inputs.raft.voters.push(NodeId(3));
    assert_eq!(inputs.arbiter_state(), Some(Pending), "three voters");
    inputs.raft.voters.remove(0);
    assert_eq!(inputs.arbiter_state(), Some(Pending), "no object");

    inputs.raft.has_arbiter = true;
    for (is_taking_over, state) in [(true, Pending), (false, Ready)] {
        health_of(&mut inputs, 3).storage = Some(pb::StorageHealth {
            is_taking_over,
            ..pb::StorageHealth::default()
        });
        assert_eq!(inputs.arbiter_state(), Some(state));
        assert_eq!(can_lose(&inputs, "r2"), state == Ready);
    }
}

#[test]
fn warns_of_a_standby_without_the_setting() {
    let mut inputs = with_standby();
    assert_eq!(arbiter_codes(&inputs), "");
    arbiter_of(&mut inputs, 3).location.clear();
    assert_eq!(arbiter_codes(&inputs), "arbiter_missing_on_standby");
    assert_line(
        &inputs.evaluate().warnings,
        "of region r1 lacks the setting `arbiter.store`",
    );
    assert_eq!(report(&inputs).state, Ready);
    inputs.statuses.remove(&NodeId(3));
    assert_eq!(arbiter_codes(&inputs), "", "its setting is unknown");
}
