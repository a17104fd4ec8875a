//! Tests that regions which share a bucket count as one replica, for pushes, repair and the release
//! of surplus replicas.

use pb::command::Body;
use serde_json::json;

use crate::model::topology::Role;
use crate::state::machine::tests::policies::{finish_recount, set};
use crate::state::machine::tests::replica::*;
use crate::state::machine::tests::replica_targets::copies;
use crate::state::machine::tests::residency::push_with_receipts;

fn record_domain(domain: &str) -> Body {
    let domain = domain.to_owned();
    Body::RecordFailureDomain(pb::RecordFailureDomain { domain })
}

/// Returns a cluster of three regions, of which `nodes` use one bucket.
fn sharing(nodes: &[u64]) -> Replica {
    let mut replica = Replica::new();
    for node in nodes {
        assert!(is_done(&replica.propose(*node, record_domain("s3://a"))));
    }
    replica
}

fn is_acknowledged(replica: &mut Replica, manifest: u8, nodes: &[u64]) -> bool {
    !needs_receipts(&replica.propose(1, push_with_receipts("x", manifest, nodes)))
}

#[test]
fn push_needs_receipts_from_distinct_stores() {
    let mut replica = sharing(&[1, 2]);
    assert!(!is_acknowledged(&mut replica, 100, &[1, 2]));
    assert!(is_acknowledged(&mut replica, 100, &[2, 3]));
    // The operator has declared the store geo-replicated.
    replica.propose(2, record_domain(""));
    assert!(is_acknowledged(&mut replica, 101, &[1, 2]));
    replica.record_on_request();
}

#[test]
fn cluster_with_one_store_still_needs_ack_regions() {
    let mut replica = sharing(&[1, 2, 3]);
    assert!(!is_acknowledged(&mut replica, 100, &[1]));
    assert!(is_acknowledged(&mut replica, 100, &[1, 2]));

    // A region that is being replaced is not taken for another store.
    let settings = json!({"role": "voter", "is_remote": false, "place": null});
    let awaiting = json!({"AwaitRegion": {"region": "r3", "settings": settings}});
    replica.propose_ok(extension(awaiting));
    replica.set_members(&[1, 2], &[1, 2].map(|id| (id, id, Role::Voter)));
    replica.propose(1, record_domain("s3://a"));
    assert!(is_acknowledged(&mut replica, 101, &[1, 2]));
}

#[test]
fn repair_adds_a_replica_in_another_store() {
    let mut replica = Replica::new();
    replica.propose_ok(set("*", copies(2)));
    assert!(is_acknowledged(&mut replica, 100, &[1, 2]));
    assert_eq!(replica.view().under_replicated().unwrap(), 0);
    for node in [1, 2] {
        replica.propose(node, record_domain("s3://a"));
    }
    assert_eq!(replica.view().under_replicated().unwrap(), 1);
    let rules = replica.view().copy_rules().unwrap();
    let live = ["r1".parse().unwrap()].into();
    let candidates = rules.repair_candidates(&Default::default(), &live);
    assert_eq!(candidates, Some(["r3".parse().unwrap()].into()));
    replica.propose(3, add_holder(1, 3));
    assert_eq!(replica.view().under_replicated().unwrap(), 0);
}

#[test]
fn replica_is_released_only_once_distinct_stores_remain() {
    let mut replica = sharing(&[1, 2]);
    replica.set_members(&[1, 2, 3, 4], &[1, 2, 3, 4].map(|id| (id, id, Role::Voter)));
    replica.propose(4, Body::Boot(pb::Boot::default()));
    replica.propose(4, Body::Listed(pb::Listed {}));
    assert!(is_acknowledged(&mut replica, 100, &[1, 2, 3]));
    let without_r3 = pb::PolicyRecord {
        regions: ["r1", "r2", "r4"].map(str::to_owned).into(),
        ..copies(2)
    };
    replica.propose_ok(set("*", without_r3));
    finish_recount(&mut replica);
    let holders_after_release = |replica: &mut Replica| {
        let digests = vec![digest(1).to_string()];
        replica.propose(3, Body::Release(pb::Release { digests }));
        let blob = replica.view().blob(&digest(1)).unwrap().unwrap();
        Vec::from_iter(blob.holders.iter().map(|holder| holder.node.0))
    };
    assert_eq!(holders_after_release(&mut replica), [1, 2, 3]);
    replica.propose(4, add_holder(1, 4));
    assert_eq!(holders_after_release(&mut replica), [1, 2, 4]);
}
