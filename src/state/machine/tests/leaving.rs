//! Tests of draining and removing nodes, role changes and cluster version upgrades.
//!
//! A node leaves in three steps. `Drain` stops its replicas from counting, along with its receipts
//! (its promises to a push that it stores a blob). `Remove` starts the removal, but only when
//! nothing depends on the node, unless it is forced (invariant A4). `Forget` then deletes the
//! records of its replicas, and the node never holds a blob again (invariant I11).

use pb::command::Body;
use proptest::prelude::{Strategy, any, prop_oneof};

use crate::state::machine::members::leaving::UNFINISHED_PUSH_WINDOW_MS;
use crate::state::machine::members::lineage::remember_regions;
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::placement::placements::UnderReplicated;
use crate::state::machine::tests::replica::*;

/// Generates drain, removal, role and version commands.
pub fn any_body() -> impl Strategy<Value = Body> {
    let node = || 1u64..5;
    prop_oneof![
        (node(), 0u64..99).prop_map(|(node, grace_ms)| Body::Drain(pb::Drain { node, grace_ms })),
        node().prop_map(|node| Body::Resume(pb::Resume { node })),
        (node(), any::<[bool; 2]>()).prop_map(|(node, [forced, vouches_for_nothing])| {
            Body::Remove(pb::Remove {
                node,
                forced,
                vouches_for_nothing,
            })
        }),
        node().prop_map(|node| Body::Forget(pb::Forget { node })),
        (node(), 0i32..5).prop_map(|(node, role)| Body::SetRole(pb::SetRole { node, role })),
        (node(), any::<bool>()).prop_map(|(node, blocked)| {
            let region = format!("r{node}");
            Body::BlockRegion(pb::BlockRegion { region, blocked })
        }),
        (0u32..7).prop_map(|to| Body::RaiseVersion(pb::RaiseVersion { to })),
    ]
}

/// Asserts that a voter and a data node always remain, that a node drains before its removal, and
/// that a removed node holds no blobs (I11).
pub fn check(replica: &Replica) {
    let view = replica.view();
    let nodes = view.nodes().unwrap();
    let remaining = || nodes.iter().filter(|node| node.removing == 0);
    assert!(remaining().any(|node| node.target_role().votes()));
    assert!(remaining().any(|node| node.role.stores_blobs()));
    let is_active = |node: &NodeInfo| node.role.stores_blobs() && !node.draining;
    assert!(nodes.iter().any(is_active));
    for node in &nodes {
        assert!(node.removing == 0 || node.draining, "{node:?}");
        if node.forgotten {
            let held = view.held_by(node.id, None, 9).unwrap();
            assert!(
                held.is_empty(),
                "a removed node holds blobs (I11): {held:?}"
            );
        }
    }
    let version = view.cluster_version().unwrap().unwrap();
    assert!((4..=COMMAND_VERSION).contains(&version), "{version}");
}

pub fn drain(node: u64) -> Body {
    Body::Drain(pb::Drain { node, grace_ms: 0 })
}

/// Returns an unforced removal. `vouches_for_nothing` means that the node has confirmed that no
/// client relies on a link or upload that only this node has.
fn remove(node: u64) -> Body {
    Body::Remove(pb::Remove {
        node,
        forced: false,
        vouches_for_nothing: true,
    })
}

#[test]
fn draining_node_replicas_do_not_count_until_resumed() {
    let mut replica = Replica::new();
    let mut first = push("a", 100, &["v1"], &[1]);
    first.receipts = vec![receipt(&digest(1), 1, 1), receipt(&digest(1), 1, 2)];
    replica.propose_ok(put(first.clone()));
    assert_eq!(
        replica.view().under_replicated().unwrap(),
        1,
        "the third replica is missing"
    );
    replica.propose_ok(drain(3));
    assert_eq!(
        replica.view().under_replicated().unwrap(),
        0,
        "two regions are left"
    );
    replica.propose_ok(Body::Resume(pb::Resume { node: 3 }));
    replica.propose_ok(drain(2));
    let shortfall = replica.view().under_replicated_without(NodeId(2)).unwrap();
    assert_eq!(shortfall, UnderReplicated { blobs: 1, bytes: 1 });
    // Only two regions remain, so a push needs receipts from both.
    let mut second = push("a", 101, &["v2"], &[1]);
    second.receipts.clone_from(&first.receipts);
    let outcome = replica.propose(1, put(second));
    assert!(needs_receipts(&outcome), "{outcome:?}");
    replica.propose(2, add_holder(1, 2));
    assert_eq!(replica.view().under_replicated().unwrap(), 1);
}

