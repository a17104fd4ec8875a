//! Sends thousands of generated malformed requests while a valid client pushes and pulls.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::load::pace;
use crate::harness::{is_long_run, report_duration, rounds, seed};
use crate::hostile::bad_requests::Generator;
use crate::hostile::frames::{GOAWAY, HEADERS, RST_STREAM};
use crate::hostile::wire::{RESPONSE_TIMEOUT, connect, statuses};
use crate::hostile::{frames, memory};

/// The server's reaction to a generated request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Outcome {
    /// The first digit of a status.
    Response(u16),
    /// An HTTP/2 `RST_STREAM` or `GOAWAY` frame.
    Reset,
    Nothing,
}

/// How long to wait for a response before closing the write side.
const RESPONSE_WAIT: Duration = Duration::from_millis(100);

/// Sends `bytes` on a new connection and returns the outcomes. Panics on a 5xx response or if the
/// connection stays open for ten seconds.
async fn exchange(address: &str, bytes: &[u8]) -> Vec<Outcome> {
    let mut stream = connect(address).await;
    let mut received = Vec::new();
    let talk = async {
        let (mut read, mut write) = stream.split();
        let sending = async {
            // The server may close the connection before reading everything.
            let _ = write.write_all(bytes).await;
        };
        let reading = async {
            let mut buf = [0; 16 << 10];
            while let Ok(size @ 1..) = read.read(&mut buf).await {
                received.extend_from_slice(&buf[..size]);
            }
        };
        tokio::pin!(reading);
        tokio::select! {
            () = &mut reading => return,
            () = sending => {}
        }
        // Signal EOF in case the server is waiting for more input.
        if timeout(RESPONSE_WAIT, &mut reading).await.is_err() {
            let _ = write.shutdown().await;
            reading.await;
        }
    };
    let ended = timeout(RESPONSE_TIMEOUT, talk).await;
    assert!(ended.is_ok(), "no end of {}", bytes.escape_ascii());
    let mut outcomes: Vec<Outcome> = if bytes.starts_with(b"PRI ") {
        frames::frames(&received)
            .into_iter()
            .filter_map(|(kind, _, _, payload)| match kind {
                HEADERS => {
                    frames::status_class(&payload).map(|class| Outcome::Response(class.into()))
                }
                RST_STREAM | GOAWAY => Some(Outcome::Reset),
                _ => None,
            })
            .collect()
    } else {
        statuses(&received)
            .into_iter()
            .map(|status| Outcome::Response(status / 100))
            .collect()
    };
    assert!(
        !outcomes.contains(&Outcome::Response(5)),
        "{} answers {}",
        bytes.escape_ascii(),
        received.escape_ascii()
    );
    if outcomes.is_empty() {
        outcomes.push(Outcome::Nothing);
    }
    outcomes
}

/// Replaces the generator's upload sessions with new ones.
async fn replace_uploads(client: &Client, generator: &Mutex<Generator>) {
    let old = std::mem::take(&mut generator.lock().unwrap().uploads);
    for path in old {
        client.request(Method::DELETE, &path).send().await.unwrap();
    }
    let mut new = Vec::new();
    for _ in 0..8 {
        let start = client.request(Method::POST, "/v2/bad/app/blobs/uploads/");
        let response = start.send().await.unwrap();
        assert_eq!(response.status(), 202);
        new.push(response.headers()["location"].to_str().unwrap().to_owned());
    }
    generator.lock().unwrap().uploads = new;
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_requests_have_no_effect() {
    let workers = if is_long_run() { 32 } else { 8 };
    let rounds = rounds(2_000);
    let seed = seed("hostile");
    let cluster = Cluster::start_with(1, &[("ROADSTEAD_META__CACHE_MIB", "8")]).await;
    let address = cluster.registry(0);
    let client = cluster.client(0);
    let image = Image::small("good");
    assert_eq!(client.push("good/app", "v1", &image).await.unwrap(), 201);
    let blob = image.blobs[1].0.to_string();
    let generator = Mutex::new(Generator::new(seed, image.digest.to_string(), blob));
    let left = AtomicUsize::new(rounds);
    let counts = [(); 2].map(|()| Mutex::new(BTreeMap::<Outcome, usize>::new()));
    let warm = std::sync::OnceLock::new();
    let worker = || async {
        loop {
            let n = left.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| {
                left.checked_sub(1)
            });
            let Ok(n) = n else { return };
            if n == rounds - rounds / 5 {
                warm.set(memory(&cluster, 0)).unwrap();
            }
            if n % 500 == 0 {
                replace_uploads(&client, &generator).await;
            }
            let is_http_2 = n % 4 == 0;
            let bytes = if is_http_2 {
                generator.lock().unwrap().http_2()
            } else {
                generator.lock().unwrap().http_1()
            };
            for outcome in exchange(&address, &bytes).await {
                let mut counts = counts[usize::from(is_http_2)].lock().unwrap();
                *counts.entry(outcome).or_default() += 1;
            }
        }
    };
    let (mut good, mut slowest) = (0, Duration::ZERO);
    let bad = futures_util::future::join_all((0..workers).map(|_| worker()));
    let valid_client = async {
        loop {
            let start = Instant::now();
            let tag = format!("v{}", 1 + good % 5);
            assert_eq!(client.push("good/app", &tag, &image).await.unwrap(), 201);
            client.pull("good/app", &tag, &image).await.unwrap();
            good += 1;
            slowest = slowest.max(start.elapsed());
            pace().await;
        }
    };
    let start = Instant::now();
    tokio::select! {
        _ = bad => {}
        () = valid_client => unreachable!(),
    }
    let (warm, now) = (*warm.get().unwrap(), memory(&cluster, 0));
    let counts = counts.map(|counts| counts.into_inner().unwrap());
    println!(
        "hostile: {rounds} bad requests in {:?}, 0 answered 5xx, 0 open after 10 s\nhostile: HTTP/1.1 {:?}, HTTP/2 {:?}\nhostile: {good} good pushes and pulls beside them, the slowest in {slowest:?}; {warm} MiB after a fifth, {now} MiB at the end",
        start.elapsed(),
        counts[0],
        counts[1],
    );
    assert!(now < warm + 32, "{warm} MiB grew to {now}");
    assert!(good > 0, "the valid client made no progress");
    report_duration("the slowest valid round", slowest, RESPONSE_TIMEOUT);
    let bad = counts
        .each_ref()
        .map(|counts| counts[&Outcome::Response(4)]);
    assert!(
        bad[0] > rounds / 3 && bad[1] > rounds / 20,
        "too few requests were rejected: {counts:?}"
    );
    // HTTP/2 statuses are only partly decoded above, so check the log too.
    let log = std::fs::read_to_string(cluster.log_file(0)).unwrap();
    let failed = log.lines().find(|line| line.contains(" status=5"));
    assert!(failed.is_none() && log.contains(" status=4"), "{failed:?}");
    let catalog = client.json("/v2/_catalog").await.unwrap();
    assert_eq!(catalog["repositories"], json!(["good/app"]));
    client.pull("good/app", "v1", &image).await.unwrap();
    for n in 1..=5.min(good) {
        client
            .pull("good/app", &format!("v{n}"), &image)
            .await
            .unwrap();
    }
    let tags = client.json("/v2/good/app/tags/list").await.unwrap();
    // The last push may have succeeded although its round was canceled.
    let count = tags["tags"].as_array().unwrap().len();
    assert!((5.min(good)..=5.min(good + 1)).contains(&count), "{tags}");
}
