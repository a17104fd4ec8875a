//! Tests of tag retention combined with signatures, imports, pins, outages and rule changes.
//!
//! Test images are identified by number, times are in days, and every plan is made on day 100.
//! A `keep` rule such as `*:newest=4` retains the matching tags that meet its condition. A *pin*
//! protects a cached (`fetched`) image from deletion. An image counts as *idle* only during a
//! period for which every node has reported its pulls (`collect_pulls`).

use std::time::Duration;

use tokio::time::{Instant, advance};

use crate::jobs::retention::delay::RuleDelay;
use crate::jobs::retention::plan::{due_tags, needs_confirmation};
use crate::jobs::retention::plan_tests::{DAY_MS, State, digest, put, set_policy};
use crate::jobs::retention::tags::Pass;
use crate::jobs::retention::traffic::{self, Conditions};
use crate::model::oci::signature_tag;
use crate::model::policy::RetentionDecision;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::wire::Wire;
use crate::state::machine::COMMAND_VERSION;
use crate::util::tuning::Tuning;

impl State {
    fn import(&mut self, n: u8, tag: &str, built_day: u64, day: u64) {
        let tagged_at_ms = built_day * DAY_MS;
        self.put_with(n, tag, day, |put| {
            put.import = Some(pb::Import { tagged_at_ms })
        });
    }

    /// Pushes the images 1 to `count` as `v1`, `v2`, …, two days apart.
    fn push_releases(&mut self, count: u8) {
        for n in 1..=count {
            self.write(put(n, &format!("v{n}"), &[], 2 * u64::from(n)));
        }
    }

    /// Signs the images of `push_releases`, each a day after its push.
    fn sign_releases(&mut self, count: u8) {
        for n in 1..=count {
            let tag = signature_tag(&digest(n));
            self.write(put(100 + n, &tag, &[], 2 * u64::from(n) + 1));
        }
    }

    /// Makes the repository a pull-through cache.
    fn set_upstream(&mut self, pins: &[&str]) {
        let pins = pins.iter().map(|image| pb::Pin {
            image: (*image).to_owned(),
            platforms: Vec::new(),
        });
        self.write(Body::PutUpstream(pb::PutUpstream {
            name: "hub".to_owned(),
            upstream: Some(pb::UpstreamRecord {
                address: "http://127.0.0.1:1".to_owned(),
                host: "127.0.0.1:1".to_owned(),
                prefix: "team".to_owned(),
                pins: pins.collect(),
                ..Default::default()
            }),
        }));
    }

    /// Sets the `keep` rules and returns the tags that they would delete, separated by spaces.
    fn deleted_by(&mut self, keep: &str) -> String {
        self.set_keep(keep);
        let plan = self.plan();
        let tags: Vec<_> = plan.tags_to_delete().map(|tag| tag.tag.as_str()).collect();
        tags.join(" ")
    }

    fn idle_days(&self, n: u8) -> u64 {
        let repository = self.plan().repository;
        let pulled_at_ms = self.view().last_pull_ms(&repository, &digest(n)).unwrap();
        self.view().pull_coverage().unwrap().map_or(0, |coverage| {
            (coverage.until_ms - coverage.idle_since_ms(pulled_at_ms)) / DAY_MS
        })
    }
}

#[test]
fn signatures_are_not_ranked() {
    let mut state = State::new();
    state.push_releases(4);
    state.sign_releases(4);
    state.put_with(50, "v5-sbom", 50, |put| put.subject = digest(4).to_string());
    assert_eq!(state.deleted_by("*:newest=4"), "");
    assert_eq!(state.deleted_by("*:newest=1"), "v1 v2 v3");
    assert_eq!(state.deleted_by("*:highest=1"), "v1 v2 v3");
}

#[test]
fn deleting_retained_tag_outdates_plan() {
    let mut state = State::new();
    state.push_releases(2);
    state.set_keep("*:newest=1");
    let plan = state.plan();
    let due = |state: &State| due_tags(&state.view(), &plan.repository, 100 * DAY_MS).unwrap();
    assert_eq!(due(&state), ["v1".parse().unwrap()].into());
    assert!(!plan.is_outdated(&state.view()).unwrap());
    state.write(Body::DeleteTag(pb::DeleteTag {
        repository: plan.repository.to_string(),
        tag: "v2".to_owned(),
        ..Default::default()
    }));
    assert!(due(&state).is_empty());
    assert!(plan.is_outdated(&state.view()).unwrap());
}

#[test]
fn signatures_do_not_raise_the_limit_of_automatic_runs() {
    let mut state = State::new();
    state.push_releases(30);
    state.sign_releases(30);
    state.set_keep("*:newest=19");
    assert!(needs_confirmation(&[state.plan()]));
}

#[test]
fn signatures_of_images_in_other_repositories_follow_the_rules() {
    let mut state = State::new();
    state.sign_releases(2);
    for keep in ["!pr-*", "!pr-*,pr-*:newest=20", "*:newest=1", "*:highest=1"] {
        assert_eq!(state.deleted_by(keep), "", "{keep}");
    }
    assert_eq!(state.deleted_by("*:pushed=96d"), signature_tag(&digest(1)));
}

