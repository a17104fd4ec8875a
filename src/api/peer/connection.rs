//! Serves one connection of the peer listener, over HTTP/1.1 or HTTP/2.

use std::pin::pin;
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tower::util::MapRequest;

use crate::net::certs::Wire;

/// Maximum concurrent calls per connection.
const MAX_STREAMS: u32 = 256;
/// The flow control windows are sized for high-latency, high-bandwidth links.
const STREAM_WINDOW: u32 = 8 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// A dead peer is detected after this interval plus the ping timeout.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the peers' idle timeout for HTTP/1.1 (90 s), so that the server does not close a
/// connection just as a peer reuses it.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(120);

/// Serves a connection until it closes or, once `stop` is cancelled, until its in-flight calls
/// finish. `wire` carries the peer's certificate and is attached to every request.
pub async fn serve_connection(
    io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    wire: Wire,
    router: axum::Router,
    stop: CancellationToken,
) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_READ_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        // The date differs in every response to a ping, so header compression cannot remove it.
        .auto_date_header(false)
        .max_concurrent_streams(MAX_STREAMS)
        // When a link recovers, all calls that timed out arrive together with their resets.
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    let service = MapRequest::new(router, move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(wire.clone());
        request
    });
    let connection =
        builder.serve_connection_with_upgrades(TokioIo::new(io), TowerToHyperService::new(service));
    let mut connection = pin!(connection);
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(error = error.as_ref(), "peer connection failed");
    }
}
