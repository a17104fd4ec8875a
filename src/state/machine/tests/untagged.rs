//! Tests of the expiry of untagged manifests.
//!
//! `ExpireUntagged` first marks a manifest with the current log time, the cluster's replicated
//! clock. A later command deletes the manifest if the mark and the policy are unchanged and nothing
//! references it (invariant A22).

use pb::command::Body;
use proptest::prelude::Strategy;

use crate::state::machine::deletion::untagged::MAX_UNTAGGED_PER_ENTRY;
use crate::state::machine::tests::gc::tick;
use crate::state::machine::tests::policies::set;
use crate::state::machine::tests::replica::*;

fn policy(days: u32) -> Body {
    let record = pb::PolicyRecord {
        untagged_days: Some(days),
        ..Default::default()
    };
    set("a", record)
}

/// Returns an `ExpireUntagged` command for a policy of one day.
fn expire(manifests: &[u8], since_ms: u64) -> Body {
    let untagged = |m: &u8| pb::Untagged {
        digest: digest(*m).to_string(),
        since_ms,
    };
    Body::ExpireUntagged(pb::ExpireUntagged {
        repository: "a".into(),
        manifests: manifests.iter().map(untagged).collect(),
        days: 1,
    })
}

/// Generates `ExpireUntagged` commands and the policy that enables them.
pub fn any_body() -> impl Strategy<Value = Body> {
    let manifests = proptest::sample::subsequence(vec![100u8, 101, 102, 103], 0..5);
    (manifests, 0u64..3, 0u32..4).prop_map(|(manifests, since_ms, days)| match days {
        0 => policy(1),
        // Small timestamps are the most likely to match a stored mark.
        _ => expire(&manifests, since_ms),
    })
}

/// Returns the log time at which `m` was marked: 0 if unmarked, `None` if it does not exist.
fn untagged_since(replica: &Replica, m: u8) -> Option<u64> {
    let key = keys::repository_manifest("a", &digest(m));
    let record = replica.tree.get(&key).unwrap()?;
    let record: pb::RepositoryManifestRecord = decode("record", &record).unwrap();
    Some(record.untagged_since_ms)
}

/// Asserts that no tagged manifest is marked as untagged.
pub fn check(replica: &Replica) {
    for m in 100..104 {
        let tags = keys::tags_of("a", &digest(m));
        let is_tagged = !replica.tree.prefix_page(&tags, None, 1).unwrap().is_empty();
        assert!(!is_tagged || untagged_since(replica, m) == Some(0), "{m}");
    }
}

fn candidates(replica: &Replica) -> Vec<Digest> {
    let candidates = replica.view().untagged(&name("a")).unwrap();
    candidates
        .into_iter()
        .map(|untagged| untagged.digest)
        .collect()
}

#[test]
fn marks_then_deletes_untagged_manifest() {
    let mut replica = Replica::without_recycle_bin();
    tick(&mut replica, 1000);
    replica.propose(1, put(push("a", 100, &["v1"], &[1])));
    replica.propose(1, delete_tag("a", "v1"));
    replica.propose(1, expire(&[100], 0));
    assert_eq!(untagged_since(&replica, 100), Some(0), "no policy is set");
    replica.propose(1, policy(1));
    replica.propose(1, expire(&[100], 0));
    let marked_at = untagged_since(&replica, 100).unwrap();
    assert!(marked_at > 0);
    replica.propose(1, expire(&[100], marked_at - 1));
    assert_eq!(
        untagged_since(&replica, 100),
        Some(marked_at),
        "the timestamp does not match"
    );
    replica.propose(1, policy(30));
    replica.propose(1, expire(&[100], marked_at));
    assert_eq!(
        untagged_since(&replica, 100),
        Some(marked_at),
        "the policy has changed"
    );
    replica.propose(1, policy(1));

    // Another push clears the mark, even without a tag.
    tick(&mut replica, 2000);
    replica.propose(1, put(push("a", 100, &[], &[1])));
    assert_eq!(untagged_since(&replica, 100), Some(0));
    replica.propose(1, expire(&[100], marked_at));
    let remarked_at = untagged_since(&replica, 100).unwrap();
    assert!(remarked_at > marked_at);

    let pause = |paused| {
        Body::PauseCollection(pb::PauseCollection {
            paused,
            ..Default::default()
        })
    };
    replica.propose(1, pause(true));
    replica.propose(1, expire(&[100], remarked_at));
    assert_eq!(
        untagged_since(&replica, 100),
        Some(remarked_at),
        "garbage collection is paused"
    );
    replica.propose(1, pause(false));
    replica.propose(1, expire(&[100], remarked_at));
    assert_eq!(untagged_since(&replica, 100), None);
    assert!(!replica.view().has_repository(&name("a")).unwrap());
    assert_eq!(replica.view().blob_references(&digest(1)).unwrap().refs, 0);
}

