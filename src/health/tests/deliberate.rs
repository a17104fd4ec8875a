//! The verdicts and the advice during routine operations: drains, stops, quotas and restarts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::health::inputs::StatusInputs;
use crate::health::tests::fixtures::{assert_line, health_of, three_regions};
use crate::model::service::Availability::{Degraded, No, Yes};
use crate::model::topology::NodeId;

#[test]
fn drained_region_refuses_pushes_after_its_grace_period_and_stays_writable() {
    let mut inputs = three_regions(&[1, 2, 3]);
    inputs.nodes[1].draining = true;
    inputs.nodes[1].grace_ms = 50;
    for (log_time_ms, pushes, causes) in [(49, Yes, &[][..]), (50, No, &["draining"][..])] {
        inputs.log_time_ms = log_time_ms;
        let verdict = inputs.verdict();
        let serving = inputs.service_by_region(&verdict.conditions);
        let actual = Vec::from_iter(serving.values().map(|service| service.pushes));
        assert_eq!(actual, [Yes, pushes, Yes]);
        assert_eq!(serving["r2"].causes, causes);
        assert_eq!(inputs.pulls(&verdict.conditions), Yes);
        assert!(verdict.status.writable);
    }
}

#[test]
fn stopping_node_promises_no_pulls_but_the_other_regions_do() {
    let mut inputs = three_regions(&[1, 2, 3]);
    inputs.statuses.get_mut(&NodeId(2)).unwrap().is_stopping = true;
    let conditions = inputs.verdict().conditions;
    let own = inputs.service(&conditions, NodeId(2));
    assert_eq!((own.pulls, own.pushes), (Degraded, No));
    assert_eq!(inputs.pulls(&conditions), Yes);
}

#[test]
fn used_up_quota_names_the_refusal_and_only_that_of_everything_lowers_the_verdict() {
    for (prefix, percent, text, pushes, is_public) in [
        ("team", 99, "the quota of team is at 99 %", Yes, false),
        ("team", 130, "the quota of team is used up", Yes, false),
        ("*", 99, "the quota of * is at 99 %", Yes, false),
        ("*", 100, "the quota of * is used up", Degraded, true),
    ] {
        let mut inputs = three_regions(&[1, 2, 3]);
        inputs.nearly_full_quotas = vec![(prefix.to_owned(), percent)];
        let verdict = inputs.verdict();
        assert!(verdict.status.healthy && verdict.status.writable);
        assert_line(&verdict.status.warnings, text);
        let service = inputs.service(&verdict.conditions, NodeId(2));
        assert_eq!(service.pushes, pushes, "{text}");
        assert_eq!(service.causes == ["quota"], percent >= 100, "{text}");
        inputs.is_for_admin = false;
        let warnings = inputs.evaluate().warnings;
        assert_eq!(warnings.len(), usize::from(is_public), "{text}");
    }
}

#[test]
fn only_a_route_that_stays_missing_advises_checking_the_firewall() {
    // Either the leader has no routes, or the follower r3.
    for node in [1, 3] {
        let mut inputs = three_regions(&[1, 2, 3]);
        health_of(&mut inputs, node).routes.clear();
        inputs.reports.entry(NodeId(3)).or_default().has_lease = false;
        let (mut first_seen, start) = (BTreeMap::new(), Instant::now());
        let mut advises = |inputs: &mut StatusInputs, seconds: u64| {
            inputs.note_missing_routes(&mut first_seen, start + Duration::from_secs(seconds));
            inputs.verdict().conditions.iter().any(|condition| {
                condition.message.contains("firewall") || condition.next_step.contains("firewall")
            })
        };
        assert!(!advises(&mut inputs, 0) && !advises(&mut inputs, 9));
        assert!(!inputs.evaluate().healthy);
        assert!(advises(&mut inputs, 10));
        assert!(!advises(&mut three_regions(&[1, 2, 3]), 20));
        assert!(!advises(&mut inputs, 30), "the next restart starts afresh");
    }
}
