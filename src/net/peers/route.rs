//! A route to one peer, direct or relayed, and the connections that use it.
//!
//! Dropping a route lets the calls in flight finish. Closing it fails them immediately, so that they
//! do not wait for their timeouts on a dead link.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::Endpoint;

use crate::model::topology::NodeId;
use crate::net::peers::connect::Io;
use crate::net::peers::dial::{Dialer, Path};
use crate::util::locks::Locked;

/// Maximum idle HTTP connections per node. Proxied reads that take turns reuse this many.
const MAX_IDLE_CONNECTIONS: usize = 128;
const HTTP_IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// Selects one of the gRPC connections to a node. Each kind of traffic has its own, so a small call
/// never waits behind a large one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Channel {
    Votes,
    Append,
    /// Snapshots, and the responses that can be as large: audit logs and pull records.
    Snapshot,
    Calls,
}

/// A pool of HTTP/1.1 connections to one peer.
#[derive(Clone)]
pub struct Pool {
    pub client: hyper_util::client::legacy::Client<RouteConnector, reqwest::Body>,
    reads: Arc<AtomicU64>,
}

impl Pool {
    /// Returns how often the connections have received data.
    pub fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }
}

/// The relays to a peer, and the connections through them. The default route is direct.
#[derive(Default)]
pub struct Route {
    pub relays: Vec<NodeId>,
    activity: Arc<Activity>,
    channels: Mutex<HashMap<Channel, tonic::transport::Channel>>,
    http: Mutex<Option<Pool>>,
}

/// The state that a route shares with its connections.
#[derive(Default)]
struct Activity {
    last_received_at: Mutex<Option<Instant>>,
    connection_failed_at: Mutex<Option<Instant>>,
    closed: CancellationToken,
}

impl Route {
    pub fn through(relays: Vec<NodeId>) -> Route {
        Route {
            relays,
            ..Route::default()
        }
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.relays.is_empty()
    }

    /// Returns whether any connection of this route has received data within `window`.
    pub(crate) fn received_within(&self, window: Duration) -> bool {
        let received_at = self.activity.last_received_at.locked();
        received_at.is_some_and(|at| at.elapsed() < window)
    }

    /// Returns whether a connection has ended after `since` without having received any data.
    pub(super) fn has_failed_connection(&self, since: Instant) -> bool {
        let failed_at = self.activity.connection_failed_at.locked();
        failed_at.is_some_and(|at| at > since)
    }

    /// Fails all connections of this route, including those that are being established.
    pub fn close(&self) {
        self.activity.closed.cancel();
    }

    /// Returns a gRPC connection, which is established lazily and reconnects automatically. The
    /// flow control windows suit high-latency links, and keepalives detect a dead link within 15 s.
    pub fn channel(
        &self,
        channel: Channel,
        dialer: &Dialer,
        path: Path,
    ) -> Result<tonic::transport::Channel, String> {
        let mut channels = self.channels.locked();
        if let Some(connection) = channels.get(&channel) {
            return Ok(connection.clone());
        }
        let connection = Endpoint::from_shared(format!("http://{}", path.address))
            .map_err(|error| format!("{}: {error}", path.address))?
            .http2_keep_alive_interval(Duration::from_secs(10))
            .keep_alive_timeout(Duration::from_secs(5))
            .keep_alive_while_idle(true)
            .initial_stream_window_size(8 << 20)
            .initial_connection_window_size(16 << 20)
            .connect_with_connector_lazy(self.connector(dialer, path));
        channels.insert(channel, connection.clone());
        Ok(connection)
    }

    /// Returns the connection pool for blob transfers.
    pub fn pool(&self, dialer: &Dialer, path: Path) -> Pool {
        let mut http = self.http.locked();
        let pool = http.get_or_insert_with(|| {
            let connector = self.connector(dialer, path);
            Pool {
                reads: connector.reads.clone(),
                client: hyper_util::client::legacy::Client::builder(TokioExecutor::new())
                    .pool_timer(TokioTimer::new())
                    .pool_idle_timeout(HTTP_IDLE_TIMEOUT)
                    .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS)
                    .build(connector),
            }
        });
        pool.clone()
    }

    /// Makes later requests use new connections, unless `pool` has been replaced already.
    pub(crate) fn discard(&self, pool: &Pool) {
        let mut http = self.http.locked();
        http.take_if(|current| Arc::ptr_eq(&current.reads, &pool.reads));
    }

    fn connector(&self, dialer: &Dialer, path: Path) -> RouteConnector {
        RouteConnector {
            dialer: dialer.clone(),
            path,
            activity: self.activity.clone(),
            reads: Arc::default(),
        }
    }
}

/// Opens the connections of one route. Ignores the URI of the request.
#[derive(Clone)]
pub struct RouteConnector {
    dialer: Dialer,
    path: Path,
    activity: Arc<Activity>,
    reads: Arc<AtomicU64>,
}

impl tower::Service<http::Uri> for RouteConnector {
    type Response = TokioIo<RouteStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        let RouteConnector {
            dialer,
            path,
            activity,
            reads,
        } = self.clone();
        Box::pin(async move {
            // Use a child token: polling a token takes its lock, which would be contended.
            let closed = activity.closed.child_token();
            let attempt = Attempt {
                activity,
                has_received: false,
            };
            let dialed = closed.run_until_cancelled(dialer.dial(&path)).await;
            Ok(TokioIo::new(RouteStream {
                inner: dialed.ok_or_else(closed_error)??,
                closed: Box::pin(closed.cancelled_owned()),
                attempt,
                reads,
            }))
        })
    }
}

fn closed_error() -> io::Error {
    let reason = "the route to the peer stopped responding";
    io::Error::new(io::ErrorKind::ConnectionAborted, reason)
}

/// Records a failure if it is dropped before its connection has received data. A successful dial is no
/// proof, because a load balancer accepts connections that it cannot forward.
struct Attempt {
    activity: Arc<Activity>,
    has_received: bool,
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if !self.has_received {
            *self.activity.connection_failed_at.locked() = Some(Instant::now());
        }
    }
}

/// A connection that records when it receives data, and fails once its route is closed.
pub struct RouteStream {
    inner: Box<dyn Io>,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    attempt: Attempt,
    reads: Arc<AtomicU64>,
}

impl RouteStream {
    /// Returns the stream if the route is open. Closing the route then wakes the task.
    fn open(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut Box<dyn Io>>> {
        match self.closed.as_mut().poll(cx) {
            Poll::Ready(()) => Err(closed_error()),
            Poll::Pending => Ok(Pin::new(&mut self.inner)),
        }
    }
}

impl Connection for RouteStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for RouteStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(self.open(cx)?.poll_read(cx, buf))?;
        if buf.filled().len() > before {
            self.reads.fetch_add(1, Ordering::Relaxed);
            self.attempt.has_received = true;
            *self.attempt.activity.last_received_at.locked() = Some(Instant::now());
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for RouteStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.open(cx)?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.open(cx)?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_shutdown(cx)
    }
}
