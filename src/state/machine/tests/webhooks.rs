//! Tests of the event log, delivery positions, rejected events and pending `pullable` events.
//!
//! Events are numbered, and a webhook's *delivery position* (`next`) is the next one to send. Its
//! `trouble` describes the current delivery failure. An event is *rejected* if the receiver keeps
//! refusing it. A `whole` event says that a region has fully replicated an image. A pushed tag is
//! *pending* until the pull policies admit it, which creates a `pullable` event.

use pb::command::Body;
use proptest::prelude::{Strategy, any, prop_oneof};
use proptest::sample::select;

use crate::state::machine::members::lineage::{first_event_number, renumber_events};
use crate::state::machine::secrets::has_plain_text;
use crate::state::machine::tests::replica::*;

pub fn webhook(name: &str) -> Body {
    subscribed(name, &[])
}

fn subscribed(name: &str, events: &[&str]) -> Body {
    Body::PutWebhook(pb::PutWebhook {
        name: name.to_owned(),
        webhook: Some(pb::WebhookRecord {
            url: "https://hooks.example.com".to_owned(),
            prefix: "*".to_owned(),
            format: "harbor".to_owned(),
            events: events.iter().map(|kind| (*kind).to_owned()).collect(),
            ..pb::WebhookRecord::default()
        }),
    })
}

/// Returns a command that sets a webhook's delivery position, optionally to request a replay.
fn set_position(name: &str, next: u64, is_replay: bool) -> Body {
    Body::NoteDelivery(pb::NoteDelivery {
        name: name.to_owned(),
        next,
        again: is_replay,
        ..Default::default()
    })
}

/// Returns a command that reports the push `event` as fully replicated in `regions`.
fn announce(event: u64, regions: &[&str]) -> Body {
    Body::AnnounceWhole(pb::AnnounceWhole {
        event,
        regions: regions.iter().map(|region| (*region).to_owned()).collect(),
    })
}

fn forget_events(before: u64) -> Body {
    Body::ForgetEvents(pb::ForgetEvents { before })
}

fn reject(name: &str, event: u64) -> Body {
    Body::RejectEvent(pb::RejectEvent {
        name: name.to_owned(),
        event,
        response: "HTTP 400".to_owned(),
        ..Default::default()
    })
}

fn forget_rejection(name: &str, event: u64) -> Body {
    Body::ForgetRejections(pb::ForgetRejections {
        name: name.to_owned(),
        events: vec![event],
    })
}

fn report_failure(next: u64, rejections: u32) -> Body {
    Body::NoteDelivery(pb::NoteDelivery {
        name: "ci".to_owned(),
        next,
        trouble: Some(pb::Trouble {
            rejections,
            ..Default::default()
        }),
        ..Default::default()
    })
}

fn resolve(tag: &str, manifest: u8, admitted: bool) -> Body {
    Body::ResolvePendingTags(pb::ResolvePendingTags {
        tags: vec![pb::ResolvedTag {
            repository: "a".to_owned(),
            tag: tag.to_owned(),
            digest: digest(manifest).to_string(),
            admitted,
        }],
        at_ms: 1,
    })
}

fn settings(replica: &Replica, name: &str) -> pb::WebhookRecord {
    replica.view().webhook(name).unwrap().unwrap().settings
}

fn rejected(replica: &Replica, name: &str) -> Vec<u64> {
    let records = replica.view().rejected_events(name).unwrap();
    records.iter().map(|record| record.number).collect()
}

fn pending(replica: &Replica) -> Vec<String> {
    let pushes = replica.view().pending_tags(None, 100).unwrap();
    pushes.into_iter().map(|push| push.tag).collect()
}

/// Returns a replica with the webhook `ci` and `count` push events.
fn with_events(version: u32, count: u64) -> Replica {
    let mut replica = Replica::with_version(version);
    replica.propose(1, webhook("ci"));
    for n in 1..=count {
        replica.propose(1, put(push("a", 100, &[&format!("v{n}")], &[1])));
    }
    replica
}

