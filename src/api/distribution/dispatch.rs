//! Authenticates and authorizes a request, and calls the handler for its route.
//!
//! Handlers receive a [`Repository`] only from here, after the caller has been authorized for it.

use http::request::Parts;
use http::{StatusCode, header};
use serde_json::json;

use crate::api::distribution::access_log::AccessLogEntry;
use crate::api::distribution::audit::{Auditor, image_name};
use crate::api::distribution::auth::{Caller, RequiredAccess};
use crate::api::distribution::body::Incoming;
use crate::api::distribution::error::Failure;
use crate::api::distribution::handlers::*;
use crate::api::distribution::headers::add_warnings;
use crate::api::distribution::path::RouteError;
use crate::api::distribution::resolve::Resolved;
use crate::api::distribution::route::Route;
use crate::api::distribution::uploads::{
    chunk_from_headers, finish_upload, run_step, start_upload, upload_response,
};
use crate::api::distribution::{auth, headers, token};
use crate::auth::{Login, RequestOrigin};
use crate::flow::push_pacing;
use crate::model::access::{Principal, Rights, Who};
use crate::model::oci::{Reference, RepositoryName};
use crate::registry;
use crate::registry::AdmittedBy;
use crate::registry::{Reading, Registry, Repository, Requested, Step};
use crate::util::budget::Budget;
use crate::util::disk_reads;

/// Marks a response that only `anonymous-from` has allowed, which a shared cache must not store.
#[derive(Clone)]
pub struct NetworkOnly;

