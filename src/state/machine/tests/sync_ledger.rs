//! Tests of the sync ledger, and of import and export decisions with and without ledger entries.
//!
//! The *sync ledger* records, for each tag, the digest on which this registry and a remote one (the
//! *peer*) last agreed. It shows which side has moved the tag since. An account that can only pull
//! gets entries that are *private* to it. Cluster version 12 has no ledger.

use pb::command::Body;

use crate::model::sync::{Action, Comparison, Direction, SyncState};
use crate::state::machine::tests::operations::fetched;
use crate::state::machine::tests::replica::*;
use crate::state::query::SyncPeer;

fn peer(name: &str, private_to: Option<&str>) -> SyncPeer {
    SyncPeer {
        name: name.into(),
        private_to: private_to.map(str::to_owned),
    }
}

fn sync_state(replica: &Replica, peer: &SyncPeer) -> SyncState {
    replica
        .view()
        .sync_state(&name("app"), &"prod".parse().unwrap(), peer)
        .unwrap()
}

fn record_sync(peer: &SyncPeer, manifest: u8) -> Body {
    let entry = |tag: &str| pb::SyncedTag {
        tag: tag.into(),
        digest: digest(manifest).to_string(),
    };
    Body::RecordSync(pb::RecordSync {
        repository: "app".into(),
        peer: peer.ledger_name(),
        tags: vec![entry("prod"), entry("other")],
    })
}

fn push_prod(manifest: u8) -> pb::PutManifest {
    push("app", manifest, &["prod"], &[1])
}

/// Decides against a peer that has every image and whose tag points to `remote`.
fn decide(replica: &Replica, direction: Direction, remote: u8) -> Action {
    let (local, remote) = (
        &sync_state(replica, &peer("up/app", None)),
        digest(remote).to_string(),
    );
    Comparison {
        direction,
        local,
        remote: Some(&remote),
        overwrite: false,
    }
    .decide(true)
}

fn announce(peer: &SyncPeer, direction: Direction, manifest: u8) -> Body {
    Body::RecordSync(pb::RecordSync {
        repository: "app".into(),
        peer: peer.pending_name(direction),
        tags: vec![pb::SyncedTag {
            tag: "prod".into(),
            digest: digest(manifest).to_string(),
        }],
    })
}

/// I15.
#[test]
fn an_import_continues_only_from_the_move_that_it_has_announced() {
    let (shared, reader) = (peer("up/app", None), peer("up/app", Some("reader")));
    let other = peer("other/app", None);
    for (announcer, direction, announced, is_import, expected) in [
        (&shared, Direction::Import, 101, true, Action::Copy),
        (&shared, Direction::Import, 101, false, Action::Conflict),
        (&shared, Direction::Import, 103, true, Action::Conflict),
        (&shared, Direction::Export, 101, true, Action::Conflict),
        (&reader, Direction::Import, 101, true, Action::Conflict),
        (&other, Direction::Import, 101, true, Action::Conflict),
    ] {
        let mut replica = Replica::new();
        replica.propose_ok(put(push_prod(100)));
        replica.propose_ok(record_sync(&shared, 100));
        replica.propose_ok(announce(announcer, direction, announced));
        replica.propose_ok(put(pb::PutManifest {
            import: is_import.then(pb::Import::default),
            ..push_prod(101)
        }));
        let action = decide(&replica, Direction::Import, 102);
        assert_eq!(
            action, expected,
            "{announcer:?} {direction:?} {announced} {is_import}"
        );
    }
}

/// I15.
#[test]
fn the_announcement_of_an_export_applies_until_the_next_record() {
    let (mut replica, shared) = (Replica::new(), peer("up/app", None));
    replica.propose_ok(put(push_prod(100)));
    replica.propose_ok(record_sync(&shared, 100));
    replica.propose_ok(put(push_prod(101)));
    replica.propose_ok(announce(&shared, Direction::Export, 101));
    replica.propose_ok(put(push_prod(102)));
    for (remote, expected) in [
        (100, Action::Copy),
        (101, Action::Copy),
        (103, Action::Conflict),
    ] {
        assert_eq!(
            decide(&replica, Direction::Export, remote),
            expected,
            "{remote}"
        );
    }
    // After this record, 101 at the peer is a rollback.
    replica.propose_ok(record_sync(&shared, 102));
    assert_eq!(decide(&replica, Direction::Export, 101), Action::Conflict);
}

