//! One request, from its arrival to its line in the log.

use super::access_log;
use super::access_log::Line;
use super::body::Incoming;
use super::dispatch::dispatch;
use super::error::Failure;
use super::headers;
use super::meant;
use super::route::Route;
use crate::login::Login;
use crate::registry::Registry;
use crate::request_id::RequestId;
use crate::telemetry::HttpMetrics;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{MethodRouter, any};
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderValue, Method, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// `/v2/…`, `/token` and `/healthz`. axum only carries: routing is by `path.rs`, from the raw path.
pub fn router(registry: Registry, login: Login, metrics: HttpMetrics) -> MethodRouter {
    any(serve).with_state(Arc::new((registry, login, metrics)))
}

async fn serve(
    State(state): State<Arc<(Registry, Login, HttpMetrics)>>,
    request: Request,
) -> Response {
    let (registry, login, metrics) = &*state;
    let id = RequestId::random();
    let (request, body) = request.into_parts();
    let received = Arc::new(AtomicU64::new(0));
    let declared = body.size_hint().exact();
    let body = Incoming::new(counted(body, received.clone()), declared);
    let method = request.method.clone();
    let routed = meant::route(registry, login, &request);
    let named = routed.as_ref().ok();
    let text = |named: Option<String>| named.unwrap_or_default();
    let span = id.span("client", &request.headers);
    let mut line = Line {
        id,
        span: span.clone(),
        began: Instant::now(),
        client: request.extensions.get().copied(),
        who: String::new(),
        method: method.clone(),
        route: named.map_or("none", Route::name),
        repository: text(named.and_then(Route::repository).map(ToString::to_string)),
        reference: text(named.and_then(Route::reference).map(|r| r.to_string())),
        // Until there is an answer: the client has left before it.
        status: access_log::NO_ANSWER,
        cause: None,
        received,
        sent: 0,
        unsent: 0,
        metrics: metrics.clone(),
    };
    let answering = async {
        let answer = match routed {
            Ok(route) => dispatch(registry, login, route, &request, body, &mut line.who).await,
            Err(refused) => Err(Failure::from(refused)),
        };
        answer.unwrap_or_else(|mut failure| {
            line.cause = failure.take_cause();
            failure.into_response(id)
        })
    };
    // Pinned here, or each wrapper would copy its kilobytes.
    let mut response = id.serve(span, std::pin::pin!(answering)).await;
    line.status = response.status();
    let set = response.headers_mut();
    set.insert(
        headers::API_VERSION,
        HeaderValue::from_static("registry/2.0"),
    );
    set.insert(
        headers::REGION,
        headers::value(registry.region().to_string()),
    );
    set.insert(headers::INDEX, headers::value(registry.index_token()));
    set.insert(headers::REQUEST, headers::value(id.to_string()));
    // The console is of the same origin: nothing that was pushed is a page or a script.
    set.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    let has_no_body = [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&line.status);
    if has_no_body || method == Method::HEAD && line.status != StatusCode::OK {
        leave_out_body(&mut response);
    }
    access_log::logged(response, line)
}

/// Its length stays, for HEAD; where there was nothing to leave out there is none (RFC 9110, 8.6).
fn leave_out_body(response: &mut Response) {
    match response.body().size_hint().exact() {
        Some(length) if length > 0 => {
            let length = HeaderValue::from(length);
            response
                .headers_mut()
                .insert(header::CONTENT_LENGTH, length);
            *response.body_mut() = Body::empty();
        }
        // Of a length that axum does not know, or it would write one of 0.
        _ => *response.body_mut() = Body::from_stream(stream::empty::<io::Result<Bytes>>()),
    }
}

/// The body, whose bytes are counted as they come.
fn counted(body: Body, received: Arc<AtomicU64>) -> Body {
    Body::new(body.map_frame(move |frame| {
        if let Some(bytes) = frame.data_ref() {
            received.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        frame
    }))
}
