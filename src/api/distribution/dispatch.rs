//! Takes a routed request through authentication and authorization to its handler.

use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, header};
use serde_json::json;

use crate::api::distribution::access_log::AccessLogEntry;
use crate::api::distribution::auth::RequiredAccess;
use crate::api::distribution::authorize::authorize;
use crate::api::distribution::body::Incoming;
use crate::api::distribution::context::RequestContext;
use crate::api::distribution::error::Failure;
use crate::api::distribution::handlers::{
    HandlerResult, WithHeader, catalog, delete_blob, delete_manifest, empty_response, get_blob,
    get_manifest, health, json_response, put_manifest, referrers, tags,
};
use crate::api::distribution::path::RouteError;
use crate::api::distribution::resolve::Resolved;
use crate::api::distribution::route::Route;
use crate::api::distribution::uploads::{
    chunk_from_headers, finish_upload, run_step, start_upload, upload_response,
};
use crate::api::distribution::{auth, push_checks, token};
use crate::auth::{Login, RequestOrigin};
use crate::flow::push_pacing;
use crate::model::access::Who;
use crate::registry::{Error, Registry, Repository, Step};
use crate::util::disk_reads;

/// Marks a response that only `anonymous-from` has allowed, which a shared cache must not store.
#[derive(Clone)]
pub struct NetworkOnly;

/// Handles a routed request. Completes `log_entry` as soon as the caller is known.
pub async fn dispatch(
    registry: &Registry,
    login: &Login,
    resolved: Resolved,
    (request, origin): (&Parts, &RequestOrigin),
    body: Incoming,
    log_entry: &mut AccessLogEntry,
) -> HandlerResult {
    let route = &resolved.route;
    // A rejected credential is recorded only if the request fails, because the request may still
    // succeed with anonymous access.
    let record_rejection = |failure: &Failure| {
        if let Some(lapsed) = &failure.lapsed {
            login.record_rejection(lapsed);
        }
    };
    let Some(required) = auth::required_access(route) else {
        return match route {
            Route::Health => health(registry, request, login.rule_address(origin.sender())),
            Route::GetToken => Box::pin(token::get(registry, login, request, origin)).await,
            Route::PostToken => Box::pin(token::post(registry, login, request, origin, body)).await,
            _ => {
                Ok(empty_response(StatusCode::OK).with_header(header::ALLOW, "GET, HEAD, OPTIONS"))
            }
        }
        .inspect_err(record_rejection);
    };

    let caller = auth::authenticate(login, request, origin, &required)
        .await
        .inspect_err(record_rejection)?;
    caller.principal.as_str().clone_into(&mut log_entry.account);
    // Uploads take no request permit: they can run for a long time, and sessions have own limits.
    let _permit = if auth::is_upload(route) {
        None
    } else {
        let permit = login.admit(&caller.principal).await;
        Some(permit.map_err(auth::unavailable)?)
    };
    let RequiredAccess::Repository(name, action) = required else {
        return match route {
            Route::Catalog => Box::pin(catalog(registry, &caller, request)).await,
            _ => Ok(json_response(&json!({}))),
        };
    };

    disk_reads::wait_for_capacity().await;
    let context = RequestContext::new(registry, login, &caller, request, route);
    let repository = authorize(&context, action, name, &resolved, log_entry).await?;

    let is_network_only = repository.is_admitted_by_network();
    let cache_control = cache_lifetime(&context, route, &repository).map_err(Error::from)?;
    check_available(&context, route, &repository)?;
    if context.client.is_drill {
        // The drill reports its failures. They must not fail the node's health checks during the fault.
        log_entry.outcome = None;
    } else if request.method == Method::GET {
        push_pacing::record_pull();
    }
    let mut response = call_handler(&context, route, repository, body).await?;
    if let Some(directives) = cache_control {
        let entry = response.headers_mut().entry(header::CACHE_CONTROL);
        entry.or_insert(HeaderValue::from_static(directives));
    }
    if is_network_only {
        response.extensions_mut().insert(NetworkOnly);
    }
    Ok(response)
}

