//! Tests that the attestations of a build follow its index.
//!
//! Two builds share platform 100. `v1` is index 101 with attestation 102, and `v2` is index 103 with
//! attestation 104. No index lists the SBOM 105.

use pb::command::Body;

use crate::model::oci::referrers_tag;
use crate::state::Scope;
use crate::state::machine::tests::operations::tag;
use crate::state::machine::tests::policies::set;
use crate::state::machine::tests::replica::*;
use crate::state::query::RestoreScope;
use crate::state::query::deletion::attestations::BUILDKIT_ATTESTATION_TYPE;

const ALL: [u8; 6] = [100, 101, 102, 103, 104, 105];
const WITHOUT_V1: [u8; 4] = [100, 103, 104, 105];

fn two_builds(version: u32, attestation_type: &str) -> Replica {
    let mut replica = Replica::with_version(version);
    replica.propose_ok(put(push("a", 100, &[], &[1])));
    for (m, artifact_type) in [
        (102, attestation_type),
        (104, attestation_type),
        (105, "sbom"),
    ] {
        replica.propose_ok(put(pb::PutManifest {
            subject: digest(100).to_string(),
            artifact_type: artifact_type.to_owned(),
            ..push("a", m, &[], &[m - 100])
        }));
    }
    replica.propose_ok(put(index("a", 101, &["v1"], &[100, 102])));
    replica.propose_ok(put(index("a", 103, &["v2"], &[100, 104])));
    replica
}

fn delete_by_command(replica: &mut Replica) {
    replica.delete("a", Scope::Tag(tag("v1"))).unwrap();
}

fn delete_by_registry_api(replica: &mut Replica) {
    replica.propose_ok(delete_manifest("a", 101));
}

fn delete_by_retention(replica: &mut Replica) {
    let record = replica.view().tag_record(&name("a"), &tag("v1")).unwrap();
    replica.propose_ok(Body::ExpireTags(pb::ExpireTags {
        repository: "a".into(),
        keep: "all".into(),
        tags: vec![pb::DueTag {
            tag: "v1".into(),
            index: record.unwrap().index,
            pulled_at_ms: 0,
        }],
        manifests: [101, 100, 102].map(|m| digest(m).to_string()).into(),
        ..Default::default()
    }));
}

fn delete_as_untagged(replica: &mut Replica) {
    replica.propose_ok(delete_tag("a", "v1"));
    expire_untagged(replica);
}

/// Marks the untagged manifests, and then deletes them.
fn expire_untagged(replica: &mut Replica) {
    let policy = pb::PolicyRecord {
        untagged_days: Some(1),
        ..Default::default()
    };
    replica.propose_ok(set("a", policy));
    for _ in 0..2 {
        let untagged = replica.view().untagged(&name("a")).unwrap().into_iter();
        let manifests = untagged.map(|manifest| pb::Untagged {
            digest: manifest.digest.to_string(),
            since_ms: manifest.since_ms,
        });
        replica.propose_ok(Body::ExpireImages(pb::ExpireImages {
            repository: "a".into(),
            manifests: manifests.collect(),
            days: 1,
            at_ms: 5,
        }));
    }
}

const DELETIONS: [fn(&mut Replica); 4] = [
    delete_by_command,
    delete_by_registry_api,
    delete_by_retention,
    delete_as_untagged,
];

/// Returns the manifests that a copy of `m` has.
fn copied(replica: &Replica, m: u8) -> Vec<u8> {
    let parts = replica.view().plan_copy(&name("a"), &digest(m), &name("b"));
    let parts = parts.unwrap().unwrap();
    let is_copied = |m: &u8| parts.iter().any(|part| part.digest == digest(*m));
    ALL.into_iter().filter(is_copied).collect()
}

fn hold_platform(until_ms: u64) -> Body {
    Body::SetHold(pb::SetHold {
        repository: "a".into(),
        digest: digest(100).to_string(),
        until_ms,
        ..Default::default()
    })
}

