//! Tests of upstreams: the remote registries that a pull-through cache mirrors under a prefix.
//!
//! `CheckedTag` records a *revalidation*, in which a node compared a cached tag with the upstream.
//! `NoteAllowance` records the upstream's rate limit: `most` requests per window, with `left`
//! remaining.

use pb::command::Body;
use proptest::prelude::{Just, Strategy, any, prop_oneof};

use crate::model::upstream::parse_address;
use crate::state::machine::tests::replica::*;

fn record(prefix: &str, address: &str) -> pb::UpstreamRecord {
    let (address, host) = parse_address(address).unwrap_or_default();
    pb::UpstreamRecord {
        prefix: prefix.to_owned(),
        address,
        host,
        ..pb::UpstreamRecord::default()
    }
}

fn put(name: &str, prefix: &str, address: &str) -> Body {
    Body::PutUpstream(pb::PutUpstream {
        name: name.to_owned(),
        upstream: Some(record(prefix, address)),
    })
}

fn remove(name: &str) -> Body {
    Body::RemoveUpstream(pb::RemoveUpstream { name: name.into() })
}

fn rate_limit(upstream: &str, region: &str, remaining: u64) -> Body {
    let rate_limit = pb::Allowance {
        region: region.to_owned(),
        most: 100,
        left: remaining,
        ..pb::Allowance::default()
    };
    Body::NoteAllowance(pb::NoteAllowance {
        upstream: upstream.to_owned(),
        allowance: Some(rate_limit),
    })
}

/// Returns a command that records a revalidation of `tag`, which points to `m` locally. Upstream,
/// the tag is either `gone` or points to `m + 1`.
fn revalidate(tag: &str, m: u8, at_ms: u64, gone: bool) -> Body {
    Body::CheckedTag(pb::CheckedTag {
        repository: "a/b".to_owned(),
        tag: tag.to_owned(),
        digest: digest(m).to_string(),
        at_ms,
        gone,
        next: if gone {
            String::new()
        } else {
            digest(m + 1).to_string()
        },
    })
}

fn pulled(m: u8, at_ms: u64) -> Body {
    Body::PulledManifest(pb::PulledManifest {
        repository: "a/b".to_owned(),
        digest: digest(m).to_string(),
        at_ms,
    })
}

/// Generates upstream, rate limit and revalidation commands, including invalid ones.
pub fn any_body() -> impl Strategy<Value = Body> {
    let name = proptest::sample::select(vec!["hub", "quay", "BAD/"]);
    let prefix = proptest::sample::select(vec!["a", "a/b", "c", ""]);
    let address = proptest::sample::select(vec!["docker.io", "quay.io", "?"]);
    let tag = proptest::sample::select(vec!["v1", "v2"]);
    prop_oneof![
        (name.clone(), prefix, address).prop_map(|(n, prefix, address)| put(n, prefix, address)),
        name.clone().prop_map(remove),
        (name, any::<u64>()).prop_map(|(name, remaining)| rate_limit(name, "r1", remaining)),
        (tag, 100u8..104, any::<u64>(), any::<bool>())
            .prop_map(|(tag, m, at_ms, gone)| revalidate(tag, m, at_ms, gone)),
        Just(Body::NoteAllowance(pb::NoteAllowance::default())),
        (100u8..104, any::<u64>()).prop_map(|(m, at_ms)| pulled(m, at_ms)),
    ]
}

/// Asserts that no two upstreams overlap.
pub fn check(replica: &Replica) {
    let upstreams = replica.view().upstreams().unwrap();
    for (n, upstream) in upstreams.iter().enumerate() {
        assert!(
            upstreams[n + 1..]
                .iter()
                .all(|other| upstream.conflict_with(other).is_none())
        );
    }
}

#[test]
fn rejects_overlapping_or_invalid_upstreams() {
    let mut replica = Replica::new();
    replica.propose_ok(put("hub", "hub", "docker.io"));
    replica.propose(1, put("quay", "hub/quay", "quay.io"));
    assert_eq!(
        refusal(replica.stored_outcome(1)),
        "the prefix \"hub\" is of upstream hub already"
    );
    for (body, expected) in [
        (put("quay", "hub/quay", "quay.io"), "the prefix"),
        (put("other", "other", "index.docker.io"), "the registry"),
        (put("a/b", "x", "quay.io"), "is not a valid name"),
        (put("quay", "Quay", "quay.io"), "invalid prefix"),
        (put("quay", "quay", "??"), "not a valid registry address"),
        (remove("quay"), "there is no upstream"),
    ] {
        let message = refusal(replica.propose(1, body));
        assert!(message.contains(expected), "{message}");
    }
    assert!(is_done(&replica.propose(2, rate_limit("hub", "r2", 7))));
    assert!(is_done(
        &replica.propose(2, put("hub", "docker", "docker.io"))
    ));
    let hub = replica.view().upstream("hub").unwrap().unwrap();
    assert_eq!(hub.prefix.as_str(), "docker");
    assert_eq!(
        hub.settings.allowances[0].left, 7,
        "an update keeps the rate limit"
    );
    replica.propose_ok(remove("hub"));
    assert!(replica.view().upstreams().unwrap().is_empty());
}

#[test]
fn revalidation_applies_only_to_current_digest() {
    let mut replica = Replica::new();
    let fetched = pb::PutManifest {
        fetched: true,
        pushed_at_ms: 5,
        absent: vec![digest(1).to_string()],
        receipts: Vec::new(),
        ..push("a/b", 101, &["v1"], &[1])
    };
    // A cache fill needs no receipts, because its blobs are fetched on demand.
    replica.propose_ok(Body::PutManifest(fetched));
    let record = |replica: &Replica| {
        let record = replica
            .view()
            .tag_record(&name("a/b"), &"v1".parse().unwrap());
        let record = record.unwrap().unwrap();
        (record.checked_at_ms, record.gone)
    };
    assert_eq!(record(&replica), (5, false));
    replica.propose(2, revalidate("v1", 102, 9, true));
    assert_eq!(record(&replica), (5, false), "another image");
    replica.propose(2, revalidate("v1", 101, 9, true));
    assert_eq!(record(&replica), (9, true));
    replica.propose(2, revalidate("v1", 101, 8, false));
    assert_eq!(record(&replica), (9, true), "an older check is ignored");
    let changed_since = |replica: &Replica| {
        let view = replica.view();
        let record = view.tag_record(&name("a/b"), &"v1".parse().unwrap());
        record.unwrap().unwrap().next_since_ms
    };
    for (at_ms, gone, expected) in [(10, false, 10), (20, false, 10), (30, true, 0)] {
        replica.propose(2, revalidate("v1", 101, at_ms, gone));
        assert_eq!(
            changed_since(&replica),
            expected,
            "time of the first upstream change"
        );
    }

    for at_ms in [7, 6] {
        replica.propose(3, pulled(101, at_ms));
        let manifest = replica.view().held_manifest(&name("a/b"), &digest(101));
        assert_eq!(manifest.unwrap().unwrap().pulled_at_ms, 7);
    }
}

#[test]
fn corrupt_upstream_is_not_taken_for_an_absent_one() {
    let replica = Replica::new();
    let corrupt = prost::Message::encode_to_vec(&record("NOT A PREFIX", "docker.io"));
    replica.tree.put(&keys::upstream("hub"), corrupt).unwrap();
    assert!(replica.view().upstream("hub").is_err());
    assert!(replica.view().upstreams().is_err());
}
