//! Tests the period of untagged images, and the effect of an overdue report on automatic deletions.
//!
//! Times are in days. The policy is `untagged=2d`, and pulls are recorded from day 0 on. Log time is
//! limited per tick, so a day lasts one second.

use pb::command::Body;

use crate::jobs::retention::untagged_period::{Clock, UntaggedPeriod};
use crate::jobs::retention::{cached_images, plan, recycle_bin};
use crate::state::machine::tests::accounts;
use crate::state::machine::tests::replica::*;

const DAY_MS: u64 = 1000;

fn cluster() -> Replica {
    let mut replica = Replica::new();
    let set = pb::PolicyRecord {
        untagged_days: Some(2),
        keep: Some("none-*".to_owned()),
        ..Default::default()
    };
    replica.propose_ok(Body::SetPolicy(pb::SetPolicy {
        prefix: "*".to_owned(),
        set: Some(set),
    }));
    replica.propose_ok(Body::CollectPulls(pb::CollectPulls { at_ms: 0 }));
    replica
}

fn on_day(day: u64, push: pb::PutManifest) -> Body {
    put(pb::PutManifest {
        pushed_at_ms: day * DAY_MS,
        ..push
    })
}

fn pull(m: u8, day: u64) -> Body {
    let pulls = vec![pb::Pull {
        repository: "a".to_owned(),
        digest: digest(m).to_string(),
        at_ms: day * DAY_MS,
    }];
    Body::Pulled(pb::Pulled { pulls })
}

/// Stores the report of `reporter` on `day`. It is overdue a day later.
fn report(replica: &mut Replica, reporter: &str, day: u64, images: &[&str]) {
    let stored = replica.view().stored_report("prod").unwrap();
    replica.propose_ok(Body::UpdateInUse(pb::UpdateInUse {
        name: "prod".to_owned(),
        revision: stored.record.revision,
        added: images.iter().map(ToString::to_string).collect(),
        record: Some(pb::InUseRecord {
            reporter: reporter.to_owned(),
            reported_at_ms: day * DAY_MS,
            overdue_after_ms: DAY_MS,
            ..Default::default()
        }),
        ..Default::default()
    }));
}

/// Marks the untagged manifests of `a`, and lets their period pass in log time.
fn mark_and_wait(replica: &mut Replica) {
    let untagged = replica.view().untagged(&name("a")).unwrap().into_iter();
    let manifests = untagged.map(|manifest| pb::Untagged {
        digest: manifest.digest.to_string(),
        since_ms: 0,
    });
    replica.propose_ok(Body::ExpireUntagged(pb::ExpireUntagged {
        repository: "a".to_owned(),
        manifests: manifests.collect(),
        days: 2,
    }));
    for day in 0..=4 {
        replica.propose_ok(Body::Tick(pb::Tick {
            term: 1,
            elapsed_ms: day * DAY_MS,
            acknowledged: Vec::new(),
        }));
    }
}

/// Returns the days until the untagged manifest `m` of `a` expires.
fn days_left(replica: &Replica, m: u8, day: u64) -> Option<u64> {
    let (view, repository) = (replica.view(), name("a"));
    let clock = Clock {
        now_ms: day * DAY_MS,
        day_ms: DAY_MS,
    };
    let untagged = view.untagged(&repository).unwrap();
    let manifest = untagged
        .iter()
        .find(|manifest| manifest.digest == digest(m));
    let mut period = UntaggedPeriod::read(&view, &repository, clock).unwrap();
    let left_ms = period.expires_in_ms(manifest.unwrap()).unwrap();
    left_ms.map(|ms| ms.div_ceil(DAY_MS))
}

#[test]
fn the_period_starts_at_the_mark_and_again_at_each_pull() {
    let mut replica = cluster();
    replica.propose_ok(on_day(1, push("a", 100, &[], &[1])));
    assert_eq!(days_left(&replica, 100, 10), Some(2), "not marked yet");
    mark_and_wait(&mut replica);
    assert_eq!(days_left(&replica, 100, 10), Some(0));
    replica.propose_ok(pull(100, 10));
    let left = [10, 12, 13].map(|day| days_left(&replica, 100, day));
    assert_eq!(left, [Some(3), Some(1), Some(0)]);
}

