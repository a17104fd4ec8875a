//! Tests of failover between two nodes that share a bucket. Node 4 is the *standby* for node 1: it
//! is in the same region, and stores no blobs until a `TakeOver` command makes it the active node.
//!
//! A *holder* is a node that is recorded as storing a blob. A *receipt* is a node's promise that it
//! has stored a blob; a push needs receipts from two regions. `Listed` reports that a node has
//! finished the inventory of its files, `Lost` a missing file, and `Cached` a cached copy.

use pb::command::Body;
use proptest::prelude::{Strategy, prop_oneof, proptest};

use crate::state::machine::tests::joining::put_ca;
use crate::state::machine::tests::leaving::drain;
use crate::state::machine::tests::properties::check_invariants;
use crate::state::machine::tests::replica::*;

/// Applies a membership with the given roles for nodes 1 and 4. `None` omits the node.
fn set_roles(replica: &mut Replica, first: Option<Role>, fourth: Option<Role>) {
    let mut members = vec![(2, 2, Role::Voter), (3, 3, Role::Voter)];
    members.extend(first.map(|role| (1, 1, role)));
    members.extend(fourth.map(|role| (4, 1, role)));
    replica.set_members(&[2, 3], &members);
}

fn replica() -> Replica {
    let mut replica = Replica::new();
    set_roles(&mut replica, Some(Role::Voter), Some(Role::Standby));
    replica.propose(4, Body::Boot(pb::Boot::default()));
    replica
}

fn fail_over(node: u64, from: u64) -> Body {
    Body::TakeOver(pb::TakeOver { node, from })
}

fn report_lost(n: u8) -> Body {
    Body::Lost(pb::Lost {
        digests: vec![digest(n).to_string()],
    })
}

fn holders(replica: &Replica, n: u8) -> Vec<u64> {
    let blob = replica.view().blob(&digest(n)).unwrap().unwrap();
    let mut holders: Vec<u64> = blob.holders.iter().map(|holder| holder.node.0).collect();
    holders.sort_unstable();
    holders
}

#[test]
fn failover_preserves_holder_records() {
    let mut replica = replica();
    replica.propose_ok(put(push("a", 100, &["v1"], &[1])));
    assert_eq!(holders(&replica, 1), [1, 2]);
    assert!(is_done(&replica.propose(2, fail_over(4, 1))));
    assert_eq!(holders(&replica, 1), [2, 4]);
    let held = replica.view().held_by(NodeId(4), None, 9).unwrap();
    assert_eq!(held, [(digest(1), true)]);

    // The new node must run its own inventory, and reports from the old node are ignored.
    let nodes = replica.view().nodes().unwrap();
    assert!(
        !nodes
            .iter()
            .any(|node| node.region.as_str() == "r1" && node.is_live())
    );
    replica.propose(4, Body::Listed(pb::Listed {}));
    replica.propose(1, report_lost(1));
    assert_eq!(holders(&replica, 1), [2, 4]);
    let by_node_1 = push("a", 101, &[], &[2]);
    assert!(needs_receipts(&replica.propose(1, put(by_node_1))));

    // Receipts that node 1 issued before the failover stay invalid after it fails back.
    assert!(is_done(&replica.propose(2, fail_over(1, 4))));
    let stale_push = push("a", 101, &[], &[2]);
    assert!(needs_receipts(&replica.propose(1, put(stale_push.clone()))));
    let mut fresh_push = stale_push;
    let node = replica.view().node(NodeId(1)).unwrap().unwrap();
    fresh_push.receipts[0].took_over_ms = node.took_over_ms;
    replica.propose_ok(put(fresh_push));
    assert!(is_done(&replica.propose(2, fail_over(4, 1))));

    set_roles(&mut replica, Some(Role::Standby), Some(Role::Voter));
    set_roles(&mut replica, None, Some(Role::Voter));
    assert_eq!(holders(&replica, 1), [2, 4], "node 1 was removed");
    replica.propose(4, report_lost(1));
    assert_eq!(holders(&replica, 1), [2]);
    check_invariants(&replica);
}

