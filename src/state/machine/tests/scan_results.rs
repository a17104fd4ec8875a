//! Tests of scan results and signers, and that internal deletions bypass webhooks and the
//! recycle bin.
//!
//! Cluster version 12 stores one vulnerability scan result per manifest, with `NoteVerdict`, which
//! also records the keys that signed it. Version 13 stores one per scanner, with `NoteScan`.
//! An *internal* manifest is a scan report that the registry itself attached to an image.

use pb::command::Body;
use proptest::prelude::{Strategy, prop_oneof};
use proptest::sample::select;

use crate::model::exposure::summarize;
use crate::model::policy::Severity;
use crate::state::machine::deletion::deletion_plan::Scope;
use crate::state::machine::tests::replica::*;
use crate::state::machine::tests::webhooks::webhook;

fn signed(m: u8, keys: &[&str]) -> Body {
    Body::NoteVerdict(pb::NoteVerdict {
        digest: digest(m).to_string(),
        signers: keys.iter().map(|key| (*key).to_owned()).collect(),
        findings: None,
    })
}

fn scanned(m: u8, scanner: &str) -> Body {
    Body::NoteVerdict(pb::NoteVerdict {
        digest: digest(m).to_string(),
        signers: Vec::new(),
        findings: Some(pb::FindingsRecord {
            scanner: scanner.to_owned(),
            ..pb::FindingsRecord::default()
        }),
    })
}

#[test]
fn signers_accumulate_until_manifest_is_deleted() {
    let mut replica = Replica::without_recycle_bin();
    replica.propose(1, put(push("a", 100, &["v1"], &[1])));
    replica.propose(1, put(push("b", 100, &["v1"], &[1])));
    replica.propose(1, signed(100, &["one"]));
    replica.propose(1, signed(100, &["two", "three"]));
    replica.propose(1, signed(100, &["one"]));
    replica.propose(1, scanned(100, "trivy"));
    let scan_result = |replica: &Replica| replica.view().scan_record(&digest(100)).unwrap();
    assert_eq!(scan_result(&replica).signers, ["two", "three", "one"]);
    assert_eq!(scan_result(&replica).findings.unwrap().scanner, "trivy");
    for n in 0..100 {
        replica.propose(1, signed(100, &[&format!("key {n}")]));
    }
    let signers = scan_result(&replica).signers;
    assert_eq!(
        (signers.len(), signers.last().unwrap().as_str()),
        (32, "key 99")
    );

    replica.propose(1, delete_manifest("a", 100));
    assert!(scan_result(&replica).findings.is_some());
    replica.propose(1, delete_manifest("b", 100));
    replica.propose(1, signed(100, &["one"]));
    assert_eq!(scan_result(&replica), pb::VerdictRecord::default());
}

fn add_scanner(name: &str, prefix: &str) -> Body {
    Body::PutScanner(pb::PutScanner {
        name: name.to_owned(),
        scanner: Some(pb::ScannerRecord {
            url: "http://adapter".to_owned(),
            registry: "http://registry".to_owned(),
            prefix: prefix.to_owned(),
            ..Default::default()
        }),
    })
}

/// Returns a scan that found one vulnerability of `severity`, or a failed scan for `None`.
fn scan(m: u8, scanner: &str, severity: Option<Severity>) -> Body {
    let findings = severity.map(|severity| pb::FindingsRecord {
        scanner: scanner.to_owned(),
        counts: Severity::ALL
            .map(|level| u32::from(level == severity))
            .into(),
        worst: vec![pb::Finding {
            severity: severity as u32,
            ..Default::default()
        }],
        ..Default::default()
    });
    Body::NoteScan(pb::NoteScan {
        digest: digest(m).to_string(),
        scan: Some(pb::ScanRecord {
            scanner: scanner.to_owned(),
            failure: findings.is_none().then(pb::ScanFailure::default),
            findings,
            adapter: 1,
        }),
    })
}

/// Returns each result for manifest 100 as "SCANNER LISTED_FINDINGS FAILED_ATTEMPTS".
fn results(replica: &Replica, repository: &str) -> Vec<String> {
    let results = replica.view().scan_results(&name(repository), &digest(100));
    let lines = results.unwrap().into_iter().map(|result| {
        let listed = result.findings.map(|findings| findings.worst.len());
        let attempts = result.failure.map_or(0, |failure| failure.attempts);
        format!("{} {listed:?} {attempts}", result.scanner)
    });
    lines.collect()
}

/// Returns a replica with manifest 100 in `a` and `b`. Scanner `one` covers both, `two` only `a`.
fn with_scanners(version: u32) -> Replica {
    let mut replica = Replica::with_version(version);
    replica.propose(1, put(push("a", 100, &["v1"], &[1])));
    replica.propose(1, put(push("b", 100, &["v1"], &[1])));
    replica.propose(1, add_scanner("one", "*"));
    replica.propose(1, add_scanner("two", "a"));
    replica
}

