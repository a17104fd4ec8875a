//! The codes, audiences and effects of conditions, and which node exports them.

use std::collections::BTreeSet;

use crate::health::inputs::StatusInputs;
use crate::health::tests::fixtures::*;
use crate::model::conditions::{Audience, Severity, codes};
use crate::model::expiry::{Expiry, ExpiryKind};
use crate::model::service::Availability::{Degraded, No, Yes};
use crate::model::service::{Declared, Service};
use crate::model::topology::{NodeId, Role};

fn codes_of(inputs: &StatusInputs) -> Vec<String> {
    let conditions = inputs.verdict().conditions;
    Vec::from_iter(inputs.visible(&conditions).map(|it| it.code.clone()))
}

#[test]
fn codes_are_unique_and_every_account_can_see_why_the_cluster_is_unhealthy() {
    let names = BTreeSet::from_iter(codes::all().map(|it| it.name));
    assert_eq!(names.len(), codes::all().count());
    let failures = codes::all().filter(|it| it.severity == Severity::Failure);
    assert!(
        failures
            .into_iter()
            .all(|it| it.audience == Audience::Everyone)
    );
}

#[test]
fn only_a_freeze_of_everything_stops_pushes_and_neither_is_a_fault() {
    for (prefix, pushes) in [("*", No), ("team", Yes)] {
        let mut inputs = three_regions(&[1, 2, 3]);
        inputs.frozen = vec![prefix.to_owned()];
        let verdict = inputs.verdict();
        assert!(verdict.status.healthy && verdict.status.writable);
        assert_eq!(
            inputs.service(&verdict.conditions, NodeId(2)).pushes,
            pushes
        );
        assert_eq!(codes_of(&inputs), ["frozen"]);
    }
}

#[test]
fn three_regions_with_too_few_voters_are_a_warning() {
    use Role::{Learner, Standby, Voter, Witness};
    for (roles, is_reported) in [
        (&[Voter][..], false),
        (&[Voter, Voter], false),
        (&[Voter, Learner], false),
        (&[Voter, Voter, Witness], false),
        (&[Voter, Voter, Standby], false),
        (&[Voter, Voter, Voter, Learner], false),
        (&[Voter, Voter, Learner], true),
        (&[Voter, Learner, Learner, Learner], true),
    ] {
        let mut inputs = three_regions(&[1, 2, 3, 4]);
        inputs.nodes = voters(roles.len() as u64);
        for (node, role) in inputs.nodes.iter_mut().zip(roles) {
            node.role = *role;
        }
        let found = codes_of(&inputs);
        assert_eq!(
            found.iter().any(|it| it == "no_tolerance"),
            is_reported,
            "{roles:?}"
        );
    }
    // A voter that is down has its own condition.
    assert_eq!(codes_of(&three_regions(&[1, 2])), ["region_unreachable"]);
}

#[test]
fn stalled_writes_of_the_leader_stop_pushes_in_every_region() {
    let leader = three_regions(&[1, 2, 3]).raft.leader.unwrap();
    for reporter in (1..=3).map(NodeId) {
        let mut inputs = three_regions(&[1, 2, 3]);
        let stall = codes::WRITES_STALLED.of_region("r", [reporter], "stalled");
        inputs.reported.insert(reporter, vec![stall]);
        let conditions = inputs.verdict().conditions;
        let expected = if reporter == leader { No } else { Yes };
        for node in (1..=3).map(NodeId) {
            let service = inputs.service(&conditions, node);
            assert_eq!((service.pulls, service.pushes), (Yes, expected));
        }
    }
}

#[test]
fn stalled_writes_degrade_pulls_that_need_the_leader() {
    let mut inputs = three_regions(&[1, 2, 3]);
    let leader = inputs.raft.leader.unwrap();
    let stall = codes::WRITES_STALLED.of_region("r", [leader], "stalled");
    inputs.reported.insert(leader, vec![stall]);
    inputs.linearizable_prefixes.insert("team".to_owned());
    let service = inputs.service(&inputs.verdict().conditions, leader);
    assert_eq!((service.pulls, service.pushes), (Degraded, No));
}

#[test]
fn unmet_ack_advises_ending_a_drain() {
    let mut inputs = three_regions(&[1, 2, 3]);
    inputs.policies[0].ack = 3;
    inputs.policies[0].required = 3;
    inputs.nodes[2].draining = true;
    let conditions = inputs.verdict().conditions;
    let unmet = conditions.iter().find(|it| codes::ACK_UNMET.matches(it));
    let message = &unmet.unwrap().message;
    assert!(
        message.contains("`roadstead region resume r3`"),
        "{message}"
    );
}

