//! Handlers for the manifest, blob, listing and health endpoints, and shared response helpers.
//!
//! Callers have already been authorized for the [`Repository`] that a handler receives.

use std::borrow::Cow;
use std::net::IpAddr;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use serde_json::{Value, json};

use crate::api::distribution::audit::{Auditor, image_name};
use crate::api::distribution::auth::Caller;
use crate::api::distribution::body::Incoming;
use crate::api::distribution::context::RequestContext;
use crate::api::distribution::error::Failure;
use crate::api::distribution::headers::{etag, value};
use crate::api::distribution::query::{Page, Query, next_referrers_link};
use crate::api::distribution::range::parse_ranges;
use crate::api::distribution::{headers, multipart};
use crate::flow::transfer_budget::TRANSFERS;
use crate::model::drill_checks::DRILL_READ_BYTES;
use crate::model::oci::{Digest, OCI_INDEX, Reference, Tag};
use crate::model::pulls::BLOCKED;
use crate::registry::{
    DRAINING, Error, ManifestRequest, Precondition, PutManifest, RangeSpec, Registry, Repository,
    resolve_all,
};
use crate::util::budget::Budget;

pub(super) type HandlerResult = Result<Response, Failure>;

const MAX_MANIFEST_SIZE: usize = 4 << 20;
/// Maximum number of `tag` parameters in one manifest push.
const MAX_TAGS_PER_PUSH: usize = 100;

/// Returns a response without a body.
pub(super) fn empty_response(status: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    if status != StatusCode::NO_CONTENT {
        let length = HeaderValue::from_static("0");
        response
            .headers_mut()
            .insert(header::CONTENT_LENGTH, length);
    }
    response
}

/// Adds headers to a response by method chaining.
pub(super) trait WithHeader {
    fn with_header(self, name: HeaderName, text: impl Into<String>) -> Self;
}

impl WithHeader for Response {
    fn with_header(mut self, name: HeaderName, text: impl Into<String>) -> Response {
        self.headers_mut().insert(name, value(text));
        self
    }
}

/// Identifies the blob in `response` by its `Docker-Content-Digest` and `ETag` headers.
fn with_digest(response: Response, digest: &Digest) -> Response {
    let mut response = response.with_header(headers::CONTENT_DIGEST, digest.to_string());
    response.headers_mut().insert(header::ETAG, etag(digest));
    response
}

pub(super) fn json_response(body: &Value) -> Response {
    Response::new(Body::from(body.to_string()))
        .with_header(header::CONTENT_TYPE, "application/json")
}

pub(super) fn query(request: &Parts) -> Query<'_> {
    Query::new(request.uri.query())
}

/// Handles `/healthz`: 200 if the node can serve the given kind of request and is in service, and
/// otherwise 503 with the reason as text. With `planned=404`, planned work gives that status, which
/// HAProxy takes as a drain. `client` is the address that network rules match, which a node's agent
/// learns from the response.
pub(super) fn health(
    registry: &Registry,
    request: &Parts,
    client: Option<IpAddr>,
) -> HandlerResult {
    let client = client.map_or("none".to_owned(), |it| it.to_string());
    let respond = |it: Response| Ok(it.with_header(headers::CLIENT, client));
    let purpose = query(request).first("for");
    let result = match purpose.as_deref() {
        None | Some("pulls") => registry.check_pulls(),
        Some("fresh") => registry.metadata().check_fresh(),
        Some("pushes") => registry.check_pushes(),
        Some("rollout") => registry.check_rollout(),
        Some(_) => {
            let message = "the `for` parameter must be `fresh`, `pulls` or `pushes`";
            return Err(Failure::bad_request("UNSUPPORTED", message));
        }
    };
    let planned = match query(request).first("planned").as_deref() {
        None => StatusCode::SERVICE_UNAVAILABLE,
        Some("404") => StatusCode::NOT_FOUND,
        Some(_) => {
            let message = "the `planned` parameter must be `404`";
            return Err(Failure::bad_request("UNSUPPORTED", message));
        }
    };
    let (status, reason) = match registry.metadata().check_not_displaced().and(result) {
        Err(DRAINING) => (planned, DRAINING),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason),
        Ok(()) if registry.is_stopping() => (planned, "this node is stopping"),
        // Without writes, a maintenance never expires.
        Ok(()) if purpose.as_deref() != Some("rollout") && registry.is_aside()? => (
            planned,
            "this region is out of service for maintenance or a drill",
        ),
        // A new region serves direct requests, so it holds up no other region's rollout.
        Ok(()) if purpose.as_deref() != Some("rollout") && registry.awaits_first_fill() => (
            planned,
            "this region is new, and is still fetching its first images",
        ),
        Ok(()) => return respond(empty_response(StatusCode::OK)),
    };
    respond((status, format!("{reason}\n")).into_response())
}