/// Renumbers the events as a restore at `now_ms` does, and returns the first number.
fn restore(replica: &Replica, now_ms: u64) -> u64 {
    let first = first_event_number(replica.view().event_range().unwrap().end, now_ms);
    while let Some(batch) = renumber_events(&Pending::new(&replica.tree), first).unwrap() {
        replica.tree.apply(batch).unwrap();
    }
    first
}

/// Returns each stored event as "NUMBER KIND REPOSITORY:TAG REGION".
fn events(replica: &Replica) -> Vec<String> {
    let view = replica.view();
    let range = view.event_range().unwrap();
    let describe = |number| {
        let event = view.event(number).unwrap().expect("no gap");
        format!(
            "{} {} {}:{} {}",
            number, event.kind, event.repository, event.tag, event.region
        )
    };
    range.map(describe).collect()
}

#[test]
fn tag_changes_create_events_once_webhook_exists() {
    // Version 14 adds an event for a manifest that is deleted with its tags.
    let mut replica = Replica::with_version(13);
    replica.propose(1, put(push("a/b", 100, &["v0"], &[1])));
    assert!(events(&replica).is_empty());
    replica.propose_ok(webhook("ci"));
    replica.propose(2, put(push("a/b", 100, &["v1", "v0"], &[1])));
    replica.propose(2, put(push("a/b", 101, &["v1"], &[1])));
    replica.propose(3, delete_manifest("a/b", 101));
    replica.propose(1, announce(2, &["r1", "r2"]));
    replica.propose(1, announce(2, &["r2", "r3"]));
    let expected = [
        "1 push a/b:v1 r2",
        "2 push a/b:v1 r2",
        "3 delete a/b:v1 r3",
        "4 whole a/b:v1 r1",
        "5 whole a/b:v1 r2",
        "6 whole a/b:v1 r3",
    ];
    assert_eq!(events(&replica), expected);
    replica.propose(1, forget_events(3));
    assert_eq!(events(&replica), expected[2..]);
}

#[test]
fn delivery_position_rewinds_only_on_replay() {
    let mut replica = Replica::new();
    replica.propose(1, webhook("ci"));
    for m in 100..103 {
        replica.propose(1, put(push("a", m, &["v1"], &[1])));
    }
    let next = |replica: &Replica| replica.view().webhook("ci").unwrap().unwrap().settings.next;
    assert_eq!(next(&replica), 1);
    replica.propose(1, set_position("ci", 3, false));
    replica.propose(1, set_position("ci", 2, false));
    assert_eq!(next(&replica), 3, "a stale position is ignored");
    replica.propose(1, set_position("ci", 99, false));
    assert_eq!(next(&replica), 4, "capped at the end of the event log");
    replica.propose_ok(set_position("ci", 2, true));
    replica.propose(1, set_position("ci", 4, false));
    assert_eq!(
        next(&replica),
        2,
        "deliveries from before the replay are ignored"
    );
    replica.propose(1, forget_events(3));
    replica.assert_refused(set_position("ci", 2, true), pb::Reason::Invalid);
    // Updating a webhook keeps its position.
    replica.propose(1, webhook("ci"));
    assert_eq!(next(&replica), 2);
    replica.propose(1, webhook("new"));
    let new = replica.view().webhook("new").unwrap().unwrap();
    assert_eq!(
        new.settings.next, 4,
        "a new webhook receives only future events"
    );
}

