//! Tests of replication rules: the lifecycle of a run, and the refusal of commands for a run that
//! has been replaced.

use proptest::prelude::*;

use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::machine::context::Apply;
use crate::state::machine::tests::replica::{Replica, is_done, reason};
use crate::state::machine::transaction::Pending;

fn put(name: &str, every_seconds: u64, paused: bool) -> Body {
    Body::PutReplicationRule(pb::PutReplicationRule {
        name: name.to_owned(),
        settings: Some(pb::ReplicationSettings {
            every_seconds,
            paused,
            ..Default::default()
        }),
        at_ms: 10,
    })
}

fn request(name: &str) -> Body {
    let name = name.to_owned();
    Body::RequestReplicationRun(pb::RequestReplicationRun { name, at_ms: 15 })
}

fn assign(name: &str, revision: u64, node: u64) -> Body {
    Body::AssignReplicationRun(pb::AssignReplicationRun {
        name: name.to_owned(),
        revision,
        run: Some(pb::ReplicationRun {
            node,
            region: format!("r{node}"),
            started_at_ms: 20,
        }),
    })
}

fn finish(name: &str, revision: u64, has_failed: bool) -> Body {
    Body::ReportReplicationRun(pb::ReportReplicationRun {
        name: name.to_owned(),
        revision,
        at_ms: 5,
        is_finished: true,
        has_failed,
        ..Default::default()
    })
}

pub fn any_body() -> impl Strategy<Value = Body> {
    let name = proptest::sample::select(vec!["a", "b", "BAD"]);
    (name, 0..5, 0u64..60, any::<bool>()).prop_map(|(name, kind, number, flag)| match kind {
        0 => put(name, number % 2, flag),
        1 => request(name),
        2 => assign(name, number, 1),
        3 => finish(name, number, flag),
        _ => Body::RemoveReplicationRule(pb::RemoveReplicationRule { name: name.into() }),
    })
}

fn rule(replica: &Replica) -> pb::ReplicationRuleRecord {
    replica.view().replication_rule("a").unwrap().unwrap()
}

/// Assigns the rule to `node`, and returns the revision of that run.
fn start(replica: &mut Replica, node: u64) -> u64 {
    let revision = rule(replica).revision;
    assert!(is_done(&replica.propose(1, assign("a", revision, node))));
    rule(replica).revision
}

#[test]
fn only_the_current_run_can_report() {
    let mut replica = Replica::new();
    assert!(is_done(&replica.propose(1, put("a", 60, false))));
    let idle = rule(&replica).revision;
    let (first, second) = (start(&mut replica, 1), start(&mut replica, 2));
    for stale in [assign("a", idle, 3), finish("a", first, false)] {
        let outcome = replica.propose(1, stale);
        assert_eq!(reason(&outcome), pb::Reason::PreconditionFailed);
    }
    assert_eq!(rule(&replica).finished_at_ms, 0);
    assert!(is_done(&replica.propose(1, finish("a", second, false))));
    // The report's time is before the start of the run.
    assert_eq!(rule(&replica).finished_at_ms, 20);
    let third = start(&mut replica, 1);
    replica.propose(1, finish("a", third, true));
    let ended = rule(&replica);
    assert!(ended.run.is_none() && ended.has_failed);
    assert_eq!(ended.succeeded_at_ms, 20);
}

#[test]
fn change_restarts_the_run_and_pause_cancels_it() {
    let mut replica = Replica::new();
    replica.propose(1, put("a", 0, false));
    replica.propose(1, request("a"));
    start(&mut replica, 1);
    let running = rule(&replica);
    assert_eq!(running.requested_at_ms, 0);
    replica.propose(1, put("a", 0, false));
    assert_eq!(rule(&replica), running);
    for (paused, requested_at_ms) in [(false, 10), (true, 0)] {
        start(&mut replica, 1);
        replica.propose(1, put("a", 60, paused));
        let changed = rule(&replica);
        assert_eq!(changed.run, None);
        assert_eq!(changed.requested_at_ms, requested_at_ms);
    }
}

#[test]
fn new_lineage_pauses_every_rule_until_it_is_resumed() {
    for (is_export, overwrite) in [(true, true), (true, false), (false, true)] {
        let mut replica = Replica::new();
        let command = pb::PutReplicationRule {
            name: "a".to_owned(),
            settings: Some(pb::ReplicationSettings {
                is_export,
                overwrite,
                ..Default::default()
            }),
            at_ms: 10,
        };
        replica.propose(1, Body::PutReplicationRule(command));
        start(&mut replica, 1);
        replica.propose(1, request("a"));
        // The second round restores a backup of the restored cluster.
        for _ in 0..2 {
            let before = Pending::new(&replica.tree);
            let mut apply = Apply::new(&before, 100);
            apply.pause_replication_rules().unwrap();
            replica.tree.apply(apply.tx.finish().unwrap()).unwrap();
            let after = rule(&replica);
            assert!(after.run.is_none() && after.requested_at_ms == 0);
            assert!(after.settings.unwrap().paused);
            assert_eq!(replica.view().rules_paused_by_restore().unwrap(), ["a"]);
        }
        replica.propose(1, put("a", 60, false));
        assert!(replica.view().rules_paused_by_restore().unwrap().is_empty());
    }
}

#[test]
fn rules_are_limited() {
    let mut replica = Replica::new();
    assert!(!is_done(&replica.propose(1, put("a/b", 0, false))));
    for n in 0..=100 {
        let outcome = replica.propose(1, put(&format!("r{n}"), 0, false));
        assert_eq!(is_done(&outcome), n < 100);
    }
    assert!(is_done(&replica.propose(1, put("r0", 60, false))));
}