#[test]
fn deletes_orphaned_signatures_at_version_12() {
    let mut state = State::of_version(12);
    state.push_releases(2);
    state.sign_releases(2);
    state.set_keep("*:newest=1");
    state.run(&state.plan());
    assert_eq!(state.deleted_by("*:newest=1"), signature_tag(&digest(1)));
}

#[test]
fn imports_are_ranked_by_their_original_time() {
    let mut state = State::new();
    for (day, n) in (90..).zip([10, 11, 12, 8, 9]) {
        state.import(n, &format!("v1.{n}"), n.into(), day);
    }
    state.import(1, "reproducible", 0, 99);
    assert_eq!(state.deleted_by("*:newest=3"), "v1.8 v1.9");
    assert_eq!(state.deleted_by("*:pushed=91d"), "v1.8 v1.9");
    assert_eq!(
        state.deleted_by("*:pulled=30d"),
        "",
        "pulls at the source are unknown"
    );
}

#[test]
fn imported_and_cached_tags_never_displace_pushed_ones() {
    let mut state = State::new();
    state.push_releases(2);
    state.import(3, "v3", 30, 90);
    state.import(4, "v4", 40, 90);
    state.set_upstream(&[]);
    state.put_with(5, "v5", 91, |put| put.fetched = true);
    state.put_with(6, "v6", 92, |put| put.fetched = true);
    assert_eq!(state.deleted_by("*:newest=1"), "v1 v3 v5");
    assert_eq!(state.deleted_by("*:highest=1"), "v1 v3 v5");
}

#[test]
fn restored_tag_keeps_its_rank() {
    for (version, deleted) in [(12, ""), (13, "v1")] {
        let mut state = State::of_version(version);
        state.push_releases(2);
        state.set_keep("*:newest=1");
        state.run(&state.plan());
        let (tag, to, from) = ("v1".to_owned(), digest(1).to_string(), String::new());
        state.write(Body::Restore(pb::Restore {
            repository: "team/app".to_owned(),
            manifests: vec![to.clone()],
            tags: vec![pb::TagMove { tag, to, from }],
            at_ms: 100 * DAY_MS,
            how: "restore".to_owned(),
            ..Default::default()
        }));
        assert_eq!(state.tags(), ["v1", "v2"]);
        assert_eq!(state.deleted_by("*:newest=1"), deleted, "version {version}");
    }
}

#[test]
fn pin_set_after_planning_retains_tag() {
    for version in [12, 13] {
        let mut state = State::of_version(version);
        state.set_upstream(&[]);
        for n in 1..=3 {
            state.put_with(n, &format!("v{n}"), n.into(), |put| put.fetched = true);
        }
        state.set_keep("*:newest=1");
        let plan = state.plan();
        state.set_upstream(&["app:v1"]);
        state.run(&plan);
        assert_eq!(state.tags(), ["v1", "v3"]);
        assert_eq!(
            state.plan().tags[0].fate,
            RetentionDecision::Stays("pinned".to_owned())
        );
    }
}

#[test]
fn time_before_pulls_were_recorded_is_not_idle() {
    let mut state = State::of_version(13);
    state.push_releases(1);
    assert_eq!(state.deleted_by("*:pulled=1d"), "");
    state.collect_pulls(70);
    state.collect_pulls(90);
    assert_eq!(state.idle_days(1), 20);
    assert_eq!(state.deleted_by("*:pulled=21d"), "");
    assert_eq!(state.deleted_by("*:pulled=20d"), "v1");
}

#[test]
fn silent_or_removed_node_resets_idle_time() {
    let mut state = State::new();
    state.push_releases(1);
    assert_eq!(state.deleted_by("*:pulled=30d"), "v1");
    for members in [&[1, 2][..], &[1]] {
        state.set_members(members);
        state.collect_pulls(100);
        assert_eq!(state.deleted_by("*:pulled=30d"), "", "{members:?}");
        assert_eq!(state.idle_days(1), 0);
    }
    state.collect_pulls(110);
    assert_eq!(state.idle_days(1), 10);
}

#[test]
fn ignores_report_for_earlier_round() {
    let mut state = State::new();
    let round = state.view().pull_coverage_record().unwrap().unwrap().round;
    state.write(Body::CollectPulls(pb::CollectPulls { at_ms: u64::MAX }));
    state.write(Body::PullsReported(pb::PullsReported { round }));
    assert_eq!(state.view().pull_coverage().unwrap(), None);
}

#[test]
fn pulls_of_an_index_and_its_platforms_count_for_each_other() {
    let mut state = State::new();
    state.write(put(1, "", &[], 0));
    state.write(put(2, "", &[1], 0));
    state.write(put(3, "v1", &[2], 0));
    state.pull(2, 49);
    assert_eq!(state.idle_days(1), 50);
    assert_eq!(state.deleted_by("*:pulled=30d"), "v1");
    let plan = state.plan();
    state.pull(1, 99);
    state.run(&plan);
    assert_eq!(state.tags(), ["v1"]);
}

