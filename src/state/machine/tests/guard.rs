//! Tests of the deletion guard, multi-step deletions and undeletes.
//!
//! The *deletion guard* is the check that every tag or manifest deletion must pass. It protects
//! immutable tags, images under a legal *hold*, and cached images that an operator has *pinned* in
//! their upstream's settings. From cluster version 13, it also covers their signatures.
//!
//! Deleted manifests are "binned": they stay in a recycle bin until `EmptyBin` purges them.
//! Manifests and blobs are identified by number, and `fetched` stores a manifest as a cache fill.

use pb::command::Body;

use crate::model::oci::signature_tag;
use crate::state::machine::deletion::deletion_plan::Scope;
use crate::state::machine::tests::operations::{fetched, tag};
use crate::state::machine::tests::policies::{immutable, set};
use crate::state::machine::tests::replica::*;
use crate::state::query::RestoreScope;

const APP: &str = "hub/app";
/// The manifests that [`signed_image`] stores.
const IMAGE_MANIFESTS: [u8; 4] = [100, 101, 102, 103];

/// Stores `v1`: platform 100, index 101, tag-attached signature 102 and referrer 103.
fn signed_image(version: u32, store: fn(pb::PutManifest) -> Body) -> Replica {
    let mut replica = Replica::with_version(version);
    replica.propose_ok(store(push(APP, 100, &[], &[1])));
    replica.propose_ok(store(index(APP, 101, &["v1"], &[100])));
    replica.propose_ok(store(push(APP, 102, &[&signature_tag(&digest(101))], &[2])));
    replica.propose_ok(store(pb::PutManifest {
        subject: digest(101).to_string(),
        ..push(APP, 103, &[], &[3])
    }));
    replica
}

/// Returns a command that places a legal hold on index 101. `extend_only` forbids shortening it.
fn hold(until_ms: u64, extend_only: bool) -> Body {
    Body::SetHold(pb::SetHold {
        repository: APP.into(),
        digest: digest(101).to_string(),
        until_ms,
        ends_at_ms: until_ms,
        extend_only,
        ..Default::default()
    })
}

/// Returns the digest and last-use time of each image of `upstream` that may be evicted.
fn evictable(replica: &Replica, upstream: &str) -> Vec<(Digest, u64)> {
    let view = replica.view();
    let images = view
        .evictable_images(&view.upstream(upstream).unwrap().unwrap())
        .unwrap();
    images
        .into_iter()
        .map(|image| (image.digest, image.used_ms))
        .collect()
}

#[test]
fn holds_and_pins_protect_all_parts_of_image() {
    for label in ["on hold", "pinned"] {
        let mut replica = signed_image(COMMAND_VERSION, fetched);
        if label == "pinned" {
            replica.set_upstream("hub", &["app:v1"]);
        } else {
            replica.set_upstream("hub", &[]);
            replica.propose_ok(hold(5000, false));
        }
        for m in IMAGE_MANIFESTS {
            let message = refusal(replica.propose(1, delete_manifest(APP, m)));
            assert!(
                message.contains("hold list") || message.contains("upstream unpin"),
                "{message}"
            );
        }
        let signature = tag(&signature_tag(&digest(101)));
        for scope in [
            Scope::Tag(tag("v1")),
            Scope::Tag(signature),
            Scope::Eviction(digest(101)),
            Scope::Repository,
        ] {
            assert_eq!(replica.delete(APP, scope), Err(label));
        }
        assert_eq!(evictable(&replica, "uphub"), []);
        assert_eq!(replica.manifests(APP), IMAGE_MANIFESTS);
    }
}

#[test]
fn version_12_entries_use_old_rules_but_plans_use_new() {
    let mut replica = signed_image(12, put);
    replica.propose_ok(hold(5000, false));
    assert_eq!(
        replica.delete(APP, Scope::Manifest(digest(102))),
        Err("on hold")
    );
    replica.propose_ok(delete_manifest(APP, 102));
    assert!(
        refusal(replica.propose(1, delete_manifest(APP, 100))).contains("`roadstead hold list`")
    );
    assert!(refusal(replica.stored_outcome(1)).contains("`roadstead image holds`"));
}

#[test]
fn shortening_hold_needs_permission() {
    let mut replica = signed_image(COMMAND_VERSION, put);
    replica.propose_ok(hold(5000, true));
    replica.propose_ok(hold(6000, true));
    replica.assert_refused(hold(3, true), pb::Reason::NotAllowed);
    replica.propose_ok(hold(3, false));
}