/// Handles a routed request. Completes `log_entry` as soon as the caller is known.
pub async fn dispatch(
    registry: &Registry,
    login: &Login,
    Resolved {
        mut route,
        other_reading,
        ..
    }: Resolved,
    (request, origin): (&Parts, &RequestOrigin),
    body: Incoming,
    log_entry: &mut AccessLogEntry,
) -> HandlerResult {
    // A rejected credential is recorded only if the request fails, because the request may still
    // succeed with anonymous access.
    let record_rejection = |failure: &Failure| {
        failure
            .lapsed
            .iter()
            .for_each(|it| login.record_rejection(it))
    };
    let Some(required) = auth::required_access(&route) else {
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
    let _permit = if auth::is_upload(&route) {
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
    let client = login.rule_address(origin.sender());
    let authorize = |name: &RepositoryName| {
        let mut repository = match registry.authorize(&caller.principal, action, name) {
            Err(denial @ registry::Error::NotAllowed { .. }) => registry
                .authorize_without_pull(&caller.principal, action, name, client)?
                .ok_or(denial),
            authorized => authorized,
        }?;
        repository.is_node_login = auth::is_node_login(request);
        Ok::<_, registry::Error>(repository)
    };
    let mut name = name.clone();
    if let Some(other) = other_reading
        && let Some(requested) = requested_content(&route)
    {
        let readings = [name, other].map(|name| Reading {
            authorized: authorize(&name).ok(),
            name,
        });
        name = Box::pin(
            registry
                .upstream_cache()
                .choose_reading(readings, requested),
        )
        .await?;
        log_entry.repository = name.to_string();
        route = route.with_repository(name.clone());
    }
    let name = &name;
    let repository = match authorize(name) {
        Ok(mut repository) => {
            repository.is_probe = request.method == axum::http::Method::HEAD
                && request.headers.contains_key(headers::PROBE);
            repository.is_push_check = request.method == axum::http::Method::HEAD
                && caller.principal.scopes.is_some()
                && caller.principal.scope_limit(name).has_any(Rights::PUSH);
            repository.is_transfer = headers::text(&request.headers, header::USER_AGENT)
                .is_some_and(|agent| agent.starts_with("roadstead"));
            // With this header, reads see only completely stored images and contact no upstream.
            repository.only_whole(request.headers.contains_key(headers::COMPLETE_ONLY))
        }
        Err(error @ registry::Error::NotAllowed { .. }) => {
            let required = RequiredAccess::Repository(name, action);
            let unscoped = Principal::new(caller.principal.who.clone());
            let message = match registry.authorize(&unscoped, action, name) {
                Ok(_) => format!(
                    "the token lacks the scope repository:{name}:{}, which the account has; request a new token with that scope",
                    action.scope_actions()
                ),
                // A login is valid for one host name, so this often follows a switch to another region.
                Err(_) if caller.principal.who == Who::Anonymous => {
                    format!("{error} without a login")
                }
                Err(_) => error.to_string(),
            };
            return Err(caller.deny(login, &required, &message));
        }
        Err(error) => return Err(error.into()),
    };
    let is_by_network = repository.admitted_by == AdmittedBy::Network;
    // A node whose state is too old may have missed revocations, so it serves only public content.
    if let Err(stale_login) = login.check_age(&caller.principal).await
        && !is_by_network
        && !repository.is_public().map_err(registry::Error::from)?
    {
        return Err(auth::unavailable(stale_login));
    }
    let is_anonymous_blob = matches!(route, Route::GetBlob(..))
        && !is_by_network
        && matches!(caller.principal.who, Who::Anonymous | Who::Everyone);
    let lifetime = if is_anonymous_blob {
        cache_lifetime(registry, name).map_err(registry::Error::from)?
    } else {
        None
    };
    let mut response =
        handle_repository_route(registry, login, &caller, &route, repository, request, body)
            .await?;
    if let Some(directives) = lifetime {
        response
            .headers_mut()
            .entry(header::CACHE_CONTROL)
            .or_insert(header::HeaderValue::from_static(directives));
    }
    if is_by_network {
        response.extensions_mut().insert(NetworkOnly);
    }
    Ok(response)
}

/// Returns what a read requests from its repository, or `None` for a write.
fn requested_content(route: &Route) -> Option<Requested<'_>> {
    Some(match route {
        Route::GetManifest(_, Reference::Tag(tag)) => Requested::Tag(tag),
        Route::GetManifest(_, Reference::Digest(digest)) | Route::Referrers(_, digest) => {
            Requested::Manifest(digest)
        }
        Route::GetBlob(_, digest) => Requested::Blob(digest),
        Route::Tags(_) => Requested::TagList,
        _ => return None,
    })
}

/// Returns the `Cache-Control` of an anonymous blob read. The lifetime is short, because a repository can become private.
fn cache_lifetime(
    registry: &Registry,
    name: &RepositoryName,
) -> std::io::Result<Option<&'static str>> {
    let view = registry.metadata().view();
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

/// Calls the handler for a route that operates on an authorized repository.
async fn handle_repository_route(
    registry: &Registry,
    login: &Login,
    caller: &Caller,
    route: &Route,
    repository: Repository,
    request: &Parts,
    body: Incoming,
) -> HandlerResult {
    if matches!(route, Route::GetBlob(..) | Route::StartUpload(_)) {
        registry.check_starts_transfers()?;
    }
    if request.method == axum::http::Method::GET {
        push_pacing::record_pull();
    }
    if !request.method.is_safe() {
        registry.check_writes()?;
        if !matches!(route, Route::CancelUpload(..) | Route::PutManifest(..)) {
            repository.check_not_frozen()?;
        }
    }
    let auditor = Auditor {
        audit: login.audit().of(&caller.principal),
        actor: repository.actor().to_owned(),
        caller,
    };
    // The other handlers are boxed, so that a pull does not copy their large futures.
    match route {
        Route::GetBlob(_, digest) => get_blob(repository, digest, request).await,
        Route::DeleteBlob(_, digest) => {
            let delete = Box::pin(repository.delete_blob(digest, Budget::default()));
            let target = format!("{}@{digest}", repository.name());
            auditor.delete("delete-blob", &target, delete).await?;
            let accepted = empty_response(StatusCode::ACCEPTED);
            Ok(accepted.with_header(headers::CONTENT_DIGEST, digest.to_string()))
        }
        Route::GetManifest(_, reference) => {
            get_manifest(repository, reference, caller, request).await
        }
        Route::PutManifest(_, reference) => {
            let repository = mark_import(repository, request)?;
            Box::pin(put_manifest(repository, &auditor, reference, request, body)).await
        }
        Route::DeleteManifest(_, reference) => {
            let condition = precondition(&request.headers);
            let delete =
                Box::pin(repository.delete_manifest(reference, condition, Budget::default()));
            let action = match reference {
                Reference::Tag(_) => "delete-tag",
                Reference::Digest(_) => "delete-manifest",
            };
            let target = image_name(repository.name(), reference);
            let users = registry
                .metadata()
                .view()
                .clusters_affected(repository.name(), reference);
            let users = Vec::from_iter(users.map_err(registry::Error::from)?).join(", ");
            auditor.delete(action, &target, delete).await?;
            let mut response = empty_response(StatusCode::ACCEPTED);
            if !users.is_empty() {
                let warning = format!("deleted, but in use in these clusters: {users:.1000}");
                add_warnings(response.headers_mut(), [warning.as_str()]);
            }
            Ok(response)
        }
        Route::StartUpload(_) => {
            Box::pin(start_upload(
                registry, login, caller, repository, request, body,
            ))
            .await
        }
        Route::UploadStatus(name, id) => {
            let offset = Box::pin(run_step(&repository, id, Step::Offset)).await?;
            Ok(upload_response(StatusCode::NO_CONTENT, name, id, offset))
        }
        Route::AppendUpload(name, id) => {
            let append = Step::Append(chunk_from_headers(request)?, body.stream());
            let offset = Box::pin(run_step(&repository, id, append)).await?;
            Ok(upload_response(StatusCode::ACCEPTED, name, id, offset))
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

/// Marks a push as an import from another registry if it has a `Roadstead-Import` header.
fn mark_import(repository: Repository, request: &Parts) -> Result<Repository, registry::Error> {
    let Some(value) = request.headers.get(headers::IMPORT) else {
        return Ok(repository);
    };
    match value.to_str().map(str::parse) {
        Ok(Ok(tagged_at_ms)) => Ok(repository.importing(tagged_at_ms)),
        _ => Err(registry::Error::ManifestInvalid(
            "the Roadstead-Import header must be a Unix time in milliseconds, or 0".to_owned(),
        )),
    }
}