#[test]
fn an_attestation_is_deleted_and_restored_with_its_index() {
    for (n, delete) in DELETIONS.into_iter().enumerate() {
        let mut replica = two_builds(COMMAND_VERSION, "provenance");
        delete(&mut replica);
        assert_eq!(replica.manifests("a"), WITHOUT_V1, "deletion {n}");
        replica.undelete("a", RestoreScope::Tag(tag("v1")));
        assert_eq!(replica.manifests("a"), ALL, "deletion {n}");
        assert_eq!(replica.view().untagged(&name("a")).unwrap(), []);
        replica.check_batched_replay(3);
    }
}

#[test]
fn an_attestation_stays_while_another_index_lists_it() {
    for delete in DELETIONS {
        let mut replica = two_builds(COMMAND_VERSION, "provenance");
        replica.propose_ok(put(index("a", 106, &["v3"], &[100, 102])));
        delete(&mut replica);
        assert_eq!(replica.manifests("a"), [100, 102, 103, 104, 105, 106]);
        replica.propose_ok(delete_manifest("a", 106));
        assert_eq!(replica.manifests("a"), WITHOUT_V1);
    }
}

#[test]
fn a_held_attestation_is_not_copied_and_expires_after_the_hold() {
    for delete in DELETIONS {
        let mut replica = two_builds(COMMAND_VERSION, "provenance");
        replica.propose_ok(hold_platform(5000));
        delete(&mut replica);
        expire_untagged(&mut replica);
        assert_eq!(replica.manifests("a"), [100, 102, 103, 104, 105]);
        assert_eq!(copied(&replica, 103), WITHOUT_V1);
        assert_eq!(copied(&replica, 100), [100, 104, 105]);
        replica.propose_ok(hold_platform(0));
        expire_untagged(&mut replica);
        assert_eq!(replica.manifests("a"), WITHOUT_V1);
    }
}

#[test]
fn restoring_a_build_leaves_out_the_attestations_of_others() {
    for order in [["v1", "v2"], ["v2", "v1"]] {
        let mut replica = two_builds(COMMAND_VERSION, "provenance");
        for name in order {
            replica.delete("a", Scope::Tag(tag(name))).unwrap();
        }
        assert!(replica.manifests("a").is_empty());
        replica.undelete("a", RestoreScope::Tag(tag("v2")));
        assert_eq!(replica.manifests("a"), WITHOUT_V1);
    }
}

#[test]
fn a_list_of_referrers_neither_owns_nor_protects_them() {
    let mut replica = two_builds(COMMAND_VERSION, "provenance");
    let list = || put(index("a", 106, &[&referrers_tag(&digest(100))], &[105]));
    replica.propose_ok(list());
    replica.propose_ok(delete_manifest("a", 106));
    expire_untagged(&mut replica);
    assert_eq!(replica.manifests("a"), ALL);
    replica.propose_ok(list());
    replica.propose_ok(delete_manifest("a", 105));
}

#[test]
fn a_copy_of_an_index_has_only_its_own_attestations() {
    let replica = two_builds(COMMAND_VERSION, "provenance");
    assert_eq!(copied(&replica, 103), WITHOUT_V1);
    assert_eq!(copied(&replica, 100), [100, 102, 104, 105]);
}

#[test]
fn before_the_upgrade_is_finalized_an_attestation_stays_but_is_not_copied() {
    for delete in DELETIONS {
        let mut replica = two_builds(18, BUILDKIT_ATTESTATION_TYPE);
        delete(&mut replica);
        assert_eq!(replica.manifests("a"), [100, 102, 103, 104, 105]);
        assert_eq!(copied(&replica, 103), WITHOUT_V1);
    }
}

#[test]
fn usage_counts_the_attestation_of_an_untagged_index() {
    let mut replica = two_builds(COMMAND_VERSION, "provenance");
    replica.propose_ok(delete_tag("a", "v1"));
    let usage = replica
        .view()
        .untagged_use("a", &mut 1000)
        .unwrap()
        .unwrap();
    assert_eq!((usage.images, usage.bytes), (1, 2));
}
