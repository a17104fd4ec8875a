//! Tests of the recycle bin, tag history, tag expiry and legal holds.
//!
//! A deleted manifest keeps its blobs and can be restored. A tag expires only if it is unchanged
//! since the retention plan selected it. A legal hold forbids deleting an image until a given time.
//!
//! A "binned" manifest is one in the recycle bin. Manifests are identified by numbers from 100.

use pb::command::Body;
use proptest::prelude::{Strategy, any, prop_oneof};

use crate::state::machine::tests::gc::tick;
use crate::state::machine::tests::policies::{set, tag_of};
use crate::state::machine::tests::replica::*;
use crate::state::query::deletion::latest::DeletionFilter;

fn delete(m: u8) -> Body {
    Body::DeleteManifest(pb::DeleteManifest {
        repository: "a".into(),
        digest: digest(m).to_string(),
        actor: "ann".into(),
        ..Default::default()
    })
}

/// Returns a `Restore` command. Each tag is `(name, new target, expected current target)`.
fn restore(manifests: &[u8], tags: &[(&str, u8, Option<u8>)]) -> Body {
    let tag = |(tag, to, from): &(&str, u8, Option<u8>)| pb::TagMove {
        tag: (*tag).to_owned(),
        to: digest(*to).to_string(),
        from: from
            .map(|from| digest(from).to_string())
            .unwrap_or_default(),
    };
    Body::Restore(pb::Restore {
        repository: "a".into(),
        manifests: manifests.iter().map(|m| digest(*m).to_string()).collect(),
        tags: tags.iter().map(tag).collect(),
        how: "restore".into(),
        ..Default::default()
    })
}

/// Returns a command that purges manifest `m` if it was deleted at log index `index`.
fn purge(m: u8, index: u64) -> Body {
    let binned = pb::Binned {
        digest: digest(m).to_string(),
        index,
    };
    Body::EmptyBin(pb::EmptyBin {
        repository: "a".into(),
        manifests: vec![binned],
        days: 0,
    })
}

/// Returns an `ExpireTags` command. Each tag is `(name, log index of its last change)`.
fn expire(tags: &[(&str, u64)], manifests: &[u8]) -> Body {
    let due = |(tag, index): &(&str, u64)| pb::DueTag {
        tag: (*tag).to_owned(),
        index: *index,
        pulled_at_ms: 0,
    };
    Body::ExpireTags(pb::ExpireTags {
        repository: "a".into(),
        keep: "main".into(),
        tags: tags.iter().map(due).collect(),
        manifests: manifests.iter().map(|m| digest(*m).to_string()).collect(),
        ..Default::default()
    })
}

fn hold(m: u8, until_ms: u64) -> Body {
    Body::SetHold(pb::SetHold {
        repository: "a".into(),
        digest: digest(m).to_string(),
        until_ms,
        ..Default::default()
    })
}

/// Generates restore, purge, expiry, hold, quota and deletion commands.
pub fn any_body() -> impl Strategy<Value = Body> {
    let manifests = || proptest::sample::subsequence(vec![100u8, 101, 102, 103], 0..3);
    let tag = || proptest::sample::select(vec!["v1", "v2"]);
    prop_oneof![
        3 => (manifests(), tag(), 100u8..104, any::<bool>()).prop_map(|(manifests, tag, to, is_free)| {
            restore(&manifests, &[(tag, to, (!is_free).then_some(100))])
        }),
        1 => (100u8..104, 0u64..60).prop_map(|(m, index)| purge(m, index)),
        2 => (tag(), 0u64..60, manifests()).prop_map(|(tag, index, manifests)| expire(&[(tag, index)], &manifests)),
        1 => (100u8..104, 0u64..20_000).prop_map(|(m, until)| hold(m, until)),
        1 => proptest::sample::select(vec!["main", "all", "v2"]).prop_map(|keep| {
            set("a", pb::PolicyRecord { keep: Some(keep.to_owned()), ..Default::default() })
        }),
        1 => (0u64..9, 0u64..3).prop_map(|(bytes, tags)| {
            set("a", pb::PolicyRecord { quota_bytes: Some(bytes), quota_tags: Some(tags), ..Default::default() })
        }),
        2 => (tag(), any::<bool>(), manifests(), 0..3).prop_map(|(tag, is_tag, manifests, cause)| {
            let tag = if is_tag { tag } else { "" };
            let step = |m| pb::DeleteStep { tag: tag.into(), digest: digest(m).to_string(), cause };
            let steps = manifests.into_iter().map(step).collect();
            Body::DeleteImages(pb::DeleteImages { repository: "a".into(), steps, ..Default::default() })
        }),
        1 => tag().prop_map(|tag| Body::ForgetHistory(pb::ForgetHistory { repository: "a".into(), tags: vec![tag.into()] })),
        1 => proptest::strategy::Just(Body::CountUsage(pb::CountUsage {})),
    ]
}