#[test]
fn the_last_attempt_is_kept_until_the_webhook_is_updated() {
    use crate::state::machine::version::{VERSION_WITH_DELIVERY_ATTEMPTS, of_command};

    let mut replica = with_events(VERSION_WITH_DELIVERY_ATTEMPTS, 2);
    assert_eq!(settings(&replica, "ci").last_attempt, None);
    let attempt = Some(pb::DeliveryAttempt {
        event: 1,
        at_ms: 5,
        status: 204,
    });
    let delivered = Body::NoteDelivery(pb::NoteDelivery {
        name: "ci".to_owned(),
        next: 2,
        attempt,
        ..Default::default()
    });
    assert_eq!(of_command(&delivered), VERSION_WITH_DELIVERY_ATTEMPTS);
    replica.propose(1, delivered);
    replica.propose(1, set_position("ci", 1, true));
    assert_eq!(settings(&replica, "ci").last_attempt, attempt);
    replica.propose(1, webhook("ci"));
    assert_eq!(settings(&replica, "ci").last_attempt, None);
}

#[test]
fn a_rejected_event_is_skipped_and_outlives_the_event_log() {
    let mut replica = with_events(13, 3);
    replica.propose(1, report_failure(1, 2));
    assert_eq!(settings(&replica, "ci").trouble.unwrap().rejections, 2);
    replica.propose(1, reject("ci", 1));
    replica.propose(1, report_failure(1, 2));
    let stored = settings(&replica, "ci");
    assert_eq!(
        (stored.next, stored.trouble),
        (2, None),
        "a late failure report is ignored"
    );
    replica.propose(1, set_position("ci", 3, false));
    replica.propose(1, reject("ci", 2));
    replica.propose(1, reject("ci", 9));
    assert_eq!(rejected(&replica, "ci"), [1], "delivered or unknown events");
    replica.propose(1, forget_events(4));
    let record = replica.view().rejected_event("ci", 1).unwrap().unwrap();
    assert_eq!(record.event.unwrap().tag, "v1");
    assert_eq!(record.response, "HTTP 400");
    replica.propose(1, forget_rejection("ci", 1));
    assert!(rejected(&replica, "ci").is_empty());
}

#[test]
fn rejected_events_are_bounded_and_deleted_with_their_webhook() {
    let mut replica = with_events(13, 102);
    for number in 1..=102 {
        replica.propose(1, reject("ci", number));
    }
    replica.propose(1, webhook("ci"));
    assert_eq!(rejected(&replica, "ci"), (3..=102).collect::<Vec<_>>());
    assert!(rejected(&replica, "c").is_empty());
    let name = "ci".to_owned();
    replica.propose(1, Body::RemoveWebhook(pb::RemoveWebhook { name }));
    assert!(rejected(&replica, "ci").is_empty());
}

#[test]
fn a_pushed_tag_is_announced_once_and_only_for_its_current_image() {
    let mut replica = with_events(13, 1);
    assert!(
        pending(&replica).is_empty(),
        "no webhook subscribes to pullable events"
    );
    replica.propose(1, subscribed("ci", &["pullable"]));
    let signature = crate::model::oci::signature_tag(&digest(100));
    let tags = ["deleted", "dropped", "moved", &signature];
    replica.propose(1, put(push("a", 101, &tags, &[1])));
    assert_eq!(pending(&replica), tags[..3]);
    replica.propose(1, put(push("a", 102, &["moved"], &[1])));
    replica.propose(1, delete_tag("a", "deleted"));
    replica.propose(1, forget_events(99));
    replica.propose(1, resolve("deleted", 101, true));
    replica.propose(1, resolve("dropped", 101, false));
    replica.propose(1, resolve("moved", 101, true));
    assert!(events(&replica).is_empty());
    assert_eq!(pending(&replica), ["moved"]);
    replica.propose(1, resolve("moved", 102, true));
    replica.propose(2, resolve("moved", 102, true));
    assert_eq!(events(&replica), ["8 pullable a:moved r1"]);
    assert!(pending(&replica).is_empty());
}

#[test]
fn version_12_applies_a_late_failure_report() {
    let mut replica = with_events(12, 2);
    replica.propose(1, set_position("ci", 2, false));
    replica.propose(1, report_failure(1, 0));
    let last_error = settings(&replica, "ci").trouble;
    assert!(
        last_error.is_some(),
        "version 12 applies a late failure report"
    );
}

