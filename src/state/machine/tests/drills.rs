//! Tests of the history of refused and aborted drills, and of the drill schedule.

use pb::command::Body;

use crate::state::machine::members::drills::{MAX_ATTEMPTS_PER_REGION, MAX_DRILL_REPORTS};
use crate::state::machine::tests::gc::tick;
use crate::state::machine::tests::replica::*;

const DAY_MS: u64 = 24 * 3600 * 1000;

fn attempt(id: &str, region: &str, began_ms: u64) -> pb::RecordDrillAttempt {
    pb::RecordDrillAttempt {
        attempt: Some(pb::DrillAttempt {
            id: id.to_owned(),
            region: region.to_owned(),
            began_ms,
        }),
        report: format!("attempt {id}").into(),
        only_replace: false,
    }
}

fn record(replica: &mut Replica, attempt: pb::RecordDrillAttempt) {
    assert!(is_done(
        &replica.propose(1, Body::RecordDrillAttempt(attempt))
    ));
}

fn start(replica: &mut Replica, id: &str, region: &str, began_ms: u64) {
    let start = pb::StartMaintenance {
        region: region.to_owned(),
        id: id.to_owned(),
        for_ms: 60_000,
        ..Default::default()
    };
    assert!(is_done(&replica.propose(1, Body::StartMaintenance(start))));
    record(replica, attempt(id, region, began_ms));
}

fn finish(replica: &mut Replica, id: &str) {
    let end = pb::EndMaintenance {
        id: id.to_owned(),
        report: format!("result {id}").into(),
        passed_at_ms: 0,
    };
    replica.propose(1, Body::EndMaintenance(end));
}

fn schedule(replica: &mut Replica, interval_ms: u64, at_ms: u64) {
    let schedule = pb::ScheduleDrills { interval_ms, at_ms };
    replica.propose(1, Body::ScheduleDrills(schedule));
}

fn history(replica: &Replica) -> Vec<String> {
    let reports = replica.view().drills().unwrap();
    let texts = reports.iter().map(|report| String::from_utf8_lossy(report));
    texts.map(String::from).collect()
}

fn overdue(replica: &Replica, day: u64) -> Vec<String> {
    Vec::from_iter(replica.view().overdue_drills(day * DAY_MS).unwrap())
}

#[test]
fn a_started_drill_stays_in_the_history_unless_its_result_replaces_it() {
    let mut replica = Replica::new();
    start(&mut replica, "a", "r1", 0);
    assert_eq!(history(&replica), [""; 0], "it is still running");
    finish(&mut replica, "a");
    let late = pb::RecordDrillAttempt {
        only_replace: true,
        ..attempt("a", "r1", 0)
    };
    record(&mut replica, late);
    assert_eq!(history(&replica), ["result a"]);

    start(&mut replica, "b", "r1", 0);
    tick(&mut replica, 61_000);
    assert_eq!(history(&replica), ["attempt b", "result a"]);
    let explained = pb::RecordDrillAttempt {
        report: "reason b".into(),
        only_replace: true,
        ..attempt("b", "r1", 0)
    };
    record(&mut replica, explained);
    assert_eq!(history(&replica), ["reason b", "result a"]);
}

#[test]
fn refusals_evict_neither_results_nor_other_regions_nor_the_running_drill() {
    let mut replica = Replica::new();
    for n in 0..MAX_DRILL_REPORTS {
        finish(&mut replica, &n.to_string());
    }
    record(&mut replica, attempt("other", "r2", 0));
    record(&mut replica, attempt("mistyped", "r9", 0));
    start(&mut replica, "running", "r1", 0);
    for n in 0..2 * MAX_DRILL_REPORTS {
        record(&mut replica, attempt(&n.to_string(), "r1", 0));
    }
    let reports = history(&replica);
    let count = MAX_DRILL_REPORTS + 1 + MAX_ATTEMPTS_PER_REGION;
    assert_eq!(reports.len(), count, "{reports:?}");
    assert_eq!(reports[MAX_ATTEMPTS_PER_REGION], "attempt other");
    assert_eq!(reports[count - 1], "result 0");
    assert!(replica.view().drill_attempt("running").unwrap().is_some());
}

#[test]
fn a_region_is_overdue_unless_it_completes_a_drill_in_each_round() {
    let mut replica = Replica::new();
    assert_eq!(overdue(&replica, 999), [""; 0], "there is no schedule");
    schedule(&mut replica, DAY_MS, 10 * DAY_MS);
    assert_eq!(overdue(&replica, 14), [""; 0]);
    assert_eq!(overdue(&replica, 15), ["r1", "r2", "r3"]);

    schedule(&mut replica, DAY_MS, 12 * DAY_MS);
    start(&mut replica, "a", "r1", 12 * DAY_MS);
    finish(&mut replica, "a");
    record(&mut replica, attempt("refused", "r2", 12 * DAY_MS));
    assert_eq!(overdue(&replica, 15), ["r2", "r3"]);
    assert_eq!(overdue(&replica, 17), ["r1", "r2", "r3"]);

    schedule(&mut replica, 0, 0);
    assert_eq!(overdue(&replica, 999), [""; 0]);
    schedule(&mut replica, DAY_MS, 20 * DAY_MS);
    assert_eq!(overdue(&replica, 21), [""; 0]);
    replica.record_on_request();
}

#[test]
fn the_schedule_follows_the_data_regions() {
    let mut replica = Replica::new();
    schedule(&mut replica, DAY_MS, 0);
    let members = [
        (1, 1, Role::Voter),
        (2, 2, Role::Voter),
        (4, 4, Role::Learner),
        (5, 5, Role::Witness),
    ];
    replica.set_members(&[1, 2, 5], &members);
    assert_eq!(overdue(&replica, 5), ["r1", "r2", "r4"]);
    schedule(&mut replica, DAY_MS, 4 * DAY_MS);
    assert_eq!(overdue(&replica, 5), ["r1", "r2"]);
}

#[test]
fn a_region_that_is_added_again_is_newer_than_its_drills_but_a_replaced_one_is_not() {
    let members = |third: u64| {
        [
            (1, 1, Role::Voter),
            (2, 2, Role::Voter),
            (third, 3, Role::Voter),
        ]
    };
    for (version, is_replaced, expected) in [(19, false, 1), (19, true, 0), (18, false, 0)] {
        let mut replica = Replica::with_version(version);
        finish(&mut replica, "before");
        if is_replaced {
            let awaited = pb::AwaitRegion {
                region: "r3".to_owned(),
                settings: None,
            };
            assert!(is_done(&replica.propose(1, Body::AwaitRegion(awaited))));
        }
        replica.set_members(&[1, 2], &members(4)[..2]);
        replica.set_members(&[1, 2, 4], &members(4));
        finish(&mut replica, "after");
        let drills = replica.view().drills_with_newer_regions().unwrap();
        let counts = Vec::from_iter(drills.iter().map(|(_, newer)| newer.len()));
        assert_eq!(counts, [0, expected], "{version} {is_replaced}");
    }
}