#[test]
fn region_removal_drops_bucket_holder_records() {
    let mut replica = replica();
    replica.propose(1, put(push("a", 100, &["v1"], &[1])));
    replica.propose(2, fail_over(4, 1));
    set_roles(&mut replica, Some(Role::Standby), Some(Role::Voter));
    set_roles(&mut replica, None, None);
    assert_eq!(holders(&replica, 1), [2]);
    check_invariants(&replica);
}

#[test]
fn only_standby_of_same_region_can_fail_over() {
    let mut replica = replica();
    for (node, from, expected) in [
        (4, 2, "another region"),
        (1, 4, "does not stand by"),
        (2, 3, "another region"),
        (9, 1, "not a member"),
    ] {
        let message = refusal(replica.propose(3, fail_over(node, from)));
        assert!(message.contains(expected), "{message}");
    }
    replica.propose(3, drain(1));
    let message = refusal(replica.propose(3, fail_over(4, 1)));
    assert!(message.contains("leave"), "{message}");
    // A standby holds no replicas, so it can be removed without a drain, and without confirming
    // that no unfinished push relies on it (`vouches_for_nothing`).
    let remove = pb::Remove {
        node: 4,
        forced: false,
        vouches_for_nothing: false,
    };
    assert!(is_done(&replica.propose(3, Body::Remove(remove))));
}

fn any_body() -> impl Strategy<Value = Body> {
    let node = || proptest::sample::select(vec![1u64, 4]);
    let pushed = |(m, issuer): (u8, u64)| {
        let mut push = push("a", m, &["v1"], &[m - 99]);
        push.receipts[0].node = issuer;
        put(push)
    };
    prop_oneof![
        3 => (100u8..102, node()).prop_map(pushed),
        2 => node().prop_map(|node| fail_over(node, 5 - node)),
        1 => (1u8..3).prop_map(report_lost),
        1 => proptest::strategy::Just(Body::Listed(pb::Listed {})),
        1 => (1u8..3, node()).prop_map(|(n, node)| add_holder(n, node)),
        1 => (1u8..3).prop_map(|n| Body::Cached(pb::Cached { digests: vec![digest(n).to_string()] })),
        1 => (100u8..102).prop_map(|m| delete_manifest("a", m)),
    ]
}

proptest! {
    #[test]
    fn bucket_has_one_active_node_after_any_failovers(
        bodies in proptest::collection::vec((proptest::sample::select(vec![1u64, 2, 4]), any_body()), 0..40),
    ) {
        let mut replica = replica();
        for (node, body) in bodies {
            replica.propose(node, body);
            let nodes = replica.view().nodes().unwrap();
            let active = nodes.iter().filter(|node| node.region.as_str() == "r1" && node.keeps_blobs());
            assert_eq!(active.count(), 1);
            for n in 1..3 {
                if let Some(blob) = replica.view().blob(&digest(n)).unwrap() {
                    let in_bucket = blob.holders.iter().filter(|holder| [1, 4].contains(&holder.node.0));
                    assert!(in_bucket.count() <= 1, "a bucket counts as one replica");
                }
            }
        }
        check_invariants(&replica);
    }
}

#[test]
fn standbys_and_their_tokens_are_orphaned_only_by_a_region_removal() {
    let mut replica = replica();
    replica.propose_ok(put_ca("key"));
    for (region, role) in [("r1", pb::Role::Standby), ("r9", pb::Role::Voter)] {
        replica.propose_ok(Body::CreateJoinToken(pb::CreateJoinToken {
            id: region.to_owned(),
            region: region.to_owned(),
            role: role.into(),
            secret_hash: vec![1; 32].into(),
            expires_at_ms: 1,
            ..pb::CreateJoinToken::default()
        }));
    }
    let orphans = |replica: &Replica| {
        let standbys = replica.view().orphaned_standbys().unwrap();
        let standbys: Vec<u64> = standbys.iter().map(|node| node.id.0).collect();
        (standbys, replica.view().orphaned_standby_tokens().unwrap())
    };
    assert_eq!(orphans(&replica), (vec![], vec![]));
    assert!(is_done(&replica.propose(2, fail_over(4, 1))));
    assert_eq!(orphans(&replica), (vec![], vec![]));
    set_roles(&mut replica, Some(Role::Standby), Some(Role::Voter));
    set_roles(&mut replica, Some(Role::Standby), None);
    assert_eq!(orphans(&replica), (vec![1], vec!["r1".to_owned()]));
}
