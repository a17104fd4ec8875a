//! Applies the commands that cluster versions 15 to 18 stored as JSON, also as configuration steps.

use pb::command::Body;
use pb::configuration_step::Body as Step;
use serde_json::{Value, json};

use crate::state::machine::tests::replica::*;

fn step(json: Value, prune: bool) -> Body {
    let name = format!("+extension{json}");
    let body = Some(Step::RemoveReplicationRule(pb::RemoveReplicationRule {
        name,
    }));
    Body::ApplyConfiguration(pb::ApplyConfiguration {
        steps: vec![pb::ConfigurationStep { body, prune }],
        now_ms: 1,
    })
}

#[test]
fn released_extensions_keep_their_meaning() {
    let mut replica = Replica::with_version(15);
    replica.propose_ok(put(push("a", 100, &["v1"], &[1])));
    replica.report("prod", &["a:v1".to_owned()]);
    let probe = json!({"address": "a", "region": "r1", "shared": false, "error": null});
    let paths = json!({"lineage": LINEAGE, "probed_at_ms": 7, "probes": [probe]});
    let settings = json!({"role": "learner", "is_remote": true, "place": [1, -2]});
    let record = json!({"reason": "bad", "by": "ann", "at_ms": 1, "parts": []});
    let rules = json!([{"prefix": "a", "issuer": "i", "identity": "*", "source_repository": "",
        "provenance": true, "roots_digest": "d"}, "{}\n{}"]);
    let block = |it: &Value| json!({"SetBlock": {"digest": digest(100).to_string(), "block": it}});
    let signer = |it: &Value| json!({"SetSigner": {"name": "ci", "signer": it}});
    for json in [
        json!({"ExpectRegion": {"region": "r4", "settings": settings}}),
        json!({"ExpectRegion": {"region": "r4", "settings": null}}),
        json!({"MarkForeign": {"store": 1, "is_foreign": true}}),
        json!({"MarkForeign": {"store": 1, "is_foreign": false}}),
        json!({"MarkUnlisted": {"name": "prod", "images": ["a:v1"], "grace_ms": 5}}),
        json!({"RecordPaths": {"name": "prod", "reporter": "", "paths": paths}}),
        block(&record),
        block(&Value::Null),
        signer(&rules),
    ] {
        replica.propose_ok(extension(json));
    }
    // Only a signer that a step created can be pruned.
    assert!(!is_done(
        &replica.propose(1, step(signer(&Value::Null), true))
    ));
    replica.propose_ok(extension(signer(&Value::Null)));
    replica.propose_ok(step(signer(&rules), false));
    assert!(replica.view().is_managed(&keys::signer("ci")).unwrap());
    replica.propose_ok(step(signer(&Value::Null), true));
    replica.propose_ok(step(block(&record), false));
    assert_eq!(replica.view().blocks().unwrap().len(), 1);
    assert!(
        !replica
            .view()
            .is_managed(&keys::block(&digest(100)))
            .unwrap()
    );
    replica.propose_ok(step(block(&Value::Null), false));
    assert!(replica.view().blocks().unwrap().is_empty());

    let malformed = Body::UpdateInUse(pb::UpdateInUse {
        name: "+extension".into(),
        added: vec!["{".into()],
        ..Default::default()
    });
    for body in [malformed, step(json!({"Unknown": {}}), false)] {
        assert!(!is_done(&replica.propose(1, body)));
    }
    replica.record_on_request();
}

#[test]
fn retention_runs_are_recorded_from_version_16() {
    let mut replica = Replica::with_version(16);
    for run in [
        json!({"index": 7, "rules": "r", "clock_offset_ms": 1}),
        Value::Null,
    ] {
        let json = json!({"RecordRetentionRun": {"prefix": "a", "run": run}});
        let body = extension(json);
        replica.propose_ok(body);
        assert_eq!(json!(replica.view().retention_run("a").unwrap()), run);
    }
    replica.record_on_request();
}

#[test]
fn a_changed_retention_rule_is_unconfirmed_until_its_run() {
    let mut replica = Replica::new();
    let set = Some(pb::PolicyRecord {
        keep: Some("10".to_owned()),
        ..Default::default()
    });
    let prefix = "a".to_owned();
    replica.propose_ok(Body::SetPolicy(pb::SetPolicy { prefix, set }));
    for (keep, is_unconfirmed) in [("9", true), ("10", false)] {
        let json = json!({"ConfirmRetentionRule": {"prefix": "a", "keep": keep}});
        let body = extension(json);
        replica.propose_ok(body);
        assert_eq!(
            replica.view().is_rule_unconfirmed("a").unwrap(),
            is_unconfirmed
        );
    }
    replica.record_on_request();
}

