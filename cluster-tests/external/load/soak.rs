//! Runs a mixed workload whose live data stays constant, and checks that no resource of a node keeps growing.
//!
//! Retention, the recycle bin and garbage collection run on shortened timers, so that each completes
//! many cycles. Snapshots complete only a few, because the log must first grow by the size of the last one.
//!
//! The bounded tables and caches are small, so that they are full within the first 2,000 pushes. At
//! their real sizes, they would grow for hours, which would look like a leak or hide one.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::task::TaskTracker;

use crate::harness::admin::{call, expect_ok, put_policy, token};
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::mock_upstream::MockUpstream;
use crate::harness::rounds;

const REGIONS: usize = 3;
const REPOSITORIES: u64 = 8;
const PUSH_INTERVAL: Duration = Duration::from_millis(250);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const OVERRIDES: &[(&str, &str)] = &[
    ("ROADSTEAD_META__CACHE_MIB", "8"),
    ("ROADSTEAD_TEST__DAY", "20000"),
    ("ROADSTEAD_TEST__GC_GRACE", "20"),
    ("ROADSTEAD_TEST__GC_EVERY", "10000"),
    ("ROADSTEAD_TEST__PULL_RECORDS", "2000"),
    ("ROADSTEAD_TEST__RECEIPT_TTL", "20"),
    ("ROADSTEAD_TEST__SNAPSHOT_ENTRIES", "2000"),
    ("ROADSTEAD_TEST__TABLE_ENTRIES", "500"),
];
/// The pushes that fill every table that [`OVERRIDES`] limits.
const PUSHES_TO_FILL_TABLES: u64 = 2000;
/// The factor by which the peak of the last third of the run may exceed that of the middle third.
/// A resource that grows steadily from zero reaches 1.5.
const MAX_GROWTH: f64 = 1.05;
/// Each resource, with the absolute growth that counts as noise.
const RESOURCES: [(&str, f64); 6] = [
    ("memory (MiB)", 8.0),
    ("open files", 16.0),
    ("threads", 16.0),
    ("blob files", 100.0),
    ("metadata (MiB)", 64.0),
    // Measured separately, because the log and the journal rise and fall by more than this grows.
    ("metadata index (MiB)", 8.0),
];

/// Returns the number of files under `dir`, and their size in MiB.
fn files_under(dir: &Path) -> (f64, f64) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.fold((0.0, 0.0), |(count, size), entry| {
        let (more, larger) = match entry.metadata() {
            Ok(it) if it.is_dir() => files_under(&entry.path()),
            Ok(it) => (1.0, it.len() as f64 / f64::from(1 << 20)),
            // The node has deleted the file meanwhile.
            Err(_) => (0.0, 0.0),
        };
        (count + more, size + larger)
    })
}

/// Measures the [`RESOURCES`] of region `i`.
fn sample(cluster: &Cluster, i: usize) -> [f64; 6] {
    let process = format!("/proc/{}", cluster.pid(i));
    let status = std::fs::read_to_string(format!("{process}/status")).unwrap();
    let field = |name: &str| -> f64 {
        let value = status.lines().find_map(|line| line.strip_prefix(name));
        value
            .unwrap()
            .trim()
            .trim_end_matches(" kB")
            .parse()
            .unwrap()
    };
    let index = std::fs::metadata(cluster.data_dir(i).join("meta/db")).unwrap();
    [
        field("RssAnon:") / 1024.0,
        std::fs::read_dir(format!("{process}/fd")).unwrap().count() as f64,
        field("Threads:"),
        files_under(&cluster.data_dir(i).join("blobs")).0,
        files_under(&cluster.data_dir(i).join("meta")).1,
        index.len() as f64 / f64::from(1 << 20),
    ]
}

/// Returns the peak of each third of `values`, and whether the last one shows growth.
fn trend(values: &[f64], noise: f64) -> ([f64; 3], bool) {
    let peaks = [0, 1, 2].map(|third| {
        let part = &values[values.len() * third / 3..values.len() * (third + 1) / 3];
        part.iter().copied().fold(0.0, f64::max)
    });
    (
        peaks,
        peaks[2] > peaks[1] * MAX_GROWTH && peaks[2] > peaks[1] + noise,
    )
}

#[test]
fn a_steady_leak_is_growth_but_a_sawtooth_is_not() {
    let series = |value: fn(u32) -> u32| Vec::from_iter((0..90).map(|n| f64::from(value(n))));
    assert!(trend(&series(|n| 50 + 2 * n), 16.0).1);
    assert!(
        trend(&series(|n| 100 + n / 3), 8.0).1,
        "a slow leak on top of full tables"
    );
    assert!(!trend(&series(|n| 50 + 20 * (n % 10)), 16.0).1);
}

/// Moves tags until the event log drops its oldest event. The log would otherwise grow toward its
/// limit for the whole run, which would look like a leak or hide one.
async fn fill_event_log(admin: &Client) {
    let first_event = async || admin.json("/api/v1/webhooks").await.unwrap()["first_event"].clone();
    let images = [Image::small("even"), Image::small("odd")];
    for image in &images {
        assert_eq!(admin.push("filler", "base", image).await.unwrap(), 201);
    }
    let first = first_event().await;
    while first_event().await == first {
        let move_tag = async |tag: usize| {
            for image in images.iter().cycle().take(100) {
                let (tag, manifest) = (format!("t{tag}"), image.manifest.clone());
                let pushed = admin.put_manifest("filler", &tag, manifest).await;
                assert_eq!(pushed.unwrap().status(), 201);
            }
        };
        join_all((0..16).map(move_tag)).await;
    }
}

