//! HTTP endpoints through which peers download, verify and replicate blobs.
//!
//! Peers are served from local data only, so one fetch never triggers another (invariant F5). The
//! `/copies` routes receive a replica that another node streams during a push.

use std::convert::Infallible;
use std::fmt::Display;
use std::num::NonZero;
use std::str::FromStr;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, Path, Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderName, StatusCode, header};
use prost::Message;
use serde::Deserialize;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::io::StreamReader;

use crate::api::peer::gate::Caller;
use crate::api::peer::uploads::with_idle_timeout;
use crate::flow::transfer_budget::TRANSFERS;
use crate::model::oci::{Digest, RepositoryName};
use crate::net::peers::{BASE_HEADER, SIZE_HEADER};
use crate::registry::{Error, FramesRequest, MAX_CANDIDATES, Registry};

/// The minimum time between two progress reports of one transfer.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(10);

pub fn routes(registry: Registry) -> Router {
    Router::new()
        .route("/blobs/{digest}", get(read))
        .route("/blobs/{digest}/check", post(check))
        .route("/blobs/{digest}/frames", post(read_frames))
        .route("/copies/{id}", put(receive_range).delete(cancel))
        .route("/copies/{id}/frames/{base}", put(receive_range))
        .route("/copies/{id}/finish", post(finish))
        .with_state(registry)
}

type ErrorResponse = (StatusCode, String);

