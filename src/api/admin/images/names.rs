//! The route that counts the repositories that a name covers, and suggests a correction if there are none.
//!
//! Its work is bounded, and its response depends only on repositories that the caller may pull from.

use std::collections::BTreeSet;
use std::io;

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;

use crate::api::admin::call::{
    Api, ApiResult, Caller, QueryParams, Route, invalid_image, parse_query, registry_addresses,
    route,
};
use crate::api::endpoints::{LookUpName, NameQuery};
use crate::api::types::NameLookup;
use crate::model::access::{Pattern, Principal, Rights};
use crate::model::oci::RepositoryName;
use crate::model::policy::{ALL, ancestors};
use crate::model::upstream::RemoteName;
use crate::state::View;
use crate::transfer::reference::TypedName;

const MAX_COUNT: usize = 1000;
/// The most repositories among which a close name is searched.
const MAX_CANDIDATES: usize = 10_000;
const MAX_EDITS: usize = 2;

pub fn routes() -> Vec<Route> {
    vec![route::<LookUpName, _>(look_up)]
}

async fn look_up(
    State(api): State<Api>,
    caller: Caller,
    request: Parts,
    query: QueryParams<NameQuery>,
) -> ApiResult<NameLookup> {
    let text = parse_query(query, "the only parameter is `name`")?.name;
    let name: TypedName = text
        .as_deref()
        .unwrap_or(ALL)
        .parse()
        .map_err(invalid_image)?;
    caller.require_current_permissions()?;
    api.metadata.full_read(|_| Ok(())).await?;
    let (principal, now_ms, typed) = (caller.principal.clone(), caller.now_ms(), name.clone());
    let walk = api.walk(move |view| {
        Catalog {
            view,
            principal,
            now_ms,
        }
        .look_up(&typed)
    });
    let mut found = walk.await?;
    if !found.exists && name.host.is_some() {
        let is_own = |url: &String| name.has_host_of(url);
        found.has_own_host = api.login.origins(&request).iter().any(is_own)
            || registry_addresses(&api).await?.urls.iter().any(is_own);
    }
    Ok(Json(found))
}

/// The repositories that one caller may pull from.
struct Catalog<'a> {
    view: &'a View,
    principal: Principal,
    now_ms: u64,
}

impl Catalog<'_> {
    fn look_up(&self, name: &TypedName) -> io::Result<NameLookup> {
        let literal = name.literal();
        let count = literal
            .as_ref()
            .map_or(Ok(0), |it| self.count(it, MAX_COUNT + 1))?;
        let is_deleted = match &literal {
            Some(Pattern::Only(name) | Pattern::Under(name)) if count == 0 => {
                self.may_pull(name)? && !self.view.binned_page_of(name, None, 1)?.is_empty()
            }
            _ => false,
        };
        let exists = count > 0 || is_deleted;
        let suggestion = if exists { None } else { self.suggest(name)? };
        Ok(NameLookup {
            repositories: count.min(MAX_COUNT),
            is_capped: count > MAX_COUNT,
            exists,
            has_own_host: false,
            suggestion: suggestion.map(|it| it.to_string()),
        })
    }

    fn may_pull(&self, name: &RepositoryName) -> io::Result<bool> {
        Ok(self
            .view
            .rights(&self.principal, name, self.now_ms)?
            .has(Rights::PULL))
    }

    fn page(&self, after: Option<&str>, limit: usize) -> io::Result<Vec<String>> {
        self.view
            .repositories_seen_by(&self.principal, after, limit, self.now_ms)
    }

    /// Counts the repositories of `pattern`. The count is exact below `limit`.
    fn count(&self, pattern: &Pattern, limit: usize) -> io::Result<usize> {
        let (Pattern::Only(name) | Pattern::Under(name)) = pattern else {
            return Ok(self.page(None, limit)?.len());
        };
        let own = usize::from(self.may_pull(name)? && self.view.has_repository(name)?);
        if matches!(pattern, Pattern::Only(_)) {
            return Ok(own);
        }
        let start = format!("{name}/");
        let nested = self.page(Some(&start), limit)?;
        Ok(own + nested.iter().filter(|it| it.starts_with(&start)).count())
    }

    /// Tries the name in a cache, the name without its host, `NAME/*`, and then other spellings.
    fn suggest(&self, name: &TypedName) -> io::Result<Option<Pattern>> {
        let (Pattern::Only(path) | Pattern::Under(path)) = &name.pattern else {
            return Ok(None);
        };
        let like_name = |other: RepositoryName| match name.pattern {
            Pattern::Only(_) => Pattern::Only(other),
            _ => Pattern::Under(other),
        };
        let mut names = Vec::new();
        if let Some(host) = &name.host {
            let upstreams = self.view.upstreams()?;
            let cache = upstreams.iter().find(|it| it.serves_host(host));
            names.extend(cache.and_then(|it| it.cache_of(&RemoteName::from_reference(path))));
            names.extend(format!("{host}/{path}").parse().ok());
        }
        names.push(path.clone());
        let find = |names: &[RepositoryName]| {
            for name in names {
                for pattern in [like_name(name.clone()), Pattern::Under(name.clone())] {
                    if self.count(&pattern, 1)? > 0 {
                        return Ok(Some(pattern));
                    }
                }
            }
            io::Result::Ok(None)
        };
        match find(&names)? {
            None => find(closest(&names, &self.page(None, MAX_CANDIDATES)?).as_slice()),
            found => Ok(found),
        }
    }
}

/// Returns the repository or prefix that differs least from one of `names`, if that can be a typo.
fn closest(names: &[RepositoryName], repositories: &[String]) -> Option<RepositoryName> {
    let candidates = BTreeSet::from_iter(repositories.iter().flat_map(|it| ancestors(it)));
    let pairs = names
        .iter()
        .flat_map(|name| candidates.iter().map(move |other| (name.as_str(), *other)));
    let close = pairs.filter_map(|(name, other)| {
        let allowed = (name.len() / 4).clamp(1, MAX_EDITS);
        let edits = (name.len() > 2 && name.len().abs_diff(other.len()) <= allowed).then(|| {
            // Most names share a long beginning, which need not be compared.
            let shared = name
                .bytes()
                .zip(other.bytes())
                .take_while(|(a, b)| a == b)
                .count();
            strsim::osa_distance(&name[shared..], &other[shared..])
        })?;
        (edits <= allowed).then_some((edits, other))
    });
    close.min()?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_names_that_a_typo_explains() {
        let repositories = ["prod/web", "prod/worker", "qa/web"].map(str::to_owned);
        for (name, expected) in [
            ("prdo", Some("prod")),
            ("prod/wbe", Some("prod/web")),
            ("prod/workers", Some("prod/worker")),
            ("staging", None),
            ("qb", None),
        ] {
            let found = closest(&[name.parse().unwrap()], &repositories);
            assert_eq!(found.as_ref().map(RepositoryName::as_str), expected);
        }
    }
}