/// Asserts that the recycle bin's listing matches the manifests that it stores.
pub fn check(replica: &Replica) {
    let view = replica.view();
    let binned = view.binned(None, 100).unwrap().into_iter();
    let binned: BTreeSet<Vec<u8>> = binned
        .map(|entry| {
            keys::repository_manifest(&keys::bin_of(entry.repository.as_str()), &entry.digest)
                .to_vec()
        })
        .collect();
    let stored = replica.dump().into_iter().map(|(key, _)| key.to_vec());
    let stored = stored.filter(|key| {
        let parsed = keys::take_repository_manifest(key).filter(|_| key[0] == b'l');
        parsed.is_some_and(|(name, _)| keys::repository_of_bin(name).is_some())
    });
    assert_eq!(stored.collect::<BTreeSet<_>>(), binned);
}

/// Returns the log index at which manifest `m` entered the recycle bin.
fn binned_at(replica: &Replica, m: u8) -> u64 {
    let binned = replica.view().binned_of(&name("a")).unwrap().into_iter();
    let mut binned = binned.filter(|entry| entry.digest == digest(m));
    binned.next().expect("it is in the bin").record.index
}

fn exists(replica: &Replica, m: u8) -> bool {
    replica.view().has_manifest(&name("a"), &digest(m)).unwrap()
}

#[test]
fn restores_image_with_tags_and_referrers() {
    let mut replica = Replica::new();
    tick(&mut replica, 1000);
    replica.propose(1, put(push("a", 100, &[], &[1, 2])));
    replica.propose(1, put(index("a", 102, &["v1"], &[100])));
    let mut signature = push("a", 103, &[], &[3]);
    signature.subject = digest(102).to_string();
    replica.propose(1, put(signature));
    for m in [102, 103, 100] {
        replica.propose_ok(delete(m));
        assert!(!exists(&replica, m));
    }
    assert_eq!(tag_of(&replica, "a", "v1"), None);
    let view = replica.view();
    assert!(!view.has_repository(&name("a")).unwrap());
    assert_eq!(
        view.repositories(None, 9).unwrap(),
        [""; 0],
        "no bin is listed"
    );
    assert!(!view.is_blob_linked(&name("a"), &digest(1)).unwrap());
    let blob = view.blob(&digest(1)).unwrap().unwrap();
    assert_eq!(
        (blob.refs, blob.holders.len()),
        (1, 2),
        "the blob is still referenced"
    );
    let order = view.restored_with(&name("a"), &[digest(102)]).unwrap();
    assert_eq!(order, [digest(100), digest(102), digest(103)]);
    let deleted = view.deleted_tags(&name("a")).unwrap();
    assert_eq!(
        (deleted[0].tag.as_str(), &deleted[0].digest),
        ("v1", &digest(102))
    );

    let outcome = replica.propose(1, restore(&[100, 102, 103], &[("v1", 102, None)]));
    assert!(is_done(&outcome), "{outcome:?}");
    assert_eq!(tag_of(&replica, "a", "v1"), Some(digest(102)));
    let view = replica.view();
    let referrers = view
        .referrers(&name("a"), &digest(102), &[], None)
        .unwrap()
        .0;
    assert_eq!(referrers.len(), 1);
    assert!(view.is_blob_linked(&name("a"), &digest(1)).unwrap());
    assert_eq!(view.binned_of(&name("a")).unwrap(), []);
    assert_eq!(view.deleted_tags(&name("a")).unwrap(), []);
}