#[test]
fn sessions_and_later_expiries_apply_only_to_their_kind_of_account() {
    use crate::state::machine::tests::accounts::{put, record, remove, root_authority};
    let mut replica = Replica::new();
    let robot = pb::AccountRecord {
        expires_at_ms: 5,
        ..record(pb::AccountKind::Token, 1, &["a:pull"])
    };
    let job = pb::AccountRecord {
        kind: pb::AccountKind::Ci.into(),
        ci: Some(Default::default()),
        ..Default::default()
    };
    replica.propose_ok(put("robot", robot, root_authority()));
    replica.propose_ok(put("job", job, root_authority()));
    for (case, json, is_valid) in [
        (
            "a session for a CI identity",
            json!({"SetCiSession": {"name": "job", "seconds": 60}}),
            true,
        ),
        (
            "a session for a robot",
            json!({"SetCiSession": {"name": "robot", "seconds": 60}}),
            false,
        ),
        (
            "a later expiry for a robot",
            json!({"ExtendRobot": {"name": "robot", "expires_at_ms": 9}}),
            true,
        ),
        (
            "an earlier expiry for a robot",
            json!({"ExtendRobot": {"name": "robot", "expires_at_ms": 8}}),
            false,
        ),
        (
            "an extension by the administrator of another prefix",
            json!({"ExtendRobot": {"name": "robot", "expires_at_ms": 0, "prefix_admin": ["b", ["b"]]}}),
            false,
        ),
        (
            "an extension of a CI identity",
            json!({"ExtendRobot": {"name": "job", "expires_at_ms": 0}}),
            false,
        ),
    ] {
        let body = extension(json.clone());
        assert_eq!(
            is_done(&replica.propose(1, body)),
            is_valid,
            "{case}: {json}"
        );
    }
    assert_eq!(replica.view().ci_session("job").unwrap(), 60);
    replica.propose_ok(remove("job", root_authority()));
    assert_eq!(replica.view().ci_session("job").unwrap(), 0);
    replica.record_on_request();
}

#[test]
fn a_region_is_awaited_until_the_operator_gives_up() {
    let mut replica = Replica::new();
    let settings = json!({"role": crate::model::topology::Role::Voter, "is_remote": false});
    for (case, json, awaited) in [
        (
            "an invalid name is refused",
            json!({"AwaitRegion": {"region": "not a name", "settings": settings}}),
            0,
        ),
        (
            "a region is awaited",
            json!({"AwaitRegion": {"region": "r9", "settings": settings}}),
            1,
        ),
        (
            "the operator gives up",
            json!({"ExpectRegion": {"region": "r9"}}),
            0,
        ),
    ] {
        replica.propose(1, extension(json));
        assert_eq!(
            replica.view().awaited_nodes().unwrap().len(),
            awaited,
            "{case}"
        );
    }
    replica.record_on_request();
}

#[test]
fn running_images_belong_to_their_report_and_reporter() {
    let mut replica = Replica::new();
    replica.report("prod", &["a:v1".to_owned()]);
    let record = json!({"image": {"reference": "a:v1"}, "host": "docker.io", "is_own": false, "local": "", "since_ms": 1});
    let update = |reporter: &str| json!({"UpdateRunning": {"name": "prod", "reporter": reporter, "added": [record], "removed": []}});
    let fail = json!({"RecordFetch": {"name": "prod", "id": "a:v1 ", "failure": {"error": "e", "attempts": 1, "retry_at_ms": 2}}});
    let paths =
        json!({"lineage": LINEAGE, "probed_at_ms": 7, "probes": [], "nodes": {"servers": ["a"]}});
    // The rows build on each other. `failures` says for each stored image whether it has a failure.
    for (case, json, is_valid, failures) in [
        (
            "cache settings for an unknown upstream",
            json!({"SetRunningCache": {"name": "none", "settings": {"cache_running": true}}}),
            false,
            vec![],
        ),
        (
            "paths that describe the nodes",
            json!({"RecordPaths": {"name": "prod", "reporter": "", "paths": paths}}),
            true,
            vec![],
        ),
        (
            "an update by another reporter",
            update("other"),
            false,
            vec![],
        ),
        (
            "a failure for an unknown image is ignored",
            fail.clone(),
            true,
            vec![],
        ),
        ("the reporter adds the image", update(""), true, vec![false]),
        (
            "a failure is recorded for the image",
            fail,
            true,
            vec![true],
        ),
        (
            "the reporter removes the image",
            json!({"UpdateRunning": {"name": "prod", "reporter": "", "added": [], "removed": ["a:v1 "]}}),
            true,
            vec![],
        ),
    ] {
        let body = extension(json.clone());
        assert_eq!(
            is_done(&replica.propose(1, body)),
            is_valid,
            "{case}: {json}"
        );
        let stored = replica.view().running_images("prod").unwrap();
        assert_eq!(
            Vec::from_iter(stored.iter().map(|it| it.failure.is_some())),
            failures,
            "{case}"
        );
    }
    replica.record_on_request();
}