#[test]
fn referenced_manifests_never_expire() {
    let mut replica = Replica::new();
    replica.propose(1, policy(1));
    for m in [100, 101, 105] {
        replica.propose(1, put(push("a", m, &[], &[1])));
    }
    replica.propose(1, put(index("a", 102, &["v1"], &[100])));
    let mut signature = push("a", 103, &[], &[2]);
    signature.subject = digest(102).to_string();
    replica.propose(1, put(signature));
    let mut unreferenced = [digest(101), digest(105)];
    unreferenced.sort_unstable();
    assert_eq!(candidates(&replica), unreferenced);

    let manifests = [100, 101, 102, 103];
    replica.propose(1, expire(&manifests, 0));
    let marked_at = untagged_since(&replica, 101).unwrap();
    assert_eq!(
        manifests.map(|m| untagged_since(&replica, m)),
        [Some(0), Some(marked_at), Some(0), Some(0)]
    );
    // An index that is pushed later clears the mark.
    replica.propose(1, put(index("a", 104, &["v2"], &[101])));
    replica.propose(1, expire(&manifests, marked_at));
    assert_eq!(manifests.map(|m| untagged_since(&replica, m)), [Some(0); 4]);

    // The expiry period of a child or signature starts only when its index is deleted.
    replica.propose(1, delete_tag("a", "v1"));
    replica.propose(1, expire(&[102], 0));
    let marked_at = untagged_since(&replica, 102).unwrap();
    replica.propose(1, expire(&[102, 100, 103], marked_at));
    assert_eq!(untagged_since(&replica, 102), None);
    assert!(untagged_since(&replica, 100).is_some() && untagged_since(&replica, 103).is_some());
    let mut unreferenced = [digest(100), digest(103), digest(105)];
    unreferenced.sort_unstable();
    assert_eq!(candidates(&replica), unreferenced);
}

#[test]
fn deleting_index_restarts_expiry_of_children() {
    let mut replica = Replica::new();
    replica.propose(1, policy(1));
    replica.propose(1, put(push("a", 100, &[], &[1])));
    replica.propose(1, expire(&[100], 0));
    assert!(untagged_since(&replica, 100) > Some(0));
    replica.propose(1, put(index("a", 102, &["v1"], &[100])));
    replica.propose(1, delete_manifest("a", 102));
    assert_eq!(untagged_since(&replica, 100), Some(0));
}

#[test]
fn rejects_oversized_batch() {
    let mut replica = Replica::new();
    let outcome = replica.propose(1, expire(&[100; MAX_UNTAGGED_PER_ENTRY + 1], 0));
    assert_eq!(reason(&outcome), pb::Reason::Invalid);
}

#[test]
fn a_signature_stays_while_its_image_is_in_another_repository() {
    let mut replica = Replica::without_recycle_bin();
    replica.propose_ok(put(pb::PutManifest {
        subject: digest(100).to_string(),
        ..push("a", 101, &[], &[2])
    }));
    assert_eq!(candidates(&replica), [digest(101)]);
    replica.propose_ok(put(push("b", 100, &["v1"], &[1])));
    assert_eq!(candidates(&replica), []);
}

/// Marks image 100 of repository `a`, and expires it with the command of cluster version 18.
fn expire_with_tags(replica: &mut Replica) {
    for _ in 0..2 {
        let manifests = [(digest(100).to_string(), untagged_since(replica, 100))];
        let json = serde_json::json!({"ExpireImages": {
            "repository": "a", "manifests": manifests, "days": 1, "at_ms": 5,
        }});
        let body = extension(json);
        replica.propose_ok(body);
    }
    assert_eq!(untagged_since(replica, 100), None);
}

#[test]
fn attached_tags_expire_with_their_image_unless_something_keeps_them() {
    let [_, signature, attestation, _] = crate::model::oci::attached_tags(&digest(100));
    let immutable = pb::PolicyRecord {
        immutable: Some("*.sig".to_owned()),
        ..Default::default()
    };
    let copy = || put(push("b", 100, &["v1"], &[1]));
    let both = vec![&attestation, &signature];
    for (case, setup, deleted) in [
        ("nothing keeps them", vec![], both.clone()),
        ("another repository has the image", vec![copy()], vec![]),
        (
            "only a recycle bin has it",
            vec![copy(), delete_manifest("b", 100)],
            both.clone(),
        ),
        (
            "one is immutable",
            vec![set("a", immutable)],
            vec![&attestation],
        ),
    ] {
        let mut replica = Replica::new();
        replica.propose_ok(policy(1));
        replica.propose_ok(put(push("a", 100, &[], &[1])));
        replica.propose_ok(put(push("a", 101, &[&signature], &[2])));
        replica.propose_ok(put(push("a", 102, &[&attestation], &[3])));
        for body in setup {
            replica.propose_ok(body);
        }
        let planned = replica.view().tags_expiring_with(&name("a"), &digest(100));
        let planned = Vec::from_iter(planned.unwrap().iter().map(|tag| tag.to_string()));
        assert_eq!(Vec::from_iter(&planned), deleted, "{case}");
        expire_with_tags(&mut replica);
        for tag in &both {
            let record = replica.view().tag_record(&name("a"), &tag.parse().unwrap());
            assert_eq!(record.unwrap().is_none(), deleted.contains(tag), "{case}");
        }
        if deleted.len() == 1 {
            replica.record_on_request();
        }
    }
}

#[test]
fn the_earlier_command_keeps_attached_tags() {
    let (mut replica, tag) = (
        Replica::with_version(17),
        crate::model::oci::signature_tag(&digest(100)),
    );
    replica.propose_ok(policy(1));
    replica.propose_ok(put(push("a", 100, &[], &[1])));
    replica.propose_ok(put(push("a", 101, &[&tag], &[2])));
    replica.propose_ok(expire(&[100], 0));
    replica.propose_ok(expire(&[100], untagged_since(&replica, 100).unwrap()));
    assert_eq!(untagged_since(&replica, 100), None);
    let record = replica.view().tag_record(&name("a"), &tag.parse().unwrap());
    assert!(record.unwrap().is_some());
}
