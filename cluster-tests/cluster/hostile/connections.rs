//! Per-address connection limits and timeouts for slow or idle clients.

use std::net::IpAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::harness::client::{random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;
use crate::hostile::memory;
use crate::hostile::wire::{RESPONSE_TIMEOUT, connect, read_until_closed};

#[tokio::test(flavor = "multi_thread")]
async fn one_address_cannot_take_all_connections() {
    let env = [("ROADSTEAD_REGISTRY__CONNECTIONS_PER_ADDRESS", "20")];
    let cluster = Cluster::start_with(1, &env).await;
    let address = cluster.registry(0);
    // Those that the start of the cluster used may still be open.
    let mut held = Vec::new();
    let is_closed = |stream: &TcpStream| matches!(stream.try_read(&mut [0]), Ok(0));
    for _ in 0..30 {
        held.push(connect(&address).await);
    }
    eventually("the excess is closed", RESPONSE_TIMEOUT, || async {
        let open = held.iter().filter(|stream| !is_closed(stream)).count();
        (open <= 20).then_some(())
    })
    .await;
    let elsewhere = reqwest::Client::builder().no_proxy();
    let elsewhere = elsewhere
        .local_address(IpAddr::from([127, 0, 0, 2]))
        .build()
        .unwrap();
    let ping = format!("http://{address}/v2/");
    assert_eq!(elsewhere.get(&ping).send().await.unwrap().status(), 200);
    drop(held);
    eventually(
        "connections are accepted again",
        RESPONSE_TIMEOUT,
        || async {
            cluster
                .client(0)
                .get("/v2/")
                .await
                .ok()
                .filter(|response| response.status() == 200)
        },
    )
    .await;
    let log_count = || async {
        let log = std::fs::read_to_string(cluster.log_file(0)).unwrap();
        let times = log.matches("registry.connections_per_address").count();
        (times > 0).then_some(times)
    };
    assert_eq!(
        eventually("the limit is logged", Duration::from_secs(5), log_count).await,
        1
    );
}

/// Sends `bytes`, then `drip` every second. Returns the seconds until the server disconnects.
async fn seconds_until_closed(address: &str, bytes: &[u8], drip: &[u8]) -> u64 {
    let (mut read, mut write) = connect(address).await.into_split();
    write.write_all(bytes).await.unwrap();
    let start = Instant::now();
    let dripping = async {
        let mut each = tokio::time::interval(Duration::from_secs(1));
        loop {
            each.tick().await;
            if write.write_all(drip).await.is_err() {
                return;
            }
        }
    };
    let reading = async {
        let mut buf = [0; 16 << 10];
        while let Ok(1..) = read.read(&mut buf).await {}
    };
    let ended = async {
        tokio::select! {
            () = dripping => {}
            () = reading => {}
        }
    };
    timeout(Duration::from_secs(300), ended)
        .await
        .expect("an end");
    start.elapsed().as_secs()
}

/// Returns the seconds until the server cancels an HTTP/2 response whose window stays at zero.
async fn seconds_until_stream_reset(address: &str, path: &str) -> u64 {
    let mut builder = h2::client::Builder::new();
    let handshake = builder
        .initial_window_size(0)
        .handshake::<_, bytes::Bytes>(connect(address).await);
    let (mut send, connection) = handshake.await.unwrap();
    let url = format!("http://x{path}");
    let start = Instant::now();
    let ended = async {
        let get = http::Request::get(url).body(()).unwrap();
        let (response, _) = send.send_request(get, true).unwrap();
        let mut body = response.await.unwrap().into_body();
        let error = body.data().await.unwrap().unwrap_err();
        assert_eq!(error.reason(), Some(h2::Reason::CANCEL), "{error}");
    };
    tokio::select! {
        ended = timeout(Duration::from_secs(300), ended) => ended.expect("an end"),
        ended = connection => panic!("expected a stream reset, but the connection ended: {ended:?}"),
    }
    start.elapsed().as_secs()
}

fn min_max(seconds: &[u64]) -> (u64, u64) {
    (
        *seconds.iter().min().unwrap(),
        *seconds.iter().max().unwrap(),
    )
}

/// Uses real time and sockets. The server's unit tests cover these timeouts with a mock clock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for the real timeouts: just long bad-requests"]
async fn stalled_clients_time_out() {
    const CLIENTS_PER_KIND: usize = 50;
    let cluster = Cluster::start_with(1, &[]).await;
    let address = cluster.registry(0);
    let client = cluster.client(0);
    let blob = random_bytes(2, 64 << 20);
    let digest = sha256(&blob);
    let size = blob.len();
    assert_eq!(
        client.push_blob("good/app", &digest, blob).await.unwrap(),
        201
    );
    let files = || cluster.metric(0, "roadstead_open_files");
    let (files_before, memory_before) = (files().await, memory(&cluster, 0));
    assert!(files_before > 0.0);
    let path = format!("/v2/good/app/blobs/{digest}");
    let post = format!(
        "POST /v2/good/app/blobs/uploads/?digest={digest} HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n"
    );
    let head = "GET /v2/ HTTP/1.1\r\nA: b";
    let each = 0..CLIENTS_PER_KIND;
    let heads = each
        .clone()
        .map(|_| seconds_until_closed(&address, head.as_bytes(), b"b"));
    let bodies = each
        .clone()
        .map(|_| seconds_until_closed(&address, post.as_bytes(), b"b"));
    let no_windows = each.map(|_| seconds_until_stream_reset(&address, &path));
    // These clients never read their responses.
    let mut held = Vec::new();
    for _ in 0..CLIENTS_PER_KIND {
        let mut stream = connect(&address).await;
        let pull = format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
        stream.write_all(pull.as_bytes()).await.unwrap();
        held.push(stream);
    }
    let all = async {
        let ended = tokio::join!(
            futures_util::future::join_all(heads),
            futures_util::future::join_all(bodies),
            futures_util::future::join_all(no_windows),
        );
        eventually("all files are closed", Duration::from_secs(60), || async {
            (files().await <= files_before + 5.0).then_some(())
        })
        .await;
        ended
    };
    let good = async {
        let mut each = tokio::time::interval(Duration::from_millis(500));
        loop {
            each.tick().await;
            let response = timeout(RESPONSE_TIMEOUT, client.get("/v2/")).await;
            assert_eq!(response.expect("an answer").unwrap().status(), 200);
        }
    };
    let (head, body, no_window) = tokio::select! {
        ended = all => ended,
        () = good => unreachable!(),
    };
    let (head, body, no_window) = (min_max(&head), min_max(&body), min_max(&no_window));
    for mut stream in held {
        let got = read_until_closed(&mut stream, "an answer that was not taken").await;
        assert!(got.len() < size, "{}", got.len());
    }
    // The allocator releases memory after it has been unused for a second.
    let memory_now = || memory(&cluster, 0);
    eventually(
        "the memory is given back",
        Duration::from_secs(10),
        || async { (memory_now() < memory_before + 64).then_some(()) },
    )
    .await;
    let memory_now = memory_now();
    println!(
        "hostile: {CLIENTS_PER_KIND} each, seconds until the end: head {head:?}, body {body:?}, no window {no_window:?}; {memory_before} then {memory_now} MiB"
    );
    assert!((30..45).contains(&head.0) && head.1 < 45, "{head:?}");
    assert!((60..75).contains(&body.0) && body.1 < 75, "{body:?}");
    assert!(
        (120..135).contains(&no_window.0) && no_window.1 < 135,
        "{no_window:?}"
    );
}