#[test]
fn undeleted_tag_reports_its_original_push() {
    let mut replica = Replica::new();
    let push_at = |pushed_at_ms| {
        put(pb::PutManifest {
            pushed_at_ms,
            actor: "ann".into(),
            ..push("a", 100, &["v1"], &[1])
        })
    };
    let restore_at = |at_ms, how: &str| {
        let Body::Restore(command) = restore(&[], &[("v1", 100, None)]) else {
            unreachable!()
        };
        Body::Restore(pb::Restore {
            at_ms,
            actor: "bob".into(),
            how: how.into(),
            ..command
        })
    };
    let reported = |replica: &Replica| {
        let (view, repository) = (replica.view(), name("a"));
        let record = view.tag_record(&repository, &"v1".parse().unwrap());
        let record = record.unwrap().unwrap();
        let at_ms = view.push_time_ms(&repository, "v1", &record).unwrap();
        (at_ms, view.pusher(&repository, "v1", &record).unwrap())
    };
    replica.propose(1, push_at(1000));
    for at_ms in [2000, 3000] {
        replica.propose(1, delete_tag("a", "v1"));
        replica.propose(1, restore_at(at_ms, "restore"));
        assert_eq!(reported(&replica), (1000, "ann".into()));
    }
    replica.propose(1, push_at(4000));
    assert_eq!(reported(&replica), (4000, "ann".into()), "a push renews it");
    replica.propose(1, delete_tag("a", "v1"));
    replica.propose(1, restore_at(5000, "rollback"));
    assert_eq!(reported(&replica), (5000, "bob".into()));
}

#[test]
fn lists_latest_deletions_first_across_pages() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &["v1", "latest"], &[1])));
    for (m, tag) in [(101, "pr-1"), (102, "PR-2"), (103, "rc")] {
        replica.propose(1, put(push("a", m, &[tag], &[1])));
    }
    replica.propose(1, put(push("hidden", 104, &["pr-9"], &[1])));
    for body in [
        delete(102),
        delete_tag("a", "latest"),
        delete_manifest("hidden", 104),
        delete(103),
        delete(101),
    ] {
        replica.propose(1, body);
    }
    let pages = |repository: Option<&str>, search: &str| {
        let mut filter = DeletionFilter {
            repository: repository.map(name),
            search: search.into(),
            after: None,
        };
        let (view, mut pages) = (replica.view(), Vec::new());
        loop {
            let found = view.latest_deletions(&filter, 2, |name| Ok(name.as_str() == "a"));
            let (rows, next) = found.unwrap();
            assert!(
                rows.iter()
                    .all(|row| row.is_image_kept == (row.tags == ["latest"]))
            );
            pages.push(Vec::from_iter(rows.into_iter().flat_map(|row| row.tags)).join(" "));
            let Some(next) = next else { return pages };
            filter.after = Some(DeletionFilter::parse_cursor(&next).unwrap());
        }
    };
    assert_eq!(pages(Some("a"), ""), ["pr-1 rc", "latest PR-2"]);
    assert_eq!(pages(None, ""), ["pr-1 rc", "PR-2"]);
    assert_eq!(pages(Some("a"), "pr-"), ["pr-1 PR-2"]);
    assert_eq!(pages(None, "a:rc"), ["rc"]);
    let full = digest(103).to_string();
    assert_eq!(pages(Some("a"), &full), ["rc"]);
    assert_eq!(pages(Some("a"), &full[7..19]), ["rc"]);
    assert_eq!(pages(Some("hidden"), ""), [""]);
}

