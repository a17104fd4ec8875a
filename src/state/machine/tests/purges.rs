//! Tests that a permanent deletion ends access to blobs, which nodes may still link locally.

use pb::command::Body;

use crate::state::Scope;
use crate::state::machine::tests::operations::tag;
use crate::state::machine::tests::replica::*;

/// Deletes `a:leaked`, which has blobs 1 and 2. `a:v1` shares blob 1, and `b:v1` blob 2.
fn delete_leaked_image(mut replica: Replica) -> Replica {
    replica.propose_ok(put(push("a", 100, &["leaked"], &[1, 2])));
    replica.propose_ok(put(push("a", 101, &["v1"], &[1])));
    replica.propose_ok(put(push("b", 102, &["v1"], &[2])));
    replica.delete("a", Scope::Tag(tag("leaked"))).unwrap();
    replica
}

fn purge(replica: &mut Replica, days: u32) {
    let binned = replica.view().binned_of(&name("a")).unwrap().remove(0);
    replica.propose_ok(Body::EmptyBin(pb::EmptyBin {
        repository: "a".into(),
        manifests: vec![pb::Binned {
            digest: binned.digest.to_string(),
            index: binned.record.index,
        }],
        days,
    }));
    assert_eq!(replica.view().binned_of(&name("a")).unwrap(), []);
}

/// Returns the repositories and blobs whose local links are invalid.
fn unlinked(replica: &Replica) -> Vec<(&'static str, u8)> {
    let mut pairs = vec![("a", 1), ("a", 2), ("b", 2)];
    pairs.retain(|(repository, blob)| {
        let index = replica
            .view()
            .blob_unlinked_at(&name(repository), &digest(*blob));
        index.unwrap() > 0
    });
    pairs
}

#[test]
fn a_purge_ends_access_to_the_blobs_that_the_repository_no_longer_uses() {
    let mut replica = delete_leaked_image(Replica::new());
    assert_eq!(unlinked(&replica), []);
    purge(&mut replica, 0);
    assert_eq!(unlinked(&replica), [("a", 2)]);
}

#[test]
fn a_deletion_without_a_recycle_bin_is_a_purge() {
    let replica = delete_leaked_image(Replica::without_recycle_bin());
    assert_eq!(unlinked(&replica), [("a", 2)]);
}

/// Checks I12: the expiry of the recycle bin does not fail a push that has found a blob.
#[test]
fn an_automatic_purge_and_an_unfinalized_cluster_keep_local_links() {
    for (version, days) in [(COMMAND_VERSION, 7), (18, 0)] {
        let mut replica = delete_leaked_image(Replica::with_version(version));
        purge(&mut replica, days);
        assert_eq!(unlinked(&replica), []);
    }
}
