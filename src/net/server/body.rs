//! Request and response bodies that enforce the minimum transfer rate.
//!
//! These wrappers detect the stalls that are invisible at the socket: a handler waiting for request
//! data, and one HTTP/2 stream whose window stays closed while the rest of the connection works.
//!
//! The unread body of a rejected request is drained, within limits. Closing a socket with unread
//! data resets it, and the client would see the reset instead of the error response.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio_util::sync::CancellationToken;

use crate::net::server::min_rate;
use crate::net::server::min_rate::MinRate;
use crate::util::locks::Locked;
use crate::util::tasks::Tasks;

/// Size of the chunks passed to HTTP/2, which buffers a whole chunk as soon as the window has room
/// for one byte.
const CHUNK_SIZE: usize = 32 << 10;
/// The last chunk is kept small because there is no way to observe whether the client reads it.
const LAST_CHUNK_SIZE: usize = 1 << 10;
/// Maximum number of bytes drained from the body of a rejected request.
const MAX_DRAIN_BYTES: usize = 64 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

tokio::task_local! {
    /// The progress of the HTTP/2 response that the current task is sending.
    static DELIVERY: Arc<Delivery>;
}

/// The progress of one HTTP/2 response, shared between its body and the task that sends it.
struct Delivery(Mutex<Progress>);

struct Progress {
    rate: MinRate,
    /// Whether hyper holds a chunk and has not polled for the next one.
    awaiting_client: bool,
}

impl Delivery {
    fn update(&self, bytes: usize, awaiting_client: bool) {
        let mut progress = self.0.locked();
        progress.rate.transferred(bytes);
        progress.awaiting_client = awaiting_client;
    }

    /// Completes when the client falls below the minimum rate.
    async fn stalled(&self) {
        poll_fn(|cx| {
            let mut progress = self.0.locked();
            if progress.awaiting_client {
                progress.rate.poll_too_slow(cx)
            } else {
                Poll::Pending
            }
        })
        .await
    }
}

/// Runs each HTTP/2 stream in its own task, until the response is sent or the client stalls.
#[derive(Clone)]
pub struct StreamExecutor {
    pub tasks: Tasks,
    /// Canceled to abort all streams when graceful shutdown times out.
    pub abort: CancellationToken,
}

impl<F> hyper::rt::Executor<F> for StreamExecutor
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, stream: F) {
        let abort = self.abort.clone();
        let delivery = Arc::new(Delivery(Mutex::new(Progress {
            rate: MinRate::new(min_rate::RESPONSE),
            awaiting_client: false,
        })));
        self.tasks
            .spawn(DELIVERY.scope(delivery.clone(), async move {
            // Poll the stream first: it updates the progress. Dropping it resets the stream.
            tokio::select! {
                biased;
                () = stream => {}
                () = delivery.stalled() => tracing::debug!("client stopped reading the response"),
                () = abort.cancelled() => {}
            }
        }));
    }
}

/// A request body that fails if the client sends it too slowly.
pub struct RequestBody {
    inner: Incoming,
    rate: MinRate,
}

impl RequestBody {
    pub fn new(inner: Incoming) -> RequestBody {
        RequestBody {
            inner,
            rate: MinRate::new(min_rate::REQUEST),
        }
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let body = self.get_mut();
        match Pin::new(&mut body.inner).poll_frame(cx) {
            Poll::Ready(frame) => {
                let data = frame
                    .as_ref()
                    .and_then(|frame| frame.as_ref().ok()?.data_ref());
                body.rate.transferred(data.map_or(0, Bytes::len));
                Poll::Ready(frame.map(|frame| frame.map_err(BoxError::from)))
            }
            Poll::Pending => {
                ready!(body.rate.poll_too_slow(cx));
                let reason = "the transfer was slower than 1 KiB/s";
                Poll::Ready(Some(Err(
                    io::Error::new(io::ErrorKind::TimedOut, reason).into()
                )))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// A request body shared with the handler, so that the server can drain what the handler left.
#[derive(Clone)]
pub struct SharedBody(Arc<Mutex<RequestBody>>);

impl SharedBody {
    pub fn new(body: RequestBody) -> SharedBody {
        SharedBody(Arc::new(Mutex::new(body)))
    }

    fn body(&self) -> MutexGuard<'_, RequestBody> {
        self.0.locked()
    }

    /// Reads and discards the rest of the body, within limits. Do not call this for a client that
    /// expects `100 Continue`, because reading would make it send the body.
    pub async fn drain(mut self) {
        let mut drained = 0;
        let draining = async {
            while let Some(Ok(frame)) = self.frame().await {
                drained += frame.data_ref().map_or(0, Bytes::len);
                if drained > MAX_DRAIN_BYTES {
                    return;
                }
            }
        };
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, draining).await;
    }
}

impl HttpBody for SharedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut *self.body()).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body().size_hint()
    }
}

/// A response body that reports its progress over HTTP/2, and keeps a guard `T` alive until hyper
/// has consumed it.
pub struct ResponseBody<T> {
    inner: Body,
    is_http_2: bool,
    /// The part of the current frame that has not been returned yet.
    buffered: Bytes,
    /// Bytes not yet returned, including the current frame. `None` if the length is unknown.
    remaining: Option<u64>,
    last_chunk_len: usize,
    _guard: T,
}

impl<T> ResponseBody<T> {
    pub fn new(inner: Body, length: Option<u64>, is_http_2: bool, guard: T) -> ResponseBody<T> {
        ResponseBody {
            inner,
            is_http_2,
            buffered: Bytes::new(),
            remaining: length,
            last_chunk_len: 0,
            _guard: guard,
        }
    }

    fn next_chunk(&mut self) -> Bytes {
        let mut size = self.buffered.len().min(CHUNK_SIZE);
        if self.remaining == Some(size as u64) && size > LAST_CHUNK_SIZE {
            size -= LAST_CHUNK_SIZE;
        }
        self.remaining = self
            .remaining
            .map(|remaining| remaining.saturating_sub(size as u64));
        self.last_chunk_len = size;
        self.buffered.split_to(size)
    }
}

impl<T: Unpin> HttpBody for ResponseBody<T> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let body = self.get_mut();
        if !body.is_http_2 {
            return Pin::new(&mut body.inner).poll_frame(cx);
        }
        let last_chunk_len = std::mem::take(&mut body.last_chunk_len);
        let _ = DELIVERY.try_with(|delivery| delivery.update(last_chunk_len, false));
        if body.buffered.is_empty() {
            match ready!(Pin::new(&mut body.inner).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => body.buffered = data,
                    Err(other) => return Poll::Ready(Some(Ok(other))),
                },
                other => return Poll::Ready(other),
            }
        }
        let chunk = body.next_chunk();
        let _ = DELIVERY.try_with(|delivery| delivery.update(0, true));
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.buffered.is_empty() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match (self.buffered.is_empty(), self.remaining) {
            (true, _) => self.inner.size_hint(),
            (false, Some(remaining)) => SizeHint::with_exact(remaining),
            (false, None) => SizeHint::default(),
        }
    }
}