fn error_response(error: Error) -> ErrorResponse {
    let status = match error {
        Error::BlobUnknown | Error::UploadUnknown => StatusCode::NOT_FOUND,
        Error::UploadOffset { .. } | Error::DigestMismatch(_) | Error::SizeMismatch(_) => {
            StatusCode::CONFLICT
        }
        Error::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
        _ if error.is_unavailable() => StatusCode::SERVICE_UNAVAILABLE,
        Error::ClientGone(_) => StatusCode::BAD_REQUEST,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    if status == StatusCode::INTERNAL_SERVER_ERROR {
        tracing::error!(
            error = &error as &dyn std::error::Error,
            "failed to serve a peer's blob request"
        );
    }
    (status, error.to_string())
}

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, ErrorResponse> {
    text.parse()
        .map_err(|error: T::Err| (StatusCode::BAD_REQUEST, error.to_string()))
}

/// Returns the start of `Range: bytes=N-`, the only form that nodes send, or 0 without one.
fn offset(headers: &HeaderMap) -> u64 {
    let range = headers
        .get(header::RANGE)
        .and_then(|value| value.to_str().ok());
    let start = range.and_then(|range| range.strip_prefix("bytes=")?.strip_suffix('-'));
    start.and_then(|start| start.parse().ok()).unwrap_or(0)
}

#[derive(Deserialize)]
struct ReadQuery {
    /// The offset after the last byte to send.
    end: Option<u64>,
    /// Whether a drill reads the start of the blob, which must change nothing on this node.
    #[serde(default)]
    peek: bool,
}

/// Streams the requested range of a local blob, with its total size in a header.
async fn read(
    State(registry): State<Registry>,
    Path(digest): Path<String>,
    Query(query): Query<ReadQuery>,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    let digest: Digest = parse(&digest)?;
    let (start, end) = (offset(&headers), query.end.unwrap_or(u64::MAX));
    if query.peek {
        let peeked = registry.fetcher().peek_for_peer(&digest, end).await;
        let (size, bytes) = peeked.map_err(error_response)?;
        return Ok(([(SIZE_HEADER, size.to_string())], bytes).into_response());
    }
    let blob = registry.fetcher().read_for_peer(&digest, start..end).await;
    let (size, body) = blob.map_err(error_response)?;
    let length = end.min(size).saturating_sub(start);
    let headers = [
        (HeaderName::from_static(SIZE_HEADER), size.to_string()),
        (header::CONTENT_LENGTH, length.to_string()),
    ];
    let body = Body::from_stream(TRANSFERS.meter(None, length, body));
    Ok((headers, body).into_response())
}

#[derive(Deserialize)]
struct FramesQuery {
    /// The digests of the possible bases, separated by commas.
    bases: String,
    /// The bytes per second that the encoder must reach, or 0.
    rate: u64,
    repair: bool,
}

/// Streams a local blob as delta frames. Responds with 204 if it must be fetched plain.
async fn read_frames(
    State(registry): State<Registry>,
    Extension(Caller(from)): Extension<Caller>,
    Path(digest): Path<String>,
    Query(query): Query<FramesQuery>,
    body: Body,
) -> Result<Response, ErrorResponse> {
    let digest: Digest = parse(&digest)?;
    let bases = query.bases.split(',').take(MAX_CANDIDATES);
    let request = FramesRequest {
        from,
        candidates: bases.map(parse).collect::<Result<_, _>>()?,
        min_rate: NonZero::new(query.rate),
        is_repair: query.repair,
    };
    let reports = StreamReader::new(with_idle_timeout(body));
    let received = stream::unfold(reports, |mut reports| async move {
        Some((reports.read_u64().await.ok()?, reports))
    });
    let blob = registry.local_blobs().open(&digest, 0).await;
    let (_, bytes) = blob.map_err(error_response)?;
    let served = registry.deltas().serve(bytes, request, received.boxed());
    Ok(match served.await {
        Some((base, frames)) => {
            ([(BASE_HEADER, base.to_string())], Body::from_stream(frames)).into_response()
        }
        None => StatusCode::NO_CONTENT.into_response(),
    })
}

/// Verifies a local blob against its digest. Responds with 404 if it is missing or was corrupt.
async fn check(
    State(registry): State<Registry>,
    Path(digest): Path<String>,
) -> Result<StatusCode, ErrorResponse> {
    let digest: Digest = parse(&digest)?;
    let is_intact = registry.local_blobs().verify(&digest).await;
    if is_intact.map_err(error_response)? {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(error_response(Error::BlobUnknown))
    }
}

#[derive(Deserialize)]
struct ReceiveQuery {
    offset: u64,
    /// Whether this node has already confirmed data of the transfer.
    #[serde(default)]
    exists: bool,
}

#[derive(Deserialize)]
struct RangePath {
    id: String,
    /// Present if the body is a delta frame against this blob.
    base: Option<String>,
}

/// Writes the body to the incoming transfer `id` at any offset.
///
/// The response starts as soon as data is accepted, and repeatedly reports how much of the body has
/// arrived. The sender paces its transfers by these reports.
async fn receive_range(
    State(registry): State<Registry>,
    Path(RangePath { id, base }): Path<RangePath>,
    Query(ReceiveQuery { offset, exists }): Query<ReceiveQuery>,
    body: Body,
) -> Result<Response, ErrorResponse> {
    let base: Option<Digest> = base.as_deref().map(parse).transpose()?;
    let (counter, mut length) = watch::channel(0_u64);
    let body = Box::pin(with_idle_timeout(body).inspect_ok(move |chunk| {
        counter.send_modify(|length| *length = length.saturating_add(chunk.len() as u64));
    }));
    let mut receiving = async move {
        let replicator = registry.replicator();
        let received = match &base {
            Some(base) => {
                replicator
                    .receive_frame(&id, offset, exists, base, body)
                    .await
            }
            None => replicator.receive_range(&id, offset, exists, body).await,
        };
        received.map_err(error_response)
    }
    .boxed();
    tokio::select! {
        received = &mut receiving => return Ok(format!("{}\n", received?).into_response()),
        Ok(()) = length.changed() => {}
    }
    length.mark_changed();
    Ok(progress_lines(receiving, length).into_response())
}

/// Runs `receiving`, and yields a line with the new `length` when that has changed. The last line
/// is the final length, or the error message.
fn progress_lines(
    receiving: BoxFuture<'static, Result<u64, ErrorResponse>>,
    length: watch::Receiver<u64>,
) -> Body {
    let start = Some((receiving, length, Instant::now()));
    Body::from_stream(stream::unfold(start, |state| async move {
        let (mut receiving, mut length, report_at) = state?;
        let changed = async {
            tokio::time::sleep_until(report_at).await;
            length.changed().await
        };
        let ended = tokio::select! {
            received = &mut receiving => Some(received),
            Ok(()) = changed => None,
        };
        let (line, next) = match ended {
            Some(Ok(received)) => (format!("{received}\n"), None),
            Some(Err((_, message))) => (format!("{message}\n"), None),
            None => {
                let line = format!("{}\n", *length.borrow_and_update());
                let report_at = Instant::now() + PROGRESS_INTERVAL;
                (line, Some((receiving, length, report_at)))
            }
        };
        Some((Ok::<_, Infallible>(line), next))
    }))
}

#[derive(Deserialize)]
struct FinishQuery {
    digest: String,
    size: u64,
    repository: String,
    /// The Raft log index at which `repository` is given access to the blob.
    index: u64,
}

/// Verifies and stores the transfer `id`, and responds with an encoded receipt: this node's promise
/// that it has synced the blob and will keep it for a limited time.
async fn finish(
    State(registry): State<Registry>,
    Path(id): Path<String>,
    Query(query): Query<FinishQuery>,
) -> Result<Vec<u8>, ErrorResponse> {
    let digest: Digest = parse(&query.digest)?;
    let repository: RepositoryName = parse(&query.repository)?;
    let finished =
        registry
            .replicator()
            .finish_replica(&id, &digest, query.size, &repository, query.index);
    Ok(finished.await.map_err(error_response)?.encode_to_vec())
}

async fn cancel(State(registry): State<Registry>, Path(id): Path<String>) -> StatusCode {
    registry.replicator().cancel_replica(&id).await;
    StatusCode::NO_CONTENT
}
