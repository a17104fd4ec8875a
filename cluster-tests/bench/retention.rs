//! Benchmarks tag retention: the time to compute a plan, the effect of a run on pushes, and the
//! cost of reports of images in use.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::harness::admin::{call, expect_ok};
use crate::harness::client::{Image, sha256};
use crate::load::{Until, WRITERS, run_clients};
use crate::report::Row;
use crate::{Testbed, measure_interleaved, median, registry, seconds};

const TAGS: usize = 100_000;
const RULES: u64 = 50;
const REPOSITORY: &str = "bench/manifests";
const ROUND_DURATION: Duration = Duration::from_secs(5);
/// The number of tags that one request deletes.
const BATCH_SIZE: usize = 1000;
const REPORTS: usize = 100;
const IMAGES_PER_REPORT: usize = 5000;

/// Returns retention rules of every kind for various tag prefixes. They leave some tags unmatched.
fn rules() -> String {
    let kinds = ["newest=100", "highest=100", "pushed=30d", "pulled=30d"];
    let rule = |n: u64| match n % 5 {
        0 => format!("w{n}*"),
        kind => format!("v{}*:{}", n % 4 + 1, kinds[kind as usize - 1]),
    };
    let rules: Vec<String> = (1..RULES).map(rule).collect();
    format!("v10*:newest=10,{}", rules.join(","))
}

/// Pushes variants of `image` with the tags `v0`, `v1` and so on. Returns the pushes per second.
fn write_many(address: SocketAddr, image: &Image, until: Until) -> f64 {
    run_clients(&address.into(), WRITERS, until, |connection, n| {
        let manifest = image.annotated("number", &n.to_string());
        connection.put_manifest(REPOSITORY, &format!("v{n}"), &manifest);
    })
}

pub fn retention_rules(bed: &Testbed) {
    let cluster = bed.cluster(1);
    let (address, client) = (registry(&cluster, 0), cluster.client(0));
    let image = Image::small("rules");
    Connection::new(address).push(REPOSITORY, "v", &image);
    write_many(address, &image, Until::Count(TAGS));
    let call_api = |method: Method, path: &str, body: Option<Value>| -> Value {
        let request = client.request(method, path);
        let request = match body {
            Some(body) => request.json(&body),
            None => request,
        };
        bed.run(async {
            let response = request.send().await.expect("a response");
            assert!(response.status().is_success(), "{}", response.status());
            response.json().await.unwrap_or_default()
        })
    };
    let keep = rules();
    let policy = json!({"keep": keep, "bin": "none"});
    call_api(Method::PUT, "/api/v1/policies/bench", Some(policy));
    let mut plan = Value::Null;
    let elapsed = seconds(|| plan = call_api(Method::GET, "/api/v1/retention/bench", None));

    let to_deletion = |tag: &Value| {
        let field = |name: &str| tag[name].clone();
        json!({"tag": field("tag"), "index": field("index"), "pulled_at_ms": field("pulled_at_ms")})
    };
    let tags = plan["repositories"][0]["tags"].as_array().expect("tags");
    let expired = tags.iter().filter(|tag| tag["rule"].is_null());
    let expired: Vec<Value> = expired.map(to_deletion).collect();
    let (total, expiring) = (tags.len(), expired.len());
    let note = format!("{RULES} rules, {expiring} of {total} tags expired");
    let row = Row::new("Retention plan", elapsed, "s").note(note);
    bed.report(row);
    let mut batches = expired.chunks(BATCH_SIZE);
    let path = format!("/api/v1/retention/{REPOSITORY}");
    let [baseline_rate, rate_during_run]: [f64; 2] = measure_interleaved(5, |round, variant| {
        let is_finished = AtomicBool::new(false);
        let image = Image::small(&format!("round {round} {variant}"));
        Connection::new(address).push(REPOSITORY, "w", &image);
        std::thread::scope(|scope| {
            if variant == 1 {
                scope.spawn(|| {
                    while !is_finished.load(Ordering::Relaxed) {
                        let tags = batches.next().expect("enough expired tags");
                        let run = json!({"keep": keep, "tags": tags});
                        call_api(Method::POST, &path, Some(run));
                    }
                });
            }
            let rate = write_many(address, &image, Until::Elapsed(ROUND_DURATION));
            is_finished.store(true, Ordering::Relaxed);
            rate
        })
    });
    let row = Row::new("Manifest pushes during retention", rate_during_run, "/s");
    let row = row.baseline("no retention", baseline_rate);
    bed.report(row);
}

/// Compares two registries with the same tags, one of which has the reports of many clusters. Each
/// cluster lists an image by tag and by digest, and the clusters together use half of the images.
pub fn in_use_reports(bed: &Testbed) {
    let (clusters, image) = ([bed.cluster(1), bed.cluster(1)], Image::small("in use"));
    let addresses = [0, 1].map(|variant| registry(&clusters[variant], 0));
    let call_api = |variant: usize, method: Method, path: &str, body: Value| {
        expect_ok(bed.run(call(&clusters[variant].client(0), method, path, &body)))
    };
    for (variant, address) in addresses.into_iter().enumerate() {
        Connection::new(address).push(REPOSITORY, "v", &image);
        write_many(address, &image, Until::Count(TAGS));
        call_api(
            variant,
            Method::PUT,
            "/api/v1/policies/bench",
            json!({"keep": rules()}),
        );
    }
    let report = |cluster: usize| {
        let numbers = (0..IMAGES_PER_REPORT).map(|n| 2 * (cluster * 500 + n) % TAGS);
        let images = numbers.flat_map(|n| {
            let digest = sha256(&image.annotated("number", &n.to_string()));
            [
                format!("{REPOSITORY}:v{n}"),
                format!("{REPOSITORY}@{digest}"),
            ]
        });
        let body = json!({"images": Vec::from_iter(images)});
        seconds(|| {
            drop(call_api(
                1,
                Method::PUT,
                &format!("/api/v1/in-use/c{cluster}"),
                body,
            ))
        })
    };
    let note = format!("{REPORTS} clusters with {IMAGES_PER_REPORT} images each");
    for label in ["First report", "Unchanged report"] {
        bed.report(Row::new(label, median((0..REPORTS).map(report).collect()), "s").note(&note));
    }
    let [baseline, elapsed] = measure_interleaved(9, |_, variant| {
        seconds(|| {
            drop(call_api(
                variant,
                Method::GET,
                "/api/v1/retention/bench",
                Value::Null,
            ))
        })
    });
    let row = Row::new("Retention plan with reports", elapsed, "s").note(&note);
    bed.report(row.baseline("no reports", baseline));
    let [baseline, rate] = measure_interleaved(7, |round, variant| {
        let image = Image::small(&format!("round {round}"));
        Connection::new(addresses[variant]).push(REPOSITORY, "w", &image);
        write_many(addresses[variant], &image, Until::Elapsed(ROUND_DURATION))
    });
    let row = Row::new("Manifest pushes with reports", rate, "/s").note(&note);
    bed.report(row.baseline("no reports", baseline));
}