#[test]
fn failing_new_connections_end_the_tolerance_and_degrade_what_depends_on_them() {
    for (peers, holders, expected) in [
        (&[3][..], &[1, 3][..], (Yes, Yes)),
        (&[3], &[3], (Degraded, Yes)),
        (&[1, 3], &[1, 2], (Yes, Degraded)),
    ] {
        let mut inputs = three_regions(&[1, 2, 3]);
        inputs.policies[0].ack = 1;
        inputs.placements.push(placement(holders, 1, 50));
        inputs.reports.entry(NodeId(2)).or_default().unconnectable = peers.to_vec();
        let verdict = inputs.verdict();
        assert!(verdict.status.healthy && verdict.status.failure_tolerance == 0);
        assert_eq!(codes_of(&inputs), ["new_connections_fail"]);
        let service = inputs.service(&verdict.conditions, NodeId(2));
        assert_eq!((service.pulls, service.pushes), expected, "{peers:?}");
        assert_eq!(
            inputs.service(&verdict.conditions, NodeId(1)).causes,
            [""; 0]
        );
    }
}

#[test]
fn expiring_keys_of_people_do_not_hide_a_robot() {
    let mut inputs = three_regions(&[1, 2, 3]);
    let expiry = |name: String, at_ms| Expiry::new(ExpiryKind::Account, name, at_ms, "extend it");
    inputs.expiries =
        Vec::from_iter((0..30).map(|n| expiry(format!("key {n}"), 5).personal_if(true)));
    let is_alerting = |inputs: &StatusInputs| {
        let conditions = inputs.verdict().conditions;
        conditions.iter().any(|it| it.severity != Severity::Notice)
    };
    assert!(!is_alerting(&inputs));
    inputs.expiries.push(expiry("account ci".to_owned(), 9000));
    assert!(is_alerting(&inputs));
    assert!(inputs.evaluate().warnings[0].starts_with("account ci expires"));
    inputs.is_for_admin = false;
    assert_eq!(codes_of(&inputs), [""; 0]);
}

#[test]
fn node_exports_its_own_conditions_and_those_that_no_other_node_can() {
    let exported = |inputs: &StatusInputs| {
        let conditions = inputs.verdict().conditions;
        Vec::from_iter(inputs.exported(&conditions).map(|it| it.code.clone()))
    };
    assert_eq!(exported(&with_stalled_blobs(2)), ["volume_stalled"]);
    assert_eq!(exported(&with_stalled_blobs(3)), [""; 0]);
    assert_eq!(exported(&three_regions(&[1, 2])), ["region_unreachable"]);
}

#[test]
fn replication_is_reported_unless_it_is_routine_and_names_a_region_that_holds_it_up() {
    let mut inputs = three_regions(&[1, 2, 3]);
    inputs.placements.push(placement(&[1, 2], 1, 50));
    inputs.under_replicated = 1;
    inputs
        .statuses
        .get_mut(&NodeId(1))
        .unwrap()
        .is_repair_stalled = Some(false);
    assert_line(&inputs.evaluate().warnings, "replication is in progress");
    inputs
        .reports
        .entry(NodeId(1))
        .or_default()
        .is_repair_routine = true;
    assert_eq!(codes_of(&inputs), [""; 0]);
    inputs.nodes[1].draining = true;
    assert!(!codes_of(&inputs).contains(&"under_replicated".to_owned()));
    inputs.nodes[1].draining = false;
    let full = inputs.statuses.get_mut(&NodeId(3)).unwrap();
    (full.disk_total, full.disk_free) = (1 << 40, 0);
    assert_line(
        &inputs.evaluate().warnings,
        "waits until r3 can store blobs again",
    );
}

#[test]
fn old_backup_is_a_warning_but_none_is_not() {
    let mut inputs = three_regions(&[1, 2, 3]);
    inputs.now_ms = 49 * 3600 * 1000;
    assert_eq!(codes_of(&inputs), [""; 0]);
    inputs.last_backups.full_ms = Some(1);
    assert_eq!(codes_of(&inputs), ["backup_old"]);
    // Backups without blobs do not hide an old one with blobs.
    inputs.last_backups.metadata_ms = Some(inputs.now_ms);
    assert_eq!(codes_of(&inputs), ["backup_old"]);
    inputs.last_backups.full_ms = Some(2 * 3600 * 1000);
    assert_eq!(codes_of(&inputs), [""; 0]);
    (inputs.last_backups.full_ms, inputs.last_backups.metadata_ms) = (None, Some(1));
    assert_eq!(codes_of(&inputs), ["backup_old"]);
}