#[test]
fn a_private_entry_does_not_let_an_import_move_a_tag() {
    let (mut replica, reader) = (Replica::new(), peer("up/app", Some("reader")));
    replica.propose_ok(put(push_prod(100)));
    replica.propose_ok(record_sync(&peer("up/app", None), 100));
    assert_eq!(decide(&replica, Direction::Import, 101), Action::Copy);
    replica.propose_ok(put(push_prod(101)));
    replica.propose_ok(record_sync(&reader, 101));
    assert_eq!(
        sync_state(&replica, &reader).synced,
        Some(digest(101).to_string())
    );
    assert_eq!(decide(&replica, Direction::Import, 100), Action::Conflict);
    // The reader exported 101. The rollback stays, although it matches the shared entry.
    replica.propose_ok(put(push_prod(100)));
    assert_eq!(decide(&replica, Direction::Import, 101), Action::Conflict);
}

#[test]
fn a_pull_only_account_has_a_limited_number_of_peers() {
    let mut replica = Replica::new();
    for number in 0..16 {
        let peer = peer(&number.to_string(), Some("reader"));
        assert!(sync_state(&replica, &peer).can_record, "{number}");
        replica.propose_ok(record_sync(&peer, 100));
    }
    for (name, account, expected) in [
        ("16", Some("reader"), false),
        ("9", Some("reader"), true),
        ("16", Some("read"), true),
        ("16", None, true),
        ("", None, false),
    ] {
        assert_eq!(
            sync_state(&replica, &peer(name, account)).can_record,
            expected,
            "{name} {account:?}"
        );
    }
    replica.assert_refused(record_sync(&peer("a\0b", None), 100), pb::Reason::Invalid);
}

#[test]
fn an_export_does_not_undo_a_rollback_of_a_tag_that_followed_the_upstream() {
    let mut replica = Replica::new();
    replica.set_upstream("", &[]);
    replica.propose_ok(put(pb::PutManifest {
        import: Some(pb::Import::default()),
        ..push_prod(100)
    }));
    replica.propose_ok(record_sync(&peer("up/app", None), 100));
    replica.propose_ok(fetched(pb::PutManifest {
        actor: "up".into(),
        ..push_prod(101)
    }));
    assert_eq!(decide(&replica, Direction::Export, 100), Action::Conflict);
    assert_eq!(decide(&replica, Direction::Import, 100), Action::Copy);
}

#[test]
fn version_12_follows_new_images_and_keeps_promotions() {
    let mut replica = Replica::with_version(12);
    for manifest in [100, 101] {
        replica.propose_ok(put(push_prod(manifest)));
        assert_eq!(decide(&replica, Direction::Import, 103), Action::Copy);
    }
    assert_eq!(decide(&replica, Direction::Export, 100), Action::Conflict);
    replica.propose_ok(put(push("app", 102, &["v2"], &[1])));
    replica.propose_ok(put(push_prod(102)));
    for remote in [101, 103] {
        assert_eq!(
            decide(&replica, Direction::Import, remote),
            Action::Conflict
        );
    }
}

#[test]
fn a_pushed_tag_reports_the_parts_that_are_still_upstream() {
    let mut replica = Replica::new();
    replica.set_upstream("", &[]);
    replica.propose_ok(put(index("app", 102, &["prod"], &[100])));
    for is_partial in [false, true] {
        let sync_state = sync_state(&replica, &peer("up/app", None));
        assert_eq!(
            (sync_state.missing, sync_state.is_partial),
            (vec![digest(100).to_string()], is_partial)
        );
        replica.propose_ok(fetched(pb::PutManifest {
            absent: vec![digest(1).to_string()],
            ..push("app", 100, &[], &[1])
        }));
    }
}