#[test]
fn restore_moves_tag_only_from_expected_target() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &["v1"], &[1])));
    replica.propose(1, delete(100));
    replica.propose(1, put(push("a", 101, &["v1"], &[2])));
    replica.propose_ok(restore(&[100], &[("v1", 100, None)]));
    assert_eq!(tag_of(&replica, "a", "v1"), Some(digest(101)));
    assert!(exists(&replica, 100));
    let stale = replica.propose(1, restore(&[], &[("v1", 100, Some(100))]));
    assert_eq!(reason(&stale), pb::Reason::PreconditionFailed);
    replica.propose_ok(restore(&[], &[("v1", 100, Some(101))]));
    assert_eq!(tag_of(&replica, "a", "v1"), Some(digest(100)));
    let history = replica
        .view()
        .tag_history(&name("a"), &"v1".parse().unwrap())
        .unwrap();
    let history: Vec<_> = history
        .iter()
        .map(|record| record.digest.as_str())
        .collect();
    let digests = [100, 101, 100].map(|m| digest(m).to_string());
    assert_eq!(history, [&*digests[0], &*digests[1], "", &*digests[2]]);
}

#[test]
fn tag_history_is_bounded_deterministically() {
    let mut replica = Replica::new();
    for n in 0..250 {
        replica.propose(1, put(push("a", 100 + n % 2, &["v1"], &[])));
    }
    let history = replica
        .view()
        .tag_history(&name("a"), &"v1".parse().unwrap())
        .unwrap();
    assert_eq!(history.len(), 100);
    assert_eq!(
        history[0].digest,
        digest(101).to_string(),
        "the newest entries are kept"
    );
    for group in [3, 64, 500] {
        replica.check_batched_replay(group);
    }
}

#[test]
fn purge_is_permanent_and_matches_deletion_index() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &[], &[1])));
    replica.propose(1, delete(100));
    let first = binned_at(&replica, 100);
    replica.propose(1, put(push("a", 100, &[], &[1])));
    replica.propose(1, delete(100));
    replica.propose(1, purge(100, first));
    let second = binned_at(&replica, 100);
    assert!(second > first, "it was deleted again since");
    replica.propose(1, purge(100, second));
    assert_eq!(replica.view().blob_references(&digest(1)).unwrap().refs, 0);
    let outcome = replica.propose(1, restore(&[100], &[]));
    assert_eq!(reason(&outcome), pb::Reason::ManifestUnknown);
}

#[test]
fn expiry_deletes_only_unchanged_tags_and_their_manifests() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &[], &[1])));
    replica.propose(1, put(index("a", 102, &["v1"], &[100])));
    replica.propose(1, put(push("a", 101, &["main"], &[2])));
    let index = |replica: &Replica, tag: &str| {
        let record = replica.view().tag_record(&name("a"), &tag.parse().unwrap());
        record.unwrap().map_or(0, |record| record.index)
    };
    let planned_index = index(&replica, "v1");
    replica.propose(1, expire(&[("v1", planned_index)], &[]));
    assert!(
        tag_of(&replica, "a", "v1").is_some(),
        "the policy does not match the command"
    );
    let keep = pb::PolicyRecord {
        keep: Some("main".into()),
        ..Default::default()
    };
    replica.propose(1, set("a", keep));
    replica.propose(1, expire(&[("v1", planned_index - 1)], &[]));
    assert!(tag_of(&replica, "a", "v1").is_some(), "it has moved since");
    replica.propose(1, hold(102, 1000));
    replica.propose(1, expire(&[("v1", planned_index)], &[]));
    assert!(tag_of(&replica, "a", "v1").is_some(), "it is on hold");
    tick(&mut replica, 2000);
    replica.propose(1, expire(&[("v1", planned_index)], &[102, 100, 101]));
    assert_eq!(tag_of(&replica, "a", "v1"), None);
    assert_eq!(
        [100, 101, 102].map(|m| exists(&replica, m)),
        [false, true, false]
    );
}

#[test]
fn hold_protects_index_and_children() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &[], &[1])));
    replica.propose(1, put(index("a", 102, &["v1"], &[100])));
    replica.propose_ok(hold(102, 1000));
    for m in [100, 102] {
        replica.assert_refused(delete(m), pb::Reason::Held);
    }
    replica.assert_refused(delete_tag("a", "v1"), pb::Reason::Held);
    tick(&mut replica, 1000);
    assert!(
        is_done(&replica.propose(1, delete(102))),
        "the hold has expired"
    );
}
