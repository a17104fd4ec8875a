//! Selects the upstream that a request refers to.

use crate::model::upstream::settings::Upstream;

/// The parts of a request, other than the repository name, that can select an upstream.
#[derive(Clone, Copy, Debug, Default)]
pub struct UpstreamSelector<'a> {
    /// The URL path before `/v2/`.
    pub path: Option<&'a str>,
    /// The `ns` query parameter, in which mirror clients name the original registry.
    pub ns: Option<&'a str>,
    /// Whether `ns` names this registry itself.
    pub is_own: bool,
    /// The host name to which the request was sent.
    pub host: Option<&'a str>,
}

/// The request names a registry that is not configured as an upstream.
#[derive(Debug, PartialEq, Eq)]
pub struct UnknownUpstream;

/// Returns the upstream that a request selects, or `None` for this registry's own repositories.
///
/// Client input is only compared with configured names, and is never used as an address.
pub fn select_upstream<'a>(
    upstreams: &'a [Upstream],
    selector: &UpstreamSelector,
) -> Result<Option<&'a Upstream>, UnknownUpstream> {
    let find = |predicate: &dyn Fn(&Upstream) -> bool| {
        upstreams.iter().find(|upstream| predicate(upstream))
    };
    if let Some(path) = selector.path {
        return find(&|upstream| upstream.matches_path(path))
            .map(Some)
            .ok_or(UnknownUpstream);
    }
    if let Some(ns) = selector.ns {
        let selected = find(&|upstream| upstream.matches_registry_host(ns));
        let ns_is_this_registry = selector.is_own || upstreams.is_empty();
        return match selected {
            None if !ns_is_this_registry => Err(UnknownUpstream),
            selected => Ok(selected),
        };
    }
    Ok(selector
        .host
        .and_then(|host| find(&|upstream| upstream.matches_mirror_host(host))))
}
