//! Tests of under-replicated pushes.
//!
//! A push normally needs *receipts*, promises that a node has stored a blob, from two regions. If
//! the policy sets `accept_unmet`, a push that sets `unmet` needs only one. It is then listed as
//! under-replicated until it has enough replicas and a `Met` command removes it from the list.

use crate::state::machine::tests::policies::set;
use crate::state::machine::tests::replica::*;

fn accepting_policy() -> pb::PolicyRecord {
    pb::PolicyRecord {
        accept_unmet: Some(true),
        ..Default::default()
    }
}

/// Returns a push of manifest `m` with receipts for blob 1 from `nodes`. Blob 2 has enough.
fn push_with_receipts(m: u8, nodes: &[u64], allow_under_replicated: bool) -> pb::command::Body {
    let mut put = push("a", m, &["v"], &[1, 2]);
    put.unmet = allow_under_replicated;
    put.receipts.retain(|r| r.digest == digest(2).to_string());
    put.receipts
        .extend(nodes.iter().map(|node| receipt(&digest(1), 1, *node)));
    self::put(put)
}

/// Returns the under-replicated blobs of each listed push.
fn under_replicated_blobs(replica: &Replica) -> Vec<Vec<Digest>> {
    let pushes = replica.view().under_replicated_pushes(None, 10).unwrap();
    pushes.into_iter().map(|entry| entry.short).collect()
}

fn mark_replicated(m: u8) -> pb::command::Body {
    let push = pb::Pushed {
        repository: "a".into(),
        digest: digest(m).to_string(),
    };
    pb::command::Body::Met(pb::Met { pushes: vec![push] })
}

#[test]
fn under_replicated_push_needs_policy_and_is_listed() {
    let mut replica = Replica::with_version(5);
    assert!(needs_receipts(
        &replica.propose(1, push_with_receipts(100, &[1], true))
    ));
    replica.propose(1, set("a", accepting_policy()));
    assert!(needs_receipts(
        &replica.propose(1, push_with_receipts(100, &[1], false))
    ));
    assert!(needs_receipts(
        &replica.propose(1, push_with_receipts(100, &[], true))
    ));
    replica.propose_ok(push_with_receipts(100, &[1], true));
    assert_eq!(under_replicated_blobs(&replica), [[digest(1)]]);
    assert!(is_done(&replica.propose(1, mark_replicated(100))));
    assert_eq!(
        under_replicated_blobs(&replica).len(),
        1,
        "still under-replicated"
    );
    replica.propose(3, add_holder(1, 3));
    assert_eq!(under_replicated_blobs(&replica), [[]]);
    replica.propose(1, mark_replicated(100));
    assert!(under_replicated_blobs(&replica).is_empty());
}

#[test]
fn delete_or_replicated_push_clears_listing() {
    let mut replica = Replica::with_version(5);
    replica.propose(1, set("a", accepting_policy()));
    for command in [
        delete_manifest("a", 100),
        push_with_receipts(100, &[2, 3], true),
    ] {
        replica.propose(1, push_with_receipts(100, &[1], true));
        assert_eq!(under_replicated_blobs(&replica).len(), 1);
        replica.propose_ok(command);
        assert!(under_replicated_blobs(&replica).is_empty());
        replica.propose(1, delete_manifest("a", 100));
    }
}

#[test]
fn a_replicated_push_is_not_counted_while_it_is_still_listed() {
    let mut replica = Replica::with_version(5);
    replica.propose(1, set("a", accepting_policy()));
    replica.propose_ok(push_with_receipts(100, &[1], true));
    assert_eq!(replica.view().unmet_pushes(10).unwrap().len(), 1);
    replica.propose(3, add_holder(1, 3));
    assert_eq!(under_replicated_blobs(&replica).len(), 1);
    assert!(replica.view().unmet_pushes(10).unwrap().is_empty());
}