#[test]
fn image_delete_refuses_a_platform_of_a_tagged_index() {
    let mut replica = signed_image(COMMAND_VERSION, put);
    assert_eq!(
        replica.delete(APP, Scope::Manifest(digest(100))),
        Err("part of an index")
    );
    replica.propose_ok(delete_manifest(APP, 101));
    assert_eq!(replica.delete(APP, Scope::Manifest(digest(100))), Ok(()));
}

#[test]
fn a_revoked_signature_is_not_restored_with_its_image() {
    let mut replica = signed_image(COMMAND_VERSION, put);
    for m in [102, 103, 101] {
        replica.propose_ok(delete_manifest(APP, m));
    }
    replica.undelete(APP, RestoreScope::Tag(tag("v1")));
    assert_eq!(replica.manifests(APP), [100, 101]);
}

#[test]
fn an_image_is_deleted_and_restored_with_its_platforms_and_signatures() {
    for version in [12, COMMAND_VERSION] {
        for scope in [
            Scope::Tag(tag("v1")),
            Scope::Manifest(digest(101)),
            Scope::Repository,
        ] {
            let mut replica = signed_image(version, put);
            let tags = replica.tags(APP);
            replica.delete(APP, scope).unwrap();
            assert!(replica.manifests(APP).is_empty());
            replica.undelete(APP, RestoreScope::Tag(tag("v1")));
            assert_eq!(
                (replica.manifests(APP), replica.tags(APP)),
                (IMAGE_MANIFESTS.to_vec(), tags)
            );
        }
    }
}

#[test]
fn an_undelete_leaves_out_earlier_deletions() {
    let mut replica = signed_image(COMMAND_VERSION, put);
    replica.propose_ok(put(push(APP, 104, &["leaked"], &[4])));
    replica.propose_ok(delete_manifest(APP, 104));
    replica.propose_ok(delete_manifest(APP, 102));
    let since = Some(replica.log.len() as u64);
    replica.delete(APP, Scope::Repository).unwrap();
    replica.undelete(APP, RestoreScope::Repository { since });
    assert_eq!(replica.manifests(APP), [100, 101, 103]);
    assert_eq!(replica.tags(APP), ["v1"]);
}

#[test]
fn concurrent_push_cancels_deletion_batch() {
    let mut replica = signed_image(COMMAND_VERSION, put);
    let plan = replica
        .view()
        .plan_delete(&name(APP), &Scope::Tag(tag("v1")))
        .unwrap()
        .unwrap();
    replica.propose_ok(put(index(APP, 104, &["v2"], &[100])));
    assert!(!is_done(
        &replica.propose(1, plan.commands("ann", 0).remove(0))
    ));
    assert_eq!(replica.manifests(APP), [100, 101, 102, 103, 104]);
    assert_eq!(replica.tags(APP).len(), 3);
}

#[test]
fn eviction_takes_whole_images_of_its_own_upstream() {
    let mut replica = signed_image(COMMAND_VERSION, fetched);
    replica.set_upstream("hub", &[]);
    replica.set_upstream("", &[]);
    replica.propose_ok(Body::PulledManifest(pb::PulledManifest {
        repository: APP.into(),
        digest: digest(101).to_string(),
        at_ms: 7000,
    }));
    assert_eq!(evictable(&replica, "up"), []);
    assert_eq!(evictable(&replica, "uphub"), [(digest(101), 7000)]);
    replica.delete(APP, Scope::Eviction(digest(101))).unwrap();
    assert!(replica.manifests(APP).is_empty());
    assert_eq!(replica.view().binned_of(&name(APP)).unwrap(), []);
}

#[test]
fn an_immutable_image_is_not_offered_for_eviction() {
    let mut replica = signed_image(COMMAND_VERSION, fetched);
    replica.set_upstream("hub", &[]);
    replica.propose_ok(set("hub", immutable("v*")));
    assert_eq!(evictable(&replica, "uphub"), []);
}