#[test]
fn the_creation_time_of_a_repository_is_recorded_from_version_13() {
    for (version, expected) in [(12, 0), (13, 100)] {
        let mut replica = Replica::with_version(version);
        for manifest in [100, 101] {
            let push = pb::PutManifest {
                pushed_at_ms: u64::from(manifest),
                ..push("a", manifest, &["v1"], &[1])
            };
            replica.propose(1, put(push));
        }
        let record = replica.view().repository(&"a".parse().unwrap()).unwrap();
        assert_eq!(record.unwrap().created_at_ms, expected);
    }
}

#[test]
fn a_restore_moves_events_and_delivery_positions_to_unused_numbers() {
    const NOW_MS: u64 = 1_800_000_000_000;
    for version in [12, 13] {
        // More events than one step moves.
        let mut replica = with_events(version, 1005);
        replica.propose(1, forget_events(3));
        replica.propose(1, set_position("ci", 1004, false));
        let first = restore(&replica, NOW_MS);
        check(&replica);
        let view = replica.view();
        assert_eq!(view.event_range().unwrap(), first..first + 1003);
        let undelivered = view.event(settings(&replica, "ci").next).unwrap();
        assert_eq!(undelivered.unwrap().tag, "v1004");
        replica.propose(1, put(push("a", 100, &["new"], &[1])));
        assert_eq!(view.event(first + 1003).unwrap().unwrap().tag, "new");
        check(&replica);
    }
    // A webhook may have been added after the backup was taken.
    let replica = Replica::new();
    let first = restore(&replica, NOW_MS);
    assert_eq!(replica.view().event_range().unwrap(), first..first);
}

#[test]
fn each_restore_starts_above_earlier_numbers_and_below_2_to_the_53() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let first = first_event_number(7, NOW_MS);
    assert!(first_event_number(7, NOW_MS + 1000) > first + 100_000);
    for now_ms in [0, NOW_MS, u64::MAX] {
        for next in [1, first, 1 << 52] {
            let number = first_event_number(next, now_ms);
            assert!(number > next && number < 1 << 53, "{number}");
        }
    }
}

/// Generates webhook, delivery and event commands, including invalid ones.
pub fn any_body() -> impl Strategy<Value = Body> {
    let name = || select(vec!["ci", "other", "BAD/"]);
    prop_oneof![
        3 => name().prop_map(webhook),
        1 => name().prop_map(|name| Body::RemoveWebhook(pb::RemoveWebhook { name: name.to_owned() })),
        2 => (name(), 0u64..20, any::<bool>()).prop_map(|(name, next, is_replay)| set_position(name, next, is_replay)),
        2 => (0u64..20, select(vec!["r1", "r2"])).prop_map(|(event, region)| announce(event, &[region])),
        1 => (0u64..20).prop_map(forget_events),
        1 => name().prop_map(|name| subscribed(name, &["pullable"])),
        2 => (name(), 0u64..20).prop_map(|(name, event)| reject(name, event)),
        1 => (name(), 0u64..20).prop_map(|(name, event)| forget_rejection(name, event)),
        2 => (select(vec!["v1", "v2"]), 100u8..104, any::<bool>()).prop_map(|(tag, manifest, admitted)| resolve(tag, manifest, admitted)),
    ]
}

/// Asserts that the event log has no gaps, that pending tags are current, and that no delivery
/// position is past the end of the log.
pub fn check(replica: &Replica) {
    let view = replica.view();
    let range = view.event_range().unwrap();
    let stored = replica
        .tree
        .prefix_page(keys::EVENTS.prefix(), None, usize::MAX)
        .unwrap();
    let stored: Vec<_> = stored.into_iter().map(|(key, _)| key.to_vec()).collect();
    assert_eq!(
        stored,
        range
            .clone()
            .map(|number| keys::event(number).to_vec())
            .collect::<Vec<_>>()
    );
    for push in view.pending_tags(None, usize::MAX).unwrap() {
        let tagged = view.tag(
            &push.repository.parse().unwrap(),
            &push.tag.parse().unwrap(),
        );
        assert_eq!(tagged.unwrap().unwrap().to_string(), push.digest);
    }
    for webhook in view.webhooks().unwrap() {
        assert!(
            (1..=range.end).contains(&webhook.settings.next),
            "{webhook:?}"
        );
    }
}