#[test]
fn a_pulled_platform_keeps_its_index_unless_a_tagged_image_shares_it() {
    let mut replica = cluster();
    replica.propose_ok(put(push("a", 100, &[], &[1])));
    replica.propose_ok(put(index("a", 101, &[], &[100])));
    mark_and_wait(&mut replica);
    replica.propose_ok(pull(100, 10));
    assert_eq!(days_left(&replica, 101, 10), Some(3));
    replica.propose_ok(put(index("a", 102, &["latest"], &[100])));
    assert_eq!(days_left(&replica, 101, 10), Some(0));
}

#[test]
fn the_period_restarts_when_pulls_may_have_been_lost() {
    let mut replica = cluster();
    replica.propose_ok(put(push("a", 100, &[], &[1])));
    mark_and_wait(&mut replica);
    replica.set_members(&[1, 2], &[1, 2].map(|id| (id, id, Role::Voter)));
    assert_eq!(days_left(&replica, 100, 10), Some(2));
    replica.propose_ok(Body::CollectPulls(pb::CollectPulls { at_ms: 10 * DAY_MS }));
    assert_eq!(days_left(&replica, 100, 12), Some(0));
}

#[test]
fn an_overdue_report_keeps_newer_untagged_images_and_tags() {
    let mut replica = cluster();
    replica.propose_ok(on_day(1, push("a", 100, &[], &[1])));
    replica.propose_ok(on_day(1, push("a", 101, &["old"], &[1])));
    report(&mut replica, "local", 2, &[]);
    replica.propose_ok(on_day(3, push("a", 102, &[], &[1])));
    replica.propose_ok(on_day(3, push("a", 101, &["new"], &[1])));
    mark_and_wait(&mut replica);
    let due_tags = |replica: &Replica| {
        let due = plan::due_tags(&replica.view(), &name("a"), 10 * DAY_MS).unwrap();
        Vec::from_iter(BTreeSet::from_iter(due.iter().map(ToString::to_string)))
    };
    assert_eq!(
        [100, 102].map(|m| days_left(&replica, m, 10)),
        [Some(0), None]
    );
    assert_eq!(due_tags(&replica), ["old"]);
    report(&mut replica, "local", 10, &[]);
    assert_eq!(days_left(&replica, 102, 10), Some(0));
    assert_eq!(due_tags(&replica), ["new", "old"]);
}

#[test]
fn an_overdue_report_keeps_newer_cached_and_deleted_images() {
    let mut replica = cluster();
    replica.set_upstream("hub", &[]);
    report(&mut replica, "local", 2, &[]);
    for (m, day) in [(100, 1), (101, 3)] {
        let cached = pb::PutManifest {
            fetched: true,
            ..push("hub/app", m, &[], &[1])
        };
        replica.propose_ok(on_day(day, cached));
        replica.propose_ok(on_day(day, push("a", m, &[], &[1])));
        replica.propose_ok(delete_manifest("a", m));
    }
    let (view, now_ms) = (replica.view(), 10 * DAY_MS);
    let upstream = view.upstream("uphub").unwrap().unwrap();
    let evicted = cached_images::candidates(&view, &upstream, now_ms).unwrap();
    assert_eq!(
        Vec::from_iter(evicted.iter().map(|image| &image.digest)),
        [&digest(100)]
    );
    let binned = view.binned_of(&name("a")).unwrap();
    let purged = recycle_bin::without_unreported(&view, binned.iter().collect(), now_ms).unwrap();
    assert_eq!(
        Vec::from_iter(purged.iter().map(|entry| &entry.digest)),
        [&digest(100)]
    );
}

#[test]
fn an_overdue_report_concerns_only_the_repositories_of_its_reporter() {
    let mut replica = cluster();
    replica.propose_ok(accounts::put_user("ann", &["a:pull"]));
    report(&mut replica, "ann", 2, &["listed:v1"]);
    let since = |repository| {
        replica
            .view()
            .unreported_since_ms(&name(repository), 10 * DAY_MS)
    };
    let times = ["a", "listed", "other"].map(|repository| since(repository).unwrap());
    assert_eq!(times, [Some(2 * DAY_MS), Some(2 * DAY_MS), None]);
}