/// `ROADSTEAD_ROUNDS` is the duration in minutes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with `just long soak`"]
async fn nothing_grows_under_a_steady_mixed_load() {
    let cluster = Cluster::start_with_accounts(REGIONS, OVERRIDES).await;
    let admins = Vec::from_iter((0..REGIONS).map(|i| cluster.client(i)));
    let secret = token(&admins[0], "ci", &["team/*:pull,push", "hub/*:pull"]).await;
    let clients = Vec::from_iter(admins.iter().map(|it| it.logged_in("ci", &secret)));
    put_policy(
        &admins[0],
        "team",
        json!({"keep": "*:newest=10", "bin": "1d", "untagged": "1d"}),
    )
    .await;

    let events = std::sync::Arc::new(AtomicU64::new(0));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hook =
        json!({"url": format!("http://{}", listener.local_addr().unwrap()), "prefix": "team"});
    let counter = events.clone();
    let receive = move || std::future::ready(counter.fetch_add(1, Ordering::Relaxed).to_string());
    TaskTracker::new()
        .spawn(axum::serve(listener, axum::Router::new().fallback(receive)).into_future());
    expect_ok(call(&admins[0], Method::PUT, "/api/v1/webhooks/deploy", &hook).await);

    fill_event_log(&admins[0]).await;

    let origin = Cluster::start(1).await;
    let (upstream, cached) = (
        MockUpstream::in_front_of(&origin.registry(0)).await,
        Image::small("base"),
    );
    assert_eq!(
        origin
            .client(0)
            .push("library/base", "v1", &cached)
            .await
            .unwrap(),
        201
    );
    let settings = json!({"registry": upstream.url()});
    expect_ok(call(&admins[0], Method::PUT, "/api/v1/upstreams/hub", &settings).await);

    let end = Instant::now() + Duration::from_secs(60 * rounds(60) as u64);
    let ticks = |period| {
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks
    };
    let images = async {
        let (mut ticks, mut n) = (ticks(PUSH_INTERVAL), 0);
        while ticks.tick().await < end {
            let (repository, tag) = (
                format!("team/app{}", n % REPOSITORIES),
                format!("build-{n}"),
            );
            let image = Image::new(&tag, vec![random_bytes(n, 1 << (10 + n % 11))]);
            let pusher = &clients[n as usize % REGIONS];
            assert_eq!(
                pusher.push(&repository, &tag, &image).await.unwrap(),
                201,
                "{tag}"
            );
            for client in &clients {
                client.pull(&repository, &tag, &image).await.unwrap();
            }
            pusher
                .pull("hub/library/base", "v1", &cached)
                .await
                .unwrap();
            assert_eq!(
                pusher
                    .manifest(&repository, &format!("absent-{n}"))
                    .await
                    .unwrap()
                    .status(),
                404
            );
            n += 1;
        }
        n
    };
    let operator = async {
        let (mut ticks, mut samples) = (ticks(SAMPLE_INTERVAL), Vec::new());
        while ticks.tick().await < end {
            let (admin, name) = (
                &admins[samples.len() % REGIONS],
                format!("job{}", samples.len()),
            );
            let secret = token(admin, &name, &["team/*:pull"]).await;
            // A new client also opens a new connection.
            let job = cluster
                .client(samples.len() % REGIONS)
                .logged_in(&name, &secret);
            assert_eq!(job.get("/v2/_catalog").await.unwrap().status(), 200);
            expect_ok(
                call(
                    admin,
                    Method::DELETE,
                    &format!("/api/v1/accounts/{name}"),
                    &Value::Null,
                )
                .await,
            );
            for path in ["status", "images", "bin", "usage", "risk", "jobs"] {
                assert!(
                    admin.json(&format!("/api/v1/{path}")).await.is_some(),
                    "{path}"
                );
            }
            samples.push(Vec::from_iter((0..REGIONS).map(|i| sample(&cluster, i))));
        }
        samples
    };
    let (pushes, samples) = tokio::join!(images, operator);
    println!(
        "{pushes} pushes, each pulled in every region; {} webhook events",
        events.load(Ordering::Relaxed)
    );

    assert!(
        pushes / 3 >= PUSHES_TO_FILL_TABLES,
        "the run is too short or too slow to tell a leak from a table that fills"
    );
    let mut growing = Vec::new();
    for (n, (name, noise)) in RESOURCES.into_iter().enumerate() {
        for i in 0..REGIONS {
            let ([first, middle, last], grows) =
                trend(&Vec::from_iter(samples.iter().map(|it| it[i][n])), noise);
            let line = format!(
                "{name} of r{}, peak in each third: {first:.0}, {middle:.0}, {last:.0}",
                i + 1
            );
            println!("{line}");
            growing.extend(grows.then_some(line));
        }
    }
    assert!(growing.is_empty(), "{growing:#?}");
    cluster.wait_healthy(Duration::from_secs(60)).await;
}