/// Extracts the `If-Match` and `If-None-Match` conditions of a write.
fn precondition(headers: &HeaderMap) -> Precondition {
    Precondition {
        if_match: headers::entity_tags(headers, header::IF_MATCH),
        if_none_match: headers::entity_tags(headers, header::IF_NONE_MATCH),
    }
}

/// Lists one page of the repositories that the caller can see.
pub(super) async fn catalog(
    registry: &Registry,
    caller: &Caller,
    request: &Parts,
) -> HandlerResult {
    let page = Page::parse(query(request))?;
    let limit = page.limit.saturating_add(1);
    let read = registry
        .repositories(&caller.principal, page.after.as_deref(), limit)
        .await?;
    let mut names = read.value;
    let has_more = names.len() > page.limit && page.limit > 0;
    names.truncate(page.limit);
    let mut response = json_response(&json!({"repositories": names}));
    if let (true, Some(last)) = (has_more, names.last()) {
        response = response.with_header(header::LINK, page.next_link("/v2/_catalog", last));
    }
    headers::add_staleness(response.headers_mut(), read.staleness);
    Ok(response)
}

/// Lists one page of a repository's tags.
pub(super) async fn tags(repository: Repository, request: &Parts) -> HandlerResult {
    let page = Page::parse(query(request))?;
    let (read, warning) = repository
        .list_tags(page.after.as_deref(), page.limit, Budget::default())
        .await?;
    let (tags, has_more) = read.value;
    let mut response = json_response(&json!({"name": repository.name().as_str(), "tags": tags}));
    if let (true, Some(last)) = (has_more, tags.last()) {
        let path = format!("/v2/{}/tags/list", repository.name());
        response = response.with_header(header::LINK, page.next_link(&path, last));
    }
    headers::add_staleness(response.headers_mut(), read.staleness);
    headers::add_warnings(response.headers_mut(), warning.as_deref());
    Ok(response)
}

/// Lists one page of the manifests whose subject is `digest`, as an image index.
pub(super) async fn referrers(
    repository: Repository,
    digest: &Digest,
    request: &Parts,
) -> HandlerResult {
    let query = query(request);
    let artifact_types: Vec<String> = query.all("artifactType").map(Cow::into_owned).collect();
    let after = query.first("last").map(|last| last.parse::<Digest>());
    let after = after.transpose()?;
    let (read, warning) = repository
        .list_referrers(digest, &artifact_types, after.as_ref())
        .await?;
    let (page, last) = read.value;
    let entries = page.iter();
    let manifests: Vec<Value> = entries
        .map(|referrer| {
            let mut entry = json!({
                "mediaType": referrer.media_type,
                "digest": referrer.digest.to_string(),
                "size": referrer.size,
            });
            if !referrer.artifact_type.is_empty() {
                entry["artifactType"] = json!(referrer.artifact_type);
            }
            if let Ok(annotations) = serde_json::from_str::<Value>(&referrer.annotations_json) {
                entry["annotations"] = annotations;
            }
            entry
        })
        .collect();
    let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": manifests});
    let mut response = json_response(&index).with_header(header::CONTENT_TYPE, OCI_INDEX);
    if !artifact_types.is_empty() {
        response = response.with_header(headers::OCI_FILTERS_APPLIED, "artifactType");
    }
    if let Some(last) = last {
        let path = format!("/v2/{}/referrers/{digest}", repository.name());
        let link = next_referrers_link(&path, &artifact_types, &last);
        response = response.with_header(header::LINK, link);
    }
    headers::add_staleness(response.headers_mut(), read.staleness);
    headers::add_warnings(response.headers_mut(), warning.as_deref());
    Ok(response)
}