#[test]
fn removal_blocks_the_name_from_version_14() {
    for (version, is_blocked) in [(13, false), (14, true)] {
        let mut replica = Replica::with_version(version);
        replica.propose_ok(drain(3));
        replica.propose_ok(remove(3));
        assert_eq!(replica.view().is_region_blocked("r3").unwrap(), is_blocked);
        assert!(!replica.view().is_region_blocked("r2").unwrap());
        // A replacement that joined with a token lifts the block for its standbys.
        replica.set_members(
            &[1, 2, 4],
            &[(1, 1), (2, 2), (4, 3)].map(|(id, r)| (id, r, Role::Voter)),
        );
        assert!(!replica.view().is_region_blocked("r3").unwrap());
    }
}

#[test]
fn a_region_that_was_left_behind_stays_a_possible_rival_until_it_is_removed() {
    let mut replica = Replica::new();
    let founder = "r1".parse().unwrap();
    let before = Pending::new(&replica.tree);
    let batch = remember_regions(&before, NodeId(1), &founder, &Default::default()).unwrap();
    replica.tree.apply(batch).unwrap();
    replica.propose_ok(drain(3));
    replica.propose_ok(remove(3));
    replica.set_members(&[1], &[(1, 1, Role::Voter)]);
    for (region, may_be_rival) in [("r2", true), ("r3", false), ("r9", false)] {
        replica.propose_ok(Body::BlockRegion(pb::BlockRegion {
            region: region.to_owned(),
            blocked: true,
        }));
        assert!(replica.view().is_region_blocked(region).unwrap());
        let found = replica.view().may_be_rival(region).unwrap();
        assert_eq!(found, may_be_rival, "{region}");
    }
}

#[test]
fn removal_waits_until_nothing_depends_on_node() {
    let mut replica = Replica::new();
    let mut image = push("a", 100, &["v1"], &[1]);
    image.receipts = vec![receipt(&digest(1), 1, 1), receipt(&digest(1), 1, 2)];
    replica.propose(1, put(image));
    assert!(refusal(replica.propose(1, remove(2))).contains("drain it first"));
    replica.propose(1, drain(2));
    let message = refusal(replica.propose(1, remove(2)));
    assert!(message.contains("1 blob(s)"), "{message}");
    replica.propose(3, add_holder(1, 3));
    let unconfirmed_removal = Body::Remove(pb::Remove {
        node: 2,
        forced: false,
        vouches_for_nothing: false,
    });
    let message = refusal(replica.propose(1, unconfirmed_removal.clone()));
    assert!(message.contains("24 h"), "{message}");
    for term in 1..=UNFINISHED_PUSH_WINDOW_MS / 60_000 {
        let tick = pb::Tick {
            term,
            elapsed_ms: 60_000,
            ..pb::Tick::default()
        };
        replica.propose(1, Body::Tick(tick));
    }
    replica.propose_ok(unconfirmed_removal);
    let message = refusal(replica.propose(1, Body::Resume(pb::Resume { node: 2 })));
    assert!(message.contains("cannot be canceled"), "{message}");
    assert!(
        is_done(&replica.propose(1, remove(2))),
        "removal is idempotent"
    );
    // Each `Forget` deletes one batch of the node's replica records.
    while !replica.view().node(NodeId(2)).unwrap().unwrap().forgotten {
        replica.propose_ok(Body::Forget(pb::Forget { node: 2 }));
    }
    check(&replica);
    let cached = vec![digest(1).to_string()];
    replica.propose(2, Body::Cached(pb::Cached { digests: cached }));
    check(&replica);
}

#[test]
fn concurrent_pushes_do_not_block_removal() {
    let mut replica = Replica::new();
    let voters = [1, 2, 3, 4];
    replica.set_members(&voters, &voters.map(|id| (id, id, Role::Voter)));
    replica.propose(4, Body::Boot(pb::Boot::default()));
    // `Listed` reports a finished blob inventory, after which the node's replicas count.
    replica.propose(4, Body::Listed(pb::Listed {}));
    replica.propose(1, drain(4));
    // The push has the two replicas that `ack` requires. The third is still pending.
    replica.propose(1, put(push("a", 100, &["v1"], &[1])));
    assert_eq!(replica.view().under_replicated().unwrap(), 1);
    let shortfall = replica.view().under_replicated_without(NodeId(4)).unwrap();
    assert_eq!(shortfall.blobs, 0);
    // A blob that has lost its second replica (`Gone`: unreachable) does block the removal.
    replica.propose(2, Body::Gone(pb::Gone { node: 2 }));
    let shortfall = replica.view().under_replicated_without(NodeId(4)).unwrap();
    assert_eq!(shortfall.blobs, 1);
    assert!(refusal(replica.propose(1, remove(4))).contains("1 blob(s)"));
}

