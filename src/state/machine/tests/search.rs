//! Tests of the image search. Manifests are identified by numbers from 100.

use pb::command::Body;
use proptest::prelude::{any, proptest};
use serde_json::json;

use crate::model::access::{Pattern, Principal, Who};
use crate::model::scanner::findings;
use crate::state::machine::tests::accounts::put_user;
use crate::state::machine::tests::operations::fetched;
use crate::state::machine::tests::policies::set;
use crate::state::machine::tests::replica::*;
use crate::state::query::{ManifestLocation, SearchPage, SearchQuery};

fn query() -> SearchQuery {
    SearchQuery {
        repositories: Pattern::All,
        name: None,
        layer: None,
        vulnerability: None,
        after: None,
        limit: 1000,
        max_examined: 10_000,
    }
}

fn by_layer(blob: u8) -> SearchQuery {
    let layer = Some(digest(blob));
    SearchQuery { layer, ..query() }
}

fn by_vulnerability(id: &str) -> SearchQuery {
    SearchQuery {
        vulnerability: Some(id.to_owned()),
        ..query()
    }
}

fn pages(replica: &Replica, principal: &Principal, mut query: SearchQuery) -> Vec<SearchPage> {
    let mut pages = Vec::new();
    loop {
        let page = replica.view().search(&query, principal, 1).unwrap();
        assert!(page.matches.len() <= query.limit);
        let cursor = page.last.as_ref().map(ManifestLocation::to_string);
        query.after = cursor.map(|cursor| cursor.parse().unwrap());
        pages.push(page);
        if query.after.is_none() {
            return pages;
        }
    }
}

/// Returns each match as `REPOSITORY NUMBER`, followed by `bin` and its exposure, in text order.
fn describe(pages: &[SearchPage]) -> Vec<String> {
    let numbers: BTreeMap<Digest, u8> = (0..=u8::MAX).map(|m| (digest(m), m)).collect();
    let mut found = Vec::new();
    for (location, exposure) in pages.iter().flat_map(|page| &page.matches) {
        let bin = if location.in_recycle_bin { " bin" } else { "" };
        let exposure = exposure.map_or(String::new(), |exposure| format!(" {exposure:?}"));
        let m = numbers[&location.digest];
        found.push(format!("{} {m}{bin}{exposure}", location.repository));
    }
    found.sort();
    found
}

fn find(replica: &Replica, query: SearchQuery) -> Vec<String> {
    describe(&pages(replica, &Principal::new(Who::Local), query))
}

fn add_scanner(replica: &mut Replica, name: &str, prefix: &str) {
    replica.propose_ok(Body::PutScanner(pb::PutScanner {
        name: name.to_owned(),
        scanner: Some(pb::ScannerRecord {
            url: "http://adapter".to_owned(),
            registry: "http://registry".to_owned(),
            prefix: prefix.to_owned(),
            ..Default::default()
        }),
    }));
}

/// Returns the result of a scan at time `m` that found `CVE-N` for each of `ids`.
fn result(m: u8, scanner: &str, ids: impl IntoIterator<Item = usize>) -> pb::FindingsRecord {
    let entry = |n: usize| json!({"id": format!("CVE-{n}"), "severity": "High"});
    let entries: Vec<_> = ids.into_iter().map(entry).collect();
    let report = json!({"vulnerabilities": entries}).to_string();
    findings(report.as_bytes(), scanner, "", m.into()).unwrap()
}

/// Records a scan that found `ids`, or a failed scan for `None`.
fn scan(replica: &mut Replica, m: u8, scanner: &str, ids: Option<Vec<usize>>) {
    replica.propose_ok(Body::NoteScan(pb::NoteScan {
        digest: digest(m).to_string(),
        scan: Some(pb::ScanRecord {
            scanner: scanner.to_owned(),
            failure: ids.is_none().then(pb::ScanFailure::default),
            findings: ids.map(|ids| result(m, scanner, ids)),
            adapter: 0,
        }),
    }));
}