/// Serves GET and HEAD for a manifest, after checking the pull policies.
pub(super) async fn get_manifest(
    context: &RequestContext<'_>,
    repository: Repository,
    reference: &Reference,
) -> HandlerResult {
    let request = context.request;
    let details = ManifestRequest {
        user_agent: headers::text(&request.headers, header::USER_AGENT).unwrap_or_default(),
        is_head: context.client.is_head,
        address: context.caller.origin.client,
    };
    let found = repository.pull_manifest(reference, Budget::default()).await;
    let record_refusal = |image: &str, reason: &str| {
        repository.record_pull(image, !details.is_head, details.address, Some(reason))
    };
    if let Err(Error::Denied(reason)) = &found {
        record_refusal(
            reason
                .split_once(BLOCKED)
                .map_or(&reference.to_string(), |(digest, _)| digest),
            reason,
        );
    }
    let (read, upstream_check) = found?;
    let (digest, manifest) = (read.value.digest.to_string(), read.value);
    if details.is_head
        && repository
            .hides_from_push(&manifest.digest)
            .map_err(Error::from)?
    {
        // A transfer replaces a tag only if it knows the tag's digest.
        if context.client.is_transfer {
            return Ok(with_digest(
                empty_response(StatusCode::OK),
                &manifest.digest,
            ));
        } else if matches!(reference, Reference::Tag(_)) {
            return Err(Error::ManifestUnknown.into());
        }
    }
    let admitted = repository.admit(&manifest, details).await;
    // The read counts as a pull only if it is not refused.
    match &admitted {
        Err(Error::Denied(reason)) => record_refusal(&digest, reason),
        _ => repository.count_for_retention(&manifest.digest)?,
    }
    let warning = admitted?;
    let is_not_modified = headers::is_not_modified(&request.headers, &manifest.digest);
    repository.record_pull(
        &digest,
        !details.is_head && !is_not_modified,
        details.address,
        None,
    );
    let mut response = if is_not_modified {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        if request.method == Method::GET && !context.client.is_drill {
            let prefetcher = repository.registry.prefetcher();
            prefetcher.offer(repository.name(), &manifest.digest);
        }
        let length = manifest.bytes.len().to_string();
        let mut response = Response::new(Body::from(manifest.bytes));
        // Leave room for the headers that are added to every response.
        response.headers_mut().reserve(12);
        response
            .with_header(header::CONTENT_TYPE, manifest.media_type)
            .with_header(header::CONTENT_LENGTH, length)
    };
    response
        .headers_mut()
        .insert(header::ETAG, etag(&manifest.digest));
    headers::add_staleness(response.headers_mut(), read.staleness);
    headers::add_warnings(response.headers_mut(), warning.as_deref());
    if let Some(upstream_check) = upstream_check {
        response = response.with_header(header::AGE, upstream_check.age.as_secs().to_string());
        headers::add_warnings(response.headers_mut(), upstream_check.warning.as_deref());
    }
    Ok(response.with_header(headers::CONTENT_DIGEST, digest))
}

/// Stores a manifest. A push by digest may set several tags with `tag` parameters.
pub(super) async fn put_manifest(
    context: &RequestContext<'_>,
    repository: Repository,
    reference: &Reference,
    body: Incoming,
) -> HandlerResult {
    let request = context.request;
    let repository = mark_import(repository, request)?;
    let tags: Vec<Tag> = query(request)
        .all("tag")
        .map(|tag| tag.parse())
        .collect::<Result<_, _>>()?;
    if tags.len() > MAX_TAGS_PER_PUSH {
        let message = format!(
            "too many tags in one request: got {}, the limit is {MAX_TAGS_PER_PUSH}",
            tags.len()
        );
        return Err(Failure::new(
            StatusCode::URI_TOO_LONG,
            "UNSUPPORTED",
            message,
        ));
    }
    if let (Reference::Tag(tag), [_, ..]) = (reference, tags.as_slice()) {
        let message = format!(
            "the `tag` parameter requires a push by digest, but this request pushes to tag {tag}"
        );
        return Err(Failure::bad_request("TAG_INVALID", message));
    }
    let content_type = headers::text(&request.headers, header::CONTENT_TYPE).map(str::to_owned);
    let precondition = precondition(&request.headers);
    let (bytes, _permit, budget) = body.collect(MAX_MANIFEST_SIZE, Budget::default()).await?;
    let is_tagged = !tags.is_empty();
    let put = PutManifest {
        reference: reference.clone(),
        tags,
        content_type,
        bytes,
        precondition,
    };
    let auditor = Auditor::new(context, &repository);
    let pushed = auditor.push(&repository, put, budget).await?;
    let location = format!("/v2/{}/manifests/{}", repository.name(), pushed.digest);
    let mut response = empty_response(StatusCode::CREATED)
        .with_header(header::LOCATION, location)
        .with_header(headers::CONTENT_DIGEST, pushed.digest.to_string());
    if let Some(subject) = pushed.subject {
        response = response.with_header(headers::OCI_SUBJECT, subject.to_string());
    }
    if is_tagged {
        let tags: Vec<&str> = pushed.tags.iter().map(Tag::as_str).collect();
        response = response.with_header(headers::OCI_TAG, tags.join(", "));
    }
    headers::add_warnings(
        response.headers_mut(),
        pushed.warnings.iter().map(String::as_str),
    );
    Ok(response)
}

/// Marks a push as an import from another registry if it has a `Roadstead-Import` header.
fn mark_import(repository: Repository, request: &Parts) -> Result<Repository, Error> {
    let Some(value) = request.headers.get(headers::IMPORT) else {
        return Ok(repository);
    };
    match value.to_str().map(str::parse) {
        Ok(Ok(tagged_at_ms)) => Ok(repository.importing(tagged_at_ms)),
        _ => Err(Error::ManifestInvalid(
            "the Roadstead-Import header must be a Unix time in milliseconds, or 0".to_owned(),
        )),
    }
}

