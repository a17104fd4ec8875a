//! Handlers for the reads that a push needs, if the account may push but not pull.
//!
//! Invariant: a response reveals nothing that a push could not find out. No handler contacts an
//! upstream, or counts as a pull.

use axum::body::Body;
use axum::response::Response;
use http::header;

use crate::api::distribution::context::RequestContext;
use crate::api::distribution::handlers::{HandlerResult, WithHeader};
use crate::api::distribution::headers;
use crate::model::oci::{Digest, Reference};
use crate::registry::{Error, Repository};
use crate::util::budget::Budget;

fn describe(body: Body, digest: &Digest, media_type: &str, size: u64) -> Response {
    Response::new(body)
        .with_header(headers::CONTENT_DIGEST, digest.to_string())
        .with_header(header::CONTENT_TYPE, media_type)
        .with_header(header::CONTENT_LENGTH, size.to_string())
}

/// Serves HEAD for a blob. The push of a manifest that references the blob would also reveal
/// whether the repository has it.
pub(super) async fn blob(repository: Repository, digest: &Digest) -> HandlerResult {
    let size = repository.head_blob(digest, Budget::default()).await?;
    Ok(describe(
        Body::empty(),
        digest,
        "application/octet-stream",
        size,
    ))
}

/// Serves HEAD for any manifest, and GET for one that the account has just pushed.
///
/// HEAD always returns 404, which hides the tags. It also makes the client send the manifest, which
/// Helm and oras must have done before they may read it back.
pub(super) async fn manifest(
    context: &RequestContext<'_>,
    repository: Repository,
    reference: &Reference,
) -> HandlerResult {
    if context.client.is_head {
        return Err(Error::ManifestUnknown.into());
    }
    let stored = repository
        .read_manifest(reference, Budget::default())
        .await?
        .value;
    let size = stored.bytes.len() as u64;
    Ok(describe(
        Body::from(stored.bytes),
        &stored.digest,
        &stored.media_type,
        size,
    ))
}
