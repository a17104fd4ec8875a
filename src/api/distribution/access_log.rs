//! The access log: one entry per request, written when the last byte of the response has been
//! handed to the connection or the client has disconnected.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{Method, StatusCode};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tracing::{Span, field};

use crate::api::distribution::outcome::Outcome;
use crate::util::request_id::RequestId;
use crate::util::telemetry::HttpMetrics;
use crate::util::traces;

/// The status logged when the client disconnects before the response, following nginx's convention.
pub const CLIENT_CLOSED_REQUEST: StatusCode = match StatusCode::from_u16(499) {
    Ok(status) => status,
    Err(_) => panic!("499 is a valid status code"),
};

/// An access log entry. Dropping it writes the entry, records metrics and ends the trace span.
pub struct AccessLogEntry {
    pub id: RequestId,
    pub span: Span,
    pub started_at: Instant,
    pub client: Option<SocketAddr>,
    /// The account name, or empty if the request was not authenticated.
    pub account: String,
    pub method: Method,
    pub route: &'static str,
    pub repository: String,
    /// Tag or digest.
    pub reference: String,
    pub status: StatusCode,
    /// The cause of an internal error. It is logged but never sent to the client.
    pub cause: Option<String>,
    /// Request body bytes received. Shared because the body may outlive the handler.
    pub received: Arc<AtomicU64>,
    /// Response body bytes sent.
    pub sent: u64,
    /// Response body bytes not yet sent. Nonzero at the end means that the response was cut short.
    pub unsent: u64,
    /// Whether a replication rule sent the request, rather than a client.
    pub is_background: bool,
    pub metrics: HttpMetrics,
    /// `None` unless a client is pulling or pushing.
    pub(super) outcome: Option<Outcome>,
}

impl Drop for AccessLogEntry {
    fn drop(&mut self) {
        if let Some(outcome) = self.outcome.take().filter(|_| !self.is_background) {
            let client = (self.client.map(|it| it.ip()), self.account.as_str());
            outcome.record((self.id, self.route, self.status), &self.repository, client);
        }
        let AccessLogEntry {
            id,
            account,
            method,
            route,
            repository,
            reference,
            sent,
            ..
        } = self;
        let (status, elapsed) = (self.status.as_u16(), self.started_at.elapsed());
        self.metrics.record(route, status, elapsed);
        if self.is_background && self.status.is_server_error() {
            self.metrics.record_background_failure(route);
        }
        let attributes = || {
            [
                ("http.request.method", method.to_string()),
                ("http.response.status_code", status.to_string()),
                ("roadstead.request", id.to_string()),
                ("roadstead.repository", repository.clone()),
                ("roadstead.reference", reference.clone()),
            ]
        };
        traces::end(&self.span, route, attributes, status >= 500);
        let ms = elapsed.as_millis();
        let received = self.received.load(Ordering::Relaxed);
        let is_truncated = self.unsent > 0;
        let client = self.client.map(field::display);
        if let Some(cause) = &self.cause {
            tracing::error!(%id, client, who = account, %method, route, repository, reference, status, ms, received, sent, is_cut = is_truncated, cause, "request failed with an internal error");
        } else if *route == "health" {
            tracing::debug!(%id, client, %method, route, status, ms, "request");
        } else {
            tracing::info!(%id, client, who = account, %method, route, repository, reference, status, ms, received, sent, is_cut = is_truncated, "request");
        }
    }
}

/// Wraps the response body so that `entry` is written when the body is finished or dropped.
pub fn log_on_completion(response: Response, mut entry: AccessLogEntry) -> Response {
    let declared = response.headers().get(CONTENT_LENGTH);
    let declared = declared.and_then(|length| length.to_str().ok()?.parse().ok());
    response.map(|body| {
        // A streamed blob has its length only in the header. A HEAD response has no body.
        entry.unsent = if entry.method == Method::HEAD || body.is_end_stream() {
            0
        } else {
            declared.unwrap_or(body.size_hint().lower())
        };
        Body::new(LoggedBody { body, entry })
    })
}

struct LoggedBody {
    body: Body,
    entry: AccessLogEntry,
}