#[test]
fn encryption_drops_the_responses_that_an_earlier_release_stored() {
    use prost::Message;
    let mut replica = Replica::with_version(14);
    let answer = "HTTP 400: Cannot POST /TOKEN".to_owned();
    let rejected = pb::RejectedEventRecord {
        response: answer.clone(),
        ..Default::default()
    };
    let hook = pb::WebhookRecord {
        trouble: Some(pb::Trouble {
            answer,
            ..Default::default()
        }),
        ..Default::default()
    };
    assert!(has_plain_text(b"Vhook", &hook.encode_to_vec()));
    assert!(has_plain_text(b"8hook", &rejected.encode_to_vec()));
    replica.tree.put(b"Vhook", hook.encode_to_vec()).unwrap();
    replica
        .tree
        .put(b"8hook", rejected.encode_to_vec())
        .unwrap();
    replica.propose_ok(Body::RaiseVersion(pb::RaiseVersion {
        to: COMMAND_VERSION,
    }));
    assert!(replica.view().has_unredacted_text().unwrap());
    replica.propose_ok(Body::EncryptSecrets(
        replica.view().plan_encryption("key").unwrap(),
    ));
    let stored = format!("{:?}", replica.dump());
    assert_eq!(
        (stored.matches("HTTP 400").count(), stored.contains("TOKEN")),
        (2, false)
    );
    assert!(!replica.view().has_unredacted_text().unwrap());
}

#[test]
fn an_upgrade_makes_the_erasure_pending() {
    let mut replica = Replica::with_version(14);
    let record = pb::EncryptionRecord {
        key_id: "key".to_owned(),
        ..Default::default()
    };
    replica
        .tree
        .put(b"$", prost::Message::encode_to_vec(&record))
        .unwrap();
    assert_eq!(replica.view().encryption_progress().unwrap(), Some(record));
    replica.propose_ok(Body::RaiseVersion(pb::RaiseVersion {
        to: COMMAND_VERSION,
    }));
    assert_eq!(
        replica
            .view()
            .encryption_progress()
            .unwrap()
            .unwrap()
            .erase_up_to,
        u64::MAX
    );
}

#[test]
fn a_stored_webhook_without_event_types_gets_whole_only_until_the_upgrade_is_finalized() {
    let safe = crate::state::machine::version::VERSION_WITH_SAFE_DEFAULTS;
    let whole = pb::EventRecord {
        kind: "whole".to_owned(),
        repository: "a/b".to_owned(),
        ..Default::default()
    };
    for (version, format, events, gets_whole) in [
        (safe - 1, "harbor", &[][..], true),
        (safe, "harbor", &[], false),
        (safe, "distribution", &[], false),
        (safe, "cloudevents", &[], true),
        (safe, "harbor", &["push", "whole"], true),
    ] {
        let mut replica = Replica::with_version(version);
        let mut body = subscribed("ci", events);
        if let Body::PutWebhook(put) = &mut body {
            put.webhook.as_mut().unwrap().format = format.to_owned();
        }
        assert!(is_done(&replica.propose(1, body)));
        let view = replica.view();
        let listed = view.webhooks().unwrap().remove(0);
        for webhook in [listed, view.webhook("ci").unwrap().unwrap()] {
            assert_eq!(webhook.wants(&whole), gets_whole, "{version} {format}");
            assert_eq!(webhook.repeats_pushes_by_default(), version < safe);
            assert_eq!(webhook.settings.events == ["push", "delete"], !gets_whole);
        }
    }
}