#[test]
fn push_does_not_wait_for_joining_region() {
    // Region 9 has not booted yet. Version 0, which predates cluster versions, still waits for it.
    for (version, is_enough) in [(COMMAND_VERSION, true), (0, false)] {
        let mut replica = Replica::with_version(version);
        replica.set_members(&[1], &[1, 9].map(|id| (id, id, Role::Voter)));
        let mut image = push("a", 100, &["v1"], &[1]);
        image.receipts.truncate(1);
        let outcome = replica.propose(1, put(image));
        assert_eq!(is_done(&outcome), is_enough, "{version}: {outcome:?}");
    }
}

#[test]
fn forced_removal_requires_only_drain() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &["v1"], &[1])));
    let forced = |node| {
        Body::Remove(pb::Remove {
            node,
            forced: true,
            vouches_for_nothing: false,
        })
    };
    assert!(refusal(replica.propose(1, forced(2))).contains("drain it first"));
    for node in [2, 3] {
        replica.propose(1, drain(node));
        replica.propose_ok(forced(node));
    }
    let message = refusal(replica.propose(1, drain(1)));
    assert!(message.contains("last active data region"), "{message}");
    assert!(refusal(replica.propose(1, forced(1))).contains("last"));
}

#[test]
fn role_change_keeps_last_voter() {
    let mut replica = Replica::new();
    let set = |node, role: Role| {
        let role = pb::Role::from(role).into();
        Body::SetRole(pb::SetRole { node, role })
    };
    assert!(refusal(replica.propose(1, set(2, Role::Witness))).contains("witness"));
    for node in [2, 3] {
        replica.propose_ok(set(node, Role::Learner));
    }
    assert!(refusal(replica.propose(1, set(1, Role::Learner))).contains("last voter"));
    let node_2 = replica.view().node(NodeId(2)).unwrap().unwrap();
    assert_eq!(
        (node_2.role, node_2.target_role()),
        (Role::Voter, Role::Learner)
    );
    // The leader has changed the membership.
    let members = [(1, Role::Voter), (2, Role::Learner), (3, Role::Voter)];
    replica.set_members(&[1, 3], &members.map(|(id, role)| (id, id, role)));
    let node_2 = replica.view().node(NodeId(2)).unwrap().unwrap();
    assert_eq!((node_2.role, node_2.wanted_role), (Role::Learner, None));
}

#[test]
fn previews_of_drain_and_role_change_refuse_alike_and_change_nothing() {
    let mut replica = Replica::new();
    let drain_of = |node| pb::Drain { node, grace_ms: 0 };
    let demotion_of = |node| pb::SetRole {
        node,
        role: pb::Role::from(Role::Learner).into(),
    };
    for node in [2, 3] {
        let before = replica.dump();
        assert_eq!(replica.view().check_drain(&drain_of(node)).unwrap(), None);
        assert_eq!(replica.view().check_role(&demotion_of(node)).unwrap(), None);
        assert_eq!(replica.dump(), before);
        replica.propose_ok(Body::Drain(drain_of(node)));
        replica.propose_ok(Body::SetRole(demotion_of(node)));
    }
    let refused = replica.view().check_drain(&drain_of(1)).unwrap().unwrap();
    assert!(refused.message.contains("last active data region"));
    let refused = replica.view().check_role(&demotion_of(1)).unwrap().unwrap();
    assert_eq!(refused.message, "cannot demote the last voter");
}

#[test]
fn cluster_version_never_decreases() {
    let mut replica = Replica::new();
    let raise = |to| Body::RaiseVersion(pb::RaiseVersion { to });
    assert!(
        is_done(&replica.propose(1, raise(COMMAND_VERSION))),
        "raising is idempotent"
    );
    assert!(refusal(replica.propose(1, raise(COMMAND_VERSION - 1))).contains("is raised to"));
    assert!(refusal(replica.propose(1, raise(COMMAND_VERSION + 1))).contains("is raised to"));
}
