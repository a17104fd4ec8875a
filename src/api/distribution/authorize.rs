//! Decides whether the caller of the distribution API may use a repository.
//!
//! Invariant: every [`Repository`] that a handler receives comes from this file.

use crate::api::distribution::access_log::AccessLogEntry;
use crate::api::distribution::auth;
use crate::api::distribution::auth::RequiredAccess;
use crate::api::distribution::context::RequestContext;
use crate::api::distribution::error::Failure;
use crate::api::distribution::resolve::Resolved;
use crate::api::distribution::route::Route;
use crate::model::access::{Action, Pattern, Principal, Rights, Who};
use crate::model::oci::{Reference, RepositoryName};
use crate::registry::{Error, Reading, Repository, Requested};

/// Returns the repository that the request means, if the caller may perform `action` on it.
///
/// If the request has a second reading besides `name`, `log_entry` gets the chosen one, even if
/// the request is then denied.
pub async fn authorize(
    context: &RequestContext<'_>,
    action: Action,
    name: &RepositoryName,
    resolved: &Resolved,
    log_entry: &mut AccessLogEntry,
) -> Result<Repository, Failure> {
    let registry = context.registry;
    let principal = &context.caller.principal;
    if context.client.is_drill {
        check_may_drill(context, name)?;
    }
    let open =
        |name: &RepositoryName| registry.authorize_client(principal, action, name, &context.client);
    let chosen;
    let name = if let Some(other) = &resolved.other_reading
        // The choice can involve the upstream.
        && !context.client.is_drill
        && let Some(requested) = requested_content(&resolved.route)
    {
        let readings = [name, other].map(|name| Reading {
            authorized: open(name).ok(),
            name: name.clone(),
        });
        let cache = registry.upstream_cache();
        chosen = Box::pin(cache.choose_reading(readings, requested)).await?;
        log_entry.repository = chosen.to_string();
        &chosen
    } else {
        name
    };
    let repository = match open(name) {
        Err(error @ Error::NotAllowed { .. }) => {
            authorize_push_check(context, name, &resolved.route)?
                .ok_or_else(|| deny(context, action, name, &error))?
        }
        opened => opened?,
    };
    // A node whose state is too old may have missed revocations, so it serves only public content.
    if let Err(stale_login) = context.login.check_age(principal).await
        && !repository.is_admitted_by_network()
        && !repository.is_public().map_err(Error::from)?
    {
        return Err(auth::unavailable(stale_login));
    }
    Ok(repository)
}

/// Returns the repository if `route` is a read that a push needs, and the caller's account may push
/// but not pull. Only the handlers in `push_checks.rs` serve such a read.
fn authorize_push_check(
    context: &RequestContext<'_>,
    name: &RepositoryName,
    route: &Route,
) -> Result<Option<Repository>, Error> {
    let principal = &context.caller.principal;
    let client = &context.client;
    // A transfer would take a hidden tag for a missing one, and overwrite it.
    if client.is_transfer || !principal.has_push_check_scope(name) {
        return Ok(None);
    }
    // A token that was requested for a pull lacks the permissions of the push.
    let unscoped = Principal::new(principal.who.clone());
    let repository = match context
        .registry
        .authorize_client(&unscoped, Action::Push, name, client)
    {
        Err(Error::NotAllowed { .. }) => return Ok(None),
        authorized => authorized?,
    };
    let is_check = match route {
        Route::GetBlob(..) => client.is_head,
        // With a token for pulls, the client is looking up the tag, and 404 would mislead it.
        Route::GetManifest(_, Reference::Tag(_)) => {
            client.is_head && principal.scope_limit(name).has_any(Rights::PUSH)
        }
        Route::GetManifest(_, Reference::Digest(digest)) => {
            client.is_head || repository.has_just_pushed(digest)?
        }
        _ => false,
    };
    Ok((is_check && !repository.may_pull()).then_some(repository))
}

/// Fails unless the caller may run drills, whose reads do not count for retention. Serving another
/// caller's read as an ordinary pull would let a drill with the wrong login repair what it should detect.
fn check_may_drill(context: &RequestContext<'_>, name: &RepositoryName) -> Result<(), Failure> {
    let metadata = context.registry.metadata();
    let view = metadata.view();
    let administered = view.administers(&context.caller.principal, metadata.wall_ms());
    if administered.map_err(Error::from)?.contains(&Pattern::All) {
        return Ok(());
    }
    let required = RequiredAccess::Repository(name, Action::Pull);
    let message = "the Roadstead-Drill header requires `*:admin`; remove the header";
    Err(context.caller.deny(context.login, &required, message))
}

/// Returns the source of a mount into `target`, or `None` if the caller may not pull from it.
/// Fails with a challenge if only the scope of the caller's token prevents that.
pub fn authorize_mount_source(
    context: &RequestContext<'_>,
    target: &RepositoryName,
    source: &RepositoryName,
) -> Result<Option<Repository>, Failure> {
    let principal = &context.caller.principal;
    if !principal.scope_limit(source).has(Rights::PULL)
        && is_allowed_without_scopes(context, Action::Pull, source)
    {
        let required = RequiredAccess::Mount(target, source);
        let message = "the token lacks the scope of the mount's source";
        return Err(context.caller.deny(context.login, &required, message));
    }
    let authorized = context.registry.authorize(principal, Action::Pull, source);
    Ok(authorized.ok())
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

/// Builds the response to the denial `error`, and records it in the audit log.
fn deny(
    context: &RequestContext<'_>,
    action: Action,
    name: &RepositoryName,
    error: &Error,
) -> Failure {
    let message = if is_allowed_without_scopes(context, action, name) {
        format!(
            "the token lacks the scope repository:{name}:{}, which the account has; request a new token with that scope",
            action.scope_actions()
        )
    } else if context.caller.principal.who == Who::Anonymous {
        // A login is valid for one host name, so this often follows a switch to another region.
        format!("{error} without a login")
    } else {
        error.to_string()
    };
    let required = RequiredAccess::Repository(name, action);
    context.caller.deny(context.login, &required, &message)
}

/// Returns whether the caller's account may perform `action`, whatever the scopes of its token.
fn is_allowed_without_scopes(
    context: &RequestContext<'_>,
    action: Action,
    name: &RepositoryName,
) -> bool {
    let unscoped = Principal::new(context.caller.principal.who.clone());
    context.registry.authorize(&unscoped, action, name).is_ok()
}
