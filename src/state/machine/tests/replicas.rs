//! Tests of which replicas count, and which blobs would be under-replicated without a node.
//!
//! A *holder* is a node that is recorded as storing a blob; the `Hold` command adds one. `Gone`
//! marks a node as unreachable, so that its replicas do not count until `Back` clears the mark.
//! `Listed` reports that a node has finished the inventory of its files.

use crate::state::machine::tests::replica::*;

fn gone(node: u64) -> pb::command::Body {
    pb::command::Body::Gone(pb::Gone { node })
}

fn back(node: u64) -> pb::command::Body {
    pb::command::Body::Back(pb::Back { node })
}

/// Returns a state in which all three nodes hold blobs 1 and 2.
fn fully_replicated() -> Replica {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &["v1"], &[1, 2])));
    let receipts = [1, 2].map(|n| receipt(&digest(n), u64::from(n), 3));
    let hold = pb::Hold {
        receipts: receipts.to_vec(),
    };
    replica.propose(3, pb::command::Body::Hold(hold));
    replica
}

#[test]
fn replicas_of_gone_node_do_not_count_until_back() {
    let mut replica = fully_replicated();
    assert_eq!(replica.view().under_replicated().unwrap(), 0);
    replica.propose_ok(gone(3));
    assert_eq!(replica.view().under_replicated().unwrap(), 2);
    let blob = replica.view().blob(&digest(1)).unwrap().unwrap();
    assert!(replica.view().is_under_replicated(&blob).unwrap());
    assert_eq!(blob.holders.len(), 3, "the holder record remains");
    // `Gone` is idempotent, and an inventory alone does not undo it.
    assert!(is_done(&replica.propose(2, gone(3))));
    replica.propose(3, pb::command::Body::Listed(pb::Listed {}));
    assert_eq!(replica.view().under_replicated().unwrap(), 2);
    assert!(is_done(&replica.propose(3, back(3))));
    assert_eq!(replica.view().under_replicated().unwrap(), 0);
    assert_eq!(
        reason(&replica.propose(1, gone(9))),
        pb::Reason::Invalid,
        "node 9 is not a member"
    );
}

/// Replays the log, and returns each blob that gained its first reference, with the log index.
fn new_blobs(replica: &Replica) -> Vec<(u64, Digest)> {
    let tree = Kv::memory().tree("state").unwrap();
    let mut new_blobs = Vec::new();
    for (index, entry) in (0u64..).zip(&replica.log) {
        let applied = apply(&Pending::new(&tree), entry).unwrap();
        tree.apply(applied.batch).unwrap();
        new_blobs.extend(applied.new_blobs.into_iter().map(|blob| (index, blob)));
    }
    new_blobs
}

/// Returns the index of the oldest under-replicated blob, for a node that has forgotten some blobs.
fn under_replicated_since(replica: &Replica, forgotten: usize) -> Option<u64> {
    let known = &new_blobs(replica)[forgotten..];
    replica.view().under_replicated_since(known, 0).unwrap()
}

#[test]
fn finds_the_push_of_the_oldest_under_replicated_blob() {
    let mut replica = fully_replicated();
    assert_eq!(under_replicated_since(&replica, 0), None);
    let first = replica.propose(1, put(push("a", 101, &["v2"], &[3])));
    let second = replica.propose(1, put(push("a", 102, &["v3"], &[3, 4])));
    assert_eq!(
        under_replicated_since(&replica, 2),
        Some(first.index),
        "a further reference does not make blob 3 new"
    );
    assert_eq!(under_replicated_since(&replica, 3), None);
    replica.propose(3, add_holder(3, 3));
    assert_eq!(under_replicated_since(&replica, 3), Some(second.index));

    replica.propose_ok(gone(3));
    assert_eq!(under_replicated_since(&replica, 2), None);
    let oldest = new_blobs(&replica)[0].0;
    assert_eq!(under_replicated_since(&replica, 0), Some(oldest));
}

#[test]
fn blob_that_is_pushed_again_does_not_stand_in_for_an_older_one() {
    let mut replica = Replica::without_recycle_bin();
    let oldest = replica.propose(1, put(push("a", 100, &["v1"], &[1])));
    replica.propose_ok(put(push("a", 101, &["v2"], &[2])));
    assert!(is_done(&replica.propose(1, delete_manifest("a", 101))));
    replica.propose_ok(put(push("a", 101, &["v2"], &[2])));
    assert_eq!(new_blobs(&replica).len(), 3);
    assert_eq!(under_replicated_since(&replica, 0), Some(oldest.index));
    assert_eq!(under_replicated_since(&replica, 1), None);
}

#[test]
fn counts_blobs_that_depend_on_node() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &["v1"], &[3, 4])));
    let shortfall = |replica: &Replica, node| {
        let shortfall = replica
            .view()
            .under_replicated_without(NodeId(node))
            .unwrap();
        (shortfall.blobs, shortfall.bytes)
    };
    // With two regions left, each blob needs two replicas.
    assert_eq!(shortfall(&replica, 3), (0, 0));
    assert_eq!(shortfall(&replica, 1), (2, 7));
    replica.propose(3, add_holder(3, 3));
    assert_eq!(shortfall(&replica, 1), (1, 4));
    assert_eq!(shortfall(&replica, 3), (0, 0));
    // A replica on a node that is gone does not count.
    replica.propose(1, gone(2));
    assert_eq!(shortfall(&replica, 3), (2, 7));
}
