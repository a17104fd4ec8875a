//! Tests of garbage collection in the replicated state.
//!
//! Only records of unreferenced blobs are deleted, a push recreates them, and a pause applies to
//! the whole cluster. Times are in *log time*, a replicated clock that `Tick` commands advance.

use pb::command::Body;
use proptest::prelude::{Strategy, any, prop_oneof};

use crate::state::machine::deletion::gc::MAX_BLOBS_PER_ENTRY;
use crate::state::machine::tests::replica::*;
use crate::state::query::BlobReferences;

fn pause(paused: bool, actor: &str) -> Body {
    Body::PauseCollection(pb::PauseCollection {
        paused,
        actor: actor.to_owned(),
        at_ms: 7,
    })
}

/// Returns a command that deletes the records of those `blobs` that have been unreferenced since
/// log time `zero_until_ms` or earlier.
fn forget_blobs(blobs: &[u8], cutoff_ms: u64) -> Body {
    Body::ForgetBlobs(pb::ForgetBlobs {
        digests: blobs.iter().map(|n| digest(*n).to_string()).collect(),
        zero_until_ms: cutoff_ms,
    })
}

/// Generates `ForgetBlobs` and `PauseCollection` commands.
pub fn any_body() -> impl Strategy<Value = Body> {
    let blobs = proptest::sample::subsequence(vec![1u8, 2, 3, 4], 0..4);
    prop_oneof![
        3 => (blobs, 0u64..20_000).prop_map(|(blobs, until)| forget_blobs(&blobs, until)),
        1 => any::<bool>().prop_map(|paused| pause(paused, "ann")),
    ]
}

/// Asserts that only referenced blobs have holders, that is, nodes recorded as storing them
/// (invariant A2), and that the by-blob (`h`) and by-node (`i`) holder indexes agree.
pub fn check(replica: &Replica) {
    let mut by_node = BTreeSet::new();
    let mut by_blob = BTreeSet::new();
    for (key, _) in replica.dump() {
        match key.first() {
            Some(b'h') => {
                let (blob, rest) = keys::take_digest(&key[1..]).unwrap();
                let references = replica.view().blob_references(&blob).unwrap();
                assert!(references.refs > 0, "{blob} has a holder but no references");
                by_blob.insert((blob, keys::take_node(rest).unwrap().0));
            }
            Some(b'i') => {
                let (node, rest) = keys::take_node(&key[1..]).unwrap();
                by_node.insert((keys::take_digest(rest).unwrap().0, node));
            }
            _ => {}
        }
    }
    assert_eq!(by_blob, by_node);
}

/// Advances log time with a tick that is sent `elapsed_ms` after the election of term 1.
pub fn tick(replica: &mut Replica, elapsed_ms: u64) {
    let tick = pb::Tick {
        term: 1,
        elapsed_ms,
        acknowledged: Vec::new(),
    };
    replica.propose(1, Body::Tick(tick));
}

#[test]
fn forgets_unreferenced_blob_after_grace_period() {
    let mut replica = Replica::without_recycle_bin();
    replica.propose(1, put(push("a", 100, &[], &[1, 2])));
    replica.propose(1, put(push("a", 101, &[], &[2, 3])));
    tick(&mut replica, 1000);
    let now = replica.view().log_time_ms().unwrap();
    assert!(now > 0);
    replica.propose(1, delete_manifest("a", 100));
    let references = |replica: &Replica, n| replica.view().blob_references(&digest(n)).unwrap();
    let unreferenced = BlobReferences {
        refs: 0,
        zero_since_ms: now,
    };
    assert_eq!(references(&replica, 1), unreferenced);
    assert_eq!(references(&replica, 2).refs, 1);

    replica.propose(1, forget_blobs(&[1, 2, 3, 4], now - 1));
    assert!(
        replica.view().blob(&digest(1)).unwrap().is_some(),
        "still in the grace period"
    );
    assert_eq!(
        replica.view().unreferenced_since(now - 1, None).unwrap(),
        (vec![], None)
    );
    assert_eq!(
        replica.view().unreferenced_since(now, None).unwrap(),
        (vec![digest(1)], None)
    );
    let before: Vec<_> = replica.dump();
    replica.propose(1, forget_blobs(&[1, 2, 3, 4], now));
    assert!(replica.view().blob(&digest(1)).unwrap().is_none());
    assert_eq!(references(&replica, 1), BlobReferences::default());
    assert!(replica.view().blob(&digest(2)).unwrap().is_some());
    assert_eq!(replica.dump().len(), before.len() - 1, "one record");

    replica.propose(1, put(push("a", 100, &[], &[1, 2])));
    let blob = replica.view().blob(&digest(1)).unwrap().unwrap();
    assert_eq!((blob.refs, blob.holders.len()), (1, 2));
}

#[test]
fn rejects_oversized_batch() {
    let mut replica = Replica::new();
    let oversized = pb::ForgetBlobs {
        digests: vec![digest(1).to_string(); MAX_BLOBS_PER_ENTRY + 1],
        zero_until_ms: 0,
    };
    let outcome = replica.propose(1, Body::ForgetBlobs(oversized));
    assert_eq!(reason(&outcome), pb::Reason::Invalid);
}

#[test]
fn first_pause_stays_until_resumed() {
    let mut replica = Replica::new();
    let paused = |replica: &Replica| replica.view().collection_pause().unwrap();
    assert_eq!(paused(&replica), None);
    replica.propose(1, pause(true, "ann"));
    replica.propose(2, pause(true, "ben"));
    let record = paused(&replica).unwrap();
    assert_eq!((record.actor.as_str(), record.at_ms), ("ann", 7));
    let cluster = replica.view().cluster().unwrap().unwrap();
    assert_eq!(
        (cluster.ack, cluster.copies),
        (2, 3),
        "other settings are unchanged"
    );
    replica.propose(3, pause(false, "ben"));
    assert_eq!(paused(&replica), None);
}