#[tokio::test(start_paused = true)]
async fn delays_rule_after_every_change() {
    let unset = Body::UnsetPolicy(pb::UnsetPolicy {
        prefix: "team".to_owned(),
        keys: vec!["keep".to_owned()],
    });
    let (mut state, delay) = (
        State::new(),
        RuleDelay::new(Tuning::default().retention_interval, |set| set.keep),
    );
    let view = state.view();
    let runs_in = |name: &str| delay.has_elapsed(&view, &name.parse().unwrap()).unwrap();
    assert!(runs_in("team/app"), "a default needs no delay");
    let changes = [
        set_policy("*", "a"),
        set_policy("team", "b"),
        set_policy("team", "all"),
        unset,
    ];
    for (step, change) in changes.into_iter().enumerate() {
        state.write(change);
        assert!(!runs_in("team/app"), "step {step}, not observed yet");
        delay.observe(&view).unwrap();
        advance(Duration::from_secs(3599)).await;
        delay.observe(&view).unwrap();
        let before = Instant::now();
        assert!(!runs_in("team/app") && !delay.any_ended_since(before));
        assert_eq!(runs_in("other"), step > 0);
        advance(Duration::from_secs(1)).await;
        assert!(runs_in("team/app") && delay.any_ended_since(before));
    }
    let restarted = RuleDelay::new(Tuning::default().retention_interval, |set| set.keep);
    restarted.observe(&view).unwrap();
    let other = "other".parse().unwrap();
    assert!(!restarted.has_elapsed(&view, &other).unwrap());
}

#[tokio::test(start_paused = true)]
async fn restart_does_not_shorten_delay() {
    let restarted = RuleDelay::new(Tuning::default().retention_interval, |set| set.bin_days);
    advance(Duration::from_secs(3599)).await;
    assert!(restarted.may_have_missed_unset());
    advance(Duration::from_secs(1)).await;
    assert!(!restarted.may_have_missed_unset());
}

#[test]
fn urgent_pass_covers_only_nearly_full_prefixes() {
    let pass = Pass::NearlyFull(vec![("team/ci".to_owned(), 90)]);
    for (name, covers, overlaps) in [
        ("team/ci", true, true),
        ("team/ci/app", true, true),
        ("team", false, true),
        ("*", false, true),
        ("team/cid", false, false),
        ("other", false, false),
    ] {
        assert_eq!(pass.covers(name), covers, "{name}");
        assert_eq!(pass.overlaps(name), overlaps, "{name}");
    }
}

#[test]
fn only_pushes_under_unchanged_conditions_excuse_deletions() {
    let (mut state, now_ms) = (State::new(), 100 * DAY_MS);
    state.set_keep("*:newest=1");
    state.push_releases(1);
    let prefix = state.plan().from.unwrap();
    let run = Some(
        Conditions::read(&state.view(), now_ms)
            .unwrap()
            .run_of(&prefix),
    );
    state.write(Body::RecordRetentionRun(pb::RecordRetentionRun {
        prefix,
        run: run.to_wire(),
    }));
    let is_stopped = |state: &State, now_ms| {
        traffic::needs_confirmation(&state.view(), &[state.plan()], now_ms).unwrap()
    };
    state.push_releases(20);
    assert!(!is_stopped(&state, now_ms));
    assert!(is_stopped(&state, now_ms + DAY_MS), "the clock");
    state.set_upstream(&["other:v1"]);
    assert!(is_stopped(&state, now_ms), "a protection");
    state.set_upstream(&[]);
    assert!(!is_stopped(&state, now_ms));
    (30..60).for_each(|n| state.import(n, &format!("old{n}"), 1, 50));
    assert!(is_stopped(&state, now_ms), "an import");
}

#[test]
fn a_rule_that_matches_no_tag_waits_for_a_confirmation() {
    let is_stopped = |state: &State| {
        traffic::needs_confirmation(&state.view(), &[state.plan()], 100 * DAY_MS).unwrap()
    };
    let confirm = |state: &mut State, keep: &str| {
        let (prefix, keep) = (state.plan().from.unwrap(), keep.to_owned());
        state.write(Body::ConfirmRetentionRule(pb::ConfirmRetentionRule {
            prefix,
            keep,
        }));
    };
    let mut state = State::of_version(16);
    state.set_keep("10");
    state.write(put(1, "pr-1", &[], 10));
    state.write(put(2, "pr-2", &[], 20));
    let to = COMMAND_VERSION;
    state.write(Body::RaiseVersion(pb::RaiseVersion { to }));
    state.set_keep("10");
    assert!(!is_stopped(&state), "a rule from before the upgrade");
    for (keep, expected) in [
        ("*:newest=1", false),
        ("!pr-*", false),
        ("v*", true),
        ("30d", true),
    ] {
        state.set_keep(keep);
        assert_eq!(is_stopped(&state), expected, "{keep}");
    }
    confirm(&mut state, "v*");
    assert!(is_stopped(&state), "another rule was confirmed");
    confirm(&mut state, "30d");
    assert!(!is_stopped(&state));
    state.write(put(3, "10", &[], 30));
    state.set_keep("10");
    assert!(is_stopped(&state), "a new rule, which matches by chance");
}
