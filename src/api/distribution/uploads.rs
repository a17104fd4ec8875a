//! Handlers for blob uploads: monolithic, chunked, and mounted from another repository or a file.

use std::path::Path;

use axum::response::Response;
use futures_util::StreamExt;
use http::request::Parts;
use http::{StatusCode, header};

use crate::api::distribution::authorize::authorize_mount_source;
use crate::api::distribution::body::Incoming;
use crate::api::distribution::context::RequestContext;
use crate::api::distribution::error::Failure;
use crate::api::distribution::handlers::{HandlerResult, WithHeader, empty_response, query};
use crate::api::distribution::headers;
use crate::api::distribution::headers::value;
use crate::api::distribution::range::{parse_chunk, uploaded_range};
use crate::model::oci::{Algorithm, Digest, RepositoryName};
use crate::model::topology::AdminSocket;
use crate::registry::{Chunk, Repository, Step};
use crate::util::budget::Budget;
use crate::util::per_client::network_of;

/// Builds the response that reports an upload session's location and current length.
pub(super) fn upload_response(
    status: StatusCode,
    name: &RepositoryName,
    id: &str,
    length: u64,
) -> Response {
    empty_response(status)
        .with_header(header::LOCATION, format!("/v2/{name}/blobs/uploads/{id}"))
        .with_header(header::RANGE, uploaded_range(length))
        .with_header(headers::UPLOAD_UUID, id)
}

fn blob_created(name: &RepositoryName, digest: &Digest) -> Response {
    empty_response(StatusCode::CREATED)
        .with_header(header::LOCATION, format!("/v2/{name}/blobs/{digest}"))
        .with_header(headers::CONTENT_DIGEST, digest.to_string())
}

/// Mounts a blob, stores a monolithic upload or opens a session, depending on the query.
pub(super) async fn start_upload(
    context: &RequestContext<'_>,
    repository: Repository,
    body: Incoming,
) -> HandlerResult {
    let request = context.request;
    let name = repository.name().clone();
    let query = query(request);
    if let Some(mount) = query.first("mount")
        && let Ok(digest) = mount.parse::<Digest>()
    {
        let from_param = query.first("from");
        let from = match from_param.as_deref().map(str::parse::<RepositoryName>) {
            Some(Ok(source)) => authorize_mount_source(context, &name, &source)?,
            _ => None,
        };
        // An invalid or forbidden `from` must not be treated as a mount from any repository.
        let is_source_valid = from_param.is_none() || from.is_some();
        if is_source_valid && repository.mount_blob(&digest, from.as_ref()).await? {
            repository.expect_in_manifest(&digest)?;
            return Ok(blob_created(&name, &digest));
        }
        // Access to the admin socket already implies access to the node's files.
        if let (Some(file), Some(AdminSocket)) = (query.first("file"), request.extensions.get())
            && repository.link_file(&digest, Path::new(&*file)).await?
        {
            return Ok(blob_created(&name, &digest));
        }
    }
    let digest = query.first("digest").map(|text| text.parse::<Digest>());
    let digest = digest.transpose()?;
    let algorithm = query.first("digest-algorithm").map(|text| text.parse());
    let algorithm: Option<Algorithm> = algorithm.transpose()?;
    let client = context.caller.origin.client.map(network_of);
    let Some(digest) = digest else {
        let id = repository.start_upload(algorithm, client).await?;
        return Ok(upload_response(StatusCode::ACCEPTED, &name, &id, 0));
    };
    let mut bytes = Box::pin(body.stream().peekable());
    // A digest without a body announces an upload that follows in later requests.
    if bytes.as_mut().peek().await.is_none() && digest != Digest::of(digest.algorithm(), b"") {
        let id = repository
            .start_upload(Some(digest.algorithm()), client)
            .await?;
        return Ok(upload_response(StatusCode::ACCEPTED, &name, &id, 0));
    }
    repository.check_room_for(content_length(request).unwrap_or(0))?;
    repository.put_blob(&digest, bytes).await?;
    Ok(blob_created(&name, &digest))
}

fn content_length(request: &Parts) -> Option<u64> {
    headers::text(&request.headers, header::CONTENT_LENGTH)?
        .parse()
        .ok()
}

/// Returns the offset and length of the body of a PATCH or final PUT.
pub(super) fn chunk_from_headers(request: &Parts) -> Result<Chunk, Failure> {
    let Some(text) = headers::text(&request.headers, header::CONTENT_RANGE) else {
        return Ok(Chunk {
            at: None,
            length: content_length(request),
        });
    };
    let range = parse_chunk(text).ok_or_else(|| {
        let message = format!("invalid Content-Range {text:?}: expected <first>-<last>");
        Failure::bad_request("BLOB_UPLOAD_INVALID", message)
    })?;
    let declared = headers::text(&request.headers, header::CONTENT_LENGTH);
    match declared.filter(|declared| declared.parse() != Ok(range.length)) {
        None => Ok(Chunk {
            at: Some(range.start),
            length: Some(range.length),
        }),
        Some(content_length) => {
            let message = format!(
                "Content-Range specifies {} bytes, but Content-Length is {content_length}",
                range.length
            );
            Err(Failure::bad_request("SIZE_INVALID", message))
        }
    }
}

/// Runs one step of an upload session and returns its length. Errors carry the session's location.
pub(super) async fn run_step(
    repository: &Repository,
    id: &str,
    operation: Step,
) -> Result<u64, Failure> {
    let result = repository
        .upload_step(id, operation, Budget::default())
        .await;
    result.map_err(|error| {
        let location = format!("/v2/{}/blobs/uploads/{id}", repository.name());
        Failure::from(error).with_header(header::LOCATION, value(location))
    })
}

/// Appends any final chunk and completes the upload under the `digest` parameter.
pub(super) async fn finish_upload(
    repository: Repository,
    id: &str,
    request: &Parts,
    body: Incoming,
) -> HandlerResult {
    let missing = || {
        Failure::bad_request(
            "DIGEST_INVALID",
            "the `digest` parameter is required to complete an upload",
        )
    };
    let digest: Digest = query(request)
        .first("digest")
        .ok_or_else(missing)?
        .parse()?;
    let chunk = chunk_from_headers(request)?;
    let finish = Step::Finish(chunk, body.stream(), digest.clone());
    run_step(&repository, id, finish).await?;
    Ok(blob_created(repository.name(), &digest))
}
