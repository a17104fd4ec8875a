//! HTTP/2 frame floods must not exhaust memory or starve other clients.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use crate::harness::client::{Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::{is_long_run, report_duration};
use crate::hostile::frames::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, PING, PRIORITY, RST_STREAM,
    SETTINGS, WINDOW_UPDATE, field, frame,
};
use crate::hostile::wire::{RESPONSE_TIMEOUT, connect};
use crate::hostile::{frames, memory, over_http_2};

/// A flood: `opening` is sent once, followed by the frames of each `round`.
struct Flood {
    description: &'static str,
    opening: Vec<u8>,
    round: Box<dyn Fn(u32) -> Vec<u8> + Send>,
    /// The server must end the connection itself.
    must_disconnect: bool,
}

fn flood(
    description: &'static str,
    must_disconnect: bool,
    round: impl Fn(u32) -> Vec<u8> + Send + 'static,
) -> Flood {
    Flood {
        description,
        opening: frames::preface(&[]),
        round: Box::new(round),
        must_disconnect,
    }
}

/// Returns the ID of the `n`th client stream. Client stream IDs are odd.
fn stream(n: u32) -> u32 {
    2 * n + 1
}

fn get(n: u32, path: &str) -> Vec<u8> {
    frame(
        HEADERS,
        END_HEADERS | END_STREAM,
        stream(n),
        &frames::request("GET", path),
    )
}

fn floods(manifest: &str) -> Vec<Flood> {
    let reset = |n| frame(RST_STREAM, 0, stream(n), &[0, 0, 0, 8]);
    let upload = || frames::request("POST", "/v2/bad/app/blobs/uploads/");
    let manifest = manifest.to_owned();
    let bomb = {
        // HPACK bomb: a large table entry that is referenced repeatedly.
        let mut entry = vec![0x40, 1, b'a', 127, 0x81, 0x1e];
        entry.extend([b'b'; 4000]);
        entry
    };
    let mut continued = flood("CONTINUATION without end", true, |n| {
        frame(
            CONTINUATION,
            0,
            1,
            &field("a", &"b".repeat(n as usize % 100)),
        )
    });
    continued
        .opening
        .extend(frame(HEADERS, 0, 1, &frames::request("GET", "/v2/")));
    let mut empty = flood("empty CONTINUATION without end", true, |_| {
        frame(CONTINUATION, 0, 1, &[])
    });
    empty
        .opening
        .extend(frame(HEADERS, 0, 1, &frames::request("GET", "/v2/")));
    let mut empty_data = flood("empty DATA", false, |_| frame(DATA, 0, 1, &[]));
    empty_data
        .opening
        .extend(frame(HEADERS, END_HEADERS, 1, &upload()));
    let mut tiny_data = flood("DATA of a byte", false, |_| frame(DATA, 0, 1, b"x"));
    tiny_data
        .opening
        .extend(frame(HEADERS, END_HEADERS, 1, &upload()));
    let mut bombs = flood("a field that grows in the table", true, move |n| {
        frame(
            HEADERS,
            END_HEADERS | END_STREAM,
            stream(n + 1),
            &[frames::request("GET", "/v2/"), vec![0xbe; 10_000]].concat(),
        )
    });
    bombs.opening.extend(frame(
        HEADERS,
        END_HEADERS | END_STREAM,
        1,
        &[frames::request("GET", "/v2/"), bomb].concat(),
    ));
    vec![
        continued,
        empty,
        empty_data,
        tiny_data,
        bombs,
        flood("requests that are reset at once", false, move |n| {
            [get(n, "/v2/"), reset(n)].concat()
        }),
        flood("large answers that are reset at once", false, move |n| {
            [get(n, &manifest), reset(n)].concat()
        }),
        flood("uploads that are reset at once", false, move |n| {
            [frame(HEADERS, END_HEADERS, stream(n), &upload()), reset(n)].concat()
        }),
        flood("resets by the server, provoked", true, |n| {
            [get(n, "/v2/"), frame(WINDOW_UPDATE, 0, stream(n), &[0; 4])].concat()
        }),
        flood("more streams than allowed", false, |n| {
            frame(
                HEADERS,
                END_HEADERS,
                stream(n),
                &frames::request("PUT", "/v2/bad/app/manifests/v1"),
            )
        }),
        flood("PING", false, |n| {
            frame(PING, 0, 0, &u64::from(n).to_be_bytes())
        }),
        flood("SETTINGS", false, |_| {
            frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 255, 255])
        }),
        flood("acknowledged SETTINGS", true, |_| {
            frame(SETTINGS, ACK, 0, &[])
        }),
        flood("PRIORITY", false, |n| {
            frame(PRIORITY, 0, stream(n), &[0, 0, 0, 0, 16])
        }),
        flood("WINDOW_UPDATE beyond all windows", true, |_| {
            frame(WINDOW_UPDATE, 0, 0, &0x7fff_ffffu32.to_be_bytes())
        }),
        flood("frames of an unknown kind", false, |n| {
            frame(200, 0, stream(n), &[0; 1000])
        }),
        flood("frames that are too large", true, |n| {
            frame(DATA, 0, stream(n), &[0; 1 << 20])
        }),
    ]
}

