//! Resolves pull-through cache requests to local repository names.
//!
//! A client can select an upstream registry by a path before `/v2/`, the `ns` parameter, the `Host`
//! header or a prefix of the repository name. Every form maps to the same local repository.
//! Only a request with `ns` and without `Roadstead-Names` can have two readings.

use http::request::Parts;
use http::{HeaderMap, header};

use crate::api::distribution::headers;
use crate::api::distribution::path::RouteError;
use crate::api::distribution::query::Query;
use crate::api::distribution::route::Route;
use crate::auth::Login;
use crate::model::access::Scope;
use crate::model::oci::RepositoryName;
use crate::model::upstream::{
    NAMES_HEADER, NameKind, UpstreamSelector, canonical_name, select_upstream,
};
use crate::registry::Registry;

/// A request whose repository name has been resolved.
pub struct Resolved {
    /// The route, with the local repository name.
    pub route: Route,
    /// The other local repository that the request may mean.
    pub other_reading: Option<RepositoryName>,
    /// How the request has selected an upstream, if it has.
    pub selection: Option<Selection>,
}

/// The upstream that a request selects.
pub struct Selection {
    upstream: String,
    /// On a mirror host, the start of a path with the local name, and with the requested one.
    paths: Option<[String; 2]>,
}

/// Parses the request's route and, for an upstream, substitutes the local repository name.
pub fn resolve_route(
    registry: &Registry,
    login: &Login,
    request: &Parts,
) -> Result<Resolved, RouteError> {
    let (method, uri) = (&request.method, &request.uri);
    let upstreams = registry.upstream_cache().list();
    let (path, route) = match Route::from_uri(method, uri) {
        Err(RouteError::NotFound) if !upstreams.is_empty() => {
            let (prefix, parsed) =
                Route::from_prefixed_uri(method, uri).ok_or(RouteError::NotFound)?;
            (Some(prefix), parsed)
        }
        parsed => (None, parsed?),
    };
    let mut resolved = Resolved {
        route,
        other_reading: None,
        selection: None,
    };
    if upstreams.is_empty() {
        return Ok(resolved);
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
        Err(_) if resolved.route.repository().is_some() => return Err(RouteError::UpstreamUnknown),
        selected => selected.unwrap_or_default(),
    };
    let mut paths = None;
    if let Some(requested) = resolved.route.repository() {
        let stated = request.headers.get(NAMES_HEADER);
        let stated = stated.and_then(|it| NameKind::parse(it.to_str().ok()?));
        // Only with `ns` do clients send both kinds of names.
        let kind = stated.or((path.is_some() || ns.is_none()).then_some(NameKind::Upstream));
        let mut readings = match selected {
            Some(upstream) => upstream.readings(requested, kind).into_iter(),
            None => vec![canonical_name(&upstreams, requested)].into_iter(),
        };
        let local = readings.next().ok_or(RouteError::UpstreamUnknown)?;
        if selected.is_some_and(|it| {
            selector
                .host
                .is_some_and(|host| it.matches_mirror_host(host))
        }) {
            paths = selected
                .and_then(|it| it.source_of(&local))
                .map(|remote| [format!("/v2/{local}/"), format!("/v2/{remote}/")]);
        }
        resolved.other_reading = readings.next();
        resolved.route = resolved.route.with_repository(local);
    }
    resolved.selection = selected.map(|it| Selection {
        upstream: it.name.clone(),
        paths,
    });
    Ok(resolved)
}

impl Selection {
    /// Adapts the URLs in a response, so that the client's next request selects the same repository.
    pub fn adapt(&self, response: &mut HeaderMap) {
        let mut replace = |name: header::HeaderName, from: &str, to: &str| {
            if let Some(text) = headers::text(response, name.clone()) {
                let text = text.replacen(from, to, 1);
                response.insert(name, headers::value(text));
            }
        };
        // For [`resolve_scopes`].
        let realm_end = format!("/token?upstream={}\"", self.upstream);
        replace(header::WWW_AUTHENTICATE, "/token\"", &realm_end);
        if let Some([local, remote]) = &self.paths {
            replace(header::LOCATION, local, remote);
            replace(header::LINK, local, remote);
        }
    }
}

/// Returns each scope of a token request as it was written, as a local name, and as a name of the
/// selected upstream. A client may reuse one realm for every repository of this host, and copies
/// scopes from challenges, so each can be meant.
pub fn resolve_scopes(registry: &Registry, request: &Parts, scopes: Vec<Scope>) -> Vec<Vec<Scope>> {
    let upstreams = registry.upstream_cache().list();
    let name = Query::new(request.uri.query()).first("upstream");
    let selected = upstreams
        .iter()
        .find(|upstream| name.as_deref() == Some(&upstream.name));
    let resolve = |scope: Scope| {
        let mut names = vec![scope.name.clone()];
        if let Some(written) = scope.repository() {
            names.push(canonical_name(&upstreams, &written).to_string());
            let readings = selected
                .into_iter()
                .flat_map(|it| it.readings(&written, None));
            names.extend(readings.map(|it| it.to_string()));
        }
        names.dedup();
        Vec::from_iter(names.into_iter().map(|name| Scope {
            name,
            ..scope.clone()
        }))
    };
    scopes.into_iter().map(resolve).collect()
}