#[test]
fn a_freeze_admits_only_cache_fills_and_test_images() {
    let mut replica = Replica::new();
    let freeze = |prefix: &str, is_frozen| {
        Body::SetFrozen(pb::SetFrozen {
            prefix: prefix.into(),
            is_frozen,
        })
    };
    assert!(!is_done(&replica.propose(1, freeze("not a prefix", true))));
    for (case, prefix, repository, fetched, is_accepted) in [
        ("a push under the frozen prefix", "a", "a/b", false, false),
        (
            "a cache fill under the frozen prefix",
            "a",
            "a/b",
            true,
            true,
        ),
        (
            "a push to a name that only starts like the prefix",
            "a",
            "ab",
            false,
            true,
        ),
        ("a push while everything is frozen", "*", "ab", false, false),
        (
            "a test push while everything is frozen",
            "*",
            "roadstead-selftest",
            false,
            true,
        ),
    ] {
        replica.propose_ok(freeze(prefix, true));
        let outcome = replica.propose(
            1,
            put(pb::PutManifest {
                fetched,
                ..push(repository, 100, &["v1"], &[1])
            }),
        );
        assert_eq!(is_done(&outcome), is_accepted, "{case}");
        replica.propose_ok(freeze(prefix, false));
    }
    replica.record_on_request();
}

#[test]
fn a_freeze_keeps_a_cached_tag_from_version_17() {
    for (version, is_moved) in [(16, true), (17, false)] {
        let mut replica = Replica::with_version(version);
        let fetch = |m: u8, tag: &str| {
            put(pb::PutManifest {
                fetched: true,
                ..push("a", m, &[tag], &[1])
            })
        };
        replica.propose_ok(fetch(100, "v1"));
        replica.propose_ok(Body::SetFrozen(pb::SetFrozen {
            prefix: "a".into(),
            is_frozen: true,
        }));
        replica.propose_ok(fetch(100, "v1"));
        replica.propose_ok(fetch(101, "new"));
        assert_eq!(
            is_done(&replica.propose(1, fetch(101, "v1"))),
            is_moved,
            "{version}"
        );
        if version == 17 {
            replica.record_on_request();
        }
    }
}

#[test]
fn the_acr_login_ends_with_its_upstream() {
    let (mut replica, name) = (Replica::new(), || "acr".to_owned());
    let set = |is_enabled| {
        Body::SetAcrLogin(pb::SetAcrLogin {
            name: name(),
            is_enabled,
        })
    };
    assert!(!is_done(&replica.propose(1, set(true))));
    let upstream = pb::UpstreamRecord {
        prefix: name(),
        address: "https://a.azurecr.io".into(),
        host: "a.azurecr.io".into(),
        ..Default::default()
    };
    replica.propose_ok(Body::PutUpstream(pb::PutUpstream {
        name: name(),
        upstream: Some(upstream),
    }));
    for is_enabled in [true, false, true] {
        replica.propose_ok(set(is_enabled));
        assert_eq!(replica.view().uses_acr_login("acr").unwrap(), is_enabled);
    }
    replica.propose_ok(Body::RemoveUpstream(pb::RemoveUpstream { name: name() }));
    assert!(!replica.view().uses_acr_login("acr").unwrap());
    replica.record_on_request();
}

#[test]
fn token_hosts_end_with_their_upstream() {
    let (mut replica, name) = (Replica::new(), || "hub".to_owned());
    let approve = || {
        Body::SetTokenHosts(pb::SetTokenHosts {
            name: name(),
            hosts: vec!["auth.example".into()],
        })
    };
    assert!(!is_done(&replica.propose(1, approve())));
    let upstream = pb::UpstreamRecord {
        prefix: name(),
        address: "https://a.example".into(),
        host: "a.example".into(),
        ..Default::default()
    };
    replica.propose_ok(Body::PutUpstream(pb::PutUpstream {
        name: name(),
        upstream: Some(upstream),
    }));
    replica.propose_ok(approve());
    assert_eq!(replica.view().token_hosts("hub").unwrap(), ["auth.example"]);
    replica.propose_ok(Body::RemoveUpstream(pb::RemoveUpstream { name: name() }));
    assert!(replica.view().token_hosts("hub").unwrap().is_empty());
    replica.record_on_request();
}
