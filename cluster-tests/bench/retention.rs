//! Benchmarks tag retention: the time to compute a plan, and the effect of a run on pushes.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::harness::client::Image;
use crate::load::{Until, WRITERS, run_clients};
use crate::report::Row;
use crate::{Testbed, measure_interleaved, registry, seconds};

const TAGS: usize = 100_000;
const RULES: u64 = 50;
const REPOSITORY: &str = "bench/manifests";
const ROUND_DURATION: Duration = Duration::from_secs(5);
/// The number of tags that one request deletes.
const BATCH_SIZE: usize = 1000;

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
    bed.report(row.at_most(2.0));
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
    bed.report(row.target_ratio(0.9, "no retention"));
}
