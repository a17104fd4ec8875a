//! Tests of provenance: whether a tag or manifest was pushed, imported, or cached from an upstream
//! registry (`fetched`).
//!
//! Only cached images may be evicted, and a push or an import *promotes* them. Cluster version 13
//! introduced provenance, and migrates older records. An upstream with an empty prefix also accepts
//! pushes, and is used to migrate from another registry.

use pb::command::Body;

use crate::state::machine::deletion::deletion_plan::Scope;
use crate::state::machine::images::provenance::Provenance::{Cached, Imported, Pushed};
use crate::state::machine::images::provenance::{Provenance, tagged_at_ms};
use crate::state::machine::tests::operations::{fetched, tag};
use crate::state::machine::tests::replica::*;
use crate::state::query::RestoreScope;

fn pushed(push: pb::PutManifest) -> Body {
    put(pb::PutManifest {
        pushed_at_ms: 2000,
        ..push
    })
}

fn imported(push: pb::PutManifest) -> Body {
    pushed(pb::PutManifest {
        import: Some(pb::Import { tagged_at_ms: 50 }),
        ..push
    })
}

/// Returns the provenance of `v1` and of its manifest, and the tag's time.
fn provenance_of_v1(replica: &Replica, repository: &str) -> (Provenance, Provenance, Option<u64>) {
    let (view, name) = (replica.view(), name(repository));
    let tag = view.tag_record(&name, &tag("v1")).unwrap().unwrap();
    let manifest = view
        .held_manifest(&name, &tag.digest.parse().unwrap())
        .unwrap()
        .unwrap();
    (
        Provenance::of_tag(&tag),
        Provenance::of_manifest(&manifest),
        tagged_at_ms(&tag),
    )
}

#[test]
fn a_push_or_an_import_promotes_a_cached_image() {
    let image = || index("app", 101, &["v1"], &[100]);
    for (promotion, expected) in [
        (pushed(image()), (Pushed, Pushed, Some(2000))),
        (imported(image()), (Imported, Imported, Some(50))),
    ] {
        let mut replica = Replica::new();
        replica.set_upstream("", &[]);
        replica.propose_ok(fetched(push("app", 100, &[], &[1])));
        replica.propose_ok(fetched(image()));
        assert_eq!(provenance_of_v1(&replica, "app"), (Cached, Cached, None));
        replica.propose_ok(promotion);
        replica.propose(1, fetched(image()));
        replica.propose_ok(imported(image()));
        assert_eq!(provenance_of_v1(&replica, "app"), expected);
        assert_eq!(
            replica.delete("app", Scope::Eviction(digest(101))),
            Err("not cached")
        );

        replica.delete("app", Scope::Repository).unwrap();
        replica.undelete("app", RestoreScope::Tag(tag("v1")));
        assert_eq!(provenance_of_v1(&replica, "app"), expected);
        assert_eq!(replica.manifests("app"), [100, 101]);
        let repository = replica.view().repository(&name("app")).unwrap();
        assert_eq!(repository.unwrap().pushed_at_ms, 1000);
    }
}

#[test]
fn an_imported_tag_follows_the_upstream_until_it_is_pushed() {
    let mut replica = Replica::new();
    replica.set_upstream("", &[]);
    replica.propose_ok(imported(push("app", 100, &["v1"], &[1])));
    replica.propose_ok(fetched(push("app", 101, &["v1"], &[2])));
    assert_eq!(provenance_of_v1(&replica, "app"), (Imported, Cached, None));
    assert_eq!(
        replica.delete("app", Scope::Eviction(digest(101))),
        Err("not cached")
    );
    replica.propose_ok(pushed(push("app", 101, &["v1"], &[2])));
    let late_fetch = replica.propose(1, fetched(push("app", 102, &["v1"], &[3])));
    assert_eq!(reason(&late_fetch), pb::Reason::PreconditionFailed);
}

#[test]
fn the_upgrade_repairs_migrated_images_and_leaves_caches_evictable() {
    let mut replica = Replica::with_version(12);
    replica.set_upstream("hub", &[]);
    replica.set_upstream("", &[]);
    let tags: Vec<String> = (0..600).map(|n| format!("t{n}")).collect();
    replica.propose_ok(fetched(pb::PutManifest {
        tags,
        ..push("a", 100, &[], &[1])
    }));
    for repository in ["hub/app", "moved"] {
        replica.propose_ok(fetched(push(repository, 100, &["v1"], &[1])));
    }
    for repository in ["moved", "own"] {
        replica.propose_ok(pushed(push(repository, 100, &["v1"], &[1])));
    }
    assert_eq!(
        replica.delete("moved", Scope::Eviction(digest(100))),
        Err("not cached")
    );

    replica.propose_ok(Body::RaiseVersion(pb::RaiseVersion {
        to: COMMAND_VERSION,
    }));
    while replica.view().is_migrating_provenance().unwrap() {
        replica.propose_ok(Body::MigrateProvenance(pb::MigrateProvenance {}));
    }
    assert_eq!(
        provenance_of_v1(&replica, "hub/app"),
        (Cached, Cached, Some(1000))
    );
    assert_eq!(
        provenance_of_v1(&replica, "moved"),
        (Imported, Imported, None)
    );
    assert_eq!(
        provenance_of_v1(&replica, "own"),
        (Pushed, Pushed, Some(2000))
    );
    replica.check_batched_replay(5);
}
