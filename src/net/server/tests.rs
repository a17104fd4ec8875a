//! Tests of graceful shutdown and of slow-client handling, mostly with a paused clock.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::net::server::*;
use crate::util::tasks::Tasks;

/// Starts a server on a free loopback port, and returns it with its URL.
async fn start_server(router: axum::Router) -> (Server, String) {
    let listener = bind("test", "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let server = Server::http("test", listener, Limits::uniform(16), None, router).unwrap();
    let url = format!("http://{}/", server.address());
    (server, url)
}

#[tokio::test]
async fn stop_waits_for_in_flight_request() {
    let (started, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let handler = {
        let (started, resume) = (started.clone(), resume.clone());
        move || async move {
            started.notify_one();
            resume.notified().await;
            "done"
        }
    };
    let router = axum::Router::new().route("/", axum::routing::get(handler));
    let (server, url) = start_server(router).await;
    let address = server.address();

    let tasks = Tasks::new();
    let response = tasks.spawn(async move { reqwest::get(url).await?.text().await });
    started.notified().await;
    let mut stopping = Box::pin(server.stop(Duration::from_secs(60)));
    let listener_closed = async {
        while tokio::net::TcpStream::connect(address).await.is_ok() {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        () = &mut stopping => panic!("the server stopped before the request finished"),
        () = listener_closed => {}
    }
    resume.notify_one();
    stopping.await;
    assert_eq!(response.await.unwrap().unwrap(), "done");
}

#[tokio::test]
async fn stop_does_not_wait_for_an_idle_client_to_close() {
    const BODY_BYTES: usize = 200_000;
    let router = responding_router(|| Body::from(vec![0xff_u8; BODY_BYTES]));
    let (server, _) = start_server(router).await;
    let stream = tokio::net::TcpStream::connect(server.address()).await;
    let mut stream = stream.unwrap();
    let request = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    stream.write_all(request).await.unwrap();
    while stream.read_u8().await.unwrap() != 0xff {}
    let mut rest = vec![0; BODY_BYTES - 1];
    stream.read_exact(&mut rest).await.unwrap();
    let stopping = server.stop(Duration::from_secs(60));
    let stopped = tokio::time::timeout(Duration::from_secs(20), stopping).await;
    assert!(stopped.is_ok());
}

#[tokio::test]
async fn stop_aborts_request_at_deadline() {
    let started = Arc::new(Notify::new());
    let handler = {
        let started = started.clone();
        move || async move {
            started.notify_one();
            std::future::pending::<()>().await;
        }
    };
    let router = axum::Router::new().route("/", axum::routing::get(handler));
    let (server, url) = start_server(router).await;
    let tasks = Tasks::new();
    let response = tasks.spawn(reqwest::get(url));
    started.notified().await;
    server.stop(Duration::from_millis(10)).await;
    assert!(response.await.unwrap().is_err());
}

/// Opens an in-memory connection to `router` with a buffer of `capacity` bytes.
fn connect(router: axum::Router, capacity: usize) -> DuplexStream {
    connect_behind(router, capacity, Frontend::default())
}

fn connect_behind(router: axum::Router, capacity: usize, frontend: Frontend) -> DuplexStream {
    let (client, server) = tokio::io::duplex(capacity);
    let connection = Connection {
        client: "192.0.2.1:1".parse().unwrap(),
        is_secure: false,
        stop: CancellationToken::new(),
        abort: CancellationToken::new(),
        tasks: Tasks::new(),
        client_requests: Arc::new(Semaphore::new(8)),
        requests: Arc::new(Semaphore::new(8)),
        frontend: Arc::new(frontend),
        forwarded: None,
    };
    let tasks = connection.tasks.clone();
    tasks.spawn(serve::serve_http(
        server,
        router.into(),
        connection,
        Default::default(),
    ));
    client
}

fn responding_router(body: impl Fn() -> Body + Clone + Send + Sync + 'static) -> axum::Router {
    axum::Router::new().fallback(move || {
        let body = body();
        async move { body }
    })
}

/// Returns a router that reads the whole request body and reports its size or the error.
fn body_reading_router() -> axum::Router {
    axum::Router::new().fallback(|body: Body| async move {
        match axum::body::to_bytes(body, usize::MAX).await {
            Ok(bytes) => format!("took {}", bytes.len()),
            Err(error) => format!("refused: {:?}", error),
        }
    })
}

/// Reads until the server closes the connection. Returns the text and the elapsed seconds.
async fn read_until_closed(mut stream: DuplexStream) -> (String, u64) {
    let started = Instant::now();
    let mut received = Vec::new();
    let _ = stream.read_to_end(&mut received).await;
    let text = String::from_utf8_lossy(&received).into_owned();
    (text, started.elapsed().as_secs())
}

async fn read_until(stream: &mut DuplexStream, suffix: &[u8]) {
    let mut received = Vec::new();
    while !received.ends_with(suffix) {
        received.push(stream.read_u8().await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn idle_connection_outlasts_client_timeout_then_closes() {
    let router = responding_router(|| Body::from("hello"));
    let mut stream = connect(router.clone(), 4096);
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_secs(90)).await;
        let get = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n";
        stream.write_all(get).await.unwrap();
        read_until(&mut stream, b"hello").await;
    }
    let assert_closes_when_idle = |(rest, seconds): (String, u64)| {
        assert_eq!(rest, "");
        assert!((90..=120).contains(&seconds), "{seconds}");
    };
    assert_closes_when_idle(read_until_closed(stream).await);
    assert_closes_when_idle(read_until_closed(connect(router, 4096)).await);
}

#[tokio::test(start_paused = true)]
async fn incomplete_head_times_out() {
    for (started, drip) in [
        ("GET / HTTP/1.1\r\nHost: x\r\nA: b", "b"),
        ("\r\nG", "G"),
        ("PRI * HTT", ""),
    ] {
        let (mut read, mut write) =
            tokio::io::split(connect(responding_router(|| Body::from("hello")), 4096));
        write.write_all(started.as_bytes()).await.unwrap();
        let start = Instant::now();
        let trickle = async {
            loop {
                tokio::time::sleep(Duration::from_secs(5)).await;
                if write.write_all(drip.as_bytes()).await.is_err() {
                    break std::future::pending().await;
                }
            }
        };
        let mut received = Vec::new();
        tokio::select! {
            read = read.read_to_end(&mut received) => { read.unwrap(); }
            () = trickle => {}
        }
        let text = String::from_utf8_lossy(&received);
        assert!(text.starts_with("HTTP/1.1 400"), "{started:?}: {text:?}");
        assert_eq!(start.elapsed().as_secs(), 30, "{started:?}");
    }
}

#[tokio::test]
async fn error_response_drains_body_and_keeps_connection() {
    let rejecting = || async { (http::StatusCode::BAD_REQUEST, "for a reason") };
    let mut stream = connect(axum::Router::new().fallback(rejecting), 64 << 10);
    for _ in 0..2 {
        let head = format!(
            "PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n",
            8 << 20
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.write_all(&vec![b'x'; 8 << 20]).await.unwrap();
        read_until(&mut stream, b"for a reason").await;
    }
}

#[tokio::test(start_paused = true)]
async fn rejects_trickling_body_but_accepts_slow_one() {
    for (bytes, pause, is_accepted) in [(1, 50, false), (0, 50, false), (8 << 10, 7, true)] {
        let (mut read, mut write) = tokio::io::split(connect(body_reading_router(), 64 << 10));
        let head = format!(
            "PUT / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            100 << 10
        );
        write.write_all(head.as_bytes()).await.unwrap();
        let start = Instant::now();
        let sender = async {
            let mut sent = 0;
            while sent < 100 << 10 {
                tokio::time::sleep(Duration::from_secs(pause)).await;
                let size = bytes.min((100 << 10) - sent);
                if write.write_all(&vec![b'x'; size]).await.is_err() {
                    break;
                }
                sent += size;
            }
            std::future::pending::<()>().await
        };
        let mut text = Vec::new();
        tokio::select! {
            read = read.read_to_end(&mut text) => { read.unwrap(); }
            () = sender => unreachable!(),
        }
        let text = String::from_utf8_lossy(&text);
        if is_accepted {
            assert!(text.ends_with("took 102400"), "{text}");
        } else {
            assert!(text.contains("slower than"), "{text}");
            assert_eq!(start.elapsed().as_secs(), 60, "{text}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn server_delay_does_not_count_against_client() {
    let hour = Duration::from_secs(3600);
    let router = axum::Router::new().fallback(move |body: Body| async move {
        let mut sent = body.into_data_stream();
        let mut size = 0;
        while let Some(bytes) = sent.next().await {
            size += bytes.unwrap().len();
            tokio::time::sleep(hour).await;
        }
        let chunks = stream::unfold(0, move |n| async move {
            tokio::time::sleep(hour).await;
            (n < 3).then(|| (Ok::<_, io::Error>(format!("{size} ")), n + 1))
        });
        Body::from_stream(chunks)
    });
    let mut stream = connect(router.clone(), 1024);
    let request = "PUT / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 5000\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.write_all(&[b'x'; 5000]).await.unwrap();
    let (text, _) = read_until_closed(stream).await;
    assert!(text.contains("200 OK") && text.contains("5000 "), "{text}");

    let (mut send, _tasks) = http_2(connect(router, 1024), 1 << 16).await;
    let (response, mut body) = send.send_request(http_2_get(), false).unwrap();
    body.send_data(Bytes::from(vec![b'x'; 5000]), true).unwrap();
    let mut body = response.await.unwrap().into_body();
    let mut text = Vec::new();
    while let Some(bytes) = body.data().await {
        text.extend_from_slice(&bytes.unwrap());
    }
    assert_eq!(text, b"5000 5000 5000 ");
}

#[tokio::test(start_paused = true)]
async fn drops_stalled_reader_but_serves_slow_one() {
    let router = responding_router(|| Body::from(vec![b'x'; 200 << 10]));
    let get = b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    let mut stream = connect(router.clone(), 1024);
    stream.write_all(get).await.unwrap();
    let mut first = [0; 100];
    stream.read_exact(&mut first).await.unwrap();
    tokio::time::sleep(Duration::from_secs(119)).await;
    stream.read_exact(&mut first).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let (rest, _) = read_until_closed(stream).await;
    assert!(rest.len() <= 1024, "{}", rest.len());

    let mut stream = connect(router, 1024);
    stream.write_all(get).await.unwrap();
    let (mut received, mut buf) = (0, [0; 8 << 10]);
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        match stream.read(&mut buf).await.unwrap() {
            0 => break,
            size => received += size,
        }
    }
    assert!(received > 200 << 10, "{received}");
}

/// Creates an HTTP/2 client with the given window size. The test must release capacity itself.
async fn http_2(stream: DuplexStream, window: u32) -> (h2::client::SendRequest<Bytes>, Tasks) {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(window);
    let (send, connection) = builder.handshake(stream).await.unwrap();
    let tasks = Tasks::new();
    tasks.spawn(connection);
    (send, tasks)
}

fn http_2_get() -> ::http::Request<()> {
    ::http::Request::get("http://x/").body(()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn http2_resets_only_the_stalled_stream() {
    let router = responding_router(|| Body::from(vec![b'x'; 400 << 10]));
    let (mut send, _tasks) = http_2(connect(router, 64 << 10), 2048).await;
    let (stalled, _) = send.send_request(http_2_get(), true).unwrap();
    let mut stalled = stalled.await.unwrap().into_body();
    let (active, _) = send.send_request(http_2_get(), true).unwrap();
    let mut active = active.await.unwrap().into_body();
    let start = Instant::now();
    let read_active = async {
        let mut received = 0;
        while let Some(bytes) = active.data().await {
            let size = bytes.unwrap().len();
            received += size;
            tokio::time::sleep(Duration::from_millis(size as u64)).await;
            active.flow_control().release_capacity(size).unwrap();
        }
        received
    };
    let read_stalled = async {
        let error = loop {
            if let Err(error) = stalled.data().await.unwrap() {
                break error;
            }
        };
        (error.reason(), start.elapsed().as_secs())
    };
    let (received, (reason, seconds)) = tokio::join!(read_active, read_stalled);
    assert_eq!(received, 400 << 10);
    assert_eq!(reason, Some(h2::Reason::CANCEL));
    assert_eq!(seconds, 120);
    assert!(start.elapsed().as_secs() > 400);
}

#[tokio::test(start_paused = true)]
async fn used_connection_stays_open_for_the_configured_time() {
    for (request, expected) in [("GET / HTTP/1.1\r\nhost: a\r\n\r\n", 620), ("", 100)] {
        let frontend = Frontend {
            idle_timeout: Duration::from_secs(620),
            ..Frontend::default()
        };
        let mut stream = connect_behind(responding_router(Body::empty), 4096, frontend);
        stream.write_all(request.as_bytes()).await.unwrap();
        let (_, seconds) = read_until_closed(stream).await;
        assert!((expected..=expected + 20).contains(&seconds), "{seconds}");
    }
}

#[tokio::test]
async fn requests_through_a_proxy_count_toward_their_own_client() {
    let frontend = Frontend {
        is_proxy: Arc::new(|_| true),
        client_of: Box::new(|headers, _| headers["client"].to_str().unwrap().parse().unwrap()),
        ..Frontend::default()
    };
    let limits = Limits {
        connections: 16,
        per_address: 2,
        per_loopback: 2,
    };
    let endless = responding_router(|| Body::from_stream(stream::pending::<io::Result<Bytes>>()));
    let listener = bind("test", "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let server = Server::http_behind("test", listener, (limits, frontend), None, endless.into());
    let (server, mut open) = (server.unwrap(), Vec::new());
    for (client, status) in [(1, 200), (1, 200), (1, 429), (2, 200), (2, 200)] {
        let request = reqwest::Client::new().get(format!("http://{}/", server.address()));
        let response = request
            .header("client", format!("192.0.2.{client}"))
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), status);
        open.push(response);
    }
}

#[tokio::test(start_paused = true)]
async fn closing_connection_accepts_input_until_its_data_can_have_arrived() {
    let mut stream = connect(responding_router(|| Body::from(vec![7; 1 << 20])), 2 << 20);
    let request = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    stream.write_all(request).await.unwrap();
    assert!(stream.read_to_end(&mut Vec::new()).await.unwrap() > 1 << 20);
    for (seconds, is_open) in [(29, true), (2, false)] {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        assert_eq!(stream.write_all(b"window update").await.is_ok(), is_open);
    }
}

impl super::paced::SendBuffer for tokio::io::DuplexStream {
    fn set_large(&mut self, _: bool) {}
}
