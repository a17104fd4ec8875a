//! Tests that indexes, and the immutable tags above them, protect the manifests that they list.
//!
//! Manifests are identified by numbers from 100. `push` and `index` take the repository, that
//! number, the tags, and the numbers of the blobs or child manifests.

use crate::state::Scope;
use crate::state::machine::tests::policies::{immutable, set, unset};
use crate::state::machine::tests::replica::*;

#[test]
fn immutable_tag_protects_nested_manifests() {
    let mut replica = Replica::new();
    let exists = |replica: &Replica, m| {
        let view = replica.view();
        view.has_manifest(&name("a"), &digest(m)).unwrap()
    };
    replica.propose(1, set("a", immutable("v*")));
    for m in [100, 101, 102] {
        replica.propose(1, put(push("a", m, &[], &[1])));
    }
    replica.propose(1, put(index("a", 110, &[], &[100, 101])));
    replica.propose(1, put(index("a", 111, &["latest"], &[110, 102])));
    let top = index("a", 112, &["latest", "v1"], &[111]);
    replica.propose_ok(put(top));
    for m in [100, 101, 102, 110, 111, 112] {
        let refused = replica.propose(1, delete_manifest("a", m));
        assert_eq!(reason(&refused), pb::Reason::TagImmutable, "{m}");
        let text = format!("{refused:?}");
        let top = format!("tag v1 is immutable and points to {}", digest(112));
        assert!(text.contains(&top) && exists(&replica, m), "{text}");
    }
    // Manifests that no immutable tag reaches can be deleted, also in other repositories.
    replica.propose(1, put(index("a", 113, &["latest"], &[103, 104])));
    replica.propose(1, put(push("a", 103, &[], &[1])));
    replica.propose_ok(delete_manifest("a", 113));
    replica.propose_ok(delete_manifest("a", 103));
    for m in [100, 110, 111, 112] {
        replica.propose(1, put(push("b", m, &[], &[1])));
    }
    replica.propose_ok(delete_manifest("b", 100));
    // A manifest that is pushed after its index is protected too.
    replica.propose(1, put(index("a", 114, &["v2"], &[103])));
    replica.propose(1, put(push("a", 103, &[], &[1])));
    replica.assert_refused(delete_manifest("a", 103), pb::Reason::TagImmutable);
    replica.propose(1, unset("a", &["immutable"]));
    for m in [114, 103, 112, 111, 110, 100] {
        assert!(is_done(&replica.propose(1, delete_manifest("a", m))), "{m}");
    }
}

#[test]
fn rejects_delete_with_too_many_parent_indexes() {
    let mut replica = Replica::new();
    let numbered_index = |n: u32| {
        let bytes = Bytes::from(n.to_be_bytes().to_vec());
        let mut put = index("a", 0, &[], &[100]);
        put.digest = Digest::of(Algorithm::Sha256, &bytes).to_string();
        put.bytes = bytes;
        put
    };
    replica.propose(1, put(push("a", 100, &[], &[1])));
    for n in 0..2000 {
        replica.propose_ok(put(numbered_index(n)));
    }
    replica.propose(1, set("a", immutable("v*")));
    let refused = replica.propose(1, delete_manifest("a", 100));
    assert_eq!(reason(&refused), pb::Reason::TagImmutable);
    assert!(format!("{refused:?}").contains("more than 2000"));
    let delete_index = pb::DeleteManifest {
        repository: "a".into(),
        digest: numbered_index(7).digest,
        ..Default::default()
    };
    replica.propose_ok(pb::command::Body::DeleteManifest(delete_index));
    let message = refusal(replica.propose(1, delete_manifest("a", 100)));
    assert!(message.contains("delete that index first"), "{message}");
}

#[test]
fn a_listed_manifest_is_deleted_only_after_its_indexes() {
    for (tags, advice) in [
        (&["v1"][..], "part of a:v1"),
        (&[], "delete that index first"),
    ] {
        let mut replica = Replica::new();
        replica.propose_ok(put(push("a", 100, &["amd64"], &[1])));
        replica.propose_ok(put(index("a", 101, &[], &[100])));
        replica.propose_ok(put(index("a", 102, tags, &[101])));
        for m in [100, 101] {
            let message = refusal(replica.propose(1, delete_manifest("a", m)));
            assert!(message.contains(advice), "{message}");
            assert_eq!(
                replica.delete("a", Scope::Manifest(digest(m))),
                Err("part of an index")
            );
        }
        assert_eq!(replica.manifests("a"), [100, 101, 102]);
        replica.propose_ok(delete_tag("a", "amd64"));
        for m in [102, 101, 100] {
            replica.propose_ok(delete_manifest("a", m));
        }
    }
}

#[test]
fn a_listed_manifest_can_be_deleted_until_the_upgrade_is_finalized() {
    let mut replica = Replica::with_version(18);
    replica.propose_ok(put(push("a", 100, &["amd64"], &[1])));
    replica.propose_ok(put(index("a", 101, &["v1"], &[100])));
    replica.propose_ok(delete_manifest("a", 100));
}

#[test]
fn a_repository_is_deleted_although_an_index_refers_to_its_own_platform() {
    for (platform, parent) in [(100, 101), (101, 100)] {
        let mut replica = Replica::new();
        replica.propose_ok(put(push("a", platform, &[], &[1])));
        replica.propose_ok(put(pb::PutManifest {
            subject: digest(platform).to_string(),
            ..index("a", parent, &[], &[platform])
        }));
        replica.delete("a", Scope::Repository).unwrap();
        assert!(replica.manifests("a").is_empty());
    }
}

#[test]
fn version_2_index_protects_children_only_after_repush() {
    let mut replica = Replica::new();
    replica.propose(1, set("a", immutable("v*")));
    replica.propose(1, put(push("a", 100, &[], &[1])));
    let mut old = replica.next_command(1, put(index("a", 110, &["v1"], &[100])));
    old.version = 2;
    assert!(is_done(&replica.command(old)));
    assert!(
        is_done(&replica.propose(1, delete_manifest("a", 100))),
        "version 2 does not record parents"
    );
    replica.propose(1, put(push("a", 100, &[], &[1])));
    replica.propose(1, put(index("a", 110, &["v1"], &[100])));
    replica.assert_refused(delete_manifest("a", 100), pb::Reason::TagImmutable);
}
