//! Tests of the retention changes that the `delegate` policy allows prefix administrators.

use proptest::prelude::Strategy;
use proptest::sample::{select, subsequence};

use crate::model::policy::{Key, Settings};
use crate::state::machine::tests::policies::set;
use crate::state::machine::tests::replica::*;

/// Parses space-separated `KEY=VALUE` pairs.
fn record(pairs: &str) -> pb::PolicyRecord {
    let mut settings = Settings::default();
    for pair in pairs.split_whitespace() {
        let (key, value) = pair.split_once('=').unwrap();
        settings.set(key.parse().unwrap(), value).unwrap();
    }
    pb::PolicyRecord::from(&settings)
}

/// Returns a change by an administrator of `a/*`.
fn change(prefix: &str, pairs: &str, unset: &[&str]) -> pb::command::Body {
    pb::command::Body::ChangeDelegatedPolicy(pb::ChangeDelegatedPolicy {
        prefix: prefix.to_owned(),
        set: Some(record(pairs)),
        unset: unset.iter().map(|key| (*key).to_owned()).collect(),
        authority: Some(pb::Authority {
            patterns: vec!["a/*".to_owned()],
            ..Default::default()
        }),
    })
}

pub fn any_body() -> impl Strategy<Value = pb::command::Body> {
    let prefix = || select(vec!["*", "a", "a/b", "BAD"]);
    let delegate = select(vec!["delegate=none", "delegate=retention"]);
    let pairs = select(vec!["", "keep=v*", "untagged=1d", "copies=1"]);
    let keys = subsequence(vec!["keep", "untagged", "ack", "bad"], 0..2);
    proptest::prop_oneof![
        (prefix(), delegate).prop_map(|(prefix, pair)| set(prefix, record(pair))),
        (prefix(), pairs, keys).prop_map(|(prefix, pairs, keys)| change(prefix, pairs, &keys)),
    ]
}

/// Asserts that `body` is denied and changes no policy, and returns the message.
#[track_caller]
fn denial(replica: &mut Replica, body: pb::command::Body) -> String {
    let before = replica.view().policies().unwrap();
    let outcome = replica.propose(1, body);
    assert_eq!(reason(&outcome), pb::Reason::NotAllowed);
    assert_eq!(replica.view().policies().unwrap(), before);
    refusal(outcome)
}

fn stored(replica: &Replica, prefix: &str) -> pb::PolicyRecord {
    let settings = replica.view().policy_set(&prefix.parse().unwrap());
    pb::PolicyRecord::from(&settings.unwrap())
}

#[test]
fn retention_can_be_changed_only_while_delegated() {
    let mut replica = Replica::new();
    let message = denial(&mut replica, change("a", "keep=v*", &[]));
    assert!(message.contains("set a delegate=retention`"), "{message}");
    replica.propose_ok(set("a", record("delegate=retention immutable=v*")));
    replica.propose_ok(change("a", "keep=v* untagged=9d visibility=public", &[]));
    replica.propose_ok(change("a/b", "keep=all", &[]));
    replica.propose_ok(change("a", "", &["untagged", "visibility"]));
    let expected = record("delegate=retention immutable=v* keep=v*");
    assert_eq!(stored(&replica, "a"), expected);
    assert_eq!(stored(&replica, "a/b"), record("keep=all"));

    replica.propose_ok(set("a", record("delegate=audit")));
    let message = denial(&mut replica, change("a", "", &["keep"]));
    assert!(message.contains("delegate=retention,audit"), "{message}");
}

#[test]
fn delegation_covers_no_other_key_or_prefix() {
    let mut replica = Replica::new();
    replica.propose_ok(set("*", record("delegate=retention,audit")));
    for prefix in ["*", "ab", "b/a"] {
        denial(&mut replica, change(prefix, "keep=v*", &[]));
    }
    for pairs in ["keep=v* bin=none", "immutable=false", "delegate=retention"] {
        denial(&mut replica, change("a", pairs, &[]));
    }
    for key in Key::all() {
        if ![Key::Keep, Key::Untagged, Key::Visibility].contains(&key) {
            denial(&mut replica, change("a", "", &["keep", key.as_str()]));
        }
    }
}

#[test]
fn a_change_never_reaches_a_prefix_without_delegation() {
    let mut replica = Replica::new();
    replica.propose_ok(set("a", record("delegate=retention")));
    replica.propose_ok(set("a/b/prod", record("delegate=none")));
    for prefix in ["a", "a/b", "a/b/prod", "a/b/prod/app"] {
        denial(&mut replica, change(prefix, "keep=v*", &[]));
    }
    replica.propose_ok(change("a/b/production", "keep=v*", &[]));

    // A rule on a prefix in between stops the inheritance, so that rule must stay too.
    replica.propose_ok(set("a/b", record("keep=all")));
    replica.propose_ok(change("a", "keep=v*", &[]));
    let message = denial(&mut replica, change("a/b", "", &["keep"]));
    assert!(message.contains("set keep on a/b/prod"), "{message}");
    denial(&mut replica, change("a", "untagged=1d", &[]));

    replica.propose_ok(set("a/b/prod", record("keep=all")));
    replica.propose_ok(change("a/b", "", &["keep"]));
}