/// Returns the `Cache-Control` of an anonymous blob read from a public repository, and otherwise
/// `None`. The lifetime is short, because a repository can become private.
fn cache_lifetime(
    context: &RequestContext<'_>,
    route: &Route,
    repository: &Repository,
) -> std::io::Result<Option<&'static str>> {
    let is_anonymous_blob = matches!(route, Route::GetBlob(..))
        && !repository.is_admitted_by_network()
        && matches!(context.caller.principal.who, Who::Anonymous | Who::Everyone);
    if !is_anonymous_blob {
        return Ok(None);
    }
    let name = repository.name();
    let view = context.registry.metadata().view();
    if !view.policy(&name.into())?.public.value {
        return Ok(None);
    }
    let is_restricted =
        view.checks_pulls(name)? || !view.anonymous_from(name.as_str())?.0.is_empty();
    Ok(Some(if is_restricted {
        "private"
    } else {
        "public, max-age=3600"
    }))
}

/// Fails if the node or the repository does not accept this kind of request now.
fn check_available(
    context: &RequestContext<'_>,
    route: &Route,
    repository: &Repository,
) -> Result<(), Failure> {
    if matches!(route, Route::GetBlob(..) | Route::StartUpload(_)) {
        context.registry.check_starts_transfers()?;
    }
    if !context.request.method.is_safe() {
        context.registry.check_writes()?;
        // A running upload continues, because the other region may return before its manifest arrives.
        if matches!(route, Route::StartUpload(_) | Route::PutManifest(..)) {
            context.registry.check_failover()?;
        }
        if !matches!(route, Route::CancelUpload(..) | Route::PutManifest(..)) {
            repository.check_not_frozen()?;
        }
    }
    Ok(())
}

/// Calls the handler for a route that operates on an authorized repository. The name in `route` may
/// be the reading that authorization did not choose, so handlers use only that of `repository`.
async fn call_handler(
    context: &RequestContext<'_>,
    route: &Route,
    repository: Repository,
    body: Incoming,
) -> HandlerResult {
    let request = context.request;
    let progress =
        |status, id: &str, offset| upload_response(status, repository.name(), id, offset);
    match route {
        Route::GetBlob(_, digest) if !repository.may_pull() => {
            Box::pin(push_checks::blob(repository, digest)).await
        }
        Route::GetManifest(_, reference) if !repository.may_pull() => {
            Box::pin(push_checks::manifest(context, repository, reference)).await
        }
        Route::GetBlob(_, digest) => get_blob(context, repository, digest).await,
        Route::GetManifest(_, reference) => get_manifest(context, repository, reference).await,
        // The other handlers are boxed, so that a pull does not copy their large futures.
        Route::DeleteBlob(_, digest) => Box::pin(delete_blob(context, repository, digest)).await,
        Route::PutManifest(_, reference) => {
            Box::pin(put_manifest(context, repository, reference, body)).await
        }
        Route::DeleteManifest(_, reference) => {
            Box::pin(delete_manifest(context, repository, reference)).await
        }
        Route::StartUpload(_) => Box::pin(start_upload(context, repository, body)).await,
        Route::UploadStatus(_, id) => {
            let offset = Box::pin(run_step(&repository, id, Step::Offset)).await?;
            Ok(progress(StatusCode::NO_CONTENT, id, offset))
        }
        Route::AppendUpload(_, id) => {
            let append = Step::Append(chunk_from_headers(request)?, body.stream());
            let offset = Box::pin(run_step(&repository, id, append)).await?;
            Ok(progress(StatusCode::ACCEPTED, id, offset))
        }
        Route::FinishUpload(_, id) => Box::pin(finish_upload(repository, id, request, body)).await,
        Route::CancelUpload(_, id) => {
            Box::pin(run_step(&repository, id, Step::Cancel)).await?;
            Ok(empty_response(StatusCode::NO_CONTENT))
        }
        Route::Tags(_) => Box::pin(tags(repository, request)).await,
        Route::Referrers(_, digest) => Box::pin(referrers(repository, digest, request)).await,
        Route::Health
        | Route::Version
        | Route::VersionOptions
        | Route::Catalog
        | Route::GetToken
        | Route::PostToken => Err(RouteError::NotFound.into()),
    }
}
