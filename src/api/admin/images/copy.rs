//! Routes that copy an image to another repository or tag, and preview a copy.

use std::io;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, Route, internal_error, invalid_image,
    parse_image_or_repository, require_pull, route, unavailable,
};
use crate::api::endpoints::{CreateCopy, PlanCopy};
use crate::api::types::{CopiedImage, CopyImage, CopyPlan, STILL_FETCHING};
use crate::audit::Outcome;
use crate::jobs::retention::plan::due_tags;
use crate::model::access::{Action, Pattern};
use crate::model::oci::{ImageName, Reference, RepositoryName, Tag};
use crate::registry::{CopyRequest, Error, Repository};

const ACTION: &str = "image-copy";
/// How long one request works on a copy. It exceeds the budget of a push, so that a push that
/// makes no progress can report its reason, and stays below the timeouts of load balancers.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

pub fn routes() -> Vec<Route> {
    vec![route::<CreateCopy, _>(copy), route::<PlanCopy, _>(plan)]
}

/// Returns the destination repository, and the tag to set there.
fn parse_destination(
    text: &str,
    source: &ImageName,
) -> Result<(RepositoryName, Option<Tag>), ApiError> {
    match (parse_image_or_repository(text)?, &source.reference) {
        ((repository, Some(Reference::Tag(tag))), _) => Ok((repository, Some(tag))),
        ((repository, None), Reference::Tag(tag)) => Ok((repository, Some(tag.clone()))),
        ((repository, None), Reference::Digest(_)) => Ok((repository, None)),
        ((_, Some(Reference::Digest(_))), _) => Err(ApiError::invalid(
            "the destination cannot have a digest, because a copy keeps the digest of its source",
            "specify the destination as REPOSITORY or REPOSITORY:TAG",
        )),
    }
}

/// Returns the first component of a name that looks like a reference to another registry, which is
/// how `skopeo copy` and `crane copy` would read it.
fn host_name(repository: &RepositoryName) -> Option<&str> {
    let (host, _) = repository.as_str().split_once('/')?;
    host.contains('.').then_some(host)
}

fn host_name_warning(repository: &RepositoryName) -> Option<String> {
    host_name(repository).map(|host| {
        format!(
            "{repository} is a new repository in this registry, and nothing was sent to {host}; \
             omit the host name, or use `roadstead export` to copy to another registry"
        )
    })
}

fn api_error(error: Error, source: &ImageName) -> ApiError {
    let message = format!("failed to copy {source}: {error}");
    match error {
        Error::NotAllowed { .. } => ApiError::denied(format!(
            "{message}; on the destination, a copy requires pull, create for each new tag \
             (including signature tags), and overwrite to move a tag"
        )),
        Error::ManifestUnknown | Error::RepositoryUnknown => ApiError::unknown(
            format!("{source} does not exist, or you do not have permission to pull it"),
            "list tags with `roadstead image list`, or repositories with `roadstead repo list`",
        ),
        Error::Unavailable(_)
        | Error::WaitedForPeer(_)
        | Error::Declined(_)
        | Error::TooMany(_) => unavailable(&message),
        Error::DiskFull => {
            let hint = "check the free space with `roadstead status`";
            ApiError::new(StatusCode::INSUFFICIENT_STORAGE, "DISK_FULL", message, hint)
        }
        Error::Internal(cause) => internal_error("copy an image", &io::Error::other(cause)),
        Error::UnreadableReplica(_) => internal_error("copy an image", &io::Error::other(error)),
        _ => ApiError::conflict(message, "resolve the cause, then copy the image again"),
    }
}

/// Checks the caller's permissions on both repositories. `fail` reports a refusal.
fn authorize_copy(
    api: &Api,
    caller: &Caller,
    body: &CopyImage,
    fail: impl Fn(Error) -> ApiError + Copy,
) -> Result<(Repository, CopyRequest), ApiError> {
    let source: ImageName = body.source.parse().map_err(invalid_image)?;
    let (repository, tag) = parse_destination(&body.destination, &source)?;
    require_pull(api, caller, &source.repository, &source, ACTION)?;
    let Some(registry) = &api.registry else {
        let hint = "use `--server` to connect to another region";
        let message = "a witness cannot copy images";
        return Err(ApiError::service_unavailable(message, hint));
    };
    caller.require_current_permissions()?;
    caller.attribute(&Pattern::Only(repository.clone()), Action::Push.rights())?;
    let principal = &caller.principal;
    let destination = registry.authorize(principal, Action::Push, &repository);
    let destination = destination.map_err(fail)?;
    // The response reveals the destination's tags.
    let readable = registry.authorize(principal, Action::Pull, &repository);
    readable.map_err(fail)?;
    let readable = registry.authorize(principal, Action::Pull, &source.repository);
    let request = CopyRequest {
        source: readable.map_err(fail)?,
        reference: source.reference,
        tag,
        allows_blocked: body.allow_blocked,
    };
    Ok((destination, request))
}

