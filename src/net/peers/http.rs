//! Sends HTTP requests to peers and classifies their failures.
//!
//! reqwest cannot use a custom transport, so it only builds the request and wraps the response. The
//! connections come from the peer's route.

use std::io;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use prost::Message;
use reqwest::{Method, Response};
use tokio::time::Instant;

use crate::model::topology::NodeId;
use crate::net::certs::rejection_reason;
use crate::net::peers::client::Peers;
use crate::net::peers::envelope;
use crate::net::peers::error::PeerError;
use crate::net::peers::route::Pool;

/// A GET request fails if the response or its next chunk does not arrive within this time. Other
/// requests have no such limit, because a receiver may respond only after the last byte.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

const MIN_POOL_SILENCE: Duration = Duration::from_millis(500);

/// An HTTP request to a peer.
pub struct PeerRequest {
    node: NodeId,
    pool: Pool,
    builder: reqwest::RequestBuilder,
}

impl Peers {
    /// Returns a future that discards the pool of `request` and completes, once the pool receives
    /// nothing for a few round trips although the peer responds to pings. A NAT that has lost its
    /// table drops the data of idle connections silently. Use it for requests with a prompt response.
    pub(super) fn detect_dead_pool(
        &self,
        request: &PeerRequest,
    ) -> impl Future<Output = ()> + use<'_> {
        let (node, pool, mut reads) = (request.node, request.pool.clone(), request.pool.reads());
        async move {
            // A pool that has never received data has no idle connection.
            if reads == 0 {
                return std::future::pending().await;
            }
            // A late ping, or a response on a new connection, must only delay the detection.
            loop {
                let round_trip = self.round_trip(node).unwrap_or_default();
                tokio::time::sleep(MIN_POOL_SILENCE + round_trip * 4).await;
                let is_silent = std::mem::replace(&mut reads, pool.reads()) == reads;
                if is_silent
                    && self.is_responsive(node)
                    && let Ok(route) = self.route(node)
                {
                    return route.discard(&pool);
                }
            }
        }
    }

    /// Starts a request to `path` on a peer, with the identity headers set.
    pub(super) fn http_request(
        &self,
        to: NodeId,
        method: Method,
        path: &str,
    ) -> Result<PeerRequest, PeerError> {
        let route = self.route(to)?;
        let pool = route.pool(&self.inner.dialer, self.path(to, &route)?);
        let url = format!("http://node-{to}{path}");
        let headers = envelope::headers(self.identity(), Some(to));
        let builder = self.inner.request_factory.request(method, url);
        Ok(PeerRequest {
            node: to,
            pool,
            builder: builder.headers(headers.into_iter().collect()),
        })
    }
}

impl PeerRequest {
    pub fn header(mut self, name: &'static str, value: impl AsRef<str>) -> PeerRequest {
        self.builder = self.builder.header(name, value.as_ref());
        self
    }

    pub fn query(mut self, query: &(impl serde::Serialize + ?Sized)) -> PeerRequest {
        self.builder = self.builder.query(query);
        self
    }

    pub fn body(mut self, body: impl Into<reqwest::Body>) -> PeerRequest {
        self.builder = self.builder.body(body);
        self
    }

    /// Limits the time from connecting to the end of the response body.
    pub fn timeout(mut self, timeout: Duration) -> PeerRequest {
        self.builder = self.builder.timeout(timeout);
        self
    }

    /// Sends the request and waits for the head of the response.
    pub async fn send(self) -> Result<Response, PeerError> {
        let node = self.node;
        let invalid = |error: reqwest::Error| transport_error(node, &error, false);
        let request = self.builder.build().map_err(invalid)?;
        let limits = TimeLimits {
            deadline: request.timeout().map(|timeout| Instant::now() + *timeout),
            read: (request.method() == Method::GET).then_some(READ_TIMEOUT),
        };
        let request = http::Request::try_from(request).map_err(invalid)?;
        let response = (limits.apply(self.pool.client.request(request)).await)
            .map_err(|error| transport_error(node, &error, true))?
            .map_err(|error| transport_error(node, &error, !error.is_connect()))?;
        Ok(response.map(|body| limits.apply_to_body(body)).into())
    }
}

#[derive(Clone, Copy)]
struct TimeLimits {
    deadline: Option<Instant>,
    read: Option<Duration>,
}

impl TimeLimits {
    /// Waits for one read, and fails if it exceeds either limit.
    async fn apply<T>(self, read: impl Future<Output = T>) -> io::Result<T> {
        let read_deadline = self.read.map(|timeout| Instant::now() + timeout);
        match self.deadline.into_iter().chain(read_deadline).min() {
            Some(deadline) => Ok(tokio::time::timeout_at(deadline, read).await?),
            None => Ok(read.await),
        }
    }

    fn apply_to_body(self, body: Incoming) -> reqwest::Body {
        let chunks = futures_util::stream::try_unfold(body, move |mut body| async move {
            let frame = self.apply(body.frame()).await?;
            let frame = frame.transpose().map_err(io::Error::other)?;
            // Only trailers are not data, and they end the body.
            let chunk = frame.and_then(|frame| frame.into_data().ok());
            io::Result::Ok(chunk.map(|chunk| (chunk, body)))
        });
        reqwest::Body::wrap_stream(chunks)
    }
}

/// Decodes the body of a successful response. `what` names the message in errors.
pub async fn decode<T: Message + Default>(
    node: NodeId,
    response: Response,
    what: &str,
) -> Result<T, PeerError> {
    if !response.status().is_success() {
        return Err(response_error(node, response).await);
    }
    let bytes = response.bytes().await;
    T::decode(bytes.map_err(|error| transport_error(node, &error, true))?)
        .map_err(|error| PeerError::Refused(node, format!("failed to decode the {what}: {error}")))
}

/// Converts a transport error to a [`PeerError`] that shows whether the request was sent.
fn transport_error(
    node: NodeId,
    error: &(dyn std::error::Error + 'static),
    may_be_sent: bool,
) -> PeerError {
    let causes = anyhow::Chain::new(error).map(ToString::to_string);
    let message = causes.collect::<Vec<_>>().join(": ");
    match rejection_reason(error) {
        Some(reason) => PeerError::Refused(node, reason),
        None if may_be_sent => PeerError::Unclear(node, message),
        None => PeerError::Unreachable(node, message),
    }
}

/// Converts an error response to [`PeerError::Refused`], with the start of its body.
pub async fn response_error(node: NodeId, response: Response) -> PeerError {
    let status = response.status();
    let message = response.text().await.unwrap_or_default();
    PeerError::Refused(node, format!("{status}: {message:.200}"))
}