#[test]
fn layer_search_includes_untagged_deleted_and_incomplete_images() {
    let mut replica = Replica::new();
    replica.propose_ok(put(push("a", 100, &["v1"], &[1, 2])));
    replica.propose_ok(put(push("a", 101, &[], &[1])));
    replica.propose_ok(put(push("a", 102, &["v2"], &[2])));
    replica.propose_ok(put(push("gone", 103, &["v1"], &[1])));
    replica.propose_ok(delete_manifest("gone", 103));
    replica.propose_ok(fetched(pb::PutManifest {
        absent: vec![digest(1).to_string()],
        ..push("cache", 104, &["v1"], &[1])
    }));
    let expected = ["a 100", "a 101", "cache 104", "gone 103 bin"];
    assert_eq!(find(&replica, by_layer(1)), expected);
    assert!(find(&replica, by_layer(3)).is_empty());

    let by_name = |text: &str| {
        let name = Some(text.to_owned());
        find(&replica, SearchQuery { name, ..query() })
    };
    let layer = digest(1).to_string();
    for text in [
        &layer[..],
        &layer[7..],
        &layer[..19],
        &layer[7..19],
        &layer[7..20],
    ] {
        assert_eq!(by_name(text), expected, "{text}");
    }
    assert_eq!(by_name(&format!("gone@{layer}")), ["gone 103 bin"]);
    assert_eq!(by_name("gone:v1"), ["gone 103 bin"]);
    assert_eq!(by_name("v1"), ["a 100", "cache 104", "gone 103 bin"]);
    assert!(by_name("gone:v2").is_empty());
    let other_algorithm = format!("sha512:{}", &layer[7..]);
    let too_long = format!("{layer}0");
    for text in [
        &layer[..18],
        &layer[7..18],
        &other_algorithm[..],
        &too_long[..],
    ] {
        assert!(by_name(text).is_empty(), "{text}");
    }
}

#[test]
fn layer_search_examines_only_the_matches() {
    let mut replica = Replica::new();
    for manifest in 10..250 {
        let layer = if manifest % 100 == 0 { 1 } else { 2 };
        replica.propose_ok(put(push("a", manifest, &[], &[layer])));
    }
    let query = SearchQuery {
        max_examined: 3,
        ..by_layer(1)
    };
    let pages = pages(&replica, &Principal::new(Who::Everyone), query);
    assert_eq!(pages.len(), 1);
    assert_eq!(describe(&pages), ["a 100", "a 200"]);
}

#[test]
fn name_search_follows_tags_through_nested_indexes() {
    let mut replica = Replica::new();
    replica.propose_ok(put(push("shop/web", 100, &[], &[1])));
    replica.propose_ok(put(push("shop/web", 101, &["old"], &[1])));
    replica.propose_ok(put(index("shop/web", 110, &[], &[100])));
    replica.propose_ok(put(index("shop/web", 111, &["V1.0"], &[110])));
    replica.propose_ok(put(push("other", 100, &["latest"], &[1])));
    let by_name = |text: &str, layer: Option<u8>| {
        let query = SearchQuery {
            name: Some(text.to_owned()),
            layer: layer.map(digest),
            ..query()
        };
        find(&replica, query)
    };
    assert_eq!(by_name("p/w", None).len(), 4);
    let release = ["shop/web 100", "shop/web 110", "shop/web 111"];
    assert_eq!(by_name("web:v1", None), release);
    assert_eq!(by_name("v1.0", Some(1)), ["shop/web 100"]);
    let pinned = digest(111).to_string();
    assert_eq!(by_name(&pinned, None), release);
    assert_eq!(
        by_name(&format!("web:v0@{pinned}"), Some(1)),
        ["shop/web 100"]
    );
    assert!(by_name(&format!("other@{pinned}"), None).is_empty());
    let start = &digest(101).to_string()[..19];
    assert_eq!(by_name(start, None), ["shop/web 101"]);
    assert_eq!(by_name(&start[7..], None), ["shop/web 101"]);
    assert_eq!(by_name(&pinned[7..], None), release);
    assert!(by_name(&start[7..18], None).is_empty());
    let shared = digest(100);
    assert_eq!(by_name(&shared.to_string(), None).len(), 2);
    assert_eq!(by_name(&format!("other@{shared}"), None), ["other 100"]);
    assert!(by_name("other:v1", None).is_empty());
}

