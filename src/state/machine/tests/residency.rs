//! Tests of data residency: which `regions` policies are valid, which receipts and replicas count
//! toward them, and when a replica in another region may be released.
//!
//! A *receipt* is a node's promise that it has stored a blob, and a push needs them from `ack`
//! regions. The node then becomes a *holder*, until it gives up the replica with `Release`.
//! A *link* is a repository's use of a blob. A *recount* applies a changed policy to existing
//! blobs. `Gone` marks a node as unreachable until `Back`. Cluster version 5 added residency.

use crate::state::machine::tests::leaving::drain;
use crate::state::machine::tests::policies::{finish_recount, set, unset};
use crate::state::machine::tests::replica::*;
use crate::state::machine::tests::replica_targets::copies;

fn within(regions: &[&str]) -> pb::PolicyRecord {
    pb::PolicyRecord {
        regions: regions.iter().map(|name| (*name).to_owned()).collect(),
        ..Default::default()
    }
}

fn with_ack(ack: u32, regions: &[&str]) -> pb::PolicyRecord {
    pb::PolicyRecord {
        ack: Some(ack),
        ..within(regions)
    }
}

/// Returns a push of manifest `m` with receipts for blob 1 from `nodes`.
pub fn push_with_receipts(repository: &str, m: u8, nodes: &[u64]) -> pb::command::Body {
    let mut put = push(repository, m, &["v"], &[1]);
    put.receipts = nodes
        .iter()
        .map(|node| receipt(&digest(1), 1, *node))
        .collect();
    self::put(put)
}

fn release() -> pb::command::Body {
    pb::command::Body::Release(pb::Release {
        digests: vec![digest(1).to_string()],
    })
}

fn holders(replica: &Replica) -> Vec<u64> {
    let blob = replica.view().blob(&digest(1)).unwrap().unwrap();
    blob.holders.iter().map(|holder| holder.node.0).collect()
}

/// Returns whether `region` may store blob 1.
fn is_allowed_in(replica: &Replica, region: &str) -> bool {
    let view = replica.view();
    let blob = view.blob(&digest(1)).unwrap().unwrap();
    let rules = view.copy_rules().unwrap();
    rules.allows(&blob.wanted, &region.parse().unwrap())
}

fn refusal(outcome: &pb::Outcome) -> String {
    assert_eq!(reason(outcome), pb::Reason::Invalid);
    match &outcome.result {
        Some(pb::outcome::Result::Refused(refused)) => refused.message.clone(),
        _ => String::new(),
    }
}

#[test]
fn rejects_policy_with_fewer_regions_than_ack() {
    let mut replica = Replica::with_version(5);
    let message = refusal(&replica.propose(1, set("eu", within(&["r1", "r9"]))));
    assert!(message.contains("no region r9"), "{message}");
    let message = refusal(&replica.propose(1, set("eu", within(&["r1"]))));
    assert!(message.contains("ack=2 and regions=r1"), "{message}");
    assert!(message.contains("to eu, but only 1"), "{message}");
    assert_eq!(replica.view().policies().unwrap(), [], "nothing is set");
    // No recount is pending.
    assert_eq!(replica.view().copies_walk().unwrap(), None);
    replica.propose_ok(set("eu", with_ack(1, &["r1"])));
    let message = refusal(&replica.propose(1, unset("eu", &["ack"])));
    assert!(message.contains("ack=2"), "{message}");
    replica.propose_ok(set("eu/two", with_ack(2, &["r2", "r1"])));
    // A change is validated with inherited settings, and for every prefix that inherits it.
    let message = refusal(&replica.propose(1, set("eu/two/x", with_ack(3, &[]))));
    assert!(message.contains("to eu/two/x, but only 2"), "{message}");
    replica.propose_ok(set("*", with_ack(3, &[])));
    replica.propose(1, unset("*", &["ack"]));
    replica.propose_ok(set("us", within(&["r2", "r3"])));
    let message = refusal(&replica.propose(1, set("*", with_ack(3, &[]))));
    assert!(message.contains("to us, but only 2"), "{message}");
    let message = refusal(&replica.propose(1, set("*", with_ack(1, &["r4"]))));
    assert!(message.contains("no region r4"), "{message}");
    replica.propose_ok(set("us/any", within(&["*"])));
}

#[test]
fn only_receipts_from_allowed_regions_count() {
    let mut replica = Replica::with_version(5);
    replica.propose(1, set("eu", within(&["r1", "r2"])));
    replica.propose(1, set("eu/three", with_ack(2, &["r1", "r2", "r3"])));
    assert!(needs_receipts(
        &replica.propose(1, push_with_receipts("eu/x", 100, &[1, 3]))
    ));
    assert!(is_done(
        &replica.propose(3, push_with_receipts("eu/x", 100, &[1, 2, 3]))
    ));
    assert_eq!(holders(&replica), [1, 2]);
    let view = replica.view();
    assert_eq!(view.ack_needed(&name("eu/x")).unwrap(), 2);
    assert_eq!(
        view.under_replicated().unwrap(),
        0,
        "only two regions are allowed"
    );
    assert!(is_allowed_in(&replica, "r1") && !is_allowed_in(&replica, "r3"));
    assert!(is_done(&replica.propose(3, add_holder(1, 3))));
    assert_eq!(holders(&replica), [1, 2], "r3 is not allowed");
    // A link from an unrestricted repository allows every region.
    replica.propose_ok(push_with_receipts("other", 101, &[1, 2]));
    assert!(is_allowed_in(&replica, "r3"));
    assert_eq!(replica.view().under_replicated().unwrap(), 1);
    replica.propose(3, add_holder(1, 3));
    assert_eq!(holders(&replica), [1, 2, 3]);
    // Deleting that link restores the restriction.
    replica.propose(1, delete_manifest("other", 101));
    assert!(!is_allowed_in(&replica, "r3"));
    replica.propose(3, release());
    assert_eq!(holders(&replica), [1, 2]);
}

