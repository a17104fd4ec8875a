//! Resolves image names for callers that have the pull permission.
//!
//! Other callers get the same response as for an image that does not exist, so names do not leak.
//!
//! Lookups read this node's replica of the metadata. Their staleness is the time since the node
//! last knew that it had every acknowledged write, or `None` if it is up to date.

use std::io;
use std::time::Duration;

use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::http::StatusCode;

use crate::api::admin::call::api::Api;
use crate::api::admin::call::caller::Caller;
use crate::api::admin::call::error::{ApiError, login_unavailable};
use crate::audit::Outcome;
use crate::model::access::Rights;
use crate::model::oci::{Digest, ImageName, Reference, RepositoryName};
use crate::state::View;
use crate::util::budget::Budget;
use crate::util::clock::milliseconds;

pub const IMAGE_HINT: &str =
    "list tags with `roadstead image list`, or repositories with `roadstead repo list`";
/// How long a lookup waits for the leader to confirm a local miss.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of manifests and blobs that a query visits for one image.
pub const MAX_IMAGE_PARTS: usize = 100_000;
/// Larger image configs are not read.
pub const MAX_CONFIG_BYTES: u64 = 1 << 20;

pub fn invalid_image(message: impl ToString) -> ApiError {
    ApiError::invalid(message, IMAGE_HINT)
}

/// Parses `REPOSITORY`, `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
pub fn parse_image_or_repository(
    text: &str,
) -> Result<(RepositoryName, Option<Reference>), ApiError> {
    if !text.contains([':', '@']) {
        return Ok((text.parse().map_err(invalid_image)?, None));
    }
    let image: ImageName = text.parse().map_err(invalid_image)?;
    Ok((image.repository, Some(image.reference)))
}

pub fn too_large(name: &ImageName) -> ApiError {
    let message = format!("{name} contains more than {MAX_IMAGE_PARTS} manifests and blobs");
    let hint = "request one of its child manifests by digest";
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "TOO_LARGE", message, hint)
}

fn not_found(subject: impl std::fmt::Display) -> ApiError {
    let message = format!("{subject} does not exist, or you do not have permission to pull it");
    ApiError::unknown(message, IMAGE_HINT)
}

/// Returns the caller's rights on `repository`. Without the pull permission, audits the denial of
/// `action` and fails with the same 404 as if `subject` did not exist.
pub fn require_pull(
    api: &Api,
    caller: &Caller,
    repository: &RepositoryName,
    subject: impl std::fmt::Display,
    action: &str,
) -> Result<Rights, ApiError> {
    let view = api.metadata.view();
    let rights = view.rights(&caller.principal, repository, caller.now_ms())?;
    if rights.has(Rights::PULL) {
        if let Some(reason) = caller.stale_permissions_reason
            && !view.policy(&repository.into())?.public.value
        {
            return Err(login_unavailable(reason));
        }
        return Ok(rights);
    }
    let event = caller.event(action, repository, Outcome::Denied);
    caller.audit(event.with_detail("requires the pull permission"));
    Err(not_found(subject))
}

/// Runs `lookup` on the local state, and returns the value with its staleness in milliseconds.
///
/// A miss is confirmed with the leader before it is reported as a 404 for `subject`.
pub async fn find_confirmed<T>(
    api: &Api,
    subject: impl std::fmt::Display,
    lookup: impl Fn(&View) -> io::Result<Option<T>>,
) -> Result<(T, Option<u64>), ApiError> {
    let read = api.metadata.full_read(&lookup).await?;
    let staleness = read.staleness.map(milliseconds);
    if let Some(found) = read.value {
        return Ok((found, staleness));
    }
    let found = api
        .metadata
        .confirm(Budget::new(CONFIRM_TIMEOUT), &lookup)
        .await?;
    Ok((found.ok_or_else(|| not_found(subject))?, None))
}

/// Returns the digest of the manifest that `name` refers to, and the staleness in milliseconds.
pub async fn resolve(api: &Api, name: &ImageName) -> Result<(Digest, Option<u64>), ApiError> {
    let lookup = |view: &View| match &name.reference {
        Reference::Tag(tag) => view.tag(&name.repository, tag),
        Reference::Digest(digest) => {
            let exists = view.has_manifest(&name.repository, digest)?;
            Ok(exists.then(|| digest.clone()))
        }
    };
    find_confirmed(api, name, lookup).await
}

/// A path parameter whose rejection the handler converts to an API error.
pub type PathParam = Result<Path<String>, PathRejection>;

/// Parses and resolves the image in a request path. Returns its name, its digest and the staleness
/// in milliseconds.
pub async fn resolve_image_path(
    api: &Api,
    path: PathParam,
) -> Result<(ImageName, Digest, Option<u64>), ApiError> {
    let Path(text) = path.map_err(|error| invalid_image(error.body_text()))?;
    let name: ImageName = text.parse().map_err(invalid_image)?;
    let (digest, staleness_ms) = resolve(api, &name).await?;
    Ok((name, digest, staleness_ms))
}
