//! Serves HTTP/1.1 and HTTP/2 on one connection.
//!
//! Limits the concurrent requests and buffered data of each client, and closes idle connections.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse;
use http::header::{CONTENT_LENGTH, EXPECT, RETRY_AFTER};
use http::{Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::model::topology::{Client, Secure};
use crate::net::certs::ListenerTls;
use crate::net::server::body::{RequestBody, ResponseBody, SharedBody, StreamExecutor};
use crate::net::server::coalesce::Coalescing;
use crate::net::server::connection::Connection;
use crate::net::server::frontend::CLIENT_IDLE_TIMEOUT;
use crate::net::server::paced::SendBuffer;
use crate::net::server::routes::Routes;
use crate::net::server::socket::Socket;
use crate::net::server::window::Window;

/// Maximum size of the request line and headers. Must fit a token with many scopes.
const MAX_HEAD_SIZE: usize = 32 << 10;
/// Maximum size of one read from an HTTP/1.1 connection. A paused upload keeps this buffer. It exceeds
/// the longest line that `Framing` accepts, so that `Framing` rejects a longer one first.
const MAX_READ_BUFFER: usize = 72 << 10;
/// Maximum concurrent streams per HTTP/2 connection. Proxies multiplex many clients onto one.
const MAX_STREAMS: u32 = 128;
/// Maximum buffered response data per HTTP/2 stream.
const MAX_SEND_BUFFER: usize = 128 << 10;
/// Maximum streams that a client may reset before they are accepted. Exceeding it closes the
/// connection, which mitigates the "rapid reset" attack.
const MAX_PENDING_RESETS: usize = 32;
/// Maximum streams that this node resets for protocol errors before it closes the connection.
const MAX_LOCAL_RESETS: usize = 128;
/// A dead HTTP/2 client is detected after this interval plus the ping timeout.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(20);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Serves a TCP connection, after a TLS handshake if `tls` is set.
pub(super) async fn serve(
    stream: TcpStream,
    tls: Option<ListenerTls>,
    router: Routes,
    mut connection: Connection,
) {
    let Some(tls) = tls else {
        return serve_http(stream, router, connection, Window::default()).await;
    };
    let started_at = tokio::time::Instant::now();
    let handshake = tokio::select! {
        handshake = tls.accept(stream) => handshake,
        () = connection.stop.cancelled() => return,
    };
    match handshake {
        Ok(stream) => {
            connection.is_secure = true;
            let window = match stream.get_ref().1.alpn_protocol() {
                // The handshake takes a round trip to the client, also through a TCP proxy.
                Some(b"h2") => Window::for_round_trip(started_at.elapsed()),
                _ => Window::default(),
            };
            serve_http(stream, router, connection, window).await;
        }
        Err(error) => {
            let client = connection.client;
            tracing::debug!(%client, %error, "TLS handshake failed");
        }
    }
}

/// Serves requests with `router` until the client disconnects or the connection times out.
pub(super) async fn serve_http<S>(io: S, router: Routes, connection: Connection, window: Window)
where
    S: AsyncRead + AsyncWrite + SendBuffer + Send + Unpin + 'static,
{
    let socket = Socket::new(io);
    let is_blocked = socket.write_blocked();
    let stopped_idle = socket.stopped_idle();
    let requests = Arc::new(RequestCounter::default());
    let mut builder = auto::Builder::new(StreamExecutor {
        tasks: connection.tasks.clone(),
        abort: connection.abort.clone(),
    });
    builder
        .http1()
        .max_buf_size(MAX_READ_BUFFER)
        // `Socket` and the idle check below enforce more precise timeouts.
        .header_read_timeout(None);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(window.size())
        .initial_connection_window_size(window.size())
        .max_send_buf_size(MAX_SEND_BUFFER)
        .max_header_list_size(MAX_HEAD_SIZE as u32)
        .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
        .max_local_error_reset_streams(MAX_LOCAL_RESETS);
    let idle_limit = connection.frontend.idle_timeout;
    // Use a child token: polling or cloning a token takes its lock, which would be contended.
    let (stop, connection) = (connection.stop.child_token(), Arc::new(connection));
    let service = hyper::service::service_fn({
        let requests = requests.clone();
        move |request: Request<Incoming>| {
            if !request.body().is_end_stream() {
                requests.has_uploaded.store(true, Ordering::Relaxed);
            }
            let in_flight = requests.begin();
            handle_request(request, router.clone(), connection.clone(), in_flight)
        }
    });
    let serving = builder.serve_connection(TokioIo::new(Coalescing::new(socket)), service);
    let mut serving = pin!(serving);
    let idle_timeout = async {
        let first = tokio::time::Instant::now() + IDLE_CHECK_INTERVAL;
        let mut check = tokio::time::interval_at(first, IDLE_CHECK_INTERVAL);
        let (mut idle_for, mut last_started) = (Duration::ZERO, 0);
        // No load balancer waits to reuse a connection that it has never used.
        while idle_for < idle_limit && (last_started > 0 || idle_for < CLIENT_IDLE_TIMEOUT) {
            check.tick().await;
            let is_busy = requests.in_flight() > 0 || is_blocked.load(Ordering::Relaxed);
            let started = requests.started.load(Ordering::Relaxed);
            idle_for = if is_busy || started != last_started {
                Duration::ZERO
            } else {
                idle_for + IDLE_CHECK_INTERVAL
            };
            last_started = started;
            // Only closing the connection returns a window that its client does not use.
            if window.is_contended()
                && (!idle_for.is_zero() || !requests.has_uploaded.load(Ordering::Relaxed))
            {
                stop.cancel();
            }
        }
    };
    let result = tokio::select! {
        result = serving.as_mut() => result,
        () = idle_timeout => {
            serving.as_mut().graceful_shutdown();
            tokio::time::timeout(IDLE_CHECK_INTERVAL, serving).await.unwrap_or(Ok(()))
        }
        () = stop.cancelled() => {
            let is_idle = requests.in_flight() == 0 && !is_blocked.load(Ordering::Relaxed);
            stopped_idle.store(is_idle, Ordering::Relaxed);
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(error = error.as_ref(), "connection failed");
    }
}

/// Counts the requests of one connection.
#[derive(Default)]
struct RequestCounter {
    started: AtomicU64,
    finished: AtomicU64,
    has_uploaded: AtomicBool,
}

/// Counts a request as in flight until dropped, which happens when its response has been sent.
struct InFlight(Arc<RequestCounter>);

impl RequestCounter {
    fn begin(self: &Arc<RequestCounter>) -> InFlight {
        self.started.fetch_add(1, Ordering::Relaxed);
        InFlight(self.clone())
    }

    fn in_flight(&self) -> u64 {
        let finished = self.finished.load(Ordering::Relaxed);
        self.started
            .load(Ordering::Relaxed)
            .saturating_sub(finished)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.finished.fetch_add(1, Ordering::Relaxed);
    }
}

/// Applies the request limits, calls the router and wraps the response body.
async fn handle_request(
    mut request: Request<Incoming>,
    router: Routes,
    connection: Arc<Connection>,
    in_flight: InFlight,
) -> Result<Response<Body>, Infallible> {
    if head_size(&request) > MAX_HEAD_SIZE {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        return Ok(response);
    }
    let (mut share, proxy) = (None, connection.client.ip());
    if let Some(clients) = &connection.forwarded
        && let client = (connection.frontend.client_of)(request.headers(), proxy)
        && client != proxy
    {
        share = clients.try_acquire(client);
        if share.is_none() {
            let reason = "too many concurrent requests from this address\n";
            return Ok(
                (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, "1")], reason).into_response(),
            );
        }
    }
    let is_http_2 = request.version() == Version::HTTP_2;
    // For HTTP/1.1, the connection limits already bound concurrent requests. Acquiring cannot
    // fail because the semaphores are never closed.
    let permits = if is_http_2 {
        Some((
            connection.client_requests.clone().acquire_owned().await,
            connection.requests.clone().acquire_owned().await,
        ))
    } else {
        None
    };
    request.extensions_mut().insert(Client(connection.client));
    if connection.is_secure {
        request.extensions_mut().insert(Secure);
    }
    let expects_continue = request.headers().contains_key(EXPECT);
    let (head, incoming) = request.into_parts();
    let shared_body = SharedBody::new(RequestBody::new(incoming));
    let request = Request::from_parts(head, Body::new(shared_body.clone()));
    let response = router.handle(request).await;
    let is_error = response.status().is_client_error() || response.status().is_server_error();
    if is_error && !expects_continue {
        shared_body.drain().await;
    }
    let (head, body) = response.into_parts();
    let declared = head.headers.get(CONTENT_LENGTH);
    let declared = declared.and_then(|length| length.to_str().ok()?.parse().ok());
    let length = body.size_hint().exact().or(declared);
    let body = ResponseBody::new(body, length, is_http_2, (permits, share, in_flight));
    Ok(Response::from_parts(head, Body::new(body)))
}

fn head_size<B>(request: &Request<B>) -> usize {
    let fields = request.headers().iter();
    let fields: usize = fields
        .map(|(name, value)| name.as_str().len() + value.len())
        .sum();
    let target = request.uri().path_and_query();
    fields + target.map_or(0, |target| target.as_str().len())
}