impl HttpBody for LoggedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(bytes) = frame.data_ref()
        {
            let len = bytes.len() as u64;
            self.entry.sent += len;
            self.entry.unsent = self.entry.unsent.saturating_sub(len);
        }
        if let (Poll::Ready(Some(Err(error))), Some(outcome)) = (&polled, &mut self.entry.outcome) {
            outcome.see_broken_body(error);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use http_body_util::BodyExt;
    use tracing_subscriber::fmt::MakeWriter;

    use super::*;
    use crate::util::telemetry::Metrics;

    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl std::io::Write for Log {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    impl MakeWriter<'_> for Log {
        type Writer = Log;

        fn make_writer(&self) -> Log {
            self.clone()
        }
    }

    impl Log {
        /// Runs `work` and returns its log output.
        fn capture(work: impl FnOnce()) -> String {
            let log = Log::default();
            let subscriber = tracing_subscriber::fmt()
                .with_ansi(false)
                .with_writer(log.clone())
                .finish();
            tracing::subscriber::with_default(subscriber, work);
            let bytes = log.0.lock().unwrap().clone();
            String::from_utf8(bytes).unwrap()
        }
    }

    fn entry(route: &'static str) -> AccessLogEntry {
        AccessLogEntry {
            id: "00000000000000ab".parse().unwrap(),
            span: Span::none(),
            started_at: Instant::now(),
            client: Some(([192, 0, 2, 7], 40).into()),
            account: "ann".to_owned(),
            method: Method::GET,
            route,
            repository: "team/app".to_owned(),
            reference: "v1".to_owned(),
            status: StatusCode::OK,
            cause: None,
            received: Arc::new(AtomicU64::new(3)),
            sent: 0,
            unsent: 0,
            is_background: false,
            metrics: Metrics::new().http(),
            outcome: None,
        }
    }

    #[test]
    fn logs_after_response_body_is_sent() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let log = Log::capture(|| {
            let response =
                log_on_completion(Response::new(Body::from("12345")), entry("get-manifest"));
            tracing::info!("answered");
            let body = runtime.block_on(response.into_body().collect());
            assert_eq!(body.unwrap().to_bytes(), "12345");
        });
        let (before, line) = log.split_once("answered").unwrap();
        assert!(!before.contains("request"), "{log}");
        for expected in [
            "id=00000000000000ab",
            "client=192.0.2.7:40",
            "who=\"ann\"",
            "method=GET",
            "route=\"get-manifest\"",
            "repository=\"team/app\"",
            "reference=\"v1\"",
            "status=200",
            "received=3",
            "sent=5",
            "is_cut=false",
        ] {
            assert!(line.contains(expected), "{expected} is not in {line}");
        }
        assert_eq!(line.matches("request").count(), 1, "{line}");
    }

    #[test]
    fn marks_disconnects_and_omits_health_checks() {
        let log_unsent = |response: Response, route| {
            Log::capture(|| drop(log_on_completion(response, entry(route))))
        };
        let output = log_unsent(Response::new(Body::from("12345")), "get-blob");
        assert!(output.contains("sent=0 is_cut=true"), "{output}");
        let stream = futures_util::stream::iter([Ok::<_, std::io::Error>("12")]);
        let mut blob = Response::new(Body::from_stream(stream));
        blob.headers_mut().insert(CONTENT_LENGTH, 5.into());
        let output = log_unsent(blob, "get-blob");
        assert!(output.contains("sent=0 is_cut=true"), "{output}");
        let mut head = Response::new(Body::empty());
        head.headers_mut().insert(CONTENT_LENGTH, 5.into());
        let output = log_unsent(head, "get-blob");
        assert!(output.contains("sent=0 is_cut=false"), "{output}");
        let output = Log::capture(|| {
            let mut entry = entry("get-manifest");
            entry.method = Method::HEAD;
            drop(log_on_completion(Response::new(Body::from("12345")), entry));
        });
        assert!(output.contains("sent=0 is_cut=false"), "{output}");
        let no_response = Log::capture(|| {
            let mut entry = entry("put-manifest");
            entry.status = CLIENT_CLOSED_REQUEST;
            drop(entry);
        });
        assert!(no_response.contains("status=499"), "{no_response}");
        assert_eq!(log_unsent(Response::new(Body::empty()), "health"), "");
    }
}
