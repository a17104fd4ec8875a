//! Benchmarks the image search on one node with 100,000 scanned images, or `ROADSTEAD_ROUNDS`.
//!
//! The images are spread over ten prefixes. Each has its own scanner, because one scanner works on
//! only four existing images at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use reqwest::Method;
use roadstead::util::tasks::Tasks;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::catalog::Catalog;
use crate::connection::Endpoint;
use crate::harness::admin::{call, expect_ok, token};
use crate::harness::client::{Client, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::rounds;
use crate::harness::wait::eventually;
use crate::load::Until;
use crate::report::Row;
use crate::{Testbed, median, registry, seconds};

const PREFIXES: usize = 10;
const FINDINGS: usize = 150;
const SAMPLES: usize = 3;
const SCAN_TIMEOUT: Duration = Duration::from_secs(3600);
/// Found in every image.
const COMMON_CVE: &str = "CVE-2026-10000";
/// Found in one of 256 images.
const RARE_CVE: &str = "CVE-2026-20000";
const ABSENT_CVE: &str = "CVE-2026-30000";

/// How many images a search finds.
#[derive(PartialEq)]
enum Matches {
    None,
    Few,
    All,
}

fn report(has_rare: bool) -> String {
    let ids = (1..FINDINGS).map(|n| format!("CVE-2026-{}", 10_000 + n));
    let ids = ids.chain([COMMON_CVE.to_owned()]);
    let ids = ids.chain(has_rare.then(|| RARE_CVE.to_owned()));
    let finding = |id: String| {
        json!({"id": id, "package": "libssl3", "version": "3.0.11-1", "fix_version": "3.0.13-1",
            "severity": "High"})
    };
    json!({"vulnerabilities": ids.map(finding).collect::<Vec<_>>()}).to_string()
}

/// Starts a scanner adapter that responds immediately, and returns its URL. `served` counts its
/// reports.
async fn start_adapter(served: Arc<AtomicUsize>) -> String {
    let metadata = || async {
        Json(
            json!({"scanner": {"name": "Bench", "version": "1"}, "capabilities": [], "properties": {}}),
        )
    };
    let scan = |body: String| async move {
        let id = if body.contains("sha256:00") {
            "rare"
        } else {
            "common"
        };
        (StatusCode::ACCEPTED, Json(json!({"id": id})))
    };
    let reports = Arc::new([report(false), report(true)]);
    let fetch = move |Path(id): Path<String>| {
        served.fetch_add(1, Ordering::Relaxed);
        std::future::ready(reports[usize::from(id == "rare")].clone())
    };
    let routes = Router::new()
        .route("/api/v1/metadata", get(metadata))
        .route("/api/v1/scan", post(scan))
        .route("/api/v1/scan/{id}/report", get(fetch));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    Tasks::new().spawn(async move {
        let _ = axum::serve(listener, routes).await;
    });
    url
}

async fn scan_all(admin: &Client, operator: &Client, images: usize) {
    let served = Arc::new(AtomicUsize::new(0));
    let url = start_adapter(Arc::clone(&served)).await;
    for n in 0..PREFIXES {
        let scanner = json!({"url": url, "prefix": format!("bench/team{n}")});
        let path = format!("/api/v1/scanners/team{n}");
        expect_ok(call(admin, Method::PUT, &path, &scanner).await);
    }
    let absent = format!("cve={ABSENT_CVE}");
    eventually("every image is scanned", SCAN_TIMEOUT, || async {
        let is_served = served.load(Ordering::Relaxed) >= images;
        (is_served && count(operator, &absent, true).await == 0).then_some(())
    })
    .await;
}

/// Returns the number of results on the first page of a search, or on all of its pages.
async fn count(client: &Client, query: &str, has_all_pages: bool) -> usize {
    let first = format!("/api/v1/search?{query}");
    let (mut path, mut found) = (first.clone(), 0);
    loop {
        let page = expect_ok(call(client, Method::GET, &path, &Value::Null).await);
        found += page["images"].as_array().expect("a list").len();
        match page["last"].as_str() {
            Some(last) if has_all_pages => path = format!("{first}&last={last}"),
            _ => return found,
        }
    }
}

pub fn search(bed: &Testbed) {
    let images = rounds(100_000);
    let binary = bed.binary.clone();
    let cluster = bed.run(Cluster::start_with_accounts_and_binary(binary, 1, &[]));
    let admin = cluster.client(0);
    let secret = bed.run(token(&admin, "operator", &["*:pull,push"]));
    let operator = admin.logged_in("operator", &secret);
    let team_secret = bed.run(token(&admin, "team", &["bench/team0/*:pull"]));
    let team = admin.logged_in("team", &team_secret);
    let endpoint = Endpoint {
        token: Some(secret),
        ..Endpoint::from(registry(&cluster, 0))
    };
    let catalog = Catalog::new(100, 1000).with_prefixes(PREFIXES);
    catalog.push_blobs(&endpoint);
    let rate = catalog.push_manifests(&endpoint, 0, Until::Count(images));
    eprintln!("  pushed {images} images at {rate:.0}/s");
    let elapsed = seconds(|| bed.run(scan_all(&admin, &operator, images)));
    eprintln!("  scanned them in {elapsed:.0} s, with {FINDINGS} findings each");

    let blobs = catalog.image(0).blobs;
    let (config, layer, absent) = (&blobs[0].0, &blobs[1].0, sha256(b"absent"));
    let searches = [
        ("name", Matches::None, "name=absent".to_owned()),
        ("name", Matches::Few, "name=app0:v0".to_owned()),
        ("name", Matches::All, "name=:v".to_owned()),
        ("layer", Matches::None, format!("layer={absent}")),
        ("layer", Matches::Few, format!("layer={layer}")),
        ("layer", Matches::All, format!("layer={config}")),
        ("CVE", Matches::None, format!("cve={ABSENT_CVE}")),
        ("CVE", Matches::Few, format!("cve={RARE_CVE}")),
        ("CVE", Matches::All, format!("cve={COMMON_CVE}")),
    ];
    for (scope, client) in [("all prefixes", &operator), ("one prefix", &team)] {
        for (criterion, matches, query) in &searches {
            let (kind, has_all_pages) = match matches {
                Matches::None => ("no match", true),
                Matches::Few => ("few matches", true),
                Matches::All => ("every image matches, first page", false),
            };
            let mut found = 0;
            let sample =
                |_: usize| 1e3 * seconds(|| found = bed.run(count(client, query, has_all_pages)));
            let samples: Vec<f64> = (0..SAMPLES).map(sample).collect();
            // In a small catalog, no image may have the rare vulnerability.
            if *matches != Matches::Few {
                assert_eq!(found == 0, *matches == Matches::None, "{query}: {found}");
            }
            let note = format!("{found} results, first run {:.0} ms", samples[0]);
            let label = format!("{images} images, {scope}: search by {criterion}, {kind}");
            let row = Row::new(label, median(samples), "ms").note(note);
            bed.report(row);
        }
    }
    let query = format!("cve={COMMON_CVE}");
    let elapsed = seconds(|| assert_eq!(bed.run(count(&operator, &query, true)), images));
    let label = format!("{images} images: search by CVE, every image matches, all pages");
    bed.report(Row::new(label, elapsed, "s"));
}
