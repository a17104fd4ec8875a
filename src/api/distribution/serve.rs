//! The entry point for distribution API requests: assigns a request ID, dispatches the request,
//! adds the common response headers and writes the access log.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{MethodRouter, any};
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderValue, Method, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt;

use crate::api::distribution::access_log::AccessLogEntry;
use crate::api::distribution::body::Incoming;
use crate::api::distribution::dispatch::{NetworkOnly, dispatch};
use crate::api::distribution::error::Failure;
use crate::api::distribution::outcome::Outcome;
use crate::api::distribution::route::Route;
use crate::api::distribution::{access_log, headers, ollama, resolve};
use crate::auth::Login;
use crate::model::access::{Principal, Who};
use crate::model::topology::AdminSocket;
use crate::model::topology::Client;
use crate::registry::Registry;
use crate::util::request_id::RequestId;
use crate::util::telemetry::HttpMetrics;

/// Returns the handler for `/v2/…`, `/token` and `/healthz`. It bypasses axum's routing because
/// routes must be parsed from the undecoded path.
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
    let origin = login.request_origin(&request);
    let body = Incoming::new(count_bytes(body, received.clone()), declared, origin.client);
    let method = request.method.clone();
    let mut routed = resolve::resolve_route(registry, login, &request);
    let selection = routed.as_mut().ok().and_then(|it| it.selection.take());
    let parsed_route = routed.as_ref().ok().map(|it| &it.route);
    let repository = parsed_route.and_then(Route::repository);
    let reference = parsed_route.and_then(Route::reference);
    let span = id.span("client", &request.headers);
    let mut log_entry = AccessLogEntry {
        id,
        span: span.clone(),
        started_at: Instant::now(),
        client: origin.client.map(|ip| {
            let direct = request.extensions.get().map(|Client(address)| *address);
            let own = direct.filter(|address| address.ip().to_canonical() == ip);
            own.unwrap_or((ip, 0).into())
        }),
        account: String::new(),
        method: method.clone(),
        route: parsed_route.map_or("none", Route::name),
        repository: repository.map(ToString::to_string).unwrap_or_default(),
        reference: reference.map_or_else(String::new, |reference| reference.to_string()),
        // Stays in place if the client disconnects before there is a response.
        status: access_log::CLIENT_CLOSED_REQUEST,
        cause: None,
        received,
        sent: 0,
        unsent: 0,
        is_background: request.extensions.get::<AdminSocket>().is_some()
            && request.headers.contains_key(Who::RULE_HEADER),
        metrics: metrics.clone(),
        outcome: parsed_route.and_then(|route| Outcome::of(registry, route, &method)),
    };
    let is_blob = matches!(parsed_route, Some(Route::GetBlob(..)));
    let handling = async {
        let result = match routed {
            Ok(resolved) => {
                dispatch(
                    registry,
                    login,
                    resolved,
                    (&request, &origin),
                    body,
                    &mut log_entry,
                )
                .await
            }
            Err(error) => Err(Failure::from(error)),
        };
        result.unwrap_or_else(|mut failure| {
            if let Some(outcome) = &mut log_entry.outcome {
                outcome.see_failure(&failure);
            }
            log_entry.cause = failure.take_cause();
            failure.name_region(registry.region());
            failure.into_response(id)
        })
    };
    // Pin the large future here so that the wrappers do not copy it.
    let mut response = id.scope(span, std::pin::pin!(handling)).await;
    log_entry.status = response.status();
    ollama::adapt(&request, &origin, is_blob, &mut response);
    let is_network_only = response.extensions().get::<NetworkOnly>().is_some();
    let response_headers = response.headers_mut();
    if let Some(selection) = selection {
        selection.adapt(response_headers);
    }
    response_headers.insert(
        headers::API_VERSION,
        HeaderValue::from_static("registry/2.0"),
    );
    response_headers.insert(
        headers::REGION,
        headers::value(registry.region().to_string()),
    );
    response_headers.insert(headers::INDEX, headers::value(registry.index_token()));
    response_headers.insert(headers::REQUEST, headers::value(id.to_string()));
    // The console shares this origin, so browsers must not run pushed content as HTML or script.
    response_headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    let is_private = ![
        "",
        Principal::new(Who::Anonymous).as_str(),
        Principal::new(Who::Everyone).as_str(),
    ]
    .contains(&&*log_entry.account);
    let is_immutable = is_blob && log_entry.status.as_u16() < 400;
    if let Some(directives) = cache_control(is_private || is_network_only, is_immutable) {
        let entry = response_headers.entry(header::CACHE_CONTROL);
        entry.or_insert(HeaderValue::from_static(directives));
    }
    let has_no_body =
        [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&log_entry.status);
    if has_no_body || method == Method::HEAD && log_entry.status != StatusCode::OK {
        strip_body(&mut response);
    }
    access_log::log_on_completion(response, log_entry)
}

/// Keeps a shared cache from serving one account's responses to others, or a tag that has moved.
fn cache_control(is_private: bool, is_immutable: bool) -> Option<&'static str> {
    match (is_private, is_immutable) {
        (true, true) => Some("private"),
        (true, false) => Some("private, no-cache"),
        (false, false) => Some("no-cache"),
        (false, true) => None,
    }
}

/// Removes the body but keeps its length for HEAD. An empty body gets no `Content-Length`
/// (RFC 9110, section 8.6).
fn strip_body(response: &mut Response) {
    match response.body().size_hint().exact() {
        Some(length) if length > 0 => {
            let length = HeaderValue::from(length);
            response
                .headers_mut()
                .insert(header::CONTENT_LENGTH, length);
            *response.body_mut() = Body::empty();
        }
        // Use a body of unknown length, or axum would add `Content-Length: 0`.
        _ => *response.body_mut() = Body::from_stream(stream::empty::<io::Result<Bytes>>()),
    }
}

/// Wraps `body` to add the size of each frame to `received`.
fn count_bytes(body: Body, received: Arc<AtomicU64>) -> Body {
    Body::new(body.map_frame(move |frame| {
        if let Some(bytes) = frame.data_ref() {
            received.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        frame
    }))
}
