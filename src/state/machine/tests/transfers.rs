//! Tests of which transfer report is evicted when the limit of 50 is reached.
//!
//! A *transfer* is an import or export of images, and `NoteTransfer` stores its progress report.
//! An account's last report is protected from other accounts for a week.

use crate::model::proto::state::v1 as pb;
use crate::state::machine::tests::replica::{Replica, is_done, reason};

const WEEK_MS: u64 = 7 * 24 * 3600 * 1000;

fn record(actor: &str, at_ms: u64) -> pb::TransferRecord {
    pb::TransferRecord {
        at_ms,
        actor: actor.to_owned(),
        ..Default::default()
    }
}

fn report(replica: &mut Replica, actor: &str, at_ms: u64) -> pb::Outcome {
    let command = pb::NoteTransfer {
        name: format!("{actor}-{at_ms}"),
        record: Some(record(actor, at_ms)),
    };
    replica.propose(1, pb::command::Body::NoteTransfer(command))
}

fn count(replica: &Replica, actor: &str) -> usize {
    let reports = replica.view().transfers().unwrap();
    reports
        .iter()
        .filter(|(_, record)| record.actor == actor)
        .count()
}

#[test]
fn evicts_from_account_with_most_reports() {
    let mut replica = Replica::new();
    report(&mut replica, "ann", 0);
    for at_ms in 1..100 {
        assert!(is_done(&report(&mut replica, "eve", at_ms)));
    }
    report(&mut replica, "ann", 100);
    report(&mut replica, "bob", 101);
    assert_eq!(
        ["ann", "bob", "eve"].map(|actor| count(&replica, actor)),
        [2, 1, 47]
    );
}

#[test]
fn many_accounts_cannot_evict_the_last_recent_report_of_another() {
    let mut replica = Replica::new();
    report(&mut replica, "ann", 0);
    for n in 1..50 {
        report(&mut replica, &format!("key{n}"), n);
    }
    assert_eq!(
        reason(&report(&mut replica, "key50", 50)),
        pb::Reason::Quota
    );
    assert!(is_done(&report(&mut replica, "key1", 51)));
    assert_eq!(count(&replica, "ann"), 1);
    assert!(is_done(&report(&mut replica, "key50", WEEK_MS)));
    assert_eq!(count(&replica, "ann"), 0);
}

#[test]
fn version_12_evicts_the_oldest_report() {
    let mut replica = Replica::with_version(12);
    report(&mut replica, "ann", 0);
    for at_ms in 1..50 {
        report(&mut replica, "eve", at_ms);
    }
    assert!(is_done(&report(&mut replica, "eve", 50)));
    assert_eq!(["ann", "eve"].map(|actor| count(&replica, actor)), [0, 50]);
}