async fn plan(
    State(api): State<Api>,
    caller: Caller,
    Body(body): Body<CopyImage>,
) -> ApiResult<CopyPlan> {
    let source: ImageName = body.source.parse().map_err(invalid_image)?;
    let (repository, _) = parse_destination(&body.destination, &source)?;
    let fail = |error: Error| api_error(error, &source);
    let (destination, request) = authorize_copy(&api, &caller, &body, fail)?;
    let target = Box::pin(destination.plan_copy(&request)).await;
    let target = target.map_err(fail)?;
    let is_new_repository = !api.metadata.view().has_repository(&repository)?;
    let host = host_name(&repository).filter(|_| is_new_repository);
    Ok(Json(CopyPlan {
        repository: repository.to_string(),
        tag: request.tag.map(|tag| tag.to_string()),
        digest: target.digest.to_string(),
        previous: target.previous.map(|digest| digest.to_string()),
        is_new_repository,
        host_name: host.map(str::to_owned),
    }))
}

async fn copy(
    State(api): State<Api>,
    caller: Caller,
    Body(body): Body<CopyImage>,
) -> ApiResult<CopiedImage> {
    let source: ImageName = body.source.parse().map_err(invalid_image)?;
    let (repository, tag) = parse_destination(&body.destination, &source)?;
    let target = match &tag {
        Some(tag) => format!("{repository}:{tag}"),
        None => repository.to_string(),
    };
    let fail = |error: Error| {
        let outcome = match error {
            Error::NotAllowed { .. } | Error::Denied(_) => Outcome::Denied,
            _ => Outcome::Failed,
        };
        let event = caller.event(ACTION, &target, outcome);
        caller.audit(event.with_detail(format!("source={source} ({error})")));
        api_error(error, &source)
    };
    let (destination, request) = authorize_copy(&api, &caller, &body, fail)?;
    let is_new = !api.metadata.view().has_repository(&repository)?;
    let work = tokio::time::timeout(COPY_TIMEOUT, Box::pin(destination.copy_image(&request)));
    let Ok(copied) = caller.audit_if_canceled(ACTION, &target, work).await else {
        let event = caller.event(ACTION, &target, Outcome::Failed);
        caller.audit(event.with_detail(format!("source={source} (not finished yet)")));
        return Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            STILL_FETCHING,
            format!(
                "the copy of {source} is not finished: it is still being fetched or replicated"
            ),
            "layer transfers continue in the background; copy the image again to finish",
        ));
    };
    let mut copied = copied.map_err(fail)?;
    if is_new {
        copied.warnings.extend(host_name_warning(&repository));
        let name = source
            .repository
            .as_str()
            .rsplit('/')
            .next()
            .unwrap_or_default();
        if let Ok(nested) = format!("{repository}/{name}").parse()
            && api.metadata.view().has_repository(&nested)?
        {
            copied.warnings.push(format!(
                "{repository} is a new repository; to copy into {nested}, name it in full"
            ));
        }
    }
    if let Some(tag) = request.tag.clone()
        && !api
            .metadata
            .view()
            .policy(&(&repository).into())?
            .keep
            .value
            .is_all()
    {
        let (name, now_ms) = (repository.clone(), caller.now_ms());
        if api
            .walk(move |view| due_tags(view, &name, now_ms))
            .await?
            .contains(&tag)
        {
            copied.warnings.push(format!(
                "no retention rule keeps {target}, so the next run deletes it"
            ));
        }
    }
    // Names and digests are validated and bounded, so they are recorded without truncation.
    let mut event = caller.event(ACTION, "", Outcome::Done);
    event.target.clone_from(&target);
    event.detail = format!("digest={} source={source}", copied.digest);
    event.index = copied.index;
    caller.audit(event);
    Ok(Json(CopiedImage {
        repository: repository.to_string(),
        tag: request.tag.map(|tag| tag.to_string()),
        digest: copied.digest.to_string(),
        previous: copied.previous.map(|digest| digest.to_string()),
        manifests: copied.manifests,
        attachments: copied.attachments,
        changed: copied.index.is_some(),
        warnings: copied.warnings,
    }))
}
