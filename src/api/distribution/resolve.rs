//! Resolves pull-through cache requests to local repository names.
//!
//! A client can select an upstream registry by a path before `/v2/`, the `ns` parameter, the `Host`
//! header or a prefix of the repository name. Every form maps to the same local repository.

use http::request::Parts;
use http::{HeaderMap, header};

use crate::api::distribution::headers;
use crate::api::distribution::path::RouteError;
use crate::api::distribution::query::Query;
use crate::api::distribution::route::Route;
use crate::auth::Login;
use crate::model::access::Scope;
use crate::model::oci::RepositoryName;
use crate::model::upstream::{Upstream, UpstreamSelector, owner, select_upstream};
use crate::registry::Registry;

/// Parses the request's route and, for an upstream, substitutes the local repository name. Also
/// returns the name of the upstream that the URL or host selects.
pub fn resolve_route(
    registry: &Registry,
    login: &Login,
    request: &Parts,
) -> Result<(Route, Option<String>), RouteError> {
    let (method, uri) = (&request.method, &request.uri);
    let upstreams = registry.upstream_cache().list();
    let (path, parsed) = match Route::from_uri(method, uri) {
        Err(RouteError::NotFound) if !upstreams.is_empty() => {
            let (prefix, parsed) =
                Route::from_prefixed_uri(method, uri).ok_or(RouteError::NotFound)?;
            (Some(prefix), parsed)
        }
        parsed => (None, parsed?),
    };
    if upstreams.is_empty() {
        return Ok((parsed, None));
    }
    let ns = Query::new(uri.query()).first("ns");
    let selector = UpstreamSelector {
        path,
        ns: ns.as_deref(),
        // Whether `ns` names this registry itself.
        is_own: ns.as_deref().is_some_and(|ns| login.is_external_host(ns)),
        host: headers::text(&request.headers, header::HOST)
            .or(uri.authority().map(http::uri::Authority::as_str)),
    };
    let selected = match select_upstream(&upstreams, &selector) {
        Err(_) if parsed.repository().is_some() => return Err(RouteError::UpstreamUnknown),
        selected => selected.unwrap_or_default(),
    };
    let route = match parsed
        .repository()
        .and_then(|name| local_name(&upstreams, selected, name))
    {
        Some(name) => parsed.with_repository(name),
        None => parsed,
    };
    Ok((route, selected.map(|upstream| upstream.name.clone())))
}

fn local_name(
    upstreams: &[Upstream],
    selected: Option<&Upstream>,
    name: &RepositoryName,
) -> Option<RepositoryName> {
    selected
        .or_else(|| owner(upstreams, name))?
        .local_name(name)
}

/// Adds the selected upstream to the realm of a challenge, for [`resolve_scopes`].
pub fn name_in_challenge(response: &mut HeaderMap, upstream: &str) {
    if let Some(challenge) = headers::text(response, header::WWW_AUTHENTICATE) {
        let challenge = challenge.replacen("/token\"", &format!("/token?upstream={upstream}\""), 1);
        response.insert(header::WWW_AUTHENTICATE, headers::value(challenge));
    }
}

/// Returns each scope of a token request as it was written, and with its local name. A client may
/// reuse one realm for every repository of this host, so both can be meant.
pub fn resolve_scopes(registry: &Registry, request: &Parts, scopes: Vec<Scope>) -> Vec<[Scope; 2]> {
    let upstreams = registry.upstream_cache().list();
    let name = Query::new(request.uri.query()).first("upstream");
    let selected = upstreams
        .iter()
        .find(|upstream| name.as_deref() == Some(&upstream.name));
    let resolve = |scope: Scope| {
        let local = scope
            .repository()
            .and_then(|name| local_name(&upstreams, selected, &name));
        [
            scope.clone(),
            Scope {
                name: local.map_or(scope.name, |name| name.to_string()),
                ..scope
            },
        ]
    };
    scopes.into_iter().map(resolve).collect()
}