#[test]
fn each_scanner_keeps_its_own_findings_and_last_failure() {
    let mut replica = with_scanners(13);
    replica.propose(1, scanned(100, "one"));
    assert_eq!(results(&replica, "a"), ["one Some(0) 0", "two None 0"]);
    replica.propose(1, scan(100, "two", Some(Severity::High)));
    replica.propose(1, scan(100, "one", None));
    replica.propose(1, scan(100, "one", None));
    assert_eq!(results(&replica, "a"), ["one Some(0) 2", "two Some(1) 0"]);
    replica.propose(1, scan(100, "one", Some(Severity::Low)));
    assert_eq!(results(&replica, "b"), ["one Some(1) 0"]);

    let view = replica.view();
    let severe = view.scan_results_from(&name("a"), &digest(100), Severity::High);
    let severe = severe.unwrap().into_iter();
    let listed: Vec<_> = severe
        .map(|result| result.findings.unwrap().worst.len())
        .collect();
    assert_eq!(listed, [0, 1]);

    let remove = pb::RemoveScanner { name: "two".into() };
    replica.propose(1, Body::RemoveScanner(remove));
    assert_eq!(results(&replica, "a"), ["one Some(1) 0"]);
    replica.propose(1, scan(100, "one", Some(Severity::Low)));
    replica.propose(1, scan(100, "two", Some(Severity::Low)));
    let record = replica.view().scan_record(&digest(100)).unwrap();
    assert_eq!(record.scans.len(), 1);
}

/// A scanner is *catching up* on an image that it has no result for, but that predates it and
/// that another scanner has scanned.
#[test]
fn an_added_scanner_holds_back_only_later_images() {
    let catching_up = |replica: &Replica, m: u8| {
        let results = replica.view().scan_results(&name("a"), &digest(m)).unwrap();
        results
            .iter()
            .map(|result| result.is_catching_up)
            .collect::<Vec<_>>()
    };
    let mut replica = with_scanners(13);
    assert_eq!(catching_up(&replica, 100), [false, false], "no result yet");
    replica.propose(1, scan(100, "one", Some(Severity::Low)));
    replica.propose(1, scan(100, "two", None));
    assert_eq!(catching_up(&replica, 100), [false, true]);

    replica.propose(1, put(push("a", 101, &["v2"], &[1])));
    replica.propose(1, scan(101, "one", Some(Severity::Low)));
    replica.propose(1, add_scanner("two", "a"));
    assert_eq!(catching_up(&replica, 101), [false, false]);

    replica.propose(1, scan(100, "two", Some(Severity::High)));
    assert_eq!(catching_up(&replica, 100), [false, false]);
}

#[test]
fn a_result_of_version_12_counts_only_where_its_scanner_covers_the_image() {
    let mut replica = with_scanners(12);
    replica.propose(1, scanned(100, "two"));
    let to = COMMAND_VERSION;
    replica.propose_ok(Body::RaiseVersion(pb::RaiseVersion { to }));
    assert_eq!(results(&replica, "a"), ["one None 0", "two Some(0) 0"]);
    assert_eq!(results(&replica, "b"), ["one None 0"]);
}

#[test]
fn pages_cover_every_manifest_under_a_prefix_once() {
    let mut replica = Replica::new();
    for repository in ["a", "a-b", "a/b", "ab"] {
        for m in 100..104 {
            replica.propose(1, put(push(repository, m, &[], &[1])));
        }
    }
    replica.propose(1, delete_manifest("a", 100));
    for (prefix, expected) in [("a", 7), ("a/b", 4), ("*", 15), ("b", 0)] {
        let (view, prefix) = (replica.view(), prefix.parse().unwrap());
        let mut cursor = None;
        let mut found = view.manifests_page(&prefix, &mut cursor, 2).unwrap();
        while cursor.is_some() {
            found.extend(view.manifests_page(&prefix, &mut cursor, 2).unwrap());
        }
        assert_eq!(found.len(), expected, "{prefix}");
    }
}

/// Returns a push of a scan report on manifest 100 of `a`. Any client can copy its annotation.
fn report(m: u8, actor: &str, internal: bool) -> Body {
    put(pb::PutManifest {
        subject: digest(100).to_string(),
        annotations_json: r#"{"roadstead.scanner":"one"}"#.to_owned(),
        actor: actor.to_owned(),
        pushed_at_ms: u64::from(m),
        internal,
        ..push("a", m, &[], &[2])
    })
}

fn event_count(replica: &Replica) -> usize {
    replica.view().event_range().unwrap().count()
}

/// Deletes a manifest of `a`. Returns whether that created an event, and whether the manifest is
/// now in the recycle bin.
fn delete_effects(replica: &mut Replica, m: u8) -> (bool, bool) {
    let before = event_count(replica);
    replica.propose_ok(delete_manifest("a", m));
    let is_binned = replica.view().is_binned(&name("a"), &digest(m)).unwrap();
    (event_count(replica) > before, is_binned)
}