#[test]
fn many_tags_are_deleted_in_batches_and_leave_no_history() {
    let mut replica = Replica::new();
    let tags: Vec<String> = (0..301).map(|n| format!("t{n}")).collect();
    replica.propose_ok(put(pb::PutManifest {
        tags: tags.clone(),
        ..push(APP, 100, &[], &[1])
    }));
    assert!(!is_done(&replica.propose(1, delete_manifest(APP, 100))));
    let before = replica.log.len();
    replica.delete(APP, Scope::Repository).unwrap();
    assert_eq!(replica.log.len() - before, 4);
    let index = replica.view().applied_index().unwrap();

    let forget = |replica: &mut Replica| {
        for tags in tags.chunks(40) {
            replica.propose_ok(Body::ForgetHistory(pb::ForgetHistory {
                repository: APP.into(),
                tags: tags.to_vec(),
            }));
        }
    };
    forget(&mut replica);
    assert_eq!(
        replica.view().deleted_tags(&name(APP)).unwrap().len(),
        301,
        "still restorable"
    );
    let manifests = vec![pb::Binned {
        digest: digest(100).to_string(),
        index,
    }];
    replica.propose_ok(Body::EmptyBin(pb::EmptyBin {
        repository: APP.into(),
        manifests,
        days: 0,
    }));
    assert_eq!(
        replica.view().next_with_history(None).unwrap(),
        Some(name(APP))
    );
    assert_eq!(
        replica.view().next_with_history(Some(&name(APP))).unwrap(),
        None
    );
    assert_eq!(
        replica.view().obsolete_histories(&name(APP)).unwrap().len(),
        301
    );
    forget(&mut replica);
    assert_eq!(replica.view().next_with_history(None).unwrap(), None);
    replica.check_batched_replay(7);
}

#[test]
fn undeleting_a_repository_restores_expired_tags_of_surviving_images() {
    let mut replica = Replica::new();
    let index = replica
        .propose(1, put(push(APP, 100, &["v1", "prod", "test"], &[1])))
        .index;
    let tags = vec![pb::DueTag {
        tag: "prod".into(),
        index,
        pulled_at_ms: 0,
    }];
    replica.propose_ok(Body::ExpireTags(pb::ExpireTags {
        repository: APP.into(),
        keep: "all".into(),
        tags,
        ..Default::default()
    }));
    replica.delete(APP, Scope::Tag(tag("test"))).unwrap();
    replica.undelete(APP, RestoreScope::Repository { since: None });
    assert_eq!(replica.tags(APP), ["prod", "v1"]);
    replica.undelete(APP, RestoreScope::Repository { since: Some(index) });
    assert_eq!(replica.tags(APP), ["prod", "test", "v1"]);
}

#[test]
fn an_undelete_reports_platforms_that_it_cannot_restore() {
    let mut replica = signed_image(COMMAND_VERSION, put);
    replica.propose_ok(put(index(APP, 104, &["v2"], &[100, 105])));
    replica.propose_ok(delete_manifest(APP, 104));
    let plan = replica
        .view()
        .plan_restore(&name(APP), &RestoreScope::Tag(tag("v2")));
    assert_eq!(plan.unwrap().unwrap().missing, [digest(105)]);
}

#[test]
fn a_hold_protects_parts_that_are_in_the_recycle_bin() {
    // The last version at which a client can delete a platform of an index.
    let mut replica = signed_image(18, put);
    replica.propose_ok(delete_manifest(APP, 100));
    replica.propose_ok(delete_manifest(APP, 103));
    let purge = |replica: &mut Replica, days| {
        let binned = replica.view().binned_of(&name(APP)).unwrap();
        let manifests = binned.iter().map(|entry| pb::Binned {
            digest: entry.digest.to_string(),
            index: entry.record.index,
        });
        replica.propose_ok(Body::EmptyBin(pb::EmptyBin {
            repository: APP.into(),
            manifests: manifests.collect(),
            days,
        }));
        replica.view().binned_of(&name(APP)).unwrap().len()
    };
    replica.propose_ok(hold(5000, false));
    assert_eq!(purge(&mut replica, 0), 2, "on request");
    assert_eq!(purge(&mut replica, 7), 2, "on expiry");
    replica.propose_ok(hold(0, false));
    assert_eq!(purge(&mut replica, 0), 0);
}

#[test]
fn pushing_again_clears_deleted_status() {
    let mut replica = signed_image(COMMAND_VERSION, put);
    replica.propose_ok(delete_manifest(APP, 101));
    let binned = replica.view().binned_of(&name(APP)).unwrap().remove(0);
    assert!(!replica.view().is_restored(&binned).unwrap());
    replica.propose_ok(put(index(APP, 101, &["v1"], &[100])));
    assert!(replica.view().is_restored(&binned).unwrap());
}