#[test]
fn only_the_region_that_cannot_call_the_leader_refuses_pushes() {
    let pushes = |inputs: &StatusInputs| {
        let serving = inputs.service_by_region(&inputs.verdict().conditions);
        Vec::from_iter(serving.into_values().map(|it| it.pushes))
    };
    let mut inputs = three_regions(&[1, 2, 3]);
    health_of(&mut inputs, 3).routes.clear();
    inputs.reports.entry(NodeId(3)).or_default().has_lease = false;
    assert_eq!(pushes(&inputs), [Yes, Yes, No]);
    assert_eq!(inputs.evaluate().failure_tolerance, 0);
    assert_line(
        &inputs.evaluate().reasons,
        "r3 cannot connect to the leader in r1",
    );

    let mut cut_off = three_regions(&[2, 3]);
    cut_off.reports.entry(NodeId(3)).or_default().verdict = Some(Default::default());
    assert_eq!(pushes(&cut_off), [No, No]);
    cut_off.reports.entry(NodeId(3)).or_default().has_lease = true;
    assert_eq!(pushes(&cut_off), [No, Yes]);
}

#[test]
fn region_that_finds_itself_stale_is_stale_in_every_status() {
    let mut inputs = three_regions(&[1, 2, 3]);
    inputs.reports.entry(NodeId(3)).or_default().has_lease = false;
    assert!(inputs.evaluate().healthy, "a failover also ends the leases");

    let mut verdict = Service::default();
    verdict.add("stale", (Yes, No));
    inputs.reports.entry(NodeId(3)).or_default().verdict = Some(verdict);
    let serving = inputs.service_by_region(&inputs.verdict().conditions);
    assert_eq!(
        Vec::from_iter(serving.values().map(|it| it.pushes)),
        [Yes, Yes, No]
    );
    assert_eq!(serving["r3"].causes, ["stale"]);
    let status = inputs.evaluate();
    assert!(status.writable && !status.healthy);
    assert_eq!(status.failure_tolerance, 0);
    assert_line(&status.reasons, "region r3 is stale");

    inputs.reports.entry(NodeId(3)).or_default().has_lease = true;
    assert!(
        inputs.evaluate().healthy,
        "the verdict is older than the lease"
    );
}

#[test]
fn corrupt_replica_is_a_warning_until_it_is_repaired() {
    for (waiting, expected) in [(2, &["replicas_corrupt"][..]), (0, &[])] {
        let mut inputs = three_regions(&[1, 2, 3]);
        let status = inputs.statuses.get_mut(&NodeId(3)).unwrap();
        status.scrub.get_or_insert_default().waiting = waiting;
        assert_eq!(codes_of(&inputs), expected);
        assert!(inputs.evaluate().healthy);
    }
}

#[test]
fn a_configuration_that_differs_from_the_membership_names_the_step() {
    let mut inputs = three_regions(&[1, 2, 3]);
    let mut warnings = |role, regions: &str| {
        for id in [1, 2] {
            inputs.reports.entry(NodeId(id)).or_default().declared = Declared {
                role: Some(if id == 2 { role } else { Role::Voter }),
                regions: regions.split_whitespace().map(str::to_owned).collect(),
            };
        }
        let mut conditions = inputs.verdict().conditions;
        conditions.retain(|it| it.code.starts_with("region_") || it.code == "role_differs");
        Vec::from_iter(conditions.into_iter().map(|it| it.message)).join("\n")
    };
    assert_eq!(warnings(Role::Voter, "r1 r2 r3"), "");
    assert_eq!(warnings(Role::Standby, ""), "");
    assert_eq!(
        warnings(Role::Learner, ""),
        "region r2 is a voter, but its node is configured as a learner; set its role to voter in \
         the configuration or the Helm values, or run `roadstead region demote r2`"
    );
    let lacking = warnings(Role::Voter, "r1 r2");
    assert!(
        lacking.starts_with("in r1, r2, cluster.regions lacks regions of the cluster (r3); add")
            && !lacking.contains("remove"),
        "{lacking}"
    );
    let surplus = warnings(Role::Voter, "r1 r2 r3 r4");
    let advice = "are not members (r4); delete the entry of a region that was removed";
    assert!(surplus.contains(advice), "{surplus}");
}