const ROUNDS: u32 = 100_000;
const MAX_FLOOD_BYTES: usize = 64 << 20;
const MAX_BATCH_BYTES: usize = 1 << 20;
const FLOOD_DURATION: Duration = Duration::from_millis(500);
const MIN_FLOOD_DURATION: Duration = Duration::from_millis(100);

fn scaled(duration: Duration) -> Duration {
    duration * if is_long_run() { 5 } else { 1 }
}

/// Sends the flood, reading responses if `reads` is set. Returns whether the server disconnected.
async fn run(address: &str, flood: &Flood, reads: bool) -> bool {
    let (mut read, mut write) = connect(address).await.into_split();
    write.write_all(&flood.opening).await.unwrap();
    let sending = async {
        let (mut sent, mut batch) = (0, Vec::new());
        for n in 0..ROUNDS {
            batch.extend_from_slice(&(flood.round)(n));
            // Building a batch blocks this task, which also runs the valid client.
            if n % 100 < 99 && batch.len() < MAX_BATCH_BYTES {
                continue;
            }
            sent += batch.len();
            if write.write_all(&std::mem::take(&mut batch)).await.is_err() {
                return true;
            }
            if sent > MAX_FLOOD_BYTES {
                break;
            }
        }
        std::future::pending().await
    };
    let reading = async {
        let mut received = Vec::new();
        let mut buf = [0; 16 << 10];
        while let Ok(size @ 1..) = read.read(&mut buf).await {
            received.extend_from_slice(&buf[..size]);
            received.drain(..received.len().saturating_sub(1 << 20));
        }
    };
    let both = async {
        tokio::select! {
            _ = sending => {}
            () = reading, if reads => {}
        }
    };
    // A busy machine may need longer to send enough frames to trigger the disconnect.
    let deadline = if flood.must_disconnect && reads {
        RESPONSE_TIMEOUT
    } else {
        scaled(FLOOD_DURATION)
    };
    timeout(deadline, both).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2023_44487_survives_http_2_floods() {
    let cluster = Cluster::start_with(1, &[]).await;
    let address = cluster.registry(0);
    let client = cluster.client(0);
    let image = Image::small("good");
    assert_eq!(client.push("good/app", "v1", &image).await.unwrap(), 201);
    let before = memory(&cluster, 0);
    for flood in floods("/v2/good/app/manifests/v1") {
        for reads in [true, false] {
            let slowest = std::cell::Cell::new(Duration::ZERO);
            let good = async {
                loop {
                    let start = Instant::now();
                    client.pull("good/app", "v1", &image).await.unwrap();
                    slowest.set(slowest.get().max(start.elapsed()));
                }
            };
            // Repeat floods that end immediately, so that their effect is measurable.
            let many = async {
                let start = Instant::now();
                loop {
                    let ended = run(&address, &flood, reads).await;
                    if !ended || start.elapsed() > scaled(MIN_FLOOD_DURATION) {
                        return ended;
                    }
                }
            };
            let ended = tokio::select! {
                ended = many => ended,
                () = good => unreachable!(),
            };
            let took = slowest.get();
            let now = memory(&cluster, 0);
            println!(
                "hostile: {} {}: ended {ended}, good pull {took:?}, {now} MiB",
                flood.description,
                if reads { "" } else { "unread" }
            );
            assert!(
                ended || !flood.must_disconnect || !reads,
                "{}: still open",
                flood.description
            );
            report_duration(flood.description, took, RESPONSE_TIMEOUT);
            assert!(
                now < before + 64,
                "{}: {before} MiB grew to {now}",
                flood.description
            );
        }
    }
    client.pull("good/app", "v1", &image).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn http_2_concurrent_pushes_and_pulls() {
    let cluster = Cluster::start_with(1, &[]).await;
    let client = over_http_2();
    let base = format!("http://{}", cluster.registry(0));
    let bytes = random_bytes(1, 8 << 20);
    let push = |n: usize| {
        let (client, base, bytes) = (client.clone(), base.clone(), bytes.slice(n..));
        async move {
            let digest = sha256(&bytes);
            let uploads = format!("{base}/v2/good/app/blobs/uploads/?digest={digest}");
            let response = client
                .post(uploads)
                .body(bytes.clone())
                .send()
                .await
                .unwrap();
            assert_eq!(
                (response.status().as_u16(), response.version()),
                (201, http::Version::HTTP_2)
            );
            let blob = format!("{base}/v2/good/app/blobs/{digest}");
            let response = client.get(blob).send().await.unwrap();
            assert_eq!(response.content_length(), Some(bytes.len() as u64));
            assert!(response.bytes().await.unwrap() == bytes);
        }
    };
    futures_util::future::join_all((0..8).map(push)).await;
}