#[test]
fn vulnerability_search_reports_every_image_that_is_not_known_to_be_clear() {
    let mut replica = Replica::new();
    add_scanner(&mut replica, "trivy", "a");
    for m in 100..=107 {
        replica.propose_ok(put(push("a", m, &[], &[1])));
    }
    replica.propose_ok(put(push("uncovered", 100, &[], &[1])));
    scan(&mut replica, 100, "trivy", Some(vec![1, 999]));
    assert!(
        replica
            .tree
            .get(&keys::scan_summary(&digest(100)))
            .unwrap()
            .is_some()
    );
    scan(&mut replica, 101, "trivy", Some(vec![99, 9990]));
    scan(&mut replica, 102, "trivy", Some((700..1000).collect()));
    // Grouped findings are complete, although fewer are listed than counted.
    scan(&mut replica, 103, "trivy", Some(vec![1; 300]));
    scan(&mut replica, 104, "trivy", Some(vec![]));
    scan(&mut replica, 104, "trivy", None);
    scan(&mut replica, 105, "trivy", Some(vec![999]));
    scan(&mut replica, 105, "trivy", None);
    replica.propose_ok(delete_manifest("a", 105));
    replica.propose_ok(Body::NoteVerdict(pb::NoteVerdict {
        digest: digest(106).to_string(),
        signers: Vec::new(),
        findings: Some(result(106, "trivy", [999])),
    }));
    let bytes = Bytes::from_static(br#"{"schemaVersion":2,"manifests":[]}"#);
    replica.propose_ok(put(pb::PutManifest {
        digest: Digest::of(Algorithm::Sha256, &bytes).to_string(),
        bytes,
        ..index("a", 0, &["index"], &[])
    }));
    let admin = Principal::new(Who::Local);
    let found = pages(&replica, &admin, by_vulnerability("cve-999"));
    let expected = [
        "a 100 Affected",
        "a 102 Truncated",
        "a 104 ScanFailed",
        "a 105 bin Affected",
        "a 106 Affected",
        "a 107 NotScanned",
        "uncovered 100 NotScanned",
    ];
    assert_eq!(describe(&found), expected);
    assert_eq!(found[0].oldest_scan_at_ms, Some(101));

    add_scanner(&mut replica, "grype", "a");
    scan(&mut replica, 103, "grype", Some(vec![999]));
    let found = find(&replica, by_vulnerability("CVE-999"));
    for line in ["a 100 Affected", "a 101 NotScanned", "a 103 Affected"] {
        assert!(found.iter().any(|other| other == line), "{found:?}");
    }
}

#[test]
fn oldest_scan_time_ignores_the_recycle_bin() {
    let mut replica = Replica::new();
    add_scanner(&mut replica, "trivy", "*");
    for m in [100, 101] {
        replica.propose_ok(put(push("a", m, &[], &[1])));
        scan(&mut replica, m, "trivy", Some(vec![]));
    }
    replica.propose_ok(delete_manifest("a", 100));
    let admin = Principal::new(Who::Local);
    let found = pages(&replica, &admin, by_vulnerability("CVE-1"));
    assert_eq!(found[0].oldest_scan_at_ms, Some(101));
}

#[test]
fn vulnerability_search_reads_results_that_have_no_summary() {
    let mut replica = Replica::with_version(12);
    add_scanner(&mut replica, "trivy", "*");
    for m in [100, 101] {
        replica.propose_ok(put(push("a", m, &[], &[1])));
        replica.propose_ok(Body::NoteVerdict(pb::NoteVerdict {
            digest: digest(m).to_string(),
            signers: Vec::new(),
            findings: Some(result(m, "trivy", [usize::from(m)])),
        }));
    }
    let summary = replica.tree.get(&keys::scan_summary(&digest(100)));
    assert_eq!(summary.unwrap(), None, "version 12 has no such key");
    let found = find(&replica, by_vulnerability("CVE-100"));
    assert_eq!(found, ["a 100 Affected"]);
}

#[test]
fn pages_do_not_depend_on_repositories_that_the_caller_may_not_read() {
    let mut replica = Replica::new();
    replica.propose_ok(put_user("ann", &["team/*:pull", "team/x:pull", "one:pull"]));
    for (prefix, public) in [("open", true), ("open/hush", false)] {
        let record = pb::PolicyRecord {
            public: Some(public),
            ..Default::default()
        };
        replica.propose_ok(set(prefix, record));
    }
    let account = replica.view().account(&"ann".parse().unwrap());
    let account = account.unwrap().unwrap();
    let credential = account.credentials(1).remove(0);
    let name = account.name;
    let ann = Principal::new(Who::Account { name, credential });
    let populate = |replica: &mut Replica, repositories: &[&str]| {
        for repository in repositories {
            replica.propose_ok(put(push(repository, 100, &["v1"], &[1])));
            replica.propose_ok(put(push(repository, 101, &["v2"], &[2])));
            replica.propose_ok(put(push(repository, 102, &[], &[1])));
            replica.propose_ok(delete_manifest(repository, 102));
        }
    };
    let search = |replica: &Replica, repositories: &str| {
        let query = SearchQuery {
            repositories: repositories.parse().unwrap(),
            limit: 1,
            max_examined: 2,
            ..by_layer(1)
        };
        pages(replica, &ann, query)
    };
    populate(&mut replica, &["one", "open/z", "team", "team/x"]);
    let before = search(&replica, "*");
    assert_eq!(describe(&before).len(), 8);
    let hidden = ["a", "one/hush", "open/hush", "team-b", "teams", "z"];
    populate(&mut replica, &hidden);
    assert_eq!(search(&replica, "*"), before);
    let nested = describe(&search(&replica, "team/x/*"));
    assert_eq!(nested, ["team/x 100", "team/x 102 bin"]);
    assert_eq!(search(&replica, "open/hush/*"), [SearchPage::default()]);
}

#[test]
fn search_is_complete_for_any_page_and_batch_size() {
    let mut replica = Replica::new();
    add_scanner(&mut replica, "trivy", "*");
    let mut expected = Vec::new();
    for m in 100..=u8::MAX {
        for repository in ["a", "a-b", "a/b", "b", "c", "d", "e"] {
            replica.propose_ok(put(push(repository, m, &[], &[1 + m % 2])));
            match (m % 2, m % 5) {
                (0, 0) => expected.push(format!("{repository} {m} Affected")),
                (0, 1) => expected.push(format!("{repository} {m} NotScanned")),
                _ => {}
            }
        }
        if m % 5 != 1 {
            scan(&mut replica, m, "trivy", Some(vec![usize::from(m % 5)]));
        }
    }
    expected.sort();
    for (limit, max_examined) in [(1000, 10_000), (100, 300), (7, 50), (1000, 1), (1, 3)] {
        let query = SearchQuery {
            layer: Some(digest(1)),
            limit,
            max_examined,
            ..by_vulnerability("CVE-0")
        };
        assert_eq!(find(&replica, query), expected, "{limit} {max_examined}");
    }
}

proptest! {
    #[test]
    fn accepted_cursors_round_trip(name in "[ab/_@]{0,5}(/_bin){0,2}", m in any::<u8>()) {
        let text = format!("{name}@{}", digest(m));
        if let Ok(location) = text.parse::<ManifestLocation>() {
            assert_eq!(location.to_string(), text);
        }
    }
}
