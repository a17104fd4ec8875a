//! Tests of *retags*: pushes of a manifest that the repository already has, which are committed
//! with only their proposer's receipts (A36).

use pb::command::Body;

use crate::state::machine::placement::retags::Retag;
use crate::state::machine::tests::operations::tag;
use crate::state::machine::tests::policies::{immutable, set};
use crate::state::machine::tests::replica::*;
use crate::state::machine::version::{VERSION_WITH_RETAGS, of_command};

const BLOBS: [u8; 2] = [1, 2];

/// Returns a cluster in which repository `a` has manifest 100, whose blobs nodes 1 and 2 hold.
fn with_image(mut replica: Replica) -> Replica {
    replica.propose_ok(put(push("a", 100, &["v1"], &BLOBS)));
    replica
}

fn receipts_from(nodes: &[u64]) -> Vec<pb::Receipt> {
    let of_node = |node: &u64| BLOBS.map(|blob| receipt(&digest(blob), blob.into(), *node));
    nodes.iter().flat_map(of_node).collect()
}

/// Returns a retag of manifest 100 as `a:new`, with the receipts of `node`.
fn retag(node: u64) -> pb::PutManifest {
    pb::PutManifest {
        retag: true,
        receipts: receipts_from(&[node]),
        ..push("a", 100, &["new"], &BLOBS)
    }
}

fn new_tag(replica: &Replica) -> Option<Digest> {
    replica.view().tag(&name("a"), &tag("new")).unwrap()
}

#[track_caller]
fn assert_needs_receipts(replica: &mut Replica, push: pb::PutManifest) {
    let outcome = replica.propose(1, put(push));
    assert!(needs_receipts(&outcome), "{outcome:?}");
    assert_eq!(new_tag(replica), None);
}

fn is_confirmed(replica: &Replica, receipts: &[pb::Receipt]) -> bool {
    let confirmed = replica.view().is_retag_confirmed(&Retag {
        repository: &name("a"),
        manifest: &digest(100),
        blobs: &BLOBS.map(|blob| (digest(blob), u64::from(blob))),
        receipts,
    });
    confirmed.unwrap()
}

#[test]
fn a_retag_is_applied_with_the_receipts_of_one_region() {
    let mut replica = with_image(Replica::new());
    let ordinary = pb::PutManifest {
        retag: false,
        ..retag(3)
    };
    assert_needs_receipts(&mut replica, ordinary);
    replica.propose_ok(put(retag(3)));
    assert_eq!(new_tag(&replica), Some(digest(100)));
    let view = replica.view();
    let blob = view.blob(&digest(1)).unwrap().unwrap();
    assert_eq!(blob.replica_holders(), [1, 2, 3].map(NodeId));
    assert!(view.under_replicated_pushes(None, 10).unwrap().is_empty());
}

#[test]
fn a_retag_needs_a_valid_receipt_for_every_blob() {
    let mut replica = with_image(Replica::new());
    let mut incomplete = retag(1);
    incomplete.receipts.pop();
    assert_needs_receipts(&mut replica, incomplete);
    let mut expired = retag(1);
    expired.receipts[0].expires_at_ms = 0;
    assert_needs_receipts(&mut replica, expired);
}

#[test]
fn a_retag_needs_enough_live_holders() {
    let digests = vec![digest(2).to_string()];
    let only_r1_and_r3 = pb::PolicyRecord {
        regions: vec!["r1".to_owned(), "r3".to_owned()],
        ..Default::default()
    };
    for change in [
        Body::Lost(pb::Lost { digests }),
        Body::Gone(pb::Gone { node: 2 }),
        Body::Drain(pb::Drain {
            node: 2,
            grace_ms: 0,
        }),
        set("a", only_r1_and_r3),
    ] {
        let mut replica = with_image(Replica::new());
        assert!(is_done(&replica.propose(2, change)));
        assert_needs_receipts(&mut replica, retag(1));
    }
}

#[test]
fn a_retag_needs_the_complete_manifest_in_its_repository() {
    let mut replica = with_image(Replica::new());
    replica.propose_ok(put(push("b", 100, &["v1"], &BLOBS)));
    replica.propose_ok(delete_manifest("a", 100));
    assert_needs_receipts(&mut replica, retag(1));

    let allows_sparse = pb::PolicyRecord {
        sparse: Some(true),
        ..Default::default()
    };
    replica.propose_ok(set("a", allows_sparse));
    replica.propose_ok(put(pb::PutManifest {
        absent: vec![digest(2).to_string()],
        ..push("a", 100, &["v1"], &BLOBS)
    }));
    assert_needs_receipts(&mut replica, retag(1));
}

#[test]
fn a_retag_obeys_preconditions_and_immutability() {
    let mut replica = with_image(Replica::new());
    replica.propose_ok(put(push("a", 101, &["new"], &[3])));
    let if_absent = pb::PutManifest {
        precondition: Some(pb::Precondition {
            if_match: Vec::new(),
            if_none_match: vec!["*".to_owned()],
        }),
        ..retag(1)
    };
    replica.assert_refused(put(if_absent), pb::Reason::PreconditionFailed);
    replica.propose_ok(set("a", immutable("new")));
    replica.assert_refused(put(retag(1)), pb::Reason::TagImmutable);
    assert_eq!(new_tag(&replica), Some(digest(101)));
}

#[test]
fn a_retag_needs_its_cluster_version() {
    assert_eq!(of_command(&put(retag(1))), VERSION_WITH_RETAGS);
    let mut replica = with_image(Replica::with_version(VERSION_WITH_RETAGS - 1));
    assert_needs_receipts(&mut replica, retag(1));
}

#[test]
fn only_valid_receipts_of_recorded_holders_confirm_a_retag() {
    let mut replica = with_image(Replica::new());
    assert!(is_confirmed(&replica, &receipts_from(&[1, 2])));
    assert!(!is_confirmed(&replica, &receipts_from(&[1])));
    let mut earlier_boot = receipts_from(&[1, 2]);
    earlier_boot[3].boot = 0;
    assert!(!is_confirmed(&replica, &earlier_boot));

    let with_new_replica = receipts_from(&[1, 3]);
    assert!(!is_confirmed(&replica, &with_new_replica));
    replica.propose_ok(put(pb::PutManifest {
        again: true,
        receipts: with_new_replica.clone(),
        ..push("a", 100, &[], &BLOBS)
    }));
    assert!(is_confirmed(&replica, &with_new_replica));
}