/// Deletes a tag or a manifest, and warns if a Kubernetes cluster uses it.
pub(super) async fn delete_manifest(
    context: &RequestContext<'_>,
    repository: Repository,
    reference: &Reference,
) -> HandlerResult {
    let metadata = context.registry.metadata();
    let users = metadata
        .view()
        .clusters_affected(repository.name(), reference);
    let users = Vec::from_iter(users.map_err(Error::from)?).join(", ");
    let action = match reference {
        Reference::Tag(_) => "delete-tag",
        Reference::Digest(_) => "delete-manifest",
    };
    let target = image_name(repository.name(), reference);
    let condition = precondition(&context.request.headers);
    let delete = Box::pin(repository.delete_manifest(reference, condition, Budget::default()));
    let auditor = Auditor::new(context, &repository);
    auditor.delete(action, &target, delete).await?;
    let mut response = empty_response(StatusCode::ACCEPTED);
    if !users.is_empty() {
        let warning = format!("deleted, but in use in these clusters: {users:.1000}");
        headers::add_warnings(response.headers_mut(), [warning.as_str()]);
    }
    Ok(response)
}

/// Deletes a blob from a repository.
pub(super) async fn delete_blob(
    context: &RequestContext<'_>,
    repository: Repository,
    digest: &Digest,
) -> HandlerResult {
    let target = format!("{}@{digest}", repository.name());
    let delete = Box::pin(repository.delete_blob(digest, Budget::default()));
    let auditor = Auditor::new(context, &repository);
    auditor.delete("delete-blob", &target, delete).await?;
    let accepted = empty_response(StatusCode::ACCEPTED);
    Ok(accepted.with_header(headers::CONTENT_DIGEST, digest.to_string()))
}

/// Serves GET and HEAD for a blob, with ranges, conditional requests and bucket redirects.
pub(super) async fn get_blob(
    context: &RequestContext<'_>,
    repository: Repository,
    digest: &Digest,
) -> HandlerResult {
    let request = context.request;
    let with_blob_headers = |response: Response, size: u64| {
        with_digest(response, digest)
            .with_header(header::ACCEPT_RANGES, "bytes")
            .with_header(header::CONTENT_TYPE, "application/octet-stream")
            .with_header(header::CONTENT_LENGTH, size.to_string())
    };
    if !context.client.is_drill && headers::is_not_modified(&request.headers, digest) {
        repository.stat_blob(digest).await?;
        let mut response = StatusCode::NOT_MODIFIED.into_response();
        response.headers_mut().insert(header::ETAG, etag(digest));
        return Ok(response.with_header(headers::CONTENT_DIGEST, digest.to_string()));
    }
    if request.method == Method::HEAD {
        let size = Box::pin(repository.head_blob(digest, Budget::default())).await?;
        return Ok(with_blob_headers(Response::new(Body::empty()), size));
    }
    let requested = headers::text(&request.headers, header::RANGE).and_then(parse_ranges);
    let requested = requested.filter(|_| headers::allows_range(&request.headers, digest));
    let requested = match requested.as_deref() {
        _ if context.client.is_drill => Some(RangeSpec::FromTo(0, DRILL_READ_BYTES - 1)),
        None => None,
        Some([range]) => Some(*range),
        Some(several) => {
            let size = repository.stat_blob(digest).await?;
            if let Some(ranges) = resolve_all(several, size)? {
                let parts = Box::pin(multipart::byteranges_response(
                    repository, digest, ranges, size,
                ));
                return Ok(with_digest(parts.await?, digest));
            }
            None
        }
    };
    let allows_http = context.caller.origin.is_plain_http();
    // Only now, because a bucket answers several ranges with the whole blob.
    // containerd would send a node's token on to a bucket in the registry's own domain, and to any
    // token server that the bucket names.
    if !context.client.is_node_login
        && let Some(url) = repository.signed_blob(digest, allows_http).await?
    {
        return Ok(empty_response(StatusCode::TEMPORARY_REDIRECT)
            .with_header(header::LOCATION, url)
            .with_header(header::CACHE_CONTROL, "no-store"));
    }
    let blob = repository
        .open_blob(digest, requested, Budget::default())
        .await?;
    let length = blob.range.end - blob.range.start;
    let body = TRANSFERS.meter(Some(repository.actor()), length, blob.body);
    let mut response = with_blob_headers(Response::new(Body::from_stream(body)), length);
    if requested.is_some() && blob.size > 0 {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        let (first, last) = (blob.range.start, blob.range.end - 1);
        let range = format!("bytes {first}-{last}/{}", blob.size);
        response = response.with_header(header::CONTENT_RANGE, range);
    }
    let source = headers::source_text(&blob.source);
    Ok(response.with_header(headers::SOURCE, source))
}
