//! Tests of maintenance mode, which admits one region at a time, and of stored drill reports.
//!
//! A *drill* is a rehearsed outage of a region. `aside` says which duties the region gives up:
//! none (`Not`), leadership (`Lead`), or also serving clients (`All`). `Gone` marks a node as
//! unreachable.

use pb::command::Body;

use crate::state::machine::tests::gc::tick;
use crate::state::machine::tests::replica::*;

fn start(region: &str, id: &str, seconds: u64) -> Body {
    Body::StartMaintenance(pb::StartMaintenance {
        region: region.to_owned(),
        id: id.to_owned(),
        what: "maintenance".to_owned(),
        actor: "ann".to_owned(),
        for_ms: seconds * 1000,
        aside: pb::Aside::Lead.into(),
    })
}

fn end(id: &str, report: &str) -> Body {
    let (id, report) = (id.to_owned(), report.to_owned().into());
    Body::EndMaintenance(pb::EndMaintenance {
        id,
        report,
        ..pb::EndMaintenance::default()
    })
}

#[test]
fn second_region_waits_for_end_or_expiry() {
    let mut replica = Replica::new();
    let in_maintenance =
        |replica: &Replica, clients| replica.view().region_in_maintenance(clients).unwrap();
    refusal(replica.propose(1, start("r9", "a", 60)));
    replica.propose(1, start("r1", "a", 60));
    assert_eq!(in_maintenance(&replica, false).as_deref(), Some("r1"));
    assert_eq!(
        in_maintenance(&replica, true),
        None,
        "clients are still sent there"
    );
    let message = refusal(replica.propose(2, start("r2", "b", 60)));
    assert!(
        message.contains("region r1") && message.contains("by ann"),
        "{message}"
    );
    replica.propose(2, end("b", ""));
    assert!(
        in_maintenance(&replica, false).is_some(),
        "the ID did not match"
    );
    replica.propose(1, end("a", ""));
    replica.propose(2, start("r2", "b", 60));
    assert_eq!(in_maintenance(&replica, false).as_deref(), Some("r2"));
    tick(&mut replica, 61_000);
    assert_eq!(in_maintenance(&replica, false), None);
    replica.propose(1, start("r1", "a", 60));
    assert_eq!(in_maintenance(&replica, false).as_deref(), Some("r1"));
}

#[test]
fn rejects_maintenance_while_another_region_is_gone() {
    let mut replica = Replica::new();
    replica.propose(1, Body::Gone(pb::Gone { node: 3 }));
    assert!(refusal(replica.propose(1, start("r1", "a", 60))).contains("region r3"));
    replica.propose(1, start("r3", "a", 60));
    replica.propose(1, Body::Gone(pb::Gone { node: 2 }));
    let mut return_to_service = start("r3", "a", 60);
    if let Body::StartMaintenance(start) = &mut return_to_service {
        start.aside = pb::Aside::Not.into();
    }
    replica.propose(1, return_to_service);
    let in_maintenance = replica.view().region_in_maintenance(false).unwrap();
    assert_eq!(
        in_maintenance, None,
        "a region may return even if another is gone"
    );
}

#[test]
fn gone_learner_does_not_prevent_maintenance_from_version_14() {
    for (version, is_allowed) in [(13, false), (14, true)] {
        let mut replica = Replica::with_version(version);
        let role = |id| if id == 4 { Role::Learner } else { Role::Voter };
        replica.set_members(&[1, 2, 3], &[1, 2, 3, 4].map(|id| (id, id, role(id))));
        replica.propose(1, Body::Gone(pb::Gone { node: 4 }));
        let outcome = replica.propose(1, start("r2", "a", 60));
        assert_eq!(is_done(&outcome), is_allowed, "{outcome:?}");
    }
}

#[test]
fn gone_voter_does_not_prevent_maintenance_of_a_learner_from_version_19() {
    for (version, is_allowed) in [(18, false), (19, true)] {
        let mut replica = Replica::with_version(version);
        let role = |id| if id == 3 { Role::Learner } else { Role::Voter };
        replica.set_members(&[1, 2], &[1, 2, 3].map(|id| (id, id, role(id))));
        replica.propose(1, Body::Gone(pb::Gone { node: 2 }));
        assert!(refusal(replica.propose(1, start("r1", "a", 60))).contains("region r2"));
        let outcome = replica.propose(1, start("r3", "a", 60));
        assert_eq!(is_done(&outcome), is_allowed, "{outcome:?}");
    }
}

#[test]
fn keeps_latest_drill_reports() {
    const LIMIT: usize = crate::state::machine::members::drills::MAX_DRILL_REPORTS;
    let mut replica = Replica::new();
    for n in 0..LIMIT + 2 {
        replica.propose(1, end("d", &n.to_string()));
    }
    let reports = replica.view().drills().unwrap();
    let first_and_last = (reports[0].as_ref(), reports[LIMIT - 1].as_ref());
    assert_eq!(
        (reports.len(), first_and_last),
        (LIMIT, (&b"101"[..], &b"2"[..]))
    );
    refusal(replica.propose(1, end("d", &"x".repeat(70_000))));
    assert!(replica.tree.get(&keys::drill(0)).unwrap().is_none());
}