#[test]
fn narrowing_regions_releases_outside_replicas() {
    let mut replica = Replica::with_version(5);
    replica.propose(1, push_with_receipts("eu/x", 100, &[1, 3]));
    replica.propose(3, release());
    assert_eq!(holders(&replica), [1, 3], "r3 is still allowed");
    replica.propose(1, set("eu", within(&["r1", "r2"])));
    assert!(is_allowed_in(&replica, "r3"), "the recount has not run yet");
    assert_eq!(finish_recount(&mut replica), 1);
    assert!(!is_allowed_in(&replica, "r3"));
    assert_eq!(replica.view().under_replicated().unwrap(), 1);
    replica.propose(3, release());
    assert_eq!(
        holders(&replica),
        [1, 3],
        "a replacement replica is needed first"
    );
    replica.propose(2, add_holder(1, 2));
    assert_eq!(replica.view().under_replicated().unwrap(), 0);
    replica.propose(2, release());
    replica.propose(1, pb::command::Body::Gone(pb::Gone { node: 1 }));
    replica.propose(3, release());
    assert_eq!(holders(&replica), [1, 2, 3], "one of them is gone");
    replica.propose(1, pb::command::Body::Back(pb::Back { node: 1 }));
    replica.propose(3, release());
    assert_eq!(holders(&replica), [1, 2]);
    replica.propose(1, unset("eu", &["regions"]));
    finish_recount(&mut replica);
    assert!(is_allowed_in(&replica, "r3"));
    assert_eq!(replica.view().under_replicated().unwrap(), 1);
}

#[test]
fn global_regions_apply_without_recount() {
    let mut replica = Replica::with_version(5);
    replica.propose(1, push_with_receipts("x", 100, &[1, 3]));
    replica.propose(1, set("*", within(&["r1", "r2"])));
    assert_eq!(finish_recount(&mut replica), 0, "no recount is needed");
    assert!(!is_allowed_in(&replica, "r3"));
    assert_eq!(replica.view().under_replicated().unwrap(), 1);
    replica.propose(1, set("far", within(&["*"])));
    replica.propose(1, push_with_receipts("far/x", 101, &[1, 3]));
    assert!(is_allowed_in(&replica, "r3"));
    replica.propose(1, set("x", copies(2)));
    finish_recount(&mut replica);
    replica.propose(1, delete_manifest("far/x", 101));
    assert!(
        !is_allowed_in(&replica, "r3"),
        "the prefix inherits the global regions"
    );
}

#[test]
fn rejects_removal_of_region_that_policy_needs() {
    let mut replica = Replica::new();
    replica.propose(1, set("eu", within(&["r2", "r3"])));
    replica.propose(1, drain(3));
    assert_eq!(replica.view().ack_needed(&name("eu/x")).unwrap(), 2);
    let remove = pb::Remove {
        node: 3,
        // The node has confirmed that no unfinished push relies on it.
        vouches_for_nothing: true,
        ..Default::default()
    };
    let remove = || pb::command::Body::Remove(remove);
    let refused = replica.propose(1, remove());
    assert_eq!(reason(&refused), pb::Reason::Membership);
    assert!(
        format!("{refused:?}").contains("policy of eu"),
        "{refused:?}"
    );
    replica.propose_ok(set("eu", with_ack(1, &[])));
    replica.propose_ok(remove());
}

/// Simulates an upgraded cluster, whose older blobs have no count of default-policy links.
#[test]
fn residency_applies_to_blobs_without_link_counts() {
    let mut replica = Replica::with_version(0);
    replica.propose(1, push_with_receipts("eu/x", 100, &[1, 2]));
    replica.propose(1, push_with_receipts("eu/y", 101, &[1, 2]));
    let cluster = replica.tree.get(keys::CLUSTER.prefix()).unwrap().unwrap();
    let mut cluster: pb::ClusterRecord = decode("state record", &cluster).unwrap();
    cluster.version = 5;
    let mut batch = Batch::default();
    batch.put(
        keys::CLUSTER.prefix(),
        prost::Message::encode_to_vec(&cluster),
    );
    replica.tree.apply(batch).unwrap();
    replica.propose(1, set("eu", within(&["r1", "r2"])));
    finish_recount(&mut replica);
    assert!(!is_allowed_in(&replica, "r3"));
    replica.propose(1, push_with_receipts("other", 102, &[1, 2]));
    assert!(is_allowed_in(&replica, "r3"));
    replica.propose(1, delete_manifest("other", 102));
    assert!(!is_allowed_in(&replica, "r3"));
}