#[test]
fn only_the_registrys_own_reports_are_deleted_silently() {
    let mut replica = with_scanners(13);
    replica.propose_ok(webhook("ci"));
    replica.propose(1, report(101, "local", true));
    let repository = replica.view().repository(&name("a")).unwrap().unwrap();
    assert_eq!((repository.pushed_at_ms, event_count(&replica)), (0, 0));
    let plan = replica
        .view()
        .plan_delete(&name("a"), &Scope::Manifest(digest(100)));
    assert!(!plan.unwrap().unwrap().is_permanent);
    assert_eq!(delete_effects(&mut replica, 101), (false, false));

    for pushes in [&[false][..], &[true, false], &[false, true]] {
        for internal in pushes {
            replica.propose(1, report(102, "local", *internal));
        }
        assert_eq!(
            delete_effects(&mut replica, 102),
            (true, true),
            "{pushes:?}"
        );
    }
}

#[test]
fn only_a_scan_deletes_a_report_during_a_freeze() {
    let mut replica = with_scanners(16);
    replica.propose(1, report(101, "local", true));
    let plan = |replica: &Replica| {
        replica
            .view()
            .plan_delete(&name("a"), &Scope::Manifest(digest(101)))
            .unwrap()
    };
    let deletion = plan(&replica).unwrap().commands("local", 0).remove(0);
    replica.propose_ok(Body::SetFrozen(pb::SetFrozen {
        prefix: "a".into(),
        is_frozen: true,
    }));
    assert_eq!(plan(&replica).unwrap_err().label(), "frozen");
    replica.propose_ok(deletion);
}

#[test]
fn reports_of_version_12_become_internal_when_the_upgrade_is_finalized() {
    let mut replica = with_scanners(12);
    replica.propose_ok(webhook("ci"));
    for (m, actor) in [(101, "local"), (102, "local"), (103, "alice")] {
        replica.propose(1, report(m, actor, false));
    }
    assert_eq!(delete_effects(&mut replica, 101), (true, true));
    let mut raise = replica.next_command(1, Body::RaiseVersion(pb::RaiseVersion { to: 13 }));
    raise.version = 13;
    replica.command(raise);
    assert_eq!(delete_effects(&mut replica, 102), (false, false));
    assert_eq!(delete_effects(&mut replica, 103), (true, true));
}

#[test]
fn cache_eviction_sends_no_events() {
    let mut replica = Replica::new();
    replica.propose_ok(webhook("ci"));
    let cached = pb::PutManifest {
        fetched: true,
        pushed_at_ms: 1,
        ..push("hub/app", 100, &["v1"], &[1])
    };
    replica.propose(1, put(cached));
    let (view, repository) = (replica.view(), name("hub/app"));
    let plan = view.plan_delete(&repository, &Scope::Eviction(digest(100)));
    for command in plan.unwrap().unwrap().commands("roadstead", 2) {
        replica.propose_ok(command);
    }
    assert!(!view.has_manifest(&repository, &digest(100)).unwrap());
    assert_eq!(event_count(&replica), 0);
}

fn inspected(m: u8) -> Body {
    Body::NoteInspection(pb::NoteInspection {
        digest: digest(m).to_string(),
        config_has_rootfs: true,
        has_archive_layer: false,
    })
}

#[test]
fn an_inspection_and_a_scan_summary_do_not_replace_each_other() {
    let mut replica = Replica::new();
    replica.propose_ok(put(push("a", 100, &["v1"], &[1])));
    replica.propose_ok(add_scanner("trivy", "*"));
    replica.propose_ok(scan(100, "trivy", Some(Severity::High)));
    assert!(replica.view().inspection(&digest(100)).unwrap().is_none());
    replica.propose_ok(inspected(100));
    check(&replica);
    assert!(replica.view().inspection(&digest(100)).unwrap().is_some());
}

/// Generates signer, scanner and scan result commands.
pub fn any_body() -> impl Strategy<Value = Body> {
    let key = select(vec!["one", "two", "three"]);
    prop_oneof![
        (100u8..104, key).prop_map(|(m, key)| signed(m, &[key])),
        (100u8..104).prop_map(|m| scanned(m, "trivy")),
        (100u8..104).prop_map(inspected),
        select(vec!["*", "a"]).prop_map(|prefix| add_scanner("trivy", prefix)),
        (100u8..104, select(vec![None, Some(Severity::High)]))
            .prop_map(|(m, severity)| scan(m, "trivy", severity)),
    ]
}

/// Asserts that scan results exist only for stored manifests, and that summaries match them.
pub fn check(replica: &Replica) {
    let prefix = keys::SCAN_RESULTS.prefix();
    let records = replica.tree.prefix_page(prefix, None, usize::MAX).unwrap();
    for (key, _) in records {
        let (image, _) = keys::take_digest(&key[prefix.len()..]).unwrap();
        let manifest = replica.tree.get(&keys::manifest(&image)).unwrap();
        assert!(manifest.is_some(), "{image}");
    }
    let prefix = keys::SCAN_SUMMARIES.prefix();
    for (key, summary) in replica.tree.prefix_page(prefix, None, usize::MAX).unwrap() {
        let (image, _) = keys::take_digest(&key[prefix.len()..]).unwrap();
        let stored = replica.tree.get(&keys::scan_results(&image)).unwrap();
        let record: pb::VerdictRecord = decode("record", &stored.unwrap()).unwrap();
        assert_eq!(summary, summarize(&record), "{image}");
    }
}
